//! Checks that acknowledged writes take effect: in the end, no key has lost its value, or has one that the same node
//! overwrote.
//!
//! Maelstrom accepts such a store, because its consistency models allow every read to be stale. The finding is a
//! warning that qualifies a pass.

use std::collections::BTreeMap;

use super::reads::{micros, write};
use crate::check::Found;
use crate::check::view::View;
use crate::check::words::count;
use crate::diagnostic::{Event, Evidence, Example};
use crate::history::{Answer, Micro, Op};
use crate::judgement::Validity;

const CAUSE: &str = "the store does not keep every write that it acknowledges. Apply a transaction's writes before \
                     replying, under one lock, and let a later write replace an earlier one.";

/// An acknowledged write.
#[derive(Clone, Copy)]
struct Write<'a> {
    txn: &'a Op,
    value: i64,
}

/// What a node returned for a key at the end.
#[derive(Clone, Copy)]
struct FinalRead<'a> {
    txn: &'a Op,
    value: Option<i64>,
}

pub(super) fn check(view: &View<'_>, found: &mut Found) {
    // A kill may lose a write, and a wrong clock may reorder two.
    let must_keep_writes = view.settings.faults.has_only_partitions() && !view.settings.has_wrong_clocks();
    if !must_keep_writes || view.trace.is_cut_short || view.final_validity() != Validity::Invalid {
        return;
    }

    let writes = acknowledged_writes(view);
    let mut lost = Vec::new();
    for (key, reads) in final_reads(view) {
        // The checker `final-state` reports nodes that disagree.
        let is_agreed = reads.iter().all(|read| read.value == reads[0].value);
        if is_agreed && let Some(write) = writes.get(&key).and_then(|writes| lost_write(writes, reads[0].value)) {
            lost.push(describe(view, key, write, reads[0]));
        }
    }
    if lost.is_empty() {
        return;
    }

    let keys = count(lost.len(), "key");
    found
        .warn("lost-writes", format!("Acknowledged writes had no effect on {keys}"))
        .wrong_results(format!("acknowledged writes had no effect on {keys}"))
        .examples(lost);
}

/// Each key's writes, in the order of their transactions' invocations and of their steps.
fn acknowledged_writes<'a>(view: &View<'a>) -> BTreeMap<u64, Vec<Write<'a>>> {
    let mut writes: BTreeMap<u64, Vec<Write<'_>>> = BTreeMap::new();
    for txn in view.history.ops.iter().filter(|op| op.answer().is_some()) {
        for (key, value) in micros(&txn.call).iter().filter_map(write) {
            writes.entry(key).or_default().push(Write { txn, value });
        }
    }
    writes
}

fn final_reads<'a>(view: &View<'a>) -> BTreeMap<u64, Vec<FinalRead<'a>>> {
    let mut reads: BTreeMap<u64, Vec<FinalRead<'_>>> = BTreeMap::new();
    for txn in view.closing() {
        let Some(Answer::Txn(micros)) = txn.answer() else { continue };
        for micro in micros {
            if let Micro::Read(key, value) = *micro {
                reads.entry(key).or_default().push(FinalRead { txn, value });
            }
        }
    }
    reads
}

/// A write that must have replaced the final value of its key.
///
/// A store may order concurrent writes, and those of different nodes, as it likes. A write with an unknown outcome may
/// take effect at any time.
fn lost_write<'a>(writes: &[Write<'a>], last_value: Option<i64>) -> Option<Write<'a>> {
    let Some(last_value) = last_value else { return writes.last().copied() };
    let at = writes.iter().rposition(|write| write.value == last_value)?;

    let winner = writes[at].txn;
    let follows = |later: &Op| {
        later.index == winner.index || (later.node == winner.node && later.invoked_us > winner.completed_us)
    };
    writes[at + 1..].iter().rfind(|write| follows(write.txn)).copied()
}

fn describe(view: &View<'_>, key: u64, write: Write<'_>, read: FinalRead<'_>) -> Example {
    let ending = read.value.map_or("without a value".to_owned(), |value| format!("with the earlier value {value}"));
    let text =
        format!("k{key}={} was acknowledged by {}, but k{key} ended {ending}", write.value, view.place(write.txn));

    let evidence = Evidence::default()
        .noted(Event::Reply(write.txn.index), format!("acknowledges k{key}={}", write.value))
        .noted(Event::Reply(read.txn.index), format!("k{key} {ending}"));
    Example { text, evidence, cause: Some(CAUSE.to_owned()) }
}
