//! Checks that every acknowledged value reaches every running node, and measures how long each value takes.
//!
//! A node has a value if its last final read returns it. If the node was not read, observed arrivals count instead.
//!
//! Maelstrom has this rule in set-full, but notices a missing value only in the read that happens to be invoked last.
//! This checker applies it to the final read of every node, and its failure fails a challenge.

use std::collections::BTreeMap;

use super::missing;
use super::sets::{Element, sets};
use crate::check::figures::quantiles;
use crate::check::view::View;
use crate::check::words::{count, examples, millis};
use crate::check::{Figures, Found};
use crate::diagnostic::Maelstrom;
use crate::diagnostic::route::slow_value;
use crate::history::Phase;
use crate::judgement::Slow;
use crate::settings::Micros;
use crate::trace::{FaultChange, FaultEvent, NEVER};

/// The number of slowest values listed.
const SLOWEST: usize = 10;

/// The acknowledged values that running nodes do not have in the end, by node.
#[derive(Default)]
struct Gaps {
    /// The node's last final read is missing these values.
    missing: BTreeMap<usize, Vec<i64>>,
    /// The node answered no final read, and was not seen to receive these values.
    unseen: BTreeMap<usize, Vec<i64>>,
}

/// A value that must reach every running node.
struct Required<'a> {
    /// The element's number in the bitmaps of reads.
    number: usize,
    element: &'a Element,
    acknowledged_us: Micros,
    /// When the bench saw the value reach each node.
    arrivals: &'a [Micros],
}

impl Required<'_> {
    fn arrival_us(&self, node: usize) -> Micros {
        self.arrivals.get(node).copied().unwrap_or(NEVER)
    }
}

pub(crate) fn check(view: &View<'_>) -> Found {
    let nodes = view.settings.seats();
    let last_reads = sets(view).last_reads(nodes, |read| read.phase != Phase::Main);
    let (running, mut departed): (Vec<usize>, Vec<usize>) =
        (0..nodes).partition(|&node| view.uptime.alive_at_end(node));
    if !view.settings.members_change() {
        departed.clear();
    }

    let mut gaps = Gaps::default();
    let mut slowest = Vec::new();
    for value in required_values(view) {
        slowest.push(follow_value(view, &value, &running, &departed, &last_reads, &mut gaps));
    }
    let latency_ms = |slow: &Slow| slow.latency_ms.unwrap_or(f64::INFINITY);
    slowest.sort_by(|a, b| latency_ms(b).total_cmp(&latency_ms(a)).then(a.value.cmp(&b.value)));

    let mut found = Found::default();
    report(view, gaps.missing, &last_reads, "was still missing", &mut found);
    report(view, gaps.unseen, &last_reads, "was never seen to receive", &mut found);
    report_slow(view, &slowest, &mut found);

    let incomplete = slowest.iter().filter(|slow| slow.latency_ms.is_none()).count();
    let true_latency_ms = quantiles(slowest.iter().map(latency_ms).collect());
    let CatchUp { catch_up_ms, heals } = measure_catch_up(view);
    slowest.truncate(SLOWEST);
    found.figures = Figures::Arrivals { true_latency_ms, incomplete, catch_up_ms, heals, slowest };
    found
}

/// Records in `gaps` the running nodes that end without a value, and returns how long it took to reach the last node.
fn follow_value(
    view: &View<'_>,
    required: &Required<'_>,
    running: &[usize],
    departed: &[usize],
    last_reads: &[Option<usize>],
    gaps: &mut Gaps,
) -> Slow {
    let Required { number, element, acknowledged_us, .. } = *required;
    let sets = sets(view);
    // A node that joined later does not count towards the latency.
    let was_member = |node| view.uptime.is_member_at(node, acknowledged_us);

    let mut first_without = None;
    let mut last_arrival = (0, element.node);
    for &node in running {
        let mut at_us = required.arrival_us(node);
        match last_reads[node] {
            Some(read) if sets.shows(read, number) => at_us = at_us.min(sets.reads[read].completed_us),
            Some(_) => {
                gaps.missing.entry(node).or_default().push(element.value);
                first_without.get_or_insert(node);
            }
            None if at_us == NEVER => {
                gaps.unseen.entry(node).or_default().push(element.value);
                first_without.get_or_insert(node);
            }
            None => {}
        }
        if was_member(node) {
            last_arrival = last_arrival.max((at_us, node));
        }
    }

    // A node that has since left counts if it received the value.
    for &node in departed {
        let at_us = required.arrival_us(node);
        if at_us != NEVER && was_member(node) {
            last_arrival = last_arrival.max((at_us, node));
        }
    }

    let (last_us, last_node) = last_arrival;
    Slow {
        value: element.value,
        node: element.node,
        acknowledged_us,
        latency_ms: first_without.is_none().then(|| millis(last_us.saturating_sub(acknowledged_us))),
        last_node: first_without.unwrap_or(last_node),
    }
}

