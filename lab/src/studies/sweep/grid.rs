//! Defines and runs the cells of a sweep. The results do not depend on the order in which threads finish.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

use rumormill_core::Strategy;
use serde::{Deserialize, Serialize};

use super::Condition;
use super::figures::{Figures, Point};
use crate::judge;
use crate::report::Run;
use crate::settings::{FaultKind, Settings};
use crate::sim::{self, Program};

/// One setting of the node under one condition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cell {
    /// The option `--strategy` of the node.
    pub strategy: String,
    /// The option `--fanout` of the node.
    pub fanout: u8,
    /// The option `--gossip-interval-ms` of the node.
    pub interval_ms: u32,
    /// The condition of the network.
    pub condition: Condition,
}

impl Cell {
    /// The label in plots: the fanout, if the strategy has one, and the interval.
    #[must_use]
    pub(crate) fn label(&self) -> String {
        if has_fanout(&self.strategy) {
            format!("{}/{}", self.fanout, self.interval_ms)
        } else {
            self.interval_ms.to_string()
        }
    }

    /// Prefixes a text with the cell's label and condition.
    pub(crate) fn labelled(&self, text: &str) -> String {
        format!("{}, {}: {text}", self.label(), self.condition.name())
    }

    /// The settings of the run of this cell with this seed.
    #[must_use]
    pub(crate) fn settings(&self, common: &Settings, seed: u64) -> Settings {
        let mut settings = Settings { seed, ..common.clone() };
        settings.faults.kinds.retain(|kind| *kind != FaultKind::Partition);
        if self.condition == Condition::Partition {
            settings.faults.kinds.push(FaultKind::Partition);
        }
        settings
    }
}

/// Whether a strategy has a fanout. A relay sends to all nodes.
#[must_use]
pub(crate) fn has_fanout(name: &str) -> bool {
    let known = Strategy::ALL.into_iter().find(|strategy| strategy.name() == name);
    known.is_none_or(|strategy| match strategy {
        Strategy::Rumor => true,
        Strategy::Relay => false,
    })
}

/// What the first run of each cell shows beyond its [`Point`].
#[derive(Debug, Default)]
pub(crate) struct Details {
    pub warnings: Vec<String>,
    /// One figure for each point, in the same order.
    pub messages_per_broadcast: Vec<f64>,
}

/// Runs every cell on `jobs` threads with `seeds` consecutive seeds, starting at the seed in the settings, and returns
/// the points in cell order. `done` is called after each run; if it returns false, that run is discarded and no further
/// run starts. The details of each cell are appended to `details`.
///
/// # Errors
/// The node options are invalid.
pub(crate) fn run(
    common: &Settings,
    cells: &[(Cell, Program)],
    (seeds, jobs): (u64, usize),
    done: &(dyn Fn() -> bool + Sync),
    details: &mut Details,
) -> Result<Vec<Point>, String> {
    let seeds_each = usize::try_from(seeds).unwrap_or(usize::MAX);
    let total = cells.len().saturating_mul(seeds_each);
    let next = AtomicUsize::new(0);
    let kept: Mutex<Vec<Option<Figures>>> = Mutex::new((0..total).map(|_| None).collect());
    let failure: Mutex<Option<String>> = Mutex::new(None);

    let work = || {
        loop {
            let at = next.fetch_add(1, Ordering::Relaxed);
            if at >= total {
                return;
            }

            let (cell, program) = &cells[at / seeds_each];
            let seed = common.seed.wrapping_add((at % seeds_each) as u64);
            let figures = match measure_run(cell.settings(common, seed), program) {
                Ok(figures) => figures,
                Err(error) => {
                    *failure.lock().unwrap_or_else(PoisonError::into_inner) = Some(error);
                    break;
                }
            };

            let keeps_running = done();
            if !keeps_running {
                break;
            }
            kept.lock().unwrap_or_else(PoisonError::into_inner)[at] = Some(figures);
        }

        // The other threads start no further run either.
        next.store(total, Ordering::Relaxed);
    };
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(work);
        }
    });
    if let Some(error) = failure.into_inner().unwrap_or_else(PoisonError::into_inner) {
        return Err(error);
    }

    let mut figures = kept.into_inner().unwrap_or_else(PoisonError::into_inner).into_iter();
    let mut points = Vec::new();
    for (cell, _) in cells {
        let figures: Vec<Figures> = figures.by_ref().take(seeds_each.max(1)).flatten().collect();
        if let Some(first) = figures.first() {
            details.warnings.extend(first.warnings.iter().map(|warning| cell.labelled(warning)));
            details.messages_per_broadcast.push(first.messages_per_broadcast);
            points.push(Point::of(cell.clone(), &figures));
        }
    }
    super::pareto::mark(&mut points);
    Ok(points)
}

fn measure_run(settings: Settings, program: &Program) -> Result<Figures, String> {
    let done = sim::run(settings, program).map_err(|error| format!("the built-in node: {error}"))?;
    let sim::Simulated { settings, history, trace, .. } = &done;
    let judgement = &judge::judge(settings, history, trace);
    Ok(Figures::of(&Run { settings, tuning: None, program: "", command: "", history, trace, judgement }))
}
