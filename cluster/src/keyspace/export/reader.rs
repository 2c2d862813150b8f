//! The progress of one export: a pass over the store's slots, and the names that have to be read again.
//!
//! The invariant is that each name is *up to date* or *pending*. It is up to date if its last record shows its current
//! value, or if it has neither. It is pending if the pass or the paging of its collection has yet to reach it, or if it
//! is in [`Reader::changed`]. An event makes a name pending, and only a read makes it up to date.
//!
//! The entries of a large collection are names of their own, so a change to one costs O(1). An entry also appears or
//! disappears with its whole generation, without an event of its own. Whenever the generations of a collection differ
//! from those that were read, it is therefore read from its start, under a new number that voids its earlier entries.

use std::collections::{BTreeSet, HashMap, VecDeque};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rumormill_core::storage::Heap;
use rumormill_core::typed::{Bytes, Found, Key, Kind};
use rumormill_core::{Instant, Member, Now, ServiceApi as _, Value};

use super::line::{self, Expiry};
use super::record::Record;
use super::{Abort, Chunk, Time};
use crate::keyspace::subject::Subject;
use crate::keyspace::{Content, CounterInfo, KeyInfo, STEP_BYTES, json, slot_count, written_ttl_ms};

/// Work is measured in bytes of output, plus these amounts for each slot that is visited and each string that is read.
const SLOT_WORK: usize = 32;
const STRING_WORK: usize = 256;
/// The work of a step on an idle node: about a thousand small keys.
const STEP_WORK: usize = 1_024 * (STRING_WORK + 2 * SLOT_WORK + 64);
/// Each change since the previous step adds this much, so that the export gains on any number of small writes.
const CHANGE_WORK: usize = 4 * STRING_WORK;
const STEP_WORK_MAX: usize = 16 * STEP_WORK;
/// An export gives up after the work of this many passes, plus [`SPARE_WORK`].
const PASSES_MAX: usize = 8;
const SPARE_WORK: usize = 256 << 20;

/// A collection of up to this many entries is read again as a whole when one changes.
const SMALL_ENTRIES: usize = 128;
const PAGE_ENTRIES: usize = 1_024;
/// The memory of a name besides its bytes.
const NAME_BYTES: usize = 128;
/// Changes wait for the end of the pass, so that a busy key is read again only once. Beyond one part in this many of
/// the memory, they are read during the pass.
const BACKLOG_PARTS: usize = 4;
/// Beyond one part in this many, the pass does not remember a collection after its last page, unless it has
/// [`HUGE_ENTRIES`]. The memory then suffices for a store of any size, and the first change has it read whole again.
const COLLECTION_PARTS: usize = 4;
const HUGE_ENTRIES: usize = 16 * PAGE_ENTRIES;

/// A name that has changed.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Changed {
    Subject(Subject<'static>),
    /// A field or member of a large collection.
    Entry(Key<'static>, Box<[u8]>),
}

impl Changed {
    fn of(subject: &Subject<'_>) -> Self {
        let owned = |text: &str| text.to_owned().into();
        Self::Subject(match subject {
            Subject::IntKey(int) => Subject::IntKey(*int),
            Subject::Key(key) => Subject::Key(key.clone().into_owned()),
            Subject::Counter(name) => Subject::Counter(owned(name)),
            Subject::Element { set, element } => Subject::Element { set: owned(set), element: owned(element) },
        })
    }

    fn bytes(&self) -> usize {
        NAME_BYTES
            + match self {
                Self::Subject(Subject::IntKey(_)) => 0,
                Self::Subject(Subject::Key(key)) => key.as_str().len(),
                Self::Subject(Subject::Counter(name)) => name.len(),
                Self::Subject(Subject::Element { set, element }) => set.len() + element.len(),
                Self::Entry(key, name) => key.as_str().len() + name.len(),
            }
    }
}

/// A large collection that has been read, or is being read.
#[derive(Debug)]
struct Collection {
    /// See [`Found::generations`].
    generations: Box<[(u64, u64)]>,
    /// See [`Record::Collection`].
    reading: u32,
}

/// Why something is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Pass,
    Change,
}

/// The unread pages of a large collection.
#[derive(Debug)]
struct Pages {
    key: Key<'static>,
    reading: u32,
    cursor: u64,
    cause: Cause,
}

/// A pass over the slots that has not ended.
#[derive(Debug, Default)]
struct Pass {
    next_slot: u32,
    /// The pass starts again when this count of the store changes.
    moved_keys: u64,
}

/// The work that an export has done.
#[derive(Debug, Default)]
struct Effort {
    total: usize,
    /// The part for the latest pass, and for the longest one.
    pass: usize,
    longest_pass: usize,
}

