//! Finds the fewest events with which a run still fails in the same way.
//!
//! The algorithm is delta debugging (Zeller and Hildebrandt, "Simplifying and Isolating Failure-Inducing Input"),
//! applied to the events, then the nodes, then the gaps between events. Unless time runs out, no single event or node
//! can be removed from the result. A [`Runner`] executes the runs and enforces the time limit.

mod case;
mod complaint;
mod failure;

pub use case::Case;
pub use complaint::Complaint;
pub(crate) use failure::Failure;

use crate::settings::{Micros, SECOND};

/// The initial number of groups into which a list is split.
const PARTS: usize = 8;
/// The recovery times that are tried first, to keep later runs short. The second suffices if the only faults are
/// partitions.
const SHORT_RECOVERY_US: [Micros; 2] = [3 * SECOND / 10, 7 * SECOND];
/// The first windows that are tried are this many times shorter than the run. Each later one is half as long as the
/// previous.
const SHORTER: Micros = 4;
/// A window shorter than this is not split further.
const SHORT_US: Micros = SECOND;
/// The maximum number of rounds over events, nodes and gaps. Every round but the last shrinks the run.
const MAX_ROUNDS: usize = 20;

/// Executes candidate runs.
pub trait Runner {
    /// Returns, for each case, whether it fails in the same way as the original run. For nondeterministic runs, one
    /// failure is enough unless `surely` is set.
    ///
    /// # Errors
    /// [`Stop`].
    fn fail(&mut self, cases: &[Case], surely: bool) -> Result<Vec<bool>, Stop>;
}

/// Why the search stopped early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The time limit was reached.
    Time,
    /// A run could not be executed.
    Error(String),
}

/// The smallest case that was found.
#[derive(Clone, Debug)]
pub struct Smallest {
    /// A case that fails in the same way as the original.
    pub case: Case,
    /// Whether the case is minimal. If not, the time limit was reached.
    pub is_complete: bool,
}

/// Searches for the smallest case that fails like `case`.
///
/// # Errors
/// A run could not be executed.
pub fn smallest(case: Case, runner: &mut dyn Runner) -> Result<Smallest, String> {
    let mut search = Search { best: case, runner };
    let is_complete = match search.run() {
        Ok(()) => true,
        Err(Stop::Time) => false,
        Err(Stop::Error(error)) => return Err(error),
    };
    Ok(Smallest { case: search.best, is_complete })
}

struct Search<'a> {
    /// The smallest failing case so far.
    best: Case,
    runner: &'a mut dyn Runner,
}

/// A dimension to shrink: a function that counts a case's items, and one that removes some of them, returning `None` if
/// that is impossible.
type Parts = (fn(&Case) -> usize, fn(&Case, &dyn Fn(usize) -> bool) -> Option<Case>);
const EVENTS: Parts = (Case::events_count, Case::without_events);
const NODES: Parts = (Case::nodes_count, Case::without_nodes);

impl Search<'_> {
    fn run(&mut self) -> Result<(), Stop> {
        self.shorten_load()?;
        for _ in 0..MAX_ROUNDS {
            let before = (self.best.events.len(), self.best.nodes.len());
            self.minimize(EVENTS)?;
            self.minimize(NODES)?;
            self.shortest_gaps()?;
            if before == (self.best.events.len(), self.best.nodes.len()) {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Finds a short window of the run that fails on its own, because hundreds of runs follow. Events keep their
    /// spacing, since many simultaneous requests could fail differently.
    fn shorten_load(&mut self) -> Result<(), Stop> {
        let whole_us = self.best.settings.recovery_us;
        let shorter = SHORT_RECOVERY_US.into_iter().filter(|quiet| *quiet < whole_us);
        for recovery_us in shorter.chain([whole_us]) {
            let mut parts = self.best.parts_of_load(SHORTER);
            parts.iter_mut().for_each(|part| part.settings.recovery_us = recovery_us);
            if self.first(&parts)? {
                break;
            }
        }
        // Each iteration halves the duration of the load.
        while self.best.settings.time_limit_us > SHORT_US && self.first(&self.best.parts_of_load(2))? {}
        Ok(())
    }

    /// Adopts the first of these cases that fails.
    fn first(&mut self, cases: &[Case]) -> Result<bool, Stop> {
        let fail = if cases.len() == 1 { vec![true] } else { self.runner.fail(cases, false)? };
        for (case, _) in cases.iter().zip(fail).filter(|(_, fails)| *fails) {
            if self.runner.fail(std::slice::from_ref(case), true)? == [true] {
                self.best = case.clone();
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Removes items until no single one can be removed.
    fn minimize(&mut self, (count, without): Parts) -> Result<(), Stop> {
        let mut groups = PARTS;
        // Each iteration removes something, splits the groups, or ends the loop.
        loop {
            let all = count(&self.best);
            groups = groups.min(all);
            if groups == 0 {
                return Ok(());
            }
            let group_of = |part: usize| part * groups / all;
            // Find the groups whose removal leaves a valid run that still fails.
            let cases: Vec<(usize, Case)> = (0..groups)
                .filter_map(|group| Some((group, without(&self.best, &|part| group_of(part) == group)?)))
                .collect();
            let (mut removable, cases): (Vec<usize>, Vec<Case>) = cases.into_iter().unzip();
            let mut fail = self.runner.fail(&cases, false)?.into_iter();
            removable.retain(|_| fail.next() == Some(true));
            // Each can be removed on its own. Often all can be removed together; otherwise try fewer.
            while !removable.is_empty() {
                let case = without(&self.best, &|part| removable.contains(&group_of(part)));
                if let Some(case) = case
                    && self.first(&[case])?
                {
                    break;
                }
                removable.truncate(removable.len() / 2);
            }
            if removable.is_empty() && groups == all {
                return Ok(());
            }
            groups = if removable.is_empty() { 2 * groups } else { (groups - removable.len()).max(2) };
        }
    }

    /// Shortens the gaps between events and rounds their times.
    fn shortest_gaps(&mut self) -> Result<(), Stop> {
        for gap in 0..self.best.gaps().len() {
            // Each iteration at least halves the gap or rounds it down.
            loop {
                let shorter = case::shorter(self.best.gaps()[gap]).into_iter().map(|us| self.best.with_gap(gap, us));
                // The load has a minimum duration, at which a gap no longer shrinks.
                let shorter: Vec<Case> = shorter.filter(|case| case.length_us() < self.best.length_us()).collect();
                if shorter.is_empty() || !self.first(&shorter)? {
                    break;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
