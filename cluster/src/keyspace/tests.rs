//! Compares the index, the lists and the census with the store.

use std::collections::BTreeSet;

use proptest::prelude::*;
use rumormill_core::storage::{Limits, Storage as _};
use rumormill_core::typed::{Found, Key, Kind};
use rumormill_core::{Config, Operation, Options};

use super::*;

const WINDOW_BYTES: usize = 200_000;
const NAMES: [&str; 7] = ["a", "a/", "a/1", "a/\0", "5", "é", "\u{fdd0}a/"];

struct Fixture {
    node: Node<Heap>,
    keyspace: Keyspace,
    index: Arc<Index>,
    clock: Clock,
}

impl Fixture {
    fn new(events: usize, stores_values: bool) -> Self {
        let mut options = Options::new(Config { events: true, ..Config::default() });
        options.limits = Some(Limits { events, keys: 16_384, values: 16, ..Heap::LIMITS });
        (options.raw_events, options.tells_deletions, options.feature_level) = (true, true, 1);
        let (mut node, clock) = (Node::<Heap>::with_options(options).unwrap(), Clock::simulated(1 << 50));
        node.join("n1", ["n1"], clock.now()).unwrap();
        assert!(node.member_mut().unwrap().require_level_1(clock.now()));
        let index = Arc::new(Index::new(stores_values, clock));
        let keyspace = Keyspace::new(Arc::clone(&index), broadcast::Sender::new(1), node.member().unwrap(), clock);
        Self { node, keyspace, index, clock }
    }

    fn execute(&mut self, operation: Operation<'_>) {
        self.node.member_mut().unwrap().execute(self.clock.now(), operation).unwrap();
    }

    fn write(&mut self, kind: usize, name: &str) {
        let (text, value) = (name.trim_start_matches(RESERVED), Value::Text("v"));
        let operation = match kind {
            0 => Operation::Put { key: Value::Int(5), value, ttl_ms: None },
            1 => Operation::Put { key: Value::Text(text), value, ttl_ms: Some(30) },
            2 => Operation::Delete { key: Value::Int(5) },
            3 => Operation::CounterAdd { name: text, delta: 1 },
            4 => Operation::CounterAddWithTtl { name: text, delta: 1, ttl_ms: 30 },
            5 => Operation::CounterDelete { name: text },
            6 => Operation::SetAdd { set: text, element: "e" },
            7 => Operation::SetAdd { set: "a", element: text },
            8 => Operation::SetDelete { set: text },
            _ => {
                let key = Key::new(u8::from(kind == 9), name.as_bytes());
                let (_, receipt) = self.node.member_mut().unwrap().transact(self.clock.now(), |keys| match kind {
                    9 | 10 => keys.set(&key, b"\xff", None),
                    11 => _ = keys.increment(&key, 2),
                    12 => _ = keys.set_fields(&key, [(&b"f"[..], &b"v"[..]), (b"\xff", b"")]),
                    13 => _ = keys.remove(&key, Kind::Hash, [&b"f"[..], b"\xff"]),
                    14 => _ = keys.set_deadline(&key, Some(keys.now_ms() + 30)),
                    _ => _ = keys.delete(&key),
                });
                return assert!(receipt.is_ok(), "{receipt:?}");
            }
        };
        self.execute(operation);
    }

    fn apply_events(&mut self) -> bool {
        self.keyspace.apply_events(&mut self.node, |_, _, _| {})
    }

    /// The names in a list, and the number of steps that it took to build it.
    fn list(&mut self, list: &List) -> (BTreeSet<Name>, usize) {
        let (mut names, mut steps) = (BTreeSet::new(), 0);
        loop {
            if let Some(listing) = self.keyspace.lists().prepare(list, self.node.member().unwrap(), self.clock.now()) {
                listing.visit(list, "", &Name::default(), |name| names.insert(name));
                assert_eq!(listing.count(list, ""), names.len());
                return (names, steps);
            }
            steps += 1;
        }
    }

    /// The fields of the key `a`. `between` runs after each step.
    fn fields(&mut self, mut between: impl FnMut(&mut Self)) -> Vec<Name> {
        let (key, mut next, mut names) = (Key::new(0, b"a"), Some(Name::default()), Vec::new());
        while let Some((from, found)) = next.zip(self.node.member().unwrap().keys(self.clock.now()).get(&key)) {
            next = self.keyspace.lists().fields.visit((&key, &found), from, WINDOW_BYTES, |name| {
                names.push(name);
                true
            });
            between(self);
        }
        names
    }

