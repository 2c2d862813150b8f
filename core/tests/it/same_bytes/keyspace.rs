//! The same for the keyspace. These hashes also cover every reply, and each node's keys and memory use.
//!
//! Each run goes through the same phases: plain keys, large collections, random faults, a store that fills
//! up while a member is down, and that member's return.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::rc::Rc;

use rumormill_core::storage::{Heap, Limits};
use rumormill_core::typed::{Key, Kind, Transaction};
use rumormill_core::{
    Bound, Config, Member, Now, Operation, OperationError, OperationErrorKind, Options, Protocol, Receipt,
    ServiceApi as _, StoreBudget, Strategy, Value,
};
use rumormill_sim::{Cluster, Condition, Delay, Disk, Links};

use super::commands::{self, Command};
use super::{Hash, Recorded};
use crate::support::wrapped::Wrapped;
use crate::support::{self, CALM, Rng, server_options};

const SEEDS: u64 = 8;
const NODES: usize = 3;
/// The member that is down while the store fills up.
const ABSENT: usize = 2;
const LINKS: Links =
    Links { delay: Delay::Uniform { least_us: 500, most_us: 20_000 }, loss: 0.05, duplicates: 0.05, ..CALM };
const BUDGET: StoreBudget =
    StoreBudget { bytes: 60_000, headroom: 2_000, entry_bytes: 100, key_copies: 1, value_copies: 1 };

const SAMPLES: [Sample; 4] = [
    Sample { is_durable: false, is_service: false },
    Sample { is_durable: true, is_service: false },
    Sample { is_durable: false, is_service: true },
    Sample { is_durable: true, is_service: true },
];

/// The hash of each sample.
const EXPECTED: [u64; SAMPLES.len()] = [0xbdfa81c90de38627, 0xcc7617cd57b7c870, 0x244f46e1709b49fa, 0x40e178c6341fe911];

/// What the runs with one hash have in common. They differ in their strategy.
#[derive(Clone, Copy, Debug)]
struct Sample {
    is_durable: bool,
    /// The nodes have the service's options, and a memory budget that runs out before the slots do.
    is_service: bool,
}

impl Sample {
    fn options(self, strategy: Strategy) -> Options {
        let mut options =
            server_options(Config { strategy, durable: self.is_durable, events: true, ..Config::default() });
        options.limits = Some(Limits {
            keys: if self.is_service { 2_000 } else { 400 },
            text_bytes: 96,
            store_text_bytes: 1 << 17,
            events: 256,
            staged_bytes: 1 << 18,
            held_replies: 64,
            ..support::limits(8)
        });
        options.protocol = Protocol::Keyspace;
        options.keeps_tombstones = self.is_service;
        options.adaptive_interval = self.is_service;
        options.raw_events = self.is_service;
        options.fast_transfers = self.is_service;
        options.large_entries = self.is_service;
        options.huge_values = self.is_service;
        options.packed_sizes = self.is_service;
        options
    }

    /// The situations that the runs must reach, or the hash would not cover them.
    fn required_situations(self) -> Vec<&'static str> {
        let mut required = vec!["string", "hash", "set", "sorted set", "index", "deadline", "expiry"];
        required.extend(["full store", "eviction", "hole", "removal by resync"]);
        if self.is_service {
            required.push("compaction");
        }
        if self.is_durable {
            required.extend(["staged write", "rollback"]);
        }
        required
    }
}

/// One small cluster.
struct Run {
    cluster: Cluster<Wrapped<Recorded>>,
    hash: Rc<RefCell<Hash>>,
    rng: Rng,
    sample: Sample,
    strategy: Strategy,
    situations: BTreeSet<&'static str>,
}

impl Run {
    fn new(sample: Sample, seed: u64, hash: &Rc<RefCell<Hash>>) -> Self {
        let mut run = Self {
            cluster: Cluster::vacant((0..NODES).map(|at| format!("n{at}")), LINKS, seed),
            hash: Rc::clone(hash),
            rng: Rng(seed),
            sample,
            strategy: Strategy::ALL[seed as usize / SAMPLES.len() % 2],
            situations: BTreeSet::new(),
        };
        run.cluster.let_members_change();
        for at in 0..NODES {
            if sample.is_durable {
                run.cluster.set_disk(at, Disk::new(3_000, seed ^ at as u64));
            }
            run.start(at);
        }
        run
    }

