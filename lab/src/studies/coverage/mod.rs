//! Measures how one value spreads through a large idle cluster, and compares the result with the theory of rumor
//! mongering.
//!
//! Every node that receives the value pushes it once, to K random peers. Independently drawn receivers reach a
//! fraction of the nodes that depends only on K. The study measures that, and the unmodified node:
//!
//! - *push alone*: [`Rule::Cycle`] and [`Rule::SpanningTree`] are off, and the gossip interval is so long
//!   ([`PUSH_INTERVAL_MS`]) that anti-entropy starts well after the last push. An idle node sends its first push
//!   immediately, so each round takes one delay.
//! - *with anti-entropy*: with all rules and the requested interval, until every node has the value and all are silent.
//!
//! Each cluster has its own seed and carries a single value, so anti-entropy for an earlier value cannot be mistaken
//! for a push.
//!
//! | module | responsibility |
//! |---|---|
//! | `cluster` | only nodes, network and clock, so that 10,000 nodes run quickly |
//! | [`theory`] | the expected final fraction, its variance and their derivation |
//! | `output` | CSV and JSON output; `experiments::coverage` has the table and the answer |
//! | `plots` | coverage by round and by time |

mod cluster;
mod output;
mod plots;
#[cfg(test)]
mod tests;
pub(crate) mod theory;

use rumormill_core::Strategy;
use rumormill_core::config::INTERVAL_MS;
use rumormill_core::gossip::Rule;
use serde::{Deserialize, Serialize};

pub(crate) use output::write_files;
pub(crate) use plots::sheets;

use crate::settings::{Micros, SECOND};
use crate::sim::Program;
use cluster::Cluster;

/// The longest gossip interval that the node accepts. Anti-entropy starts about five intervals after the first push, by
/// which time all pushes are over.
pub(crate) const PUSH_INTERVAL_MS: u32 = INTERVAL_MS.1;
/// The value is broadcast this long after the start, once the nodes have exchanged their first messages.
const QUIET_US: Micros = 10 * SECOND;
/// A run ends after this time, even if not all nodes have the value and are silent.
const TIMEOUT_US: Micros = 600 * SECOND;

/// A cluster to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Case {
    /// Number of nodes.
    pub nodes: usize,
    /// The K of the theory.
    pub fanout: u8,
    /// The seed of all random choices: the origin of the value, and each node's push targets.
    pub seed: u64,
    /// Delay between two nodes, constant: the length of a round.
    pub latency_us: Micros,
    /// The gossip interval of the run with anti-entropy; `None` for the strategy's default.
    pub interval_ms: Option<u32>,
    /// Whether to measure only pushes. With anti-entropy, every node tracks every other node, which needs memory
    /// quadratic in the cluster size.
    pub push_only: bool,
}

/// One value in one cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Spreading {
    /// The cluster.
    pub case: Case,
    /// The run with pushes alone. `None` for strategy `relay`, which does not push.
    pub push: Option<Pushed>,
    /// The run with anti-entropy. `None` if only pushes were measured.
    pub whole: Option<Whole>,
    /// Lines and timers that nodes handled, in both runs.
    pub events: u64,
}

/// How far a value gets by pushes alone.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Pushed {
    /// The number of nodes that store the value after each round, starting with 1 in round 0.
    pub reached: Vec<usize>,
    /// Messages between nodes.
    pub messages: u64,
    /// Whether pushes were still in flight when anti-entropy would have started, so that `reached` is not final.
    pub cut_short: bool,
}

/// How a value reaches every node under the full strategy.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Whole {
    /// For each node, the microseconds until it stored the value.
    pub arrivals_us: Vec<Micros>,
    /// Messages until the last node had the value.
    pub messages_until_all: u64,
    /// Messages until all were silent.
    pub messages_until_silent: u64,
    /// The time from the broadcast to the last message. `None` if nodes were still sending at the end.
    pub silent_us: Option<Micros>,
}

impl Pushed {
    /// The number of rounds until pushes reached the fraction `part` of their final coverage.
    #[must_use]
    pub(crate) fn rounds_until(&self, part: f64) -> usize {
        let goal = part * self.reached.last().copied().unwrap_or(0) as f64;
        self.reached.iter().position(|reached| *reached as f64 >= goal).unwrap_or(0)
    }
}

impl Spreading {
    /// Share of the nodes that push alone reached, if that was measured.
    #[must_use]
    pub(crate) fn share(&self) -> Option<f64> {
        let push = self.push.as_ref()?;
        Some(push.reached.last().copied().unwrap_or(0) as f64 / self.case.nodes as f64)
    }

    /// Microseconds until every node had the value. `None` if some node never got it, or if that was not measured.
    #[must_use]
    pub(crate) fn all_us(&self) -> Option<Micros> {
        let arrivals = &self.whole.as_ref()?.arrivals_us;
        if arrivals.len() == self.case.nodes { arrivals.last().copied() } else { None }
    }

