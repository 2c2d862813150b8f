//! Parses a time in seconds exactly, without floating-point arithmetic.

use crate::causality::HybridClock;
use crate::wire::Token;

/// Converts seconds to the nearest microsecond; `None` if the token is negative, too large or not a number.
pub(super) fn parse_micros(token: Token<'_>) -> Option<u64> {
    let us = match token {
        Token::Int(seconds) => u64::try_from(seconds).ok()?.checked_mul(1_000_000)?,
        Token::Number(text) => parse_decimal(text)?,
        Token::Big(_) | Token::Text(_) | Token::Bool(_) | Token::Null | Token::Array(_) | Token::Object(_) => {
            return None;
        }
    };
    (us <= HybridClock::STAMP_MAX_US).then_some(us)
}

/// Converts a JSON number of seconds, which may have a fraction and an exponent, to microseconds.
fn parse_decimal(text: &str) -> Option<u64> {
    let is_negative = text.starts_with('-');
    let (mantissa, exponent) = split(text, |byte| matches!(byte, b'e' | b'E')).unwrap_or((text, "0"));
    let exponent = i32::try_from(exponent.parse::<i64>().ok()?).ok()?;
    let whole_digits = mantissa.bytes().take_while(u8::is_ascii_digit).count();

    // The number of digits that remain before the decimal point, in microseconds.
    let mut places = exponent.checked_add(i32::try_from(whole_digits + 6).ok()?)?;
    let mut us: u64 = 0;
    for digit in mantissa.bytes().filter(u8::is_ascii_digit).map(|digit| digit - b'0') {
        // Only zero may have a minus sign.
        if is_negative && digit > 0 {
            return None;
        }

        match places {
            1.. => us = us.checked_mul(10)?.checked_add(digit.into())?,
            // The first digit after the point decides the rounding.
            0 if digit >= 5 => us = us.checked_add(1)?,
            _ => {}
        }
        places = places.saturating_sub(1);
    }

    // Fill the remaining places with zeros. Twenty of them overflow every number but 0.
    for _ in 0..places.min(20) {
        us = us.checked_mul(10)?;
    }
    Some(us)
}

/// Splits at the first separator, which must be an ASCII byte.
fn split(text: &str, is_separator: impl Fn(u8) -> bool) -> Option<(&str, &str)> {
    let at = text.bytes().position(is_separator)?;
    Some((text.get(..at)?, text.get(at + 1..)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_exactly_and_rounded_to_the_microsecond() {
        for (text, expected) in [
            ("1.5", Some(1_500_000)),
            ("1700000000.123456", Some(1_700_000_000_123_456)),
            ("1700000000.1234565", Some(1_700_000_000_123_457)),
            ("1.7e9", Some(1_700_000_000_000_000)),
            ("17E-1", Some(1_700_000)),
            ("0.0000004", Some(0)),
            ("0.0000005", Some(1)),
            ("0e999", Some(0)),
            ("-0.0", Some(0)),
            ("-0.1", None),
            ("1e99", None),
            ("9223372036854.775807", Some(i64::MAX as u64)),
            ("9223372036854.775808", None),
            ("1.00000000000000000000000000000000000000000000000000001", Some(1_000_000)),
        ] {
            assert_eq!(parse_micros(Token::Number(text)), expected, "{text}");
        }
        assert_eq!(parse_micros(Token::Int(3)), Some(3_000_000));
        assert_eq!(parse_micros(Token::Int(-3)), None);
    }
}
