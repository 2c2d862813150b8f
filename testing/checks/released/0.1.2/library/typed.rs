//! `rumormill_core::typed`: keys, bytes, transactions, views and raw events.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::hash::Hash;

use rumormill_core::storage::Heap;
use rumormill_core::typed::{
    Bytes, COUNTER_DATABASE, Found, Key, Kind, PREFETCH_KEYS_MAX, TRANSACTION_BYTES_MAX, Transaction, TypeError, View, parse_integer,
};
use rumormill_core::{Applied, Event, Expiring, Operation, Value};

use crate::ascii;
use crate::member::{Nodes, cluster, outcome};

const BINARY: &[u8] = b"\x00\xff\xfe\r\n";

pub fn key(name: &str) -> Key<'_> {
    Key::new(0, name.as_bytes())
}

fn name(key: &Key<'_>) -> String {
    format!("{}:{}", key.database(), ascii(&key.name().to_bytes()))
}

/// Decodes as a user's exhaustive match would.
fn decode(bytes: Bytes<'_>) -> Vec<u8> {
    let decoded: Vec<u8> = match bytes {
        Bytes::Integer(int) => i64::to_string(&int).into(),
        Bytes::Text(text) => text.into(),
        Bytes::Base64(text) => {
            let alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
            let digits: Vec<u32> = text.trim_end_matches('=').chars().map(|digit| alphabet.find(digit).unwrap() as u32).collect();
            let group = |group: &[u32]| {
                let bits = group.iter().fold(0, |bits, digit| bits << 6 | digit) << (6 * (4 - group.len()));
                bits.to_be_bytes()[1..group.len()].to_vec()
            };
            digits.chunks(4).flat_map(group).collect()
        }
    };
    let borrowed: Cow<'_, [u8]> = bytes.to_bytes();
    assert_eq!(decoded, *borrowed);
    assert_eq!(bytes.to_text().as_deref(), str::from_utf8(&decoded).ok());
    decoded
}

pub fn describe(found: Option<Found<'_, '_, Heap>>) -> String {
    let Some(found) = found else { return "missing".into() };
    let value = match found.kind() {
        Kind::String => ascii(&decode(found.string().unwrap())),
        Kind::Hash | Kind::Set => {
            let fields: BTreeMap<_, _> = found.fields().into_iter().map(|(name, value)| (decode(name), decode(value))).collect();
            assert!(found.string().is_none() && found.len() == fields.len() && found.len_at_most() >= found.len());
            assert!(fields.iter().all(|(name, value)| found.field(name).map(decode).as_ref() == Some(value)));
            assert!(found.field(b"no such field").is_none());
            fields.iter().map(|(name, value)| format!("{}={}", ascii(name), ascii(value))).collect::<Vec<_>>().join(" ")
        }
        _ => "unknown".into(),
    };
    assert!(found.stamp_us() > 0 && found.deadline_ms().is_some() == found.remaining_ms().is_some());
    format!("{:?} {value}{}", found.kind(), if found.deadline_ms().is_some() { ", expires" } else { "" })
}

