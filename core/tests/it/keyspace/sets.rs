//! Additions to named sets on a node that restarts, also with an incarnation that is too low.

use super::*;

const WRITER: usize = 2;

fn insert(sim: &mut Sim, at: usize, element: &str) {
    sim.execute(at, Operation::SetAdd { set: "days", element }).unwrap();
}

/// Starts the diskless writer with this incarnation. It reaches only `peer`, and adds an element that `peer` receives.
fn restart_beside(sim: &mut Sim, peer: usize, incarnation: u64) {
    sim.heal();
    sim.partition(&[WRITER, peer]);

    let options = sim.options[WRITER];
    sim.crash(WRITER);
    sim.cluster.start(WRITER, |mut seat| {
        seat.life = incarnation;
        Watched::new(seat.node_with_options(options), Form::Json)
    });

    let element = format!("incarnation {incarnation}");
    insert(sim, WRITER, &element);
    sim.run_until_true(60_000, "the peer has the element", |sim| sim.member(peer).set_contains("days", &element));
}

/// Whether the writer stores a later row of its own name than the one that it writes.
fn writes_outdated_row(sim: &Sim) -> bool {
    let replica = sim.member(WRITER).replica();
    !replica.causality.rows.is_newest(replica.own_row().unwrap())
}

#[test]
fn a_node_that_waits_for_a_higher_incarnation_keeps_its_additions() {
    const KNOWN_TO_NODE_0: u64 = 100;
    const KNOWN_TO_NODE_1: u64 = 200;
    const BELOW_BOTH: u64 = 50;

    let mut diskless = options(Strategy::Rumor, 1_000);
    diskless.config.durable = false;
    let mut sim = Sim::start(Setup { nodes: vec![diskless; 3], ..Setup::default() });
    sim.warm_up();

    // Each peer knows another earlier incarnation, and the writer restarts below both.
    restart_beside(&mut sim, 0, KNOWN_TO_NODE_0);
    restart_beside(&mut sim, 1, KNOWN_TO_NODE_1);
    restart_beside(&mut sim, 0, BELOW_BOTH);
    sim.run_until_true(60_000, "the first move", |sim| sim.member(WRITER).incarnation() > KNOWN_TO_NODE_0);

    // The first move is immediate, but the second follows only after a backoff of a second. Meanwhile the writer
    // receives the row of its incarnation that node 1 knows, and still writes its own, lower one.
    sim.heal();
    insert(&mut sim, 1, "healed");
    sim.run_until_true(1_000, "the later row arrives", |sim| writes_outdated_row(sim));

    insert(&mut sim, WRITER, "monday");
    assert!(sim.member(WRITER).set_contains("days", "monday"));

    sim.fall_silent(120_000);
    assert!((0..3).all(|at| sim.member(at).set_contains("days", "monday")), "{}", sim.summary());
}

#[test]
fn a_removal_spares_an_addition_that_it_has_not_seen_although_a_later_one_is_lost() {
    const REMOVER: usize = 0;
    const PEER: usize = 1;
    const BACKLOG: i64 = 1_000;

    let await_entries = |sim: &mut Sim, at, count| {
        sim.run_until_true(60_000, "the entries arrive", |sim| sim.used(at) == count);
    };

    for strategy in Strategy::ALL {
        let mut small_messages = options(strategy, 2 * BACKLOG as usize);
        small_messages.config.max_message_bytes = 2_048;
        let mut sim = Sim::start(Setup { nodes: vec![small_messages; 3], ..Setup::default() });
        sim.warm_up();
        insert(&mut sim, WRITER, "monday");
        sim.fall_silent(60_000);

        // The peer receives an addition that the remover has not seen.
        sim.partition(&[REMOVER]);
        sim.execute(REMOVER, Operation::SetRemove { set: "days", element: "monday" }).unwrap();
        sim.restart(WRITER);
        await_entries(&mut sim, WRITER, 1);
        insert(&mut sim, WRITER, "monday");
        await_entries(&mut sim, PEER, 2);

        // Of the next epoch, it receives the removal of an old entry, but not the entry behind the backlog.
        sim.restart(WRITER);
        await_entries(&mut sim, WRITER, 2);
        sim.partition(&[WRITER]);
        insert(&mut sim, WRITER, "monday");
        for key in 0..BACKLOG {
            sim.put(WRITER, key, None);
        }
        insert(&mut sim, WRITER, "monday");
        sim.run_for_ms(5_000);
        sim.heal();
        sim.partition(&[REMOVER]);
        while sim.member(PEER).store().map.tombstones() == 0 {
            sim.step(u64::MAX).expect("the writer has a backlog");
        }
        sim.crash(WRITER);

        sim.heal();
        sim.run_for_ms(60_000);
        assert!([REMOVER, PEER].iter().all(|at| sim.member(*at).set_contains("days", "monday")), "{strategy:?}");
    }
}

#[test]
fn restarts_leave_two_entries_of_an_element_while_a_member_is_down() {
    let mut sim = Sim::three(Strategy::Rumor, 100);
    sim.crash(0);
    for _ in 0..10 {
        sim.restart(WRITER);
        sim.run_for_ms(10_000);
        insert(&mut sim, WRITER, "monday");
        sim.run_for_ms(10_000);
    }

    assert_eq!(sim.member(WRITER).store().map.stored().count(), 2);
}

#[test]
fn restarts_under_constant_writes_do_not_pile_up_the_entries_of_an_element() {
    const NODES: usize = 25;

    let keep_busy = |sim: &mut Sim, ms: u64| {
        for _ in 0..ms / 20 {
            sim.put(0, 0, None);
            sim.run_for_ms(20);
        }
    };

    for strategy in Strategy::ALL {
        let mut many_members = options(strategy, 100);
        many_members.limits = many_members.limits.map(|limits| Limits { nodes: NODES, known_peers: NODES, ..limits });
        let mut sim = Sim::start(Setup { nodes: vec![many_members; NODES], ..Setup::default() });
        sim.warm_up();

        // The writes keep the members from agreeing.
        for _ in 0..16 {
            sim.restart(WRITER);
            keep_busy(&mut sim, 3_000);
            insert(&mut sim, WRITER, "monday");
            keep_busy(&mut sim, 1_000);
        }

        sim.fall_silent(60_000);
        let entries = sim.used(0) - keys_of(sim.member(0)).len();
        assert_eq!(entries, 2, "{strategy:?}");
    }
}
