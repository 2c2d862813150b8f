//! What a node concludes about its holes and missed deletions when a member returns, or is lost at a bad moment.

use super::waits::{delete_and_evict_the_tombstone, with_a_smaller_node};
use super::*;

/// The capacity of a store in which node 2 evicts the session.
const KEYS: usize = 200;

fn check_ins(sim: &Sim) -> u64 {
    sim.member(2).deletion_stats().check_ins
}

fn has_vector_of(sim: &Sim, at: usize, peer: usize) -> bool {
    sim.member(at).digest().vector == sim.member(peer).digest().vector
}

/// Runs one event at a time, and stops immediately after the one that makes `is_true` true.
fn step_until(sim: &mut Sim, what: &str, is_true: impl Fn(&Sim) -> bool) {
    let deadline_us = sim.now_us() + 60_000_000;
    while !is_true(sim) {
        let stepped = sim.step(deadline_us);
        assert!(stepped.is_some(), "timed out waiting until {what}: {}", sim.summary());
    }
}

/// Nodes 0 and 1 store a renewed session, and node 1 is down. Node 2 is partitioned. It has missed the renewal, and
/// has evicted the session, which leaves a hole.
fn after_evicting_a_renewed_session(strategy: Strategy) -> Sim {
    let mut sim = Sim::three(strategy, KEYS);
    sim.send(0, "set session old 3000");
    sim.run_for_ms(1_000);

    sim.partition(&[2]);
    sim.send(0, "expire session 1000000");
    sim.run_for_ms(10_000);
    sim.crash(1);

    for page in 0..KEYS {
        sim.send(2, &format!("set p{page} x 2000"));
        sim.run_for_ms(3);
    }
    sim.run_for_ms(20_000);
    assert!(holes(&sim, 2) > 0, "{}", sim.summary());
    sim
}

#[test]
fn a_member_that_returns_is_asked_about_holes_without_a_pause() {
    // While only unreachable members are left to ask, check-ins are 10 s apart. The member returns at several points
    // of that pause.
    for (strategy, pause_ms) in each_strategy_with([0, 2_500, 5_000, 7_500]) {
        let mut sim = after_evicting_a_renewed_session(strategy);
        sim.run_for_ms(pause_ms);

        sim.heal();
        sim.put(0, 0, None);
        step_until(&mut sim, "node 2 hears node 0", |sim| sim.has(2, 0));

        // A check-in asks once per second, and repeats its request until the member has caught up.
        sim.run_until_true(3_000, "the session is restored", |sim| sim.show(2, "session") == "old expires");
    }
}

/// Node 0 overwrites the session while node 2's request about the hole is in flight. It reports the old value as dead,
/// and crashes right after that.
fn after_reporting_an_overwritten_session(request_delay_ms: u64) -> Sim {
    /// Longer than the delay of a link of the [`LAN`].
    const TRANSIT_MS: u64 = 4;

    let mut sim = after_evicting_a_renewed_session(Strategy::Rumor);
    sim.set_extra_delay(2, 0, request_delay_ms * 1_000);

    // Node 2 sends the request when node 0 has confirmed a check-in.
    sim.heal();
    sim.put(0, 0, None);
    step_until(&mut sim, "node 2 hears node 0", |sim| sim.has(2, 0));
    let before = check_ins(&sim);
    step_until(&mut sim, "the check-in completes", |sim| check_ins(sim) > before);

    // The link works only while the request arrives.
    sim.cuts_mut().add(0, 2);
    sim.send(0, "set session new");
    sim.run_for_ms(request_delay_ms);
    sim.heal();
    sim.run_for_ms(TRANSIT_MS);
    sim.crash(0);

    sim.run_for_ms(30_000);
    sim
}

#[test]
fn a_hole_of_an_overwritten_value_stays_open_until_the_successor_arrives() {
    // Rarely, gossip sends the new value in the same moment as the response.
    let mut runs = [50, 70, 90].into_iter().map(after_reporting_an_overwritten_session);
    let mut sim = runs.find(|sim| sim.show(2, "session") == "-").expect("the new value should be lost in some run");

    // Node 1 has the last copy, and would free it if node 2 reported it as dead.
    sim.restart(1);
    sim.run_for_ms(60_000);

    assert_eq!([1, 2].map(|at| sim.show(at, "session")), ["old expires"; 2], "{}", sim.summary());
}

/// Delivers to node 2 one item of a transfer from `sender`. The row has two dots, and belongs to an earlier epoch.
fn receive_part_of_transfer(sim: &mut Sim, sender: usize, after: u64, item: &serde_json::Value) {
    let row = format!("n{sender}@5");
    let body = serde_json::json!({
        "type": "gossip",
        "inc": [sim.member(sender).incarnation(), 2, 0],
        "digest": {&row: 2},
        "data": [[row, after, item]],
    });
    let line = serde_json::json!({"src": format!("n{sender}"), "dest": "n2", "body": body});
    sim.deliver(2, line.to_string().as_bytes()).unwrap();
}

