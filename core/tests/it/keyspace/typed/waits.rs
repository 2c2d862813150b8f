//! What check-ins, resync passes and handovers wait for, and what they must not wait for.

use rumormill_core::ServiceApi as _;
use rumormill_sim::Condition;

use super::*;

fn set_disk_condition(sim: &mut Sim, at: usize, condition: Condition) {
    sim.with_disk(at, |disk| disk.set_condition(condition));
}

/// Node 0 deletes key 0, and then so many others that a store of 200 keys evicts the first tombstone.
pub(super) fn delete_and_evict_the_tombstone(sim: &mut Sim) {
    sim.delete(0, 0);
    for key in 100..350 {
        sim.run_for_ms(20);
        sim.delete(0, key);
    }
    sim.run_for_ms(20);
}

fn put_long(sim: &mut Sim, at: usize, key: i64, ttl_ms: Option<u64>) -> Result<(), OperationError> {
    sim.run_for_ms(5);
    sim.execute(at, Operation::Put { key: Value::Int(key), value: Value::Text(&"x".repeat(80)), ttl_ms })
}

/// Writes the keys from 0 on until the node has no space for another string, and lets them spread.
fn fill_with_long_values(sim: &mut Sim, at: usize) {
    for key in 0.. {
        let result = put_long(sim, at, key, None);
        if result.is_err() {
            break;
        }
    }
    sim.fall_silent(60_000);
}

/// Three nodes with space for 1,000 keys, except that node 2 has space for `keys`.
pub(super) fn with_a_smaller_node(keys: usize) -> Sim {
    let mut sim = Sim::three(Strategy::Rumor, 1_000);
    sim.options[2] = options(Strategy::Rumor, keys);
    sim.restart(2);
    sim.fall_silent(60_000);
    sim
}

#[test]
fn no_member_frees_a_key_whose_renewal_waits_for_the_disk() {
    for strategy in Strategy::ALL {
        let mut sim = Sim::three(strategy, 100);
        sim.send(0, "hset session user ann & expire session 3000");
        sim.run_for_ms(1_000);

        // The renewal is accepted in time, but the disk stalls until long after the old deadline.
        set_disk_condition(&mut sim, 0, Condition::Stands);
        assert_eq!(sim.send(0, "expire session 1000000"), "true");
        sim.run_for_ms(20_000);
        set_disk_condition(&mut sim, 0, Condition::Works);
        sim.run_for_ms(60_000);

        sim.assert_shown("session", "{user=ann} expires", &format!("{strategy:?}"));
    }
}

#[test]
fn a_leaving_node_waits_until_a_peer_has_saved_its_deletions() {
    for stall_after_ms in (0..600).step_by(40) {
        println!("the disk stalls after {stall_after_ms} ms");

        // Only node 0 knows that key 0 is deleted.
        let mut sim = Sim::three(Strategy::Rumor, 200);
        sim.put(2, 0, None);
        sim.fall_silent(60_000);
        sim.crash(2);
        sim.partition(&[1]);
        delete_and_evict_the_tombstone(&mut sim);

        // After this time, one peer is enough for the handover.
        sim.start_leaving(0);
        sim.run_for_ms(6_000);

        // Node 1 receives the handover, and loses whatever it has not saved.
        sim.heal();
        sim.run_for_ms(stall_after_ms);
        set_disk_condition(&mut sim, 1, Condition::Stands);
        sim.run_for_ms(10_000);
        let has_left = sim.member(0).members().count() == 1;
        if has_left {
            sim.crash(0);
        }
        sim.crash(1);
        set_disk_condition(&mut sim, 1, Condition::Works);
        sim.restart(1);
        if !has_left {
            sim.finish_leaving(0);
        }

        sim.restart(2);
        sim.run_for_ms(60_000);
        assert!(!sim.has(1, 0) && !sim.has(2, 0), "{}", sim.summary());
    }
}

