//! Checks that transactions exhibit no anomaly that the consistency model forbids. The anomalies follow Adya and Elle.
//! Maelstrom checks them too, except as the table notes.
//!
//! | anomaly | definition | forbidden from |
//! |---|---|---|
//! | G0 | a cycle of write-write dependencies | read-uncommitted |
//! | G1a | a read of a value from a failed transaction | read-committed |
//! | G1b | a read of a value that its writer later overwrote in the same transaction | read-committed |
//! | G1c | a cycle of write-write and write-read dependencies | read-committed |
//! | own writes | a transaction does not read its own latest write | read-committed here; a stronger level in Maelstrom |
//! | non-repeatable read | two reads of a key in one transaction differ | never here; reported as a remark |
//!
//! Each value is written once per key, so a read identifies the transaction that it depends on. Two values of a key are
//! ordered if a transaction read one and then wrote the other, or wrote both. A transaction with an unknown outcome
//! counts as committed if another transaction read from it.

use std::collections::{BTreeMap, BTreeSet};

use super::cycle::{Edge, Why, cycles, show};
use super::effects;
use crate::check::Found;
use crate::check::view::View;
use crate::check::words::count;
use crate::diagnostic::{Event, Evidence, Example};
use crate::history::{Answer, Call, Micro, Op};
use crate::judgement::Validity;
use crate::settings::Consistency;

/// Fewer empty reads than this do not suggest that a store forgets its writes.
const MIN_EMPTY_READS: usize = 10;

pub(crate) fn check(view: &View<'_>) -> Found {
    let writers = writers(view);
    let mut seen = Anomalies::default();
    let mut txns = 0;
    for op in &view.history.ops {
        if let (Call::Txn(asked), Some(Answer::Txn(answered))) = (&op.call, op.answer()) {
            txns += 1;
            check_txn(op, asked, answered, &writers, &mut seen);
        }
    }

    let nodes = view.history.ops.len();
    let overwrites: Vec<Edge> = seen.edges.iter().copied().filter(|edge| !is_read(edge)).collect();
    let g0 = cycles(nodes, &overwrites, |_| true);
    let mut g1c = cycles(nodes, &seen.edges, is_read);
    // A transaction that overwrites a value has read it, so each G0 is also a G1c. Report it only once.
    let overwritten: BTreeSet<_> = overwrites.iter().map(|edge| (edge.from, edge.to)).collect();
    g1c.retain(|cycle| !cycle.iter().all(|edge| overwritten.contains(&(edge.from, edge.to))));

    let mut found = Found::default();
    if txns == 0 {
        let hint = view.hint_if_unanswered(" Does the node answer?");
        found.unknown("no-acknowledgement", format!("No transaction was acknowledged.{hint}"));
    }
    if let Some(symptom) = describe_empty_reads(view) {
        found.warn("empty-reads", symptom).wrong_results("no read ever returned a written value");
    } else {
        effects::check(view, &mut found);
    }

    let format_cycles = |list: &[Vec<Edge>]| {
        list.iter().map(|cycle| Example::of(show(cycle), cycle.iter().map(|edge| edge.from))).collect::<Vec<_>>()
    };
    let committed = match view.settings.consistency {
        Consistency::ReadUncommitted => Validity::Valid,
        Consistency::ReadCommitted => Validity::Invalid,
    };
    let always = Validity::Invalid;
    report("G0, write cycles", &format_cycles(&g0), always, &mut found);
    let before = found.diagnostics.len();
    report("Transactions that do not read their own writes", &seen.internal, committed, &mut found);
    // Maelstrom forbids this only from read-atomic on.
    for stricter in &mut found.diagnostics[before..] {
        stricter.lab_only();
        if stricter.validity == Validity::Invalid {
            stricter.wrong_results("transactions do not read their own writes");
        }
    }
    report("Replies that do not match the requested transaction", &seen.foreign, always, &mut found);
    report("G1a, reads of values whose transaction failed", &seen.aborted, committed, &mut found);
    report("G1b, reads of values that their transaction overwrote", &seen.intermediate, committed, &mut found);
    report("G1c, cycles of writes and reads", &[seen.future, format_cycles(&g1c)].concat(), committed, &mut found);
    report("Two reads of one key in a transaction that differ", &seen.unrepeatable, Validity::Valid, &mut found);
    found
}