    fn assert_matches_store(&mut self) {
        let lists = [List::Keys(0), List::Keys(1), List::Counters, List::Sets].map(|list| self.list(&list).0);
        let fields = self.fields(|_| {});
        let (member, now, index) = (self.node.member().unwrap(), self.clock.now(), &self.index);
        let (mut expected, mut sizes) = (<[BTreeSet<Name>; 4]>::default(), Sizes::default());
        expected[0].extend(member.store().map.get(Value::Int(5)).map(|_| Name::of_int(5)));
        let all: BTreeSet<_> = NAMES.into_iter().collect();
        for name in all {
            let keys = [0, 1].map(|database| Key::new(database, name.as_bytes()));
            let found = [0, 1].map(|database| member.keys(now).get(&keys[database]));
            let elements = NAMES.iter().chain(&["e"]).filter(|element| member.set_contains(name, element)).count();
            let exists = [found[0].is_some(), found[1].is_some(), member.counter(name).is_some(), elements > 0];
            for (names, exists) in expected.iter_mut().zip(exists) {
                names.extend(exists.then(|| name.into()));
            }
            sizes.expiring += found.iter().flatten().filter(|found| found.deadline_ms().is_some()).count();
            if name == "a" && found[0].as_ref().is_some_and(|found| found.kind() == Kind::Hash) {
                assert_eq!(fields, [Name::from("f"), Name::of_bytes(b"\xff")]);
            }
            if index.stores_values() {
                let found = found[0].as_ref().filter(|_| name.starts_with("a/"));
                let value = found.map(|it| it.string().map_or(Cached::Collection(it.kind()), Cached::of_string));
                assert_eq!(index.get(name), value);
                assert_eq!(index.ttl(name), found.and_then(Found::remaining_ms).map(Duration::from_millis));
                assert_eq!((index.counter(name), index.set_len(name)), (member.counter(name), elements));
            }
        }
        assert_eq!(lists, expected);
        (sizes.counters, sizes.sets) = (expected[2].len(), expected[3].len());
        assert_eq!(self.keyspace.census().step(member, now), Some(sizes));
        let in_map = expected[0].iter().filter(|name| index.stores_values() && name.bytes.starts_with(b"a/"));
        assert_eq!(index.map_len("a/"), in_map.count());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn everything_matches_the_store_even_when_events_overflow(
        steps in prop::collection::vec((0..16_usize, 0..NAMES.len(), 0..4), 0..60),
        events in prop::sample::select(&[4, 256][..]),
        stores_values: bool,
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let mut fixture = Fixture::new(events, stores_values);
            for (kind, name, poll) in steps {
                tokio::time::advance(Duration::from_millis(2)).await;
                fixture.node.handle_timeout(fixture.clock.now());
                fixture.write(kind, NAMES[name]);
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
    let mut fixture = Fixture::new(16, true);
    let keys: Vec<_> = (0..3_000).map(|number| format!("a/{number}")).collect();
    for (is_deletion, len) in [(false, keys.len()), (true, 0)] {
        for key in keys.iter().map(|key| Value::Text(key)) {
            let put = Operation::Put { key, value: key, ttl_ms: Some(3_600_000) };
            fixture.execute(if is_deletion { Operation::Delete { key } } else { put });
        }
        assert!(fixture.apply_events() && fixture.index.map_len("a/") != len);
        while let Some(due) = fixture.keyspace.resync_due() {
            tokio::time::sleep_until(due).await;
            fixture.apply_events();
        }
        assert_eq!(fixture.index.map_len("a/"), len);
        let (member, now) = (fixture.node.member().unwrap(), fixture.clock.now());
        let counted = [(); 3].map(|()| fixture.keyspace.census().step(member, now).map(|sizes| sizes.expiring));
        assert_eq!(counted, [None, None, Some(len)]);
        assert!(!fixture.keyspace.lists.is_active(), "counting should not activate the lists");
        let (names, steps) = fixture.list(&List::Keys(0));
        assert_eq!((names.len(), steps), (len, 3));
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_list_is_released_and_events_are_then_discarded() {
    let mut fixture = Fixture::new(16, false);
    fixture.list(&List::Keys(0));
    for (minutes, is_observed) in [(1, true), (1, false)] {
        tokio::time::advance(Duration::from_mins(minutes)).await;
        fixture.keyspace.release_if_idle();
        assert_eq!(fixture.keyspace.is_observed(), is_observed);
    }
    fixture.write(12, "a");
    fixture.apply_events();
    assert_eq!(fixture.keyspace.key_buffer.capacity(), 0, "no key should have been copied");
}

#[tokio::test(start_paused = true)]
async fn a_watch_gets_one_event_per_transaction_and_small_hashes() {
    let mut fixture = Fixture::new(256, false);
    let mut watch = fixture.keyspace.changelog().subscribe(Filter::Prefix(List::Keys(0), String::new()), None).unwrap();
    for (fields, has_entries) in [(64_u8, true), (65, false)] {
        let names: Vec<_> = (0..fields).collect();
        let member = fixture.node.member_mut().unwrap();
        let (added, receipt) = member.transact(fixture.clock.now(), |keys| {
            keys.set_fields(&Key::new(0, b"h"), names.chunks(1).map(|name| (name, name)))
        });
        assert!(added.is_ok() && receipt.is_ok() && !fixture.apply_events());
        let change = watch.changes.try_recv().unwrap().upgrade().unwrap();
        assert_eq!((&change.value["count"], change.value["entries"].is_array()), (&fields.into(), has_entries));
        assert!(watch.changes.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn fields_are_listed_in_bounded_memory_while_events_keep_overflowing() {
    let (mut fixture, mut steps) = (Fixture::new(4, false), 0);
    let names: Vec<_> = (0..10_000).map(|number| Name::from(&*format!("{number:04}"))).collect();
    let (members, now) = (names.iter().map(|name| &*name.bytes), fixture.clock.now());
    fixture.node.member_mut().unwrap().transact(now, |keys| keys.add_members(&Key::new(0, b"a"), members)).1.unwrap();
    let listed = fixture.fields(|fixture| {
        (0..8).for_each(|_| fixture.write(10, "b"));
        steps += 1;
        assert!(fixture.apply_events() && steps < 13 && fixture.keyspace.lists().memory() <= WINDOW_BYTES);
    });
    assert!(listed == names);
}
