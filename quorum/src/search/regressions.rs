//! Faults that the search finds only once in thousands of runs.

use std::sync::Arc;

use rumormill_core::ServiceApi as _;
use rumormill_sim::Condition;

use super::dice::Dice;
use super::history::has_marker;
use super::network::Cut;
use super::outside::Milestone;
use super::process::Process;
use super::setup::{MS, NAMES, SECOND, Seat, Setup};
use super::world::World;
use crate::ballot::Voters;
use crate::voter::Role;

fn has_write(world: &World, seat: Seat, id: usize) -> bool {
    let process = world.process(seat).unwrap();
    has_marker(&process.member().keys(process.now(&world.outside)), id)
}

fn voters_at(world: &World, seat: Seat) -> Arc<Voters> {
    Arc::clone(&world.process(seat).unwrap().voter.record.voters)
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

#[test]
fn a_restarted_member_accepts_no_command_behind_a_gap_before_its_first_round() {
    let mut world = World::new(Setup::calm(3), Dice::new(1));
    world.settle();
    let primary = world.primaries()[0];
    let restarted = (primary + 1) % 3;

    // The new process exchanges gossip with the primary, but receives no round.
    world.isolate(&[restarted], Cut::Everything);
    world.cut(&[restarted], &[primary], Cut::Quorum);
    world.crash(restarted);
    world.start(restarted);
    world.run(500 * MS);

    // The message with the first command is lost, and the one with the second arrives.
    let first = world.outside.history.writes.len();
    world.cut(&[restarted], &[primary], Cut::Everything);
    world.act(primary, Process::run_command);
    world.run(100 * MS);
    world.cut(&[restarted], &[primary], Cut::Quorum);
    world.act(primary, Process::run_command);
    assert!(world.run_until(5 * SECOND, |world| has_write(world, restarted, first + 1)));

    assert!(has_write(&world, restarted, first));
}

#[test]
fn a_member_without_a_round_accepts_a_write_behind_a_gap_that_never_closes() {
    let mut world = World::new(Setup::calm(3), Dice::new(1));
    world.settle();
    let primary = world.primaries()[0];
    let writer = (primary + 1) % 3;

    // The primary receives only the second write of a node that then loses its storage.
    let second = world.outside.history.writes.len() + 1;
    world.isolate(&[writer], Cut::Gossip);
    world.act(writer, Process::run_write);
    world.run(20 * MS);
    world.isolate(&[writer], Cut::Nothing);
    world.act(writer, Process::run_write);
    assert!(world.run_until(SECOND, |world| has_write(world, primary, second)));
    assert!(!has_write(&world, primary, second - 1));
    world.wipe(writer);

    world.isolate(&[writer], Cut::Quorum);
    world.start(writer);

    assert!(world.run_until(10 * SECOND, |world| has_write(world, writer, second)), "{:?}", world.outside.violation);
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

/// Returns a cluster whose only voter is `n1`. The member `n2` cannot confirm a round, because its disk stands.
fn sole_voter_beside_a_member() -> World {
    let mut world = World::new(Setup::calm(2), Dice::new(1));
    world.settle();
    world.request_leave(1);
    assert!(world.run_until(10 * SECOND, |world| world.installed() == [0] && world.is_settled()));

    world.start(1);
    world.set_disk(1, Condition::Stands);
    assert!(world.run_until(10 * SECOND, |world| world.process(0).unwrap().member().members().count() == 2));
    world
}

#[test]
fn a_sole_voter_holds_its_replies_once_it_has_voted_for_another_member() {
    let mut world = sole_voter_beside_a_member();
    let voter = |world: &World| {
        let voter = &world.process(0).unwrap().voter;
        (voter.record.voters.names().count(), voter.holds_replies())
    };
    assert_eq!(voter(&world), (1, false));

    // The term of `n1` ends before `n2` can confirm a round, and `n2` claims the next one.
    world.crash(0);
    world.start(0);
    world.set_disk(0, Condition::Stands);
    world.run(10 * SECOND);
    world.set_disk(1, Condition::Works);
    assert!(world.run_until(40 * SECOND, |world| &*world.process(0).unwrap().voter.follower.leader == "n2"));

    // A write that it acknowledged alone would be discarded with the unanswered command.
    assert_eq!(voter(&world), (1, true));
    world.finish();
    assert!(world.outside.violation.is_none(), "{:?}", world.outside.violation);
}

#[test]
fn a_node_takes_over_again_only_when_its_earlier_commands_are_durable() {
    let mut world = World::new(Setup { log_us: 3 * SECOND, ..Setup::calm(3) }, Dice::new(1));
    world.settle();
    let primary = world.primaries()[0];

    // The second command waits for the batch of the first, while the node loses its role and claims it again.
    world.act(primary, Process::run_command);
    world.act(primary, Process::run_command);
    world.act(primary, |process, _| process.voter.role = Role::Deposed { term: process.voter.record.term });
    let successor = world.await_milestone(20 * SECOND, Milestone::TakeOver);

    assert_eq!(successor, Some(primary));
    let member = world.process(primary).unwrap().member();
    assert_eq!(member.replica().own_seq(), member.latest_change());
}

#[test]
fn a_removal_dissolves_no_voters_that_the_removed_name_has_joined_since() {
    let mut world = World::new(Setup::calm(3), Dice::new(1));
    world.settle();
    let primary = world.primaries()[0];
    let (operator, removed) = ((primary + 1) % 3, (primary + 2) % 3);

    world.remove(removed, operator);
    assert!(world.run_until(SECOND, |world| voters_at(world, operator).names().count() == 2));

    // The operator's node is leaving. It still receives ballots, but does not learn of the new member.
    world.request_leave(operator);
    assert!(world.run_until(SECOND, |world| !voters_at(world, primary).names().any(|name| **name == *NAMES[operator])));
    world.isolate(&[operator], Cut::Gossip);
    world.start(removed);
    let is_voter = |world: &World| voters_at(world, operator).names().any(|name| **name == *NAMES[removed]);
    let has_become_voter = world.run_until(3 * SECOND, is_voter);
    world.finish();

    assert!(world.outside.violation.is_none(), "{:?}", world.outside.violation);
    assert!(has_become_voter);
}

/// Five nodes, of which only the first returned seat runs. It has missed two elections, in which the others issued the
/// same voters with a higher rank. The second returned seat has won the last one.
fn after_missed_elections() -> (World, Seat, Seat) {
    let mut world = World::new(Setup::calm(5), Dice::new(1));
    world.settle();
    let operator = world.primaries()[0];

    for _ in 0..2 {
        world.crash(world.primaries()[0]);
        assert!(world.run_until(20 * SECOND, |world| world.primaries().len() == 1));
        world.run(SECOND);
    }
    let last_primary = world.primaries()[0];
    for seat in 0..5 {
        world.crash(seat);
    }

    world.start(operator);
    world.outside.assertions.note_removed_quorum();
    (world, operator, last_primary)
}

#[test]
fn a_removal_also_dissolves_the_later_voters_that_its_node_had_missed() {
    let (mut world, operator, survivor) = after_missed_elections();
    for seat in (0..5).filter(|seat| ![operator, survivor].contains(seat)) {
        world.remove(seat, operator);
    }
    assert!(world.run_until(SECOND, |world| !voters_at(world, operator).are_founded()));
    let dissolved = voters_at(&world, operator);

    world.start(survivor);
    assert!(dissolved < voters_at(&world, survivor));

    assert!(world.run_until(20 * SECOND, |world| world.primaries().len() == 1), "{:?}", world.outside.violation);
}

#[test]
fn a_removal_also_dissolves_later_voters_that_return_after_new_ones_were_founded() {
    let (mut world, operator, returning) = after_missed_elections();
    // This node is believed to be lost, but keeps its directory.
    world.act(operator, |process, outside| assert!(process.remove(returning, outside)));
    for seat in (0..5).filter(|seat| ![operator, returning].contains(seat)) {
        world.remove(seat, operator);
    }
    assert!(world.run_until(3 * SECOND, |world| world.primaries() == [operator]));
    let founded = voters_at(&world, operator);

    // The removed voters come back with it, and have to be dissolved once more.
    world.outside.assertions.note_removed_quorum();
    world.start(returning);
    assert!(founded < voters_at(&world, returning));
    let has_met = world.run_until(2 * SECOND, |world| voters_at(world, operator).family != founded.family);
    assert!(has_met, "{:?}", world.outside.violation);

    assert!(world.run_until(20 * SECOND, |world| world.primaries().len() == 1), "{:?}", world.outside.violation);
}

#[test]
fn a_removal_also_dissolves_the_voters_of_a_family_that_its_node_had_missed() {
    let mut world = World::new(Setup::calm(5), Dice::new(1));
    world.settle();
    let [operator, survivor, lost @ ..] = [0, 1, 2, 3, 4];
    let remove = |world: &mut World, seats: &[Seat], at| {
        world.outside.assertions.note_removed_quorum();
        for &seat in seats {
            world.act(at, |process, outside| assert!(process.remove(seat, outside)));
        }
    };

    // Two nodes found new voters, and the survivor joins them.
    for seat in [operator, survivor, lost[0]] {
        world.crash(seat);
    }
    remove(&mut world, &[operator, survivor, lost[0]], lost[1]);
    assert!(world.run_until(20 * SECOND, |world| voters_at(world, lost[1]).names().count() == 2));
    world.start(survivor);
    assert!(world.run_until(20 * SECOND, |world| voters_at(world, survivor).old.len() == 3));
    for seat in [survivor, lost[1], lost[2]] {
        world.crash(seat);
    }

    world.start(operator);
    remove(&mut world, &lost, operator);
    world.start(survivor);

    assert!(world.run_until(20 * SECOND, |world| world.primaries().len() == 1), "{:?}", world.outside.violation);
}

#[test]
fn a_wiped_member_rejoins_although_the_data_exceeds_a_burst() {
    // In about a third of the runs, the relay reaches the entry of that member by itself.
    for seed in 0..4 {
        let mut world = World::new(Setup { delay_us: 70 * MS, ..Setup::calm(4) }, Dice::new(seed));
        world.settle();
        world.client_interval_us = Some(20 * MS);
        world.run(10 * SECOND);
        world.client_interval_us = None;
        let wiped = (world.primaries()[0] + 1) % 4;

        world.crash(wiped);
        world.wipe(wiped);
        world.start(wiped);

        let has_joined = |world: &World| world.process(wiped).unwrap().member().members().count() > 1;
        assert!(world.run_until(5 * SECOND, has_joined), "seed {seed}");
    }
}
