//! Tests with examples of Maelstrom's anomalies, and of the additional checks.

use crate::check::testing::Run;
use crate::diagnostic::Event;
use crate::history::{Answer, Call, Outcome};
use crate::judgement::Validity;
use crate::settings::Workload;
use crate::trace::End;
use crate::trace::log::{Logged, Party};

/// Builds a run of one client from steps. `S a0` is a send of a that got offset 0, `S a` one that timed out, `S a!` one
/// that was rejected, and `P a0 c2` a poll from the offset after the last poll.
fn run(steps: &[&str]) -> Run {
    let mut run = Run::new(Workload::Kafka, 1);
    let mut next = 0;
    for (at, step) in (1..).zip(steps) {
        let from = at * 100;
        let mut words = step.split(' ');
        let kind = words.next();
        let entries: Vec<(i64, &str)> =
            words.map(|word| (i64::from(word.as_bytes()[0] - b'a') + 1, &word[1..])).collect();
        if kind == Some("S") {
            let (value, offset) = entries[0];
            let call = Call::Send { key: 3, value };
            match offset {
                "" => drop(run.info(0, from, call)),
                "!" => drop(run.fail(0, from, call)),
                offset => drop(run.ok(0, from, from + 1, call, Answer::Offset(offset.parse().unwrap()))),
            }
        } else {
            let list: Vec<(i64, i64)> =
                entries.iter().map(|(value, offset)| (offset.parse().unwrap(), *value)).collect();
            let call = Call::Poll(vec![(3, next)]);
            next = list.iter().map(|(offset, _)| offset + 1).max().unwrap_or(next);
            run.ok(0, from, from + 1, call, Answer::Messages(vec![(3, list)]));
        }
    }
    run
}

/// The names of the anomalies of a run that make it invalid.
fn names(run: &Run) -> Vec<String> {
    let invalid = run.findings("kafka").into_iter().filter(|finding| finding.validity == Validity::Invalid);
    invalid.map(|finding| finding.message().split([',', ':']).next().unwrap_or_default().to_owned()).collect()
}

#[track_caller]
fn finds(steps: &[&str], name: &str) {
    let found = names(&run(steps));
    assert!(found.iter().any(|found| found == name), "{steps:?}: {found:?}");
}

#[test]
fn each_anomaly_is_reported_by_name() {
    finds(&["S a0", "P a0 a1"], "duplicate");
    finds(&["S a0", "S b0"], "inconsistent-offsets");
    finds(&["S a", "S c", "S b1", "P a0 c2"], "int-poll-skip");
    finds(&["S a", "S b", "P b1 a0"], "int-nonmonotonic-poll");
    finds(&["S a", "S c", "S b1", "P a0", "P c2"], "poll-skip");
    finds(&["S a1", "S b0"], "nonmonotonic-send");
    finds(&["S a0", "S b1", "P b1"], "lost-write");
    finds(&["S a0"], "unseen");
    finds(&["S a!", "P a0"], "G1a");
    finds(&["P a0", "S a0"], "G1c-realtime");
    finds(&["S a0"], "empty-transaction-graph");
    finds(&["S a0", "P a0 b1"], "unknown message");
    finds(&["S a!", "S b!", "P"], "stats");
}

#[test]
fn repeated_message_on_a_continued_poll_is_reported() {
    let mut run = run(&["S a0", "P a0"]);
    let again = Answer::Messages(vec![(3, vec![(0, 1)])]);
    // Polling again from the committed offset is valid.
    run.ok(0, 500, 501, Call::Poll(vec![(3, 0)]), again.clone());
    assert_eq!(names(&run), [""; 0]);
    run.ok(0, 600, 601, Call::Poll(vec![(3, 1)]), again);
    assert_eq!(names(&run), ["nonmonotonic-poll"]);
}

#[test]
fn gaps_in_offsets_are_valid() {
    let run = run(&["S a0", "S b5", "P a0", "S c7", "P b5 c7", "S d", "P"]);
    assert_eq!(names(&run), [""; 0]);
    assert_eq!(run.judge().validity, Validity::Valid);
}

#[test]
fn timed_out_send_is_optional() {
    assert_eq!(names(&run(&["S a", "S b0", "P b0"])), [""; 0]);
    assert_eq!(names(&run(&["S a", "S b1", "P a0 b1"])), [""; 0]);
}