impl Effort {
    fn add(&mut self, work: usize, cause: Cause) {
        self.total = self.total.saturating_add(work);
        if cause == Cause::Pass {
            self.pass = self.pass.saturating_add(work);
            self.longest_pass = self.longest_pass.max(self.pass);
        }
    }

    fn is_exhausted(&self) -> bool {
        self.total > self.longest_pass.saturating_mul(PASSES_MAX).saturating_add(SPARE_WORK)
    }
}

/// What one step reads, and what it has produced.
struct Step<'a> {
    member: &'a Member<Heap>,
    time: Time,
    records: Vec<u8>,
    /// The work besides the bytes of `records`.
    overhead: usize,
}

impl Step<'_> {
    fn work(&self) -> usize {
        self.overhead + self.records.len()
    }

    fn emit(&mut self, id: &[u8], record: Record<'_>) {
        self.overhead += STRING_WORK;
        record.append_to(id, &mut self.records);
    }

    fn emit_entry(&mut self, key_id: &[u8], reading: u32, kind: Kind, (name, value): (Bytes<'_>, Bytes<'_>)) {
        let json = json::field(kind, name, value).to_string();
        self.emit(&line::entry_id(key_id, &name.to_bytes()), Record::Entry { reading, json: json.as_bytes() });
    }

    fn expiry(&self, stored_key: Value<'_>, remaining_ms: Option<u64>) -> Option<Expiry> {
        let remaining_ms = remaining_ms?;
        let ttl_ms = remaining_ms.max(written_ttl_ms(self.member, stored_key).unwrap_or(0));
        Some(Expiry { ttl_ms, at_unix_ms: self.time.unix_ms.saturating_add(remaining_ms) })
    }

    /// The line of a string; `None` for a collection.
    fn string_line(&self, database: u8, name: Bytes<'_>, stored_key: Value<'_>, info: &KeyInfo<'_>) -> Option<Vec<u8>> {
        let Content::String(value) = info.content else { return None };
        Some(line::string(database, name, value, self.expiry(stored_key, info.remaining_ms)))
    }
}

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Reader {
    pass: Option<Pass>,
    /// The values of the unnamed set that have been read. That set only grows, and at its end.
    unnamed_values: usize,
    /// By the stored form of their keys.
    collections: HashMap<Box<str>, Collection>,
    readings: u32,
    unread: VecDeque<Pages>,
    changed: BTreeSet<Changed>,

    collection_bytes: usize,
    changed_bytes: usize,
    max_bytes: usize,

    /// The events since a step has last read changes.
    recent_changes: usize,
    /// What the previous step has put first.
    last_priority: Cause,
    effort: Effort,
}

