//! Parses a time in seconds exactly, without floating-point arithmetic.

use crate::causality::HybridClock;
use crate::wire::Token;

/// Converts seconds to the nearest microsecond; `None` if the token is negative, too large or not a number.
pub(super) fn micros(token: Token<'_>) -> Option<u64> {
    let text = match token {
        Token::Int(seconds) => {
            let us = u64::try_from(seconds).ok()?.checked_mul(1_000_000)?;
            return (us <= HybridClock::STAMP_MAX_US).then_some(us);
        }
        Token::Number(text) => text,
        Token::Big(_) | Token::Text(_) | Token::Bool(_) | Token::Null | Token::Array(_) | Token::Object(_) => {
            return None;
        }
    };
    let (mantissa, exponent) = split(text, |byte| matches!(byte, b'e' | b'E')).unwrap_or((text, "0"));
    let whole = mantissa.bytes().take_while(u8::is_ascii_digit).count();
    // The number of digits before the decimal point, in microseconds.
    let mut places = i32::try_from(exponent.parse::<i64>().ok()?).ok()?.checked_add(i32::try_from(whole + 6).ok()?)?;
    let mut us: u64 = 0;
    for digit in mantissa.bytes().filter(u8::is_ascii_digit).map(|digit| digit - b'0') {
        match places {
            _ if text.starts_with('-') && digit > 0 => return None,
            1.. => us = us.checked_mul(10)?.checked_add(digit.into())?,
            0 => us = us.checked_add((digit >= 5).into())?,
            _ => {}
        }
        places = places.saturating_sub(1);
    }
    // Twenty zeros overflow every number but 0.
    for _ in 0..places.min(20) {
        us = us.checked_mul(10)?;
    }
    (us <= HybridClock::STAMP_MAX_US).then_some(us)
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
            assert_eq!(micros(Token::Number(text)), expected, "{text}");
        }
        assert_eq!(micros(Token::Int(3)), Some(3_000_000));
        assert_eq!(micros(Token::Int(-3)), None);
    }
}
