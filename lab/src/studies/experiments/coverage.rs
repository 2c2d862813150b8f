//! How many nodes does a fanout of K reach? `studies::coverage` measures that.

use super::answer::{Answer, row};
use crate::report::text::{NONE, count, ms_or_none, percent, ratio};
use crate::studies::coverage::{Group, Spreading, sheets, theory};

pub(crate) const QUESTION: &str = "How many nodes does a fanout of K reach?";

/// The rounds are counted until the pushes have reached this part of the nodes that they ever reach.
const NEARLY_ALL: f64 = 0.99;

const PUSHES: &str = "Each node pushes a new value once to K random peers, and a round is one network delay. The more \
                      nodes have the value, the more pushes are wasted on them, so the spread stops at the share p for \
                      which p = 1 − e^(−Kp). With K = 1, the pushes form a chain, which ends at the first node that it \
                      revisits.";
const REPAIR: &str = "The columns \"with repair\" are for the whole protocol, until the last node has the value. There, \
                      nodes also compare their sets, and 12 or more nodes push a rare value along a random tree, which \
                      wastes no push.";

/// A column's heading, and the function that formats its cells.
type Column = (&'static str, fn(&Group) -> String);

pub(crate) fn answer(groups: &[Group]) -> Answer {
    let mut columns: Vec<Column> = vec![("nodes", |group| count(group.nodes))];
    let mut reasons = Vec::new();
    if groups.iter().any(Group::pushes) {
        columns.extend(PUSH_COLUMNS);
        reasons.push(PUSHES);
    }
    if runs(groups).any(|run| run.whole.is_some()) {
        columns.extend(REPAIR_COLUMNS);
        reasons.push(REPAIR);
    }

    let headings: Vec<&str> = columns.iter().map(|(heading, _)| *heading).collect();
    let rows = groups.iter().map(|group| columns.iter().map(|(_, cell)| cell(group)).collect());
    Answer {
        table: std::iter::once(row(&headings)).chain(rows).collect(),
        verdict: [describe_pushes(groups), describe_repair(groups)].into_iter().flatten().collect::<Vec<_>>().join(" "),
        reason: reasons.join(" "),
        audits: Vec::new(),
        warnings: Vec::new(),
        passed: groups.iter().all(matches_theory) && !runs(groups).any(Spreading::is_incomplete),
        sheets: sheets(groups),
        runs: Vec::new(),
    }
}

const PUSH_COLUMNS: [Column; 5] = [
    ("K", |group| group.fanout.to_string()),
    ("pushes\nreach", reached),
    ("theory", |group| percent(expected_share(group))),
    ("rounds", |group| {
        let rounds = group.of_push(|push| push.rounds_until(NEARLY_ALL) as f64);
        rounds.map_or_else(|| NONE.to_owned(), |rounds| format!("{:.0}", rounds.mean))
    }),
    ("messages\nper node", |group| per_node(group, group.of_push(|push| push.messages as f64).map(|sent| sent.mean))),
];

const REPAIR_COLUMNS: [Column; 2] = [
    ("with repair:\ntime", |group| {
        let is_incomplete = group.runs.iter().any(Spreading::is_incomplete);
        ms_or_none(if is_incomplete { Some(f64::INFINITY) } else { time_to_all_ms(group) })
    }),
    ("with repair:\nmessages per node", |group| {
        per_node(group, group.of_whole(|whole| Some(whole.messages_until_all as f64)).map(|sent| sent.mean))
    }),
];

fn runs(groups: &[Group]) -> impl Iterator<Item = &Spreading> {
    groups.iter().flat_map(|group| &group.runs)
}

fn per_node(group: &Group, messages: Option<f64>) -> String {
    ratio(messages.unwrap_or(f64::NAN) / group.nodes as f64)
}

fn time_to_all_ms(group: &Group) -> Option<f64> {
    Some(group.spread(|run| Some(run.all_us()? as f64 / 1e3))?.mean)
}

/// The mean share that pushes reached. It is a lower bound if some were still in flight when the measurement ended.
fn reached(group: &Group) -> String {
    let is_cut_short = group.runs.iter().any(|run| run.push.as_ref().is_some_and(|push| push.cut_short));
    let share = percent(group.spread(Spreading::share).map_or(f64::NAN, |share| share.mean));
    if is_cut_short { format!("> {share}") } else { share }
}

fn expected_share(group: &Group) -> f64 {
    match group.fanout {
        1 => theory::chain(group.nodes) / group.nodes as f64,
        fanout => theory::final_share(fanout.into()),
    }
}

/// Whether chance and the size of the cluster explain the difference. The theory has no tolerance for a chain.
fn matches_theory(group: &Group) -> bool {
    let Some(share) = group.spread(Spreading::share).filter(|_| group.fanout > 1) else { return true };
    (share.mean - expected_share(group)).abs() <= theory::tolerance(group.fanout.into(), group.nodes, group.runs.len())
}

/// The shares in the largest cluster, and whether all agree with the theory.
fn describe_pushes(groups: &[Group]) -> Option<String> {
    let nodes = groups.iter().filter(|group| group.pushes()).map(|group| group.nodes).max()?;
    let largest = groups.iter().filter(|group| group.nodes == nodes);
    let shares: Vec<String> = largest.map(|group| format!("{} with K = {}", reached(group), group.fanout)).collect();
    let mut text = format!("Of {} nodes, pushes alone reach {}.", count(nodes), shares.join(", "));

    let deviating = groups.iter().filter(|group| !matches_theory(group));
    let deviating: Vec<String> =
        deviating.map(|group| format!("K = {} on {} nodes", group.fanout, count(group.nodes))).collect();
    if !deviating.is_empty() {
        text += &format!(" That is further from the theory than chance explains for {}.", deviating.join(", "));
    } else if groups.iter().any(|group| group.fanout > 1) {
        text += " That agrees with the theory.";
    }
    Some(text)
}

fn describe_repair(groups: &[Group]) -> Option<String> {
    if runs(groups).any(Spreading::is_incomplete) {
        return Some("Even with repair, some values never reached all nodes.".to_owned());
    }

    let slowest_ms = runs(groups).filter_map(Spreading::all_us).max()? as f64 / 1e3;
    Some(format!("With repair, every value reached every node, the slowest after {}.", ms_or_none(Some(slowest_ms))))
}
