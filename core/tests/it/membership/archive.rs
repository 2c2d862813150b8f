//! Archives: the names and rows of departed nodes are dropped, while their data is kept.

use std::collections::{BTreeMap, VecDeque};

use rand::{RngExt as _, SeedableRng as _};
use rand_xorshift::XorShiftRng;
use rumormill_core::{Applied, Event, Member, Now};

use super::*;
use crate::support::{reseed, sample, seeds};

/// Number of nodes per archive.
const BATCH: usize = 64;
/// With batches of this size, an archive is written to disk in parts.
const BATCH_BYTES: usize = 4 << 10;
/// The indices of the two permanent members.
const STAY: [usize; 2] = [0, 1];

/// Two permanent members, short-lived instances, and their expected state.
struct Turnover {
    cluster: Sim,
    config: Config,
    rng: XorShiftRng,
    /// The running instances, oldest first.
    present: VecDeque<usize>,
    next: usize,
    keys: BTreeMap<i64, i64>,
    counted: i128,
    /// The keys written once, by the instance with that number, each with its position among that instance's changes.
    once: BTreeMap<i64, u64>,
}

impl Turnover {
    fn new(seats: usize, config: Config, seed: u64) -> Self {
        let links = Links { delay: Delay::Uniform { least_us: 1_000, most_us: 30_000 }, ..Links::default() };
        let mut cluster = Sim::vacant((0..seats).map(|at| format!("n{at}")), links, reseed(seed));
        cluster.let_members_change();

        let rng = XorShiftRng::seed_from_u64(reseed(seed));
        let mut new = Self {
            cluster,
            config,
            rng,
            present: VecDeque::new(),
            next: STAY.len(),
            keys: BTreeMap::new(),
            counted: 0,
            once: BTreeMap::new(),
        };

        for at in STAY {
            new.start_empty(at, &STAY);
        }
        new.cluster.run_for_ms(5 * DISK_MS);
        new
    }

    /// Starts a node with an empty disk.
    fn start_empty(&mut self, at: usize, list: &[usize]) {
        if self.config.durable {
            self.cluster.set_disk(at, Disk::new(DISK_MS * 1_000, self.rng.random()));
        }
        self.start(at, list);
    }

    fn start(&mut self, at: usize, list: &[usize]) {
        let ids: Vec<_> = list.iter().map(|at| self.cluster.ids()[*at].clone()).collect();
        let config = self.config;
        let nodes = self.cluster.len() + 1;
        let limits = Limits {
            nodes,
            rows: 4 * nodes,
            known_peers: 8,
            keys: 4 * nodes + BATCH,
            values: 16,
            staged_bytes: BATCH_BYTES,
            ..Heap::LIMITS
        };

        self.cluster.start(at, |seat| {
            let mut node = Node::with_limits(seat.config(config), limits).unwrap();
            let body = json!({"type": "init", "msg_id": 1, "node_id": seat.id, "node_ids": ids});
            node.handle_line(seat.now, json!({"src": "c0", "dest": seat.id, "body": body}).to_string().as_bytes())
                .unwrap();
            node
        });
    }

    /// Kills a node, and starts it with one permanent member as its contact.
    fn restart(&mut self, at: usize) {
        self.cluster.crash(at);
        let contact = if at == STAY[0] { STAY[1] } else { STAY[0] };
        self.start(at, &[contact, at]);
    }

    fn with<R>(&mut self, at: usize, act: impl FnOnce(&mut Member<Heap>, Now) -> R) -> R {
        self.cluster.with(at, |node, now| act(node.member_mut().unwrap(), now))
    }

    fn member(&self, at: usize) -> &Member<Heap> {
        self.cluster.node(at).member().unwrap()
    }

    fn running(&self) -> Vec<usize> {
        STAY.into_iter().chain(self.present.iter().copied()).collect()
    }

