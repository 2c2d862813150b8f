//! `POST /import/key`: replaces one hash, set or sorted set of any size by the entries of all lines in the body.
//!
//! The key does not change until the whole body has arrived and is known to fit. Until then the entries wait in the memory
//! that the store has free. A task then writes them, even if the client disconnects.

use std::collections::VecDeque;
use std::pin::{Pin, pin};
use std::time::Duration;

use axum::body::Bytes;
use axum::http::Method;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse as _;
use http_body_util::BodyExt as _;
use rumormill_core::Bound;
use rumormill_core::typed::{Key, Kind};
use serde_json::json;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep, timeout};

use super::import::parse_lines;
use super::problem::Problem;
use super::request::{reject_unsupported_headers, reject_write_parameters};
use super::{App, REQUEST_TIMEOUT, Reply, Request, RequestBody};
use crate::pool::{Direction, Reservation};
use crate::replica::{Entries, Op, OpError, Restored};

pub(super) const PATH: &str = "/import/key";

/// How long a request waits for earlier ones. They run in turn, so that they do not count on the same free space.
const QUEUE_TIMEOUT: Duration = Duration::from_mins(1);
/// A larger transaction would block the node for too long.
const TRANSACTION_ENTRIES_MAX: usize = 100_000;
/// About what an entry takes in a transaction besides its strings and its key.
const TRANSACTION_ENTRY_BYTES: usize = 70;
/// The collection must leave one in this many parts of the store free, for concurrent writes.
const MARGIN: usize = 64;
/// How long a refused write is retried once the old value is gone.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The entries of one line, in less memory than the store needs for them. Each name and value follows its length.
#[derive(Clone)]
struct Part(Bytes);

type Pair<'a> = (&'a [u8], &'a [u8]);

impl Part {
    fn pack(entries: &Entries) -> Self {
        let mut bytes =
            Vec::with_capacity(entries.lengths().map(|(name, value)| name + value + 2 * size_of::<u32>()).sum());
        let mut push = |name: &[u8], value: &[u8]| {
            for string in [name, value] {
                bytes.extend((string.len() as u32).to_le_bytes());
                bytes.extend_from_slice(string);
            }
        };
        match entries {
            Entries::Fields(all) => all.iter().for_each(|(name, value)| push(name, value)),
            Entries::Members(all) => all.iter().for_each(|name| push(name, &[])),
            Entries::Scores(all) => all.iter().for_each(|(name, score)| push(name, &score.to_le_bytes())),
        }
        Self(bytes.into())
    }

    /// Includes its place in the queue and the allocator's overhead.
    fn memory(&self) -> usize {
        self.0.len() + 4 * size_of::<Self>()
    }

    fn pairs(&self) -> impl Iterator<Item = Pair<'_>> {
        let mut rest = &self.0[..];
        let mut next = move || {
            let (len, after) = rest.split_first_chunk()?;
            rest = after;
            rest.split_off(..u32::from_le_bytes(*len) as usize)
        };
        std::iter::from_fn(move || next().zip(next()))
    }
}

fn score(value: &[u8]) -> f64 {
    f64::from_le_bytes(value.try_into().unwrap_or_default())
}

/// Splits a body into lines.
struct Lines<'a, B> {
    body: Pin<&'a mut B>,
    unread: Bytes,
    has_ended: bool,
}

impl<B: RequestBody> Lines<'_, B> {
    async fn next(&mut self, limit: usize) -> Result<Option<Vec<u8>>, String> {
        let read = async {
            let mut line = Vec::new();
            while !line.ends_with(b"\n") && self.fill().await? {
                let len = self.unread.iter().position(|byte| *byte == b'\n').map_or(self.unread.len(), |at| at + 1);
                if line.len() + len > limit {
                    return Err(format!("a line may have at most {limit} bytes"));
                }
                line.extend_from_slice(&self.unread.split_to(len));
            }
            Ok((!line.is_empty()).then_some(line))
        };
        timeout(REQUEST_TIMEOUT, read).await.map_err(|_| "timed out reading a line of the request body")?
    }

    /// Waits for unread bytes. Returns false at the end of the body.
    async fn fill(&mut self) -> Result<bool, String> {
        while self.unread.is_empty() && !self.has_ended {
            let frame = self.body.frame().await.transpose();
            match frame.map_err(|error| format!("the request body is incomplete: {}", error.into()))? {
                Some(frame) => self.unread = frame.into_data().unwrap_or_default(),
                None => self.has_ended = true,
            }
        }
        Ok(!self.unread.is_empty())
    }

    /// A client that is still sending would miss the response.
    async fn discard_rest(&mut self) {
        let discard = async {
            while self.fill().await == Ok(true) {
                self.unread.clear();
            }
        };
        let _ = timeout(REQUEST_TIMEOUT, discard).await;
    }
}