/// Fails the run if any node is missing values, unless the nodes had too little time to converge.
fn report(
    view: &View<'_>,
    nodes: BTreeMap<usize, Vec<i64>>,
    last_reads: &[Option<usize>],
    how: &str,
    found: &mut Found,
) {
    let Some((node, values)) = nodes.first_key_value() else { return };
    let example = missing::explain(view, *node, values, last_reads[*node].map(|read| sets(view).reads[read].op));

    let hint = view.recovery_hint();
    let list = examples(nodes.into_iter().map(|(node, mut values)| {
        // The value that the evidence follows is listed first.
        values.sort_by_key(|value| Some(*value) != example.evidence.value);
        let what = count(values.len(), "acknowledged value");
        let silent = view.never_synced_hint(node);
        format!("{} {how} {what} ({}){silent}", view.node(node), examples(values.iter().map(i64::to_string)))
    }));

    let failure = found.note(missing::RULE, view.final_validity(), format!("In the end {list}{hint}.")).show(example);
    failure.maelstrom = Maelstrom::OftenMisses("it notices a missing value only in the very last read");
}

/// Reports the values that took longer than the settings allow. `slowest` is sorted, slowest first.
fn report_slow(view: &View<'_>, slowest: &[Slow], found: &mut Found) {
    let Some(limit_ms) = view.settings.max_latency_us.map(millis) else { return };
    let late = || slowest.iter().filter_map(|slow| Some((slow, slow.latency_ms.filter(|ms| *ms > limit_ms)?)));
    let Some((first, _)) = late().next() else { return };

    let list = examples(late().map(|(slow, ms)| {
        let from = view.node(slow.node);
        let to = view.node(slow.last_node);
        format!("{} from {from} at {} reached {to} after {ms} ms", slow.value, view.time(slow.acknowledged_us))
    }));
    let symptom = format!("{} took longer than {limit_ms} ms: {list}.", count(late().count(), "value"));
    let failure =
        found.lab_only("slow-values", symptom).wrong_results(format!("values took longer than {limit_ms} ms"));

    if let Some(route) = slow_value(view.history, view.trace, first.value, first.last_node, limit_ms) {
        failure.evidence = route.evidence;
        failure.cause = route.cause;
    }
}

/// The acknowledged values, except those whose loss in a crash is excused.
fn required_values<'a>(view: &'a View<'_>) -> impl Iterator<Item = Required<'a>> {
    let sets = sets(view);
    let unexcused = sets.elements.iter().enumerate().filter(|&(number, _)| sets.excused(view, number).is_none());
    unexcused.filter_map(|(number, element)| {
        let arrivals = view.trace.arrivals.get(&element.value).map_or(&[][..], Vec::as_slice);
        Some(Required { number, element, acknowledged_us: element.acknowledged_us?, arrivals })
    })
}

struct CatchUp {
    /// How long the nodes took after each heal; infinite if a value never arrived. A heal is skipped if the next
    /// partition started too soon.
    catch_up_ms: Vec<f64>,
    heals: usize,
}