    /// Starts a new instance, which a member admits.
    fn join(&mut self, by: usize) -> usize {
        let at = self.next;
        let id = self.cluster.ids()[self.next].clone();
        self.next += 1;
        self.start_empty(at, &[at]);
        self.with(by, |member, now| member.admit(now, &id)).unwrap();
        self.present.push_back(at);
        at
    }

    /// Kills and evicts an instance.
    fn end(&mut self, at: usize, by: usize) {
        self.cluster.crash(at);
        self.present.retain(|present| *present != at);
        let id = self.cluster.ids()[at].clone();
        self.with(by, |member, now| member.forget(now, &id)).unwrap();
    }

    /// Writes a key, or deletes it if there is no value.
    fn write(&mut self, at: usize, key: i64, value: Option<i64>) {
        let change = match value {
            Some(value) => Change::Write { key: Value::Int(key), value: Value::Int(value) },
            None => Change::Delete { key: Value::Int(key) },
        };
        let dot = self.with(at, |member, now| member.update(now, change)).unwrap().unwrap();

        self.once.remove(&key);
        if key == at as i64 && !STAY.contains(&at) {
            self.once.insert(key, dot.seq);
        }
        match value {
            Some(value) => self.keys.insert(key, value),
            None => self.keys.remove(&key),
        };
    }

    fn count(&mut self, at: usize) {
        self.with(at, |member, now| member.add_to_counter(now, "requests", 1)).unwrap();
        self.counted += 1;
    }

    /// Advances time. A node that counts a write as applied must store it at all times, or it would consider it
    /// deleted.
    fn run_for_ms(&mut self, ms: u64) {
        let until_us = self.cluster.now_us() + 1_000 * ms;
        while let Some(at) = self.cluster.step(until_us) {
            if !self.running().contains(&at) {
                continue;
            }
            let Some(member) = self.cluster.node(at).member() else { continue };

            let causality = &member.replica().causality;
            for (id, row) in causality.rows.iter().filter(|(id, _)| causality.name(*id).0 == "~archive") {
                let has_gap = row.highest() > row.frontier || !member.store().seek(id, row.frontier).is_at_end();
                assert!(!has_gap, "the archive at n{at} should have no gap");
            }

            for (key, seq) in &self.once {
                let row = causality.find_row(&format!("n{key}@1"));
                let is_applied = row.is_some_and(|row| causality.rows.get(row).contains(*seq));
                assert!(!is_applied || member.store().map.get(Value::Int(*key)).is_some(), "n{at} is missing {key}");
            }
        }
        self.cluster.run_until(until_us);
    }

    /// Runs until convergence, and checks the state against the writes.
    fn converge(&mut self) {
        let running = self.running();
        let has_converged = run_until(&mut self.cluster, 100, 120_000, |cluster| {
            let is_saved = |at: &usize| !cluster.node(*at).member().unwrap().is_waiting_for_disk();
            cluster.is_converged() && running.iter().all(is_saved)
        });
        assert!(has_converged, "after n{}:\n{}", self.next - 1, self.cluster.summary());

        for at in self.running() {
            let member = self.member(at);
            let int = |value| if let Value::Int(int) = value { int } else { panic!("{value:?} was not written") };
            let keys: BTreeMap<_, _> =
                member.store().map.iter().map(|(key, value, _)| (int(key), int(value))).collect();
            let differ = |key: &&i64| keys.get(key) != self.keys.get(key);
            let wrong: Vec<_> =
                keys.keys().chain(self.keys.keys()).filter(differ).map(|key| (key, keys.get(key))).collect();
            assert_eq!(member.stats().impostors, 0, "n{at}");
            assert_eq!(wrong, [], "n{at} after n{}", self.next - 1);
            assert_eq!(member.counter("requests").unwrap_or(0), self.counted, "n{at} after n{}", self.next - 1);
        }
    }

