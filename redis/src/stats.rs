//! The statistics of commands and keys, and the slow log.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use super::parser::Args;

pub(super) const SLOW_COMMAND: Duration = Duration::from_millis(10);
pub(super) const SLOW_ENTRIES_MAX: usize = 128;
const SLOW_ARGUMENTS_MAX: usize = 32;
const SLOW_ARGUMENT_BYTES_MAX: usize = 128;
/// Reading the clock twice would slow these commands noticeably, so short ones are only timed now and then.
const SAMPLED_COMMANDS: [&str; 8] = ["get", "set", "setex", "incr", "hget", "hset", "sadd", "ping"];
/// A script can vary the text of its refusal.
const REASONS_MAX: usize = 32;
const SAMPLING_INTERVAL: u32 = 16;
const SAMPLED_BYTES_MAX: usize = 4 << 10;

/// A counter that only the replica task changes, so it needs no atomic addition.
#[derive(Debug, Default)]
pub(super) struct Tally(AtomicU64);

impl Tally {
    #[inline]
    pub(super) fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    #[inline]
    pub(super) fn set(&self, value: u64) {
        self.0.store(value, Relaxed);
    }

    #[inline]
    pub(super) fn add(&self, amount: u64) {
        self.set(self.get().wrapping_add(amount));
    }
}

#[derive(Debug, Default)]
pub(super) struct CommandStats {
    pub(super) name: &'static str,
    pub(super) calls: Tally,
    pub(super) failures: Tally,
    pub(super) nanos: Tally,
    is_sampled: bool,
}

#[derive(Debug)]
pub(super) struct SlowCommand {
    pub(super) id: u64,
    pub(super) unix_s: u64,
    pub(super) duration: Duration,
    pub(super) arguments: Vec<Vec<u8>>,
    pub(super) address: String,
    pub(super) client_name: Vec<u8>,
}

/// The latest measurement of the rate of commands.
#[derive(Debug)]
struct Rate {
    measured_at: tokio::time::Instant,
    /// The number of all commands at that time.
    total: u64,
    per_second: u64,
}

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Stats {
    /// By the id in the command table.
    pub(super) commands: Vec<CommandStats>,
    /// A copy of the core's count, which a transaction cannot read.
    pub(super) expired: Tally,
    pub(super) input_bytes: AtomicU64,
    pub(super) output_bytes: AtomicU64,
    /// Identifies this process.
    pub(super) run_id: String,
    rate: Mutex<Rate>,
    /// The reasons for which refusals of each command have been logged.
    refusals: Mutex<HashMap<&'static str, Vec<String>>>,
    slow_count: Tally,
    /// Newest first.
    slow: Mutex<VecDeque<SlowCommand>>,
}

/// Measures one call of a command.
#[derive(Clone, Copy)]
pub(super) struct Timer {
    pub(super) started: Instant,
    /// The number of calls for which this one stands.
    pub(super) weight: u32,
}

impl Timer {
    /// Includes the time for which the command has run in earlier batches.
    #[inline]
    pub(super) fn with_earlier(self, spent: Duration) -> Self {
        if spent.is_zero() {
            return self;
        }
        Self { started: self.started.checked_sub(spent).unwrap_or(self.started), ..self }
    }
}

impl Stats {
    pub(super) fn new(commands: impl Iterator<Item = &'static str>) -> Self {
        let new_stats =
            |name| CommandStats { name, is_sampled: SAMPLED_COMMANDS.contains(&name), ..Default::default() };
        Self {
            commands: commands.map(new_stats).collect(),
            expired: Tally::default(),
            input_bytes: 0.into(),
            output_bytes: 0.into(),
            run_id: (0..5).map(|_| format!("{:08x}", getrandom::u32().unwrap_or(0))).collect(),
            rate: Mutex::new(Rate { measured_at: tokio::time::Instant::now(), total: 0, per_second: 0 }),
            refusals: Mutex::default(),
            slow_count: Tally::default(),
            slow: Mutex::default(),
        }
    }

    /// Returns `None` if this call is not timed.
    #[inline]
    pub(super) fn start(&self, id: usize, args: Args<'_>) -> Option<Timer> {
        let stats = self.commands.get(id)?;
        if !stats.is_sampled || args.size() > SAMPLED_BYTES_MAX {
            return Some(Timer { started: Instant::now(), weight: 1 });
        }
        let is_sample = stats.calls.get().is_multiple_of(SAMPLING_INTERVAL.into());
        is_sample.then(|| Timer { started: Instant::now(), weight: SAMPLING_INTERVAL })
    }

    /// Counts a command that has ended, and returns its duration if it was timed.
    #[inline]
    pub(super) fn finish(&self, timer: Option<Timer>, id: usize, has_failed: bool) -> Option<Duration> {
        let stats = self.commands.get(id)?;
        stats.calls.add(1);
        stats.failures.add(has_failed.into());

        let Timer { started, weight } = timer?;
        let duration = started.elapsed();
        stats.nanos.add(duration.as_nanos() as u64 * u64::from(weight));
        Some(duration)
    }

    /// The commands per second since the previous call that was at least a second ago.
    pub(super) fn measure_rate(&self, total: u64) -> u64 {
        let mut rate = self.rate.lock().unwrap_or_else(PoisonError::into_inner);
        let elapsed_ms = rate.measured_at.elapsed().as_millis() as u64;
        if elapsed_ms >= 1_000 {
            let per_second = total.saturating_sub(rate.total) * 1_000 / elapsed_ms;
            *rate = Rate { measured_at: tokio::time::Instant::now(), total, per_second };
        }
        rate.per_second
    }

    /// Remembers why a command was refused. Returns true if that reason is new, and should be logged.
    pub(super) fn note_refusal(&self, command: &'static str, reason: &str) -> bool {
        let mut refusals = self.refusals.lock().unwrap_or_else(PoisonError::into_inner);
        let reasons = refusals.entry(command).or_default();
        let is_first = reasons.len() < REASONS_MAX && !reasons.iter().any(|known| known == reason);
        if is_first {
            reasons.push(reason.into());
        }
        is_first
    }

    pub(super) fn slow(&self) -> MutexGuard<'_, VecDeque<SlowCommand>> {
        self.slow.lock().unwrap_or_else(PoisonError::into_inner)
    }

    #[cold]
    pub(super) fn log_slow(&self, args: Args<'_>, address: String, client_name: &[u8], duration: Duration) {
        let shorten = |argument: &[u8]| match argument.split_at_checked(SLOW_ARGUMENT_BYTES_MAX) {
            Some((start, rest @ [_, ..])) => [start, format!("... ({} more bytes)", rest.len()).as_bytes()].concat(),
            _ => argument.to_vec(),
        };
        let shown = if args.len() > SLOW_ARGUMENTS_MAX { SLOW_ARGUMENTS_MAX - 1 } else { args.len() };
        let omitted = (shown < args.len()).then(|| format!("... ({} more arguments)", args.len() - shown).into_bytes());

        let mut slow = self.slow();
        slow.truncate(SLOW_ENTRIES_MAX - 1);
        slow.push_front(SlowCommand {
            id: self.slow_count.get(),
            unix_s: SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs()),
            duration,
            arguments: args.skip(0).take(shown).map(shorten).chain(omitted).collect(),
            address,
            client_name: client_name.to_vec(),
        });
        self.slow_count.add(1);
    }
}
