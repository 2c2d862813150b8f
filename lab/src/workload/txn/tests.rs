//! Tests of the anomalies, one by one, and of the search for cycles.

use proptest::prelude::*;

use super::cycle::{Edge, Why, cycles, show};
use crate::check::testing::Run;
use crate::history::{Answer, Call, Micro, Outcome};
use crate::judgement::Validity;
use crate::settings::{Consistency, Workload};

fn r(key: u64, value: i64) -> Micro {
    Micro::Read(key, Some(value))
}

fn nil(key: u64) -> Micro {
    Micro::Read(key, None)
}

fn w(key: u64, value: i64) -> Micro {
    Micro::Write(key, value)
}

/// The call that produces an answer.
fn asked(answer: &[Micro]) -> Call {
    let blank = |micro: &Micro| match micro {
        Micro::Read(key, _) => nil(*key),
        Micro::Write(..) => micro.clone(),
    };
    Call::Txn(answer.iter().map(blank).collect())
}

/// Transactions T0, T1, … that were acknowledged with these answers.
fn run(answers: &[&[Micro]]) -> Run {
    let mut run = Run::new(Workload::TxnRwRegister, 1);
    for (answer, at) in answers.iter().zip((100..).step_by(10)) {
        run.ok(0, at, at + 5, asked(answer), Answer::Txn(answer.to_vec()));
    }
    run
}

#[test]
fn serial_transactions_pass() {
    let run = run(&[&[nil(1), w(1, 1)], &[r(1, 1), w(1, 2), r(1, 2), w(2, 1)], &[r(1, 2), r(2, 1), r(1, 2)]]);
    run.is_silent("txn");
    run.is_silent("phantom");
}

#[test]
fn stale_reads_are_allowed() {
    run(&[&[w(1, 1), w(2, 1)], &[r(1, 1), nil(2)], &[nil(1), w(1, 2)]]).is_silent("txn");
}

#[test]
fn g0_write_cycle_is_invalid_in_both_models() {
    for consistency in [Consistency::ReadUncommitted, Consistency::ReadCommitted] {
        // T2 overwrites T0 on k1 and is overwritten by it on k2.
        let mut run = run(&[&[w(1, 1), r(2, 2), w(2, 3)], &[w(3, 1)], &[r(1, 1), w(1, 2), w(2, 2)]]);
        run.settings.consistency = consistency;
        // It is not reported again as G1c.
        let cycle = "T0 -ww k1: 1 before 2-> T2 -ww k2: 2 before 3-> T0";
        run.finds("txn", Validity::Invalid, &["G0, write cycles", "1 time", cycle]);
    }
}

#[test]
fn overwrites_in_one_direction_are_not_a_cycle() {
    run(&[&[w(1, 1), w(2, 1)], &[r(1, 1), w(1, 2), r(2, 1), w(2, 2)], &[r(1, 2), w(1, 3)]]).is_silent("txn");
}

#[test]
fn g1a_a_read_of_a_failed_write_is_invalid() {
    let mut run = run(&[&[r(1, 9)]]);
    run.fail(0, 50, asked(&[w(1, 9)]));
    run.finds("txn", Validity::Invalid, &["G1a", "T0 read k1=9 of T1"]);
    run.settings.consistency = Consistency::ReadUncommitted;
    run.finds("txn", Validity::Valid, &["G1a", "allows"]);
}

#[test]
fn read_of_an_indefinite_write_is_valid() {
    let mut run = run(&[&[r(1, 9)]]);
    run.op(0, 50, 5050, asked(&[w(1, 9)]), Outcome::Info { why: "".into() });
    run.is_silent("txn");
}

#[test]
fn g1b_a_read_of_an_intermediate_write_is_invalid() {
    let run = run(&[&[w(1, 1), w(1, 2)], &[r(1, 1)]]);
    run.finds("txn", Validity::Invalid, &["G1b", "T1 read k1=1 of T0"]);
}

#[test]
fn a_transaction_may_read_its_own_intermediate_write() {
    run(&[&[w(1, 1), r(1, 1), w(1, 2)]]).is_silent("txn");
}

