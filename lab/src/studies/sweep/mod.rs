//! Compares node settings: every combination of fanout, interval and strategy, with and without partitions, each
//! simulated with several seeds.
//!
//! ```text
//!   grid: cells × seeds --> sim, judge --> figures --> points --> pareto, spots --> table, files, plots, page
//! ```
//!
//! | module | responsibility |
//! |---|---|
//! | `grid` | defines the cells and runs them in parallel |
//! | `figures` | the statistics of a run, and of all runs of a cell: a [`Point`] |
//! | [`pareto`] | the Pareto front |
//! | [`floors`] | lower bounds, limits and published results |
//! | `spots` | recommended points, such as "cheapest inside 3d's limits" |
//! | `table`, `files`, `plots`, `page` | terminal, CSV and JSON, SVG, and HTML output |

mod figures;
mod files;
pub(crate) mod floors;
mod grid;
mod page;
pub(crate) mod pareto;
mod plots;
mod spots;
mod table;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub(crate) use figures::{Point, Spread};
pub(crate) use files::write_folder;
pub(crate) use grid::{Cell, Details, has_fanout, run};
pub(crate) use spots::{Spot, spots};
pub(crate) use table::screen;

use crate::settings::Settings;
use crate::sim::Simulated;

/// Whether a run has partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Condition {
    /// No partitions.
    Calm,
    /// Jepsen-style partitions start and heal.
    Partition,
}

impl Condition {
    /// The name in tables and files.
    #[must_use]
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Calm => "calm",
            Self::Partition => "partition",
        }
    }
}

/// A completed sweep.
#[derive(Debug)]
pub(crate) struct Sweep {
    /// The settings that all runs had in common. The faults are those of calm runs.
    pub settings: Settings,
    /// Runs per cell, with consecutive seeds starting at the seed in the settings.
    pub seeds: u64,
    /// The command that reproduces the sweep.
    pub command: String,
    /// A point for each cell, in the order of the cells.
    pub points: Vec<Point>,
    /// A counter under partition, for the plot of its replicas; with the options of its node.
    pub counter: Option<(String, Simulated)>,
}

impl Sweep {
    /// Whether all runs of this point's setting are valid and below the message limit, with and without partitions.
    pub(crate) fn keeps_limit(&self, point: &Point) -> bool {
        let has_setting = |other: &&Point| Cell { condition: other.cell.condition, ..point.cell.clone() } == other.cell;
        self.points.iter().filter(has_setting).all(|point| point.valid == point.runs && !point.exceeds_limit())
    }

    /// The points of one condition, with their indices in [`Sweep::points`].
    pub(crate) fn of(&self, condition: Condition) -> impl Iterator<Item = (usize, &Point)> {
        self.points.iter().enumerate().filter(move |(_, point)| point.cell.condition == condition)
    }
}
