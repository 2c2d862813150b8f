//! Does broadcast stay under 30 messages per operation under partitions?

use super::answer::{Answer, row};
use super::observation::{Driver, Observation, final_probes};
use crate::bench::Bench;
use crate::report::text::{NONE, count, grouped, ratio};
use crate::report::{MESSAGES_PER_OP_LIMIT, plot};
use crate::settings::Settings;

pub(crate) fn run(settings: &Settings, driver: Driver<'_>) -> Result<Answer, String> {
    let probes = final_probes(settings, "gossip_stats");
    let run = Observation::new(Bench::new(settings.clone()), probes, driver)?.valid()?;
    let total = |field| run.reported("gossip_stats", field).sum::<f64>();
    let messages = [run.trace.net.peer_sent as f64, total("gossip_messages_sent")];
    let broadcasts =
        [run.judgement.set.as_ref().map_or(0, |set| set.acknowledged) as f64, total("broadcasts_received")];
    let per_broadcast = [0, 1].map(|side| ratio(messages[side] / broadcasts[side]));
    let per_op = ratio(run.judgement.messages_per_op);
    let passed = run.judgement.messages_per_op < MESSAGES_PER_OP_LIMIT;
    let mut sheets = plot::sheets(&run.run());
    sheets.retain(|sheet| matches!(sheet.name.as_str(), "messages" | "convergence"));
    Ok(Answer {
        table: vec![
            row(&["", "lab", "nodes (gossip_stats)"]),
            row(&["messages between nodes", &grouped(messages[0]), &grouped(messages[1])]),
            row(&["broadcasts", &grouped(broadcasts[0]), &grouped(broadcasts[1])]),
            row(&["messages per broadcast", &per_broadcast[0], &per_broadcast[1]]),
            row(&["operations, including reads", &count(run.judgement.invocations), NONE]),
            row(&["messages per operation", &per_op, NONE]),
        ],
        verdict: format!(
            "{}: {per_op} messages per operation, against a limit of {MESSAGES_PER_OP_LIMIT}. Every value reached \
             every node.",
            if passed { "Yes" } else { "No" }
        ),
        passed,
        sheets,
    })
}
