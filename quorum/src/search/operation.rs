//! When the role of the primary moves, and when it stays.

use rumormill_sim::Condition;
use rumormill_sim::seeds::{reseed, seeds};

use super::dice::Dice;
use super::network::Cut;
use super::process::Process;
use super::setup::{MS, SECOND, Seat, Setup};
use super::world::World;

fn settled(setup: Setup) -> (World, Seat) {
    let mut world = World::new(setup, Dice::new(1));
    world.settle();
    let primary = world.primaries()[0];
    (world, primary)
}

fn finish(mut world: World) {
    world.finish();
    assert!(world.outside.violation.is_none(), "{:?}", world.outside.violation);
}

fn acknowledged(world: &World) -> usize {
    world.outside.history.writes.iter().filter(|write| write.is_acknowledged()).count()
}

#[test]
fn a_single_node_stays_the_primary_while_its_disk_stands() {
    let (mut world, _) = settled(Setup::calm(2));
    world.request_leave(1);
    assert!(world.run_until(10 * SECOND, |world| world.installed() == [0] && world.is_settled()));

    world.set_disk(0, Condition::Stands);
    world.act(0, Process::run_command);

    assert!(!world.run_until(30 * SECOND, |world| world.primaries().is_empty()));
    finish(world);
}

#[test]
fn disks_that_are_all_slow_only_delay_the_replies() {
    const COMMANDS: usize = 20;
    for seed in seeds(8) {
        let mut world =
            World::new(Setup { log_us: 3 * SECOND, record_us: 6 * SECOND, ..Setup::calm(3) }, Dice::new(reseed(seed)));
        world.settle();
        let primary = world.primaries()[0];

        let run_without_failover = |world: &mut World, duration_us| {
            let has_failed_over = world.run_until(duration_us, |world| world.primaries() != [primary]);
            assert!(!has_failed_over, "seed {seed}\n{}", world.outside.log.join("\n"));
        };

        // The first ceiling may not be saved yet. The replica task then keeps the command, and tries again.
        let deadline_us = world.outside.now_us + 20 * SECOND;
        while world.outside.history.writes.is_empty() && world.outside.now_us < deadline_us {
            world.act(primary, Process::run_command);
            run_without_failover(&mut world, SECOND);
        }
        for _ in 1..COMMANDS {
            run_without_failover(&mut world, 5 * SECOND);
            world.act(primary, Process::run_command);
        }
        run_without_failover(&mut world, 20 * SECOND);

        assert_eq!(acknowledged(&world), COMMANDS, "seed {seed}");
        finish(world);
    }
}

#[test]
fn any_member_can_move_the_primary_and_no_command_in_flight_is_lost() {
    for asked in 0..3 {
        let (mut world, primary) = settled(Setup::calm(3));

        world.act(primary, Process::run_command);
        world.act(asked, Process::request_failover);

        assert!(world.run_until(500 * MS, |world| world.primaries().iter().any(|seat| *seat != primary)));
        assert_eq!(acknowledged(&world), 1);
        let successor = world.primaries();
        assert!(!world.run_until(30 * SECOND, |world| world.primaries() != successor));
        finish(world);
    }
}

#[test]
fn each_entry_reaches_each_follower_once() {
    let (mut world, primary) = settled(Setup { message_bytes: 1 << 20, ..Setup::calm(3) });
    let run_commands = |world: &mut World| {
        for _ in 0..1_000 {
            world.act(primary, Process::run_write);
            world.run(20 * MS);
        }
    };
    let repeated =
        |world: &World| (0..3).map(|seat| world.process(seat).unwrap().member().stats().entries_known).sum::<u64>();

    // The role of the relay may first have to come round to the primary.
    run_commands(&mut world);
    let before = repeated(&world);
    run_commands(&mut world);

    let repeats = repeated(&world) - before;
    assert!(repeats < 50, "{repeats} repeats of 1,000 entries");
}

#[test]
fn rounds_overlap_between_distant_nodes() {
    const COMMANDS: usize = 400;
    // A round trip takes 15 ms on average.
    let (mut world, primary) =
        settled(Setup { delay_us: 10 * MS, log_us: 1, message_bytes: 1 << 20, ..Setup::calm(3) });
    world.act(primary, Process::run_small_command);
    world.run(2 * SECOND);

    let mut waited_ms = 0;
    for _ in 0..COMMANDS {
        world.act(primary, Process::run_small_command);
        waited_ms += world.outside.history.writes.len() - acknowledged(&world);
        world.run(MS);
    }

    // In sequence, a command would wait for its own round and on average half of the one before it.
    let mean_ms = waited_ms as f64 / COMMANDS as f64;
    assert!(mean_ms < 1.5 * 15.0, "{mean_ms} ms");
}

#[test]
fn the_followers_save_a_command_without_waiting_for_the_disk_of_the_primary() {
    let (mut world, primary) = settled(Setup::calm(3));
    world.act(primary, Process::run_command);
    world.run(SECOND);
    world.set_disk(primary, Condition::Stands);

    world.act(primary, Process::run_small_command);
    world.run(100 * MS);
    assert_eq!(acknowledged(&world), 2);

    // The check of the history finds the command, although the disk of the primary has lost it.
    world.crash(primary);
    finish(world);
}

#[test]
fn a_command_waits_for_the_disk_of_the_primary_if_its_followers_have_none() {
    let mut world = World::new(Setup { first_library: 1, first_diskless: 1, ..Setup::calm(3) }, Dice::new(1));
    world.settle();
    world.act(0, Process::run_small_command);
    world.run(SECOND);
    world.set_disk(0, Condition::Stands);

    world.act(0, Process::run_small_command);
    world.run(SECOND);

    assert_eq!(acknowledged(&world), 1);
}

#[test]
fn a_slow_round_does_not_delay_the_next_one() {
    let (mut world, primary) = settled(Setup::calm(3));
    world.act(primary, Process::run_small_command);
    world.run(SECOND);
    world.isolate(&[primary], Cut::Gossip);
    world.act(primary, Process::run_small_command);
    world.act(primary, Process::run_small_command);
    world.run(SECOND);
    world.heal();
    assert!(world.run_until(SECOND, |world| acknowledged(world) == 3));

    // Only one of the two clients writes again.
    world.act(primary, Process::run_small_command);
    world.run(30 * MS);

    assert_eq!(acknowledged(&world), 4);
}
