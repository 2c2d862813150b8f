//! Checks that the messages per second from one node to one peer stay below the bound derived in docs/internals/relay.md.

use std::collections::{HashMap, VecDeque};

use super::view::View;
use super::words::examples;
use super::{Figures, Found};
use crate::diagnostic::{Event, Evidence};
use crate::settings::{LatencyDist, Micros, SECOND, Settings};
use crate::trace::FaultChange;

/// The maximum messages per second from one node to one peer, if rounds are at least [`INTERVAL_US`] apart.
const LINK_SECOND_MAX: u64 = 28;
/// With shorter rounds than this, the bound grows.
const INTERVAL_US: Micros = 100_000;
/// The pause between uplinks until the round trip is known.
const UNMEASURED_PAUSE_US: Micros = 60_000;

/// The bound for a run, or `None` if the settings disable it.
fn bound(settings: &Settings) -> Option<u64> {
    let rounds = INTERVAL_US.div_ceil(settings.fastest_interval_us.max(1)).max(1);
    settings.storm_above.map(|max| if max == 0 { LINK_SECOND_MAX * rounds } else { max })
}

/// How many uplinks `relay` may add to the bound in the second before `until_us`. Until a node has received a flush, it
/// sends each change by itself, at most one per round trip. After a fault, that can last for an interval.
fn early_uplinks(view: &View<'_>, node: usize, until_us: Micros) -> u64 {
    let View { settings, trace, history, .. } = view;
    if settings.storm_above != Some(0) || trace.journeys.by_relay == 0 || trace.faults.is_empty() {
        return 0;
    }
    let round_trip_us = if settings.latency_dist == LatencyDist::Constant { 2 * settings.latency_us } else { 0 };
    let paced = settings.interval_us.min(SECOND) / round_trip_us.clamp(1, UNMEASURED_PAUSE_US);
    let second = until_us.saturating_sub(SECOND)..=until_us;
    let operations = history.ops.iter().filter(|op| op.node == node && second.contains(&op.invoked_us)).count();
    // The new incarnation of any member is a change too.
    let restarts =
        trace.faults.iter().filter(|it| matches!(it.what, FaultChange::Restart { .. }) && second.contains(&it.at_us));
    paced.min((operations + restarts.count()) as u64)
}

/// How many answers a node may add in the second before `until_us`, because it has resumed and read its backlog. The
/// requests of a peer take half of the bound.
fn late_answers(view: &View<'_>, node: usize, until_us: Micros, bound: u64) -> u64 {
    let (mut paused_us, mut backlog_us) = (0, 0);
    for fault in view.trace.faults.iter().take_while(|fault| fault.at_us <= until_us) {
        if fault.what == (FaultChange::Pause { node }) {
            paused_us = fault.at_us;
        } else if fault.what == (FaultChange::Resume { node }) && until_us - fault.at_us < SECOND {
            backlog_us += fault.at_us - paused_us;
        }
    }
    (bound / 2).saturating_mul(backlog_us) / SECOND
}

pub(crate) fn check(view: &View<'_>) -> Found {
    // The deletion protocol has its own timers, so its messages are counted apart.
    let mut windows: HashMap<((u32, u32), bool), VecDeque<Micros>> = HashMap::new();
    // For each link: the most messages within a second, and when that second ended.
    let mut worst: HashMap<(u32, u32), (u64, Micros)> = HashMap::new();
    for (index, message) in view.trace.messages.iter().enumerate() {
        let link = (message.from, message.to);
        let is_deletion_probe = view.trace.journeys.deletion_probes.binary_search(&index).is_ok();
        let window = windows.entry((link, is_deletion_probe)).or_default();
        while window.front().is_some_and(|&at| message.sent_us - at >= SECOND) {
            window.pop_front();
        }
        window.push_back(message.sent_us);
        let (max, at) = worst.entry(link).or_default();
        if window.len() as u64 > *max {
            (*max, *at) = (window.len() as u64, message.sent_us);
        }
    }
    let mut worst: Vec<_> = worst.into_iter().collect();
    worst.sort_unstable_by_key(|&(link, (max, _))| (std::cmp::Reverse(max), link));
    let max = worst.first().map_or(0, |(_, (max, _))| *max);
    let mut found = Found { figures: Figures::WorstLink(max), ..Found::default() };
    let Some(bound) = bound(view.settings) else { return found };
    let allowed = |node, at| bound + early_uplinks(view, node, at) + late_answers(view, node, at, bound);
    worst.retain(|&((from, _), (max, at))| max > bound && max > allowed(from as usize, at));
    if let Some(&(link, (max, until_us))) = worst.first() {
        let list = examples(worst.iter().map(|&((from, to), (max, at))| {
            format!(
                "{} sent {} {max} in the second up to {}",
                view.node(from as usize),
                view.node(to as usize),
                view.time(at)
            )
        }));
        let sent = view
            .trace
            .messages
            .iter()
            .enumerate()
            .rev()
            .filter(|(_, sent)| sent.sent_us <= until_us && (sent.from, sent.to) == link);
        let evidence =
            Evidence::default().with(sent.take(max.min(LINK_SECOND_MAX) as usize).map(|(at, _)| Event::Message(at)));
        found
            .invalid("storm", format!("More than {bound} messages from one node to one peer within a second: {list}."))
            .evidence = evidence;
    }
    found
}

