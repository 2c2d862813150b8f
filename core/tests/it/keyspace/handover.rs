//! A node that leaves, or stops without a disk, takes no deletion with it.
//!
//! Node 0 deletes key 0, evicts the tombstone and departs. Node 1 stays. Node 2 has the key, and returns afterwards.

use super::*;

impl Sim {
    pub(super) fn start_leaving(&mut self, at: usize) {
        self.let_members_change();
        self.with_member(at, Member::leave).unwrap();
    }

    /// Stops a leaving node as soon as it may exit.
    pub(super) fn finish_leaving(&mut self, at: usize) {
        self.run_until_true(600_000, "the node has left", |sim| sim.member(at).members().count() == 1);
        self.crash(at);
    }
}

/// How node 0 departs.
#[derive(Clone, Copy, PartialEq)]
enum Departure {
    Leave,
    DisklessShutdown,
}

/// `store` writes the key. Node 1 is cut off during the deletion, and `reconnect` ends that during the handover.
fn the_key_stays_deleted(strategies: &[Strategy], store: fn(&mut Sim), reconnect: fn(&mut Sim)) {
    for (strategy, seed) in each_strategy_with(0..8).filter(|(strategy, _)| strategies.contains(strategy)) {
        println!("{strategy:?}, seed {seed}");
        let departure = if seed < 4 { Departure::Leave } else { Departure::DisklessShutdown };
        let mut usual = options(strategy, 200);
        usual.config.max_message_bytes = min_message_bytes(&usual);
        let mut options = vec![usual; 3];
        options[0].config.durable = departure == Departure::Leave;
        let delay = Delay::Uniform { least_us: 500, most_us: 60_000 };
        let mut sim = Sim::start(Setup { nodes: options, links: Links { delay, ..LAN }, seed, ..Setup::default() });
        sim.warm_up();

        store(&mut sim);
        assert!(sim.has(0, 0));

        // The later deletions overfill the store of 200 slots, which evicts the tombstone of key 0.
        sim.crash(2);
        sim.partition(&[1]);
        for key in [0].into_iter().chain(100..350) {
            sim.delete(0, key);
            sim.run_for_ms(20);
        }

        if departure == Departure::Leave {
            sim.start_leaving(0);
        }
        // From now on, one peer is enough.
        sim.run_for_ms(6_000);
        reconnect(&mut sim);

        if departure == Departure::Leave {
            sim.finish_leaving(0);
        } else {
            sim.run_until_true(60_000, "the data is handed over", |sim| {
                sim.with_member(0, |member, now| member.is_handed_over(now, Instant::ZERO))
            });
            sim.crash(0);
        }

        sim.restart(1);
        sim.restart(2);
        sim.run_for_ms(60_000);

        assert!(!sim.has(1, 0) && !sim.has(2, 0), "{}", sim.summary());
    }
}

#[test]
fn a_peer_that_still_has_the_key_resynchronizes_first() {
    let store = |sim: &mut Sim| {
        sim.put(2, 0, None);
        sim.fall_silent(60_000);
    };
    the_key_stays_deleted(&Strategy::ALL, store, |sim| sim.heal());
}

#[test]
fn a_peer_resolves_its_holes_first() {
    let store = |sim: &mut Sim| {
        sim.partition(&[1]);
        sim.put(0, 0, None);
        sim.run_for_ms(10_000);
    };

    // After a restart, catching up no longer closes the holes of an interrupted transfer.
    let reconnect = |sim: &mut Sim| {
        sim.heal();
        sim.run_until_true(60_000, "a hole opens", |sim| sim.member(1).deletion_stats().holes > 0);
        sim.partition(&[1]);
        sim.run_for_ms(2_000);
        sim.restart(1);
        sim.heal();
    };

    the_key_stays_deleted(&Strategy::ALL, store, reconnect);
}

#[test]
fn a_peer_learns_of_a_deleted_dot_beyond_a_gap() {
    let store = |sim: &mut Sim| {
        let mut attempt = 0;
        // One push is lost, and the next one has to arrive before the repair.
        sim.run_until_true(600_000, "the key is beyond a gap", |sim| {
            sim.heal();
            sim.delete(2, 0);
            sim.fall_silent(60_000);

            sim.partition(&[2]);
            attempt += 1;
            sim.put(2, 1, None);
            sim.run_for_ms(50 * attempt);

            sim.heal();
            sim.partition(&[1]);
            sim.put(2, 0, None);
            sim.run_until_true(60_000, "the key arrives", |sim| sim.has(0, 0));
            has_gap(sim.member(0))
        });
    };
    the_key_stays_deleted(&[Strategy::Rumor], store, |sim| sim.heal());
}

/// Once all members agree, the strategy has no timer that would repeat the lost requests.
#[test]
fn a_leave_completes_after_a_partition_at_any_moment() {
    for strategy in Strategy::ALL {
        for steps in 0.. {
            assert!(steps < 1_000, "{strategy:?}: the leave should complete without a partition");
            println!("{strategy:?}, partition after {steps} events");
            let mut sim = Sim::three(strategy, 200);
            sim.fall_silent(60_000);

            sim.start_leaving(0);
            let until_us = sim.now_us() + 60_000_000;
            for _ in 0..steps {
                sim.step(until_us);
            }
            if sim.member(0).members().count() == 1 {
                break;
            }

            sim.partition(&[0]);
            sim.run_for_ms(10_000);
            sim.heal();
            sim.finish_leaving(0);
        }
    }
}
