//! Timestamps of commands, and their text form in the API.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use basalt_model::Timestamp;
use basalt_types::ZERO_TIME;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Returns the current time.
pub fn now() -> Timestamp {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp(u64::try_from(since_epoch.as_micros()).unwrap_or(u64::MAX))
}

/// Returns the current time minus `duration`.
pub fn ago(duration: Duration) -> Timestamp {
    Timestamp(now().0.saturating_sub(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)))
}

/// Formats a timestamp as RFC 3339; "never" becomes the zero time of Go, in the year 1, as in Incus.
pub fn to_rfc3339(timestamp: Timestamp) -> String {
    if timestamp == Timestamp::NEVER {
        return ZERO_TIME.to_owned();
    }
    let nanos = i128::from(timestamp.0) * 1000;
    let time = OffsetDateTime::from_unix_timestamp_nanos(nanos).ok();
    time.and_then(|t| t.format(&Rfc3339).ok()).unwrap_or_else(|| ZERO_TIME.to_owned())
}

/// Returns the calendar month in UTC, such as 203001 for January 2030.
pub fn year_and_month(timestamp: Timestamp) -> u32 {
    let time =
        OffsetDateTime::from_unix_timestamp(timestamp.secs().cast_signed()).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    time.year().cast_unsigned() * 100 + u32::from(u8::from(time.month()))
}

/// Returns the current time as RFC 3339 text.
pub fn now_text() -> String {
    to_rfc3339(now())
}

/// Parses RFC 3339. As in hand-written YAML, a time without a zone is in UTC, and a date without a time means midnight.
/// Empty text and times before 1970, such as the zero time, mean "never".
pub fn parse(input: &str) -> Result<Timestamp, String> {
    if input.is_empty() {
        return Ok(Timestamp::NEVER);
    }
    let candidates = ["", "Z", "T00:00:00Z"].map(|suffix| format!("{input}{suffix}"));
    let time = candidates.iter().find_map(|text| OffsetDateTime::parse(text, &Rfc3339).ok());
    let time = time.ok_or_else(|| format!("{input:?} is not a time such as 2030-01-31T00:00:00Z"))?;
    let micros = time.unix_timestamp_nanos() / 1000;
    Ok(u64::try_from(micros).map_or(Timestamp::NEVER, Timestamp))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_round_trip() {
        let at = Timestamp(1_700_000_000_123_456);
        assert_eq!(to_rfc3339(at), "2023-11-14T22:13:20.123456Z");
        assert_eq!(parse(&to_rfc3339(at)), Ok(at));
        assert_eq!(year_and_month(at), 202_311);
        assert_eq!(parse(ZERO_TIME), Ok(Timestamp::NEVER));
        assert_eq!(parse(""), Ok(Timestamp::NEVER));
        assert_eq!(to_rfc3339(Timestamp::NEVER), ZERO_TIME);
        assert!(parse("yesterday").is_err());
        for text in ["2030-01-31", "2030-01-31T00:00:00", "2030-01-31T02:00:00+02:00"] {
            assert_eq!(parse(text), parse("2030-01-31T00:00:00Z"), "{text}");
        }
    }
}
