//! Sends many writes through `/lines` or `/import`, and records the outcome of each.

use std::collections::BTreeMap;
use std::iter;

use hyper::Method;
use serde_json::{Value, json};

use super::call::Node;
use super::failure::{Failure, FailureKind};
use super::outcome::{Outcome, Outcomes, import_outcomes};
use super::parts;
use super::progress::Progress;

/// The errors of the line protocol after which a request may have taken effect: a timeout, and a crash.
const INDEFINITE_CODES: [u64; 2] = [0, 13];

/// The lines of one batch. A node commits them together, so their number decides how often it syncs its disk.
const BATCH_LINES: usize = 2_000;
/// Limits for one batch of writes: the entries of its collections, and its bytes, both excluding the last line.
pub(super) const BATCH_SIZE: usize = 1_000;
pub(super) const BATCH_BYTES: usize = 256 << 10;

/// The lines of one HTTP request.
#[derive(Default)]
struct Batch {
    lines: String,
    numbers: Vec<usize>,
    /// The number of fields and members.
    entries: usize,
    /// All lines are counters, or none, so that a failover keeps no other line from being sent again.
    has_counters: bool,
}

/// Only such a line of `/import` is not idempotent.
fn is_counter(line: &Value) -> bool {
    line["type"] == "counter"
}

impl Batch {
    fn push(&mut self, number: usize, line: &Value) {
        self.lines += &format!("{line}\n");
        self.numbers.push(number);
        self.has_counters |= is_counter(line);
        self.entries += line["entries"].as_array().map_or(0, Vec::len);
    }

    fn is_full(&self) -> bool {
        self.numbers.len() >= BATCH_LINES || self.entries >= BATCH_SIZE || self.lines.len() > BATCH_BYTES
    }
}

/// Sends numbered requests in batches. A rejected request does not stop the others.
pub(super) struct Writer<'a> {
    node: &'a Node<'a>,
    name: Value,
    total: usize,
    progress: Progress,
    for_lines: Batch,
    for_import: Batch,
    /// After a batch has failed as a whole, nothing more is sent.
    pub(super) failure: Option<String>,
    pub(super) outcomes: Outcomes,
}

impl<'a> Writer<'a> {
    /// `total` is the number of requests, for the progress line.
    pub(super) async fn new(node: &'a Node<'a>, total: usize) -> Result<Self, String> {
        Ok(Self {
            node,
            name: node.name().await?,
            total,
            progress: Progress::new(),
            for_lines: Batch::default(),
            for_import: Batch::default(),
            failure: None,
            outcomes: Outcomes::default(),
        })
    }

    /// Queues the body of a request for `/lines`.
    pub(super) async fn send(&mut self, number: usize, mut body: Value) {
        body["msg_id"] = number.into();
        self.for_lines.push(number, &json!({"src": "ctl", "dest": self.name, "body": body}));
        if self.for_lines.is_full() {
            self.flush().await;
        }
    }

    /// Queues the line of an entry for `/import`. If the entry has several, sends them immediately.
    pub(super) async fn import<L: Iterator<Item = Result<Value, String>>>(
        &mut self,
        number: usize,
        lines: impl Fn() -> L,
    ) {
        let mut start = lines();
        let first = start.next();
        let is_single = start.next().is_none();
        if is_single && let Some(Ok(line)) = &first {
            if is_counter(line) != self.for_import.has_counters {
                self.flush().await;
            }
            self.for_import.push(number, line);
            if self.for_import.is_full() {
                self.flush().await;
            }
            return;
        }

        self.flush().await;
        let is_idempotent = !first.is_some_and(|line| line.is_ok_and(|line| is_counter(&line)));
        let lines = || lines().map(|line| Ok(format!("{}\n", line?).into_bytes()));
        let outcome = match &self.failure {
            Some(why) => Outcome::NotWritten(why.clone()),
            None => match parts::write(self.node, is_idempotent, lines).await {
                Ok(outcome) => outcome,
                Err(failure) => self.stop(failure),
            },
        };
        self.outcomes.record(number, outcome);
    }

    /// Sends all queued requests, and records their outcomes.
    pub(super) async fn flush(&mut self) {
        let Batch { lines, numbers, .. } = std::mem::take(&mut self.for_lines);
        if !numbers.is_empty() {
            let (default, replies) = self.post(self.node.change(Method::POST, "/lines", lines)).await;
            // A request that timed out has no reply, so replies are matched by id rather than by position.
            let mut replies: BTreeMap<_, _> = replies.lines().filter_map(read_reply).collect();
            for number in numbers {
                self.outcomes.record(number, replies.remove(&number).unwrap_or_else(|| default.clone()));
            }
        }

        let Batch { lines, numbers, has_counters, .. } = std::mem::take(&mut self.for_import);
        if !numbers.is_empty() {
            let (default, replies) = self.post(self.node.import(lines.into(), !has_counters)).await;
            let outcomes = import_outcomes(&replies).chain(iter::repeat(default));
            for (number, outcome) in numbers.into_iter().zip(outcomes) {
                self.outcomes.record(number, outcome);
            }
        }

        self.progress.show(&format!("sent {} of {} entries", self.outcomes.count(), self.total));
    }

    /// Sends a batch. Returns the outcome of requests without a reply, and the replies.
    async fn post(&mut self, request: impl Future<Output = Result<String, Failure>>) -> (Outcome, String) {
        if let Some(why) = &self.failure {
            return (Outcome::NotWritten(why.clone()), String::new());
        }
        match request.await {
            Ok(replies) => {
                let why = "no reply has come, because the node is overloaded, or --node leads to several nodes";
                (Outcome::Unknown(why.into()), replies)
            }
            Err(failure) => (self.stop(failure), String::new()),
        }
    }

    /// Records that a request has failed as a whole, and returns the outcome of its entries.
    fn stop(&mut self, Failure { why, kind }: Failure) -> Outcome {
        self.failure = Some(why.clone());
        if kind == FailureKind::MaybeExecuted { Outcome::Unknown(why) } else { Outcome::NotWritten(why) }
    }
}

fn read_reply(line: &str) -> Option<(usize, Outcome)> {
    let body = &serde_json::from_str::<Value>(line).ok()?["body"];
    let why = || body["text"].as_str().unwrap_or("rejected").into();
    let outcome = if body["type"] != "error" {
        Outcome::Written
    } else if INDEFINITE_CODES.iter().any(|code| body["code"] == *code) {
        Outcome::Unknown(why())
    } else {
        Outcome::NotWritten(why())
    };
    Some((body["in_reply_to"].as_u64()?.try_into().ok()?, outcome))
}