    /// Starts an instance that writes a key and adds to the counter, and removes the oldest instance.
    fn turn(&mut self) {
        let at = self.join(self.present.back().copied().unwrap_or(STAY[0]));
        self.converge();

        self.write(at, at as i64, Some(at as i64));
        self.count(at);
        self.converge();

        if self.present.len() > 3 {
            self.end(self.present[0], at);
            self.converge();
        }
    }

    /// Returns whether the node has created an archive. The first of the two calls may only record which nodes have
    /// left.
    #[expect(deprecated, reason = "archives of earlier versions still have to be read")]
    fn archive(&mut self, at: usize) -> bool {
        for _ in 0..2 {
            let has_archived = self.with(at, Member::archive).unwrap();
            if has_archived {
                return true;
            }
        }
        false
    }

    /// Lets a node join now, and returns what it learns.
    fn join_and_learn(&mut self) -> Learned {
        let at = self.join(STAY[0]);
        self.converge();
        let causality = &self.member(at).replica().causality;
        Learned { names: causality.members.known(), rows: causality.rows.len() }
    }
}

/// The sizes of a node's tables of names and rows.
struct Learned {
    names: usize,
    rows: usize,
}

/// Polls all events of a node, and returns how many report a write or a membership change.
fn drain_changes(member: &mut Member<Heap>, _: Now) -> usize {
    let mut changes = 0;
    while let Some(event) = member.poll_event() {
        if let Event::Changed { change: Applied::Written { .. } | Applied::Member { .. }, .. } = event {
            changes += 1;
        }
    }
    changes
}

/// Returns a cluster with enough departed instances for an archive.
fn turned(config: Config) -> Turnover {
    let mut turnover = Turnover::new(3 * BATCH, config, 1);
    for _ in 0..BATCH + 3 {
        turnover.turn();
    }
    // Equal states are not enough: a late `Settled` event would make a member report each archived entry.
    turnover.cluster.fall_silent(60_000);
    turnover
}

#[test]
fn a_joining_node_learns_no_archived_names_or_rows() {
    for strategy in Strategy::ALL {
        let mut turnover = turned(Config { events: true, ..with(strategy) });

        assert!(!turnover.archive(0), "archiving should be refused while events are pending");
        for at in STAY {
            assert!(turnover.with(at, drain_changes) > 0);
        }

        assert!(turnover.archive(0));
        assert!(!turnover.archive(0), "nothing should be left to archive");
        turnover.converge();
        for at in STAY {
            assert_eq!(turnover.with(at, drain_changes), 0, "archiving should emit no change events");
        }

        // Five members, the new node and the archive. Some of their rows have no entries.
        let Learned { names, rows } = turnover.join_and_learn();
        assert!(names == 7 && rows <= 7, "{strategy:?}: {names} names, {rows} rows");

        turnover.cluster.fall_silent(60_000);
    }
}

#[test]
fn a_durable_member_keeps_archived_names_until_it_exits() {
    let mut turnover = turned(Config { durable: true, ..Config::default() });
    assert!(turnover.archive(0));

    // A simulated disk deletes old batches with one of the next ones.
    for _ in 0..10 {
        turnover.converge();
        for at in STAY {
            turnover.count(at);
        }
    }
    turnover.converge();

    for at in STAY {
        assert_eq!(turnover.member(at).replica().causality.members.known(), BATCH + 6);
        turnover.restart(at);
        turnover.converge();
        assert_eq!(turnover.member(at).replica().causality.members.known(), 6, "n{at}");
    }
}

