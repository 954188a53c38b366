//! Calendar arithmetic in UTC, for schedules and expiry.

use std::ops::RangeInclusive;

use basalt_model::Timestamp;
use basalt_model::keys::parse::Span;
use basalt_model::schedule::{Minute, Schedule};
use time::OffsetDateTime;

/// One minute in microseconds, the clock's unit.
pub const MINUTE_MICROS: u64 = 60_000_000;

/// Returns the last time at which a schedule was due within `minutes`, which count from the Unix epoch.
pub fn last_due(schedule: &Schedule, minutes: RangeInclusive<u64>) -> Option<Timestamp> {
    minutes.rev().map(|number| Timestamp(number * MINUTE_MICROS)).find(|time| schedule.matches(minute(*time)))
}

/// Adds a calendar span to `start`. Days past the end of a month run over into the next month, as with `AddDate` in Go.
pub fn add_span(start: Timestamp, span: &Span) -> Timestamp {
    let Some(start_time) = OffsetDateTime::from_unix_timestamp_nanos(i128::from(start.0) * 1000).ok() else {
        return Timestamp::NEVER;
    };
    let months = u32::from(u8::from(start_time.month())) - 1 + span.months;
    let year = i64::from(start_time.year()) + i64::from(span.years) + i64::from(months / 12);
    let first_of_month = i32::try_from(year).ok().and_then(|year| {
        let month = time::Month::try_from(u8::try_from(months % 12 + 1).ok()?).ok()?;
        time::Date::from_calendar_date(year, month, 1).ok()
    });
    let days = i64::from(start_time.day()) - 1 + i64::from(span.days) + 7 * i64::from(span.weeks);
    let date = first_of_month.and_then(|first_of_month| first_of_month.checked_add(time::Duration::days(days)));
    let seconds = i64::from(span.seconds) + 60 * (i64::from(span.minutes) + 60 * i64::from(span.hours));
    let end_time = date
        .map(|date| start_time.replace_date(date))
        .and_then(|day| day.checked_add(time::Duration::seconds(seconds)));
    // Times outside the calendar's range become "never".
    let micros = end_time.map(|time| time.unix_timestamp_nanos() / 1000);
    micros.and_then(|micros| u64::try_from(micros).ok()).map_or(Timestamp::NEVER, Timestamp)
}

/// Returns the calendar minute, in UTC.
fn minute(timestamp: Timestamp) -> Minute {
    let time =
        OffsetDateTime::from_unix_timestamp_nanos(i128::from(timestamp.0) * 1000).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    Minute {
        minute: time.minute(),
        hour: time.hour(),
        day: time.day(),
        month: u8::from(time.month()),
        weekday: time.weekday().number_days_from_sunday(),
    }
}

#[cfg(test)]
mod tests {
    use time::format_description::well_known::Rfc3339;

    use super::*;

    fn at(text: &str) -> Timestamp {
        let micros = OffsetDateTime::parse(text, &Rfc3339).unwrap().unix_timestamp_nanos() / 1000;
        u64::try_from(micros).map_or(Timestamp::NEVER, Timestamp)
    }

    #[test]
    fn minutes_of_the_calendar() {
        let found = minute(at("2024-02-25T23:59:59.9Z"));
        assert_eq!(found, Minute { minute: 59, hour: 23, day: 25, month: 2, weekday: 0 });
    }

    #[test]
    fn the_last_due_time_is_within_the_minutes() {
        let hourly = Schedule::parse("0 * * * *").unwrap();
        for (minutes, expected) in [(0..=150, Some(120)), (60..=60, Some(60)), (61..=119, None)] {
            assert_eq!(last_due(&hourly, minutes), expected.map(|number| Timestamp(number * MINUTE_MICROS)));
        }
    }

    #[test]
    fn spans_go_by_the_calendar() {
        // `m` means months, and `M` minutes. The year 1 stands for "never".
        let span = |text: &str| basalt_model::keys::parse::parse_span(text).unwrap();
        for (from, add, to) in [
            ("2024-01-30T10:00:00Z", "1m", "2024-03-01T10:00:00Z"),
            ("2023-11-14T22:13:20.5Z", "2m", "2024-01-14T22:13:20.5Z"),
            ("2024-02-29T00:00:00Z", "1y", "2025-03-01T00:00:00Z"),
            ("2024-12-31T23:30:00Z", "1H 1d 30M", "2025-01-02T01:00:00Z"),
            ("2024-01-01T00:00:00Z", "2w", "2024-01-15T00:00:00Z"),
            ("2024-01-01T00:00:00Z", "90S", "2024-01-01T00:01:30Z"),
            ("2024-01-01T00:00:00Z", "9999y", "0001-01-01T00:00:00Z"),
        ] {
            assert_eq!(add_span(at(from), &span(add)), at(to), "{from} + {add}");
        }
    }
}
