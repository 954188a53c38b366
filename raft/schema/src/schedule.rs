//! Schedules such as `snapshots.schedule`, in cron's five fields (`minute hour day month weekday`, in UTC) or by alias.
//! The alias `@startup` means each start of the instance. `@never` matches nothing, and overrides a profile's schedule.

use std::collections::BTreeSet;

use crate::level::LEVEL_9;

/// Aliases, as in cron.
const ALIASES: &[(&str, &str)] = &[
    ("@hourly", "0 * * * *"),
    ("@daily", "0 0 * * *"),
    ("@midnight", "0 0 * * *"),
    ("@weekly", "0 0 * * 0"),
    ("@monthly", "0 0 1 * *"),
    ("@annually", "0 0 1 1 *"),
    ("@yearly", "0 0 1 1 *"),
];

/// Alias for each start of the instance.
const STARTUP: &str = "@startup";
/// Alias for no time at all.
const NEVER: &str = "@never";

const MONTHS: &[&str] = &["JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC"];
const WEEKDAYS: &[&str] = &["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"];

/// A minute of the calendar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Minute {
    pub minute: u8,
    pub hour: u8,
    /// 1 to 31.
    pub day: u8,
    /// 1 to 12.
    pub month: u8,
    /// 0 is Sunday.
    pub weekday: u8,
}

/// A schedule. It matches every minute that one of its parts matches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Schedule {
    parts: Vec<Fields>,
    /// Whether the schedule includes `@startup`.
    pub includes_startup: bool,
}

/// The values that each of the five fields of a cron expression matches.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Fields {
    minutes: BTreeSet<u8>,
    hours: BTreeSet<u8>,
    days: BTreeSet<u8>,
    months: BTreeSet<u8>,
    weekdays: BTreeSet<u8>,
    /// Whether both the day of the month and the day of the week are given. As in cron, a date then matches if
    /// either field matches it.
    matches_day_or_weekday: bool,
}

impl Schedule {
    /// Parses five cron fields or an alias, or several of these separated by a comma and a space. A comma alone is part
    /// of a field, except between aliases.
    pub fn parse(text: &str) -> Result<Schedule, String> {
        let mut schedule = Schedule { parts: Vec::new(), includes_startup: false };
        for expression in text.split(", ").map(str::trim) {
            if expression.starts_with('@') {
                expression.split(',').try_for_each(|alias| schedule.add_alias(alias.trim()))?
            } else {
                schedule.parts.push(parse_fields(expression)?)
            }
        }
        Ok(schedule)
    }

    fn add_alias(&mut self, alias: &str) -> Result<(), String> {
        match alias.to_ascii_lowercase().as_str() {
            STARTUP => self.includes_startup = true,
            NEVER => {}
            word => match ALIASES.iter().find(|(name, _)| *name == word) {
                Some((_, cron)) => self.parts.push(parse_fields(cron)?),
                None => {
                    let names: Vec<&str> = ALIASES.iter().map(|(name, _)| *name).collect();
                    return Err(format!(
                        "{alias:?} is not one of {}; snapshots of instances also have {STARTUP} and {NEVER}",
                        names.join(", ")
                    ));
                }
            },
        }
        Ok(())
    }

    /// Returns the lowest feature level at which all members can read this valid schedule; 0 if every release can.
    pub fn required_feature_level(text: &str) -> u32 {
        let aliases = || text.split(',').map(str::trim);
        let is_basic_alias = |word: &str| ALIASES.iter().any(|(alias, _)| *alias == word);
        let is_extended_syntax = |char: char| char.is_ascii_alphabetic() || char == '?';
        match text.contains('@') {
            true if aliases().all(is_basic_alias) => 0,
            false if !text.contains(", ") && !text.contains(is_extended_syntax) => 0,
            true | false => LEVEL_9,
        }
    }

    /// Whether the schedule matches any time, as opposed to only `@startup` or `@never`.
    pub fn has_times(&self) -> bool {
        !self.parts.is_empty()
    }

    /// Whether the schedule matches this minute.
    pub fn matches(&self, time: Minute) -> bool {
        self.parts.iter().any(|fields| fields.matches(time))
    }
}

impl Fields {
    fn matches(&self, time: Minute) -> bool {
        let matches_day = self.days.contains(&time.day);
        let matches_weekday = self.weekdays.contains(&time.weekday);
        let matches_date =
            if self.matches_day_or_weekday { matches_day || matches_weekday } else { matches_day && matches_weekday };
        matches_date
            && self.minutes.contains(&time.minute)
            && self.hours.contains(&time.hour)
            && self.months.contains(&time.month)
    }
}

fn parse_fields(text: &str) -> Result<Fields, String> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let [minute, hour, day, month, weekday] = words[..] else {
        return Err(format!(
            "{text:?} is not a schedule such as \"0 3 * * *\" (minute hour day month weekday) or @daily; between several \
             there is a comma and a space"
        ));
    };
    // Sunday is both 0 and 7.
    let weekdays = parse_field(weekday, 0, 7, WEEKDAYS)?.into_iter().map(|day| day % 7).collect();
    Ok(Fields {
        minutes: parse_field(minute, 0, 59, &[])?,
        hours: parse_field(hour, 0, 23, &[])?,
        days: parse_field(day, 1, 31, &[])?,
        months: parse_field(month, 1, 12, MONTHS)?,
        weekdays,
        matches_day_or_weekday: !day.starts_with(['*', '?']) && !weekday.starts_with(['*', '?']),
    })
}

