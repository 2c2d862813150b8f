//! A command that a successor has served without never appears, and the discard that ensures it loses nothing.

mod history;
mod random;

use futures_util::{FutureExt as _, StreamExt as _, stream};
use rumormill_cluster::front_end::Count;
use rumormill_cluster::test_support::log::Log;
use rumormill_cluster::test_support::nodes::{key, targets};
use rumormill_cluster::test_support::{Error, Op, OpError, PrimaryMode};
use rumormill_core::ServiceApi as _;
use rumormill_core::typed::Key;
use rumormill_store::LogFile;
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::task::JoinHandle;

use super::world::{Disks, NAMES, STEPS_PER_SECOND, World};
use crate::tests::faults::disks::{log_bytes, set_quota};

const DISCARD: &str = "never answered, so it has to start again without them";
const RESTORE: &str = "returns to the data that it has set aside";
/// The keys that [`fill`] writes, each with 4,000 bytes.
const PAGES: usize = 20;

fn set_key(key: &str) -> Op {
    Op::SetInteger { key: Key::new(0, key.as_bytes()).into_owned(), value: 1, ttl_ms: None }
}

/// Writes a key as HTTP and the library do. The result is whether the write is acknowledged.
fn put(world: &World, at: usize, key: &str) -> JoinHandle<bool> {
    let (handle, op) = (world.node(at).handle.clone(), set_key(key));
    world.spawn(at, async move { handle.execute(op).await.is_ok() })
}

/// Reads a node's own replica, as HTTP does.
fn read_key(world: &mut World, at: usize, key: &str) -> Result<bool, OpError> {
    let (handle, key) = (world.node(at).handle.clone(), Key::new(0, key.as_bytes()).into_owned());
    let read = async move { handle.read(move |member, now| member.keys(now).get(&key).is_some()).await };
    world.processes[at].as_ref().unwrap().runtime.block_on(read)
}

fn has_key(world: &mut World, at: usize, key: &str) -> bool {
    read_key(world, at, key).unwrap()
}

/// Writes enough data for a fetch over a slow link to take seconds.
fn fill(world: &mut World, at: usize) {
    let pages: Vec<_> = (0..PAGES).map(|page| format!("SET pages/{page} {}", "x".repeat(4_000))).collect();
    assert_eq!(world.ask(at, &pages.join("\n")), "+OK");
}

impl World {
    #[track_caller]
    fn wait_for<T>(&mut self, task: JoinHandle<T>) -> T {
        self.until(20, |_| task.is_finished());
        task.now_or_never().unwrap().unwrap()
    }

    fn is_refetching(&self, at: usize) -> bool {
        self.processes[at].as_ref().is_some_and(|process| process.node.handle.status().replica().is_refetching)
    }

    /// Whether all running nodes have the same data.
    fn agrees(&self) -> bool {
        let digests = self
            .processes
            .iter()
            .flatten()
            .map(|process| process.runtime.block_on(process.node.handle.read(|member, _| member.digest().short())));
        let digests: Vec<_> = digests.collect();
        digests.iter().all(|digest| digest.is_ok() && *digest == digests[0])
    }

    /// Writes a cart at the primary `n1`, cuts off `side`, and lets `n1` run a deletion that it cannot get confirmed.
    fn strand(&mut self, side: &[usize]) {
        // Real disks decide which node is ready first.
        self.hand_role_to_n1();
        assert_eq!(self.ask(0, "SADD cart apple"), ":1");
        assert_eq!(self.primaries(), [0]);
        self.block(|from, to| side.contains(&from) != side.contains(&to));
        self.send(0, "MULTI\nDEL cart\nSET late/key 1\nEXEC");
        self.advance_by(5);
        for at in side {
            assert!(has_key(self, *at, "late/key"));
        }
    }

    /// Waits for a successor of `n1`, and has it add to the cart.
    fn fail_over(&mut self) -> usize {
        self.until(20, |world| world.primaries().iter().any(|at| *at != 0));
        let successor = *self.primaries().last().unwrap();
        assert_eq!(self.ask(successor, "SADD cart pear"), ":1");
        successor
    }

