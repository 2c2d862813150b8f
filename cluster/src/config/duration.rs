//! Parses durations as people write them in requests and options.

use std::time::Duration;

const NANOS_PER_SECOND: u128 = 1_000_000_000;
/// Each unit with its length in milliseconds.
const UNITS: [(&str, u128); 5] = [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];
/// With at most this many decimals, every duration is a whole number of nanoseconds.
const DECIMALS_MAX: usize = 6;

/// Parses a number with an optional unit, such as `30`, `1.5`, `250ms` or `2h`. A bare number is seconds.
///
/// # Errors
/// The text is not a duration, or the duration is too long to represent.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let invalid =
        || format!("{text:?} is not a duration: use seconds, or a number with the unit ms, s, m, h or d, such as 30s");
    let trimmed = text.trim();
    let number = trimmed.trim_end_matches(|char: char| char.is_ascii_alphabetic());
    // Units are case-sensitive, because `1M` is a month in other programs.
    let unit = match &trimmed[number.len()..] {
        "" => "s",
        unit => unit,
    };
    let (_, unit_ms) = UNITS.into_iter().find(|(name, _)| *name == unit).ok_or_else(invalid)?;

    let number = number.trim_prefix('+').trim_end();
    let (whole, decimals) = number.split_once('.').unwrap_or((number, "0"));
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    if !is_digits(whole) || !is_digits(decimals) {
        return Err(invalid());
    }
    if decimals.len() > DECIMALS_MAX {
        return Err(format!("{text:?} has more than {DECIMALS_MAX} decimals"));
    }

    // A millionth of a millisecond is a nanosecond.
    let millionths = format!("{whole}{decimals:0<DECIMALS_MAX$}").parse::<u128>().ok();
    let duration = millionths.and_then(|millionths| {
        let nanos = millionths.checked_mul(unit_ms)?;
        Some(Duration::new((nanos / NANOS_PER_SECOND).try_into().ok()?, (nanos % NANOS_PER_SECOND) as u32))
    });
    duration.ok_or_else(|| format!("{text:?} is too long a duration"))
}

/// Parses an option that is named after milliseconds, so that a bare number is milliseconds.
///
/// # Errors
/// The text is not a duration, or not a whole number of milliseconds.
pub fn parse_millis(text: &str) -> Result<u64, String> {
    if !text.trim_end().ends_with(|char: char| char.is_ascii_alphabetic()) {
        return text
            .trim()
            .parse()
            .map_err(|_| format!("{text:?} must be whole milliseconds or have a unit, such as 2s"));
    }

    let duration = parse_duration(text)?;
    if duration.subsec_nanos() % 1_000_000 != 0 {
        return Err(format!("{text:?} is not a whole number of milliseconds"));
    }
    duration.as_millis().try_into().map_err(|_| format!("{text:?} is too long a duration"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_has_an_optional_unit() {
        for (text, ms) in [
            ("0", 0),
            ("30", 30_000),
            ("+30", 30_000),
            ("30.0", 30_000),
            ("1.5", 1_500),
            ("250ms", 250),
            (" 30 s ", 30_000),
            ("2m", 120_000),
            ("0.5h", 1_800_000),
            ("7d", 604_800_000),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        assert_eq!(parse_duration(&u64::MAX.to_string()), Ok(Duration::from_secs(u64::MAX)));
    }

    #[test]
    fn a_bare_number_is_milliseconds_where_the_option_says_so() {
        assert_eq!(["250", "250ms", "0.25s"].map(parse_millis), [Ok(250), Ok(250), Ok(250)]);
        for text in ["1.5", "1.5ms", "-1", "", &format!("{}s", u64::MAX)] {
            assert!(parse_millis(text).is_err(), "{text}");
        }
    }

    #[test]
    fn anything_else_is_rejected_with_the_reason() {
        for text in ["", "s", "-1", "1M", "1w", "1h30m", "1e3", "1,5", "1.", ".5", "1.2.3", "inf", "1é", "٣"] {
            assert!(parse_duration(text).unwrap_err().contains("ms, s, m, h or d"), "{text}");
        }
        for text in [format!("{}m", u64::MAX), format!("{}d", "9".repeat(32)), "9".repeat(100)] {
            assert!(parse_duration(&text).unwrap_err().contains("too long"), "{text}");
        }
        assert!(parse_duration("0.0000001").unwrap_err().contains("decimals"));
    }
}