#[test]
fn checks_beyond_maelstrom_only_warn() {
    let mut run = run(&["S a0", "P a0"]);
    run.ok(0, 300, 301, Call::Commit(vec![(3, 0)]), Answer::Done);
    run.ok(0, 4000, 4001, Call::Committed(vec![3]), Answer::Offsets(Vec::new()));
    run.ok(0, 5000, 5001, Call::Committed(vec![3]), Answer::Offsets(vec![(3, 9)]));
    run.ok(0, 6000, 6001, Call::Poll(vec![(5, 0)]), Answer::Messages(vec![(5, Vec::new())]));
    let judgement = run.judge();
    assert_eq!(judgement.validity, Validity::Valid, "{:#?}", judgement.findings);
    for words in ["omitted a key that had been committed", "was never committed", "empty list"] {
        assert!(judgement.findings.iter().any(|found| found.is_warning && found.message().contains(words)), "{words}");
    }
}

#[test]
fn order_between_clients_only_warns() {
    let mut run = run(&["S a1", "P a1"]);
    let refused = Outcome::Ok { answer: Answer::Offset(0) };
    let op = run.op(0, 500, 501, Call::Send { key: 3, value: 2 }, refused);
    run.history.ops[op].client = 7;
    run.ok(0, 600, 601, Call::Poll(vec![(3, 0)]), Answer::Messages(vec![(3, vec![(0, 2), (1, 1)])]));
    assert_eq!(names(&run), [""; 0]);
    assert!(run.findings("kafka").iter().any(|found| found.message().contains("lower offset")));
}

#[test]
fn a_poll_whose_commit_is_rejected_has_read_nothing() {
    let mut run = run(&["S a0", "S b1", "S c2", "P a0", "P b1"]);
    run.fail(0, 510, Call::Commit(vec![(3, 1)]));
    assert_eq!(names(&run), ["unseen"]);
    run.ok(0, 600, 601, Call::Poll(vec![(3, 2)]), Answer::Messages(vec![(3, vec![(2, 3)])]));
    assert_eq!(names(&run), ["lost-write", "poll-skip"]);
    assert!(run.findings("kafka").iter().any(|found| found.message().contains("`commit_offsets` was rejected")));
}

#[test]
fn swapped_pairs_are_named_as_the_cause() {
    let is_named = |poll| {
        run(&["S a3", "S b4", poll])
            .findings("kafka")
            .iter()
            .any(|found| found.message().contains("returned as [1, 3]"))
    };
    assert!(is_named("P c1 d2") && !is_named("P b4"));
}

#[test]
fn only_the_lab_requires_list_committed_offsets() {
    let mut run = run(&["S a0", "P a0"]);
    run.op(0, 300, 301, Call::Committed(vec![3]), Outcome::Fail { code: 10, text: String::new() });
    assert_eq!(names(&run), ["stats"]);
    assert!(run.judge().findings.iter().all(|found| !found.is_checked_by_maelstrom()));
}