    /// Checks that every node has the acknowledged commands, and none has the late one.
    #[track_caller]
    fn expect_whole_cart(&mut self) {
        self.settle();
        self.until(20, Self::agrees);
        let primary = self.primaries()[0];
        assert_eq!(self.ask(primary, "SCARD cart"), ":2");
        assert_eq!(self.ask(primary, "EXISTS late/key"), ":0");
    }
}

#[test]
fn a_former_primary_discards_its_late_command_after_any_fault() {
    let faults: [fn(&mut World); 4] = [
        |_| {},
        |world| world.pause(0),
        |world| world.crash(0),
        |world| world.until(60, |world| world.node(1).members() == ["n2", "n3"]),
    ];
    for (disks, fault) in [Disks::On, Disks::Off].into_iter().flat_map(|disks| faults.map(|fault| (disks, fault))) {
        let _log = Log::capture();
        let mut world = World::new(5, disks, 0).start(3);
        world.strand(&[0]);

        fault(&mut world);
        world.fail_over();
        world.heal(3);

        world.expect_whole_cart();
    }
}

#[test]
fn a_discard_is_routine() {
    for disks in [Disks::On, Disks::Off] {
        let log = Log::capture();
        let mut world = World::new(3, disks, 0);
        world.configure = |config| config.is_embedded = true;
        world.restart(0..3);
        fill(&mut world, 0);
        world.strand(&[0]);
        world.fail_over();
        let voters = world.node(1).handle.status().process().election.ballot.standing.clone().unwrap().voters;
        let mut events = world.node(0).handle.events();
        let index = |world: &World, key| world.node(0).is_indexed(key);

        world.cluster.network.set_bandwidth(key("n1"), 40_000);
        world.heal(3);
        world.until(20, |world| world.is_refetching(0));

        // The node neither serves its new replica, nor empties the library's index.
        let mut steps = 0;
        while !world.is_ready(0) && read_key(&mut world, 0, "pages/0") == Err(OpError::Refetching) {
            assert!(index(&world, "pages/0"));
            assert_eq!(world.node(1).members(), NAMES[..3]);
            if let Some(folder) = world.directory(0).filter(|_| steps == 0) {
                assert!(LogFile::Next.path(&folder).exists());
            }
            steps += 1;
            world.advance();
        }
        assert!(steps >= STEPS_PER_SECOND, "80 kB should take two seconds");
        assert!((0..PAGES).all(|page| has_key(&mut world, 0, &format!("pages/{page}"))));

        world.expect_whole_cart();
        assert!(index(&world, "pages/0") && !index(&world, "late/key"));
        assert!(std::iter::from_fn(|| events.try_recv().ok()).any(|event| event.contains("missed")));
        assert_eq!(world.node(1).handle.status().process().election.ballot.standing.as_ref().unwrap().voters, voters);
        assert_eq!((log.count(DISCARD), world.node(0).counts.get(Count::PrimaryDiscarded)), (1, 1));

        // The new log has replaced the old one.
        if let Some(folder) = world.directory(0) {
            assert!(!LogFile::Next.path(&folder).exists());
            world.crash(0);
            world.restart([0]);
            assert_eq!(log.count(DISCARD), 1);
        }
    }
}

#[test]
fn a_follower_that_was_cut_off_with_its_primary_discards_the_command_too() {
    let _log = Log::capture();
    let mut world = World::new(5, Disks::On, 0).start(5);
    world.strand(&[0, 1]);
    world.fail_over();

    world.crash(0);
    world.block(|_, _| false);
    world.until(20, |world| world.node(1).counts.get(Count::PrimaryDiscarded) == 1);
    world.revive(0);

    world.expect_whole_cart();
}

#[test]
fn a_copied_data_directory_does_not_bring_late_commands_back() {
    let _log = Log::capture();
    let mut world = World::new(3, Disks::On, 0).start(3);
    world.strand(&[0]);
    world.crash(0);
    world.fail_over();

    let log = LogFile::Current.path(&world.directory(0).unwrap());
    std::fs::copy(&log, log.with_extension("copy")).unwrap();
    std::fs::rename(log.with_extension("copy"), log).unwrap();
    world.heal(3);

    world.expect_whole_cart();
}