fn measure_catch_up(view: &View<'_>) -> CatchUp {
    let is_partition = |event: &FaultEvent| matches!(event.what, FaultChange::Partition { .. });
    let mut is_partitioned = false;
    let mut heals = 0;
    let mut catch_up_ms = Vec::new();
    for (at, event) in view.trace.faults.iter().enumerate() {
        is_partitioned |= is_partition(event);
        if !is_partitioned || event.what != FaultChange::Heal {
            continue;
        }
        is_partitioned = false;
        heals += 1;

        let caught_up_us = caught_up(view, event.at_us);
        let next_partition = view.trace.faults[at..].iter().find(|later| is_partition(later));
        if caught_up_us == NEVER {
            catch_up_ms.push(f64::INFINITY);
        } else if next_partition.is_none_or(|next| caught_up_us <= next.at_us) {
            catch_up_ms.push(millis(caught_up_us - event.at_us));
        }
    }
    CatchUp { catch_up_ms, heals }
}

/// When all nodes that were up at a heal had every value that was acknowledged before it.
fn caught_up(view: &View<'_>, heal_us: Micros) -> Micros {
    let quiet = view.uptime.is_quiet();
    // For nodes that have since left, it is unknown what they would have received.
    let stays = |node| view.uptime.is_member_at(node, NEVER - 1);
    let is_up = |node| view.uptime.alive_at(node, heal_us) && stays(node);
    let up: Vec<usize> = (0..view.settings.seats()).filter(|&node| quiet || is_up(node)).collect();

    let mut latest = heal_us;
    for value in required_values(view).filter(|value| value.acknowledged_us <= heal_us) {
        for &node in &up {
            latest = latest.max(value.arrival_us(node));
        }
    }
    latest
}

#[cfg(test)]
mod tests {
    use crate::check::testing::Run;
    use crate::diagnostic::Event;
    use crate::judgement::Validity;
    use crate::settings::Workload;
    use crate::trace::{FaultChange, NEVER};

    /// 7 is acknowledged by n0 at 0.11 s and arrives at these milliseconds.
    fn run(arrivals: &[u64]) -> Run {
        let mut run = Run::new(Workload::Broadcast, arrivals.len());
        run.add(0, 100, 110, 7);
        let arrivals = arrivals.iter().map(|&at| if at == NEVER { NEVER } else { at * 1000 });
        run.trace.arrivals.insert(7, arrivals.collect());
        run
    }

    #[test]
    fn true_latency_runs_from_ack_to_the_last_node() {
        let mut run = run(&[110, 500, 410]);
        run.end(&[7]);
        run.passes();
        let judgement = run.judge();
        let set = judgement.set.unwrap();
        assert_eq!((set.true_latency_ms.max, set.true_latency_ms.count, set.incomplete), (390.0, 1, 0));
        let slow = &judgement.slowest[0];
        assert_eq!((slow.value, slow.node, slow.last_node, slow.latency_ms), (7, 0, 1, Some(390.0)));
    }

    #[test]
    fn value_above_the_latency_limit_is_reported() {
        let mut run = run(&[110, 500, 410]);
        run.end(&[7]);
        run.settings.max_latency_us = Some(390_000);
        run.passes();
        run.settings.max_latency_us = Some(389_000);
        let expected = "1 value took longer than 389 ms: 7 from n0 at 0.11 s reached n1 after 390 ms";
        run.finds("convergence", Validity::Invalid, &[expected]);
    }

    #[test]
    fn undelivered_value_has_infinite_latency() {
        let mut run = run(&[110, NEVER]);
        run.fault(200, FaultChange::Partition { cuts: 1 });
        run.fault(300, FaultChange::Heal);
        let judgement = run.judge();
        assert_eq!((judgement.set.unwrap().true_latency_ms.max, judgement.heals), (f64::INFINITY, 1));
        assert_eq!(judgement.catch_up_ms, [f64::INFINITY]);
    }

    #[test]
    fn restarted_node_that_never_synced_is_explained() {
        let mut run = run(&[110, NEVER]);
        run.fault(200, FaultChange::Kill { node: 1 });
        run.fault(1_200, FaultChange::Restart { node: 1 });
        let expected = "n1 was never seen to receive 1 acknowledged value (7): it was killed, restarted at 1.20 s, \
            and never requested";
        run.finds("convergence", Validity::Unknown, &[expected]);
        run.message(1_300, 1);
        assert!(!run.findings("convergence")[0].message().contains("never requested"));
    }

    #[test]
    fn value_delivered_before_its_ack_has_zero_latency() {
        let mut run = run(&[101, 102]);
        run.end(&[7]);
        assert_eq!(run.judge().set.unwrap().true_latency_ms.max, 0.0);
    }

