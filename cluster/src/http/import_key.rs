//! `POST /import/key`: replaces one hash, set or sorted set of any size by the entries of all lines in the body.
//!
//! The key does not change until the whole body has arrived and is known to fit. Until then the entries wait in the memory
//! that the store has free. A task then writes them, even if the client disconnects: in one transaction, or as a draft
//! that expires unless it is completed. The body can also be the two additions of a counter with a window.

use std::collections::VecDeque;
use std::hash::{BuildHasher as _, RandomState};
use std::pin::{Pin, pin};
use std::time::Duration;

use axum::body::Bytes;
use axum::http::Method;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse as _;
use http_body_util::BodyExt as _;
use rumormill_core::replicated::Fill;
use rumormill_core::typed::{Key, Kind};
use rumormill_core::{Bound, ServiceApi as _};
use serde_json::json;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep, timeout};

use super::import::parse_lines;
use super::problem::Problem;
use super::request::reject_parameters;
use super::{App, REQUEST_TIMEOUT, Reply, Request, RequestBody};
use crate::handle::Access;
use crate::memory::pool::{Direction, Reservation};
use crate::replica::{DraftStep, Entries, Op, OpError, Restored, WriteResult};

/// How long a request waits for earlier ones. They run in turn, so that they do not count on the same free space.
const QUEUE_TIMEOUT: Duration = Duration::from_mins(1);
/// A larger transaction would block the node for too long.
const TRANSACTION_ENTRIES_MAX: usize = 100_000;
/// About what an entry takes in a transaction besides its strings and its key.
const TRANSACTION_ENTRY_BYTES: usize = 70;
/// The collection must leave one in this many parts of the store free, for concurrent writes.
const MARGIN: usize = 64;
/// The entries that one read compares with an upload.
const COMPARED_ENTRIES: usize = 256;
/// How long a refused step of a draft is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The entries of one line, in less memory than the store needs for them. Each name and value follows its length.
#[derive(Clone)]
struct Part(Bytes);

