//! Decides whether the violations of a simulated run are documented limits. docs/guarantees.md lists the limits.
//!
//! The soak does not report such a run, so an excuse that is wider than its cause hides faults.

use std::collections::{BTreeMap, BTreeSet};

use crate::check::members::{DELETED_DURING_TURNOVER, SPLIT_BY_TURNOVER};
use crate::check::protocol::REUSED_NUMBER;
use crate::check::silence;
use crate::check::view::View;
use crate::diagnostic::Diagnostic;
use crate::history::{Answer, Call, Op, Outcome, Phase};
use crate::judge;
use crate::judgement::Validity;
use crate::sim::{Simulated, full_stores};
use crate::trace::{Death, FaultChange, Step, Trace};

/// Whether every violation among the diagnostics follows from a documented limit.
pub(super) fn explain_all(done: &Simulated, diagnostics: &[Diagnostic]) -> bool {
    let is_split = diagnostics.iter().any(|diagnostic| diagnostic.rule == SPLIT_BY_TURNOVER);
    let is_limit = |diagnostic: &Diagnostic| {
        [DELETED_DURING_TURNOVER, Diagnostic::LATE_WRITE_OF_DEAD_PROCESS].contains(&diagnostic.rule)
            || is_split && may_follow_from_a_split(diagnostic)
            || full_stores::explain(done, diagnostic.rule)
            || follows_from_an_undone_departure(diagnostic, done)
            || follows_from_a_repeated_incarnation(diagnostic, done)
    };

    diagnostics.iter().filter(|diagnostic| diagnostic.validity == Validity::Invalid).all(is_limit)
}

/// Groups that do not know each other miss each other's writes and members, and keep probing the members that have
/// departed. Nothing else follows from a split: each group must still answer, and return only what was written.
fn may_follow_from_a_split(diagnostic: &Diagnostic) -> bool {
    match diagnostic.checker {
        "final-state" => diagnostic.rule != Diagnostic::SILENT_NODES,
        "set-full" | "convergence" => diagnostic.rule == "missing-values",
        "counter" => diagnostic.rule == "final-total",
        "lww" => ["different-winners", "outdated-winner"].contains(&diagnostic.rule),
        "named-set" => ["lost-element", "returned-element"].contains(&diagnostic.rule),
        "members" => [SPLIT_BY_TURNOVER, "wrong-members", "unfinished-changes"].contains(&diagnostic.rule),
        "silence" => true,
        _ => false,
    }
}

/// Membership entries are ordered by incarnation. If a node has started below an earlier incarnation, its `leave` or
/// `remove` can therefore be undone or never finish. The lists must be right about all other nodes.
fn follows_from_an_undone_departure(diagnostic: &Diagnostic, done: &Simulated) -> bool {
    let Simulated { settings, history, trace, .. } = done;
    let views = &trace.views;
    let excused = departures_under_a_late_clock(trace);
    let is_excused = |node: &usize| excused.contains(node);

    match diagnostic.rule {
        "returned-members" => views.returned.iter().all(|(_, _, member)| is_excused(member)),
        "unfinished-changes" => views.unfinished.iter().all(is_excused),
        "wrong-members" => {
            views.listed.values().all(|listed| listed.symmetric_difference(&views.wanted).all(is_excused))
        }
        // The operator finally removes a node whose `leave` was undone, and an idle node does not learn that.
        "split" => views.parts.iter().filter(|part| !part.iter().all(is_excused)).count() == 1,
        // To the others, the node is a member that stays down. They probe it, but must back off.
        "still-sending" => {
            let is_still_listed = views.listed.values().flatten().chain(&views.unfinished).any(is_excused);
            is_still_listed && silence::has_backed_off(&View::new(settings, history, trace))
        }
        _ => false,
    }
}

