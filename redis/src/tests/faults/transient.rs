//! Instances of the library and diskless members come and go, without taking the majority with them.

use rumormill_cluster::test_support::PrimaryMode;
use rumormill_cluster::test_support::log::Log;

use super::world::{Disks, World};

impl World {
    /// Five members, of which the first `primaries` can lead.
    fn with_members(primaries: usize, disks: Disks, is_embedded: bool) -> Self {
        let mut world = Self::new(5, disks, 0);
        if is_embedded {
            world.first_instance = primaries;
        }
        world.revive_first(primaries);
        world.mode = PrimaryMode::Off;
        world.restart(primaries..5);
        world
    }

    fn voters(&self) -> Vec<String> {
        let process = self.node(0).handle.status().process();
        process.election.ballot.standing.iter().flat_map(|own| own.voters.names()).map(ToString::to_string).collect()
    }
}

#[test]
fn three_primaries_tolerate_one_crash_after_all_transient_members_have_vanished() {
    for (disks, is_embedded) in [(Disks::On, true), (Disks::Off, false)] {
        let _log = Log::capture();
        let mut world = World::with_members(3, disks, is_embedded);
        world.until(10, |world| world.voters() == ["n1", "n2", "n3"]);
        assert_eq!(world.ask(4, "SET early 1"), "+OK");

        for at in 2..5 {
            world.crash(at);
        }
        world.run(10);

        assert_eq!(world.ask(0, "INCR early"), ":2");
    }
}

#[test]
fn a_primary_that_is_down_while_the_others_restart_keeps_its_vote() {
    let _log = Log::capture();
    let mut world = World::with_members(3, Disks::On, true);
    world.until(10, |world| world.voters() == ["n1", "n2", "n3"]);
    world.mode = PrimaryMode::Majority;

    for at in 0..3 {
        world.crash(at);
    }
    world.revive_first(2);
    world.run(20);
    world.crash(3);
    world.crash(4);
    world.revive(2);
    world.run(20);

    assert_eq!(world.ask(0, "SET a 1"), "+OK");
}

#[test]
fn a_service_with_a_disk_votes_although_it_cannot_lead() {
    let _log = Log::capture();
    let mut world = World::with_members(3, Disks::On, false);

    world.crash(1);
    world.crash(2);
    world.run(10);

    assert_eq!(world.ask(0, "SET a 1"), "+OK");
}

#[test]
fn instances_that_have_stopped_do_not_pile_up_beside_one_primary() {
    let _log = Log::capture();
    let mut world = World::with_members(1, Disks::Off, true);
    world.until(10, |world| world.voters().len() == 5);

    for at in 2..5 {
        world.stop(at);
        world.run(6);
    }

    assert_eq!(world.ask(0, "SET a 1"), "+OK");
}

#[test]
fn instances_that_vanish_while_the_only_primary_restarts_do_not_pile_up() {
    let _log = Log::capture();
    let mut world = World::with_members(1, Disks::On, true);
    world.until(10, |world| world.voters().len() == 5);
    world.mode = PrimaryMode::Majority;

    for at in 2..5 {
        world.crash(0);
        world.crash(at);
        world.revive(0);
        world.run(20);
    }

    assert_eq!(world.ask(0, "SET a 1"), "+OK");
}

#[test]
fn five_primaries_stay_the_voters_if_only_three_return_from_a_crash() {
    let _log = Log::capture();
    let mut world = World::with_members(5, Disks::On, false);
    world.mode = PrimaryMode::Majority;
    world.run(5);

    for at in 0..5 {
        world.crash(at);
    }
    world.revive_first(3);
    world.run(30);

    assert_eq!(world.ask(0, "SET a 1"), "+OK");
    assert_eq!(world.voters(), ["n1", "n2", "n3", "n4", "n5"]);
}