fn keys(view: View<'_, Heap>) -> BTreeSet<Key<'static>> {
    let listed = (0..view.slots()).filter_map(|slot| view.key_in(slot).inspect(|key| assert_eq!(view.slot_of(key), Some(slot))));
    listed.filter(|key| view.get(key).is_some()).map(Key::into_owned).collect()
}

/// All keys of the clients' databases.
pub fn contents(view: View<'_, Heap>) -> BTreeSet<String> {
    let keys = keys(view).into_iter().filter(|key| key.database() < COUNTER_DATABASE);
    keys.map(|key| format!("{} is {}", name(&key), describe(view.get(&key)))).collect()
}

/// Prints the keys, which must be equal on all nodes.
fn print_all(nodes: &mut Nodes) {
    nodes.run_for_ms(5_000);
    let all: Vec<_> = (0..nodes.len()).map(|at| nodes.with(at, |member, now| contents(member.keys(now)))).collect();
    println!("equal on all nodes: {}", all.iter().all(|one| *one == all[0]));
    all[0].iter().for_each(|line| println!("  {line}"));
}

fn write<T>(nodes: &mut Nodes, at: usize, body: impl FnOnce(&mut Transaction<'_, Heap>) -> T) -> T {
    let (result, receipt) = nodes.with(at, |member, now| member.transact(now, body));
    receipt.unwrap();
    nodes.run_for_ms(1);
    result
}

fn show<T: Debug>(nodes: &mut Nodes, what: &str, body: impl FnOnce(&mut Transaction<'_, Heap>) -> T) {
    println!("{what}: {:?}", write(nodes, 0, body));
}

fn pair<'a>(name: &'a str, value: &'a str) -> (&'a [u8], &'a [u8]) {
    (name.as_bytes(), value.as_bytes())
}

pub fn encodings() {
    fn value<T: Clone + Debug + Eq + Send + Sync + Unpin>() {}
    fn copy<T: Copy + Debug>() {}
    fn ordered<T: Ord + Hash>() {}
    fn error<T: std::error::Error + Copy + 'static>() {}
    fn debug<T: Debug>() {}
    value::<(Key<'_>, Bytes<'_>, Kind, TypeError)>();
    copy::<(Bytes<'_>, Kind, View<'_, Heap>)>();
    ordered::<Key<'_>>();
    error::<TypeError>();
    debug::<(Found<'_, '_, Heap>, Transaction<'_, Heap>)>();

    let limits: (u8, usize, usize) = (COUNTER_DATABASE, PREFETCH_KEYS_MAX, TRANSACTION_BYTES_MAX);
    println!("16 databases {}, prefetch {}, transactions of 8 MiB {}", limits.0 >= 16, limits.1 > 0, limits.2 >= 8 << 20);
    for (database, bytes) in [(0, &b"plain"[..]), (0, b""), (0, BINARY), (0, "\u{fdd0}x".as_bytes()), (1, b"plain"), (15, BINARY)] {
        let key = Key::new(database, bytes);
        assert_eq!(decode(key.name()), bytes);
        assert_eq!(Key::of_entry(Value::Text(key.as_str())), Some(key.clone().into_owned()));
        assert!(Key::field_of_entry(Value::Text(key.as_str())).is_none());
        let is_name = key.as_str().as_bytes() == bytes;
        assert!(is_name || key.as_str().starts_with('\u{fdd0}'));
        println!("{}: spelled as its name {is_name}", name(&key));
    }
    println!("the last database: {}", Key::new(u8::MAX, b"k").database() == COUNTER_DATABASE);
    println!("of an integer key: {:?} {:?}", Key::of_entry(Value::Int(7)).is_some(), Key::field_of_entry(Value::Int(7)));
    println!("values: {:?} {:?}", Bytes::of_value(Value::Int(-7)), Bytes::of_value(Value::Text("text")));
    for bytes in [Bytes::Integer(i64::MIN), Bytes::Text("grüße"), Bytes::Base64("AP8="), Bytes::Base64("aGk=")] {
        println!("{bytes:?}: {} {:?}", ascii(&decode(bytes)), bytes.to_text());
    }
    let texts = ["0", "-1", "9223372036854775807", "9223372036854775808", "-0", "+1", "01", " 1", "", "1.0"];
    println!("integers: {:?}", texts.map(|text| parse_integer(text.as_bytes())));
}

pub fn transactions(level: u8) {
    let nodes = &mut cluster(3, level);
    show(nodes, "strings", |tx| {
        let had_writes = tx.has_writes();
        tx.set(&key("text"), "grüße".as_bytes(), None);
        tx.set(&key("empty"), b"", None);
        tx.set(&key("reserved"), "\u{fdd0}bAAAA".as_bytes(), None);
        tx.set(&Key::new(0, BINARY), BINARY, None);
        tx.set(&Key::new(1, b"text"), b"in database 1", None);
        tx.set(&Key::new(15, b"large"), &(0..300_000).map(|at| (at % 251) as u8).collect::<Vec<_>>(), None);
        tx.set_integer(&key("integer"), i64::MAX, None);
        (had_writes, tx.has_writes(), describe(tx.get(&key("text"))))
    });
    show(nodes, "counters", |tx| {
        tx.create_counter(&key("created"), 10, None);
        tx.set(&key("digits"), b"40", None);
        ["created", "digits", "new", "new", "text", "integer"].map(|name| tx.increment(&key(name), 2))
    });
    show(nodes, "hashes", |tx| {
        let first = tx.set_fields(&key("hash"), [pair("a", "1"), pair("b", "2"), pair("", ""), (BINARY, BINARY)]);
        (first, tx.set_fields(&key("hash"), [pair("a", "3"), pair("c", "4")]), tx.remove(&key("hash"), Kind::Hash, [&b"b"[..], b"x"]))
    });
    show(nodes, "sets", |tx| {
        let set = Key::new(2, b"set");
        (tx.add_members(&set, [&b"a"[..], b"b", b"a", BINARY]), tx.add_members(&set, [&b"a"[..]]), tx.remove(&set, Kind::Set, [&b"b"[..]]))
    });
    show(nodes, "wrong types", |tx| {
        let (hash, text) = (key("hash"), key("text"));
        let errors = [tx.set_fields(&text, [pair("a", "1")]), tx.add_members(&hash, [BINARY]), tx.remove(&hash, Kind::Set, [BINARY])];
        assert!(errors.iter().all(|error| !error.unwrap_err().to_string().is_empty()));
        (errors, tx.increment(&hash, 1), tx.has_writes())
    });
    for name in ["deleted", "discarded", "emptied", "replaced", "from", "to"] {
        write(nodes, 0, |tx| tx.set_fields(&key(name), [pair("of", name)])).unwrap();
    }
    show(nodes, "removals", |tx| {
        tx.discard(&key("discarded"));
        tx.set(&key("replaced"), b"by a string", None);
        let emptied = tx.remove(&key("emptied"), Kind::Hash, [&b"of"[..]]);
        let deleted = [tx.delete(&key("deleted")), tx.delete(&key("deleted"))];
        (emptied, deleted, tx.rename(&key("from"), &key("to")), tx.rename(&key("from"), &key("to")))
    });
    let (_, aborted) = nodes.with(0, |member, now| {
        member.transact(now, |tx| {
            tx.delete(&key("text"));
            tx.abort();
            tx.set(&key("after the abort"), b"", None);
        })
    });
    println!("aborted: {}", outcome(aborted));
    let (_, too_long) = nodes.with(0, |member, now| {
        member.transact(now, |tx| {
            tx.set(&key("before the failure"), b"", None);
            tx.set(&key("too long"), &vec![b'x'; TRANSACTION_BYTES_MAX + 1], None);
        })
    });
    println!("too long: {}", too_long.is_err());
    print_all(nodes);
    for name in ["text", "integer", "created", "hash", "reserved", "deleted"] {
        let read = nodes.with(1, |member, now| member.read_key(now, Value::Text(name)).map(|value| format!("{value:?}")));
        println!("read_key {name}: {:?}", read.map_err(|error| error.kind()));
    }
}

pub fn deadlines(level: u8) {
    let nodes = &mut cluster(3, level);
    let start = write(nodes, 0, |tx| {
        let soon = Some(tx.now_ms() + 20_000);
        for name in ["expires", "renewed", "persisted", "overwritten", "renamed"] {
            tx.set(&key(name), BINARY, soon);
        }
        tx.set_integer(&key("integer"), 1, soon);
        tx.create_counter(&key("window"), 1, soon);
        tx.set_fields(&key("hash"), [pair("a", "1")]).unwrap();
        tx.add_members(&key("set"), [BINARY]).unwrap();
        assert!(tx.set_deadline(&key("hash"), soon) && tx.set_deadline(&key("set"), soon));
        tx.now_ms()
    });
    nodes.with(0, |member, now| {
        let (view, name) = (member.keys(now), key("expires"));
        let found = view.get(&name).unwrap();
        println!("deadline after {:?} s, {:?} s remain", found.deadline_ms().map(|ms| (ms - start + 500) / 1_000), found.remaining_ms().map(|ms| (ms + 500) / 1_000));
    });
    nodes.run_for_ms(5_000);
    let changed = write(nodes, 1, |tx| {
        let later = Some(start + 60_000);
        tx.set(&key("overwritten"), b"without a deadline", None);
        let renewals = ["renewed", "hash", "missing"].map(|name| tx.set_deadline(&key(name), later));
        (renewals, tx.set_deadline(&key("persisted"), None), tx.increment(&key("window"), 1), tx.rename(&key("renamed"), &key("new name")))
    });
    println!("changes on another node: {changed:?}");
    print_all(nodes);
    nodes.run_for_ms(20_000);
    print_all(nodes);
    show(nodes, "a new window", |tx| tx.increment(&key("window"), 1));
    nodes.run_for_ms(30_000);
    print_all(nodes);
}

pub fn views(level: u8) {
    let nodes = &mut cluster(1, level);
    write(nodes, 0, |tx| {
        let now = tx.now_ms();
        for (name, seconds) in [("third", 30), ("first", 10), ("second", 20)] {
            tx.set(&key(name), b"", Some(now + seconds * 1_000));
        }
        tx.add_members(&Key::new(3, b"set"), [&b"a"[..], b"b"]).unwrap();
    });
    nodes.with(0, |member, now| {
        let view = member.keys(now);
        view.prefetch([key("first"), key("missing")], false);
        let memory: Option<(usize, usize)> = view.memory();
        println!("keys {:?}, memory {memory:?}, slot of a missing key {:?}", [0, 1, 3].map(|at| view.len(at)), view.slot_of(&key("missing")));
        println!("by deadline: {:?}", view.expiring_keys().map(|key| name(&key)).collect::<Vec<_>>());
        println!("wall clock: {}, uncommitted {}", view.now_ms() == now.wall_us.unwrap() / 1_000, view.uncommitted_keys().len());
    });
    show(nodes, "in a transaction", |tx| {
        tx.delete(&key("first"));
        tx.set_fields(&Key::new(1, b"hash"), [pair("a", "1")]).unwrap();
        let view = tx.view();
        view.prefetch([key("second")], true);
        let uncommitted: BTreeSet<Key<'_>> = view.uncommitted_keys();
        ([0, 1, 3].map(|at| view.len(at)), uncommitted.iter().map(name).collect::<BTreeSet<_>>(), view.now_ms() == tx.now_ms())
    });
}

/// The rows of "Concurrent commands" in docs/redis.md. The writes of node 1 are the later ones.
pub fn concurrent(level: u8) {
    let nodes = &mut cluster(2, level);
    let hour = write(nodes, 0, |tx| {
        let hour = Some(tx.now_ms() + 3_600_000);
        for name in ["del, expire", "expire, persist", "del, set", "set, del"] {
            tx.set(&key(name), b"old", hour);
        }
        tx.increment(&key("incr, incr"), 100).unwrap();
        tx.increment(&key("del, incr"), 100).unwrap();
        tx.set_fields(&key("del, hset"), [pair("a", "1")]).unwrap();
        tx.add_members(&key("srem, sadd"), [&b"a"[..], b"b"]).unwrap();
        hour
    });
    nodes.run_for_ms(5_000);
    nodes.partition(&[0]);
    write(nodes, 0, |tx| {
        for name in ["del, expire", "del, set", "del, incr", "del, hset"] {
            tx.delete(&key(name));
        }
        for name in ["set, set", "set, del", "set, new incr"] {
            tx.set(&key(name), b"10", None);
        }
        tx.set_deadline(&key("expire, persist"), hour.map(|ms| ms + 1_000));
        tx.increment(&key("incr, incr"), 1).unwrap();
        tx.create_counter(&key("new incr, new incr"), 1, None);
        tx.set_fields(&key("hset, hset"), [pair("a", "first"), pair("both", "first")]).unwrap();
        tx.set_fields(&key("hset, sadd"), [pair("a", "1")]).unwrap();
        tx.remove(&key("srem, sadd"), Kind::Set, [&b"a"[..]]).unwrap();
    });
    nodes.run_for_ms(1_000);
    write(nodes, 1, |tx| {
        tx.set_deadline(&key("del, expire"), hour.map(|ms| ms + 1_000));
        tx.set_deadline(&key("expire, persist"), None);
        tx.set(&key("del, set"), b"later", None);
        tx.set(&key("set, set"), b"later", hour);
        tx.delete(&key("set, del"));
        for name in ["incr, incr", "new incr, new incr", "del, incr", "set, new incr"] {
            tx.increment(&key(name), 2).unwrap();
        }
        tx.set_fields(&key("del, hset"), [pair("b", "2")]).unwrap();
        tx.set_fields(&key("hset, hset"), [pair("b", "later"), pair("both", "later")]).unwrap();
        tx.add_members(&key("hset, sadd"), [&b"a"[..]]).unwrap();
        tx.add_members(&key("srem, sadd"), [&b"a"[..]]).unwrap();
    });
    nodes.heal();
    nodes.run_for_ms(60_000);
    print_all(nodes);
}

/// A program keeps an index by reading each key that a raw event names.
pub fn raw_events(level: u8) {
    let nodes = &mut cluster(2, level);
    let mut index = BTreeMap::new();
    let mut step = |what: &str, body: &dyn Fn(&mut Transaction<'_, Heap>)| {
        write(nodes, 0, body);
        let (mut named, mut fields, mut strings) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        for _ in 0..500 {
            nodes.run_for_ms(10);
            nodes.with(1, |member, now| {
                let mut changed = Vec::new();
                while let Some(event) = member.poll_event() {
                    let (entry, value) = match event {
                        Event::Changed { change: Applied::Written { key, value }, .. } => (key, Some(value)),
                        Event::Changed { change: Applied::Deleted { key }, .. } => (key, None),
                        _ => continue,
                    };
                    let key = Key::of_entry(entry).unwrap().into_owned();
                    let value = value.map(|value| ascii(&decode(Bytes::of_value(Expiring::of(value).map_or(value, |with_ttl| with_ttl.value)))));
                    match (Key::field_of_entry(entry), value) {
                        (Some(field), Some(value)) => drop(fields.insert(format!("{}={value}", ascii(&decode(field))))),
                        (None, Some(value)) if entry == Value::Text(key.as_str()) => drop(strings.insert(value)),
                        _ => {}
                    }
                    changed.push(key);
                }
                for key in changed {
                    named.insert(name(&key));
                    match member.keys(now).get(&key) {
                        Some(found) => index.insert(name(&key), describe(Some(found))),
                        None => index.remove(&name(&key)),
                    };
                }
            });
        }
        let indexed: BTreeSet<_> = index.iter().map(|(key, value)| format!("{key} is {value}")).collect();
        let is_complete = indexed == nodes.with(1, |member, now| contents(member.keys(now)));
        let list = |set: BTreeSet<String>| Vec::from_iter(set).join(" ");
        println!("{what}: keys [{}], strings [{}], fields [{}], index complete {is_complete}", list(named), list(strings), list(fields));
    };
    step("set", &|tx| tx.set(&key("text"), b"hello", None));
    step("set binary", &|tx| tx.set(&Key::new(4, BINARY), BINARY, Some(tx.now_ms() + 3_600_000)));
    step("hset", &|tx| _ = tx.set_fields(&key("hash"), [pair("a", "x"), (BINARY, BINARY)]));
    step("sadd", &|tx| _ = tx.add_members(&Key::new(1, b"set"), [&b"a"[..], b"b"]));
    step("incr", &|tx| _ = tx.increment(&key("counter"), 5));
    step("incr again", &|tx| _ = tx.increment(&key("counter"), 5));
    step("renew", &|tx| _ = tx.set_deadline(&key("hash"), Some(tx.now_ms() + 3_600_000)));
    step("hdel", &|tx| _ = tx.remove(&key("hash"), Kind::Hash, [&b"a"[..]]));
    step("del", &|tx| _ = tx.delete(&key("text")));

    nodes.with(0, |member, now| {
        member.skip_data_events();
        while member.poll_event().is_some() {}
        member.execute(now, Operation::Put { key: Value::Int(1), value: Value::Int(2), ttl_ms: Some(1_500) }).unwrap();
        member.execute(now, Operation::CounterAdd { name: "named", delta: 1 }).unwrap();
        member.execute(now, Operation::SetAdd { set: "named", element: "a" }).unwrap();
        let mut seen = BTreeSet::new();
        while let Some(event) = member.poll_event() {
            if let Event::Changed { change: Applied::Written { key, value }, .. } = event {
                let ttl = Expiring::of(value).map(|value| (value.value, value.ttl_s, value.ttl_ms));
                seen.insert(format!("typed {}, {}, ttl {ttl:?}", Key::of_entry(key).is_some(), crate::member::reserved(key)));
            }
        }
        seen.iter().for_each(|line| println!("{line}"));
    });
}