/// The nodes that have started below an earlier incarnation, and that the operator wants to be gone.
fn departures_under_a_late_clock(trace: &Trace) -> BTreeSet<usize> {
    // A name can join again, so only a node's last request counts.
    let mut departing = BTreeSet::new();
    for event in &trace.faults {
        match event.what {
            FaultChange::Member { node, step: Step::Leaves | Step::Dies } => {
                departing.insert(node);
            }
            FaultChange::Member { node, step: Step::Starts } => {
                departing.remove(&node);
            }
            _ => {}
        }
    }
    &departing & &trace.journeys.nodes_with_lowered_incarnation
}

/// Two processes with one incarnation generate the same ids and dots, and the changes of one can hide those of the
/// other. The changes of all other nodes must survive, and the nodes must still agree and go quiet.
fn follows_from_a_repeated_incarnation(diagnostic: &Diagnostic, done: &Simulated) -> bool {
    let journeys = &done.trace.journeys;
    let repeated = &journeys.repeated_incarnation_since_us;
    if repeated.is_empty() {
        return false;
    }

    match diagnostic.checker {
        "protocol" => {
            let only_those_nodes = journeys.nodes_with_reused_numbers.iter().all(|node| repeated.contains_key(node));
            diagnostic.rule == REUSED_NUMBER && only_those_nodes
        }
        "phantom" => false,
        _ => !judge_without_repeated_incarnations(done).iter().any(|remaining| remaining.is_like(diagnostic)),
    }
}

/// Judges a run again, and requires nothing of the operations that nodes have handled since their repeated incarnation.
/// A violation that remains has another cause.
fn judge_without_repeated_incarnations(done: &Simulated) -> Vec<Diagnostic> {
    let mut history = done.history.clone();
    let mut trace = done.trace.clone();
    let mut unreliable_results = Vec::new();

    for (&node, &since_us) in &done.trace.journeys.repeated_incarnation_since_us {
        let is_affected = |op: &&Op| op.node == node && op.completed_us >= since_us;
        let affected: Vec<&Op> = done.history.ops.iter().filter(is_affected).collect();

        // Its changes may be lost, like those that die with a process.
        let undelivered = affected.iter().map(|op| op.index).collect();
        trace.deaths.push(Death { at_us: since_us, node, unsent: Vec::new(), undelivered });

        // A peer ignores a value under a dot that it knows, so an arrival does not make the value safe.
        for op in &affected {
            if let Call::Add(value) = op.call {
                trace.arrivals.remove(&value);
            }
        }

        // Readers may see such a change before it is lost. The final reads of its key still count.
        let keys: BTreeSet<u64> = affected.iter().filter_map(|op| changed_key(op)).collect();
        let reads_such_a_key = |op: &&Op| matches!(op.call, Call::KvRead(key) if keys.contains(&key));
        let main = done.history.ops.iter().filter(|op| op.phase == Phase::Main);
        unreliable_results.extend(main.filter(reads_such_a_key).map(|op| op.index));

        unreliable_results.extend(ids_of_earlier_processes(done, &affected));
    }

    for op in unreliable_results {
        history.ops[op].outcome = Outcome::Info { why: "a repeated incarnation".into() };
    }
    judge::judge(&done.settings, &history, &trace).findings
}

/// The key that an operation may have written or deleted.
fn changed_key(op: &Op) -> Option<u64> {
    match op.call {
        Call::Write { key, .. } | Call::Delete(key) if op.may_have_happened() => Some(key),
        _ => None,
    }
}

