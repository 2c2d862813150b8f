//! One node behaves like a plain map of typed values, whatever waits for its disk.

use std::assert_matches;

use rumormill_core::{OperationErrorKind, ServiceApi as _};

use super::*;
use crate::support::{Rng, seeds};

#[derive(Clone)]
enum Content {
    String(String),
    Hash(BTreeMap<String, String>),
    Set(BTreeMap<String, String>),
}

/// The reference: values with their deadlines.
#[derive(Default)]
struct Model(BTreeMap<String, (Content, Option<u64>)>);

impl Model {
    /// Runs a command on a hash or a set.
    fn collection(&mut self, words: &[&str]) -> String {
        let is_hash = words[0].starts_with('h');
        let new = if is_hash { Content::Hash(BTreeMap::new()) } else { Content::Set(BTreeMap::new()) };
        let content = &mut self.0.entry(words[1].into()).or_insert((new, None)).0;
        let ((Content::Hash(fields), true) | (Content::Set(fields), false)) = (content, is_hash) else {
            return "Err(WrongType)".into();
        };

        let before = fields.len();
        match words[0] {
            "hset" => fields.extend(words[2..].chunks(2).map(|pair| (pair[0].into(), pair[1].into()))),
            "sadd" => fields.extend(words[2..].iter().map(|member| ((*member).into(), String::new()))),
            _ => fields.retain(|name, _| !words[2..].contains(&&**name)),
        }

        let after = fields.len();
        if after == 0 {
            self.0.remove(words[1]);
        }
        format!("Ok({})", after.abs_diff(before))
    }

    fn command(&mut self, now_ms: u64, line: &str) -> String {
        self.0.retain(|_, (_, deadline)| deadline.is_none_or(|deadline| deadline > now_ms));
        let words: Vec<&str> = line.split_whitespace().collect();
        let name = words[1];
        let deadline = |at: usize| words.get(at).map(|ms| now_ms + ms.parse::<u64>().unwrap());
        let join = |items: Vec<String>| items.join(",");

        match words[0] {
            "get" => self.0.get(name).map_or("-".into(), |(content, deadline)| {
                let value = match content {
                    Content::String(value) => value.clone(),
                    Content::Hash(all) => {
                        format!("{{{}}}", join(all.iter().map(|(f, v)| format!("{f}={v}")).collect()))
                    }
                    Content::Set(all) => format!("[{}]", join(all.keys().cloned().collect())),
                };
                value + deadline.map_or("", |_| " expires")
            }),
            "ttl" => format!("{:?}", self.0.get(name).and_then(|(_, deadline)| Some((*deadline)? - now_ms))),
            "len" => self.0.keys().filter(|other| other[..1] == name[..1]).count().to_string(),
            "set" => {
                self.0.insert(name.into(), (Content::String(words[2].into()), deadline(3)));
                "ok".into()
            }
            "del" => self.0.remove(name).is_some().to_string(),
            "incr" => {
                let entry = self.0.entry(name.into()).or_insert((Content::String("0".into()), None));
                let Content::String(value) = &mut entry.0 else { return "Err(WrongType)".into() };
                let Ok(old) = value.parse::<i64>() else { return "Err(NotAnInteger)".into() };
                let Some(new) = old.checked_add(words[2].parse().unwrap()) else { return "Err(Overflow)".into() };
                *value = new.to_string();
                format!("Ok({new})")
            }
            "expire" | "persist" => {
                let Some((_, deadline_ms)) = self.0.get_mut(name) else { return "false".into() };
                *deadline_ms = deadline(2);
                "true".into()
            }
            "rename" => {
                let Some(entry) = self.0.remove(name) else { return "false".into() };
                self.0.insert(words[2].into(), entry);
                "true".into()
            }
            _ => self.collection(&words),
        }
    }
}

