//! Compares the index, the lists and the census with the store.

use std::collections::BTreeSet;

use proptest::prelude::*;
use rumormill_core::storage::{Limits, Storage as _};
use rumormill_core::typed::{Found, Key, Kind};
use rumormill_core::{Config, Operation, Options};

use super::*;

const WINDOW_BYTES: usize = 200_000;
/// Some keys expire within a run of the property test, whose steps take 2 ms.
const TTL_MS: u64 = 30;
/// Its text is also one of [`NAMES`].
const INT_KEY: i64 = 5;
const NAMES: [&str; 7] = ["a", "a/", "a/1", "a/\0", "5", "é", "\u{fdd0}a/"];

/// Which node the keyspace belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Host {
    /// Its index stores the values.
    Library,
    Service,
}

/// A write that takes one of [`NAMES`].
#[derive(Clone, Copy, Debug)]
enum Write {
    Plain(PlainWrite),
    Typed(TypedWrite),
}

/// A write through [`Member::execute`].
#[derive(Clone, Copy, Debug)]
enum PlainWrite {
    PutIntKey,
    PutWithTtl,
    DeleteIntKey,
    AddToCounter,
    AddToCounterWithTtl,
    DeleteCounter,
    /// The name is that of the set.
    AddToSet,
    /// The name is that of an element of the set `a`.
    AddElement,
    DeleteSet,
}

/// A write through [`Member::transact`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TypedWrite {
    SetInDatabase1,
    Set,
    Increment,
    SetFields,
    RemoveFields,
    SetDeadline,
    Delete,
}

const WRITES: [Write; 16] = [
    Write::Plain(PlainWrite::PutIntKey),
    Write::Plain(PlainWrite::PutWithTtl),
    Write::Plain(PlainWrite::DeleteIntKey),
    Write::Plain(PlainWrite::AddToCounter),
    Write::Plain(PlainWrite::AddToCounterWithTtl),
    Write::Plain(PlainWrite::DeleteCounter),
    Write::Plain(PlainWrite::AddToSet),
    Write::Plain(PlainWrite::AddElement),
    Write::Plain(PlainWrite::DeleteSet),
    Write::Typed(TypedWrite::SetInDatabase1),
    Write::Typed(TypedWrite::Set),
    Write::Typed(TypedWrite::Increment),
    Write::Typed(TypedWrite::SetFields),
    Write::Typed(TypedWrite::RemoveFields),
    Write::Typed(TypedWrite::SetDeadline),
    Write::Typed(TypedWrite::Delete),
];

/// The names in each list.
#[derive(Debug, Default, PartialEq, Eq)]
struct Listed {
    /// By database.
    keys: [BTreeSet<Name>; 2],
    counters: BTreeSet<Name>,
    sets: BTreeSet<Name>,
}

/// A list that was built.
struct Built {
    names: BTreeSet<Name>,
    steps: usize,
}

/// The number of elements that a named set has in the store.
fn set_len(member: &Member<Heap>, set: &str) -> usize {
    NAMES.iter().chain(&["e"]).filter(|element| member.set_contains(set, element)).count()
}

/// A lone core, and the keyspace that follows its events.
struct Fixture {
    node: Node<Heap>,
    keyspace: Keyspace,
    index: Arc<Index>,
    clock: Clock,
}

impl Fixture {
    /// The core's queue overflows beyond `events` events.
    fn new(events: usize, host: Host) -> Self {
        let mut options = Options::new(Config { events: true, ..Config::default() });
        options.limits = Some(Limits { events, keys: 16_384, values: 16, ..Heap::LIMITS });
        options.raw_events = true;
        options.protocol = rumormill_core::Protocol::Keyspace;

        let clock = Clock::simulated(1 << 50);
        let mut node = Node::<Heap>::with_options(options).unwrap();
        node.join("n1", ["n1"], clock.now()).unwrap().report_all_deletions();

        let index = Arc::new(Index::new(host == Host::Library, clock));
        let keyspace = Keyspace::new(Arc::clone(&index), broadcast::Sender::new(1), node.member().unwrap(), clock);
        Self { node, keyspace, index, clock }
    }

