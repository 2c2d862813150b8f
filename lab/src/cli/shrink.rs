//! `--shrink`: executes the runs that [`crate::shrink`] needs to minimize a failure, within a time limit.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::units::node_number;
use crate::recording::Program;
use crate::shrink::{Case, Runner, Smallest, Stop, Suspects, smallest};

/// The maximum number of events printed.
const MAX_EVENTS_SHOWN: usize = 20;
/// With real processes, a smaller run is accepted only if it fails this many times. Otherwise the search would end at a
/// run that failed by chance.
const COPIES: usize = 4;
/// How often the minimal run is repeated at the end.
const REPEATS: usize = 5;

/// How runs are executed.
#[derive(Clone, Copy, Debug)]
pub(super) enum Time {
    /// In virtual time, where results are deterministic.
    Virtual,
    /// In real time, where a run takes its full duration and results can vary.
    Real,
}

/// One executed run.
struct Trial {
    /// The index of its case.
    case: usize,
    has_failed: bool,
}

/// Executes runs, several in parallel, until the time limit.
pub(super) struct Trials<F> {
    /// Returns whether a run fails in the same way as the original. The number identifies the run.
    fails: F,
    /// The maximum number of parallel runs.
    parallelism: usize,
    time: Time,
    started: Instant,
    limit: Duration,
    /// The longest run so far.
    longest: Duration,
    runs: usize,
}

impl<F: Fn(&Case, usize) -> Result<bool, String> + Sync> Trials<F> {
    pub(super) fn new(limit_s: u64, parallelism: usize, time: Time, fails: F) -> Self {
        let limit = Duration::from_secs(limit_s);
        let started = Instant::now();
        Self { fails, parallelism, time, started, limit, longest: Duration::ZERO, runs: 0 }
    }

    /// Whether there is time for another run.
    fn has_time_for(&self, case: &Case) -> bool {
        let needs = match self.time {
            Time::Virtual => self.longest,
            Time::Real => Duration::from_micros(case.length_us()),
        };
        self.started.elapsed().saturating_add(needs) < self.limit
    }

    /// Searches for the smallest case, and returns it with a short summary.
    pub(super) fn smallest(&mut self, first: Case, suspects: &Suspects) -> Result<(Smallest, String), String> {
        let size =
            |case: &Case| format!("{} and {}", count(case.events.len(), "event"), count(case.nodes.len(), "node"));
        let before = size(&first);
        let found = smallest(first, suspects, self)?;
        let after = size(&found.case);

        let what = if after == before {
            format!("Nothing could be removed from {before}")
        } else {
            format!("Shrunk from {before} to {after}")
        };
        let took = self.started.elapsed().as_secs_f64();
        let mut text = format!("\n{what}, by {} in {took:.1} s\n", count(self.runs, "run"));

        for event in found.case.events.iter().take(MAX_EVENTS_SHOWN) {
            text.push_str(&format!("  {event}\n"));
        }
        let more = found.case.events.len().saturating_sub(MAX_EVENTS_SHOWN);
        if more > 0 {
            text.push_str(&format!("  … and {more} more\n"));
        }

        if !found.is_complete {
            let limit = self.limit.as_secs();
            text.push_str(&format!(
                "The search reached its limit of {limit} s, so the result may not be minimal: --shrink={} searches \
                 longer\n",
                (5 * limit).min(86_400)
            ));
        }
        Ok((found, text))
    }

    /// Runs each case `copies` times, as far as time allows.
    fn execute(&mut self, cases: &[Case], copies: usize) -> Result<Vec<Trial>, String> {
        if cases.is_empty() {
            return Ok(Vec::new());
        }

        let next = AtomicUsize::new(0);
        let done = Mutex::new(Vec::new());
        let all = cases.len() * copies;
        let work = || {
            loop {
                // Run every case once before any second copy.
                let number = next.fetch_add(1, Ordering::Relaxed);
                let at = number % cases.len();
                if number >= all || !self.has_time_for(&cases[at]) {
                    return;
                }

                let began = Instant::now();
                let fails = (self.fails)(&cases[at], self.runs + number);
                done.lock().unwrap_or_else(PoisonError::into_inner).push((at, fails, began.elapsed()));
            }
        };
        std::thread::scope(|scope| {
            for _ in 0..self.parallelism.min(all) {
                scope.spawn(work);
            }
        });

        let done = done.into_inner().unwrap_or_else(PoisonError::into_inner);
        self.runs += done.len();
        self.longest = done.iter().map(|(_, _, took)| *took).fold(self.longest, Duration::max);
        done.into_iter().map(|(case, fails, _)| Ok(Trial { case, has_failed: fails? })).collect()
    }

    /// Repeats a run of real processes, and reports how often it failed.
    pub(super) fn repeat(&mut self, case: &Case) -> Result<String, String> {
        // These few runs are short, so they ignore the time limit.
        self.limit = Duration::MAX;
        let trials = self.execute(std::slice::from_ref(case), REPEATS)?;
        let failed = trials.iter().filter(|trial| trial.has_failed).count();
        Ok(format!("Of {REPEATS} further runs with these events, {failed} failed in the same way\n"))
    }
}

impl<F: Fn(&Case, usize) -> Result<bool, String> + Sync> Runner for Trials<F> {
    fn fail(&mut self, cases: &[Case], surely: bool) -> Result<Vec<bool>, Stop> {
        let copies = match self.time {
            Time::Real if surely => COPIES,
            Time::Real | Time::Virtual => 1,
        };
        let done = self.execute(cases, copies).map_err(Stop::Error)?;

        let failed = |at: usize| done.iter().filter(|trial| trial.case == at && trial.has_failed).count();
        let fail: Vec<bool> = (0..cases.len()).map(|at| failed(at) == copies).collect();
        // Failures found before the time limit still count.
        if done.len() == cases.len() * copies || fail.contains(&true) { Ok(fail) } else { Err(Stop::Time) }
    }
}

fn count(number: usize, what: &str) -> String {
    format!("{number} {what}{}", if number == 1 { "" } else { "s" })
}

/// Adapts a program to a cluster that is reduced to `nodes`, given by their original numbers.
pub(super) fn for_nodes(program: &Program, nodes: &[usize]) -> Program {
    let renamed = |texts: &[String]| texts.iter().filter_map(|text| renamed(text, nodes)).collect();
    Program { bin_for: renamed(&program.bin_for), node_for: renamed(&program.node_for), ..program.clone() }
}

/// Renumbers the nodes in `n1,n3=COMMAND`. `None` if none of them remains.
fn renamed(text: &str, nodes: &[usize]) -> Option<String> {
    let (names, command) = text.split_once('=')?;
    let place = |name: &str| {
        let number = node_number(name, usize::MAX)?;
        nodes.iter().position(|node| *node == number)
    };
    let names: Vec<String> = names.split(',').filter_map(place).map(|place| format!("n{place}")).collect();
    (!names.is_empty()).then(|| format!("{}={command}", names.join(",")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn per_node_options_follow_renumbering() {
        let program =
            Program { node_for: vec!["n1,n3=--fanout 3".to_owned(), "n0=--fanout 1".to_owned()], ..Program::default() };
        assert_eq!(for_nodes(&program, &[1, 2, 3]).node_for, ["n0,n2=--fanout 3"]);
    }
}
