//! The verdicts and causes that depend on the whole cluster, each in a run that only just meets or misses them.

use super::{Status, World};
use crate::deletion::history::Finding;
use crate::deletion::plan::Plan;
use crate::support::Rng;

fn three_nodes() -> World {
    let mut rng = Rng::new(0);
    let plan = Plan { nodes: 3, writers: 1, ..Plan::draw_calm(&mut rng) };
    World::new(plan, rng)
}

#[test]
fn a_cluster_that_agrees_but_does_not_fall_silent_fails() {
    let mut world = three_nodes();
    world.change_an_item();

    // The change reaches both peers, but the writer never learns that.
    world.cluster.mute(&[1, 2]);
    let findings = world.settle();

    let is_reported = matches!(&findings[..], [Finding::Failure(what)] if what.contains("does not fall silent"));
    assert!(is_reported, "{findings:?}");
}

#[test]
fn a_newcomer_is_forgotten_only_with_the_last_member_that_knows_it_and_until_all_know_it() {
    let lose_admitting_member = |isolated: &[usize]| {
        let mut world = three_nodes();
        world.change_an_item();
        world.start(world.newcomer());
        for seat in isolated {
            world.cluster.partition(&[*seat]);
        }

        world.operate();
        world.run_for_ms(60_000);
        world.crash(0, Status::Dead);
        world
    };

    assert!(!lose_admitting_member(&[2]).is_newcomer_forgotten);

    let mut world = lose_admitting_member(&[1, 2]);
    world.record_change_while_forgotten(0);
    assert!(world.is_newcomer_forgotten);

    world.heal();
    world.settle();
    world.record_change_while_forgotten(0);
    assert!(!world.is_newcomer_forgotten);
}

#[test]
fn a_member_may_be_left_out_only_while_it_has_missed_a_removal_and_the_readmission() {
    let readmit = |world: &mut World| {
        world.cluster.with(0, |process, now| process.member_mut().add_member(now, "n2")).unwrap();
    };

    // The first change of the members gives each view a new name.
    let mut world = three_nodes();
    world.expel(0, "n2");
    readmit(&mut world);
    world.run_for_ms(60_000);

    world.cluster.partition(&[1, 2]);
    world.change_an_item();
    assert!(!world.may_purge_without(0, 1), "a partition alone");

    world.expel(0, "n2");
    assert!(!world.may_purge_without(0, 1), "the views differ");

    readmit(&mut world);
    world.cluster.heal();
    world.cluster.partition(&[1]);
    world.run_for_ms(60_000);
    assert!(world.may_purge_without(0, 1));

    world.cluster.heal();
    world.run_for_ms(60_000);
    assert!(!world.may_purge_without(0, 1), "the member has caught up");
}