    fn execute(&mut self, operation: Operation<'_>) {
        self.node.member_mut().unwrap().execute(self.clock.now(), operation).unwrap();
    }

    fn write_plain(&mut self, write: PlainWrite, name: &str) {
        // Only typed keys may have a reserved name.
        let name = name.trim_start_matches(RESERVED);
        let value = Value::Text("v");
        self.execute(match write {
            PlainWrite::PutIntKey => Operation::Put { key: Value::Int(INT_KEY), value, ttl_ms: None },
            PlainWrite::PutWithTtl => Operation::Put { key: Value::Text(name), value, ttl_ms: Some(TTL_MS) },
            PlainWrite::DeleteIntKey => Operation::Delete { key: Value::Int(INT_KEY) },
            PlainWrite::AddToCounter => Operation::CounterAdd { name, delta: 1 },
            PlainWrite::AddToCounterWithTtl => Operation::CounterAddWithTtl { name, delta: 1, ttl_ms: TTL_MS },
            PlainWrite::DeleteCounter => Operation::CounterDelete { name },
            PlainWrite::AddToSet => Operation::SetAdd { set: name, element: "e" },
            PlainWrite::AddElement => Operation::SetAdd { set: "a", element: name },
            PlainWrite::DeleteSet => Operation::SetDelete { set: name },
        });
    }

    /// A write to a key of another type changes nothing.
    fn write_typed(&mut self, write: TypedWrite, name: &str) {
        let database = u8::from(write == TypedWrite::SetInDatabase1);
        let key = Key::new(database, name.as_bytes());
        let (_, receipt) = self.node.member_mut().unwrap().transact(self.clock.now(), |keys| match write {
            TypedWrite::SetInDatabase1 | TypedWrite::Set => keys.set(&key, b"\xff", None),
            TypedWrite::Increment => _ = keys.increment(&key, 2),
            TypedWrite::SetFields => _ = keys.set_fields(&key, [(&b"f"[..], &b"v"[..]), (b"\xff", b"")]),
            TypedWrite::RemoveFields => _ = keys.remove(&key, Kind::Hash, [&b"f"[..], b"\xff"]),
            TypedWrite::SetDeadline => _ = keys.set_deadline(&key, Some(keys.now_ms() + TTL_MS)),
            TypedWrite::Delete => _ = keys.delete(&key),
        });
        assert!(receipt.is_ok(), "{receipt:?}");
    }

    /// Returns whether events were missed.
    fn apply_events(&mut self) -> bool {
        self.keyspace.apply_events(&mut self.node, |_, _, _| {})
    }

    fn list(&mut self, list: &List) -> Built {
        let mut steps = 0;
        loop {
            if let Some(listing) = self.keyspace.lists().prepare(list, self.node.member().unwrap(), self.clock.now()) {
                let mut names = BTreeSet::new();
                listing.visit(list, "", &Name::default(), |name| names.insert(name));
                assert_eq!(listing.count(list, ""), names.len());
                return Built { names, steps };
            }
            steps += 1;
        }
    }

    /// The fields of the key `a`. `between` runs after each step.
    fn fields(&mut self, mut between: impl FnMut(&mut Self)) -> Vec<Name> {
        let key = Key::new(0, b"a");
        let mut names = Vec::new();
        let mut next = Some(Name::default());
        while let Some((from, found)) = next.zip(self.node.member().unwrap().keys(self.clock.now()).get(&key)) {
            next = self.keyspace.lists().fields.visit((&key, &found), from, WINDOW_BYTES, |name| {
                names.push(name);
                true
            });
            between(self);
        }
        names
    }

