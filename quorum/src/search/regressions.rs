//! Faults that the search finds only once in thousands of runs.

use rumormill_sim::Condition;

use super::dice::Dice;
use super::network::Cut;
use super::process::Process;
use super::setup::{MS, SECOND, Seat, Setup};
use super::world::World;
use super::{new_world, run};

#[track_caller]
fn assert_passes(seed: u64) {
    let mut world = new_world(seed);

    run(&mut world);

    assert!(world.outside.violation.is_none(), "seed {seed}: {:?}", world.outside.violation);
}

/// Writes each of the three registers that the assertions compare.
fn write_registers(world: &mut World, primary: Seat) {
    for _ in 0..3 {
        world.act(primary, Process::run_command);
    }
    world.run(100 * MS);
}

#[test]
fn a_member_repairs_the_holes_from_a_former_primary_before_it_confirms_a_round() {
    let mut world = World::new(Setup::calm(3), Dice::new(1));
    world.settle();
    let primary = world.primaries()[0];
    let (laggard, successor) = ((primary + 1) % 3, (primary + 2) % 3);

    // Commands that only the primary stores supersede acknowledged ones that the laggard is missing.
    world.isolate(&[laggard], Cut::Gossip);
    write_registers(&mut world, primary);
    world.cut(&[primary], &[successor], Cut::Everything);
    write_registers(&mut world, primary);

    // The laggard receives only the message that skips the acknowledged values.
    world.cut(&[primary], &[laggard], Cut::Nothing);
    let has_holes = |world: &World| world.process(laggard).unwrap().member().deletion_stats().holes > 0;
    assert!(world.run_until(SECOND, has_holes));
    world.isolate(&[primary], Cut::Everything);

    // The next primary needs the laggard's confirmation.
    world.cut(&[laggard], &[successor], Cut::Nothing);
    let has_failed_over = world.run_until(5 * SECOND, |world| world.primaries() == [successor]);
    world.finish();

    assert!(world.outside.violation.is_none(), "{:?}", world.outside.violation);
    assert!(has_failed_over);
}

/// Two of five voters have the mode `majority`. One of the other three is wiped, and rejoins. For a moment, it knows
/// only those three as members, which are a quorum without the mode.
#[test]
fn a_node_that_knows_only_some_members_does_not_dissolve_the_voters() {
    assert_passes(3_899_900_499_795_527_189);
    assert_passes(15_479_577_767_129_531_804);
}

/// A request to join is delayed for seconds. It arrives after its sender has announced its departure, but before that
/// sender has exited.
#[test]
fn the_cluster_settles_although_a_departure_overtakes_a_request_to_join() {
    assert_passes(448_278_827_180_211_601);
}

#[test]
fn the_end_of_a_run_restarts_a_process_that_was_shutting_down() {
    let mut world = World::new(Setup::calm(3), Dice::new(1));
    world.settle();
    let primary = world.primaries()[0];

    // The unanswered command delays the hand-over.
    world.act(primary, Process::run_command);
    world.resign(primary);
    assert!(world.process(primary).is_some());
    world.finish();

    assert!(world.outside.violation.is_none(), "{:?}", world.outside.violation);
}

#[test]
fn a_newcomer_whose_first_command_waits_for_the_disk_does_not_count_as_empty() {
    let newcomer = 3;
    let mut world = World::new(Setup { first_library: newcomer, ..Setup::calm(3) }, Dice::new(1));
    world.settle();
    let primary = world.primaries()[0];

    // The newcomer knows no voters yet, so the reply to its command waits only for its own disk.
    world.isolate(&[newcomer], Cut::Everything);
    world.start(newcomer);
    world.run(100 * MS);
    world.set_disk(newcomer, Condition::Stands);
    world.act(newcomer, Process::run_command);

    // It joins a primary that is cut off with an unanswered command, so that line has to be discarded.
    world.isolate(&[primary], Cut::Everything);
    world.cut(&[primary], &[newcomer], Cut::Nothing);
    world.act(primary, Process::run_command);
    world.run(SECOND);
    world.set_disk(newcomer, Condition::Works);
    world.run(10 * SECOND);
    world.finish();

    assert!(world.outside.violation.is_none(), "{:?}", world.outside.violation);
}

/// A newcomer accepts a part of the unconfirmed changes beyond a gap before its first round, which is a documented
/// limit. The message that fills the gap arrives after that round.
#[test]
fn the_message_that_fills_a_gap_is_not_blamed_for_an_earlier_split() {
    // That part comes from the leader in the first run, and from a follower in the second.
    assert_passes(5_936_569_410_983_594_214);
    assert_passes(91_654_724_530_509_668);
}