#[test]
fn g1c_read_cycle_is_invalid() {
    let mut run = run(&[&[w(1, 1), r(2, 1)], &[w(2, 1), r(1, 1)]]);
    run.finds("txn", Validity::Invalid, &["G1c, cycles", "1 time", "T0 -wr k1=1-> T1 -wr k2=1-> T0"]);
    run.settings.consistency = Consistency::ReadUncommitted;
    run.finds("txn", Validity::Valid, &["G1c"]);
}

#[test]
fn g1c_read_and_overwrite_cycle_is_invalid() {
    let run = run(&[&[w(1, 1), r(2, 1)], &[r(1, 1), w(1, 2), w(2, 1)]]);
    run.finds("txn", Validity::Invalid, &["G1c", "-> T0", "-> T1"]);
}

#[test]
fn unanswered_transaction_closes_no_cycle() {
    let mut run = run(&[&[w(1, 1), r(2, 1)]]);
    run.op(0, 50, 5050, asked(&[w(2, 1), r(1, 1)]), Outcome::Info { why: "".into() });
    run.is_silent("txn");
}

#[test]
fn missing_own_write_violates_read_committed() {
    for (consistency, validity) in
        [(Consistency::ReadUncommitted, Validity::Valid), (Consistency::ReadCommitted, Validity::Invalid)]
    {
        let mut run = run(&[&[w(1, 1)], &[w(1, 2), r(1, 1)]]);
        run.settings.consistency = consistency;
        run.finds("txn", validity, &["own writes", "T1 wrote k1=2 and then read 1"]);
    }
}

#[test]
fn reading_a_later_own_write_is_invalid() {
    run(&[&[r(1, 1), w(1, 1)]]).finds("txn", Validity::Invalid, &["T0 read k1=1 before it wrote it"]);
}

#[test]
fn non_repeatable_read_is_a_remark() {
    let run = run(&[&[w(1, 1)], &[nil(1), r(1, 1)]]);
    run.finds("txn", Validity::Valid, &["T1 read k1 as nothing and as 1"]);
}

#[test]
fn mismatched_reply_is_invalid() {
    for answer in [vec![r(1, 1)], vec![r(1, 1), w(2, 3)], vec![w(2, 2), nil(1)], vec![nil(1), w(2, 2), nil(1)]] {
        let mut run = Run::new(Workload::TxnRwRegister, 1);
        run.ok(0, 100, 101, Call::Txn(vec![nil(1), w(2, 2)]), Answer::Txn(answer));
        run.finds("txn", Validity::Invalid, &["do not match the requested transaction", "T0"]);
    }
}

#[test]
fn value_written_twice_is_ignored() {
    run(&[&[w(1, 1)], &[w(1, 1), r(2, 1)], &[w(2, 1), r(1, 1)]]).is_silent("txn");
}

#[test]
fn shortest_cycle_is_reported() {
    let edge = |from, to| Edge { from, to, key: 0, why: Why::WriteRead(0) };
    let found = cycles(4, &[edge(0, 1), edge(1, 2), edge(2, 3), edge(3, 0), edge(3, 2)], |_| true);
    assert_eq!(found.iter().map(|cycle| show(cycle)).collect::<Vec<_>>(), ["T2 -wr k0=0-> T3 -wr k0=0-> T2"]);
}

#[test]
fn a_long_chain_needs_no_deep_stack() {
    let n = 200_000;
    let edge = |from: usize| Edge { from, to: (from + 1) % n, key: 0, why: Why::WriteRead(0) };
    let chain: Vec<Edge> = (0..n - 1).map(edge).collect();
    assert!(cycles(n, &chain, |_| true).is_empty());
}

/// Whether one node can reach another, by brute force.
fn reaches(nodes: usize, edges: &[Edge], from: usize, to: usize) -> bool {
    let mut seen = vec![false; nodes];
    seen[from] = true;
    for _ in 0..nodes {
        for edge in edges {
            seen[edge.to] |= seen[edge.from];
        }
    }
    seen[to]
}

