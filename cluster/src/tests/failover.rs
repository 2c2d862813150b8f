//! `--redis-primary majority` keeps every acknowledged write, and needs an operator only if a majority is gone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::FutureExt as _;
use rumormill_core::Strategy;
use rumormill_core::typed::Key;
use tokio::task::JoinHandle;

use super::world::{NAMES, STEPS_PER_SECOND, World};
use crate::config::address::Seed;
use crate::replica::{Op, Restored};
use crate::status::NotReady;
use crate::supervisor::Shutdown;
use crate::test_support::log::Log;
use crate::test_support::seeds::seeds;

impl World {
    /// Starts `size` of five nodes. The first three are the seeds, and unreachable members are evicted.
    fn start(mut self, size: usize) -> Self {
        self.configure = |config| {
            config.seeds.truncate(3);
            config.evict_after = Some(Duration::from_secs(15));
        };
        self.restart(0..size);
        self
    }

    /// Writes as HTTP clients do, which wait only for their node.
    fn write_pages(&mut self, at: usize, count: usize) {
        let commands = self.node(at).handle.0.commands.clone();
        for _ in commands.max_capacity() - commands.capacity()..count {
            let key = Key::new(0, self.below(1_000).to_string().as_bytes()).into_owned();
            let value = Restored::String(vec![b'x'; 4_000]);
            drop(self.node(at).handle.try_submit(Op::Restore { key, value, ttl_ms: None }));
        }
    }

    /// As after SIGTERM with `--forget-after`.
    fn terminate(&self, at: usize) {
        self.node(at).supervisor.shut_down(if self.folder.is_some() { Shutdown::Stop } else { Shutdown::Leave });
    }

    fn stop(&mut self, at: usize) {
        self.terminate(at);
        self.until(30, |world| world.processes[at].is_none());
    }

    fn wipe(&mut self, at: usize) {
        self.crash(at);
        let _ = self.folder.as_ref().map(|folder| std::fs::remove_dir_all(folder.join(NAMES[at])));
    }

    /// A node loses its storage only while all others are voters, which is the condition of the guarantee.
    fn disturb(&mut self, size: &mut usize) {
        let (at, other, links) = (self.below(*size), self.below(*size), self.below(1 << 25));
        let at = self.primaries().first().copied().filter(|_| self.below(3) > 0).unwrap_or(at);
        let may_lose = self.is_settled() && self.processes.iter().flatten().count() == *size;
        let fault = self.below(14);
        tracing::info!(self.step, fault, at, other, may_lose);
        match fault {
            0 | 1 if self.folder.is_some() => self.crash(at),
            0..=2 if may_lose => self.wipe(at),
            3 => self.pause(at),
            4 => self.block(|from, to| [at, other].contains(&from) != [at, other].contains(&to)),
            5 => self.block(|from, _| from == at),
            6 => self.block(|_, to| to == at),
            7 => self.block(|from, to| [at, other].contains(&from) && links >> (5 * from + to) & 1 == 1),
            8 if may_lose && *size > 3 => {
                *size -= 1;
                self.terminate(*size);
            }
            8 | 9 if *size < NAMES.len() => {
                self.revive(*size);
                *size += 1;
            }
            10 => (0..*size).for_each(|at| self.revive(at)),
            _ => self.heal(*size),
        }
    }

    fn heal(&mut self, size: usize) {
        self.block(|_, _| false);
        for at in 0..self.processes.len() {
            if at < size || self.processes[at].is_some() {
                self.revive(at);
            }
        }
    }
}

/// One client per node, and the replies that they received.
#[derive(Default)]
struct Clients {
    pending: [Option<(String, JoinHandle<String>)>; NAMES.len()],
    /// The first lock that is not known to be taken.
    next_lock: usize,
    holders: BTreeMap<String, String>,
    numbers: BTreeSet<String>,
    members: BTreeSet<String>,
}