    fn start(&mut self, at: usize) {
        let options = self.sample.options(self.strategy);
        let hash = Rc::clone(&self.hash);
        self.cluster.crash(at);
        self.cluster
            .start(at, |seat| Wrapped(Recorded { node: seat.node_with_options(options), hash, is_compact: at != 1 }));

        if self.sample.is_service {
            self.with(at, |member, _| {
                member.report_all_deletions();
                member.set_store_budget(BUDGET);
            });
        }

        // A node stays silent until its first request.
        self.with(at, |member, now| _ = member.read_key(now, Value::Int(0)));
    }

    fn with<T>(&mut self, at: usize, call: impl FnOnce(&mut Member<Heap>, Now) -> T) -> T {
        self.cluster.with(at, |recorded, now| call(recorded.node.member_mut().unwrap(), now))
    }

    fn member(&self, at: usize) -> &Member<Heap> {
        self.cluster.node(at).node.member().unwrap()
    }

    fn record(&self, what: &dyn Debug) {
        self.hash.borrow_mut().add(format!("{what:?}").as_bytes());
    }

    fn note(&mut self, situation: &'static str, has_occurred: bool) {
        if has_occurred {
            self.situations.insert(situation);
        }
    }

    /// Records only public fields, so that the others can be renamed.
    fn record_outcome(&mut self, outcome: &Result<Receipt, OperationError>) {
        match outcome {
            Ok(receipt) => self.record(&(receipt.stamp_us, receipt.counter, receipt.epoch, receipt.seq)),
            Err(error) => {
                self.record(&error.to_string());
                let is_full = matches!(error.kind(), OperationErrorKind::Full(Bound::Keys(_) | Bound::StoreText(_)));
                self.note("full store", is_full);
            }
        }
    }