#[test]
fn a_lost_update_is_the_cause_only_if_it_overwrote_the_missing_message() {
    for (stored, is_blamed) in [("[1]", true), ("1", false)] {
        let mut run = run(&["S a0", "S b1", "P b1"]);
        let write = format!(r#"{{"type":"write","key":"x-3","value":{stored}}}"#);
        let update = [(0, r#"{"type":"read","key":"x-3","msg_id":1}"#), (1, r#"{"in_reply_to":1}"#), (0, &write)];
        for (from, body) in [update, update].concat() {
            let (from, to, body) = (Party::Server(from), Party::Server(1 - from), body.as_bytes().into());
            run.trace.journeys.log.push(Logged { sent_us: 100_000, from, to, message: None, op: None, body });
        }
        assert_eq!(run.diagnostic("kafka").cause.is_some(), is_blamed);
    }
}

#[test]
fn only_an_irreversible_anomaly_ends_a_run() {
    for (steps, ends) in [(&["S a0", "S b0"][..], true), (&["S a0"], false), (&["S a0", "S b1", "P b1"], false)] {
        let run = run(steps);
        assert_eq!(
            crate::judge::has_irreversible_failure(&run.settings, &run.history, &run.trace, 0),
            ends,
            "{steps:?}"
        );
    }
}

#[test]
fn a_reused_offset_is_shown_with_its_write_however_the_send_ended() {
    for (ending, completed_ms, outcome) in [
        ("acknowledged", 210, Outcome::Ok { answer: Answer::Offset(0) }),
        ("acknowledged before the write", 200, Outcome::Ok { answer: Answer::Offset(0) }),
        ("rejected", 210, Outcome::Fail { code: 22, text: String::new() }),
        ("crashed", 210, Outcome::Info { why: "error 13".into() }),
        ("timed out", 5_200, Outcome::Info { why: "no reply in time".into() }),
    ] {
        let mut run = Run::new(Workload::Kafka, 1);
        run.ok(0, 100, 101, Call::Send { key: 3, value: 7 }, Answer::Offset(0));
        run.op(0, 200, completed_ms, Call::Send { key: 3, value: 8 }, outcome);
        run.ok(0, 6_000, 6_001, Call::Poll(vec![(3, 0)]), Answer::Messages(vec![(3, vec![(0, 8)])]));

        // The first write replaces the log. The second belongs to a later send.
        let mut write = |at_ms, body| {
            let request = run.send(at_ms, (0, 1), body, End::Arrived);
            run.send(at_ms, (1, 0), r#"{"type":"cas_ok","in_reply_to":1}"#, End::Arrived);
            request
        };
        let culprit = write(205, r#"{"type":"cas","key":"log-3","from":[7],"to":[8],"msg_id":1}"#);
        write(900, r#"{"type":"cas","key":"log-3","from":[8],"to":[8,9],"msg_id":1}"#);

        let found = run.diagnostic("kafka");
        let shown = (Event::Logged(culprit), "last write".to_owned());
        assert!(found.rule == "inconsistent-offsets" && found.evidence.events.contains(&shown), "{ending}: {found:?}");
    }
}

#[test]
fn an_omitted_commit_is_reported_with_its_offset() {
    let mut run = run(&["S a0", "P a0"]);
    run.ok(0, 300, 301, Call::Commit(vec![(3, 0)]), Answer::Done);
    run.ok(0, 4000, 4001, Call::Committed(vec![3]), Answer::Offsets(Vec::new()));

    run.warns("kafka", &["omitted a key that had been committed, 1 time: k3, committed at offset 0, by n0"]);
    assert_eq!(run.clause("kafka").unwrap(), "`list_committed_offsets` omitted a committed offset");
}

#[test]
fn an_uncommitted_offset_is_a_mistake_unless_it_precedes_all_messages() {
    let listing = |offset| {
        let mut run = run(&["S a1", "P a1"]);
        run.ok(0, 4000, 4001, Call::Committed(vec![3]), Answer::Offsets(vec![(3, offset)]));
        run
    };
    let mut after_commit = listing(0);
    after_commit.ok(0, 300, 301, Call::Commit(vec![(3, 1)]), Answer::Done);

    assert_eq!(listing(0).clause("kafka"), None);
    assert!(listing(1).clause("kafka").is_some(), "a consumer would skip the first message");
    assert!(after_commit.clause("kafka").is_some(), "the placeholder hides a commit");
}

/// A run in which k3 is committed as (node, millisecond, offset), and n0 lists offset 0 after 10 s.
fn listing_zero_after(commits: &[(usize, u64, i64)]) -> Run {
    let mut run = run(&["S a0", "S b1", "P a0 b1"]);
    run.settings.nodes = 2;
    for &(node, at_ms, offset) in commits {
        run.ok(node, at_ms, at_ms + 5, Call::Commit(vec![(3, offset)]), Answer::Done);
    }
    run.ok(0, 10_000, 10_001, Call::Committed(vec![3]), Answer::Offsets(vec![(3, 0)]));
    run
}

#[test]
fn a_committed_offset_that_does_not_advance_qualifies_a_pass() {
    for later in [(0, 500, 1), (1, 3_000, 1)] {
        let run = listing_zero_after(&[(0, 400, 0), later]);

        run.warns("kafka", &["a later commit had replaced", "k3 at 0 by n0", "although 1 had been committed"]);
        assert!(run.clause("kafka").is_some());
    }
}

#[test]
fn a_lower_offset_may_stay_if_it_was_the_latest_or_concurrent_or_if_the_higher_is_recent() {
    listing_zero_after(&[(0, 400, 0), (0, 500, 1), (0, 600, 0)]).is_silent("kafka");
    listing_zero_after(&[(0, 400, 0), (0, 402, 1)]).is_silent("kafka");
    listing_zero_after(&[(0, 400, 0), (1, 500, 1)]).is_silent("kafka");
    listing_zero_after(&[(0, 400, 0), (0, 9_000, 1)]).is_silent("kafka");
}
