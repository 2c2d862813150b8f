//! The numbers in counters. They are fixed-point, so that every order of additions gives the same digits.
//!
//! The [parent module](super) defines *root*, *head* and *part*.

extern crate alloc;

use alloc::format;
use alloc::string::ToString as _;
use core::fmt;

use super::encoding::parse_integer;
use super::error::TypeError;
use crate::id::Value;
use crate::replicated::LwwMap;
use crate::replicated::raw::Raw;
use crate::storage::Storage;

const PLACES: u32 = 17;
/// The number 1 in the unit of `fraction`.
const ONE: u64 = 10_u64.pow(PLACES);
/// The limit for the result of a local increment. A merged sum can exceed it.
const RESULT_MAX: i128 = 10_i128.pow(21);
/// Longer text is not a number.
const TEXT_BYTES_MAX: usize = 5_119;

/// A number with 17 decimal places. It prints without an exponent or trailing zeros.
#[derive(Clone, Copy, Debug)]
pub struct Decimal {
    /// Rounded down, so that the fraction is never negative.
    pub(super) whole: i128,
    fraction: u64,
    /// Whether the number and all its summands were written as integers. Such a counter saturates at 64 bits.
    pub(super) is_integer: bool,
}

/// The number in a string or a field, including all increments.
#[derive(Clone, Copy)]
pub(super) struct Total {
    pub(super) sum: Decimal,
    /// False for a root to which nothing was added.
    pub(super) is_counter: bool,
}

impl Total {
    /// What the increment of a missing key or field starts from.
    pub(super) const MISSING: Self = Self { sum: Decimal::ZERO, is_counter: true };
}

impl Decimal {
    pub(super) const ZERO: Self = Self::integer(0);

    pub(super) const fn integer(int: i64) -> Self {
        Self { whole: int as i128, fraction: 0, is_integer: true }
    }

    /// Parses digits with an optional sign, point and exponent, and rounds to 17 places.
    ///
    /// # Errors
    /// The text is not such a number, or the number has more than 38 digits before the point.
    pub fn parse(text: &[u8]) -> Result<Self, TypeError> {
        let text = core::str::from_utf8(text).ok().filter(|text| text.len() <= TEXT_BYTES_MAX);
        let text = text.ok_or(TypeError::NotANumber)?;

        let unsigned = text.trim_prefix(['+', '-']);
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (before, after) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let digits = before.bytes().chain(after.bytes());
        let is_valid = before.len() + after.len() > 0 && digits.clone().all(|digit| digit.is_ascii_digit());
        if !is_valid {
            return Err(TypeError::NotANumber);
        }
        let exponent: i32 = exponent.parse().map_err(|_| TypeError::NotANumber)?;

        // Each digit is worth 10 to the power of `place`.
        let mut whole = 0_i128;
        let mut fraction = 0_u64;
        let mut place = i64::from(exponent) + before.len() as i64;
        for digit in digits.map(|digit| digit - b'0') {
            place -= 1;
            if place >= 0 && digit > 0 {
                let unit = u32::try_from(place).ok().and_then(|place| 10_i128.checked_pow(place));
                let sum = unit.and_then(|unit| unit.checked_mul(digit.into())?.checked_add(whole));
                whole = sum.ok_or(TypeError::OutOfRange)?;
            } else if let Ok(place @ 0..PLACES) = u32::try_from(place + i64::from(PLACES)) {
                fraction += u64::from(digit) * 10_u64.pow(place);
            } else if place == -1 - i64::from(PLACES) {
                // The first digit beyond the last place rounds it.
                fraction += u64::from(digit >= 5);
            }
        }

        // The addition carries a fraction that was rounded up to 1.
        let number = Self { whole, fraction, is_integer: false }.plus(Self::ZERO);
        Ok(if text.starts_with('-') { number.negated() } else { number })
    }

    /// The number in a root. Only the canonical form of an integer counts as one.
    pub(super) fn of_root(value: Value<'_>) -> Option<Self> {
        match value {
            Value::Int(int) => Some(Self::integer(int)),
            Value::Text(text) => {
                parse_integer(text.as_bytes()).map(Self::integer).or_else(|| Self::parse(text.as_bytes()).ok())
            }
        }
    }

    /// The total in a counter part or in the head of a field.
    #[inline]
    pub(super) fn of_part(value: Value<'_>) -> Self {
        match value {
            Value::Int(int) => Self::integer(int),
            Value::Text(text) if text.contains('.') => Self::parse(text.as_bytes()).unwrap_or(Self::ZERO),
            Value::Text(text) => Self { whole: text.parse().unwrap_or(0), ..Self::ZERO },
        }
    }

