//! Does broadcast stay under 30 messages per operation under partitions?

use std::collections::BTreeSet;

use super::answer::{Answer, row};
use super::cheaper::{self, Cost};
use super::observation::{CostFields, Driver, Measurement, Observation, audit, final_probes};
use crate::bench::Bench;
use crate::history::{self, Call};
use crate::report::text::{NONE, count, grouped, percent, plural, ratio};
use crate::report::{MESSAGES_PER_OP_LIMIT, plot};
use crate::settings::{PartitionKind, Planned, Scheduled, Settings};

/// The totals of a run, according to the lab or to the nodes.
struct Totals {
    messages: f64,
    broadcasts: f64,
}

impl Totals {
    fn per_broadcast(&self) -> String {
        ratio(self.messages / self.broadcasts)
    }
}

/// Three kinds of partition in turn, which together cover 90 % of the load.
fn partitioned(settings: &Settings) -> Settings {
    let at = |twentieths: u64, what| Scheduled { at_us: twentieths * settings.time_limit_us / 20, what };
    let kinds = [(0, PartitionKind::Majority), (7, PartitionKind::MajoritiesRing), (14, PartitionKind::One)];
    let events = kinds.map(|(from, kind)| [at(from, Planned::Partition(kind, None)), at(from + 6, Planned::Heal)]);
    let mut settings = settings.clone();
    settings.faults.schedule = events.concat();
    settings
}

pub(crate) fn run(settings: &Settings, driver: Driver<'_>) -> Result<Answer, String> {
    let probes = final_probes(settings, "gossip_stats");
    let run = Observation::new(Bench::new(partitioned(settings)), probes, driver)?;

    let total = |field| run.reported("gossip_stats", field).sum::<f64>();
    let acknowledged = run.judgement.set.as_ref().map_or(0, |set| set.acknowledged);
    let lab = Totals { messages: run.trace.net.peer_sent as f64, broadcasts: acknowledged as f64 };
    let nodes = Totals { messages: total("gossip_messages_sent"), broadcasts: total("broadcasts_received") };
    let per_op = ratio(run.judgement.messages_per_op);
    let passed = run.judgement.messages_per_op < MESSAGES_PER_OP_LIMIT;

    let mut sheets = plot::sheets(&run.run());
    sheets.retain(|sheet| matches!(sheet.name.as_str(), "messages" | "convergence"));

    let peers = settings.nodes - 1;
    let batching = if lab.messages < lab.broadcasts * peers as f64 {
        "so values share messages"
    } else {
        "so batching saves less than duplicates, acknowledgements and repairs cost"
    };

    Ok(Answer {
        table: vec![
            row(&["", "lab", "nodes (gossip_stats)"]),
            row(&["messages between nodes", &grouped(lab.messages), &grouped(nodes.messages)]),
            row(&["broadcasts", &grouped(lab.broadcasts), &grouped(nodes.broadcasts)]),
            row(&["messages per broadcast", &lab.per_broadcast(), &nodes.per_broadcast()]),
            row(&["operations, including reads", &count(run.judgement.invocations), NONE]),
            row(&["messages per operation", &per_op, NONE]),
        ],
        verdict: verdict(&run, if passed { "Yes" } else { "No" }),
        reason: format!(
            "Sending a value alone to every other node takes at least {}. These nodes sent {} per broadcast, \
             {batching}. Partitions dropped {} of the messages, and later ones filled the gaps.",
            plural(peers, "message"),
            lab.per_broadcast(),
            percent(run.trace.net.cut as f64 / lab.messages)
        ),
        audits: vec![audit_gossip_stats(&run)],
        warnings: run.warnings(),
        passed,
        sheets,
        runs: vec![("partitioned".to_owned(), run)],
    }
    .checked())
}

/// The answer's last paragraph. If either way of counting exceeds the limit, it has both figures and a remedy.
fn verdict(run: &Observation, word: &str) -> String {
    let cost = Cost::of(&run.judgement);
    let answer =
        format!("{word}: {} messages per operation, against a limit of {MESSAGES_PER_OP_LIMIT}", ratio(cost.per_op));
    // A run with a mistake gets another verdict, so it needs no simulations.
    if !cost.exceeds_limit() || run.mistake().is_some() {
        return format!("{answer}. Every value reached every node.");
    }

    let link = if cost.per_op < MESSAGES_PER_OP_LIMIT { "but" } else { "and" };
    let advice = cheaper::advise(&run.settings).map_or_default(|advice| format!(" {advice}"));
    format!(
        "{answer}, {link} {} per broadcast, as gossip_stats counts. Every value reached every node. To send fewer, \
         batch values over a longer interval or through one node.{advice}",
        ratio(cost.per_broadcast)
    )
}

fn audit_gossip_stats(run: &Observation) -> String {
    let ops = |node| run.history.ops.iter().filter(move |op| op.node == node);
    let fields =
        CostFields { writes: "broadcasts_received", messages: "gossip_messages_sent", ratio: "messages_per_op" };
    let mut figures =
        run.compare_cost("gossip_stats", &fields, |node| ops(node).filter(|op| op.call != Call::Read).count());

    // A node's last operation is its final read.
    figures.extend(run.compare("gossip_stats", "unique_messages", |node| {
        let history::Answer::Elements(values) = ops(node).next_back()?.answer()? else { return None };
        Some(Measurement::exact(BTreeSet::from_iter(values.to_vec()).len() as f64))
    }));
    audit("gossip_stats", &figures)
}
