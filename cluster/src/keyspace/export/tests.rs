//! Exports a lone core that is written between the steps, and compares the result with the store at the last step.

use std::collections::BTreeMap;

use proptest::prelude::*;
use rumormill_core::storage::{Limits, Storage as _};
use rumormill_core::typed::{Key, Kind, Transaction};
use rumormill_core::{Call, Config, Instant, Node, Operation, Options, ServiceApi as _};
use serde_json::{Value as Json, json};
use tokio::sync::broadcast;

use super::record::{Frame, Record};
use super::*;
use crate::clock::Clock;
use crate::keyspace::{Index, Keyspace};
use rumormill_core::Protocol;

/// The core's queue overflows beyond this many events.
const EVENTS: usize = 4_096;
const MEMORY: usize = 64 << 20;
/// A collection of this size takes several pages, and a store with this many keys several steps.
const MANY: usize = 1_500;
const START_US: u64 = 1 << 50;

/// A lone core, and the keyspace that follows its events.
struct Fixture {
    node: Node<Heap>,
    keyspace: Keyspace,
    elapsed_us: u64,
}

/// The last record of each id.
#[derive(Default)]
struct Received(BTreeMap<Vec<u8>, Vec<u8>>);

impl Received {
    fn add(&mut self, mut records: &[u8]) {
        while let Some(Frame { id, value }) = Frame::take(&mut records) {
            self.0.insert(id.into(), value.into());
        }
    }

    /// The lines, without `ttl`, which depends on when a key was read.
    fn lines(&self) -> Vec<Json> {
        let parse = |json| serde_json::from_slice::<Json>(json).unwrap();
        let mut lines = Vec::new();
        let mut current_reading = None;
        for value in self.0.values() {
            match Record::decode(value).unwrap() {
                Record::Line(json) => lines.push(parse(json)),
                Record::Collection { reading, json } => {
                    current_reading = Some(reading);
                    lines.push(parse(json));
                    lines.last_mut().unwrap()["entries"] = json!([]);
                }
                Record::Entry { reading, json } if current_reading == Some(reading) => {
                    lines.last_mut().unwrap()["entries"].as_array_mut().unwrap().push(parse(json));
                }
                _ => {}
            }
        }

        for line in &mut lines {
            line.as_object_mut().unwrap().remove("ttl");
        }
        lines
    }
}

impl Fixture {
    fn new() -> Self {
        Self::with_capacity(1 << 16)
    }

    fn with_capacity(keys: usize) -> Self {
        let mut options = Options::new(Config { events: true, ..Config::default() });
        options.limits = Some(Limits { events: EVENTS, keys, values: 256, store_text_bytes: MEMORY, ..Heap::LIMITS });
        options.raw_events = true;
        options.large_entries = true;
        options.huge_values = true;
        options.protocol = Protocol::Keyspace;

        let clock = Clock::simulated(START_US);
        let mut node = Node::<Heap>::with_options(options).unwrap();
        node.join("n1", ["n1"], Now { at: Instant::ZERO, wall_us: Some(START_US) }).unwrap().report_all_deletions();

        let index = Arc::new(Index::new(false, clock));
        let keyspace = Keyspace::new(index, broadcast::Sender::new(1), node.member().unwrap(), clock);
        Self { node, keyspace, elapsed_us: 0 }
    }

    fn now(&self) -> Now {
        Now { at: Instant::from_micros(self.elapsed_us), wall_us: Some(START_US + self.elapsed_us) }
    }

    fn apply_events(&mut self) {
        self.keyspace.apply_events(&mut self.node, |_, _, _| {});
    }

    fn advance_ms(&mut self, ms: u64) {
        self.elapsed_us += ms * 1_000;
        let now = self.now();
        self.node.handle_timeout(now);
        while self.node.poll_transmit(now, &mut Vec::new()).unwrap().is_some() {}
        self.apply_events();
    }