/// Returns a warning if keys were written and then read, but no read returned a value.
fn describe_empty_reads(view: &View<'_>) -> Option<String> {
    let mut written = BTreeSet::new();
    let mut empty = 0;
    for op in &view.history.ops {
        let Some(Answer::Txn(micros)) = op.answer() else { continue };
        for micro in micros {
            match micro {
                Micro::Write(key, _) => {
                    written.insert(key);
                }
                Micro::Read(key, None) => empty += usize::from(written.contains(key)),
                Micro::Read(_, Some(_)) => return None,
            }
        }
    }
    (empty >= MIN_EMPTY_READS)
        .then(|| format!("No read ever returned a written value: all {empty} reads of written keys returned null."))
}

fn report(what: &'static str, list: &[Example], validity: Validity, found: &mut Found) {
    if !list.is_empty() {
        let allowed = if validity == Validity::Valid { ", which the consistency model allows" } else { "" };
        let n = count(list.len(), "time");
        let anomaly = found.note(what, validity, format!("{what}, {n}{allowed}")).examples(list.iter().cloned());
        anomaly.is_irreversible = true;
    }
}

fn is_read(edge: &Edge) -> bool {
    match edge.why {
        Why::WriteRead(_) => true,
        Why::WriteWrite(..) => false,
    }
}

/// The transaction that wrote a value.
struct Writer {
    txn: usize,
    /// Whether it is the last value that the transaction wrote to the key.
    is_last: bool,
    has_failed: bool,
}

/// The writer of each value of each key. Values written more than once are omitted, because a read of one does not
/// identify its writer.
fn writers(view: &View<'_>) -> BTreeMap<(u64, i64), Writer> {
    let mut writers = BTreeMap::new();
    let mut ambiguous = Vec::new();
    for op in &view.history.ops {
        let Call::Txn(micros) = &op.call else { continue };
        let mut last = BTreeMap::new();
        for micro in micros {
            if let Micro::Write(key, value) = micro {
                last.insert(*key, *value);
            }
        }

        for micro in micros {
            let Micro::Write(key, value) = *micro else { continue };
            let writer = Writer { txn: op.index, is_last: last[&key] == value, has_failed: !op.may_have_happened() };
            if writers.insert((key, value), writer).is_some() {
                ambiguous.push((key, value));
            }
        }
    }

    for value in ambiguous {
        writers.remove(&value);
    }
    writers
}

/// Descriptions of the anomalies found, and the edges to search for cycles.
#[derive(Default)]
struct Anomalies {
    edges: Vec<Edge>,
    /// G1a.
    aborted: Vec<Example>,
    /// G1b.
    intermediate: Vec<Example>,
    /// Reads that miss the transaction's own write.
    internal: Vec<Example>,
    /// Reads of the transaction's own later write, which are cycles of one transaction.
    future: Vec<Example>,
    unrepeatable: Vec<Example>,
    /// Replies with other steps than the request.
    foreign: Vec<Example>,
}

/// What a transaction has observed of a key.
#[derive(Clone, Copy)]
enum Known {
    Read(Option<i64>),
    Wrote {
        /// The last value that it wrote itself.
        value: i64,
        /// The value that it had read before its first write.
        base: Option<i64>,
    },
}

