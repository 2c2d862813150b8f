//! With `--redis-primary majority`, a leave that succeeds does not stop writes.

use std::assert_matches;

use futures_util::{FutureExt as _, StreamExt as _, stream};
use rumormill_cluster::test_support::log::Log;
use rumormill_cluster::test_support::{Error, Op, PrimaryMode, Shutdown};
use serde_json::json;

use super::world::{Disks, NAMES, World};

impl World {
    fn with_voters(size: usize) -> Self {
        let mut world = Self::new(size, Disks::Off, 0);
        world.configure = |config| config.core.config.strategy = rumormill_core::Strategy::Relay;
        world.restart(0..size);
        assert_eq!(world.ask(0, "SET a 1"), "+OK");
        world
    }

    /// Sends a `leave` request and returns the reply.
    fn start_leave(&mut self, at: usize) -> String {
        let handle = self.node(at).handle.clone();
        let line = json!({"src": "c1", "dest": NAMES[at], "body": {"type": "leave", "msg_id": 1}}).to_string();
        let runtime = &self.processes[at].as_ref().unwrap().runtime;
        let reply = runtime.spawn(async move { handle.lines(stream::iter([line])).concat().await });
        self.until(5, |_| reply.is_finished());

        String::from_utf8(reply.now_or_never().unwrap().unwrap()).unwrap()
    }

    /// Like `start_leave`, but a node that accepts the request is stopped once it has left.
    fn leave(&mut self, at: usize) -> String {
        let reply = self.start_leave(at);
        if reply.contains("leave_ok") {
            self.until(30, |world| world.node(at).members().len() == 1);
            self.crash(at);
        }
        reply
    }

    /// Shuts nodes down together, as `Node::leave` does, and returns their results.
    fn shut_down(&mut self, nodes: &[usize]) -> Vec<Result<(), Error>> {
        let statuses: Vec<_> = nodes.iter().map(|at| self.node(*at).handle.status().clone()).collect();
        for at in nodes {
            self.node(*at).supervisor.shut_down(Shutdown::Leave);
        }

        self.until(10, |world| nodes.iter().all(|at| world.processes[*at].is_none()));
        statuses.iter().map(|status| status.process().outcome.clone().unwrap()).collect()
    }
}

#[test]
fn a_voter_leaves_beside_a_failed_member_only_if_a_quorum_remains() {
    let _log = Log::capture();
    // The failure detector needs more than 0 s and less than 6 s.
    for (size, leaver, seconds) in [(2, 0, 0), (3, 0, 6), (3, 1, 0), (4, 0, 0), (4, 1, 6), (5, 0, 6), (5, 1, 0)] {
        let mut world = World::with_voters(size);
        let failed = NAMES[size - 1];
        world.pause(size - 1);
        world.run(seconds);

        // Only three of five voters are a quorum without both. Otherwise the failed member has to be removed first.
        if size < 5 {
            let reply = world.leave(leaver);
            assert!(reply.contains(&format!("ctl remove {failed}")), "{size} members: {reply}");
            if size == 2 {
                continue;
            }

            assert_eq!(world.ask(leaver, "SET a 2"), "+OK");
            world.submit(0, Op::Expel { name: failed.into() });
        }

        let reply = world.leave(leaver);
        assert!(reply.contains("leave_ok"), "{size} members: {reply}");
        assert_eq!(world.ask(1 - leaver, "SET a 3"), "+OK", "{size} members");
    }
}

#[test]
fn a_healthy_cluster_shrinks_to_one_node_without_a_pause() {
    let _log = Log::capture();
    for [leavers @ .., last] in [[0, 1, 2, 3, 4], [4, 3, 2, 1, 0]] {
        let mut world = World::with_voters(5);
        for at in leavers {
            let reply = world.leave(at);
            assert!(reply.contains("leave_ok"), "{reply}");
        }
        assert_eq!(world.ask(last, "INCR a"), ":2");
    }
}

#[test]
fn a_stop_completes_a_leave_that_has_started() {
    let _log = Log::capture();
    for [leavers @ .., last] in [[0, 2, 1], [2, 1, 0]] {
        let mut world = World::with_voters(3);
        for at in leavers {
            let reply = world.start_leave(at);
            assert!(reply.contains("leave_ok"), "{reply}");
            assert!(world.node(at).members().len() > 1, "the leave should still be in progress");

            world.node(at).supervisor.shut_down(Shutdown::Stop);
            world.until(10, |world| world.processes[at].is_none());
        }

        assert_eq!(world.ask(last, "INCR a"), ":2");
        assert_eq!(world.node(last).members(), [NAMES[last]]);
    }
}

#[test]
fn voters_that_leave_together_take_turns() {
    let _log = Log::capture();
    for (size, leavers, remaining) in [(3, &[1, 2][..], 0), (3, &[0, 1], 2), (4, &[2, 3], 0), (5, &[0, 3, 4], 1)] {
        let mut world = World::with_voters(size);
        let results = world.shut_down(leavers);
        assert!(results.iter().all(Result::is_ok), "{leavers:?} of {size}: {results:?}");
        assert_eq!(world.ask(remaining, "INCR a"), ":2", "{leavers:?} of {size}");
    }
}

#[test]
fn a_library_member_whose_leave_is_refused_stops_in_time_and_remains_a_member() {
    let _log = Log::capture();
    let mut world = World::new(3, Disks::On, 0);
    world.revive(0);
    world.revive(1);

    // The third voter has no primary mode, like a member that embeds the library.
    world.mode = PrimaryMode::Off;
    world.restart([2]);
    world.crash(1);

    let results = world.shut_down(&[2]);
    assert_matches!(&results[0], Err(Error::LeaveRefused(why)) if why.contains("remove n2"), "{results:?}");
    assert_eq!(world.node(0).members(), ["n1", "n2", "n3"]);
}

#[test]
fn only_a_pair_that_lasts_is_warned_of_in_the_log() {
    let log = Log::capture();
    let mut world = World::with_voters(3);
    world.run(70);
    assert_eq!(log.count("a cluster of two"), 0);

    assert!(world.leave(2).contains("leave_ok"));
    world.run(70);

    assert_eq!(log.count("a cluster of two"), 2);
}