    fn transact(&mut self, body: impl FnOnce(&mut Transaction<'_, Heap>)) {
        let now = self.now();
        let ((), receipt) = self.node.member_mut().unwrap().transact(now, body);
        receipt.unwrap();
        self.apply_events();
    }

    fn execute(&mut self, operation: Operation<'_>) {
        let now = self.now();
        self.node.member_mut().unwrap().execute(now, operation).unwrap();
        self.apply_events();
    }

    fn call(&mut self, call: Call<'_>) {
        let now = self.now();
        self.node.member_mut().unwrap().call(now, call).unwrap();
        self.apply_events();
    }

    /// Writes the strings `key0` to `keyN`.
    fn set_strings(&mut self, count: usize, value: &[u8]) {
        self.transact(|keys| {
            for number in 0..count {
                keys.set(&Key::new(0, format!("key{number}").as_bytes()), value, None);
            }
        });
    }

    fn start(&mut self, max_bytes: usize) -> Ticket {
        self.keyspace.changelog().exports.start(max_bytes).unwrap()
    }

    fn step(&mut self, ticket: &Ticket) -> Result<Chunk, Abort> {
        let time = Time { now: self.now(), unix_ms: (START_US + self.elapsed_us) / 1_000 };
        self.keyspace.changelog().exports.step(ticket, self.node.member().unwrap(), time)
    }

    /// Runs an export, and `between` after each step but the last.
    fn export_while(&mut self, max_bytes: usize, mut between: impl FnMut(&mut Self)) -> Result<Vec<Json>, Abort> {
        let ticket = self.start(max_bytes);
        let mut received = Received::default();
        loop {
            let chunk = self.step(&ticket)?;
            received.add(&chunk.records);
            if chunk.is_last {
                return Ok(received.lines());
            }
            between(self);
        }
    }

    fn export(&mut self) -> Vec<Json> {
        self.export_while(MEMORY, |_| ()).unwrap()
    }

    #[track_caller]
    fn assert_is_current(&mut self, lines: &[Json]) {
        let current = self.export();
        let difference = lines.iter().zip(&current).find(|(line, expected)| line != expected);
        if let Some((line, expected)) = difference {
            panic!("exported {:.300}, but the store has {:.300}", line.to_string(), expected.to_string());
        }
        assert_eq!(lines.len(), current.len());
    }
}

/// Makes a key a large collection. Its entries are named by the numbers from `first` on.
fn fill(keys: &mut Transaction<'_, Heap>, key: &Key<'_>, kind: Kind, first: usize) {
    let names: Vec<_> = (first..first + MANY).map(|number| number.to_string()).collect();
    let score = 1.5_f64.to_le_bytes();
    let value = match kind {
        Kind::SortedSet => &score[..],
        Kind::Set => b"",
        _ => b"old",
    };

    keys.delete(key);
    let entries = names.iter().map(|name| (name.as_bytes(), value));
    let draft = keys.write_draft(key, (kind, None), entries).unwrap().unwrap();
    keys.publish_draft(key, draft, None);
}

/// A write to one of [`KEYS`]. A write to a key of another type changes nothing.
#[derive(Clone, Copy, Debug)]
enum Write {
    SetString,
    Increment,
    SetField,
    IncrementField,
    RemoveEntry(Kind),
    Replace(Kind),
    Delete,
    ExpireSoon,
    ExpireLater,
    Persist,
    PutIntKey,
    DeleteIntKey,
    AddToCounter,
    AddToWindow,
    DeleteCounter,
    AddElement,
    DeleteSet,
    AddToUnnamedCounter,
    AddToUnnamedSet,
}

const WRITES: [Write; 24] = [
    Write::SetString,
    Write::Increment,
    Write::SetField,
    Write::SetField,
    Write::IncrementField,
    Write::RemoveEntry(Kind::Hash),
    Write::RemoveEntry(Kind::Set),
    Write::RemoveEntry(Kind::SortedSet),
    Write::Replace(Kind::Hash),
    Write::Replace(Kind::Set),
    Write::Replace(Kind::SortedSet),
    Write::Delete,
    Write::ExpireSoon,
    Write::ExpireLater,
    Write::Persist,
    Write::PutIntKey,
    Write::DeleteIntKey,
    Write::AddToCounter,
    Write::AddToWindow,
    Write::DeleteCounter,
    Write::AddElement,
    Write::DeleteSet,
    Write::AddToUnnamedCounter,
    Write::AddToUnnamedSet,
];

/// Databases and names. The first three start as large collections, and the fourth as a string.
const KEYS: [(u8, &[u8]); 5] = [(0, b"hash"), (15, b"\xff\0"), (1, b"zset"), (0, b"key7"), (0, b"")];
const FIELDS: [&[u8]; 5] = [b"0", b"1499", b"new", b"", b"\xff"];
const STEP_MS: u64 = 10;

fn key(at: usize) -> Key<'static> {
    let (database, name) = KEYS[at];
    Key::new(database, name)
}

