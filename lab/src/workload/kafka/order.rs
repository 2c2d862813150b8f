//! Checks that a client polls the messages of a key in order and without gaps, and that its sends get rising offsets.
//!
//! Maelstrom checks this too.

use std::collections::BTreeMap;

use super::records::Records;
use super::{add, causes, report};
use crate::check::Found;
use crate::diagnostic::{Evidence, Example};
use crate::history::{Call, Outcome};

pub(super) fn check(records: &Records<'_>, found: &mut Found) {
    check_within_replies(records, found);
    check_between_replies(records, found);
    check_sends(records, found);
}

fn check_within_replies(records: &Records<'_>, found: &mut Found) {
    let mut skips = Vec::new();
    let mut back = Vec::new();
    for poll in &records.polls {
        let key = poll.key;
        for &[(from, _), (to, _)] in poll.list.array_windows() {
            let place = || records.place(poll.op);
            match records.step(key, from, to) {
                1 => {}
                2.. => {
                    let text =
                        format!("k{key} from {from} to {to} without {} by {}", records.between(key, from, to), place());
                    add(&mut skips, text, || causes::skipped(records, poll, from, None));
                }
                _ => back.push(Example::new(
                    format!("k{key} from {from} to {to} by {}", place()),
                    Evidence::of_entry(key, to).ops([poll.op.index]),
                )),
            }
        }
    }

    report("int-poll-skip", "a reply to `poll` omits messages between others", skips, found);
    report(
        "int-nonmonotonic-poll",
        "a reply to `poll` has messages that are not in the order of their offsets",
        back,
        found,
    );
}

/// How far a client has read a key.
struct Position {
    /// The last offset that it has read.
    offset: i64,
    /// The poll that returned that offset.
    op: usize,
    /// The offset from which it polls next.
    next: i64,
}

/// A client that polls from the offset after its last message continues where it stopped. One that polls from elsewhere
/// has been reassigned the key.
fn check_between_replies(records: &Records<'_>, found: &mut Found) {
    let mut skips = Vec::new();
    let mut back = Vec::new();
    let mut positions: BTreeMap<_, Position> = BTreeMap::new();
    for poll in &records.polls {
        let (Some((first, _)), Some((end, _))) = (poll.list.first(), poll.list.last()) else { continue };
        let highest = poll.list.iter().map(|(offset, _)| *offset).max().unwrap_or(*end);
        let next = highest.saturating_add(1);
        let key = poll.key;
        let reader = (poll.op.client, key);
        let before = positions.remove(&reader).filter(|position| poll.from == Some(position.next));

        if let Some(commit) = poll.failed_commit {
            // The client moves past the unread messages. After an unknown outcome, a new client replaces it.
            if !commit.may_have_happened()
                && let Some(before) = before
            {
                positions.insert(reader, Position { next, ..before });
            }
            continue;
        }
        positions.insert(reader, Position { offset: *end, op: poll.op.index, next });

        let Some(Position { offset: from, op: previous, .. }) = before else { continue };
        let place = records.place(poll.op);
        match records.step(key, from, *first) {
            1 => {}
            2.. => {
                let text =
                    format!("k{key} from {from} to {first} without {} by {place}", records.between(key, from, *first));
                add(&mut skips, text, || causes::skipped(records, poll, from, Some(previous)));
            }
            _ => {
                let text = format!("k{key} had reached {from}, and then got {first} by {place}");
                back.push(Example::new(text, Evidence::of_entry(key, *first).ops([poll.op.index, previous])));
            }
        }
    }

    report("poll-skip", "a client's poll skipped messages", skips, found);
    report("nonmonotonic-poll", "a client received messages that it had already received", back, found);
}

fn check_sends(records: &Records<'_>, found: &mut Found) {
    let mut back = Vec::new();
    // By client and key: the offset and the operation of the last send.
    let mut last: BTreeMap<(usize, u64), (i64, usize)> = BTreeMap::new();
    for op in &records.view.history.ops {
        let client = op.client;
        match &op.call {
            Call::Send { key, value } => {
                if let Some(offset) = records.sent.get(&(*key, *value)).and_then(|sent| sent.offset) {
                    let before = last.insert((client, *key), (offset, op.index));
                    if let Some((before, previous)) = before
                        && records.step(*key, before, offset) < 1
                    {
                        let text = format!("k{key}={value} got {offset} after {before} by {}", records.place(op));
                        back.push(Example::of(text, [op.index, previous]));
                    }
                }
            }
            Call::Committed(keys) if op.answer().is_some() => {
                last.retain(|(of, key), _| *of != client || keys.contains(key));
            }
            _ => {}
        }

        // A new client replaces this one.
        if matches!(op.outcome, Outcome::Info { .. }) {
            last.retain(|(of, _), _| *of != client);
        }
    }

    report("nonmonotonic-send", "a client's later send did not get a higher offset than its earlier one", back, found);
}