/// Parses one cron field: a list of `*`, `?` (the same as `*`), `7` or `1-5`, each with an optional step such as `/2`.
/// `first` and `last` are the lowest and highest valid number. `names` are the names of the numbers from `first` on.
fn parse_field(text: &str, first: u8, last: u8, names: &[&str]) -> Result<BTreeSet<u8>, String> {
    let invalid = || format!("{text:?} is not a list of numbers or ranges between {first} and {last}, nor *");
    let mut values = BTreeSet::new();
    for part in text.split(',') {
        let (range, step) = match part.split_once('/') {
            Some((range, step)) => (range, step.parse::<u8>().ok().filter(|step| *step > 0).ok_or_else(invalid)?),
            None => (part, 1),
        };
        let parse_value = |text: &str| {
            let name_match = names.iter().zip(first..).find(|(name, _)| name.eq_ignore_ascii_case(text));
            let value = name_match.map(|(_, number)| number).or_else(|| text.parse().ok());
            value.filter(|number| (first..=last).contains(number)).ok_or_else(invalid)
        };
        let (start, end) = match (range, range.split_once('-')) {
            ("*" | "?", _) => (first, last),
            (_, Some((start, end))) => (parse_value(start)?, parse_value(end)?),
            (value, None) if part.contains('/') => (parse_value(value)?, last),
            (value, None) => (parse_value(value)?, parse_value(value)?),
        };
        if start > end {
            return Err(format!("{range:?} ends before it begins"));
        }
        values.extend((start..=end).step_by(usize::from(step)));
    }
    Ok(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(minute: u8, hour: u8, day: u8, month: u8, weekday: u8) -> Minute {
        Minute { minute, hour, day, month, weekday }
    }

    #[test]
    fn schedules_match_the_same_times_as_in_cron() {
        for (text, matching_time, other_time) in [
            ("0 3 * * *", at(0, 3, 9, 9, 2), at(0, 4, 9, 9, 2)),
            ("*/15 * * * *", at(45, 7, 1, 1, 1), at(46, 7, 1, 1, 1)),
            ("5,10-12 0-6/2 * * 1-5", at(11, 4, 9, 9, 5), at(11, 5, 9, 9, 5)),
            ("0 0 13 * 5", at(0, 0, 13, 2, 1), at(0, 0, 12, 2, 1)),
            ("0 0 13 * 5", at(0, 0, 1, 2, 5), at(0, 0, 1, 2, 4)),
            ("0 0 * * 7", at(0, 0, 1, 1, 0), at(0, 0, 1, 1, 6)),
            ("10/20 * * * *", at(50, 0, 1, 1, 0), at(0, 0, 1, 1, 0)),
            ("@hourly", at(0, 9, 9, 9, 2), at(1, 9, 9, 9, 2)),
            ("@monthly, @weekly", at(0, 0, 4, 1, 0), at(0, 0, 4, 1, 3)),
            ("@yearly", at(0, 0, 1, 1, 3), at(0, 0, 1, 2, 3)),
            ("0 6 * * MON-FRI", at(0, 6, 9, 9, 5), at(0, 6, 9, 9, 6)),
            ("0 6 ? jan,Mar sun", at(0, 6, 9, 3, 0), at(0, 6, 9, 2, 0)),
            ("0 6 13 * ?", at(0, 6, 13, 2, 1), at(0, 6, 12, 2, 1)),
            ("@HOURLY", at(0, 9, 9, 9, 2), at(1, 9, 9, 9, 2)),
            ("0 6 * * *, 0 18 * * *", at(0, 18, 9, 9, 2), at(0, 12, 9, 9, 2)),
            ("@daily, 0 6 * * 1,3", at(0, 6, 9, 9, 3), at(0, 6, 9, 9, 2)),
            ("0 6 * * 1,3, @daily", at(0, 0, 9, 9, 2), at(0, 6, 9, 9, 2)),
        ] {
            let schedule = Schedule::parse(text).unwrap();
            assert!(schedule.matches(matching_time) && !schedule.matches(other_time), "{text}");
        }
    }

    #[test]
    fn starts_can_be_part_of_a_schedule() {
        for (text, at_start, at_midnight) in [
            ("@startup", true, false),
            ("@daily, @startup", true, true),
            ("@daily", false, true),
            ("@never", false, false),
        ] {
            let schedule = Schedule::parse(text).unwrap();
            assert_eq!(
                (schedule.includes_startup, schedule.matches(at(0, 0, 9, 9, 2))),
                (at_start, at_midnight),
                "{text}"
            );
        }
    }

    #[test]
    fn invalid_schedules_are_refused() {
        for bad in [
            "",
            "* * * *",
            "60 * * * *",
            "* * 0 * *",
            "5-3 * * * *",
            "*/0 * * * *",
            "@often",
            "a * * * *",
            "@daily x",
            "MON * * * *",
            "* * * * MONDAY",
            "* * * * SAT-SUN",
            "@daily,",
            "@daily, ",
            "0 6 * * *,0 18 * * *",
            "0 6 * * 1, 3",
        ] {
            assert!(Schedule::parse(bad).is_err(), "{bad}");
        }
    }

    /// A schedule that an earlier release refuses must require a feature level; one that it accepts must not.
    #[test]
    fn old_members_read_old_schedules() {
        for (text, since) in [
            ("*/15 0-6,+8 * * 1", 0),
            (" @daily ,@weekly, @yearly", 0),
            ("@daily, @startup", LEVEL_9),
            ("@Daily", LEVEL_9),
            ("@never", LEVEL_9),
            ("0 6 * * MON", LEVEL_9),
            ("0 6 ? * *", LEVEL_9),
            ("0 6 * * *, 0 18 * * *", LEVEL_9),
            ("@daily, 0 6 * * *", LEVEL_9),
        ] {
            assert!(Schedule::parse(text).is_ok(), "{text}");
            assert_eq!(Schedule::required_feature_level(text), since, "{text}");
        }
    }
}