fn random_command(rng: &mut Rng) -> String {
    const TEMPLATES: [&str; 18] = [
        "get K",
        "get K",
        "ttl K",
        "len K",
        "set K V",
        "set K V T",
        "del K",
        "incr K N",
        "incr K N",
        "expire K T",
        "persist K",
        "hset K F V F V",
        "hdel K F F",
        "sadd K F F",
        "sadd K F",
        "srem K F F",
        "srem K F",
        "rename K K",
    ];

    let mut pick = |choices: &[&'static str]| rng.pick(choices);
    let words = pick(&TEMPLATES).split(' ').map(|word| match word {
        "K" => pick(&["0:a", "0:b", "1:a"]),
        "V" => pick(&["7", "x", "-9223372036854775808"]),
        "N" => pick(&["1", "-3", "9223372036854775807"]),
        "T" => pick(&["1", "3", "20", "5000", "9000000000000000000"]),
        "F" => pick(&["f", "g", "h"]),
        word => word,
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Whether a node has a disk.
#[derive(Clone, Copy, PartialEq)]
enum Durability {
    Diskless,
    Durable,
}

fn lone_node(durability: Durability, keys: usize, seed: u64) -> Sim {
    let mut options = options(Strategy::Relay, keys);
    options.config.durable = durability == Durability::Durable;
    let mut sim = Sim::start(Setup { nodes: vec![options], seed, ..Setup::default() });
    sim.run_for_ms(100);
    sim
}

#[test]
#[ignore = "slow; the gate runs it"]
fn random_commands_get_the_replies_of_a_plain_map() {
    for seed in seeds(20) {
        let durability = if seed % 4 == 0 { Durability::Diskless } else { Durability::Durable };
        let mut sim = lone_node(durability, 1_000, seed);
        let mut rng = Rng::new(seed);
        let mut model = Model::default();

        for step in 0..1_000 {
            let commands = rng.pick(&[1, 1, 4]);
            let lines: Vec<_> = (0..commands).map(|_| random_command(&mut rng)).collect();
            let expected: Vec<_> = lines.iter().map(|line| model.command(sim.now_us() / 1_000, line)).collect();
            assert_eq!(sim.try_run(0, &lines.join("&")).unwrap(), expected, "seed {seed}, step {step}: {lines:?}");
            if rng.chance(200) {
                sim.run_for_ms(1 + rng.below(3));
            }
        }

        sim.run_for_ms(100);
        let before = sim.snapshot(0);
        sim.restart(0);
        if durability == Durability::Durable {
            assert!(sim.snapshot(0) == before, "seed {seed}: a restart should preserve {before:?}");
        }

        sim.send(0, "del 0:a; del 0:b; del 1:a");
        sim.run_for_ms(100);
        assert_eq!(sim.used(0), 0, "seed {seed}");
    }
}

#[test]
fn a_transaction_that_does_not_fit_or_aborts_writes_nothing() {
    for durability in [Durability::Diskless, Durability::Durable] {
        let mut sim = lone_node(durability, 6, 1);
        sim.send(0, "hset k a 1 b 2");

        let error = sim.try_run(0, "set other x & hset k a 9 c 3 d 4 e 5").unwrap_err();
        assert_matches!(error.kind(), OperationErrorKind::Full(_), "{error}");

        let error = sim.try_run(0, &format!("set other x & hset k a {}", "v".repeat(2 << 20))).unwrap_err();
        assert_matches!(error.kind(), OperationErrorKind::TooLong { .. } | OperationErrorKind::Full(_), "{error}");

        let (reply, receipt) = sim.with_member(0, |member, now| {
            member.transact(now, |transaction| {
                transaction.abort();
                command(transaction, "del k")
            })
        });
        assert!(reply == "true");
        assert!(receipt.is_ok());

        assert_eq!(sim.try_run(0, "get k & get other").unwrap(), ["{a=1,b=2}", "-"]);
    }
}

#[test]
fn a_full_store_deletes_keys_and_reuses_their_space() {
    for durability in [Durability::Diskless, Durability::Durable] {
        let mut sim = lone_node(durability, 6, 1);
        for round in 0..3 {
            // The hash and its five fields take all six slots. `send` panics if a command is refused.
            for line in [format!("hset k a {round} b 2 c 3 d 4 e 5"), "del missing".into(), "del k".into()] {
                sim.send(0, &line);
                sim.run_for_ms(10);
            }
        }
    }
}

#[test]
fn only_a_result_that_depends_on_the_disk_waits_for_it() {
    let mut sim = lone_node(Durability::Durable, 100, 1);
    sim.send(0, "set old x; sadd emptied a");
    sim.run_for_ms(10);

    sim.execute(0, Operation::Put { key: Value::Text("new"), value: Value::Int(4), ttl_ms: None }).unwrap();
    sim.send(0, "srem emptied a");

    for (line, reply, is_committed) in [("get old", "x", true), ("get new", "4", false), ("get emptied", "-", false)] {
        sim.with_member(0, |member, now| {
            let (found, receipt) = member.transact(now, |transaction| command(transaction, line));
            assert_eq!(found, reply);
            assert_eq!(member.is_committed(&receipt.unwrap()), Ok(is_committed));
        });
    }
}

#[test]
fn plain_operations_read_replace_and_delete_typed_keys() {
    let mut sim = lone_node(Durability::Durable, 100, 1);
    let read = |sim: &mut Sim, name| {
        sim.run_for_ms(10);
        sim.with_member(0, |member, now| {
            let value = member.read_key(now, Value::Text(name));
            value.map(int).map_err(|error| error.kind())
        })
    };

    sim.send(0, "set a 5; incr a 2; incr b 3; sadd c x; hset d f v");
    sim.execute(0, Operation::Delete { key: Value::Text("d") }).unwrap();

    let found = ["a", "b", "c", "d"].map(|name| read(&mut sim, name));
    assert_eq!(
        found,
        [Ok(Some(7)), Ok(Some(3)), Err(OperationErrorKind::WrongType), Err(OperationErrorKind::NotFound)]
    );

    sim.execute(0, Operation::Put { key: Value::Text("c"), value: Value::Int(1), ttl_ms: Some(5) }).unwrap();
    assert_eq!(read(&mut sim, "c"), Err(OperationErrorKind::NotFound));
}

#[test]
fn a_named_counter_loses_its_windows_and_keeps_the_rest() {
    let mut sim = Sim::three(Strategy::Relay, 100);
    let add =
        |sim: &mut Sim, at, delta| sim.execute(at, Operation::CounterAddWithTtl { name: "c", delta, ttl_ms: 1_000 });
    let totals = |sim: &mut Sim, after_ms| {
        sim.run_for_ms(after_ms);
        [0, 1, 2].map(|at| sim.member(at).counter("c"))
    };

    sim.add(0, "c", 1);
    add(&mut sim, 0, 2).unwrap();
    add(&mut sim, 1, 4).unwrap();
    assert_eq!(totals(&mut sim, 500), [Some(7); 3]);

    sim.add(2, "c", 8);
    add(&mut sim, 2, 16).unwrap();
    assert_eq!(totals(&mut sim, 300), [Some(31); 3]);
    // The window has ended, and taken all additions with it that were made while it was open.
    assert_eq!(totals(&mut sim, 300), [Some(1); 3]);

    add(&mut sim, 0, 2).unwrap();
    sim.execute(0, Operation::CounterDelete { name: "c" }).unwrap();
    assert_eq!(totals(&mut sim, 300), [None; 3]);
}

#[test]
fn typed_writes_fail_with_the_plain_map() {
    let mut plain = options(Strategy::Relay, 100);
    plain.protocol = Protocol::PlainMap;
    let mut sim = Sim::start(Setup { nodes: vec![plain; 2], ..Setup::default() });
    sim.execute(0, Operation::Put { key: Value::Text("k"), value: Value::Int(4), ttl_ms: None }).unwrap();
    sim.run_for_ms(5_000);

    sim.with_member(0, |member, now| {
        let (_, receipt) = member.transact(now, |transaction| command(transaction, "incr k 1"));
        assert_eq!(receipt.unwrap_err().kind(), OperationErrorKind::NeedsKeyspace);
        assert_eq!(member.transact(now, |transaction| command(transaction, "get k")).0, "4");
    });
}