/// Why a collection was not written.
enum Failure {
    Unchanged(String),
    /// The old value is gone.
    Partial(String),
}

/// A collection that has not been written yet.
struct Upload {
    app: App,
    key: Key<'static>,
    kind: Kind,
    /// Counts from `started`.
    ttl_ms: Option<u64>,
    started: Instant,
    parts: VecDeque<Part>,
    entries: usize,
    /// The memory of `parts`.
    memory: Reservation,
    /// What the store will charge: entries, bytes of strings, and memory.
    charges: [usize; 3],
    _turn: OwnedMutexGuard<()>,
}

impl Upload {
    /// Reads and checks the whole body. Returns `None` if it is empty.
    async fn receive(app: &App, lines: &mut Lines<'_, impl RequestBody>) -> Result<Option<Self>, String> {
        const MIXED: &str = "all lines must belong to the same hash, set or sorted set";
        let (started, mut upload) = (Instant::now(), None::<Self>);
        if !timeout(REQUEST_TIMEOUT, lines.fill()).await.map_err(|_| "timed out reading the request body")?? {
            return Ok(None);
        }
        let turn = timeout(QUEUE_TIMEOUT, app.import_turn.clone().lock_owned()).await;
        let mut turn = Some(turn.map_err(|_| "another large collection is being imported; retry later")?);
        while let Some(line) = lines.next(app.body_limit(PATH)).await? {
            let op = parse_lines(&line).map_err(|problem| problem.detail)?.pop().ok_or(MIXED)??;
            drop(line);
            let Op::Restore { key, value: Restored::Collection { entries, .. }, ttl_ms } = op else {
                return Err(MIXED.into());
            };
            let kind = entries.kind();
            if let Some(turn) = turn.take() {
                let memory = Reservation::new(&app.handle.status().pools.upload, Direction::Input);
                let (app, key, parts) = (app.clone(), key.clone(), VecDeque::new());
                upload = Some(Self {
                    app,
                    key,
                    kind,
                    ttl_ms,
                    started,
                    parts,
                    entries: 0,
                    memory,
                    charges: [0; 3],
                    _turn: turn,
                });
            }
            upload.as_mut().filter(|it| it.key == key && it.kind == kind).ok_or(MIXED)?.add(entries).await?;
        }
        if let Some(upload) = &upload {
            upload.require_space(upload.charges, true).await?;
        }
        Ok(upload)
    }

    async fn add(&mut self, entries: Entries) -> Result<(), String> {
        let (part, key, kind) = (Part::pack(&entries), self.key.clone(), self.kind);
        self.entries += part.pairs().count();
        self.memory.set(self.memory.bytes() + part.memory());
        self.parts.push_back(part.clone());
        let check = Op::CheckRestore { key: key.clone(), value: Restored::Collection { entries, appends: false } };
        self.execute(check).await.map_err(|error| error.to_string())?;
        let charges = self.app.handle.read(move |member, now| match kind {
            Kind::SortedSet => {
                member.keys(now).charges_of_scores(&key, part.pairs().map(|(name, it)| (name, score(it))))
            }
            _ => member.keys(now).charges_of_fields(&key, part.pairs()),
        });
        let charges = charges.await.map_err(|error| error.to_string())?.ok_or("a field or member is too long")?;
        self.charges = std::array::from_fn(|at| self.charges[at] + charges[at]);
        // As much as a page of a list is allowed beyond the store. Without a budget, the limit for strings applies.
        let Some(bytes) = self.memory.bytes().checked_sub(self.app.page_bytes()) else { return Ok(()) };
        let text_bytes = if self.app.handle.status().memory.is_some() { 0 } else { bytes };
        self.require_space([0, text_bytes, bytes], false).await
    }

    /// Checks that the store has this much free, after evicting if that is allowed. With `replaces`, the old value counts
    /// as free.
    async fn require_space(&self, needed: [usize; 3], replaces: bool) -> Result<(), String> {
        let check = async {
            if self.full_table(needed, replaces).await?.is_none() {
                return Ok(None);
            }
            self.execute(Op::MakeSpace { bytes: needed[2] }).await?;
            self.full_table(needed, replaces).await
        };
        check.await.map_err(|error| error.to_string())?.map_or(Ok(()), |full| {
            Err(format!(
                "store full: the collection does not fit into the free space{}",
                self.app.handle.status().advice(full)
            ))
        })
    }

    async fn full_table(&self, needed: [usize; 3], replaces: bool) -> Result<Option<Bound>, OpError> {
        let key = self.key.clone();
        let usage = self.app.handle.read(move |member, now| {
            let old = member.keys(now).get(&key).filter(|_| replaces).map(|found| found.charges());
            (member.store().map.live_use(), old.unwrap_or_default())
        });
        let (tables, freed) = usage.await?;
        Ok((0..tables.len()).find_map(|at| {
            let (used, limit) = tables[at].filter(|_| needed[at] > 0)?;
            let is_full = used.saturating_sub(freed[at]) + needed[at] > limit - limit / MARGIN;
            is_full.then_some(if at == 0 { Bound::Keys(limit) } else { Bound::StoreText(limit) })
        }))
    }