proptest! {
    #[test]
    fn cycle_search_matches_brute_force(
        pairs in proptest::collection::vec((0_usize..8, 0_usize..8, any::<bool>()), 0..20),
    ) {
        let edges: Vec<Edge> = pairs
            .into_iter()
            .filter(|(from, to, _)| from != to)
            .map(|(from, to, read)| {
                let why = if read { Why::WriteRead(0) } else { Why::WriteWrite(0, 1) };
                Edge { from, to, key: 0, why }
            })
            .collect();

        let needed = |edge: &Edge| edge.why == Why::WriteRead(0);
        let found = cycles(8, &edges, needed);

        let exists = edges.iter().any(|edge| needed(edge) && reaches(8, &edges, edge.to, edge.from));
        prop_assert_eq!(!found.is_empty(), exists);
        for cycle in found {
            prop_assert!(cycle.iter().any(needed), "{}", show(&cycle));
            prop_assert!(cycle.iter().all(|edge| edges.contains(edge)));
            for (edge, next) in cycle.iter().zip(cycle.iter().cycle().skip(1)) {
                prop_assert_eq!(edge.to, next.from);
            }
        }
    }
}

#[test]
fn a_store_that_forgets_every_write_gets_a_warning() {
    let mut run = Run::new(Workload::TxnRwRegister, 1);
    for micro in (0..10).flat_map(|key| [Micro::Write(key, 1), Micro::Read(key, None)]) {
        run.ok(0, 100, 101, Call::Txn(vec![micro.clone()]), Answer::Txn(vec![micro]));
    }
    run.warns("txn", &["all 10 reads of written keys returned null"]);
    run.ok(0, 200, 201, Call::Txn(vec![Micro::Read(0, None)]), Answer::Txn(vec![Micro::Read(0, Some(1))]));
    run.is_silent("txn");
}

#[test]
fn maelstrom_checks_a_read_of_a_later_write_but_not_a_missed_own_write() {
    for (micros, is_checked) in
        [([Micro::Read(1, Some(6)), Micro::Write(1, 6)], true), ([Micro::Write(1, 6), Micro::Read(1, None)], false)]
    {
        let mut run = Run::new(Workload::TxnRwRegister, 1);
        run.ok(0, 1, 2, Call::Txn(micros.to_vec()), Answer::Txn(micros.to_vec()));
        let finding = serde_json::to_value(&run.findings("txn")[0]).unwrap();
        assert!(finding["validity"] == "invalid" && finding["is_warning"] == false, "{finding}");
        assert_eq!(finding["checked_by_maelstrom"], is_checked);
    }
}

/// A run of two nodes in which k1 gets the values 1 and 2, and ends with `last`. The first write goes to n0, and lasts
/// from 100 to 105 ms.
fn two_writes(second_node: usize, second_ms: u64, last: Micro) -> Run {
    let mut run = Run::new(Workload::TxnRwRegister, 2);
    for (node, at_ms, step) in
        [(0, 100, w(1, 1)), (second_node, second_ms, w(1, 2)), (0, 20_600, last.clone()), (1, 20_600, last)]
    {
        let answer = vec![step];
        run.ok(node, at_ms, at_ms + 5, asked(&answer), Answer::Txn(answer));
    }
    run
}

#[test]
fn a_key_that_ends_empty_or_with_an_overwritten_value_qualifies_a_pass() {
    for (last, ending) in [(nil(1), "k1 ended without a value"), (r(1, 1), "k1 ended with the earlier value 1")] {
        let run = two_writes(0, 200, last);

        run.warns("txn", &["k1=2 was acknowledged by n0", ending]);
        assert_eq!(run.clause("txn").unwrap(), "acknowledged writes had no effect on 1 key");
    }
}

#[test]
fn either_write_may_win_if_they_overlap_or_went_to_different_nodes() {
    two_writes(0, 200, r(1, 2)).is_silent("txn");
    two_writes(0, 103, r(1, 1)).is_silent("txn");
    two_writes(1, 200, r(1, 1)).is_silent("txn");
}

#[test]
fn a_write_with_an_unknown_outcome_may_win_or_vanish() {
    for unknown in [0, 1] {
        let mut run = two_writes(0, 200, r(1, 1));
        run.history.ops[unknown].outcome = Outcome::Info { why: "no reply".into() };

        run.is_silent("txn");
    }
}
