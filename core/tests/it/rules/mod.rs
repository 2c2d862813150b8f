//! Protocol rules that are observable in the messages of a single node, whose peers are scripted lines. The tests are
//! in `rules/`; this file has their shared helpers.
//!
//! Scheduler decisions are tested next to the scheduler, and the handling of faults in `faults/`.

mod counts;
mod inputs;
mod members;
mod messages;
mod trust;
mod workloads;

use std::collections::BTreeSet;

use rumormill_core::storage::{Heap, Limits, Storage as _};
use rumormill_core::{Change, Config, Event, Rejected, Strategy, Value};
use rumormill_sim::Joined as _;
use serde_json::Value as Json;

use crate::support::one::{One, Sent, config, view};

/// The digest of an empty state.
const NOTHING: &str = "00000000000000000000000000000000";
/// The maximum number of messages in a burst.
const BURST: usize = 6;

/// Returns a node in incarnation 1 that has joined as the first of these ids.
fn joined(strategy: Strategy, ids: &[&str]) -> One {
    let mut one = One::new(config(1, strategy), &[]);
    one.join(ids[0], ids);
    one
}

/// Like `joined`, with a message limit of `above_least` bytes above the minimum.
fn with_small_messages(strategy: Strategy, ids: &[&str], above_least: usize) -> One {
    let limits = Limits { text_bytes: 32, id_bytes: 8, ..Heap::LIMITS };
    let config = config(1, strategy);
    let max_message_bytes = config.min_message_bytes(&limits) + above_least;
    let mut one = One::with_limits(Config { max_message_bytes, ..config }, limits, &[]);
    one.join(ids[0], ids);
    one
}

/// Ids of equal length, from `n10` on.
fn names(count: usize) -> Vec<String> {
    (10..10 + count).map(|at| format!("n{at}")).collect()
}

/// Adds `count` large values.
fn broadcast(one: &mut One, count: i64) {
    for value in 1..=count {
        one.update(Change::Broadcast(Value::Int(value * 1_000_003)));
    }
}

/// The keys of an object field, over all messages.
fn keys(sent: &[Sent], field: &str) -> BTreeSet<String> {
    let objects = sent.iter().filter_map(|sent| sent.body[field].as_object());
    objects.flat_map(|object| object.keys().cloned()).collect()
}

/// The rows for which the messages have entries.
fn rows_with_data(sent: &[Sent]) -> BTreeSet<String> {
    let chunks = sent.iter().filter_map(|sent| sent.body["data"].as_array()).flatten();
    chunks.map(|chunk| chunk[0].as_str().unwrap().to_owned()).collect()
}

/// The ranges of a row's dots that a message covers, excluding the start and including the end.
fn covered(sent: &Sent, row: &str) -> Vec<(u64, u64)> {
    let dots = |item: &Json| match item.as_array().map(Vec::as_slice) {
        Some([skipped]) => skipped.as_u64().unwrap(),
        _ => 1,
    };
    let chunks = sent.body["data"].as_array().into_iter().flatten().filter(|chunk| chunk[0] == row);
    let ends = |chunk: &Json| {
        let from = chunk[1].as_u64().unwrap();
        (from, from + chunk.as_array().unwrap()[2..].iter().map(dots).sum::<u64>())
    };
    chunks.map(ends).collect()
}
