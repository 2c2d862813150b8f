//! The replay window of a session: the highest sequence number, and which of the last 64 were seen (RFC 4303, section
//! 3.4.3).

/// A replay window. Sequence numbers start at 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Window {
    highest: u64,
    /// Bit i is set if `highest - i` was seen.
    seen: u64,
}

impl Window {
    /// A window that has seen all numbers up to `highest`.
    pub(crate) const fn up_to(highest: u64) -> Self {
        Self { highest, seen: u64::MAX }
    }

    /// Records a number. Returns false if it is a replay or older than the window.
    pub(crate) fn record(&mut self, number: u64) -> bool {
        if number == 0 {
            return false;
        }

        if number > self.highest {
            let ahead = number - self.highest;
            let shifted = if ahead < 64 { self.seen << ahead } else { 0 };
            self.highest = number;
            self.seen = shifted | 1;
            return true;
        }

        let behind = self.highest - number;
        if behind >= 64 {
            return false;
        }

        let bit = 1 << behind;
        let is_new = self.seen & bit == 0;
        self.seen |= bit;
        is_new
    }

    /// Expands the low eight bits to a full number, between 63 below the highest and 192 above it.
    pub(crate) fn expand(&self, short: u8) -> u64 {
        let lowest = self.highest.saturating_sub(63);
        lowest.wrapping_add(u64::from(short.wrapping_sub(lowest as u8)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_number_counts_once_in_any_order() {
        let mut window = Window::default();
        for (number, is_new) in [
            (0, false),
            (2, true),
            (1, true),
            (1, false),
            (70, true),
            (6, false),
            (7, true),
            (7, false),
            (70, false),
            (200, true),
            (136, false),
            (137, true),
        ] {
            assert_eq!(window.record(number), is_new, "{number}");
        }
    }

    #[test]
    fn a_short_number_is_expanded_around_the_highest() {
        for highest in [0, 1, 62, 63, 64, 255, 256, 1_000, 1 << 40] {
            let mut window = Window::default();
            window.record(highest);
            for number in highest.saturating_sub(63)..=highest + 192 {
                assert_eq!(window.expand(number as u8), number, "{highest}");
            }
        }
    }
}