    /// Executes a write without a timeout, so that its outcome is known. Returns whether it found its key.
    async fn execute(&self, op: Op) -> Result<bool, OpError> {
        Ok(self.app.handle.try_submit(op)?.committed().await?.stamp_us > 0)
    }

    fn restore<'a>(&self, pairs: impl Iterator<Item = Pair<'a>>, appends: bool) -> Op {
        let entries = match self.kind {
            Kind::Set => Entries::Members(pairs.map(|(name, _)| name.into()).collect()),
            Kind::SortedSet => Entries::Scores(pairs.map(|(name, value)| (name.into(), score(value))).collect()),
            _ => Entries::Fields(pairs.map(|(name, value)| (name.into(), value.into())).collect()),
        };
        let ttl_ms = self.ttl_ms.map(|ttl_ms| ttl_ms.saturating_sub(self.started.elapsed().as_millis() as u64).max(1));
        Op::Restore { key: self.key.clone(), value: Restored::Collection { entries, appends }, ttl_ms }
    }

    async fn write(mut self) -> Result<(), Failure> {
        let bytes = self.memory.bytes() + self.entries * (self.key.as_str().len() + TRANSACTION_ENTRY_BYTES);
        if self.entries <= TRANSACTION_ENTRIES_MAX && bytes <= self.app.handle.status().value_bytes_max() / 2 {
            let op = self.restore(self.parts.iter().flat_map(Part::pairs), false);
            match self.execute(op).await {
                // A transaction needs space for the old value and the new one.
                Err(OpError::Full(..)) => {}
                Err(error @ OpError::Unanswered) => return Err(Failure::Partial(error.to_string())),
                result => return result.map(drop).map_err(|error| Failure::Unchanged(error.to_string())),
            }
        }
        let op = self.restore(self.parts.iter().flat_map(Part::pairs).take(1), false);
        self.execute(op).await.map_err(|error| match error {
            OpError::Unanswered => Failure::Partial(error.to_string()),
            _ => Failure::Unchanged(error.to_string()),
        })?;
        let mut written = 1;
        while let Some(part) = self.parts.pop_front() {
            let pairs: Vec<_> = part.pairs().skip(std::mem::take(&mut written)).collect();
            self.append(&pairs).await.map_err(Failure::Partial)?;
            self.memory.set(self.memory.bytes() - part.memory());
        }
        Ok(())
    }

    async fn append(&self, mut pairs: &[Pair<'_>]) -> Result<(), String> {
        let (mut count, deadline) = (pairs.len(), Instant::now() + RETRY_TIMEOUT);
        while !pairs.is_empty() {
            let (first, rest) = pairs.split_at(count.min(pairs.len()));
            let op = self.restore(first.iter().copied(), true);
            match self.execute(op).await {
                Ok(true) => pairs = rest,
                Ok(false) => return Err("the key has expired or was replaced".into()),
                Err(error) if Instant::now() > deadline || error == OpError::Stopping => return Err(error.to_string()),
                // Entries that wait for the disk are charged more than stored ones, so fewer may fit.
                Err(_) => {
                    count = count.div_ceil(2);
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
        Ok(())
    }
}

/// Answers with one line: `{}`, or an `error`. With `partial`, the key may have only some of the new entries.
pub(super) async fn import_key(app: &App, request: Request<impl RequestBody>) -> Reply {
    if request.method() != Method::POST {
        return Err(Problem::method_not_allowed());
    }
    reject_unsupported_headers(request.method(), request.headers())?;
    reject_write_parameters(request.method(), request.uri())?;
    let mut lines = Lines { body: pin!(request.into_body()), unread: Bytes::new(), has_ended: false };
    let result = match Upload::receive(app, &mut lines).await {
        Ok(Some(upload)) => {
            let written = app.handle.0.runtime.spawn(upload.write()).await;
            written.unwrap_or_else(|_| Err(Failure::Partial(OpError::Stopping.to_string())))
        }
        Ok(None) => Ok(()),
        Err(why) => {
            lines.discard_rest().await;
            Err(Failure::Unchanged(why))
        }
    };
    let reply = match result {
        Ok(()) => json!({}),
        Err(Failure::Unchanged(why)) => json!({"error": why}),
        Err(Failure::Partial(why)) => json!({"error": why, "partial": true}),
    };
    Ok(([(CONTENT_TYPE, "application/x-ndjson")], format!("{reply}\n")).into_response())
}