#[test]
fn a_reset_covers_archived_parts_and_rows_with_data_stay() {
    let mut turnover = Turnover::new(2 * BATCH, Config::default(), 1);

    for turn in 0..BATCH + 3 {
        turnover.turn();
        let at = turnover.next - 1;
        match turn {
            0 => _ = turnover.with(at, |member, now| member.insert_into_set(now, "set", "a")).unwrap(),
            1 => broadcast(&mut turnover.cluster, at, 5),
            2 => _ = turnover.with(at, |member, now| member.update(now, Change::Add(7))).unwrap(),
            _ => {}
        }
    }

    // A late push of the last eviction would restore that name until the next archive.
    turnover.cluster.fall_silent(60_000);
    assert!(turnover.archive(0));

    // Five members, the new node and the archive, and the three nodes whose rows have data that is not archived.
    assert_eq!(turnover.join_and_learn().names, 7 + 3);
    let new = turnover.next - 1;
    let member = turnover.member(new);
    assert!(member.set_contains("set", "a"));
    assert!(member.store().set.len() == 1);
    assert!(member.store().counter.value() == 7);

    turnover.with(new, |member, now| member.delete_counter(now, "requests")).unwrap();
    turnover.counted = 0;
    turnover.converge();
}

#[test]
fn a_partitioned_member_also_drops_archived_nodes() {
    for strategy in Strategy::ALL {
        let mut turnover = turned(with(strategy));

        turnover.cluster.partition(&[1]);
        turnover.end(turnover.present[0], 0);
        // A node that is still in the next batch would hide whether the marker ends a membership.
        let id = turnover.cluster.ids()[2].clone();
        turnover.with(0, |member, now| member.admit(now, &id)).unwrap();
        turnover.cluster.heal();
        turnover.converge();

        turnover.cluster.partition(&[1]);
        turnover.with(0, |member, now| member.forget(now, &id)).unwrap();
        turnover.write(0, 2, None);
        turnover.cluster.run_for_ms(3_000);
        assert!(turnover.archive(0));
        turnover.cluster.run_for_ms(60_000);
        assert!(members(&turnover.cluster, 1).contains(&id));

        // The member asks first. If it were asked, the others would relearn the dropped rows from its answer.
        let running = turnover.running();
        let until_us = turnover.cluster.now_us() + 600_000_000;
        for peer in &running {
            turnover.cluster.cuts_mut().remove(1, *peer);
        }
        turnover.cluster.keep_log();
        while !turnover.cluster.log().iter().any(|sent| sent.from == 1 && running.contains(&sent.to)) {
            turnover.cluster.step(until_us).unwrap();
        }

        turnover.cluster.heal();
        turnover.converge();
        assert_eq!(members(&turnover.cluster, 1).len(), 4, "{strategy:?}");
        assert!(turnover.join_and_learn().names <= 7, "{strategy:?}");
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn an_archived_node_returns_its_data_without_double_counting() {
    for strategy in Strategy::ALL {
        let mut turnover = Turnover::new(3 * BATCH, Config { durable: true, ..with(strategy) }, 1);
        for _ in 0..3 {
            turnover.turn();
        }
        let absent = turnover.present[2];

        turnover.cluster.partition(&[absent]);
        let keys = turnover.keys.clone();
        let counted = turnover.counted;
        turnover.write(absent, -1, Some(1));
        turnover.count(absent);
        turnover.cluster.run_for_ms(1_000);
        turnover.end(absent, 0);
        turnover.cluster.heal();
        // The others have not received those two changes.
        turnover.keys = keys;
        turnover.counted = counted;

        for _ in 0..BATCH + 3 {
            turnover.turn();
        }
        turnover.write(0, 2, Some(100));
        assert!(turnover.archive(0));
        turnover.converge();
        turnover.cluster.run_for_ms(10_000);

        turnover.start(absent, &[absent]);
        turnover.present.push_back(absent);
        let id = turnover.cluster.ids()[absent].clone();
        turnover.with(0, |member, now| member.admit(now, &id)).unwrap();

        turnover.keys.insert(-1, 1);
        turnover.counted += 1;
        turnover.converge();

        turnover.count(absent);
        turnover.converge();

        // The node's name is on the other members' disks again.
        for at in STAY {
            turnover.restart(at);
            turnover.converge();
        }
    }
}

#[test]
fn a_restarted_member_resends_all_and_is_not_an_impostor() {
    let mut turnover = Turnover::new(2 * BATCH, Config { durable: true, ..Config::default() }, 1);

    // All entries about departed nodes are in the row of n0.
    for _ in 0..BATCH {
        let at = turnover.join(0);
        turnover.cluster.fall_silent(60_000);
        turnover.end(at, 0);
        turnover.converge();
    }

    turnover.cluster.run_for_ms(1_000);
    turnover.cluster.crash(1);
    assert!(turnover.archive(0));

    turnover.restart(1);
    turnover.converge();
    assert_eq!(turnover.member(0).stats().sessions_taken, 0);
    assert_eq!(turnover.join_and_learn().names, BATCH + 4);

    turnover.cluster.run_for_ms(10_000);
    assert!(turnover.archive(0));
    assert_eq!(turnover.join_and_learn().names, 5);
}

#[test]
fn a_node_learns_of_its_eviction_by_an_archived_node() {
    let mut turnover = Turnover::new(2 * BATCH, Config::default(), 1);
    for _ in 0..BATCH + 2 {
        turnover.turn();
    }

    let by = turnover.present[0];
    let absent = turnover.present[1];
    turnover.cluster.partition(&[absent]);
    turnover.present.retain(|at| *at != absent);
    let id = turnover.cluster.ids()[absent].clone();
    turnover.with(by, |member, now| member.forget(now, &id)).unwrap();
    turnover.cluster.run_for_ms(5_000);

    turnover.end(by, 0);
    assert!(turnover.archive(0));
    turnover.cluster.run_for_ms(10_000);

    turnover.cluster.heal();
    turnover.present.push_back(absent);
    turnover.count(absent);
    turnover.converge();
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_partial_archive_does_not_revive_rows() {
    for strategy in Strategy::ALL {
        let mut turnover = turned(Config { max_message_bytes: 2_000, ..with(strategy) });
        assert!(turnover.archive(0));

        for _ in 0..300 {
            turnover.count(1);
            turnover.run_for_ms(20);
        }
        turnover.converge();

        let names = turnover.join_and_learn().names;
        assert!(names < 16, "{strategy:?}: {names} names");
    }
}

#[test]
fn a_crash_at_any_step_of_persisting_an_archive_is_safe() {
    let mut turnover = turned(Config { durable: true, ..Config::default() });
    assert!(turnover.archive(0));

    for ms in (0..200).step_by(7) {
        turnover.run_for_ms(ms);
        turnover.restart(0);
    }
    turnover.converge();
}

#[test]
fn tombstones_are_purged_after_a_peer_drops_its_rows_late() {
    let mut turnover = turned(Config::default());
    // Otherwise other members would vouch for the late node.
    while let Some(at) = turnover.present.front().copied() {
        turnover.end(at, 0);
    }
    turnover.converge();

    turnover.cluster.cuts_mut().add(0, 1);
    assert!(turnover.archive(0));
    turnover.write(0, 2, None);

    for step in 0..3_000 {
        if step == 600 {
            turnover.cluster.heal();
        }
        // The first digest without the rows overtakes the last ones that list them. The remaining delay keeps the
        // nodes from being equal by chance, which would end a GC round anyway.
        let has_archive = turnover.member(1).replica().causality.members.find("~archive").is_some();
        turnover.cluster.set_extra_delay(1, 0, if has_archive { 50_000 } else { 500_000 });
        for at in STAY {
            turnover.count(at);
        }
        turnover.cluster.run_for_ms(20);
    }

    assert_eq!(turnover.member(0).store().map.tombstones(), 0);
}

/// Injects faults at the moment an archive is created. Returns the number of archives.
fn storm(turnover: &mut Turnover) -> usize {
    /// The one step in which `first` archives. It comes among the first three.
    const FIRST_ARCHIVES: u8 = u8::MAX;

    let running = turnover.running();
    let any = |turnover: &mut Turnover| running[turnover.rng.random_range(0..running.len())];
    let first = any(turnover);
    let second = any(turnover);
    let cut = any(turnover);
    let mut steps: Vec<u8> = (0..8).map(|_| turnover.rng.random_range(0..7)).collect();
    steps.insert(turnover.rng.random_range(0..3), FIRST_ARCHIVES);
    println!("after n{}: n{first} archives, n{second} perhaps, n{cut} may be cut off: {steps:?}", turnover.next - 1);
    turnover.cluster.links_mut().loss = [0.0, 0.2][turnover.rng.random_range(0..2)];

    let mut archives = 0;
    let mut touched = Vec::new();
    for step in steps {
        let runs = |turnover: &Turnover, at| turnover.running().contains(&at);
        match step {
            FIRST_ARCHIVES | 0 => {
                let at = if step == FIRST_ARCHIVES { first } else { second };
                if runs(turnover, at) {
                    let has_archived = turnover.archive(at);
                    archives += usize::from(has_archived);
                }
            }
            1 => _ = turnover.join(if cut == STAY[0] { STAY[1] } else { STAY[0] }),
            2 if !STAY.contains(&first) && runs(turnover, first) && archives > 0 => turnover.end(first, STAY[0]),
            3 => turnover.cluster.partition(&[cut]),
            4 if turnover.config.durable && first != STAY[0] && runs(turnover, first) => turnover.restart(first),
            5 | 6 => {
                // Old keys change, each once.
                let key = turnover.rng.random_range(0..turnover.next as i64 - 8);
                if !touched.contains(&key) {
                    touched.push(key);
                    turnover.write(STAY[0], key, (step == 5).then_some(-key));
                }
            }
            _ => {}
        }

        let pause_ms = [0, 5, 15, 30, 300, 6_000][turnover.rng.random_range(0..6)];
        turnover.run_for_ms(pause_ms);
    }

    let pause_ms = [0, 1_000, 20_000][turnover.rng.random_range(0..3)];
    turnover.run_for_ms(pause_ms);
    turnover.cluster.heal();
    turnover.run_for_ms(5_000);
    turnover.converge();
    turnover.cluster.links_mut().loss = 0.0;
    if !turnover.running().contains(&first) {
        // Other members may know a later incarnation of it.
        turnover.end(first, STAY[0]);
    }
    archives
}

#[test]
#[ignore = "slow; the gate runs it"]
fn faults_during_archiving_neither_lose_nor_revive_keys() {
    for seed in seeds(sample(4)) {
        println!("seed {seed}");
        let strategy = Strategy::ALL[seed as usize % 2];
        // With short messages, an archive arrives in parts.
        let max_message_bytes = if seed & 4 == 0 { 4_000 } else { Config::default().max_message_bytes };
        let config = Config { durable: seed & 2 != 0, max_message_bytes, ..with(strategy) };
        let mut turnover = Turnover::new(3 * BATCH, config, seed);
        let mut archives = 0;

        for turn in 1..=2 * BATCH + 12 {
            turnover.turn();
            if turn % 16 == 0 {
                // From now on, the watermark is above the timestamps of the archived entries.
                turnover.write(STAY[0], -1, None);
            }
            if turn % (BATCH + 6) == 0 {
                turnover.converge();
                archives += storm(&mut turnover);
            }
        }

        assert!(archives > 0, "seed {seed}");
        if config.durable {
            turnover.restart(STAY[1]);
            turnover.run_for_ms(1_000);
        }

        // Retransmitted entries go into the next archives.
        let mut is_done = false;
        for _ in 0..4 {
            turnover.cluster.run_for_ms(20_000);
            turnover.converge();
            is_done = !turnover.archive(STAY[0]);
            if is_done {
                break;
            }
        }

        turnover.cluster.fall_silent(120_000);
        let names = turnover.join_and_learn().names;
        assert!(is_done && names <= BATCH + turnover.running().len(), "seed {seed}: {names} names");
    }
}
