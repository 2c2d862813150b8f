//! Overlaps the runs of an experiment, under one progress bar.
//!
//! Starting the nodes and the load take processor time, and the recovery time takes little. Runs therefore start one
//! after another, and mostly overlap while they wait. On a machine that is too busy for two loads, they overlap only
//! then.

use std::cell::RefCell;
use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use indicatif::ProgressBar;

use super::candidate::Candidate;
use super::output::print;
use super::test::{self, PROGRESS_STEPS};
use crate::bench::{Bench, Progress};
use crate::history::History;
use crate::process::Go;
use crate::settings::Settings;
use crate::studies::experiments::fanout::{Job, Order};
use crate::trace::Trace;

pub(super) const INTERRUPTED: &str = "interrupted before the experiment had an answer";

/// The limits on parallel runs, and on their processes.
const MAX_RUNS: usize = 8;
const MAX_PROCESSES: usize = 175;
/// The next run can start after this share of the previous one's load.
const HEAD_START: f64 = 0.35;
/// A run whose clients fall below this share of their rate is short of processor time.
const MIN_RATE_SHARE: f64 = 0.9;

/// The right to start a run, which holds the index of the next one.
type Turn<'a> = MutexGuard<'a, usize>;

pub(super) struct Pool<'a> {
    /// Each run gets a subfolder of this one.
    folder: &'a Path,
    candidate: &'a Candidate,
    /// Counts the user's interrupts.
    stop: &'a AtomicUsize,
    parallelism: usize,
    has_failed: AtomicBool,
    bar: ProgressBar,
}

impl<'a> Pool<'a> {
    /// Runs overlap only if the candidate has its own folders.
    pub(super) fn new(folder: &'a Path, candidate: &'a Candidate, nodes: usize, stop: &'a AtomicUsize) -> Self {
        let parallelism = if candidate.has_own_folders { (MAX_PROCESSES / nodes).clamp(1, MAX_RUNS) } else { 1 };
        let bar = test::progress_bar(&candidate.name);
        bar.set_length(0);
        Self { folder, candidate, stop, parallelism, has_failed: AtomicBool::new(false), bar }
    }

    /// Calls the job for each name. After an error, overlapping runs start again one at a time, because their nodes may
    /// need the same port or lock.
    pub(super) fn run_all(&self, names: &[String], job: Job<'_>) -> Result<Order, String> {
        let workers = self.parallelism.min(names.len());
        let result = self.run_on_workers(workers, names, job);
        if result.is_ok() || workers == 1 || self.stop.load(Ordering::Relaxed) > 0 {
            return result.map(|()| if workers > 1 { Order::Overlapping } else { Order::InTurns });
        }

        self.bar.suspend(|| print("The runs take turns, because one has failed beside the others.\n"))?;
        self.bar.set_length(self.bar.position());
        self.has_failed.store(false, Ordering::Relaxed);
        self.run_on_workers(1, names, job).map(|()| Order::InTurns)
    }

    /// Calls the job once for each name. The first error aborts the other runs.
    fn run_on_workers(&self, workers: usize, names: &[String], job: Job<'_>) -> Result<(), String> {
        self.bar.inc_length(names.len() as u64 * PROGRESS_STEPS);
        let next = Mutex::new(0);
        let first_error = Mutex::new(None);
        let free_at_start = available_memory_kb();
        let work = |worker: usize| {
            while !self.is_aborted() {
                let mut turn = next.lock().unwrap_or_else(PoisonError::into_inner);
                let index = *turn;
                // A runtime such as Java's can take more memory than the limit on processes allows for.
                let is_memory_low = available_memory_kb() < free_at_start.map(|kb| kb / 2);
                if index >= names.len() || (is_memory_low && worker > 0) {
                    return;
                }
                *turn += 1;

                let turn = RefCell::new(Some(turn));
                if let Err(error) = job(index, &|bench| self.run(&self.folder.join(&names[index]), bench, &turn)) {
                    first_error.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(error);
                    self.has_failed.store(true, Ordering::Relaxed);
                }
            }
        };
        std::thread::scope(|scope| {
            for worker in 0..workers {
                scope.spawn(move || work(worker));
            }
        });

        match first_error.into_inner().unwrap_or_else(PoisonError::into_inner) {
            Some(error) => Err(error),
            None if self.is_aborted() => Err(INTERRUPTED.to_owned()),
            None => Ok(()),
        }
    }