impl Reader {
    pub(super) fn new(max_bytes: usize) -> Self {
        Self {
            pass: Some(Pass::default()),
            unnamed_values: 0,
            collections: HashMap::new(),
            readings: 0,
            unread: VecDeque::new(),
            changed: BTreeSet::new(),
            collection_bytes: 0,
            changed_bytes: 0,
            max_bytes,
            recent_changes: 0,
            last_priority: Cause::Pass,
            effort: Effort::default(),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.collection_bytes + self.changed_bytes
    }

    fn check_memory(&self) -> Result<(), Abort> {
        if self.bytes() > self.max_bytes { Err(Abort::OutOfMemory) } else { Ok(()) }
    }

    pub(super) fn note_change(&mut self, entry: Value<'_>, member: &Member<Heap>) -> Result<(), Abort> {
        let Some(subject) = Subject::of(entry) else { return Ok(()) };
        self.recent_changes += 1;
        self.mark(Changed::of(&subject));

        if let Subject::Key(key) = &subject
            && self.collections.contains_key(key.as_str())
        {
            // Generations do not depend on the time.
            let found = member.keys(Now { at: Instant::ZERO, wall_us: None }).get(key);
            let reading = self.revalidate(key, found.as_ref());
            if reading.is_some()
                && let Some(name) = Key::field_of_entry(entry)
            {
                self.mark(Changed::Entry(key.clone().into_owned(), name.to_bytes().into()));
            }
        }
        self.check_memory()
    }

    fn mark(&mut self, changed: Changed) {
        let bytes = changed.bytes();
        let is_new = self.changed.insert(changed);
        if is_new {
            self.changed_bytes += bytes;
        }
    }

    /// Returns the reading of a large collection that still has the generations that were read. If it has others, or
    /// none, the reading is void, and the key becomes pending.
    fn revalidate(&mut self, key: &Key<'_>, found: Option<&Found<'_, '_, Heap>>) -> Option<u32> {
        let collection = self.collections.get(key.as_str())?;
        if found.is_some_and(|found| found.generations().eq(collection.generations.iter().copied())) {
            return Some(collection.reading);
        }

        self.remove_collection(key);
        self.mark(Changed::of(&Subject::Key(key.clone())));
        None
    }

    fn remove_collection(&mut self, key: &Key<'_>) {
        self.collections.remove(key.as_str());
        self.collection_bytes -= NAME_BYTES + key.as_str().len();
    }

    pub(super) fn step(&mut self, member: &Member<Heap>, time: Time) -> Result<Chunk, Abort> {
        self.restart_pass_if_keys_moved(member);

        // A backlog gets every second step, so that the pass ends however busy the writers are.
        let has_backlog = self.changed_bytes > self.max_bytes / BACKLOG_PARTS;
        let priority = if has_backlog && self.last_priority == Cause::Pass { Cause::Change } else { Cause::Pass };
        self.last_priority = priority;

        let mut allowed_work = STEP_WORK;
        if priority == Cause::Change || self.pass.is_none() {
            let changes = std::mem::take(&mut self.recent_changes);
            allowed_work = changes.saturating_mul(CHANGE_WORK).saturating_add(STEP_WORK).min(STEP_WORK_MAX);
        }

        let mut step = Step { member, time, records: Vec::new(), overhead: 0 };
        while !self.is_up_to_date(member) && step.work() < allowed_work && step.records.len() < STEP_BYTES {
            let work_before = step.work();
            let cause = self.read_next(priority, &mut step);
            self.effort.add(step.work() - work_before, cause);
        }

        let is_last = self.is_up_to_date(member);
        if is_last {
            let counter = CounterInfo { total: member.store().counter.value(), window: None };
            step.emit(&line::UNNAMED_COUNTER_ID, Record::Line(&line::counter(None, counter, time.unix_ms)));
        } else if self.effort.is_exhausted() {
            return Err(Abort::Outpaced);
        }
        self.check_memory()?;
        Ok(Chunk { records: step.records, is_last })
    }

    /// A compaction may have moved a key to a slot that the pass has left behind.
    fn restart_pass_if_keys_moved(&mut self, member: &Member<Heap>) {
        let moved_keys = member.store().map.moved_keys();
        if let Some(pass) = self.pass.as_mut().filter(|pass| pass.moved_keys != moved_keys) {
            *pass = Pass { next_slot: 0, moved_keys };
            self.effort.pass = 0;
        }
    }

    fn is_up_to_date(&self, member: &Member<Heap>) -> bool {
        self.pass.is_none()
            && self.unread.is_empty()
            && self.changed.is_empty()
            && self.unnamed_values >= member.store().set.len()
    }

    /// Reads one pending name, page or slot.
    fn read_next(&mut self, priority: Cause, step: &mut Step<'_>) -> Cause {
        if priority == Cause::Change && !self.changed.is_empty() {
            self.read_change(step);
            return Cause::Change;
        }

        if let Some(pages) = self.unread.pop_front() {
            let cause = pages.cause;
            self.read_page(pages, step);
            cause
        } else if self.unnamed_values < step.member.store().set.len() {
            self.read_unnamed_value(step);
            Cause::Pass
        } else if self.pass.is_some() {
            self.read_slot(step);
            Cause::Pass
        } else {
            self.read_change(step);
            Cause::Change
        }
    }

    fn read_unnamed_value(&mut self, step: &mut Step<'_>) {
        if let Some(value) = step.member.store().set.values_from(self.unnamed_values).next() {
            step.emit(&line::unnamed_value_id(self.unnamed_values), Record::Line(&line::element(None, value)));
        }
        self.unnamed_values += 1;
    }

    fn read_slot(&mut self, step: &mut Step<'_>) {
        let Some(pass) = self.pass.as_mut().filter(|pass| pass.next_slot < slot_count(step.member)) else {
            self.pass = None;
            return;
        };
        let slot = pass.next_slot;
        pass.next_slot += 1;

        step.overhead += SLOT_WORK;
        if let Some(subject) = Subject::in_slot(step.member, step.time.now, slot) {
            self.read_subject(&subject, Cause::Pass, step);
        }
    }

    fn read_change(&mut self, step: &mut Step<'_>) {
        let Some(changed) = self.changed.pop_first() else { return };
        self.changed_bytes -= changed.bytes();
        match changed {
            Changed::Subject(subject) => self.read_subject(&subject, Cause::Change, step),
            Changed::Entry(key, name) => self.read_entry(&key, &name, step),
        }
    }

    fn read_subject(&mut self, subject: &Subject<'_>, cause: Cause, step: &mut Step<'_>) {
        let member = step.member;
        let Time { now, unix_ms } = step.time;
        let json = match subject {
            Subject::IntKey(int) => KeyInfo::of_int(member, now, *int)
                .and_then(|info| step.string_line(0, Bytes::Integer(*int), Value::Int(*int), &info)),
            Subject::Key(key) => {
                let info = KeyInfo::of(member, now, key);
                if let Some(KeyInfo { content: Content::Collection(found), .. }) = &info {
                    return self.read_collection(key, found, cause, step);
                }
                info.and_then(|info| step.string_line(key.database(), key.name(), Value::Text(key.as_str()), &info))
            }
            Subject::Counter(name) => {
                CounterInfo::of(member, now, name).map(|info| line::counter(Some(name), info, unix_ms))
            }
            Subject::Element { set, element } => {
                member.set_contains(set, element).then(|| line::element(Some(set), Value::Text(element)))
            }
        };
        step.emit(&line::id(subject), json.as_deref().map_or(Record::Deleted, Record::Line));
    }

    /// Reads a small collection whole. Of a large one it reads the deadline, and starts a reading unless one is valid.
    fn read_collection(&mut self, key: &Key<'_>, found: &Found<'_, '_, Heap>, cause: Cause, step: &mut Step<'_>) {
        let id = line::key_id(key);
        let kind = found.kind();
        let expiry = step.expiry(Value::Text(key.as_str()), found.remaining_ms());

        let valid_reading = self.revalidate(key, Some(found));
        if valid_reading.is_none()
            && found.len_at_most() <= SMALL_ENTRIES
            && let (mut entries, 0) = found.scan(0, PAGE_ENTRIES)
        {
            entries.sort_by_cached_key(|(name, _)| name.to_bytes());
            let entries: Vec<_> = entries.into_iter().map(|(name, value)| json::field(kind, name, value)).collect();
            step.overhead += entries.len() * STRING_WORK;
            return step.emit(&id, Record::Line(&line::collection(kind, key, Some(&entries), expiry)));
        }

        let reading = valid_reading.unwrap_or_else(|| self.start_reading(key, found, cause));
        step.emit(&id, Record::Collection { reading, json: &line::collection(kind, key, None, expiry) });
    }

    fn start_reading(&mut self, key: &Key<'_>, found: &Found<'_, '_, Heap>, cause: Cause) -> u32 {
        self.readings += 1;
        let reading = self.readings;

        self.collections
            .insert(key.as_str().into(), Collection { generations: found.generations().collect(), reading });
        self.collection_bytes += NAME_BYTES + key.as_str().len();
        self.unread.push_back(Pages { key: key.clone().into_owned(), reading, cursor: 0, cause });
        reading
    }

    fn read_page(&mut self, pages: Pages, step: &mut Step<'_>) {
        step.overhead += SLOT_WORK;
        let Pages { key, reading, cursor, .. } = &pages;
        let found = step.member.keys(step.time.now).get(key);
        let valid_reading = self.revalidate(key, found.as_ref());
        let Some(found) = found.filter(|_| valid_reading == Some(*reading)) else { return };

        let key_id = line::key_id(key);
        let (entries, cursor) = found.scan(*cursor, PAGE_ENTRIES);
        for entry in entries {
            step.emit_entry(&key_id, *reading, found.kind(), entry);
        }
        if cursor != 0 {
            return self.unread.push_front(Pages { cursor, ..pages });
        }

        // A collection that has changed may keep changing, and would then never be read to its end.
        let is_expendable = pages.cause == Cause::Pass && found.len_at_most() < HUGE_ENTRIES;
        if is_expendable && self.collection_bytes > self.max_bytes / COLLECTION_PARTS {
            self.remove_collection(key);
        }
    }

    fn read_entry(&mut self, key: &Key<'_>, name: &[u8], step: &mut Step<'_>) {
        step.overhead += SLOT_WORK;
        let found = step.member.keys(step.time.now).get(key);
        let valid_reading = self.revalidate(key, found.as_ref());
        let Some((found, reading)) = found.zip(valid_reading) else {
            // Only a reading of the whole key can show the change.
            return self.mark(Changed::of(&Subject::Key(key.clone())));
        };

        let key_id = line::key_id(key);
        match (found.field(name), str::from_utf8(name)) {
            (None, _) => step.emit(&line::entry_id(&key_id, name), Record::Deleted),
            (Some(value), Ok(text)) => step.emit_entry(&key_id, reading, found.kind(), (Bytes::Text(text), value)),
            (Some(value), Err(_)) => {
                let encoded = BASE64_STANDARD.encode(name);
                step.emit_entry(&key_id, reading, found.kind(), (Bytes::Base64(&encoded), value));
            }
        }
    }
}
