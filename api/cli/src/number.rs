//! Parsers for numbers and durations in command-line arguments.

const DAY_MS: f64 = 86_400_000.0;

/// Parses a non-negative integer. Meant to be used as a `value_parser` of clap.
pub(crate) fn parse_number<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    let number: u64 = text.parse().map_err(|_| "must be a whole number".to_owned())?;
    T::try_from(number).map_err(|_| "the number is too large".to_owned())
}

/// Parses a duration in seconds or milliseconds, such as `2s`, `0.5s` or `500ms`. Returns milliseconds.
pub(crate) fn parse_milliseconds(text: &str) -> Result<u64, String> {
    let strip_unit = |unit: &str, factor: f64| Some((text.strip_suffix(unit)?, factor));
    let number_and_factor = strip_unit("ms", 1.0).or_else(|| strip_unit("s", 1000.0));
    let duration_ms =
        number_and_factor.and_then(|(number, factor)| Some((number.trim().parse::<f64>().ok()? * factor).round()));
    match duration_ms.filter(|time| (1.0..=DAY_MS).contains(time)) {
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the range was checked above")]
        Some(time) => Ok(time as u64),
        None => Err("must be a duration with a unit, from 1ms to one day, such as 2s or 500ms".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_units() {
        for (text, time) in [("2s", 2000), ("0.5s", 500), ("500ms", 500), ("1 s", 1000)] {
            assert_eq!(parse_milliseconds(text), Ok(time), "{text}");
        }
        for text in ["", "0", "3", "-1s", "2m", "s", "inf", "nan", "1e9"] {
            assert!(parse_milliseconds(text).unwrap_err().contains("500ms"), "{text}");
        }
    }

    #[test]
    fn numbers_are_refused_in_plain_words() {
        assert_eq!(parse_number::<u16>("80"), Ok(80));
        assert_eq!(parse_number::<u16>("x").unwrap_err(), "must be a whole number");
        assert_eq!(parse_number::<u16>("70000").unwrap_err(), "the number is too large");
    }
}
