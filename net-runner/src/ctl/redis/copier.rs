//! Reads the keys of the source into a verified copy.
//!
//! A page of `SCAN` takes two pipelines: one for the types and sizes, and one for the values and TTLs. The sizes limit the
//! replies that the source has to buffer. A collection that does not fit one line is then read page by page into a
//! temporary file, and staged only when it is complete.
//!
//! The source is read twice in the same way. The first reading stages nothing, and the second is compared with it.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::time::{Duration, Instant};

use rumormill_redis::{DATABASES, NAME_BYTES_MAX};

use super::connection::{Connection, Refusal, Reply, integer};
use super::fingerprints::{Deadline, Fingerprints, Reading, checksum};
use super::line::{Key, Kind, Line};
use super::source::{Database, write_count};
use super::staged::Staged;
use super::target::Target;
use crate::ctl::batch::BATCH_BYTES;
use crate::ctl::outcome::Outcome;
use crate::ctl::spool::Spool;

/// The `COUNT` of a scan.
const PAGE_SIZE: usize = 1_000;
/// The intended size of a page of a collection. A larger collection is not read in a pipeline.
const PAGE_BYTES: usize = 1 << 20;
/// The `COUNT` while the size of a large collection's entries is unknown.
const FIRST_PAGE_SIZE: usize = 16;
/// The estimated size of the values that one pipeline requests.
const PIPELINE_BYTES: usize = 4 << 20;
/// The estimate if the source refuses `MEMORY USAGE`.
const DEFAULT_KEY_BYTES: usize = 32 << 10;
/// The longest TTL that a node accepts, about 136 years.
const TTL_MAX: Duration = Duration::from_secs(u32::MAX as u64);

/// What the error about a source that changes ends with.
const STOP_WRITERS: &str = "Stop its writers and import again, or pass --no-verify to accept such a copy";

/// The pages of a large collection.
#[derive(Default)]
struct Pass {
    lines: Spool,
    entries: usize,
    checksum: u64,
    deadline: Option<Deadline>,
}

/// What shows that the source has changed during the copy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Check {
    Nothing,
    /// A key that differs between the readings.
    Keys,
    /// Also the source's count of writes, which covers all databases. It reveals a change that was undone, and most
    /// writers before the second reading.
    KeysAndWriteCount,
}

/// The cursor at which a scan starts, and with which it ends.
const ZERO_CURSOR: &[u8] = b"0";

/// The reply to one step of a scan.
struct Page {
    cursor: Vec<u8>,
    strings: Vec<Vec<u8>>,
}

fn page(reply: Reply) -> Result<Page, Refusal> {
    let mut strings = reply?;
    if strings.is_empty() {
        return Err(Refusal::Error("a scan without a cursor".into()));
    }
    let cursor = strings.remove(0);
    Ok(Page { cursor, strings })
}

/// Interprets the reply to `PTTL`. The TTL counts from the request, because the reply may have waited in a buffer.
fn deadline(reply: Reply, requested_at: Instant) -> Result<Option<Deadline>, Outcome> {
    match integer(&reply?.concat()).ok_or(Refusal::Error("an invalid TTL".into()))? {
        -1 => Ok(None),
        ms @ 1.. => {
            let earliest = requested_at + Duration::from_millis(ms.unsigned_abs()).min(TTL_MAX);
            Ok(Some(Deadline { earliest, uncertainty: requested_at.elapsed() }))
        }
        _ => Err(Outcome::Expired),
    }
}

/// A field with a TTL would never expire on the node. One that is missing has expired since it was read.
fn refuse_field_ttls(reply: Reply) -> Result<(), Outcome> {
    if reply?.iter().all(|ttl| ttl == b"-1") {
        return Ok(());
    }
    Err(Outcome::NotWritten("TTLs of hash fields are not supported".into()))
}

impl From<Refusal> for Outcome {
    fn from(refusal: Refusal) -> Self {
        Self::NotWritten(refusal.to_string())
    }
}

pub(super) struct Copier<'a> {
    connection: Connection,
    target: &'a Target<'a>,
    staged: Staged,
    /// See [`Database::has_field_ttls`].
    has_field_ttls: bool,
    /// The number of keys of each kind that a node cannot store.
    unsupported: BTreeMap<&'static str, u64>,
    reading: Reading,
    fingerprints: Fingerprints,
}