fn write(fixture: &mut Fixture, write: Write, key_at: usize, field_at: usize) {
    let key = &key(key_at);
    let field = FIELDS[field_at];
    let name = &key_at.to_string();
    let int_key = Value::Int(key_at as i64);
    let expire_in = |keys: &mut Transaction<'_, Heap>, ms: u64| _ = keys.set_deadline(key, Some(keys.now_ms() + ms));

    match write {
        Write::SetString => fixture.transact(|keys| keys.set(key, field, None)),
        Write::Increment => fixture.transact(|keys| _ = keys.increment(key, 2)),
        Write::SetField => fixture.transact(|keys| _ = keys.set_fields(key, [(field, &b"5"[..])])),
        Write::IncrementField => fixture.transact(|keys| _ = keys.increment_field(key, field, 2)),
        Write::RemoveEntry(kind) => fixture.transact(|keys| _ = keys.remove(key, kind, [field])),
        Write::Replace(kind) => fixture.transact(|keys| fill(keys, key, kind, field_at)),
        Write::Delete => fixture.transact(|keys| _ = keys.delete(key)),
        Write::ExpireSoon => fixture.transact(|keys| expire_in(keys, STEP_MS + 1)),
        Write::ExpireLater => fixture.transact(|keys| expire_in(keys, 1_000_000)),
        Write::Persist => fixture.transact(|keys| _ = keys.set_deadline(key, None)),
        Write::PutIntKey => fixture.execute(Operation::Put { key: int_key, value: Value::Text(name), ttl_ms: None }),
        Write::DeleteIntKey => fixture.execute(Operation::Delete { key: int_key }),
        Write::AddToCounter => fixture.execute(Operation::CounterAdd { name, delta: 1 }),
        Write::AddToWindow => fixture.execute(Operation::CounterAddWithTtl { name, delta: 1, ttl_ms: 2 * STEP_MS + 1 }),
        Write::DeleteCounter => fixture.execute(Operation::CounterDelete { name }),
        Write::AddElement => fixture.execute(Operation::SetAdd { set: name, element: &field_at.to_string() }),
        Write::DeleteSet => fixture.execute(Operation::SetDelete { set: name }),
        Write::AddToUnnamedCounter => fixture.call(Call::Add(1)),
        Write::AddToUnnamedSet => fixture.call(Call::Broadcast(Value::Int(field_at as i64))),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(if std::env::var_os("RUMORMILL_FULL").is_some() { 200 } else { 12 }))]

    #[test]
    fn an_export_is_the_state_at_its_last_step(
        rounds in prop::collection::vec(
            prop::collection::vec((prop::sample::select(&WRITES[..]), 0..KEYS.len(), 0..FIELDS.len()), 4),
            16,
        ),
    ) {
        let mut fixture = Fixture::new();
        for (at, kind) in [Kind::Hash, Kind::Set, Kind::SortedSet].into_iter().enumerate() {
            fixture.transact(|keys| fill(keys, &key(at), kind, 0));
        }
        fixture.set_strings(MANY, b"old");

        let mut rounds = rounds.into_iter();
        let lines = fixture.export_while(MEMORY, |fixture| {
            for (kind, key_at, field_at) in rounds.next().unwrap_or_default() {
                write(fixture, kind, key_at, field_at);
            }
            fixture.advance_ms(STEP_MS);
        });

        fixture.assert_is_current(&lines.unwrap());
    }
}

