//! Finds the fewest events with which a run still fails in the same way.
//!
//! The algorithm is delta debugging (Zeller and Hildebrandt, "Simplifying and Isolating Failure-Inducing Input"),
//! applied to the events, then the nodes, then the gaps between events. Unless time runs out, no single event or node
//! can be removed from the result. A [`Runner`] executes the runs and enforces the time limit.

mod case;
mod complaint;

pub use case::Case;
pub use complaint::Complaint;

use crate::settings::{Micros, SECOND};

/// Into so many parts a list is cut first.
const PARTS: usize = 8;
/// Quiet times that are tried first, so that each further run is short. The second one is enough for nodes that nothing but
/// a partition has disturbed.
const QUIET_US: [Micros; 2] = [3 * SECOND / 10, 7 * SECOND];
/// The first part of a run that is tried alone is so many times shorter than the run, and then each is half of the one before.
const SHORTER: Micros = 4;
/// A part that is shorter than this is not cut further.
const SHORT_US: Micros = SECOND;
/// The most rounds over events, nodes and gaps. Each round but the last one makes the run smaller.
const ROUNDS: usize = 20;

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
    /// The smallest case so far that fails.
    best: Case,
    runner: &'a mut dyn Runner,
}

/// What is made smaller: how many parts of it a case has, and the case without some of them. `None` if there is no such case.
type Parts = (fn(&Case) -> usize, fn(&Case, &dyn Fn(usize) -> bool) -> Option<Case>);
const EVENTS: Parts = (Case::events_count, Case::without_events);
const NODES: Parts = (Case::nodes_count, Case::without_nodes);

impl Search<'_> {
    fn run(&mut self) -> Result<(), Stop> {
        self.hurry()?;
        for _ in 0..ROUNDS {
            let before = (self.best.events.len(), self.best.nodes.len());
            self.fewest(EVENTS)?;
            self.fewest(NODES)?;
            self.shortest_gaps()?;
            if before == (self.best.events.len(), self.best.nodes.len()) {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Looks for a short part of the run that fails alone, because hundreds of runs follow. Events keep their distances:
    /// many requests at one moment could fail in another way.
    fn hurry(&mut self) -> Result<(), Stop> {
        let whole_us = self.best.settings.recovery_us;
        let shorter = QUIET_US.into_iter().filter(|quiet| *quiet < whole_us);
        for recovery_us in shorter.chain([whole_us]) {
            let mut parts = self.best.parts_of_load(SHORTER);
            parts.iter_mut().for_each(|part| part.settings.recovery_us = recovery_us);
            if self.first(&parts)? {
                break;
            }
        }
        // Each turn halves the time of the load.
        while self.best.settings.time_limit_us > SHORT_US && self.first(&self.best.parts_of_load(2))? {}
        Ok(())
    }

    /// Takes the first of these cases that fails.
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

    /// Leaves out as many parts as it can, until no single one can be left out.
    fn fewest(&mut self, (count, without): Parts) -> Result<(), Stop> {
        let mut groups = PARTS;
        // Each turn leaves something out, or makes groups smaller, or ends the loop.
        loop {
            let all = count(&self.best);
            groups = groups.min(all);
            if groups == 0 {
                return Ok(());
            }
            let group_of = |part: usize| part * groups / all;
            // Groups without which there is still a run, and it fails.
            let cases: Vec<(usize, Case)> = (0..groups)
                .filter_map(|group| Some((group, without(&self.best, &|part| group_of(part) == group)?)))
                .collect();
            let (mut needless, cases): (Vec<usize>, Vec<Case>) = cases.into_iter().unzip();
            let mut fail = self.runner.fail(&cases, false)?.into_iter();
            needless.retain(|_| fail.next() == Some(true));
            // Each of them can be left out alone. Often all of them can be left out at once, otherwise some of them.
            while !needless.is_empty() {
                let case = without(&self.best, &|part| needless.contains(&group_of(part)));
                if let Some(case) = case
                    && self.first(&[case])?
                {
                    break;
                }
                needless.truncate(needless.len() / 2);
            }
            if needless.is_empty() && groups == all {
                return Ok(());
            }
            groups = if needless.is_empty() { 2 * groups } else { (groups - needless.len()).max(2) };
        }
    }

    /// Makes the gaps between events shorter, and their times round.
    fn shortest_gaps(&mut self) -> Result<(), Stop> {
        for gap in 0..self.best.gaps().len() {
            // Each turn makes the gap shorter, at least by half or to a round number.
            loop {
                let shorter = case::shorter(self.best.gaps()[gap]).into_iter().map(|us| self.best.with_gap(gap, us));
                // The load has a least length, and then a gap stays as it is.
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