impl<'a> Copier<'a> {
    pub(super) fn new(connection: Connection, target: &'a Target<'a>) -> Self {
        Self {
            connection,
            target,
            staged: Staged::new(),
            has_field_ttls: false,
            unsupported: BTreeMap::new(),
            reading: Reading::First,
            fingerprints: Fingerprints::new(),
        }
    }

    /// Returns the copy of the databases. The target's report has the keys that cannot be copied.
    ///
    /// # Errors
    /// The source has failed or changed.
    pub(super) async fn run(mut self, databases: &[Database], check: Check) -> Result<Staged, String> {
        let first_count = self.count_writes(check).await;
        self.scan_databases(databases).await?;

        // A save lowers the count, so only an increase proves a write.
        let has_grown = |earlier: Option<u64>, later: Option<u64>| earlier.is_some() && later > earlier;
        let second_count = self.count_writes(check).await;
        if has_grown(first_count, second_count) {
            return Err(format!("the source is being written, so a copy would mix its states. {STOP_WRITERS}"));
        }
        self.warn_of_unsupported_keys();

        self.reading = Reading::Copy;
        self.scan_databases(databases).await?;
        if check == Check::Nothing {
            return Ok(self.staged);
        }

        let last_count = self.count_writes(check).await;
        let changed = self.fingerprints.find_change().map_err(|error| format!("cannot verify the copy: {error}"))?;
        let Some(changed) = changed.or_else(|| has_grown(second_count, last_count).then(|| "a key".into())) else {
            return Ok(self.staged);
        };
        Err(format!("{changed} has changed while the source was read, so a copy would mix its states. {STOP_WRITERS}"))
    }

    async fn count_writes(&mut self, check: Check) -> Option<u64> {
        if check != Check::KeysAndWriteCount {
            return None;
        }
        write_count(&mut self.connection).await
    }

    /// Reports what has become of a key. The copy meets every problem of the first reading again.
    fn record(&self, key: &Key, outcome: Outcome) {
        if self.reading == Reading::Copy {
            self.target.record(key, outcome);
        }
    }

    fn warn_of_unsupported_keys(&self) {
        if !self.unsupported.is_empty() {
            let counts: Vec<_> = self.unsupported.iter().map(|(kind, count)| format!("{kind}: {count}")).collect();
            self.target.report.borrow_mut().warn(&format!(
                "the source has keys that cannot be copied ({}); job queues and other users of these types will not work",
                counts.join(", ")
            ));
        }
    }

    async fn scan_databases(&mut self, databases: &[Database]) -> Result<(), String> {
        for database in databases {
            let why = match self.scan_database(database).await {
                Ok(Ok(())) => continue,
                Ok(Err(refusal)) => refusal.to_string(),
                Err(error) => error.to_string(),
            };
            return Err(format!("cannot read database {} of the source: {why}", database.number));
        }
        Ok(())
    }

    async fn scan_database(&mut self, database: &Database) -> io::Result<Result<(), Refusal>> {
        if let Err(refusal) = self.connection.select(database.number).await? {
            return Ok(Err(refusal));
        }
        self.has_field_ttls = database.has_field_ttls;

        let mut cursor = ZERO_CURSOR.to_vec();
        loop {
            let page = match self.scan(&[b"SCAN"], &cursor, PAGE_SIZE).await? {
                Ok(page) => page,
                Err(refusal) => return Ok(Err(refusal)),
            };
            self.copy_keys(database, page.strings).await?;
            self.target.report.borrow_mut().show(match self.reading {
                Reading::First => ", reading them for comparison",
                Reading::Copy => ", reading them again",
            });

            cursor = page.cursor;
            if cursor == ZERO_CURSOR {
                return Ok(Ok(()));
            }
        }
    }

    /// Reads a page, with a smaller `count` if the reply is too large.
    async fn scan(&mut self, command: &[&[u8]], cursor: &[u8], mut count: usize) -> io::Result<Result<Page, Refusal>> {
        loop {
            let text = count.to_string();
            match self.connection.call(&[command, &[cursor, b"COUNT", text.as_bytes()]].concat()).await? {
                Err(Refusal::TooLarge) if count > 1 => count = count.div_ceil(FIRST_PAGE_SIZE),
                reply => return Ok(page(reply)),
            }
        }
    }

    fn count_if_unsupported(&mut self, kind: &[u8]) {
        let kind = match kind {
            b"list" => "lists",
            b"stream" => "streams",
            kind if kind == b"none" || Kind::of(kind).is_some() => return,
            _ => "module types",
        };
        *self.unsupported.entry(kind).or_default() += 1;
    }