/// Checks a transaction's reads and writes in order, and collects its edges.
fn check_txn(
    op: &Op,
    asked: &[Micro],
    answered: &[Micro],
    writers: &BTreeMap<(u64, i64), Writer>,
    seen: &mut Anomalies,
) {
    let txn = op.index;
    let same = |(asked, answered): (&Micro, &Micro)| match (asked, answered) {
        (Micro::Read(a, _), Micro::Read(b, _)) => a == b,
        (Micro::Write(..), Micro::Write(..)) => asked == answered,
        (Micro::Read(..), Micro::Write(..)) | (Micro::Write(..), Micro::Read(..)) => false,
    };
    if asked.len() != answered.len() || !asked.iter().zip(answered).all(same) {
        seen.foreign.push(Example::of(format!("T{txn}"), [txn]));
    }

    let mut known: BTreeMap<u64, Known> = BTreeMap::new();
    for micro in answered {
        match (micro, known.get(micro_key(micro)).copied()) {
            (&Micro::Read(key, value), Some(Known::Wrote { value: own, .. })) => {
                if value != Some(own) {
                    seen.internal
                        .push(Example::of(format!("T{txn} wrote k{key}={own} and then read {}", text(value)), [txn]));
                }
            }
            (&Micro::Read(key, value), before) => {
                if let Some(Known::Read(before)) = before
                    && before != value
                {
                    seen.unrepeatable.push(Example::of(
                        format!("T{txn} read k{key} as {} and as {}", text(before), text(value)),
                        [txn],
                    ));
                }
                known.insert(key, Known::Read(value));
                if let Some(value) = value {
                    check_read(txn, key, value, writers.get(&(key, value)), seen);
                }
            }
            (&Micro::Write(key, value), before) => {
                let base = match before {
                    Some(Known::Read(base) | Known::Wrote { base, .. }) => base,
                    None => None,
                };
                known.insert(key, Known::Wrote { value, base });
            }
        }
    }

    // A transaction that has read a value and then written its key comes after that value's writer.
    for (key, known) in known {
        let Known::Wrote { value, base: Some(base) } = known else { continue };
        let Some(writer) = writers.get(&(key, base)) else { continue };
        if writer.is_last && !writer.has_failed && writer.txn != txn {
            seen.edges.push(Edge { from: writer.txn, to: txn, key, why: Why::WriteWrite(base, value) });
        }
    }
}

fn micro_key(micro: &Micro) -> &u64 {
    match micro {
        Micro::Read(key, _) | Micro::Write(key, _) => key,
    }
}

/// Checks a read of a value that another transaction should have written.
fn check_read(txn: usize, key: u64, value: i64, writer: Option<&Writer>, seen: &mut Anomalies) {
    // The `phantom` checker reports values that were never written.
    let Some(writer) = writer else { return };
    let from = writer.txn;
    let foreign = |note: String, cause: &str| {
        let evidence = Evidence::default()
            .noted(Event::Reply(txn), format!("T{txn} reads k{key}={value}"))
            .noted(Event::Request(from), note)
            .ops([from, txn]);
        Example { text: format!("T{txn} read k{key}={value} of T{from}"), evidence, cause: Some(cause.to_owned()) }
    };

    if from == txn {
        let cause = "writes are applied before earlier reads. Execute the steps of a transaction in order.";
        let example = Example::of(format!("T{txn} read k{key}={value} before it wrote it"), [txn]);
        seen.future.push(Example { cause: Some(cause.to_owned()), ..example });
    } else if writer.has_failed {
        let cause = "the writes of a rejected transaction are visible. Apply them only when it commits.";
        seen.aborted.push(foreign(format!("T{from} fails"), cause));
    } else {
        if !writer.is_last {
            let cause = "a transaction's intermediate write is visible. Apply and replicate only its last write of \
                         each key.";
            seen.intermediate.push(foreign(format!("T{from} overwrites k{key}={value}"), cause));
        }
        seen.edges.push(Edge { from, to: txn, key, why: Why::WriteRead(value) });
    }
}

fn text(value: Option<i64>) -> String {
    value.map_or("nothing".to_owned(), |value| value.to_string())
}