/// Among the operations of one node, those that returned an id which an earlier process of the node had returned.
fn ids_of_earlier_processes(done: &Simulated, ops: &[&Op]) -> Vec<usize> {
    let view = View::new(&done.settings, &done.history, &done.trace);
    let mut first_issuers = BTreeMap::new();
    let mut repetitions = Vec::new();
    for op in ops {
        let Some(Answer::Id(id)) = op.answer() else { continue };
        let process = view.incarnation(op);
        let first_issuer = *first_issuers.entry(id).or_insert(process);
        if first_issuer != process {
            repetitions.push(op.index);
        }
    }
    repetitions
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::Run;
    use crate::history::Scalar;
    use crate::settings::{FaultKind, SECOND, Workload};
    use crate::trace::{Views, Violation};

    /// The node whose clock is wrong.
    const SUSPECT: usize = 1;
    const OTHER: usize = 2;

    /// Whether the violations of a run, which must have some, are documented limits.
    #[track_caller]
    fn is_excused(run: Run) -> bool {
        let done = Simulated { settings: run.settings, history: run.history, trace: run.trace, steps: 0 };
        let judgement = judge::judge(&done.settings, &done.history, &done.trace);
        assert_eq!(judgement.validity, Validity::Invalid);
        explain_all(&done, &judgement.findings)
    }

    /// A run in which the only node that knew both n0 and n1 has died, so that they have never met.
    fn split(workload: Workload) -> Run {
        let mut run = Run::new(workload, 2);
        run.settings.faults.kinds = vec![FaultKind::Membership];
        run.fault(2_000, FaultChange::Member { node: OTHER, step: Step::Dies });

        run.trace.final_us = 60 * SECOND;
        run.trace.views = Views { is_judged: true, parts: vec![[0].into(), [1].into()], ..Views::default() };
        run
    }

    #[test]
    fn a_split_excuses_missing_values_but_no_duplicate_and_no_silent_node() {
        let ending_with = |at_n0: &[i64], at_n1: Option<&[i64]>| {
            let mut run = split(Workload::Broadcast);
            run.add(0, 50, 51, 7);
            run.read(0, 20_000, 20_001, at_n0);
            match at_n1 {
                Some(values) => run.read(1, 20_002, 20_003, values),
                None => run.info(1, 20_002, Call::Read),
            };
            run
        };

        assert!(is_excused(ending_with(&[7], Some(&[]))));
        assert!(!is_excused(ending_with(&[7, 7], Some(&[]))), "a reply lists a value twice");
        assert!(!is_excused(ending_with(&[7], None)), "n1 answers no final read");
    }

    #[test]
    fn a_split_excuses_different_totals_but_no_impossible_one_during_the_load() {
        let reading = |total: i64| {
            let mut run = split(Workload::GCounter);
            run.increment(0, 50, 2);
            run.total(0, 100, 101, total);
            run.total(0, 20_000, 20_001, 2);
            run.total(1, 20_000, 20_001, 0);
            run
        };

        assert!(is_excused(reading(2)));
        assert!(!is_excused(reading(-1)));
    }

    #[test]
    fn a_split_excuses_no_duplicate_id() {
        let mut run = split(Workload::UniqueIds);
        run.ok(0, 50, 51, Call::Generate, Answer::Id(Scalar::Int(7)));
        run.ok(1, 60, 61, Call::Generate, Answer::Id(Scalar::Int(7)));

        assert!(!is_excused(run));
    }

    /// A run of three nodes. After one second, [`SUSPECT`] starts with an incarnation that it later repeats.
    fn with_repeated_incarnation(workload: Workload) -> Run {
        let mut run = Run::new(workload, 3);
        run.trace.final_us = 60 * SECOND;
        run.trace.journeys.repeated_incarnation_since_us.insert(SUSPECT, SECOND);
        run
    }

    #[test]
    fn a_repeated_incarnation_excuses_only_the_numbers_of_its_own_node() {
        let reused_by = |nodes: &[usize]| {
            let mut run = with_repeated_incarnation(Workload::Broadcast);
            run.add(0, 50, 51, 7);
            run.end(&[7]);
            run.complain(2_000, SUSPECT, Violation::NumberTwice, "a change previously had different content");
            run.trace.journeys.nodes_with_reused_numbers.extend(nodes);
            run
        };

        assert!(is_excused(reused_by(&[SUSPECT])));
        assert!(!is_excused(reused_by(&[SUSPECT, OTHER])));
    }

    #[test]
    fn a_repeated_incarnation_excuses_only_the_loss_of_its_own_values() {
        let lost = |writer: usize, written_ms: u64| {
            let mut run = with_repeated_incarnation(Workload::Broadcast);
            run.add(0, 50, 51, 7);
            run.add(writer, written_ms, written_ms + 1, 8);
            run.end(&[7]);
            run
        };

        assert!(is_excused(lost(SUSPECT, 2_000)));
        assert!(!is_excused(lost(OTHER, 2_000)));
        assert!(!is_excused(lost(SUSPECT, 500)), "an earlier incarnation wrote the value");
    }

    #[test]
    fn a_repeated_incarnation_excuses_only_the_ids_of_an_earlier_process() {
        let repeated = |node: usize, repeated_ms: u64| {
            let mut run = with_repeated_incarnation(Workload::UniqueIds);
            let id = Answer::Id(Scalar::Int(7));
            run.fault(3_000, FaultChange::Kill { node: SUSPECT });
            run.fault(3_100, FaultChange::Restart { node: SUSPECT });
            run.ok(SUSPECT, 2_000, 2_001, Call::Generate, id.clone());
            run.ok(node, repeated_ms, repeated_ms + 1, Call::Generate, id);
            run
        };

        assert!(is_excused(repeated(SUSPECT, 4_000)));
        assert!(!is_excused(repeated(SUSPECT, 2_500)), "one process returned the id twice");
        assert!(!is_excused(repeated(OTHER, 4_000)));
    }

    /// A run of three nodes in which [`SUSPECT`] has started below an earlier incarnation. The operator has removed
    /// `removed`, and in the end n0 lists `listed`.
    fn after_removal(removed: usize, listed: &[usize]) -> Run {
        let mut run = Run::new(Workload::Broadcast, 3);
        run.settings.faults.kinds = vec![FaultKind::Membership];
        run.trace.journeys.nodes_with_lowered_incarnation.insert(SUSPECT);
        run.add(0, 50, 51, 7);
        run.fault(2_000, FaultChange::Member { node: removed, step: Step::Dies });
        run.end(&[7]);

        run.trace.final_us = 60 * SECOND;
        run.trace.views = Views {
            is_judged: true,
            wanted: (0..3).filter(|node| *node != removed).collect(),
            listed: [(0, listed.iter().copied().collect())].into(),
            ..Views::default()
        };
        run
    }

    #[test]
    fn a_late_clock_excuses_only_the_departure_of_its_own_node() {
        assert!(is_excused(after_removal(SUSPECT, &[0, SUSPECT, OTHER])));
        assert!(!is_excused(after_removal(OTHER, &[0, SUSPECT, OTHER])), "another node's removal was undone");
        assert!(!is_excused(after_removal(SUSPECT, &[0, SUSPECT])), "a member is missing too");
        assert!(!is_excused(after_removal(OTHER, &[0])), "the node is missing, and was not asked to depart");
    }

    #[test]
    fn a_late_clock_excuses_only_a_split_that_leaves_its_own_node_alone() {
        let split_into = |parts: [&[usize]; 2]| {
            let mut run = after_removal(SUSPECT, &[0, OTHER]);
            // Without a killed process, the groups cannot have missed each other.
            run.trace.faults.last_mut().unwrap().what = FaultChange::Member { node: SUSPECT, step: Step::Leaves };
            run.trace.views.parts = parts.map(|part| part.iter().copied().collect()).into();
            run
        };

        assert!(is_excused(split_into([&[0, OTHER], &[SUSPECT]])));
        assert!(!is_excused(split_into([&[0], &[SUSPECT, OTHER]])));
    }

    #[test]
    fn probes_of_a_node_whose_departure_was_undone_must_back_off() {
        let probed_every = |interval_ms: usize| {
            let mut run = after_removal(SUSPECT, &[0, SUSPECT, OTHER]);
            for at_ms in (40_000..60_000).step_by(interval_ms) {
                run.message(at_ms, 0);
            }
            run
        };

        assert!(is_excused(probed_every(5_000)));
        assert!(!is_excused(probed_every(100)));
    }
}