#[test]
fn a_large_collection_that_is_written_and_renewed_between_all_steps_is_read_once() {
    let mut fixture = Fixture::new();
    let hash = key(0);
    fixture.transact(|keys| fill(keys, &hash, Kind::Hash, 0));
    fixture.set_strings(2 * MANY, b"old");
    let mut idle_steps = 0;
    fixture.export_while(MEMORY, |_| idle_steps += 1).unwrap();

    let mut steps = 0;
    let lines = fixture.export_while(MEMORY, |fixture| {
        steps += 1;
        fixture.transact(|keys| {
            keys.set_fields(&hash, [(steps.to_string().as_bytes(), &b"new"[..])]).unwrap();
            keys.set_deadline(&hash, Some(keys.now_ms() + 1_000 * steps));
        });
    });

    let lines = lines.unwrap();
    fixture.assert_is_current(&lines);
    let entries = lines[1]["entries"].as_array().unwrap();
    assert_eq!(entries.iter().filter(|entry| entry["value"] == "new").count() as u64, steps);
    // The changes may need a step of their own.
    assert!(steps <= idle_steps + 1, "{steps} steps, and {idle_steps} without writes");
}

#[test]
fn a_collection_that_a_draft_replaces_keeps_none_of_its_entries() {
    let mut fixture = Fixture::new();
    let hash = key(0);
    fixture.transact(|keys| fill(keys, &hash, Kind::Hash, 0));
    fixture.set_strings(2 * MANY, b"old");
    // The draft's entries are older than the export, so no event will name them.
    let names: Vec<_> = (0..MANY).map(|number| format!("draft{number}")).collect();
    let mut draft = None;
    fixture.transact(|keys| {
        let entries = names.iter().map(|name| (name.as_bytes(), &b"new"[..]));
        draft = keys.write_draft(&hash, (Kind::Hash, None), entries).unwrap();
    });

    let lines = fixture.export_while(MEMORY, |fixture| {
        if let Some(draft) = draft.take() {
            fixture.transact(|keys| keys.publish_draft(&hash, draft, None));
        }
    });

    let lines = lines.unwrap();
    let entries = lines[1]["entries"].as_array().unwrap();
    assert_eq!(entries.len(), MANY);
    assert!(entries.iter().all(|entry| entry["value"] == "new"));
}

#[test]
fn changes_are_read_during_the_pass_if_their_names_would_exceed_the_memory() {
    const KEYS_PER_STEP: usize = 200;
    // One export has memory for the names of fewer than 1,000 keys.
    const LITTLE_MEMORY: usize = EXPORTS_MAX * 128_000;
    let mut fixture = Fixture::new();
    fixture.set_strings(8 * MANY, b"old");

    let mut written = 0;
    let lines = fixture.export_while(LITTLE_MEMORY, |fixture| {
        fixture.transact(|keys| {
            for number in written..written + KEYS_PER_STEP {
                keys.set(&Key::new(0, format!("key{number}").as_bytes()), b"new", None);
            }
        });
        written += KEYS_PER_STEP;
    });

    assert!(written > 1_000, "{written}");
    fixture.assert_is_current(&lines.unwrap());

    // The same memory is too little for the names of one large transaction.
    let aborted = fixture.export_while(LITTLE_MEMORY, |fixture| fixture.set_strings(MANY, b"new"));
    assert_eq!(aborted, Err(Abort::OutOfMemory));
}