    /// Whether some node never got the value, although the run did not end with the pushes.
    #[must_use]
    pub(crate) fn is_incomplete(&self) -> bool {
        self.whole.is_some() && self.all_us().is_none()
    }
}

/// Measures one case. The case overrides the fanout, interval and seed of `program`.
///
/// # Errors
/// The node options are invalid.
pub(crate) fn spread(case: Case, program: &Program) -> Result<Spreading, String> {
    let mut events = 0;
    let push = match program.config.strategy {
        Strategy::Rumor => Some(push_alone(case, program, &mut events)?),
        Strategy::Relay => None,
    };
    let whole = if case.push_only { None } else { Some(until_silent(case, program, &mut events)?) };
    Ok(Spreading { case, push, whole, events })
}

fn until_silent(case: Case, program: &Program, events: &mut u64) -> Result<Whole, String> {
    let mut cluster = Cluster::new(case, case.interval_ms, program)?;
    cluster.run_until(QUIET_US);

    let before = cluster.messages();
    let from = cluster.broadcast();
    cluster.run_while(from + TIMEOUT_US, |cluster| cluster.reached() < case.nodes);
    let messages_until_all = cluster.messages() - before;

    cluster.run_while(from + TIMEOUT_US, |_| true);
    let silent_us = cluster.is_silent().then(|| cluster.last_message_us().saturating_sub(from));

    *events += cluster.events();
    Ok(Whole {
        arrivals_us: cluster.arrivals().iter().map(|at| at - from).collect(),
        messages_until_all,
        messages_until_silent: cluster.messages() - before,
        silent_us,
    })
}

fn push_alone(case: Case, program: &Program, events: &mut u64) -> Result<Pushed, String> {
    let mut cluster = Cluster::new(case, Some(PUSH_INTERVAL_MS), program)?;
    cluster.switch_off(Rule::Cycle);
    cluster.switch_off(Rule::SpanningTree);
    cluster.run_until(QUIET_US);

    let before = cluster.messages();
    let from = cluster.broadcast();
    // Anti-entropy waits for more than three intervals.
    let before_anti_entropy = from + 3 * Micros::from(PUSH_INTERVAL_MS) * 1_000;
    cluster.run_while(before_anti_entropy, |_| true);
    let cut_short = cluster.is_under_way();

    // Count the arrivals of each round, and then accumulate them.
    let mut reached = Vec::new();
    for at in cluster.arrivals() {
        let round = usize::try_from((at - from).div_ceil(case.latency_us.max(1))).unwrap_or(0);
        if reached.len() <= round {
            reached.resize(round + 1, 0);
        }
        reached[round] += 1;
    }
    let mut sum = 0;
    for count in &mut reached {
        sum += *count;
        *count = sum;
    }

    *events += cluster.events();
    Ok(Pushed { reached, messages: cluster.messages() - before, cut_short })
}

/// All clusters of one size and fanout.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Group {
    /// Number of nodes.
    pub nodes: usize,
    /// The K of the theory.
    pub fanout: u8,
    /// One for each seed.
    pub runs: Vec<Spreading>,
}

/// Measurements in groups, in the order in which sizes and fanouts first appear.
#[must_use]
pub(crate) fn groups(runs: Vec<Spreading>) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for run in runs {
        let Case { nodes, fanout, .. } = run.case;
        match groups.iter_mut().find(|group| group.nodes == nodes && group.fanout == fanout) {
            Some(group) => group.runs.push(run),
            None => groups.push(Group { nodes, fanout, runs: vec![run] }),
        }
    }
    groups
}

impl Group {
    /// Whether the group's runs push, and therefore have a fanout.
    #[must_use]
    pub(crate) fn pushes(&self) -> bool {
        self.runs.iter().any(|run| run.push.is_some())
    }

    /// The mean, minimum and maximum of a statistic of the push-only runs.
    #[must_use]
    pub(crate) fn of_push(&self, figure: impl Fn(&Pushed) -> f64) -> Option<crate::studies::sweep::Spread> {
        self.spread(|run| run.push.as_ref().map(&figure))
    }

    /// The mean, minimum and maximum of a statistic of the runs with anti-entropy.
    #[must_use]
    pub(crate) fn of_whole(&self, figure: impl Fn(&Whole) -> Option<f64>) -> Option<crate::studies::sweep::Spread> {
        self.spread(|run| run.whole.as_ref().and_then(&figure))
    }

    /// The mean, minimum and maximum of a statistic.
    #[must_use]
    pub(crate) fn spread(&self, figure: impl Fn(&Spreading) -> Option<f64>) -> Option<crate::studies::sweep::Spread> {
        let all: Option<Vec<f64>> = self.runs.iter().map(figure).collect();
        all.and_then(|all| crate::studies::sweep::Spread::of(&all))
    }
}
