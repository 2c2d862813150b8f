//! `--redis-primary majority` keeps every acknowledged write, and needs an operator only if a majority is gone.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};

use futures_util::FutureExt as _;
use rumormill_cluster::front_end::NotReady;
use rumormill_cluster::test_support::log::Log;
use rumormill_cluster::test_support::nodes::key;
use rumormill_cluster::test_support::{Op, Restored, Seed, Shutdown};
use rumormill_core::Strategy;
use rumormill_core::typed::Key;
use tokio::task::JoinHandle;

use super::world::{Disks, NAMES, STEPS_PER_SECOND, World};
use crate::tests::seeds::seeds;

/// Any four consecutive seeds cover all combinations of this and [`size_for`].
fn disks_for(seed: u64) -> Disks {
    if seed % 4 < 2 { Disks::On } else { Disks::Off }
}

fn size_for(seed: u64) -> usize {
    if seed.is_multiple_of(2) { 3 } else { 5 }
}

/// The command that adds the numbers below `len` to a set.
fn add_numbers(key: &str, len: usize) -> String {
    (0..len).fold(format!("SADD {key}"), |line, number| line + &format!(" {number}"))
}

impl World {
    /// Makes the first increment of the key `n`, and checks that `n1` is the primary.
    #[track_caller]
    fn expect_first_node_to_serve(&mut self) {
        assert_eq!(self.ask(0, "INCR n"), ":1");
        assert_eq!(self.primaries(), [0]);
    }

    /// Writes as HTTP clients do, which wait only for their node, until `count` writes are queued.
    fn write_pages(&mut self, at: usize, count: usize) {
        let queued = self.node(at).queued_writes();
        for _ in queued..count {
            let key = Key::new(0, self.below(1_000).to_string().as_bytes()).into_owned();
            let value = Restored::String(vec![b'x'; 4_000]);
            self.submit(at, Op::Restore { key, value, ttl_ms: None });
        }
    }

    /// Injects a random fault, or repairs some. `size` is the number of nodes that should be running.
    ///
    /// A node loses its storage only while all others are voters, which is the condition of the guarantee.
    fn disturb(&mut self, size: &mut usize) {
        let random_node = self.below(*size);
        let other = self.below(*size);
        // One bit for each direction between the five nodes.
        let links = self.below(1 << 25);
        // Two thirds of the faults hit a primary, if there is one.
        let hits_primary = !self.primaries().is_empty() && self.below(3) > 0;
        let at = if hits_primary { self.primaries()[0] } else { random_node };
        let may_lose = self.is_settled() && self.processes.iter().flatten().count() == *size;

        let fault = self.below(14);
        tracing::info!(self.step, fault, at, other, may_lose);
        match fault {
            0 | 1 if self.folder.is_some() => self.crash(at),
            0..=2 if may_lose => self.wipe(at),
            3 => self.pause(at),
            // A partition, a node that cannot send, one that cannot receive, and arbitrary broken directions.
            4 => self.block(|from, to| [at, other].contains(&from) != [at, other].contains(&to)),
            5 => self.block(|from, _| from == at),
            6 => self.block(|_, to| to == at),
            7 => self.block(|from, to| [at, other].contains(&from) && links >> (5 * from + to) & 1 == 1),
            // The cluster shrinks or grows.
            8 if may_lose && *size > 3 => {
                *size -= 1;
                self.terminate(*size);
            }
            8 | 9 if *size < NAMES.len() => {
                self.revive(*size);
                *size += 1;
            }
            10 => self.revive_first(*size),
            _ => self.heal(*size),
        }
    }
}

/// One client per node, and the replies that they received.
#[derive(Default)]
struct Clients {
    /// The command that each client is waiting for.
    pending: [Option<(String, JoinHandle<String>)>; NAMES.len()],
    /// The first lock that is not known to be taken.
    next_lock: usize,
    /// The holder of each lock that was granted.
    holders: BTreeMap<String, String>,
    /// The replies to `INCR`.
    numbers: BTreeSet<String>,
    /// The members whose `SADD` was acknowledged.
    members: BTreeSet<String>,
}

