//! Typed keys. This file has a small command language that the tests share.

mod behind;
mod clocks;
mod concurrent;
mod counters;
mod large;
mod model;
mod one_node;
mod ordinary;
mod renewals;
mod returns;
mod schedules;
mod sorted;
mod transactions;
mod unseen;
mod waits;

use rumormill_core::ServiceApi as _;
use rumormill_core::typed::{Bytes, Decimal, Key, Kind, Transaction, View};

use super::*;

fn text(bytes: Bytes<'_>) -> String {
    bytes.to_bytes().escape_ascii().to_string()
}

/// `2:name` is a key of database 2.
fn key(name: &str) -> Key<'_> {
    match name.split_once(':') {
        Some((database, name)) => Key::new(database.parse().unwrap(), name.as_bytes()),
        None => Key::new(0, name.as_bytes()),
    }
}

/// A key as `value`, `{field=value}`, `[member]` or `<member=score>`, followed by ` expires` if it has a deadline. `-`
/// if it is missing.
fn show(view: &View<'_, Heap>, name: &str) -> String {
    let key = key(name);
    let Some(found) = view.get(&key) else { return "-".into() };

    // Every way to read the fields must give the same result.
    let mut fields: Vec<_> = found.fields().into_iter().map(|(name, value)| (text(name), text(value))).collect();
    fields.sort();
    assert_eq!(found.len(), fields.len());
    assert!(fields.iter().all(|(name, value)| found.field(name.as_bytes()).map(text).as_ref() == Some(value)));

    let join = |show: fn(&(String, String)) -> String| fields.iter().map(show).collect::<Vec<_>>().join(",");
    let value = match found.kind() {
        Kind::Hash => format!("{{{}}}", join(|(name, value)| format!("{name}={value}"))),
        Kind::Set => format!("[{}]", join(|(name, _)| name.clone())),
        Kind::SortedSet => format!("<{}>", join(|(name, score)| format!("{name}={score}"))),
        _ => text(found.string().unwrap()),
    };
    if found.deadline_ms().is_some() { value + " expires" } else { value }
}

/// Runs one command and returns its reply. TTLs are milliseconds.
fn command(transaction: &mut Transaction<'_, Heap>, line: &str) -> String {
    let words: Vec<&str> = line.split_whitespace().collect();
    let key = key(words[1]);
    let now_ms = transaction.now_ms();
    let deadline = |at: usize| words.get(at).map(|ms| now_ms + ms.parse::<u64>().unwrap());
    let rest = || words[2..].iter().map(|word| word.as_bytes());
    let decimal = |at: usize| Decimal::parse(words[at].as_bytes()).unwrap();
    let score = |at: usize| words[at].parse::<f64>().unwrap();
    let name = words.get(2).map_or(&[][..], |name| name.as_bytes());

    match words[0] {
        "get" => show(&transaction.view(), words[1]),
        "ttl" => format!("{:?}", transaction.get(&key).and_then(|found| found.remaining_ms())),
        "len" => transaction.view().len(key.database()).to_string(),
        "set" => {
            transaction.set(&key, words[2].as_bytes(), deadline(3));
            "ok".into()
        }
        "del" => transaction.delete(&key).to_string(),
        "incr" => format!("{:?}", transaction.increment(&key, words[2].parse().unwrap())),
        "expire" | "persist" => transaction.set_deadline(&key, deadline(2)).to_string(),
        "hset" => format!("{:?}", transaction.set_fields(&key, rest().step_by(2).zip(rest().skip(1).step_by(2)))),
        "sadd" => format!("{:?}", transaction.add_members(&key, rest())),
        "hdel" => format!("{:?}", transaction.remove(&key, Kind::Hash, rest())),
        "srem" => format!("{:?}", transaction.remove(&key, Kind::Set, rest())),
        "incrf" => format!("{:?}", transaction.increment_decimal(&key, decimal(2)).map(|sum| sum.to_string())),
        "hincr" => format!("{:?}", transaction.increment_field(&key, name, words[3].parse().unwrap())),
        "hincrf" => {
            format!("{:?}", transaction.increment_field_decimal(&key, name, decimal(3)).map(|sum| sum.to_string()))
        }
        "zadd" => format!("{:?}", transaction.set_scores(&key, rest().step_by(2).zip((3..).step_by(2).map(score)))),
        "zincr" => format!("{:?}", transaction.increment_score(&key, name, score(3))),
        "zrem" => format!("{:?}", transaction.remove(&key, Kind::SortedSet, rest())),
        "zcard" => format!("{:?}", transaction.count_members(&key, Kind::SortedSet)),
        // Removes the members up to a score.
        "ztrim" => {
            let ranking = transaction.ranking(&key, Kind::SortedSet).unwrap();
            let mut names = Vec::new();
            ranking.for_each(0..ranking.count_up_to(score(2)), |name, _| names.push(name.to_vec()));
            format!("{:?}", transaction.remove(&key, Kind::SortedSet, names.iter().map(Vec::as_slice)))
        }
        "draft" => {
            let id = words.get(3).map(|id| id.parse().unwrap());
            let fields = [(name, &b"new"[..])].into_iter();
            transaction.write_draft(&key, (Kind::Hash, id), fields).unwrap().unwrap_or(0).to_string()
        }
        "publish" => {
            transaction.publish_draft(&key, words[2].parse().unwrap(), deadline(3));
            "ok".into()
        }
        "rename" => transaction.rename(&key, &self::key(words[2])).to_string(),
        other => panic!("unknown command {other}"),
    }
}

fn holes(sim: &Sim, at: usize) -> u64 {
    sim.member(at).deletion_stats().holes
}

impl Sim {
    /// Runs commands that are separated by `&` in one transaction, and returns their replies.
    fn try_run(&mut self, at: usize, lines: &str) -> Result<Vec<String>, OperationError> {
        self.with_member(at, |member, now| {
            let (replies, receipt) =
                member.transact(now, |transaction| lines.split('&').map(|line| command(transaction, line)).collect());
            receipt.map(|_| replies)
        })
    }

    /// Runs transactions that are separated by `;`, without waiting for the disk. Returns the last reply.
    pub(super) fn send(&mut self, at: usize, lines: &str) -> String {
        let mut last_reply = String::new();
        for transaction in lines.split(';').filter(|line| !line.is_empty()) {
            last_reply = self.try_run(at, transaction).unwrap().pop().unwrap();
        }
        last_reply
    }

    /// The committed value of a key.
    pub(super) fn show(&self, at: usize, name: &str) -> String {
        show(&self.member(at).keys(Now::monotonic_ms(0)), name)
    }

    /// All committed keys with their values. Also checks the count of each database.
    fn snapshot(&self, at: usize) -> BTreeMap<String, String> {
        let view = self.member(at).keys(Now::monotonic_ms(0));
        let keys: Vec<_> = (0..view.slots()).filter_map(|slot| view.key_in(slot)).collect();

        for database in 0..3 {
            assert_eq!(view.len(database), keys.iter().filter(|key| key.database() == database).count());
        }

        let names = keys.iter().map(|key| format!("{}:{}", key.database(), text(key.name())));
        let snapshot: BTreeMap<_, _> = names.map(|name| (name.clone(), show(&view, &name))).collect();
        assert_eq!(snapshot.len(), keys.len());
        snapshot
    }

    /// Every node has committed this value, in the notation of [`show`].
    fn assert_shown(&self, name: &str, expected: &str, context: &str) {
        for at in 0..self.len() {
            assert_eq!(self.show(at, name), expected, "node {at}: {context}: {}", self.summary());
        }
    }
}
