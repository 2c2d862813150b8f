//! Sends many writes through `/lines` or `/import`, and records the outcome of each.

use std::collections::BTreeMap;

use hyper::Method;
use serde_json::{Value, json};

use super::call::{Node, explain_size};
use super::failure::Done;
use super::progress::Progress;

/// Limits for one batch of writes: their number, and their bytes excluding the last one.
pub(super) const BATCH_SIZE: usize = 1_000;
pub(super) const BATCH_BYTES: usize = 256 << 10;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    Written,
    /// A key whose deadline has passed was not sent.
    Expired,
    NotWritten(String),
    Unknown(String),
    /// The entry takes several requests, and one after the first has failed.
    Partial(String),
}

/// Lines for one request to `/import`.
#[derive(Default)]
struct Batch {
    lines: String,
    numbers: Vec<usize>,
    /// The number of strings, fields and members.
    weight: usize,
}

impl Batch {
    fn push(&mut self, number: usize, line: &Value) {
        self.lines += &format!("{line}\n");
        self.numbers.push(number);
        self.weight += line["entries"].as_array().map_or(1, Vec::len);
    }
}

/// Sends numbered requests and keeps their outcomes.
pub(super) struct Writer<'a> {
    node: &'a Node<'a>,
    name: Value,
    total: usize,
    /// After a batch has failed as a whole, nothing more is sent.
    failure: Option<String>,
    pub(super) outcomes: BTreeMap<usize, Outcome>,
}

impl<'a> Writer<'a> {
    /// `total` is the number of requests, for the progress line.
    pub(super) async fn new(node: &'a Node<'a>, total: usize) -> Result<Self, String> {
        Ok(Self { node, name: node.name().await?, total, failure: None, outcomes: BTreeMap::new() })
    }

    /// Sends each request body, or records the outcome given in its place. A rejected request does not stop the others.
    pub(super) async fn send(&mut self, requests: impl Iterator<Item = (usize, Result<Value, Outcome>)>) {
        let (mut lines, mut numbers, mut progress) = (String::new(), Vec::new(), Progress::new());
        for (number, request) in requests {
            match request {
                Ok(mut body) => {
                    body["msg_id"] = number.into();
                    lines += &format!("{}\n", json!({"src": "ctl", "dest": self.name, "body": body}));
                    numbers.push(number);
                }
                Err(outcome) => drop(self.outcomes.insert(number, outcome)),
            }
            if numbers.len() == BATCH_SIZE || lines.len() > BATCH_BYTES {
                self.send_batch(std::mem::take(&mut lines), &std::mem::take(&mut numbers)).await;
                progress.show(&format!("sent {} of {} entries", self.outcomes.len(), self.total));
            }
        }
        if !numbers.is_empty() {
            self.send_batch(lines, &numbers).await;
        }
    }

    /// Like [`Writer::send`], with lines of `/import`. The lines of one entry are sent in turn, until one fails.
    pub(super) async fn import(&mut self, requests: impl Iterator<Item = (usize, Result<Vec<Value>, Outcome>)>) {
        let (mut batch, mut progress) = (Batch::default(), Progress::new());
        for (number, request) in requests {
            match request.as_deref() {
                Ok([line]) => batch.push(number, line),
                Ok(lines) => {
                    self.import_batch(std::mem::take(&mut batch)).await;
                    self.import_parts(number, lines).await;
                }
                Err(outcome) => drop(self.outcomes.insert(number, outcome.clone())),
            }
            if batch.weight >= BATCH_SIZE || batch.lines.len() > BATCH_BYTES {
                self.import_batch(std::mem::take(&mut batch)).await;
                progress.show(&format!("sent {} of {} entries", self.outcomes.len(), self.total));
            }
        }
        self.import_batch(batch).await;
    }

    async fn import_parts(&mut self, number: usize, lines: &[Value]) {
        for (at, line) in lines.iter().enumerate() {
            let mut batch = Batch::default();
            batch.push(number, line);
            self.import_batch(batch).await;
            if let Some(Outcome::NotWritten(why) | Outcome::Unknown(why)) = self.outcomes.get(&number) {
                if at > 0 || matches!(self.outcomes[&number], Outcome::Unknown(_)) {
                    self.outcomes.insert(number, Outcome::Partial(why.clone()));
                }
                return;
            }
        }
    }

    async fn import_batch(&mut self, batch: Batch) {
        if batch.numbers.is_empty() {
            return;
        }
        let (default, replies) = self.post("/import", batch.lines).await;
        let mut replies = replies.lines().map_while(|line| serde_json::from_str::<Value>(line).ok());
        for number in batch.numbers {
            let outcome = replies.next().map(|reply| match reply["error"].as_str() {
                None => Outcome::Written,
                Some(why) if reply["unknown"] == true => Outcome::Unknown(why.into()),
                Some(why) => Outcome::NotWritten(explain_size(why.into(), None)),
            });
            self.outcomes.insert(number, outcome.unwrap_or_else(|| default.clone()));
        }
    }

    /// Sends a batch. Returns the outcome of requests without a reply, and the replies.
    async fn post(&mut self, path: &str, lines: String) -> (Outcome, String) {
        if let Some(why) = &self.failure {
            return (Outcome::NotWritten(why.clone()), String::new());
        }
        match self.node.change(Method::POST, path, lines).await {
            Ok(replies) => (Outcome::Unknown("the node did not answer in time".into()), replies),
            Err(failure) => {
                self.failure = Some(failure.why.clone());
                let outcome = if failure.was_done == Done::Maybe { Outcome::Unknown } else { Outcome::NotWritten };
                (outcome(failure.why), String::new())
            }
        }
    }

    async fn send_batch(&mut self, lines: String, numbers: &[usize]) {
        let (default, replies) = self.post("/lines", lines).await;
        // A request that timed out has no reply, so replies are matched by id rather than by position.
        let mut replies: BTreeMap<_, _> = replies.lines().filter_map(read_reply).collect();
        for number in numbers {
            self.outcomes.insert(*number, replies.remove(number).unwrap_or_else(|| default.clone()));
        }
    }

    pub(super) fn count(&self, outcome: &Outcome) -> usize {
        self.outcomes.values().filter(|found| *found == outcome).count()
    }

    /// The outcomes other than `Written`, each with the numbers of its requests in ascending order.
    pub(super) fn exceptions(&self) -> BTreeMap<&Outcome, Vec<usize>> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (number, outcome) in self.outcomes.iter().filter(|(_, outcome)| **outcome != Outcome::Written) {
            groups.entry(outcome).or_default().push(*number);
        }
        groups
    }
}

fn read_reply(line: &str) -> Option<(usize, Outcome)> {
    let body = &serde_json::from_str::<Value>(line).ok()?["body"];
    let outcome = if body["type"] == "error" {
        Outcome::NotWritten(explain_size(body["text"].as_str().unwrap_or("rejected").into(), None))
    } else {
        Outcome::Written
    };
    Some((body["in_reply_to"].as_u64()?.try_into().ok()?, outcome))
}