    async fn copy_keys(&mut self, database: &Database, names: Vec<Vec<u8>>) -> io::Result<()> {
        let mut pipeline = Vec::new();
        let mut pipeline_bytes = 0;
        let mut large = Vec::new();
        for (key, kind, bytes) in self.survey(database, names).await? {
            if kind != Kind::String && bytes > PAGE_BYTES {
                large.push((key, kind));
                continue;
            }

            pipeline.push((key, kind));
            pipeline_bytes = bytes.saturating_add(pipeline_bytes);
            if pipeline_bytes >= PIPELINE_BYTES {
                large.extend(self.copy_small(std::mem::take(&mut pipeline)).await?);
                pipeline_bytes = 0;
            }
        }
        large.extend(self.copy_small(pipeline).await?);

        for (key, kind) in large {
            self.copy_large(&key, kind).await?;
        }
        Ok(())
    }

    /// Returns the keys that can be copied, with their types and estimated sizes, and reports the others.
    async fn survey(&mut self, database: &Database, names: Vec<Vec<u8>>) -> io::Result<Vec<(Key, Kind, usize)>> {
        for name in &names {
            self.connection.queue(&[b"TYPE", name]);
            self.connection.queue(&[b"MEMORY", b"USAGE", name]);
        }

        let mut keys = Vec::with_capacity(names.len());
        for name in names {
            let kind = self.connection.reply().await?;
            let usage = self.connection.reply().await?;
            if let Ok(kind) = &kind {
                self.count_if_unsupported(&kind.concat());
            }

            let bytes = usage.ok().and_then(|usage| integer(usage.first()?)?.try_into().ok());
            let kind = kind.map_err(Outcome::from).and_then(|kind| match &kind.concat()[..] {
                b"none" => Err(Outcome::Expired),
                _ if database.number >= u32::from(DATABASES) => {
                    Err(Outcome::NotWritten(format!("a node has only {DATABASES} databases")))
                }
                _ if name.len() > NAME_BYTES_MAX => {
                    Err(Outcome::NotWritten(format!("its name exceeds {} KiB", NAME_BYTES_MAX >> 10)))
                }
                kind => Kind::of(kind)
                    .ok_or_else(|| Outcome::NotWritten(format!("the type {} is not supported", kind.escape_ascii()))),
            });

            let key = Key { database: database.number, name };
            match kind {
                Ok(kind) => keys.push((key, kind, bytes.unwrap_or(DEFAULT_KEY_BYTES))),
                Err(outcome) => self.record(&key, outcome),
            }
        }
        Ok(keys)
    }

    /// Reads keys in one pipeline. Returns those that do not fit one line after all.
    async fn copy_small(&mut self, keys: Vec<(Key, Kind)>) -> io::Result<Vec<(Key, Kind)>> {
        let count = PAGE_SIZE.to_string();
        for (key, kind) in &keys {
            let words = [kind.command(), &key.name, ZERO_CURSOR, b"COUNT", count.as_bytes()];
            self.connection.queue(if *kind == Kind::String { &words[..2] } else { &words });
            self.connection.queue(&[b"PTTL", &key.name]);
        }

        let mut large = Vec::new();
        let mut unchecked = Vec::new();
        let requested_at = Instant::now();
        for (key, kind) in keys {
            let value = self.connection.reply().await?;
            let ttl = self.connection.reply().await?;
            // A string counts as a complete scan with one page.
            let value = if kind == Kind::String {
                value.map(|strings| Page { cursor: ZERO_CURSOR.to_vec(), strings })
            } else {
                page(value)
            };

            match (value, deadline(ttl, requested_at)) {
                (Err(Refusal::TooLarge), _) if kind != Kind::String => large.push((key, kind)),
                (Err(refusal), _) => self.record(&key, refusal.into()),
                (_, Err(outcome)) => self.record(&key, outcome),
                (Ok(page), _) if page.cursor != ZERO_CURSOR => large.push((key, kind)),
                (Ok(page), _) if page.strings.is_empty() => self.record(&key, Outcome::Expired),
                (Ok(Page { strings, .. }), Ok(deadline)) => {
                    let mut rest = &strings[..];
                    let line = Line::take(&key, kind, &mut rest, deadline.map(|deadline| deadline.earliest));
                    if kind != Kind::String && (!rest.is_empty() || line.json.len() > BATCH_BYTES) {
                        large.push((key, kind));
                        continue;
                    }

                    let checksum = checksum(0, kind, &strings);
                    if kind == Kind::Hash && self.has_field_ttls {
                        self.queue_field_ttls(&key, &strings);
                        unchecked.push((key, line, checksum, deadline));
                    } else {
                        drop(strings);
                        self.fingerprints.record(self.reading, &key, checksum, deadline)?;
                        self.stage(&key, &line)?;
                    }
                }
            }
        }

        // The replies about the TTLs of fields follow those of the whole pipeline.
        for (key, line, checksum, deadline) in unchecked {
            match refuse_field_ttls(self.connection.reply().await?) {
                Ok(()) => {
                    self.fingerprints.record(self.reading, &key, checksum, deadline)?;
                    self.stage(&key, &line)?;
                }
                Err(outcome) => {
                    self.fingerprints.record_field_ttls(self.reading, &key)?;
                    self.record(&key, outcome);
                }
            }
        }
        Ok(large)
    }