#[test]
fn a_late_confirmation_does_not_count_for_the_next_check_in() {
    for deletions in (20..70).step_by(3) {
        // Each request is repeated before its response arrives, so the copies are confirmed during the next check-in.
        let mut sim = Sim::three(Strategy::Rumor, 200);
        sim.set_extra_delay(1, 0, 2_700_000);
        for key in 0..deletions {
            sim.delete(0, key);
            sim.run_for_ms(100);
        }

        // Node 1 never receives the last tombstone.
        sim.cuts_mut().add(0, 1);
        sim.cuts_mut().add(2, 1);
        sim.delete(0, deletions);
        sim.run_for_ms(10_000);

        assert!(sim.member(0).store().map.tombstones() > 0, "after {deletions} deletions: {}", sim.summary());
    }
}

#[test]
fn a_logout_on_a_full_node_is_saved_without_another_write() {
    let mut sim = Sim::three(Strategy::Rumor, 100);
    sim.send(0, "set session x 3000");
    sim.run_for_ms(1_000);

    // The session expires on the partitioned node, whose 100 new keys then evict it.
    sim.partition(&[2]);
    sim.run_for_ms(10_000);
    for key in 0..100 {
        sim.put(2, key, None);
        sim.run_for_ms(10);
    }
    sim.run_for_ms(2_000);
    assert!(holes(&sim, 2) > 0, "{}", sim.summary());

    // There is no space for a tombstone, so the deletion only closes the hole.
    sim.send(2, "del session");
    sim.run_for_ms(100);
    sim.restart(2);

    assert_eq!(holes(&sim, 2), 0, "another member could return the session: {}", sim.summary());
}

#[test]
fn a_full_node_frees_overwritten_values_before_their_successors_arrive() {
    let shorten_values = |sim: &mut Sim| {
        for key in 0..300 {
            sim.put(0, key, None);
            sim.run_for_ms(5);
        }
    };

    // The strings fill all stores. Nothing is deleted, so every value lies above the floor.
    let mut sim = Sim::three(Strategy::Rumor, 1_000);
    fill_with_long_values(&mut sim, 0);

    // The short values are written again after the new keys, so the keys that need their space arrive first.
    sim.partition(&[2]);
    shorten_values(&mut sim);
    for key in -150..0 {
        put_long(&mut sim, 0, key, None).unwrap();
    }
    shorten_values(&mut sim);
    sim.heal();

    sim.run_until_true(120_000, "the full node has all new keys", |sim| (-150..0).all(|key| sim.has(2, key)));
    sim.fall_silent(120_000);
    sim.assert_keys(0..300);
}

#[test]
fn an_expired_write_that_does_not_fit_counts_as_applied_only_once_the_old_value_is_gone() {
    let mut sim = with_a_smaller_node(500);
    sim.put(0, -1, None);
    fill_with_long_values(&mut sim, 2);

    // The new value expires before it reaches the full node.
    sim.partition(&[2]);
    put_long(&mut sim, 0, -1, Some(500)).unwrap();
    sim.run_for_ms(1_000);
    sim.heal();
    sim.run_until_true(60_000, "the full node has applied the write", |sim| {
        sim.member(2).digest().vector == sim.member(0).digest().vector
    });

    assert!(!sim.has(2, -1), "{}", sim.summary());
}

#[test]
fn a_repair_is_not_complete_while_a_returned_key_does_not_fit() {
    let mut sim = with_a_smaller_node(20);
    sim.send(0, "set session x 3000");
    sim.run_for_ms(1_000);

    // Node 2 misses a renewal, and keeps one slot for the session. With its renewal, the session needs two.
    sim.partition(&[2]);
    sim.send(0, "expire session 1000000");
    sim.run_for_ms(10_000);
    for key in 0..19 {
        sim.put(2, key, None);
    }
    sim.heal();
    sim.run_for_ms(30_000);
    assert_eq!(sim.show(2, "session"), "-");

    let source = sim.member(2).replica().causality.members.find("n0").unwrap();
    let mut starts = true;
    let mut poll_repair = |sim: &mut Sim| {
        let is_done = sim.with(2, |watched, now| watched.node.member_mut().unwrap().repair_from(now, source, starts));
        starts = false;
        is_done
    };
    for _ in 0..300 {
        let is_done = poll_repair(&mut sim);
        assert!(!is_done, "the session is still missing: {}", sim.summary());
        sim.run_for_ms(100);
    }

    sim.delete(2, 0);
    sim.run_until_true(60_000, "the repair completes", poll_repair);
    assert_eq!(sim.show(2, "session"), "x expires");
}