#[test]
fn every_interface_of_a_cut_off_node_withholds_its_acknowledgement() {
    let _log = Log::capture();
    let mut world = World::new(3, Disks::On, 0);
    world.configure = |config| {
        if &*config.name == "n3" {
            config.primary_mode = PrimaryMode::Off;
        }
    };
    world.restart(0..3);
    // Returns whether a write was acknowledged, and the replies to a line and to a Redis command.
    let write_all = |world: &mut World| {
        let handle = world.node(2).handle.clone();
        let line = json!({"src": "c", "dest": "n3", "body": {"type": "broadcast", "msg_id": 1, "message": 1}});
        let line = world.spawn(2, async move { handle.lines(stream::iter([line.to_string()])).concat().await });
        let (write, command) = (put(world, 2, "key"), world.send(2, "SADD set same").unwrap());
        (world.wait_for(write), String::from_utf8(world.wait_for(line)).unwrap(), world.wait_for(command))
    };

    let (is_written, line, command) = write_all(&mut world);
    assert!(is_written && line.contains("broadcast_ok") && command == ":1");

    // The writes change nothing now, and are withheld all the same.
    world.block(|from, to| from == 2 || to == 2);
    assert_eq!(write_all(&mut world), (false, String::new(), String::new()));

    let (is_written, line, command) = write_all(&mut world);
    assert!(!is_written && line.contains("no majority") && command.starts_with("-NOREPLICAS"), "{line} {command}");
    let handle = world.node(2).handle.clone();
    let refused = world.spawn(2, async move { handle.execute(set_key("refused")).await });
    let error = world.wait_for(refused).unwrap_err().into_error(world.node(2).handle.status());
    assert!(matches!(error, Error::NoMajority) && error.nothing_changed());
    assert!(!has_key(&mut world, 2, "refused"));
}

/// Only `n1`, `n2` and `n3` store the pages. `n1` and `n3` have a late command, and discard for the term of `n2`, which no
/// majority stores yet. Then `n2` is lost.
#[test]
fn the_old_replicas_return_if_the_successor_is_lost_before_a_majority_has_its_data() {
    for disks in [Disks::On, Disks::Off] {
        let log = Log::capture();
        let mut world = World::new(5, disks, 0);
        // Votes have to get through between the messages of a transfer.
        world.configure = |config| config.core.config.max_message_bytes = 5_000;
        world.restart(0..5);
        world.block(|from, to| (from >= 3) != (to >= 3));
        world.run(5);
        fill(&mut world, 0);

        let limit_links = |world: &World, names: [&str; 2]| {
            for name in names {
                world.cluster.network.set_link_bandwidth(key("n2"), key(name), 8_000);
            }
        };
        limit_links(&world, ["n4", "n5"]);
        world.strand(&[0, 2]);
        let has_base = |world: &World, at: usize, term| {
            world
                .node(at)
                .handle
                .status()
                .process()
                .election
                .ballot
                .standing
                .as_ref()
                .is_some_and(|own| own.base > term)
        };
        let term = world.node(1).handle.status().process().election.ballot.standing.as_ref().unwrap().base;
        world.until(30, |world| has_base(world, 1, term));

        // Were they to reach `n4` and `n5` before they discard, they would pass the pages on.
        limit_links(&world, ["n1", "n3"]);
        world.block(|from, to| from != 1 && to != 1 && (from >= 3) != (to >= 3));
        world.until(30, |world| world.is_refetching(0) && world.is_refetching(2));

        world.wipe(1);
        world.block(|_, _| false);
        world.until(60, |world| world.primaries().len() == 1);

        let primary = world.primaries()[0];
        assert!((0..PAGES).all(|page| has_key(&mut world, primary, &format!("pages/{page}"))));
        assert!(log.count(RESTORE) >= 1);
    }
}

#[test]
fn the_only_member_that_can_lead_completes_its_fetch_without_a_primary() {
    for disks in [Disks::On, Disks::Off] {
        let _log = Log::capture();
        let mut world = World::new(3, disks, 0);
        world.configure = |config| {
            if &*config.name == "n3" {
                config.primary_mode = PrimaryMode::Off;
            }
        };
        world.restart(0..3);
        world.strand(&[0]);
        let successor = world.fail_over();

        world.crash(successor);
        world.block(|_, _| false);

        world.until(30, |world| world.node(0).counts.get(Count::PrimaryDiscarded) == 1 && world.primaries() == [0]);
        assert_eq!(world.ask(0, "SCARD cart"), ":2");
        assert_eq!(world.ask(0, "EXISTS late/key"), ":0");
    }
}

