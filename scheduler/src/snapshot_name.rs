//! Default snapshot names (`snapshots.pattern`) and expiry (`snapshots.expiry`), from the configuration of the instance
//! or the storage volume. Used for requested and for scheduled snapshots.
//!
//! In a pattern, `%d` becomes the number after the highest one in use. `{{ creation_date }}` becomes the time in UTC,
//! and `{{ creation_date|date:'2006-01-02_15-04-05' }}` the time in the given layout. As in Go, a layout shows how the
//! reference time, Monday 2 January 2006 at 15:04:05 MST, would be written.

use basalt_model::keys::instance;
use basalt_model::keys::parse::{fill_dates, parse_span};
use basalt_model::volume::Volume;
use basalt_model::{SnapshotName, Timestamp};
use time::OffsetDateTime;

use crate::calendar;

/// Returns the next name for a snapshot.
///
/// # Errors
/// `snapshots.pattern` is not understood or produces an invalid name; the text says why.
pub fn next_name(volume: Volume<'_>, taken_at: Timestamp) -> Result<SnapshotName, String> {
    let pattern = instance::SNAPSHOTS_PATTERN.of(&volume.config());
    let used_names =
        volume.state.snapshots_of_any_volume(volume.id).filter(|snapshot| snapshot.is_ready_or_being_created());
    let used_names: Vec<String> = used_names.map(|snapshot| snapshot.name.to_string()).collect();
    SnapshotName::new(next_free_name(&pattern, taken_at, &used_names)?).map_err(|e| e.to_string())
}

/// Returns when a snapshot expires.
///
/// # Errors
/// `snapshots.expiry` is not understood; the text says why.
pub fn expiry(volume: Volume<'_>, taken_at: Timestamp) -> Result<Timestamp, String> {
    match instance::SNAPSHOTS_EXPIRY.text(&volume.config()) {
        None => Ok(Timestamp::NEVER),
        Some(text) => Ok(calendar::add_span(taken_at, &parse_span(text)?)),
    }
}

/// Returns the next name that follows `pattern` and is not in `used_names`.
fn next_free_name(pattern: &str, taken_at: Timestamp, used_names: &[String]) -> Result<String, String> {
    let mut name = fill_dates(pattern, |layout| format_date(layout, taken_at))?;
    if !name.contains("%d") {
        if !used_names.contains(&name) {
            return Ok(name);
        }
        name.push_str("-%d");
    }
    let (prefix, suffix) = name.split_once("%d").unwrap_or((&name, ""));
    let parse_number = |used_name: &String| used_name.strip_circumfix(prefix, suffix)?.parse::<u64>().ok();
    let next_number = used_names.iter().filter_map(parse_number).max().map_or(0, |highest| highest.saturating_add(1));
    Ok(format!("{prefix}{next_number}{suffix}"))
}

fn format_date(layout: &str, timestamp: Timestamp) -> String {
    // A `Timestamp` counts microseconds.
    let time =
        OffsetDateTime::from_unix_timestamp_nanos(i128::from(timestamp.0) * 1000).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let month = time.month().to_string();
    let weekday = time.weekday().to_string();
    let hour_12 = (time.hour() + 11) % 12 + 1;
    let am_pm = if time.hour() < 12 { "AM" } else { "PM" };
    let numbers = [u8::from(time.month()), time.day(), hour_12, time.minute(), time.second()];
    // The tokens of Go's time layouts, with their values. The first token that matches is used.
    let mut replacements = vec![
        ("2006", format!("{:04}", time.year())),
        ("06", format!("{:02}", time.year() % 100)),
        ("002", format!("{:03}", time.ordinal())),
        ("15", format!("{:02}", time.hour())),
        ("January", month.clone()),
        ("Jan", month[..3].to_owned()),
        ("Monday", weekday.clone()),
        ("Mon", weekday[..3].to_owned()),
        ("PM", am_pm.to_owned()),
        ("pm", am_pm.to_lowercase()),
        ("MST", "UTC".to_owned()),
        ("Z0700", "Z".to_owned()),
    ];
    // The tokens for month, day, hour, minute and second, each with and without a leading zero.
    for (token, number) in ["01", "02", "03", "04", "05"].into_iter().zip(numbers) {
        replacements.extend([(token, format!("{number:02}")), (&token[1..], number.to_string())]);
    }
    let mut text = String::new();
    let mut rest = layout;
    while let Some(character) = rest.chars().next() {
        match replacements.iter().find(|(token, _)| rest.starts_with(token)) {
            Some((token, value)) => {
                text.push_str(value);
                rest = &rest[token.len()..];
            }
            None => {
                text.push(character);
                rest = &rest[character.len_utf8()..];
            }
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbering_continues_after_the_highest_number_in_use() {
        let next = |pattern: &str, taken: &[&str]| {
            next_free_name(pattern, Timestamp(0), &taken.iter().map(ToString::to_string).collect::<Vec<_>>()).unwrap()
        };
        assert_eq!(next(instance::SNAPSHOTS_PATTERN.entry.default, &[]), "snap0");
        assert_eq!(next(instance::SNAPSHOTS_PATTERN.entry.default, &["snap0", "snap7", "snapx", "other9"]), "snap8");
        assert_eq!(next("x-%d-y", &["x-1-y", "x-5"]), "x-2-y");
        assert_eq!(next("daily", &[]), "daily");
        assert_eq!(next("daily", &["daily", "daily-0"]), "daily-1");
    }

    #[test]
    fn dates_are_written_as_the_layout_says() {
        let at = Timestamp(1_700_000_000_000_000);
        let next = |pattern: &str| next_free_name(pattern, at, &[]);
        assert_eq!(next("{{ creation_date }}").unwrap(), "2023-11-14_22-13-20");
        assert_eq!(next("at-{{ creation_date|date:'20060102T1504' }}-%d").unwrap(), "at-20231114T2213-0");
        for (layout, expected) in [
            ("060102", "231114"),
            ("Mon-Jan-2_3.04pm", "Tue-Nov-14_10.13pm"),
            ("Monday-January-002-03PM-MST", "Tuesday-November-318-10PM-UTC"),
            ("1-4-5T150405Z0700", "11-13-20T221320Z"),
        ] {
            assert_eq!(next(&format!("{{{{ creation_date|date:'{layout}' }}}}")).unwrap(), expected);
        }
        for bad in ["{{ creation_date", "{{ name }}", "{{ creation_date|time:'x' }}", "{{ creation_date|date:2006 }}"] {
            assert!(next(bad).is_err(), "{bad}");
        }
    }
}
