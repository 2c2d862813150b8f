//! Finds a setting of the built-in node that keeps a run of `broadcast` under the message limit. The cost depends on
//! the number of nodes, the rate and the delay, so the candidates are simulated and not looked up.

use clap::Parser as _;
use rumormill::options::Options;
use rumormill_core::Config;

use crate::diagnostic::Diagnostic;
use crate::judge::judge;
use crate::judgement::Judgement;
use crate::report::MESSAGES_PER_OP_LIMIT;
use crate::report::text::ratio;
use crate::settings::Settings;
use crate::sim::{self, Program};

/// From the smallest change to the cheapest setting. The first keeps random peers, and the others use one relay.
const CANDIDATES: [&str; 4] = [
    "--gossip-interval-ms 1000",
    "--profile balanced",
    "--profile low-traffic",
    "--strategy relay --gossip-interval-ms 3500",
];
/// Real processes vary from run to run, so a candidate this close to the limit is named only if none is further below.
const CLOSE_TO_LIMIT: f64 = 0.9 * MESSAGES_PER_OP_LIMIT;

/// The messages between nodes, by both ways of counting.
#[derive(Clone, Copy)]
pub(super) struct Cost {
    /// As Maelstrom counts: reads are operations too.
    pub per_op: f64,
    /// As `gossip_stats` counts. It is never the smaller figure.
    pub per_broadcast: f64,
}

impl Cost {
    pub(super) fn of(judgement: &Judgement) -> Self {
        Self { per_op: judgement.messages_per_op, per_broadcast: judgement.messages_per_broadcast() }
    }

    pub(super) fn exceeds_limit(self) -> bool {
        self.per_op >= MESSAGES_PER_OP_LIMIT || self.per_broadcast >= MESSAGES_PER_OP_LIMIT
    }
}

/// A simulated run of one candidate.
struct Trial {
    options: &'static str,
    cost: Cost,
}

/// Names a setting that meets the limit in a run with these settings, or else the cheapest one, with its figures.
pub(super) fn advise(settings: &Settings) -> Option<String> {
    let Trial { options, cost } = choose(settings)?;
    let figures = format!("{} per operation and {} per broadcast", ratio(cost.per_op), ratio(cost.per_broadcast));

    Some(if cost.exceeds_limit() {
        format!(
            "At this rate, no setting that the lab simulates keeps both figures under the limit. The built-in node \
             comes closest with `{options}`: it needs {figures}."
        )
    } else {
        format!("The built-in node meets the limit with `{options}`: simulated, it needs {figures}.")
    })
}

fn choose(settings: &Settings) -> Option<Trial> {
    let mut trials = Vec::new();
    for trial in CANDIDATES.into_iter().filter_map(|options| simulate(settings, options)) {
        if trial.cost.per_broadcast < CLOSE_TO_LIMIT {
            return Some(trial);
        }
        trials.push(trial);
    }
    trials.into_iter().min_by(|a, b| a.cost.per_broadcast.total_cmp(&b.cost.per_broadcast))
}

/// Returns `None` if the run breaks one of Maelstrom's rules, for example because values miss the final reads.
fn simulate(settings: &Settings, options: &'static str) -> Option<Trial> {
    let node = Options::try_parse_from(std::iter::once("rumormill").chain(options.split(' '))).ok()?;
    let config = Config { workload: Some(settings.workload.of_node()), ..node.shared.config() };

    // The lab's deadline for going quiet was computed for another interval.
    let settings = Settings { falls_silent: false, ..settings.clone() };
    let done = sim::run(settings, &Program { config, ..Program::default() }).ok()?;
    let judgement = judge(&done.settings, &done.history, &done.trace);
    let is_valid = !judgement.findings.iter().any(Diagnostic::is_checked_by_maelstrom);
    is_valid.then(|| Trial { options, cost: Cost::of(&judgement) })
}