    fn is_aborted(&self) -> bool {
        self.stop.load(Ordering::Relaxed) > 0 || self.has_failed.load(Ordering::Relaxed)
    }

    /// Makes one run in a new folder, and passes the turn on once there is capacity for the next run.
    fn run(
        &self,
        folder: &Path,
        bench: Bench,
        turn: &RefCell<Option<Turn<'_>>>,
    ) -> Result<(Settings, History, Trace), String> {
        if self.is_aborted() {
            return Err(INTERRUPTED.to_owned());
        }
        // The folder exists only if the run is a repetition.
        let _ = fs::remove_dir_all(folder);
        fs::create_dir(folder).map_err(|error| format!("{}: {error}", folder.display()))?;

        let settings = bench.settings().clone();
        let mut load_began = None;
        let mut shown = 0;
        let done = test::run_and_log(folder, bench, self.candidate, false, None, &mut |progress: &Progress| {
            if progress.invoked > 0 {
                let (began, invoked_before) = *load_began.get_or_insert_with(|| (Instant::now(), progress.invoked));
                if leaves_capacity(&settings, began.elapsed(), progress.invoked - invoked_before) {
                    turn.take();
                }
            }

            let steps = shown.max((progress.share * PROGRESS_STEPS as f64) as u64);
            self.bar.inc(steps - shown);
            shown = steps;
            if self.is_aborted() { Go::ToTheEnd } else { Go::On }
        });
        self.bar.inc(PROGRESS_STEPS - shown);

        let (settings, history, trace) = done?;
        if trace.is_cut_short { Err(INTERRUPTED.to_owned()) } else { Ok((settings, history, trace)) }
    }
}

impl Drop for Pool<'_> {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

/// Whether the next run can start, when a run has invoked this many operations in the `elapsed` time of its load.
fn leaves_capacity(settings: &Settings, elapsed: Duration, invoked: usize) -> bool {
    let load = Duration::from_micros(settings.time_limit_us);
    let keeps_rate = invoked as f64 >= MIN_RATE_SHARE * settings.rate * elapsed.as_secs_f64();
    elapsed >= load || (elapsed >= load.mul_f64(HEAD_START) && keeps_rate)
}

/// `None` if the system does not report it.
fn available_memory_kb() -> Option<u64> {
    let text = fs::read_to_string("/proc/meminfo").ok()?;
    let rest = text.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
    rest.trim().trim_end_matches(" kB").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::Program;
    use crate::settings::SECOND;

    #[test]
    fn all_runs_start_again_in_turns_after_one_has_failed_beside_others() {
        let candidate = Candidate {
            name: "node".to_owned(),
            program: Program { path: "node".into(), args: Vec::new(), others: Vec::new() },
            tuning: None,
            falls_silent: false,
            recorded: Default::default(),
            origin: ".".into(),
            has_own_folders: true,
        };
        let stop = AtomicUsize::new(0);
        let pool = Pool::new(Path::new("."), &candidate, 2, &stop);
        let names = ["first", "second", "third"].map(str::to_owned);
        let is_port_taken = AtomicBool::new(true);
        let started = Mutex::new(Vec::new());
        let job: Job<'_> = &|index, _| {
            started.lock().unwrap().push(index);
            let fails = is_port_taken.swap(false, Ordering::Relaxed);
            if fails { Err("Address already in use".to_owned()) } else { Ok(()) }
        };

        assert_eq!(pool.run_all(&names, job), Ok(Order::InTurns));
        assert!(started.lock().unwrap().ends_with(&[0, 1, 2]));
        assert_eq!(pool.run_all(&names, job), Ok(Order::Overlapping));
    }

    #[test]
    fn loads_overlap_only_after_a_head_start_and_while_the_clients_keep_their_rate() {
        let settings = Settings { rate: 100.0, time_limit_us: 5 * SECOND, ..Settings::default() };
        let is_free = |seconds, invoked| leaves_capacity(&settings, Duration::from_secs(seconds), invoked);

        assert!(!is_free(1, 100) && is_free(2, 200));
        assert!(!is_free(4, 200) && is_free(5, 250));
    }
}