    /// Calls `body` with the stored form, which [`Decimal::of_part`] reads. It has a point unless `is_integer` is set.
    #[inline]
    pub(super) fn with_stored<T>(self, body: impl FnOnce(Value<'_>) -> T) -> T {
        match i64::try_from(self.whole) {
            Ok(int) if self.is_integer => body(Value::Int(int)),
            _ if self.is_integer || self.fraction > 0 => body(Value::Text(&self.to_string())),
            _ => body(Value::Text(&format!("{self}.0"))),
        }
    }

    #[inline]
    pub(super) fn plus(self, other: Self) -> Self {
        let fraction = self.fraction + other.fraction;
        let carry = fraction >= ONE;
        Self {
            whole: self.whole.saturating_add(other.whole).saturating_add(carry.into()),
            fraction: if carry { fraction - ONE } else { fraction },
            is_integer: self.is_integer && other.is_integer,
        }
    }

    fn negated(self) -> Self {
        // With a fraction, rounding down gives `-whole - 1`, which is the bitwise complement.
        let whole = if self.fraction > 0 { !self.whole } else { self.whole.saturating_neg() };
        Self { whole, fraction: (ONE - self.fraction) % ONE, ..self }
    }

    /// The integer that readers see, if they see one.
    #[inline]
    pub(super) fn as_i64(self) -> Option<i64> {
        let saturated = self.whole.clamp(i64::MIN.into(), i64::MAX.into());
        let is_exact = self.fraction == 0 && saturated == self.whole;
        (self.is_integer || is_exact).then_some(saturated as i64)
    }

    #[inline]
    pub(super) fn to_raw<S: Storage>(self, map: &LwwMap<S>) -> Raw<'_> {
        self.as_i64().map_or_else(|| Raw::Text(map.cache_text(self.to_string()).as_bytes()), Raw::Int)
    }

    /// The result of a local increment by this number. `current` is `None` for a string that is not a number.
    #[inline]
    pub(super) fn added_to(self, current: Option<Total>) -> Result<Self, TypeError> {
        if self.is_integer {
            // The string `1.0` is not an integer, but a counter with that sum reads as `1`.
            let current = current.filter(|current| current.sum.is_integer || current.is_counter);
            let sum = current.and_then(|current| current.sum.as_i64()).ok_or(TypeError::NotAnInteger)?;
            return sum.checked_add(self.whole as i64).map(Self::integer).ok_or(TypeError::Overflow);
        }

        let sum = current.ok_or(TypeError::NotANumber)?.sum.plus(self);
        if (-RESULT_MAX..=RESULT_MAX).contains(&sum.whole) { Ok(sum) } else { Err(TypeError::OutOfRange) }
    }
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.fraction == 0 {
            return write!(f, "{}", self.whole);
        }

        let sign = if self.whole < 0 { "-" } else { "" };
        let Self { whole, fraction, .. } = if self.whole < 0 { self.negated() } else { *self };
        write!(f, "{sign}{whole}.{}", format!("{fraction:017}").trim_end_matches('0'))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn reprinted(text: &str) -> Result<alloc::string::String, TypeError> {
        Decimal::parse(text.as_bytes()).map(|number| number.to_string())
    }

    #[test]
    fn numbers_are_rounded_to_17_places_and_printed_without_an_exponent() {
        for (text, printed) in [
            ("+1.50", "1.5"),
            ("-.25", "-0.25"),
            ("-0", "0"),
            ("5.", "5"),
            ("5.0E3", "5000"),
            ("0e999", "0"),
            ("15e-18", "0.00000000000000002"),
            ("-0.999999999999999995", "-1"),
        ] {
            assert_eq!(reprinted(text).as_deref(), Ok(printed));
        }

        for text in ["", ".", "-", "1e", " 1", "1 ", "1.2.3", "--1", "inf", "nan", "1e99999999999"] {
            assert_eq!(reprinted(text), Err(TypeError::NotANumber), "{text}");
        }
        assert_eq!(reprinted("1e39"), Err(TypeError::OutOfRange));
    }

    proptest! {
        #[test]
        fn sums_are_associative_and_survive_storage(texts in prop::array::uniform3("-?[0-9]{1,22}\\.[0-9]{0,19}")) {
            let [a, b, c] = texts.map(|text| Decimal::parse(text.as_bytes()).unwrap());
            let stored = b.plus(c).with_stored(Decimal::of_part);
            prop_assert!(!stored.is_integer);
            prop_assert_eq!(a.plus(b).plus(c).to_string(), a.plus(stored).to_string());
        }
    }
}