/// The name and the value of an entry.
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

    async fn next_op(&mut self, app: &App) -> Result<Option<Op>, String> {
        let Some(line) = self.next(app.body_limit(super::STREAMED_PATH)).await? else { return Ok(None) };
        let mut ops = parse_lines(&line).map_err(|problem| problem.detail)?;
        let op = ops.pop().ok_or(MIXED)??;
        Ok(Some(op))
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

/// Why a key was not written.
enum Failure {
    Unchanged(String),
    /// The key is unchanged or complete.
    Unknown,
}

impl From<OpError> for Failure {
    fn from(error: OpError) -> Self {
        match error {
            OpError::Unanswered => Self::Unknown,
            OpError::Type(..) => Self::Unchanged(
                "a collection of this size cannot replace a key of another type; delete the key first".into(),
            ),
            _ => Self::Unchanged(error.to_string()),
        }
    }
}

const MIXED: &str = "all lines must belong to the same hash, set or sorted set";

/// What a collection takes from each of the store's limits.
#[derive(Clone, Copy, Default)]
struct Charges {
    entries: usize,
    text_bytes: usize,
    memory_bytes: usize,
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
    charges: Charges,
    /// The id of the draft, once its first part is written.
    draft: Option<u64>,
    _turn: OwnedMutexGuard<()>,
}

/// A request whose body has been read and checked.
enum Received {
    Nothing,
    Single(Op),
    Collection(Upload),
}

async fn receive(app: &App, lines: &mut Lines<'_, impl RequestBody>) -> Result<Received, String> {
    let started = Instant::now();
    let has_body = timeout(REQUEST_TIMEOUT, lines.fill()).await.map_err(|_| "timed out reading the request body")??;
    if !has_body {
        return Ok(Received::Nothing);
    }

    let turn = timeout(QUEUE_TIMEOUT, app.import_turn.clone().lock_owned()).await;
    let turn = turn.map_err(|_| "another large collection is being imported; retry later")?;

    // The first line determines the key and its type.
    let (key, entries, ttl_ms) = match lines.next_op(app).await? {
        Some(Op::Restore { key, value: Restored::Collection { entries, .. }, ttl_ms }) => (key, entries, ttl_ms),
        Some(Op::CounterAdd { name, delta: lasting }) => {
            return match (lines.next_op(app).await?, lines.next_op(app).await?) {
                (Some(Op::CounterAddWithTtl { name: same, delta: expiring, ttl_ms }), None) if same == name => {
                    Ok(Received::Single(Op::RestoreCounter { name, lasting, expiring, ttl_ms }))
                }
                _ => Err("a counter takes one line without ttl_ms, and then one with it".into()),
            };
        }
        _ => return Err(MIXED.into()),
    };

    let mut upload = Upload {
        app: app.clone(),
        key,
        kind: entries.kind(),
        ttl_ms,
        started,
        parts: VecDeque::new(),
        entries: 0,
        memory: Reservation::new(&app.handle.status().pools.upload, Direction::Input),
        charges: Charges::default(),
        draft: None,
        _turn: turn,
    };
    upload.add(entries).await?;
    while let Some(op) = lines.next_op(app).await? {
        match op {
            Op::Restore { key, value: Restored::Collection { entries, .. }, .. }
                if key == upload.key && entries.kind() == upload.kind =>
            {
                upload.add(entries).await?;
            }
            _ => return Err(MIXED.into()),
        }
    }

    // Importing again must succeed even if the store has no space for a second copy.
    let is_full = upload.full_table(upload.charges).await.is_ok_and(|full| full.is_some());
    if is_full && upload.is_stored().await {
        return Ok(Received::Single(Op::Expire { ttl_ms: upload.remaining_ms(), key: upload.key }));
    }
    upload.require_space(upload.charges).await?;
    Ok(Received::Collection(upload))
}

/// Executes a write without a timeout, so that its outcome is known.
async fn execute(app: &App, op: Op) -> WriteResult {
    app.handle.try_submit(op)?.committed().await
}

/// The id of the draft, if a step has found it.
fn draft_of(step: WriteResult) -> Result<u64, Failure> {
    let receipt = step?;
    if receipt.stamp_us == 0 {
        return Err(Failure::Unchanged("the key has expired or was replaced".into()));
    }
    Ok(receipt.counter as u64)
}

impl Upload {
    async fn add(&mut self, entries: Entries) -> Result<(), String> {
        let part = Part::pack(&entries);
        self.entries += part.pairs().count();
        self.memory.set(self.memory.bytes() + part.memory());
        self.parts.push_back(part.clone());

        let key = self.key.clone();
        let kind = self.kind;
        let check = Op::CheckRestore { key: key.clone(), value: Restored::Collection { entries, appends: false } };
        execute(&self.app, check).await.map_err(|error| error.to_string())?;

        let charges = self.app.handle.read(move |member, now| match kind {
            Kind::SortedSet => {
                member.keys(now).charges_of_scores(&key, part.pairs().map(|(name, value)| (name, score(value))))
            }
            _ => member.keys(now).charges_of_fields(&key, part.pairs()),
        });
        let charges = charges.await.map_err(|error| error.to_string())?.ok_or("a field or member is too long")?;
        let [entries, text_bytes, memory_bytes] = charges;
        self.charges.entries += entries;
        self.charges.text_bytes += text_bytes;
        self.charges.memory_bytes += memory_bytes;

        // As much as a page of a list is allowed beyond the store. Without a budget, the limit for strings applies.
        let Some(bytes) = self.memory.bytes().checked_sub(self.app.page_bytes()) else { return Ok(()) };
        let text_bytes = if self.app.handle.status().memory.is_some() { 0 } else { bytes };
        self.require_space(Charges { entries: 0, text_bytes, memory_bytes: bytes }).await
    }

    /// Whether the key already has exactly these entries. Compares sums of keyed hashes, page by page.
    async fn is_stored(&self) -> bool {
        let hasher = RandomState::new();
        let mut sum = 0;
        for part in &self.parts {
            sum = part.pairs().map(|pair| hasher.hash_one(pair)).fold(sum, u64::wrapping_add);
            tokio::task::yield_now().await;
        }

        // The hashes of the same entries in the store cancel the sum, in any order.
        let kind = self.kind;
        let mut cursor = 0;
        loop {
            let key = self.key.clone();
            let hasher = hasher.clone();
            let page = self.app.handle.read(move |member, now| {
                let found = member.keys(now).get(&key).filter(|found| found.kind() == kind)?;
                let (page, cursor) = found.scan_bytes(cursor, COMPARED_ENTRIES);
                let hashes = page.iter().map(|[name, value]| {
                    let score = if kind == Kind::SortedSet { found.score(name).map(f64::to_le_bytes) } else { None };
                    hasher.hash_one((&name[..], score.as_ref().map_or(&value[..], |score| &score[..])))
                });
                Some((hashes.fold(sum, u64::wrapping_sub), cursor))
            });

            let Ok(Some((remainder, next))) = page.await else { return false };
            if next == 0 {
                return remainder == 0;
            }
            sum = remainder;
            cursor = next;
        }
    }

    /// Checks that the store has this much free, after evicting if that is allowed.
    async fn require_space(&self, needed: Charges) -> Result<(), String> {
        let check = async {
            if self.full_table(needed).await?.is_none() {
                return Ok(None);
            }
            execute(&self.app, Op::MakeSpace { bytes: needed.memory_bytes }).await?;
            self.full_table(needed).await
        };
        let Some(full) = check.await.map_err(|error| error.to_string())? else { return Ok(()) };
        Err(format!(
            "store full: the collection does not fit into the free space, beside any value that it replaces{}",
            self.app.handle.status().advice(full)
        ))
    }

    /// The first limit of the store that `needed` would exceed.
    async fn full_table(&self, needed: Charges) -> Result<Option<Bound>, OpError> {
        let store = self.app.handle.read(|member, _| member.store().map.live_fill()).await?;
        let exceeded_limit = |Fill { used, limit, .. }: Fill, needed: usize| {
            let is_full = needed > 0 && used + needed > limit - limit / MARGIN;
            is_full.then_some(limit)
        };

        if let Some(limit) = exceeded_limit(store.entries, needed.entries) {
            return Ok(Some(Bound::Keys(limit)));
        }
        let limit = exceeded_limit(store.text_bytes, needed.text_bytes)
            .or_else(|| exceeded_limit(store.memory_bytes?, needed.memory_bytes));
        Ok(limit.map(Bound::StoreText))
    }

    fn remaining_ms(&self) -> Option<u64> {
        self.ttl_ms.map(|ttl_ms| ttl_ms.saturating_sub(self.started.elapsed().as_millis() as u64).max(1))
    }

    fn restore(&self) -> Op {
        let pairs = self.parts.iter().flat_map(Part::pairs);
        let entries = match self.kind {
            Kind::Set => Entries::Members(pairs.map(|(name, _)| name.into()).collect()),
            Kind::SortedSet => Entries::Scores(pairs.map(|(name, value)| (name.into(), score(value))).collect()),
            _ => Entries::Fields(pairs.map(|(name, value)| (name.into(), value.into())).collect()),
        };
        let value = Restored::Collection { entries, appends: false };
        Op::Restore { key: self.key.clone(), value, ttl_ms: self.remaining_ms() }
    }

    async fn write(mut self) -> Result<(), Failure> {
        let bytes = self.memory.bytes() + self.entries * (self.key.as_str().len() + TRANSACTION_ENTRY_BYTES);
        let fits_transaction =
            self.entries <= TRANSACTION_ENTRIES_MAX && bytes <= self.app.handle.status().value_bytes_max() / 2;
        if fits_transaction {
            match execute(&self.app, self.restore()).await {
                // Entries that wait for the disk are charged more than stored ones, so fewer at a time may fit.
                Err(OpError::Full(..)) => {}
                result => return Ok(result.map(drop)?),
            }
        }

        let result = self.write_draft().await;
        if let (Err(Failure::Unchanged(_)), Some(id)) = (&result, self.draft) {
            // If this fails too, the draft expires.
            let _ = self.step(DraftStep::Discard { id }).await;
        }
        result
    }

    async fn step(&self, step: DraftStep) -> WriteResult {
        execute(&self.app, Op::Draft { key: self.key.clone(), step }).await
    }

    async fn write_draft(&mut self) -> Result<(), Failure> {
        while let Some(part) = self.parts.pop_front() {
            self.append(&Vec::from_iter(part.pairs())).await?;
            self.memory.set(self.memory.bytes() - part.memory());
        }

        let Some(id) = self.draft else { return Ok(()) };
        draft_of(self.step(DraftStep::Publish { id, ttl_ms: self.remaining_ms() }).await).map(drop)
    }

    /// Writes entries to the draft. After each refusal, it tries half as many at a time.
    async fn append(&mut self, mut pairs: &[Pair<'_>]) -> Result<(), Failure> {
        let mut count = pairs.len();
        let deadline = Instant::now() + RETRY_TIMEOUT;
        while !pairs.is_empty() {
            let (first, rest) = pairs.split_at(count.min(pairs.len()));
            let fields = first.iter().map(|(name, value)| (name.to_vec(), value.to_vec())).collect();
            match self.step(DraftStep::Write { id: self.draft, kind: self.kind, fields }).await {
                Err(OpError::Full(..) | OpError::QueueFull | OpError::DiskBacklog(_) | OpError::Rejected(_))
                    if Instant::now() < deadline =>
                {
                    count = count.div_ceil(2);
                    sleep(RETRY_INTERVAL).await;
                }
                result => {
                    self.draft = Some(draft_of(result)?);
                    pairs = rest;
                }
            }
        }
        Ok(())
    }
}

/// Answers with one line: `{}`, or an `error`. With `unknown`, the key may have been written nevertheless.
pub(super) async fn import_key(app: &App, request: Request<impl RequestBody>) -> Reply {
    if request.method() != Method::POST {
        return Err(Problem::method_not_allowed());
    }
    reject_parameters(request.uri())?;

    let mut lines = Lines { body: pin!(request.into_body()), unread: Bytes::new(), has_ended: false };
    let result = match receive(app, &mut lines).await {
        Ok(Received::Collection(upload)) => {
            app.handle.0.runtime.spawn(upload.write()).await.unwrap_or(Err(Failure::Unknown))
        }
        Ok(Received::Single(op)) => execute(app, op).await.map(drop).map_err(Failure::from),
        Ok(Received::Nothing) => Ok(()),
        Err(why) => {
            lines.discard_rest().await;
            Err(Failure::Unchanged(why))
        }
    };

    let reply = match result {
        Ok(()) => json!({}),
        Err(Failure::Unchanged(why)) if app.handle.admit(Access::Write) == Err(OpError::NotPrimary) => {
            json!({"error": why, "retry": true})
        }
        Err(Failure::Unchanged(why)) => json!({"error": why}),
        Err(Failure::Unknown) => json!({"error": OpError::Unanswered.to_string(), "unknown": true, "retry": true}),
    };
    Ok(([(CONTENT_TYPE, "application/x-ndjson")], format!("{reply}\n")).into_response())
}
