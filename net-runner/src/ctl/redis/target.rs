//! Writes the lines to the node.

use std::cell::RefCell;
use std::io::{self, BufRead as _, BufReader, Read as _, Take};
use std::time::{Duration, Instant};

use futures_util::stream::{self, StreamExt as _};
use tokio::sync::mpsc;

use super::line::{Key, Line};
use super::report::Report;
use super::staged::{Contents, Staged};
use crate::ctl::batch::{BATCH_BYTES, BATCH_SIZE};
use crate::ctl::call::Node;
use crate::ctl::failure::{Failure, FailureKind};
use crate::ctl::outcome::{Outcome, import_outcomes};
use crate::ctl::{parts, spool};

/// A node commits only a few lines of one request together, so its disk needs several requests to be busy.
const REQUESTS_IN_FLIGHT: usize = 8;
/// A node counts a TTL from when it executes the line. After a slower request, the lines with a TTL are written again.
const TTL_ERROR_MAX: Duration = Duration::from_secs(1);

/// Keys that have one line each.
#[derive(Default)]
struct Batch {
    keys: Vec<Key>,
    lines: Vec<Line>,
    weight: usize,
    bytes: usize,
}

impl Batch {
    fn push(&mut self, key: Key, line: Line) {
        self.weight += line.weight;
        self.bytes += line.json.len();
        self.keys.push(key);
        self.lines.push(line);
    }
}

pub(super) struct Target<'a> {
    pub(super) node: &'a Node<'a>,
    pub(super) report: RefCell<Report>,
}

impl Target<'_> {
    pub(super) fn record(&self, key: &Key, outcome: Outcome) {
        self.report.borrow_mut().record(key, outcome);
    }

    /// Ends the copy.
    fn fail(&self, why: String) {
        self.report.borrow_mut().failure.get_or_insert(why);
    }

    fn has_failed(&self) -> bool {
        self.report.borrow().failure.is_some()
    }

    /// Writes a copy. The report has the outcome.
    pub(super) async fn write(&self, staged: &Staged) {
        let (sender, batches) = mpsc::channel(1);
        let (read, ()) = tokio::join!(self.dispatch(staged, sender), self.write_batches(batches));
        if let Err(error) = read {
            self.fail(format!("cannot read a temporary file: {error}"));
        }
    }

    /// Writes the large keys, and passes the others on in batches.
    async fn dispatch(&self, staged: &Staged, batches: mpsc::Sender<Batch>) -> io::Result<()> {
        let mut keys = staged.reader();
        let mut batch = Batch::default();
        while !self.has_failed() {
            let Some((key, contents)) = keys.next()? else { break };
            match contents {
                Contents::Parts { lines, deadline } => {
                    let outcome = self.write_parts(&lines, deadline).await;
                    self.record(&key, outcome);
                }
                // Only one long line is in memory at a time, and the node's refusal of it affects no other key.
                Contents::Line(line) if line.json.len() > BATCH_BYTES => {
                    let outcome = self.write_alone(line).await;
                    self.record(&key, outcome);
                }
                Contents::Line(line) => batch.push(key, line),
            }

            if batch.weight >= BATCH_SIZE || batch.bytes > BATCH_BYTES {
                // The receiver outlives this sender.
                let _ = batches.send(std::mem::take(&mut batch)).await;
            }
        }

        let _ = batches.send(batch).await;
        Ok(())
    }

    /// Writes batches until the channel is closed.
    async fn write_batches(&self, mut batches: mpsc::Receiver<Batch>) {
        let write = async |batch: Batch| match self.post(&batch.lines).await {
            Ok(outcomes) => {
                for (key, outcome) in batch.keys.iter().zip(outcomes) {
                    self.record(key, outcome);
                }
                self.report.borrow_mut().show("");
            }
            Err(failure) => self.fail(failure.why),
        };
        stream::poll_fn(|cx| batches.poll_recv(cx)).for_each_concurrent(REQUESTS_IN_FLIGHT, write).await;
    }

    /// Writes a line in a request of its own.
    async fn write_alone(&self, line: Line) -> Outcome {
        let is_long = line.json.len() > 2 * BATCH_BYTES;
        match self.post(&[line]).await {
            Ok(mut outcomes) => outcomes.remove(0),
            // A node may close the connection before it has read a request that it finds too large.
            Err(Failure { why, kind }) if is_long && self.node.probe("/live").await.is_ok() => {
                let why = format!("{why}. The value may exceed the node's limits");
                if kind == FailureKind::MaybeExecuted { Outcome::Unknown(why) } else { Outcome::NotWritten(why) }
            }
            Err(Failure { why, .. }) => {
                self.fail(why.clone());
                Outcome::Unknown(why)
            }
        }
    }

    /// Writes a collection. `parts` has the [`Line::json`] of one part per line.
    async fn write_parts(&self, parts: &Take<spool::Reader<'_>>, deadline: Option<Instant>) -> Outcome {
        let has_expired = || deadline.is_some_and(|deadline| deadline <= Instant::now());
        if has_expired() {
            return Outcome::Expired;
        }

        let with_ttl = |json: io::Result<Vec<u8>>| {
            let json = json.map_err(|error| format!("cannot read a temporary file: {error}"))?;
            let mut body = Vec::new();
            Line { json, weight: 0, deadline }.write_to(&mut body, Instant::now());
            Ok(body)
        };
        let lines = || BufReader::new(parts.get_ref().clone().take(parts.limit())).split(b'\n').map(with_ttl);
        match parts::write(self.node, true, lines).await {
            Ok(_) if has_expired() => Outcome::Expired,
            Ok(outcome) => outcome,
            Err(Failure { why, .. }) => {
                self.fail(why.clone());
                Outcome::NotWritten(why)
            }
        }
    }

    /// Returns an outcome for each line.
    async fn post(&self, lines: &[Line]) -> Result<Vec<Outcome>, Failure> {
        if let Some(why) = self.report.borrow().failure.clone() {
            return Err(why.into());
        }

        let sent_at = Instant::now();
        let mut body = Vec::new();
        for line in lines.iter().filter(|line| !line.has_expired(sent_at)) {
            line.write_to(&mut body, sent_at);
        }
        let response = self.node.import(body, true).await?;

        let mut replies = import_outcomes(&response);
        let mut outcomes = Vec::with_capacity(lines.len());
        for line in lines {
            let was_sent = !line.has_expired(sent_at);
            let reply = if was_sent { replies.next() } else { None };
            outcomes.push(match reply {
                Some(Outcome::Written) => Outcome::Written,
                _ if line.has_expired(Instant::now()) => Outcome::Expired,
                Some(outcome) => outcome,
                None => Outcome::Unknown("the node did not answer in time".into()),
            });
        }

        if sent_at.elapsed() > TTL_ERROR_MAX {
            self.correct_ttls(lines, &outcomes).await?;
        }
        Ok(outcomes)
    }

    /// Repeats the written lines that have a TTL, with the time that they have left now.
    async fn correct_ttls(&self, lines: &[Line], outcomes: &[Outcome]) -> Result<(), Failure> {
        let now = Instant::now();
        let mut body = Vec::new();
        for (line, outcome) in lines.iter().zip(outcomes) {
            if line.deadline.is_some() && *outcome == Outcome::Written {
                line.write_to(&mut body, now);
            }
        }
        self.node.import(body, true).await.map(drop)
    }
}