    /// What the lists and the census have to report, from lookups in the store.
    fn stored(&self) -> (Listed, Sizes) {
        let member = self.node.member().unwrap();
        let mut listed = Listed::default();
        if member.store().map.get(Value::Int(INT_KEY)).is_some() {
            listed.keys[0].insert(Name::of_int(INT_KEY));
        }

        let mut expiring = 0;
        for name in NAMES {
            for (database, names) in (0..).zip(&mut listed.keys) {
                if let Some(found) = member.keys(self.clock.now()).get(&Key::new(database, name.as_bytes())) {
                    names.insert(name.into());
                    expiring += usize::from(found.deadline_ms().is_some());
                }
            }
            if member.counter(name).is_some() {
                listed.counters.insert(name.into());
            }
            if set_len(member, name) > 0 {
                listed.sets.insert(name.into());
            }
        }

        let sizes = Sizes { counters: listed.counters.len(), sets: listed.sets.len(), expiring };
        (listed, sizes)
    }

    /// The library's index has the counters, the sets, and the keys of maps, whose names have a slash.
    fn assert_index_matches_store(&self, name: &str) {
        let member = self.node.member().unwrap();
        let key = Key::new(0, name.as_bytes());
        let found = member.keys(self.clock.now()).get(&key).filter(|_| name.starts_with("a/"));
        let found = found.as_ref();

        let value = found.map(|found| found.string().map_or(Cached::Collection(found.kind()), Cached::of_string));
        assert_eq!(self.index.get(name), value);
        assert_eq!(self.index.ttl(name), found.and_then(Found::remaining_ms).map(Duration::from_millis));
        assert_eq!(self.index.counter(name), member.counter(name));
        assert_eq!(self.index.set_len(name), set_len(member, name));
    }