    #[test]
    fn permanently_stale_node_is_reported() {
        let mut run = run(&[110, 200, NEVER]);
        run.read(0, 20_000, 20_001, &[7]);
        run.read(1, 20_000, 20_001, &[7]);
        run.read(2, 20_000, 20_001, &[]);
        run.finds("convergence", Validity::Invalid, &["n2 was still missing 1 acknowledged value (7)"]);
        let judgement = run.judge();
        assert_eq!(judgement.set.unwrap().incomplete, 1);
        assert_eq!((judgement.slowest[0].latency_ms, judgement.slowest[0].last_node), (None, 2));
    }

    #[test]
    fn delivered_but_dropped_value_is_missing() {
        let mut run = run(&[110, 200]);
        run.read(0, 20_000, 20_001, &[7]);
        run.read(1, 20_000, 20_001, &[]);
        run.finds("convergence", Validity::Invalid, &["n1 was still missing"]);
    }

    #[test]
    fn unread_node_needs_an_arrival() {
        let mut run = run(&[110, 200, NEVER]);
        run.read(0, 20_000, 20_001, &[7]);
        run.finds("convergence", Validity::Invalid, &["n2 was never seen to receive 1 acknowledged value (7)"]);
    }

    #[test]
    fn node_that_stays_down_is_ignored() {
        let mut run = run(&[110, 200, NEVER]);
        run.fault(50, FaultChange::Kill { node: 2 });
        run.read(0, 20_000, 20_001, &[7]);
        run.is_silent("convergence");
    }

    #[test]
    fn catch_up_covers_values_acknowledged_before_the_heal() {
        let mut run = run(&[110, 5700]);
        run.add(0, 6000, 6001, 8);
        run.end(&[7, 8]);
        run.fault(90, FaultChange::Partition { cuts: 2 });
        run.fault(5000, FaultChange::Heal);
        run.fault(5500, FaultChange::Heal);
        run.fault(8000, FaultChange::Partition { cuts: 2 });
        run.fault(9000, FaultChange::Heal);
        assert_eq!(run.judge().catch_up_ms, [700.0, 0.0]);
    }

    #[test]
    fn catch_up_ignores_nodes_that_were_down() {
        let mut run = run(&[110, 9000]);
        run.end(&[7]);
        run.fault(90, FaultChange::Partition { cuts: 2 });
        run.fault(95, FaultChange::Kill { node: 1 });
        run.fault(5000, FaultChange::Heal);
        run.fault(6000, FaultChange::Restart { node: 1 });
        assert_eq!(run.judge().catch_up_ms, [0.0]);
    }

    #[test]
    fn slowest_list_starts_with_incomplete_values() {
        let mut run = Run::new(Workload::Broadcast, 2);
        for value in 0..12 {
            run.add(0, 100, 101, value);
            run.trace.arrivals.insert(value, vec![101_000, 200_000 + value.unsigned_abs() * 1000]);
        }
        run.trace.arrivals.insert(5, vec![101_000, NEVER]);
        let slowest: Vec<i64> = run.judge().slowest.iter().map(|slow| slow.value).collect();
        assert_eq!(slowest, [5, 11, 10, 9, 8, 7, 6, 4, 3, 2]);
    }

    #[test]
    fn a_value_that_was_dropped_and_never_resent_is_explained() {
        let mut run = Run::new(Workload::Broadcast, 2);
        run.add(0, 100, 101, 7);
        run.message(101, 0);
        run.trace.journeys.record_send(vec![7]);
        run.fault(5_000, FaultChange::Heal);
        run.read(1, 20_000, 20_001, &[]);
        let found = run.diagnostic("convergence");
        assert!(found.cause.unwrap().starts_with("no node sent 7 to n1 again after the heal"));
        let events: Vec<Event> = found.evidence.events.iter().map(|(event, _)| *event).collect();
        assert_eq!(events, [Event::Request(0), Event::Reply(1), Event::Fault(0), Event::Message(0)]);
        run.trace.journeys.record_end(0, crate::trace::End::Arrived, 0);
        assert!(run.diagnostic("convergence").cause.unwrap().starts_with("n1 received 7"));
    }
}