impl Clients {
    /// All clients contend for the next lock and add the next member, so they repeat the unanswered commands of others.
    fn step(&mut self, world: &mut World) {
        for at in 0..NAMES.len() {
            if let Some((command, reply)) = self.pending[at].take_if(|(_, reply)| reply.is_finished()) {
                self.record(&command, reply.now_or_never().unwrap().unwrap_or_default());
            }
            let command = match world.below(16) {
                _ if self.pending[at].is_some() => continue,
                0 => format!("SET {} {at}-{} NX", self.next_lock, world.step),
                1 => format!("SET {} {at}-{} NX", self.next_lock.saturating_sub(world.below(3)), world.step),
                2 => "INCR number".into(),
                3 => format!("SADD set {}", self.members.len()),
                _ => continue,
            };
            self.pending[at] = world.send(at, &command).map(|reply| (command, reply));
        }
    }

    fn record(&mut self, command: &str, reply: String) {
        match command.split(' ').collect::<Vec<_>>()[..] {
            ["SET", lock, holder, _] if reply == "+OK" || reply == "$-1" => {
                self.next_lock = self.next_lock.max(lock.parse::<usize>().unwrap() + 1);
                let is_double = reply == "+OK" && self.holders.insert(lock.into(), holder.into()).is_some();
                assert!(!is_double, "lock {lock} was granted twice");
            }
            ["INCR", _] if reply.starts_with(':') => assert!(self.numbers.insert(reply), "numbers should be unique"),
            ["SADD", _, member] if reply.starts_with(':') => drop(self.members.insert(member.into())),
            _ => {}
        }
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn no_acknowledged_write_is_lost_in_random_faults() {
    for seed in seeds(2) {
        let (_log, mut size) = (Log::capture(), if seed % 2 == 0 { 3 } else { 5 });
        let (mut world, mut clients) = (World::new(5, seed % 4 < 2, seed), Clients::default());
        world.clock_offsets_s = [(); 5].map(|()| [0, 0, 20, -20, 50, 3_600, -3_600][world.below(7)]);
        let mut world = world.start(size);
        for _ in 0..12 {
            for _ in 0..20 + world.below(160) {
                clients.step(&mut world);
                world.advance();
            }
            world.disturb(&mut size);
        }
        world.heal(size);
        world.run(5);
        world.restart([]);
        let members: BTreeSet<_> = world.ask(0, "SMEMBERS set").split(' ').map(String::from).collect();
        assert!(members.is_superset(&clients.members), "every acknowledged member should be in the set");
        clients.record("INCR number", world.ask(0, "INCR number"));
        clients.record("SET 999999 last NX", world.ask(0, "SET 999999 last NX"));
        let (locks, holders): (Vec<_>, Vec<_>) = clients.holders.into_iter().unzip();
        assert_eq!(
            world.ask(0, &format!("MGET {}", locks.join(" "))),
            format!("*{} {}", locks.len(), holders.join(" "))
        );
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_crash_at_any_point_of_a_large_transaction_leaves_the_old_set_or_the_new_one() {
    for seed in seeds(4) {
        let (_log, size) = (Log::capture(), if seed % 2 == 0 { 3 } else { 5 });
        let mut world = World::new(size, seed % 4 < 2, seed);
        world.configure = |config| config.core.config.strategy = Strategy::Relay;
        world.restart(0..size);
        let add = |key: &str, len: usize| (0..len).fold(format!("SADD {key}"), |line, at| line + &format!(" {at}"));
        let (mut old, mut outcomes) = (world.ask(0, &add("set", 100)), BTreeSet::new());
        // A full message takes more than a step, so some crash follows each one.
        for steps in 1.. {
            let (primary, len) = (world.primaries()[0], 4_500 + steps);
            let (new, mut command) = (format!(":{len}"), format!("MULTI\nDEL set\n{}\nEXEC", add("set", len)));
            if world.below(2) == 0 {
                assert_eq!(world.ask(primary, &format!("DEL next\n{}", add("next", len))), new);
                command = "RENAME next set".into();
            }
            world.run(1);
            for (at, name) in NAMES.iter().enumerate() {
                let bandwidth = if at == primary { 900_000 } else { 500_000 + world.below(400_000) as u64 };
                world.cluster.network.set_bandwidth(super::key(name), bandwidth);
            }
            let reply = world.send(primary, &command).unwrap();
            (0..steps).for_each(|_| world.advance());
            let is_acknowledged = reply.is_finished();
            world.crash(primary);
            world.until(20, |world| !world.primaries().is_empty());
            let successor = world.primaries()[0];
            let mut check = |world: &mut World| {
                let found = world.ask(successor, "SCARD set");
                assert!(found == new || found == old && !is_acknowledged, "step {steps}: {found}, not {old} or {new}");
                old = found;
                old == new
            };
            outcomes.extend((0..10).map(|_| check(&mut world)));
            if is_acknowledged {
                break;
            }
            // The former primary may deliver the transaction from its disk.
            world.revive(primary);
            (0..30).for_each(|_| _ = check(&mut world));
            world.restart([]);
            world.run(2);
            check(&mut world);
        }
        assert_eq!(outcomes.len(), 2, "crashes should occur both before and after the transaction is replicated");
    }
}

#[test]
fn a_primary_keeps_its_term_while_a_large_transaction_is_merged() {
    let mut world = World::new(3, false, 0);
    world.configure = |config| config.core.config.strategy = Strategy::Relay;
    world.restart(0..3);
    assert_eq!((world.ask(0, "INCR n"), world.primaries()), (":1".into(), vec![0]));
    let reply =
        world.send(0, &(0..30_000).fold("SADD set".into(), |line: String, at| line + &format!(" {at}"))).unwrap();
    // Merging takes no simulated time, so the answers are delayed instead.
    for _ in 0..5 {
        world.block(|_, to| to == 0);
        world.run(1);
    }
    world.heal(3);
    world.until(5, |_| reply.is_finished());
    assert_eq!(reply.now_or_never().unwrap().unwrap(), ":30000");
}

#[test]
fn a_slow_follower_becomes_unready_and_slows_writers_only_if_it_is_needed() {
    let mut world = World::new(3, false, 0);
    world.configure = |config| config.core.config.strategy = Strategy::Relay;
    world.restart(0..3);
    assert_eq!((world.ask(0, "INCR n"), world.primaries()), (":1".into(), vec![0]));
    let is_throttled = |world: &mut World| {
        (0..20 * STEPS_PER_SECOND).any(|_| {
            world.write_pages(0, 3);
            world.advance();
            world.node(0).handle.status().replica().throttled_by.is_some()
        })
    };
    world.cluster.network.set_bandwidth(super::key("n3"), 50_000);
    assert!(!is_throttled(&mut world));
    assert_eq!(([0, 1, 2].map(|at| world.is_ready(at)), world.ask(0, "INCR n")), ([true, true, false], ":2".into()));
    world.crash(1);
    assert!(is_throttled(&mut world));
    world.cluster.network.set_bandwidth(super::key("n3"), 10_000_000);
    world.until(30, |world| world.is_ready(2));
    assert_eq!(world.ask(2, "INCR n"), ":3");
}

#[test]
fn a_late_write_of_a_former_primary_loses_whatever_the_clocks_show() {
    for offsets_s in [[50, 0, 0, 0, 0], [0, -3_600, 0, 0, 0]] {
        let mut world = World::new(5, false, 0);
        world.clock_offsets_s = offsets_s;
        let mut world = world.start(3);
        assert_eq!((world.ask(0, "INCR n"), world.primaries()), (":1".into(), vec![0]));
        world.block(|from, to| from == 0 || to == 0);
        world.send(0, "SET lock old NX");
        world.until(5, |world| world.primaries() == [1]);
        assert_eq!(world.ask(1, "SET lock new NX"), "+OK");
        world.heal(3);
        world.restart([]);
        world.run(3);
        assert_eq!((world.ask(0, "GET lock"), world.primaries()), ("new".into(), vec![1]));
    }
}

#[test]
fn other_writers_that_saturate_the_network_do_not_starve_confirmations() {
    let mut world = World::new(5, false, 0).start(3);
    assert_eq!((world.ask(0, "INCR n"), world.primaries()), (":1".into(), vec![0]));
    NAMES.iter().for_each(|name| world.cluster.network.set_bandwidth(super::key(name), 200_000));
    // The term can end while gossip waits to repeat a message that a full queue has dropped.
    let (mut pending, start) = (None::<JoinHandle<String>>, world.step);
    while pending.take_if(|it| it.is_finished()).is_none_or(|it| it.now_or_never().unwrap().unwrap() != "+OK") {
        assert!(world.step < start + 30 * STEPS_PER_SECOND, "a write should be confirmed within 30 s");
        if pending.is_none() && world.step > start + 2 * STEPS_PER_SECOND {
            pending = world.send(0, "SET n 2");
        }
        world.write_pages(0, 5);
        world.advance();
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_torn_candidate_fetches_a_write_from_a_restarted_holder() {
    let (_log, mut world) = (Log::capture(), World::new(5, true, 0).start(3));
    assert_eq!((world.ask(0, "SET lock first"), world.primaries()), ("+OK".into(), vec![0]));
    world.run(1);
    world.block(|from, to| from == 1 || to == 1);
    world.run(5);
    // Each of these values takes longer to repair than an inquiry waits at first.
    let keys = || 'a'..='b';
    keys().for_each(|key| drop(world.ask(0, &format!("SETRANGE {key} 200000 x"))));
    assert_eq!([world.ask(0, "SET name ada"), world.ask(0, "DEL lock")], ["+OK", ":1"]);
    world.cluster.network.set_bandwidth(super::key("n3"), 0);
    world.write_pages(0, 200);
    world.advance();
    world.send(0, &keys().fold("MSET name bob lock second".into(), |line: String, key| format!("{line} {key} 1")));
    world.run(1);
    world.crash(2);
    NAMES.iter().for_each(|name| world.cluster.network.set_bandwidth(super::key(name), 50_000));
    let sent = world.cluster.network.sent_bytes();
    world.block(|_, _| false);
    world.until(30, |world| world.cluster.network.sent_bytes() > sent + 100_000);
    world.crash(0);
    world.revive(2);
    world.node(2).supervisor.drain();
    for _ in 0..240 * STEPS_PER_SECOND {
        if let [primary] = world.primaries()[..] {
            return assert_eq!((primary, world.ask(primary, "MGET name lock")), (1, "*2 ada $-1".into()));
        }
        // This keeps the digests apart.
        (1..3).for_each(|at| drop(world.node(at).handle.try_submit(Op::Add { delta: 1 })));
        world.advance();
    }
    panic!("a primary should have been elected");
}

#[test]
#[ignore = "slow; the gate runs it"]
fn restarts_and_scaling_need_no_operator() {
    for has_disks in [false, true] {
        let (_log, mut world, mut count) = (Log::capture(), World::new(5, has_disks, 0).start(3), 0);
        let mut count = |world: &mut World, at| {
            count += 1;
            assert_eq!(world.ask(at, "INCR n"), format!(":{count}"));
        };
        // The next node stops as soon as the previous one is ready.
        for (at, crashes) in [(0, false), (1, false), (2, false), (2, true), (1, true), (0, true)] {
            if crashes {
                world.crash(at);
            } else {
                world.stop(at);
            }
            count(&mut world, (at + 1) % 3);
            world.revive(at);
            world.until(30, |world| world.is_ready(at));
        }
        world.restart(3..5);
        count(&mut world, 4);
        [4, 3].into_iter().for_each(|at| world.stop(at));
        world.until(3, World::is_settled);
        [0, 1].into_iter().for_each(|at| world.crash(at));
        world.restart(0..2);
        count(&mut world, 0);
        (0..3).for_each(|at| world.crash(at));
        world.restart(0..3);
        assert_eq!(world.ask(0, "GET n"), if has_disks { "8" } else { "$-1" });
    }
}

#[test]
fn a_single_node_restarts_grows_and_is_left_alone_without_an_operator() {
    for has_disks in [false, true] {
        let (_log, mut world) = (Log::capture(), World::new(2, has_disks, 0));
        world.configure = |config| config.seeds.truncate(1);
        world.restart([0]);
        world.crash(0);
        world.restart([0]);
        assert_eq!(world.ask(0, "INCR n"), ":1");
        world.restart([1]);
        world.node(0).supervisor.shut_down(Shutdown::Leave);
        world.until(30, |world| world.processes[0].is_none());
        assert_eq!(world.ask(1, "INCR n"), ":2");
    }
}

#[test]
fn nodes_that_start_in_order_become_ready_before_there_is_a_quorum() {
    let mut world = World::new(5, true, 0).start(3);
    assert_eq!(world.ask(0, "INCR n"), ":1");
    (0..3).for_each(|at| world.crash(at));
    world.wipe(1);
    for at in 0..3 {
        assert_eq!(world.primaries(), [0; 0]);
        world.revive(at);
        world.until(45, |world| world.is_ready(at));
    }
    world.restart([]);
    assert_eq!(world.ask(0, "INCR n"), ":2");
}

#[test]
fn a_lost_majority_is_replaced_only_when_an_operator_removes_it() {
    let (log, mut world) = (Log::capture(), World::new(5, true, 0).start(3));
    assert_eq!(world.ask(0, "INCR n"), ":1");
    [1, 2].into_iter().for_each(|at| world.stop(at));
    world.until(60, |world| world.node(0).members() == ["n1"]);
    world.run(2);
    assert!(world.ask(0, "INCR n").starts_with("-LOADING"));
    assert_eq!(log.count("the voters n2, n3. If they are permanently gone, run `rumormill-net ctl remove NAME`"), 1);
    drop(world.node(0).handle.try_submit(Op::Expel { name: "n2".into() }));
    world.until(2, World::is_settled);
    assert_eq!((world.ask(0, "INCR n"), log.count("writes may be missing")), (":2".into(), 1));
}

#[test]
fn an_empty_node_does_not_found_while_most_of_its_seeds_are_silent() {
    let mut world = World::new(3, false, 0);
    world.configure = |it| it.seeds = (1..=3).map(|port| Seed::Host(format!("127.0.0.1:{port}").into())).collect();
    world.revive(0);
    world.until(40, |world| world.is_ready(0));
    assert!(world.ask(0, "SET lock a NX").starts_with("-LOADING"));
    world.restart([1]);
}

#[test]
fn a_primary_whose_disk_makes_no_progress_is_replaced_and_not_ready() {
    let mut world = World::new(5, true, 0).start(3);
    let old = world.primaries()[0];
    let file = world.folder.as_ref().unwrap().join(NAMES[old]).join("voter.1");
    std::fs::remove_file(&file).and_then(|()| std::fs::create_dir(&file)).unwrap();
    world.until(10, |world| world.primaries().iter().any(|at| *at != old));
    assert!(matches!(world.node(old).handle.status().readiness(), Err(NotReady::NotVoting(_))));
    assert_eq!(world.ask((old + 1) % 3, "INCR n"), ":1");
    std::fs::remove_dir(file).unwrap();
    world.restart([]);
}

#[test]
fn overfull_stores_elect_a_primary_that_only_deletes() {
    let (_log, mut world) = (Log::capture(), World::new(3, false, 0));
    world.configure = |config| config.core.limits.iter_mut().for_each(|limits| limits.keys = 100);
    world.restart(0..3);
    assert_eq!(world.ask(0, "SET a 1"), "+OK");
    world.block(|_, _| true);
    world.run(5);
    for number in 0..240 {
        let key = Key::new(0, number.to_string().as_bytes()).into_owned();
        drop(world.node(number % 3).handle.try_submit(Op::SetInteger { key, value: 1, ttl_ms: None }));
    }
    world.heal(3);
    world.until(40, World::is_settled);
    assert!(world.ask(0, "GETDEL a").starts_with("-OOM"));
    assert_eq!(world.ask(0, "DEL a"), ":1");
    for _ in 0..20 {
        assert_eq!(world.ask(0, "FLUSHDB"), "+OK");
        world.run(5);
        if world.ask(0, "SET a 2") == "+OK" {
            return;
        }
    }
    panic!("writes should have resumed");
}
