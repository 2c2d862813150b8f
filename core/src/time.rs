//! Time is passed in as an argument: the core never reads a clock.
//!
//! Timers use a monotonic clock whose origin the driver chooses. Timestamps in the key-value store need wall time. A
//! device without a wall clock derives its time from its peers' timestamps.

/// A point on the driver's monotonic clock, in microseconds since an arbitrary origin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
pub struct Instant(u64);

impl Instant {
    /// The origin of the clock.
    pub const ZERO: Self = Self(0);

    /// The instant `us` microseconds after the origin.
    #[must_use]
    pub const fn from_micros(us: u64) -> Self {
        Self(us)
    }

    /// The instant `ms` milliseconds after the origin.
    #[must_use]
    pub const fn from_millis(ms: u64) -> Self {
        Self(ms.saturating_mul(1_000))
    }

    /// Microseconds since the origin.
    #[must_use]
    pub const fn as_micros(self) -> u64 {
        self.0
    }

    /// Adds `ms` milliseconds, saturating on overflow.
    #[must_use]
    #[cfg_attr(not(feature = "fast"), inline(never))]
    pub const fn plus_ms(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms.saturating_mul(1_000)))
    }

    /// Whole milliseconds from `earlier` to this point; 0 if `earlier` is later.
    #[must_use]
    #[cfg_attr(not(feature = "fast"), inline(never))]
    pub const fn ms_since(self, earlier: Self) -> u64 {
        div_rem::<1_000>(self.0.saturating_sub(earlier.0)).0
    }
}

/// Returns the quotient and remainder. On a 32-bit target, the compiler's 64-bit division would take 900 bytes of flash.
#[inline(always)]
pub(crate) const fn div_rem<const DIVISOR: u16>(int: u64) -> (u64, u64) {
    if cfg!(target_pointer_width = "32") {
        long_division::<DIVISOR>(int)
    } else {
        (int / DIVISOR as u64, int % DIVISOR as u64)
    }
}

/// Divides 16 bits at a time. The digits of the quotient replace those of the dividend.
const fn long_division<const DIVISOR: u16>(mut int: u64) -> (u64, u64) {
    let mut rest = 0;
    let mut digits = 4;
    while digits > 0 {
        let part = rest << 16 | (int >> 48) as u32;
        int = int << 16 | (part / DIVISOR as u32) as u64;
        rest = part % DIVISOR as u32;
        digits -= 1;
    }
    (int, rest as u64)
}

/// The time of one input: both clocks, read together by the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
pub struct Now {
    /// Monotonic time, for timers. It must not go back or wrap while the node runs: timers would wait until it has
    /// caught up. Extend a hardware counter to 64 bits.
    pub at: Instant,
    /// Wall time in microseconds since the Unix epoch, or `None` on a device without a clock.
    pub wall_us: Option<u64>,
}

impl Now {
    /// An input at `ms` milliseconds of monotonic time on a device without a wall clock.
    #[must_use]
    pub const fn monotonic_ms(ms: u64) -> Self {
        Self { at: Instant::from_millis(ms), wall_us: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_division_equals_native_division() {
        for int in (0..64).flat_map(|shift| [u64::MAX >> shift, 1 << shift, 0x9e37_79b9_7f4a_7c15 >> shift, 0]) {
            assert_eq!(long_division::<10>(int), (int / 10, int % 10));
            assert_eq!(long_division::<1_000>(int), (int / 1_000, int % 1_000));
        }
    }
}
