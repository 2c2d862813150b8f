//! Checks the order in which polls return messages and sends are assigned offsets.

use std::collections::BTreeMap;

use super::records::Records;
use super::{add, causes, report};
use crate::check::Found;
use crate::diagnostic::{Evidence, Example};
use crate::history::{Call, Outcome};

pub(super) fn check(records: &Records<'_>, found: &mut Found) {
    within_replies(records, found);
    between_replies(records, found);
    sends(records, found);
}

fn within_replies(records: &Records<'_>, found: &mut Found) {
    let (mut skips, mut back) = (Vec::new(), Vec::new());
    for poll in &records.polls {
        for pair in poll.list.windows(2) {
            let (key, (from, _), (to, _)) = (poll.key, pair[0], pair[1]);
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

/// A client that polls from the offset after its last message continues where it stopped. One that polls from elsewhere
/// has been reassigned the key.
fn between_replies(records: &Records<'_>, found: &mut Found) {
    let (mut skips, mut back) = (Vec::new(), Vec::new());
    let mut last: BTreeMap<(usize, u64), ((i64, usize), i64)> = BTreeMap::new();
    for poll in &records.polls {
        let (Some((first, _)), Some((end, _))) = (poll.list.first(), poll.list.last()) else { continue };
        let highest = poll.list.iter().map(|(offset, _)| *offset).max().unwrap_or(*end);
        let (reader, next) = ((poll.op.client, poll.key), highest.saturating_add(1));
        let before = last.remove(&reader).filter(|(_, next)| poll.from == Some(*next));
        if let Some(commit) = poll.failed_commit {
            // The client moves past the unread messages. After an unknown outcome, a new client replaces it.
            last.extend(before.filter(|_| !commit.may_have_happened()).map(|(read, _)| (reader, (read, next))));
            continue;
        }
        last.insert(reader, ((*end, poll.op.index), next));
        let Some(((from, previous), _)) = before else { continue };
        let (key, place) = (poll.key, records.place(poll.op));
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

fn sends(records: &Records<'_>, found: &mut Found) {
    let mut back = Vec::new();
    let mut last: BTreeMap<(usize, u64), (i64, usize)> = BTreeMap::new();
    for op in &records.view.history.ops {
        let client = op.client;
        match &op.call {
            Call::Send { key, value } => {
                if let Some(offset) = records.sent.get(&(*key, *value)).and_then(|sent| sent.offset) {
                    let before = last.insert((client, *key), (offset, op.index));
                    if let Some((before, previous)) =
                        before.filter(|(before, _)| records.step(*key, *before, offset) < 1)
                    {
                        let place = records.place(op);
                        back.push(Example::of(
                            format!("k{key}={value} got {offset} after {before} by {place}"),
                            [op.index, previous],
                        ));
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
