//! What stays the same during a run.

use rumormill_core::storage::{Heap, Storage as _};
use rumormill_core::{Config, Instant, Now, Options, Protocol, Strategy};
use rumormill_sim::{EPOCH_US, Micros};

use super::dice::Dice;

pub(super) const NAMES: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];
pub(super) const SEATS: usize = NAMES.len();
pub(super) const MS: Micros = 1_000;
pub(super) const SECOND: Micros = 1_000 * MS;

/// An index into [`NAMES`].
pub(super) type Seat = usize;

#[track_caller]
pub(super) fn seat_of(name: &str) -> Seat {
    NAMES.iter().position(|known| *known == name).expect("the name is that of a node")
}

/// The clocks of a machine. Both drift alike.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Clock {
    pub(super) offset_us: i64,
    /// In thousandths.
    pub(super) drift: i64,
}

impl Clock {
    pub(super) fn read(self, true_us: Micros) -> Now {
        let us = true_us * 1_000_u64.strict_add_signed(self.drift) / 1_000;
        Now { at: Instant::from_micros(us), wall_us: Some((EPOCH_US + us).strict_add_signed(self.offset_us)) }
    }

    /// The earliest true time at which the monotonic clock shows `at`.
    pub(super) fn true_time(self, at: Instant) -> Micros {
        at.as_micros().saturating_mul(1_000).div_ceil(1_000_u64.strict_add_signed(self.drift))
    }
}

#[derive(Clone, Debug)]
pub(super) struct Setup {
    /// The number of nodes at the start.
    pub(super) size: usize,
    pub(super) has_disks: bool,
    /// The nodes from this seat on have none, even if the others do.
    pub(super) first_diskless: Seat,
    /// The nodes from this seat on embed the library, and have the mode `off`.
    pub(super) first_library: Seat,
    pub(super) clocks: [Clock; SEATS],
    /// A message takes from half of this time to all of it, so messages overtake each other.
    pub(super) delay_us: Micros,
    /// The percentage of messages that are lost. As many arrive up to 3 s late.
    pub(super) loss_percent: u64,
    /// The longest time of a write to a log, and of one to the record.
    pub(super) log_us: Micros,
    pub(super) record_us: Micros,
    /// How long a silent connection stays open.
    pub(super) detection_us: Micros,
    /// The size limit of gossip. A small one splits transfers, as a large store does.
    pub(super) message_bytes: usize,
}

impl Setup {
    /// A fast network without losses, and exact clocks.
    pub(super) fn calm(size: usize) -> Self {
        Self {
            size,
            has_disks: true,
            first_diskless: SEATS,
            first_library: SEATS,
            clocks: Default::default(),
            delay_us: 2 * MS,
            loss_percent: 0,
            log_us: 4 * MS,
            record_us: 4 * MS,
            detection_us: 2 * SECOND,
            message_bytes: 1_024,
        }
    }

    pub(super) fn random(dice: &mut Dice) -> Self {
        let offset_max_us = dice.pick(&[0, SECOND, 25 * SECOND]);
        let clocks = [(); SEATS].map(|()| Clock {
            offset_us: dice.below(2 * offset_max_us + 1).checked_signed_diff(offset_max_us).unwrap(),
            drift: dice.pick(&[-20, -1, 0, 0, 1, 20]),
        });
        Self {
            size: dice.pick(&[2, 3, 3, 3, 3, 3, 4, 5]),
            has_disks: !dice.one_in(4),
            first_diskless: SEATS,
            first_library: dice.pick(&[2, 3, SEATS, SEATS]),
            clocks,
            delay_us: dice.pick(&[MS, 10 * MS, 70 * MS]),
            loss_percent: dice.pick(&[0, 1, 5]),
            log_us: dice.pick(&[MS, 10 * MS, 100 * MS]),
            record_us: dice.pick(&[MS, 10 * MS, 300 * MS]),
            detection_us: dice.pick(&[SECOND, 3 * SECOND, 5 * SECOND]),
            message_bytes: dice.pick(&[1_024, 1_024, 1 << 20]),
        }
    }

    pub(super) fn has_disk(&self, seat: Seat) -> bool {
        self.has_disks && seat < self.first_diskless
    }

    /// The options that the service gives its core, except for the events, which only its front ends need.
    pub(super) fn core_options(&self, seat: Seat, incarnation: u64, seed: u64) -> Options {
        let config =
            Config { strategy: Strategy::Relay, durable: self.has_disk(seat), incarnation, seed, ..Config::default() };
        let mut options = Options::new(config);
        options.limits = Some(Heap::LIMITS);
        options.adaptive_interval = true;
        options.protocol = Protocol::Keyspace;
        options.large_entries = true;
        options.huge_values = true;
        options.fast_transfers = true;
        options.store_headroom = false;
        options.saves_before_sending = false;
        options
    }
}