#[test]
fn more_large_collections_than_the_memory_can_name_are_exported_with_their_changes() {
    const COLLECTIONS: usize = 100;
    // One export has memory for the names of fewer than 50 keys.
    const LITTLE_MEMORY: usize = EXPORTS_MAX * 6_400;
    let mut fixture = Fixture::new();
    let fields: Vec<_> = (0..130).map(|number| number.to_string()).collect();
    let set_fields = |fixture: &mut Fixture, number: usize, fields: &[String], value: &[u8]| {
        let name = number.to_string();
        let pairs: Vec<_> = fields.iter().map(|field| (field.as_bytes(), value)).collect();
        fixture.transact(|keys| _ = keys.set_fields(&Key::new(0, name.as_bytes()), pairs).unwrap());
    };
    for number in 0..COLLECTIONS {
        set_fields(&mut fixture, number, &fields, b"old");
    }

    let mut numbers = (0..COLLECTIONS).step_by(7);
    let lines = fixture.export_while(LITTLE_MEMORY, |fixture| {
        if let Some(number) = numbers.next() {
            set_fields(fixture, number, &fields[..2], b"new");
        }
    });

    fixture.assert_is_current(&lines.unwrap());
}

#[test]
fn a_key_that_a_compaction_moves_behind_the_pass_is_exported() {
    // The store keeps tombstones in a share of its capacity, and purges the others.
    const DELETED: usize = 1_200;
    let mut fixture = Fixture::with_capacity(4_096);
    fixture.set_strings(2 * MANY, b"old");
    fixture.transact(|keys| {
        for number in 0..DELETED {
            keys.delete(&Key::new(0, format!("key{number}").as_bytes()));
        }
    });
    while fixture.node.member().unwrap().store().map.free_slots() == 0 {
        assert!(fixture.elapsed_us < 3_600_000_000, "no slot is free after an hour");
        fixture.advance_ms(100);
    }

    let lines = fixture.export_while(MEMORY, |fixture| _ = fixture.node.member_mut().unwrap().compact_slots(MANY));

    assert!(fixture.node.member().unwrap().store().map.moved_keys() > 0);
    // One line is the unnamed counter.
    assert_eq!(lines.unwrap().len(), 1 + 2 * MANY - DELETED);
}

#[test]
fn an_export_follows_commits_that_would_overflow_the_usual_queue() {
    let mut fixture = Fixture::new();
    fixture.set_strings(MANY, b"old");
    let mut values = [b"first", b"other"].into_iter();

    let lines = fixture.export_while(MEMORY, |fixture| {
        fixture.apply_events();
        if let Some(value) = values.next() {
            fixture.set_strings(2 * EVENTS, value);
        }
    });

    assert_eq!(values.len(), 0);
    fixture.assert_is_current(&lines.unwrap());
}

#[test]
fn an_export_is_aborted_if_it_misses_changes() {
    let mut fixture = Fixture::new();
    fixture.set_strings(MANY, b"old");

    // The queue only grows once the events have been applied again.
    let overflowed = fixture.export_while(MEMORY, |fixture| fixture.set_strings(EVENTS + 1, b"new"));
    assert_eq!(overflowed, Err(Abort::MissedChanges));

    let replaced = fixture.export_while(MEMORY, |fixture| *fixture = Fixture::new());
    assert_eq!(replaced, Err(Abort::MissedChanges));
}

#[test]
#[ignore = "slow; the gate runs it"]
fn an_export_that_never_catches_up_ends() {
    let mut fixture = Fixture::new();
    // A step reads one of these values.
    let value = vec![b'v'; 2 << 20];
    fixture.set_strings(2, &value);

    let outpaced = fixture.export_while(MEMORY, |fixture| fixture.set_strings(2, &value));

    assert_eq!(outpaced, Err(Abort::Outpaced));
}

#[test]
fn an_abandoned_export_makes_way_for_another() {
    let mut fixture = Fixture::new();
    let mut tickets: Vec<_> = (0..EXPORTS_MAX).map(|_| fixture.start(MEMORY)).collect();
    assert!(fixture.keyspace.changelog().exports.start(MEMORY).is_none());

    tickets.pop();
    assert!(fixture.keyspace.changelog().exports.start(MEMORY).is_some());

    tickets.clear();
    fixture.keyspace.release_if_idle();
    assert!(!fixture.keyspace.is_observed());
}