#[test]
fn overfull_stores_let_every_interface_delete() {
    let _log = Log::capture();
    let mut world = World::new(3, Disks::Off, 0);
    world.configure = |config| config.core.limits.as_mut().unwrap().keys = 100;
    world.restart(0..3);

    // Each node executes 80 writes before it learns of the others', which together exceed the limit of 100.
    world.block(|_, _| true);
    for number in 0..240 {
        world.submit(number % 3, set_key(&number.to_string()));
    }
    world.run(5);
    world.heal(3);
    world.until(40, World::is_settled);

    for at in 0..3 {
        let (handle, key) = (world.node(at).handle.clone(), Key::new(0, at.to_string().as_bytes()).into_owned());
        let deletion = world.spawn(at, async move { handle.execute(Op::Remove { key }).await });
        world.wait_for(deletion).unwrap();
    }
}

#[test]
fn a_disk_without_space_for_two_logs_needs_no_operator() {
    let _log = Log::capture();
    let mut world = World::new(3, Disks::On, 0).start(3);
    for _ in 0..5 {
        fill(&mut world, 0);
    }
    world.strand(&[0]);
    world.fail_over();

    // The next log can only be started.
    let folder = world.directory(0).unwrap();
    world.cluster.network.set_bandwidth(key("n1"), 40_000);
    world.heal(3);
    world.until(20, |world| world.is_refetching(0));
    set_quota(&folder, log_bytes(&folder));

    world.expect_whole_cart();
    assert!(!LogFile::Next.path(&folder).exists());
}

#[test]
fn planned_stops_and_departures_discard_nothing() {
    let log = Log::capture();
    let mut world = World::new(3, Disks::On, 0);
    world.restart(0..3);
    let mut history = history::History::default();
    let mut run_until = |world: &mut World, holds: &dyn Fn(&World) -> bool| {
        let deadline = world.step + 60 * STEPS_PER_SECOND;
        while !holds(world) {
            assert!(world.step < deadline, "the condition should hold within a minute");
            for at in (0..3).filter(|at| world.is_running(*at)) {
                world.submit(at, Op::Add { delta: 1 });
            }
            history.step(world);
        }
    };

    // The primary drains while its other clients go on writing. It stops four times, and then leaves.
    for turn in 0..5 {
        let primary = world.primaries()[0];
        world.node(primary).supervisor.drain();
        run_until(&mut world, &|world| world.primaries().iter().any(|at| *at != primary));
        if turn < 4 {
            world.terminate(primary);
        } else {
            world.leave_and_stop(primary);
        }
        run_until(&mut world, &|world| world.processes[primary].is_none());
        if turn < 4 {
            world.revive(primary);
        }
        run_until(&mut world, &World::is_settled);
    }

    history.check_end(&mut world);
    assert_eq!(log.count(DISCARD), 0);
}

#[test]
fn a_removed_primary_learns_of_its_removal_and_discards_when_it_returns() {
    let log = Log::capture();
    let mut world = World::new(3, Disks::On, 0);
    world.restart(0..3);
    world.strand(&[0]);
    let successor = world.fail_over();
    world.submit(successor, Op::Expel { name: "n1".into() });
    world.run(1);

    world.block(|_, _| false);
    world.until(30, |world| world.node(0).handle.status().replica().is_retired);
    assert_eq!(world.node(successor).members(), ["n2", "n3"]);
    assert_eq!(log.count(DISCARD), 0);

    world.crash(0);
    world.revive(0);
    world.expect_whole_cart();
}