    /// Returns the receipt if the node has accepted the transaction.
    fn transact(&mut self, at: usize, body: &mut dyn FnMut(&mut Transaction<'_, Heap>) -> String) -> Option<Receipt> {
        let (reply, outcome) = self.with(at, |member, now| member.transact(now, body));
        self.record(&reply);
        self.record_outcome(&outcome);
        self.note("staged write", self.member(at).stats().staged > 0);
        outcome.ok()
    }

    /// Executes one of the operations that the plain map also has.
    fn execute(&mut self, at: usize) {
        let name = self.rng.pick(&["p", "q", "string0"]);
        let number = self.rng.below(4) as i64;
        let operation = match self.rng.below(12) {
            0 | 1 => Operation::Put { key: Value::Int(number), value: Value::Text(name), ttl_ms: None },
            2 | 3 => Operation::Put { key: Value::Text(name), value: Value::Int(number), ttl_ms: Some(900) },
            4 => Operation::Delete { key: Value::Int(number) },
            5 | 6 => Operation::CounterAdd { name, delta: number - 1 },
            7 => Operation::CounterAddWithTtl { name, delta: number, ttl_ms: 700 },
            8 => Operation::CounterDelete { name },
            9 if number == 0 => Operation::SetDelete { set: "s" },
            9 => Operation::SetRemove { set: "s", element: name },
            _ => Operation::SetAdd { set: "s", element: name },
        };
        let outcome = self.with(at, |member, now| member.execute(now, operation));
        self.record_outcome(&outcome);
        self.record(&(self.member(at).counter(name), self.member(at).set_contains("s", name)));
    }

    /// Sends random requests to the first `nodes` nodes, many of them concurrently.
    fn operate(&mut self, nodes: usize, requests: usize) {
        for _ in 0..requests {
            let at = self.rng.below(nodes as u64) as usize;
            if self.rng.chance(150) {
                self.execute(at);
            } else {
                let commands: Vec<_> = (0..=self.rng.below(3)).map(|_| Command::random(&mut self.rng)).collect();
                self.transact(at, &mut |transaction| commands.iter().map(|command| command.run(transaction)).collect());
            }

            if self.rng.chance(300) {
                self.cluster.run_for_ms(self.rng.below(120));
            }
        }
    }

    /// Records a node's committed keys in the order of their slots, and its memory use.
    fn inspect(&mut self, at: usize) {
        let now = self.with(at, |_, now| now);
        let member = self.member(at);
        let view = member.keys(now);
        let mut kinds = Vec::new();
        for key in (0..view.slots()).filter_map(|slot| view.key_in(slot)) {
            self.record(&(key.as_str(), view.slot_of(&key), commands::describe(&view, &key)));
            kinds.extend(view.get(&key).map(|found| found.kind()));
        }
        for key in view.expiring_keys() {
            self.record(&key.as_str());
        }

        let map = &member.store().map;
        let stats = member.deletion_stats();
        self.record(&(map.len(), map.room(), map.tombstones(), map.hidden(), map.order_bytes()));
        self.record(&(map.used(), map.live_fill(), map.packed_tombstones(), view.memory(), member.purge_backlog()));
        self.record(&(stats, member.digest()));

        let situations = [
            ("string", kinds.contains(&Kind::String)),
            ("hash", kinds.contains(&Kind::Hash)),
            ("set", kinds.contains(&Kind::Set)),
            ("sorted set", kinds.contains(&Kind::SortedSet)),
            ("deadline", view.expiring_keys().next().is_some()),
            ("index", map.order_bytes() > 0),
            ("compaction", map.moved_keys() > 0),
            ("expiry", stats.expired > 0),
            ("eviction", stats.evicted > 0),
            ("hole", stats.holes > 0),
            ("removal by resync", stats.removed_by_resync > 0),
        ];
        for (situation, has_occurred) in situations {
            self.note(situation, has_occurred);
        }
    }

    fn use_plain_keys(&mut self) {
        for request in 0..12 {
            self.execute(request % NODES);
        }
        self.cluster.run_for_ms(10_000);
    }

    /// Lets two nodes create a collection that needs several pages and an index, then edits and deletes it.
    fn use_large_collection(&mut self, kind: Kind) {
        let key = Key::new(0, b"large");
        self.transact(0, &mut |transaction| commands::add_range(transaction, &key, kind, 0..140));
        self.transact(1, &mut |transaction| commands::add_range(transaction, &key, kind, 130..150));
        self.cluster.run_for_ms(400);

        for first in [0, 50] {
            self.transact(0, &mut |transaction| commands::rank(transaction, &key, kind));
            self.transact(1, &mut |transaction| commands::remove_range(transaction, &key, kind, first..first + 20));
            self.transact(0, &mut |transaction| commands::add_range(transaction, &key, kind, first + 15..first + 25));
            self.cluster.run_for_ms(200);
        }
        self.transact(0, &mut |transaction| commands::rank(transaction, &key, kind));
        self.inspect(0);

        self.transact(2, &mut |transaction| transaction.delete(&key).to_string());
        self.cluster.run_for_ms(3_000);
    }

    fn operate_under_faults(&mut self) {
        self.operate(NODES, 40);
        self.cluster.partition(&[1]);
        self.operate(NODES, 40);
        self.cluster.heal();
        self.inspect(1);

        self.with(1, |member, _| member.compact_log());
        self.cluster.set_clock(0, Some(5_000_000));
        self.operate(NODES, 20);
        self.start(1);
        self.operate(NODES, 20);
        self.cluster.set_clock(0, Some(0));

        self.cluster.pause(ABSENT);
        self.operate(ABSENT, 20);
        self.cluster.run_for_ms(2_000);
        self.cluster.resume(ABSENT);
        self.operate(NODES, 20);
        self.inspect(ABSENT);
    }

    fn fill_disk(&mut self) {
        self.cluster.run_for_ms(500);
        self.cluster.with_disk(0, |disk| disk.set_condition(Condition::Full));
        let receipt = self.write_keys("undone", 0, None);
        self.operate(NODES, 5);
        self.cluster.run_for_ms(100);
        self.note("rollback", receipt.is_some_and(|receipt| self.member(0).is_committed(&receipt).is_err()));

        self.cluster.with_disk(0, |disk| disk.set_condition(Condition::Works));
        self.cluster.run_for_ms(3_000);
    }

    /// Writes a batch of strings on the first node.
    fn write_keys(&mut self, prefix: &str, batch: usize, ttl_ms: Option<u64>) -> Option<Receipt> {
        self.transact(0, &mut |transaction| {
            let deadline_ms = ttl_ms.map(|ttl_ms| transaction.now_ms() + ttl_ms);
            for key in batch_of_keys(prefix, batch) {
                transaction.set(&key, &[b'v'; 60], deadline_ms);
            }
            transaction.needed_space().to_string()
        })
    }

    fn delete_keys(&mut self, prefix: &str, batch: usize) {
        self.transact(0, &mut |transaction| {
            batch_of_keys(prefix, batch).map(|key| transaction.delete(&key).to_string()).collect()
        });
    }

    /// New keys displace the tombstones and expired keys that the absent member has not seen.
    fn fill_store_while_a_member_is_down(&mut self) {
        self.write_keys("deleted", 0, None);
        self.write_keys("session", 0, Some(4_000));
        self.cluster.run_for_ms(2_000);

        // Without a disk, only a member that keeps running can return with stale keys.
        self.cluster.partition(&[ABSENT]);
        if self.sample.is_durable {
            self.cluster.crash(ABSENT);
        }
        self.delete_keys("deleted", 0);
        self.operate(ABSENT, 20);
        self.cluster.run_for_ms(6_000);

        for batch in 0..24 {
            self.write_keys("filler", batch, (batch % 4 == 0).then_some(3_000));
            self.cluster.run_for_ms(60);
        }
        self.operate(ABSENT, 20);
        self.inspect(0);

        for batch in 0..12 {
            self.delete_keys("filler", batch);
        }
        self.cluster.run_for_ms(2_000);
        self.cluster.heal();
        if self.sample.is_durable {
            self.start(ABSENT);
        }
        self.operate(NODES, 20);
        self.cluster.run_for_ms(15_000);
        self.inspect(ABSENT);
    }

    fn compact_and_leave(&mut self) {
        let has_compacted = self.with(0, |member, _| member.compact_slots(1_000));
        self.record(&has_compacted);
        self.operate(NODES, 20);
        self.inspect(0);

        let since = self.with(1, |_, now| now.at);
        let has_left = self.with(1, |member, now| member.leave(now).is_ok());
        self.record(&has_left);
        for _ in 0..10 {
            let is_handed_over = self.with(1, |member, now| member.is_handed_over(now, since));
            self.record(&is_handed_over);
            self.cluster.run_for_ms(300);
        }
    }

    /// Returns the situations that occurred.
    fn go(mut self) -> BTreeSet<&'static str> {
        self.use_plain_keys();
        self.use_large_collection(Kind::Hash);
        self.use_large_collection(Kind::SortedSet);
        self.operate_under_faults();
        self.fill_disk();
        self.fill_store_while_a_member_is_down();
        self.compact_and_leave();
        self.situations
    }
}

fn batch_of_keys(prefix: &str, batch: usize) -> impl Iterator<Item = Key<'static>> {
    (0..20).map(move |number| Key::new(0, format!("{prefix}{batch}.{number}").as_bytes()).into_owned())
}

#[test]
fn replies_messages_and_log_batches_are_byte_identical() {
    let mut missing = Vec::new();
    let mut hashes = Vec::new();
    for (first_seed, sample) in (0..).zip(SAMPLES) {
        let hash = Hash::shared();
        let mut required = sample.required_situations();
        for seed in (first_seed..SEEDS).step_by(SAMPLES.len()) {
            let occurred = Run::new(sample, seed, &hash).go();
            required.retain(|situation| !occurred.contains(situation));
        }

        missing.extend(required.into_iter().map(|situation| (sample, situation)));
        hashes.push(hash.borrow().0);
    }

    assert!(missing.is_empty(), "these situations should occur: {missing:?}");
    assert!(hashes == EXPECTED, "the hashes are now {hashes:#018x?}");
}