#[cfg(test)]
mod tests {
    use crate::check::testing::Run;
    use crate::judgement::Validity;
    use crate::settings::Workload;
    use crate::trace::FaultChange;

    fn run(messages: u64, apart_ms: u64) -> Run {
        let mut run = Run::new(Workload::Broadcast, 3);
        run.settings.storm_above = Some(0);
        run.add(0, 100, 101, 7);
        run.end(&[7]);
        for at in 0..messages {
            run.message(1000 + at * apart_ms, 1);
            run.message(1000 + at * apart_ms, 0);
        }
        run
    }

    #[test]
    fn messages_per_link_and_second_are_bounded() {
        run(28, 10).is_silent("storm");
        assert_eq!(run(28, 10).judge().worst_link_second, 28);
        let parts = ["More than 28 messages", "n0 sent n1 29 in the second up to 1.28 s", "n1 sent n2 29"];
        run(29, 10).finds("storm", Validity::Invalid, &parts);
        run(200, 40).is_silent("storm");
    }

    #[test]
    fn the_deletion_protocol_has_the_same_bound_for_itself() {
        let with_probes = |messages: u64, probes: usize| {
            let mut run = run(messages, 10);
            run.trace.journeys.deletion_probes.extend(0..2 * probes);
            run
        };
        with_probes(56, 28).is_silent("storm");
        with_probes(29, 29).finds("storm", Validity::Invalid, &["n0 sent n1 29"]);
    }

    #[test]
    fn after_a_fault_relay_may_add_an_uplink_per_operation() {
        let after_heal = |messages, by_relay| {
            let mut run = run(messages, 10);
            run.fault(500, FaultChange::Heal);
            run.trace.journeys.by_relay = by_relay;
            (0..2).for_each(|node| _ = run.fail(node, 1100, crate::history::Call::Read));
            run
        };
        after_heal(29, 1).is_silent("storm");
        after_heal(30, 1).finds("storm", Validity::Invalid, &["n1 sent n2 30"]);
        after_heal(29, 0).finds("storm", Validity::Invalid, &["n1 sent n2 29"]);
    }

    #[test]
    fn relay_may_add_an_uplink_per_restart() {
        let after_restart = |messages| {
            let mut run = run(messages, 10);
            run.fault(800, FaultChange::Kill { node: 2 });
            run.fault(900, FaultChange::Restart { node: 2 });
            run.trace.journeys.by_relay = 1;
            run
        };
        after_restart(29).is_silent("storm");
        after_restart(30).finds("storm", Validity::Invalid, &["n1 sent n2 30"]);
    }

    #[test]
    fn a_resumed_node_may_answer_its_backlog() {
        let mut run = run(35, 10);
        run.fault(500, FaultChange::Pause { node: 0 });
        run.fault(1000, FaultChange::Resume { node: 0 });
        run.finds("storm", Validity::Invalid, &["within a second: n1 sent n2 35 in the second up to 1.34 s."]);
    }

    #[test]
    fn bound_is_configurable_and_grows_with_faster_rounds() {
        let mut chosen = run(29, 10);
        chosen.settings.storm_above = Some(40);
        chosen.is_silent("storm");
        chosen.settings.storm_above = Some(5);
        chosen.finds("storm", Validity::Invalid, &["More than 5 messages"]);
        chosen.settings.storm_above = None;
        chosen.is_silent("storm");
        let mut fast = run(56, 10);
        fast.settings.fastest_interval_us = 50_000;
        fast.is_silent("storm");
    }
}