#[test]
fn writes_from_before_the_voters_survive_a_failover() {
    let log = Log::capture();
    let mut world = World::new(3, Disks::On, 0);
    world.mode = PrimaryMode::Off;
    world.revive_first(3);
    world.until(30, |world| (0..3).all(|at| world.is_ready(at) && world.node(at).members().len() == 3));

    // Without voters, a cut-off node acknowledges writes.
    world.block(|from, to| from == 2 || to == 2);
    let write = put(&world, 2, "local");
    assert!(world.wait_for(write));

    // The founders need that node, and no command runs without a majority before that.
    world.mode = PrimaryMode::Majority;
    for at in 0..3 {
        world.crash(at);
        world.revive(at);
    }
    world.run(40);
    assert!(world.ask(1, "SET a 1").starts_with("-LOADING"));
    assert!(log.count("it does not reach the voters n3") >= 1);

    world.heal(3);
    world.settle();
    // The founders' election can depend on how fast the real disks are.
    world.hand_role_to_n1();

    world.strand(&[0]);
    world.fail_over();
    world.heal(3);
    world.expect_whole_cart();
    assert!(has_key(&mut world, 0, "local"));
}

#[test]
fn a_node_that_brings_its_own_data_keeps_it_until_a_majority_stores_it() {
    let _log = Log::capture();
    let mut world = World::new(5, Disks::On, 0).start(3);
    world.mode = PrimaryMode::Off;
    world.configure = |config| config.seeds.clear();
    world.revive(3);
    world.until(30, |world| world.is_ready(3));
    let write = put(&world, 3, "own");
    assert!(world.wait_for(write));

    // The node joins through a primary that is already cut off.
    world.strand(&[0]);
    world.block(|from, to| [0, 3].contains(&from) != [0, 3].contains(&to));
    let (handle, [target]) = (world.node(3).handle.clone(), targets(&["n1"]).try_into().unwrap());
    world.spawn(3, async move { handle.connect(target).await });
    world.until(20, |world| world.node(3).members().len() > 1);
    world.fail_over();

    world.heal(4);
    world.settle();
    world.until(20, World::agrees);
    assert!(has_key(&mut world, 1, "own"));
}

#[test]
fn new_founders_discard_nothing_of_a_majority_that_was_removed_in_error() {
    let log = Log::capture();
    let mut world = World::new(3, Disks::On, 0);
    world.restart(0..3);
    world.block(|from, to| from == 2 || to == 2);
    world.run(5);
    assert_eq!(world.ask(0, "SET majority 1"), "+OK");

    for name in ["n1", "n2"] {
        world.submit(2, Op::Expel { name: name.into() });
    }
    world.until(20, |world| world.primaries() == [0, 2]);
    assert_eq!(world.ask(2, "SET lone 1"), "+OK");

    for at in 0..2 {
        world.crash(at);
    }
    world.heal(3);
    world.settle();
    world.until(20, World::agrees);
    assert_eq!(world.ask(0, "EXISTS majority lone"), ":2");
    assert_eq!(log.count(DISCARD), 0);
}

#[test]
fn the_voters_are_dissolved_once_no_member_has_the_mode() {
    let _log = Log::capture();
    let mut world = World::new(3, Disks::On, 0);
    world.restart(0..3);

    world.mode = PrimaryMode::Off;
    for at in 0..3 {
        world.stop(at);
        world.revive(at);
        world.until(30, |world| world.is_ready(at));
    }
    world.run(2);

    world.block(|_, _| true);
    world.run(6);
    for at in 0..3 {
        let write = put(&world, at, "key");
        assert!(world.wait_for(write));
    }
}

#[test]
fn a_follower_drops_the_commands_of_a_client_that_has_given_up() {
    let _log = Log::capture();
    let mut world = World::new(3, Disks::Off, 0);
    world.restart(0..3);
    assert_eq!(world.primaries(), [0]);
    world.block(|from, to| from == 2 || to == 2);
    world.until(10, |world| world.node(2).handle.status().primary().is_none());

    // One client closes its connection, and the other keeps waiting.
    let port = world.processes[2].as_ref().unwrap().port.clone();
    world.spawn(2, async move { port.connect().write_all(b"SET abandoned 1\r\n").await });
    let patient = world.send(2, "SET awaited 1").unwrap();
    world.advance_by(5);
    world.heal(3);

    assert_eq!(world.wait_for(patient), "+OK");
    world.run(1);
    assert_eq!(world.ask(0, "EXISTS abandoned"), ":0");
}