impl Clients {
    /// All clients contend for the next lock and add the next member, so they repeat the unanswered commands of others.
    fn step(&mut self, world: &mut World) {
        for at in 0..NAMES.len() {
            if let Some((command, reply)) = self.pending[at].take_if(|(_, reply)| reply.is_finished()) {
                self.record(&command, reply.now_or_never().unwrap().unwrap_or_default());
            }

            // An idle client sends a command in one of four steps. Some try a lock that was taken recently.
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
                if reply == "+OK" {
                    let earlier_holder = self.holders.insert(lock.into(), holder.into());
                    assert!(earlier_holder.is_none(), "lock {lock} was granted twice");
                }
            }
            ["INCR", _] if reply.starts_with(':') => {
                let is_new = self.numbers.insert(reply);
                assert!(is_new, "numbers should be unique");
            }
            ["SADD", _, member] if reply.starts_with(':') => {
                self.members.insert(member.into());
            }
            _ => {}
        }
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn no_acknowledged_write_is_lost_in_random_faults() {
    const CLOCK_OFFSETS_S: [i64; 7] = [0, 0, 20, -20, 50, 3_600, -3_600];
    for seed in seeds(2) {
        let _log = Log::capture();
        let mut size = size_for(seed);
        let mut clients = Clients::default();
        let mut world = World::new(5, disks_for(seed), seed);
        for at in 0..NAMES.len() {
            world.clock_offsets_s[at] = CLOCK_OFFSETS_S[world.below(CLOCK_OFFSETS_S.len())];
        }
        let mut world = world.start(size);

        // The clients run for 1 to 9 s between two faults, and check each reply.
        for _ in 0..12 {
            for _ in 0..20 + world.below(160) {
                clients.step(&mut world);
                world.advance();
            }
            world.disturb(&mut size);
        }
        world.heal(size);
        world.run(5);
        world.settle();

        let members: BTreeSet<_> = world.ask(0, "SMEMBERS set").split(' ').map(String::from).collect();
        assert!(members.is_superset(&clients.members), "every acknowledged member should be in the set");

        // The counter repeats no number, and each lock still has its holder.
        clients.record("INCR number", world.ask(0, "INCR number"));
        clients.record("SET 999999 last NX", world.ask(0, "SET 999999 last NX"));
        let (locks, holders): (Vec<_>, Vec<_>) = clients.holders.into_iter().unzip();
        let found = world.ask(0, &format!("MGET {}", locks.join(" ")));
        assert_eq!(found, format!("*{} {}", locks.len(), holders.join(" ")));
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_crash_at_any_point_of_a_large_transaction_leaves_the_old_set_or_the_new_one() {
    for seed in seeds(4) {
        let _log = Log::capture();
        let size = size_for(seed);
        let mut world = World::new(size, disks_for(seed), seed);
        world.configure = |config| config.core.config.strategy = Strategy::Relay;
        world.restart(0..size);
        // Each version of the set has its own size. `old` and `new` are replies to `SCARD`.
        let mut old = world.ask(0, &add_numbers("set", 100));
        let mut outcomes = BTreeSet::new();

        // The primary crashes one step later each time. A full message takes more than a step, so some crash follows
        // each one.
        for steps in 1.. {
            let primary = world.primaries()[0];
            let len = 4_500 + steps;
            let new = format!(":{len}");
            let command = if world.below(2) == 0 {
                assert_eq!(world.ask(primary, &format!("DEL next\n{}", add_numbers("next", len))), new);
                "RENAME next set".into()
            } else {
                format!("MULTI\nDEL set\n{}\nEXEC", add_numbers("set", len))
            };
            world.run(1);

            // The followers receive the transaction at different speeds.
            for (at, name) in NAMES.iter().enumerate() {
                let bandwidth = if at == primary { 900_000 } else { 500_000 + world.below(400_000) as u64 };
                world.cluster.network.set_bandwidth(key(name), bandwidth);
            }
            let reply = world.send(primary, &command).unwrap();
            world.advance_by(steps as u64);
            let is_acknowledged = reply.is_finished();
            world.crash(primary);
            world.until(20, |world| !world.primaries().is_empty());

            // Once the new set has been read, the old one must not return. The result is whether it has been read.
            let successor = world.primaries()[0];
            let mut check = |world: &mut World| {
                let found = world.ask(successor, "SCARD set");
                assert!(found == new || found == old && !is_acknowledged, "step {steps}: {found}, not {old} or {new}");
                old = found;
                old == new
            };
            for _ in 0..10 {
                let is_new = check(&mut world);
                outcomes.insert(is_new);
            }
            if is_acknowledged {
                break;
            }

            // The former primary may have the transaction on its disk.
            world.revive(primary);
            for _ in 0..30 {
                check(&mut world);
            }
            world.settle();
            world.run(2);
            check(&mut world);
        }
        assert_eq!(outcomes.len(), 2, "crashes should occur both before and after the transaction is replicated");
    }
}

#[test]
fn a_primary_keeps_its_term_while_a_large_transaction_is_merged() {
    let mut world = World::new(3, Disks::Off, 0);
    world.configure = |config| config.core.config.strategy = Strategy::Relay;
    world.restart(0..3);
    world.expect_first_node_to_serve();

    // Merging takes no simulated time, so the answers are delayed instead, for longer than the usual 4 s. Renewing the
    // block keeps the connections open.
    let reply = world.send(0, &add_numbers("set", 30_000)).unwrap();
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
    let mut world = World::new(3, Disks::Off, 0);
    world.configure = |config| config.core.config.strategy = Strategy::Relay;
    world.restart(0..3);
    world.expect_first_node_to_serve();
    // Writes for up to 20 s, and returns whether the primary has slowed its writers down.
    let write_until_throttled = |world: &mut World| {
        for _ in 0..20 * STEPS_PER_SECOND {
            world.write_pages(0, 3);
            world.advance();
            if world.node(0).handle.status().replica().throttled_by.is_some() {
                return true;
            }
        }
        false
    };

    // n1 and n2 are a quorum without the slow n3.
    world.cluster.network.set_bandwidth(key("n3"), 50_000);
    let is_throttled = write_until_throttled(&mut world);
    assert!(!is_throttled);
    assert_eq!([0, 1, 2].map(|at| world.is_ready(at)), [true, true, false]);
    assert_eq!(world.ask(0, "INCR n"), ":2");

    world.crash(1);
    let is_throttled = write_until_throttled(&mut world);
    assert!(is_throttled);

    world.cluster.network.set_bandwidth(key("n3"), 10_000_000);
    world.until(30, |world| world.is_ready(2));
    assert_eq!(world.ask(2, "INCR n"), ":3");
}

#[test]
fn a_late_write_of_a_former_primary_loses_whatever_the_clocks_show() {
    // In both cases the first primary's clock is ahead of its successor's.
    for offsets_s in [[50, 0, 0, 0, 0], [0, -3_600, 0, 0, 0]] {
        let mut world = World::new(5, Disks::Off, 0);
        world.clock_offsets_s = offsets_s;
        let mut world = world.start(3);
        world.expect_first_node_to_serve();

        // The isolated primary executes a write that it cannot get confirmed.
        world.block(|from, to| from == 0 || to == 0);
        world.send(0, "SET lock old NX");
        world.until(5, |world| world.primaries() == [1]);
        assert_eq!(world.ask(1, "SET lock new NX"), "+OK");

        world.heal(3);
        world.settle();
        world.run(3);
        assert_eq!(world.ask(0, "GET lock"), "new");
        assert_eq!(world.primaries(), [1]);
    }
}

#[test]
fn other_writers_that_saturate_the_network_do_not_starve_confirmations() {
    let mut world = World::new(5, Disks::Off, 0).start(3);
    world.expect_first_node_to_serve();
    world.set_all_bandwidths(200_000);

    // The term can end while gossip waits to repeat a message that a full queue has dropped, so the client retries.
    let start = world.step;
    let mut pending: Option<JoinHandle<String>> = None;
    loop {
        if let Some(finished) = pending.take_if(|reply| reply.is_finished())
            && finished.now_or_never().unwrap().unwrap() == "+OK"
        {
            break;
        }
        assert!(world.step < start + 30 * STEPS_PER_SECOND, "a write should be confirmed within 30 s");

        // The other writers have two seconds to fill the queues.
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
    let _log = Log::capture();
    let mut world = World::new(5, Disks::On, 0).start(3);
    assert_eq!(world.ask(0, "SET lock first"), "+OK");
    assert_eq!(world.primaries(), [0]);
    world.run(1);

    // n2 misses the following writes, which n3 confirms.
    world.block(|from, to| from == 1 || to == 1);
    world.run(5);
    // Each of these values takes longer to repair than an inquiry waits at first.
    for key in ["a", "b"] {
        world.ask(0, &format!("SETRANGE {key} 200000 x"));
    }
    assert_eq!(world.ask(0, "SET name ada"), "+OK");
    assert_eq!(world.ask(0, "DEL lock"), ":1");

    // The primary supersedes them all, behind a backlog of pages. No other member receives that.
    world.cluster.network.set_bandwidth(key("n3"), 0);
    world.write_pages(0, 200);
    world.advance();
    world.send(0, "MSET name bob lock second a 1 b 1");
    world.run(1);
    world.crash(2);

    // The primary crashes when n2 has skipped the confirmed writes, but is still missing their successors.
    world.set_all_bandwidths(50_000);
    let sent = world.cluster.network.sent_bytes();
    world.block(|_, _| false);
    world.until(30, |world| world.cluster.network.sent_bytes() > sent + 100_000);
    world.crash(0);

    // n3 has the confirmed writes, but a draining node is not eligible, so n2 has to fetch them.
    world.revive(2);
    world.node(2).supervisor.drain();
    for _ in 0..240 * STEPS_PER_SECOND {
        if let [primary] = world.primaries()[..] {
            assert_eq!(primary, 1);
            assert_eq!(world.ask(primary, "MGET name lock"), "*2 ada $-1");
            return;
        }

        // This keeps the digests apart.
        for at in [1, 2] {
            world.submit(at, Op::Add { delta: 1 });
        }
        world.advance();
    }
    panic!("a primary should have been elected");
}

#[test]
#[ignore = "slow; the gate runs it"]
fn restarts_and_scaling_need_no_operator() {
    for disks in [Disks::Off, Disks::On] {
        let _log = Log::capture();
        let mut world = World::new(5, disks, 0).start(3);
        let mut count = 0;
        let mut increment = |world: &mut World, at| {
            count += 1;
            assert_eq!(world.ask(at, "INCR n"), format!(":{count}"));
        };

        // Two rolling restarts. The next node stops as soon as the previous one is ready.
        let mut restart_in_turn = |world: &mut World, order: [usize; 3], stop: fn(&mut World, usize)| {
            for at in order {
                stop(world, at);
                increment(world, (at + 1) % 3);
                world.revive(at);
                world.until(30, |world| world.is_ready(at));
            }
        };
        restart_in_turn(&mut world, [0, 1, 2], World::stop);
        restart_in_turn(&mut world, [2, 1, 0], World::crash);

        // The cluster grows to five nodes, and shrinks again.
        world.restart(3..5);
        increment(&mut world, 4);
        world.stop(4);
        world.stop(3);
        world.until(3, World::is_settled);

        // A majority crashes.
        world.crash(0);
        world.crash(1);
        world.restart(0..2);
        increment(&mut world, 0);

        // All nodes crash, which only disks survive.
        for at in 0..3 {
            world.crash(at);
        }
        world.restart(0..3);
        let expected = if disks == Disks::On { count.to_string() } else { "$-1".into() };
        assert_eq!(world.ask(0, "GET n"), expected);
    }
}

#[test]
fn a_single_node_restarts_grows_and_is_left_alone_without_an_operator() {
    for disks in [Disks::Off, Disks::On] {
        let _log = Log::capture();
        let mut world = World::new(2, disks, 0);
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
    let mut world = World::new(5, Disks::On, 0).start(3);
    assert_eq!(world.ask(0, "INCR n"), ":1");

    for at in 0..3 {
        world.crash(at);
    }
    world.wipe(1);

    // n2 has lost its storage, so n1 and n2 are no quorum.
    for at in 0..3 {
        assert_eq!(world.primaries(), [0; 0]);
        world.revive(at);
        world.until(45, |world| world.is_ready(at));
    }

    world.settle();
    assert_eq!(world.ask(0, "INCR n"), ":2");
}

#[test]
fn a_lost_majority_is_replaced_only_when_an_operator_removes_it() {
    let log = Log::capture();
    let mut world = World::new(5, Disks::On, 0).start(3);
    assert_eq!(world.ask(0, "INCR n"), ":1");

    // Eviction removes the members, but they remain voters.
    world.stop(1);
    world.stop(2);
    world.until(60, |world| world.node(0).members() == ["n1"]);
    world.run(2);
    assert!(world.ask(0, "INCR n").starts_with("-LOADING"));
    assert_eq!(log.count("the voters n2, n3. If they are permanently gone, run `rumormill-net ctl remove NAME`"), 1);

    world.submit(0, Op::Expel { name: "n2".into() });
    world.until(2, World::is_settled);
    assert_eq!(world.ask(0, "INCR n"), ":2");
    assert_eq!(log.count("writes may be missing"), 1);
}

#[test]
fn empty_nodes_do_not_found_while_one_of_their_seeds_is_silent() {
    let mut world = World::new(3, Disks::Off, 0);
    world.configure =
        |config| config.seeds = (1..=3).map(|port| Seed::Host(format!("127.0.0.1:{port}").into())).collect();

    world.revive(0);
    world.until(40, |world| world.is_ready(0));
    assert!(world.ask(0, "SET lock a NX").starts_with("-LOADING"));

    // Both may have lost their data, so even two of the three seeds are not enough.
    world.revive(1);
    world.until(40, |world| world.is_ready(1));
    assert!(world.ask(1, "SET lock a NX").starts_with('-'));

    world.restart([2]);
    assert_eq!(world.ask(1, "SET lock a NX"), "+OK");
}

#[test]
fn a_primary_whose_disk_makes_no_progress_is_replaced_and_not_ready() {
    let mut world = World::new(5, Disks::On, 0).start(3);
    let old = world.primaries()[0];

    // A directory in place of the file makes each attempt to save the record fail.
    let file = world.folder.as_ref().unwrap().join(NAMES[old]).join("voter.1");
    std::fs::remove_file(&file).unwrap();
    std::fs::create_dir(&file).unwrap();

    world.until(10, |world| world.primaries().iter().any(|at| *at != old));
    assert_matches!(world.node(old).handle.status().readiness(), Err(NotReady::NotVoting(_)));
    assert_eq!(world.ask((old + 1) % 3, "INCR n"), ":1");

    std::fs::remove_dir(file).unwrap();
    world.settle();
}

#[test]
fn overfull_stores_elect_a_primary_that_only_deletes() {
    let _log = Log::capture();
    let mut world = World::new(3, Disks::Off, 0);
    world.configure = |config| config.core.limits.as_mut().unwrap().keys = 100;
    world.restart(0..3);
    assert_eq!(world.ask(0, "SET a 1"), "+OK");

    // Each isolated node executes 80 writes before it notices, which together exceed the limit of 100.
    world.block(|_, _| true);
    for number in 0..240 {
        let key = Key::new(0, number.to_string().as_bytes()).into_owned();
        world.submit(number % 3, Op::SetInteger { key, value: 1, ttl_ms: None });
    }
    world.run(5);
    world.heal(3);
    world.until(40, World::is_settled);

    assert!(world.ask(0, "GETDEL a").starts_with("-OOM"));
    assert_eq!(world.ask(0, "DEL a"), ":1");

    // Each flush frees space for keys of the other nodes, which the next one deletes.
    for _ in 0..20 {
        assert_eq!(world.ask(0, "FLUSHDB"), "+OK");
        world.run(5);
        if world.ask(0, "SET a 2") == "+OK" {
            return;
        }
    }
    panic!("writes should have resumed");
}