    fn assert_matches_store(&mut self) {
        let (expected, sizes) = self.stored();

        let listed = Listed {
            keys: [0, 1].map(|database| self.list(&List::Keys(database)).names),
            counters: self.list(&List::Counters).names,
            sets: self.list(&List::Sets).names,
        };
        assert_eq!(listed, expected);

        let fields = self.fields(|_| {});
        let member = self.node.member().unwrap();
        let now = self.clock.now();
        if member.keys(now).get(&Key::new(0, b"a")).is_some_and(|found| found.kind() == Kind::Hash) {
            assert_eq!(fields, [Name::from("f"), Name::of_bytes(b"\xff")]);
        }

        assert_eq!(self.keyspace.census().step(member, now), Some(sizes));

        let mut map_len = 0;
        if self.index.stores_values() {
            for name in NAMES {
                self.assert_index_matches_store(name);
            }
            map_len = expected.keys[0].iter().filter(|name| name.bytes.starts_with(b"a/")).count();
        }
        assert_eq!(self.index.map_len("a/"), map_len);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn everything_matches_the_store_even_when_events_overflow(
        steps in prop::collection::vec((0..WRITES.len(), 0..NAMES.len(), 0..4), 0..60),
        events in prop::sample::select(&[4, 256][..]),
        stores_values: bool,
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let mut fixture = Fixture::new(events, if stores_values { Host::Library } else { Host::Service });
            for (write, name, poll) in steps {
                tokio::time::advance(Duration::from_millis(2)).await;
                fixture.node.handle_timeout(fixture.clock.now());

                match WRITES[write] {
                    Write::Plain(write) => fixture.write_plain(write, NAMES[name]),
                    Write::Typed(write) => fixture.write_typed(write, NAMES[name]),
                }

                // Events pile up during three steps in four.
                if poll == 0 {
                    fixture.apply_events();
                    fixture.assert_matches_store();
                }
            }
        });
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_store_is_resynced_listed_and_counted_in_steps() {
    // A step visits 1,024 keys, so each scan takes three.
    let mut fixture = Fixture::new(16, Host::Library);
    let keys: Vec<_> = (0..3_000).map(|number| format!("a/{number}")).collect();

    for (is_deletion, len) in [(false, keys.len()), (true, 0)] {
        for key in keys.iter().map(|key| Value::Text(key)) {
            let put = Operation::Put { key, value: key, ttl_ms: Some(3_600_000) };
            fixture.execute(if is_deletion { Operation::Delete { key } } else { put });
        }

        let has_missed_events = fixture.apply_events();
        assert!(has_missed_events);
        assert_ne!(fixture.index.map_len("a/"), len);
        while let Some(due) = fixture.keyspace.resync_due() {
            tokio::time::sleep_until(due).await;
            fixture.apply_events();
        }
        assert_eq!(fixture.index.map_len("a/"), len);

        for expected in [None, None, Some(len)] {
            let sizes = fixture.keyspace.census().step(fixture.node.member().unwrap(), fixture.clock.now());
            assert_eq!(sizes.map(|sizes| sizes.expiring), expected);
        }
        assert!(!fixture.keyspace.lists.is_active(), "counting should not activate the lists");

        let Built { names, steps } = fixture.list(&List::Keys(0));
        assert_eq!(names.len(), len);
        assert_eq!(steps, 3);
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_list_is_released_and_events_are_then_discarded() {
    let mut fixture = Fixture::new(16, Host::Service);
    fixture.list(&List::Keys(0));

    tokio::time::advance(Duration::from_mins(1)).await;
    fixture.keyspace.release_if_idle();
    assert!(fixture.keyspace.is_observed());

    tokio::time::advance(Duration::from_mins(1)).await;
    fixture.keyspace.release_if_idle();
    assert!(!fixture.keyspace.is_observed());

    fixture.write_typed(TypedWrite::SetFields, "a");
    fixture.apply_events();
    assert_eq!(fixture.keyspace.key_buffer.capacity(), 0, "no key should have been copied");
}

#[tokio::test(start_paused = true)]
async fn a_watch_gets_one_event_per_transaction_and_small_hashes() {
    let mut fixture = Fixture::new(256, Host::Service);
    let mut watch = fixture.keyspace.changelog().subscribe(Filter::Prefix(List::Keys(0), String::new()), None).unwrap();

    // An event lists up to 64 fields.
    for (fields, has_entries) in [(64_u8, true), (65, false)] {
        let names: Vec<_> = (0..fields).collect();
        let member = fixture.node.member_mut().unwrap();
        let (added, receipt) = member.transact(fixture.clock.now(), |keys| {
            keys.set_fields(&Key::new(0, b"h"), names.chunks(1).map(|name| (name, name)))
        });
        assert!(added.is_ok() && receipt.is_ok());

        let has_missed_events = fixture.apply_events();
        assert!(!has_missed_events);

        let change = watch.changes.try_recv().unwrap().upgrade().unwrap();
        assert_eq!(change.value["count"], fields);
        assert_eq!(change.value["entries"].is_array(), has_entries);
        assert!(watch.changes.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn fields_are_listed_in_bounded_memory_while_events_keep_overflowing() {
    let events = 4;
    let mut fixture = Fixture::new(events, Host::Service);
    let names: Vec<_> = (0..10_000).map(|number| Name::from(&*format!("{number:04}"))).collect();
    let members = names.iter().map(|name| &*name.bytes);
    let member = fixture.node.member_mut().unwrap();
    let (_, receipt) = member.transact(fixture.clock.now(), |keys| keys.add_members(&Key::new(0, b"a"), members));
    receipt.unwrap();

    let mut steps = 0;
    let listed = fixture.fields(|fixture| {
        for _ in 0..2 * events {
            fixture.write_typed(TypedWrite::Set, "b");
        }
        let has_missed_events = fixture.apply_events();
        assert!(has_missed_events);

        steps += 1;
        assert!(steps < 13, "an overflow should not restart the listing");
        assert!(fixture.keyspace.lists().memory() <= WINDOW_BYTES);
    });

    // `assert_eq` would print all names.
    assert!(listed == names);
}