#[test]
fn a_member_that_died_during_a_transfer_does_not_keep_the_holes_of_later_ones_open() {
    let skip = serde_json::json!([1]);
    let mut sim = Sim::three(Strategy::Rumor, KEYS);
    sim.fall_silent(60_000);

    // Node 2 never catches up with node 0. An inquiry lists the skipped dot, whose hole then waits for node 0.
    receive_part_of_transfer(&mut sim, 0, 0, &skip);
    sim.crash(0);
    sim.run_for_ms(20_000);
    assert_eq!(holes(&sim, 2), 1, "{}", sim.summary());

    // The partition rules out another inquiry.
    sim.partition(&[2]);
    receive_part_of_transfer(&mut sim, 1, 0, &skip);
    assert_eq!(holes(&sim, 2), 2);

    let successor = serde_json::json!(["w", 7, 7, 1]);
    receive_part_of_transfer(&mut sim, 1, 1, &successor);
    sim.run_for_ms(100);

    assert_eq!(holes(&sim, 2), 1, "catching up with node 1 should close its hole: {}", sim.summary());
}

#[test]
fn the_pass_of_a_full_node_does_not_replace_those_with_other_members() {
    let mut sim = Sim::start(Setup {
        nodes: [KEYS, 2 * KEYS, KEYS].map(|keys| options(Strategy::Rumor, keys)).into(),
        ..Setup::default()
    });
    sim.warm_up();
    sim.put(0, 0, None);
    sim.fall_silent(60_000);

    // Only node 0 knows that key 0 is deleted.
    sim.partition(&[1]);
    sim.partition(&[2]);
    delete_and_evict_the_tombstone(&mut sim);

    // Node 2 receives the skip, and restarts before it has asked about the key.
    sim.heal();
    sim.partition(&[1]);
    sim.put(2, -1, None);
    step_until(&mut sim, "node 2 has the dots of node 0", |sim| has_vector_of(sim, 2, 0));
    sim.partition(&[0]);
    sim.run_for_ms(1_000);
    sim.restart(2);

    // Node 1 has more keys than node 2 can take, so its passes are those of a full node. None removes key 0.
    for key in 1..=KEYS as i64 {
        sim.put(1, key, None);
        sim.run_for_ms(3);
    }
    sim.heal();
    sim.partition(&[0]);
    sim.run_for_ms(20_000);
    assert!(sim.member(2).deletion_stats().resyncs > 0 && sim.has(2, 0), "{}", sim.summary());

    sim.heal();
    sim.partition(&[1]);
    step_until(&mut sim, "node 2 is ready", |sim| sim.is_ready(2, 0));

    assert!(!sim.has(2, 0), "a ready node should show no deleted key: {}", sim.summary());
}

#[test]
fn a_full_node_passes_on_a_deletion_whose_tombstone_it_cannot_store() {
    const SMALL_STORE_KEYS: i64 = 20;
    const DELETED: i64 = -1;

    let mut sim = with_a_smaller_node(SMALL_STORE_KEYS as usize);
    for key in 0..SMALL_STORE_KEYS {
        sim.put(0, key, None);
    }
    sim.fall_silent(60_000);

    // Node 1 receives only the write, and the full node only its deletion.
    sim.partition(&[2]);
    sim.put(0, DELETED, None);
    sim.run_until_true(5_000, "node 1 has the key", |sim| sim.has(1, DELETED));
    sim.partition(&[1]);
    sim.delete(0, DELETED);
    sim.run_for_ms(100);
    sim.heal();
    sim.partition(&[1]);
    sim.run_until_true(5_000, "the full node has the deletion", |sim| has_vector_of(sim, 2, 0));
    assert_eq!(sim.member(2).store().map.tombstones(), 0);

    sim.crash(0);
    sim.heal();

    // Under constant writes, a difference between the states would cause a pass only after 30 s.
    sim.run_until_true(10_000, "node 1 drops the key", |sim| {
        sim.put(1, 0, None);
        !sim.has(1, DELETED)
    });
}

#[test]
fn a_late_request_of_an_earlier_incarnation_is_not_answered() {
    /// The code of a check-in in the header.
    const CHECK_IN: u64 = 2;

    let mut sim = Sim::three(Strategy::Rumor, KEYS);
    let earlier = sim.member(1).incarnation();
    sim.restart(1);
    let current = sim.member(1).incarnation();
    sim.fall_silent(60_000);

    // The running process could take the response for the answer to a request of its own.
    let mut count_responses = |incarnation: u64| {
        let body = serde_json::json!({"type": "gossip", "inc": [incarnation, 2, 0, CHECK_IN, 7]});
        let line = serde_json::json!({"src": "n1", "dest": "n0", "body": body});
        let before = sim.member(0).stats().gossip_messages_sent;
        sim.deliver(0, line.to_string().as_bytes()).unwrap();
        sim.member(0).stats().gossip_messages_sent - before
    };

    assert_eq!(count_responses(earlier), 0);
    assert_eq!(count_responses(current), 1);
}