    fn stage(&mut self, key: &Key, line: &Line) -> io::Result<()> {
        if self.reading == Reading::Copy { self.staged.push_line(key, line) } else { Ok(()) }
    }

    /// Copies a collection that takes several lines.
    async fn copy_large(&mut self, key: &Key, kind: Kind) -> io::Result<()> {
        let pass = match self.read_pages(key, kind).await? {
            Ok(pass) => pass,
            Err(outcome) => {
                self.record(key, outcome);
                return Ok(());
            }
        };

        self.fingerprints.record(self.reading, key, pass.checksum, pass.deadline)?;
        if self.reading == Reading::Copy {
            self.staged.push_parts(key, &pass.lines, pass.deadline.map(|deadline| deadline.earliest))?;
        }
        Ok(())
    }

    async fn read_pages(&mut self, key: &Key, kind: Kind) -> io::Result<Result<Pass, Outcome>> {
        let mut pass = Pass::default();
        let mut cursor = ZERO_CURSOR.to_vec();
        let mut count = FIRST_PAGE_SIZE;
        loop {
            let page = self.scan(&[kind.command(), &key.name], &cursor, count).await?;
            // A scan of a key that was deleted meanwhile ends like a complete one.
            let requested_at = Instant::now();
            let ttl = self.connection.call(&[b"PTTL", &key.name]).await?;
            let strings = match (page, deadline(ttl, requested_at)) {
                (Err(refusal), _) => return Ok(Err(refusal.into())),
                (_, Err(outcome)) => return Ok(Err(outcome)),
                (Ok(page), Ok(deadline)) => {
                    cursor = page.cursor;
                    pass.deadline = deadline;
                    page.strings
                }
            };

            if kind == Kind::Hash && self.has_field_ttls && !strings.is_empty() {
                self.queue_field_ttls(key, &strings);
                if let Err(outcome) = refuse_field_ttls(self.connection.reply().await?) {
                    self.fingerprints.record_field_ttls(self.reading, key)?;
                    return Ok(Err(outcome));
                }
            }

            pass.checksum = checksum(pass.checksum, kind, &strings);
            let mut rest = &strings[..];
            while rest.len() >= kind.columns().len() {
                let line = Line::take(key, kind, &mut rest, None);
                let line = if pass.entries > 0 { line.appending() } else { line };
                pass.entries += line.weight;
                pass.lines.write_all(&line.json)?;
                pass.lines.write_all(b"\n")?;
            }
            self.target.report.borrow_mut().show(&format!(", {} entries of the next", pass.entries));
            if cursor == ZERO_CURSOR {
                return Ok(if pass.entries > 0 { Ok(pass) } else { Err(Outcome::Expired) });
            }

            let entry_bytes = strings.iter().map(Vec::len).sum::<usize>() * kind.columns().len() / strings.len().max(1);
            count = (PAGE_BYTES / entry_bytes.max(1)).clamp(1, PAGE_SIZE);
        }
    }

    /// Asks for the TTLs of the fields in a page of a hash. [`refuse_field_ttls`] interprets the reply.
    fn queue_field_ttls(&mut self, key: &Key, pairs: &[Vec<u8>]) {
        let count = pairs.len().div_ceil(2).to_string();
        let mut words = vec![&b"HPTTL"[..], &key.name, b"FIELDS", count.as_bytes()];
        words.extend(pairs.iter().step_by(2).map(Vec::as_slice));
        self.connection.queue(&words);
    }
}
