//! A key expires although all members restart more often than its TTL, and no single wrong clock makes it expire early.

use rumormill_sim::Speaker;

use super::*;
use crate::support::{Rng, seeds};

const WRITER: usize = 0;
const KEY: Value<'_> = Value::Int(1);
const TTL_MS: u64 = 100_000;
const HOUR_US: i64 = 3_600_000_000;
/// Each crash loses a little of the measured time, and nodes other than the writer wait for it first.
const LATE_US: u64 = 10_000_000;

impl Nodes {
    /// Writes the key, and returns its deadline.
    fn write_with_ttl(&mut self) -> u64 {
        self.execute(WRITER, Operation::Put { key: KEY, value: Value::Int(1), ttl_ms: Some(TTL_MS) });
        self.now_us() + TTL_MS * 1_000
    }

    fn copies(&self) -> usize {
        self.members().filter(|member| member.store().map.get(KEY).is_some()).count()
    }

    /// Restarts these nodes in turn, one after each pause, for as long as a whole pause remains before `until_us`.
    fn restart_in_turn(&mut self, nodes: &[usize], pause_ms: u64, until_us: u64) {
        for at in nodes.iter().cycle() {
            if self.now_us() + 2_000 * pause_ms > until_us {
                break;
            }
            self.run_for_ms(pause_ms);
            self.restart(*at);
        }
        self.run_until(until_us);
    }
}

#[test]
fn a_lone_node_with_a_disk_counts_the_time_before_its_start() {
    let mut nodes = Nodes::new(1, Storage::Disk);
    let deadline_us = nodes.write_with_ttl();

    nodes.restart_in_turn(&[WRITER], 10_000, deadline_us - 1_000_000);
    assert_eq!(nodes.copies(), 1);

    nodes.run_until(deadline_us + 1_000_000);
    assert_eq!(nodes.copies(), 0);
}

#[test]
fn a_key_expires_after_all_members_were_down_for_its_ttl() {
    let mut nodes = Nodes::new(3, Storage::Disk);
    nodes.write_with_ttl();
    nodes.run_for_ms(5_000);

    (0..3).for_each(|at| nodes.crash(at));
    nodes.run_for_ms(TTL_MS);
    (0..3).for_each(|at| nodes.restart(at));
    nodes.run_for_ms(5_000);

    assert_eq!(nodes.copies(), 0);
}

#[test]
fn a_key_expires_although_its_writer_never_returns() {
    const PAUSE_MS: u64 = 20_000;

    for storage in [Storage::Memory, Storage::Disk] {
        let mut nodes = Nodes::new(3, storage);
        let deadline_us = nodes.write_with_ttl();
        nodes.run_for_ms(5_000);
        nodes.crash(WRITER);

        nodes.restart_in_turn(&[1, 2], PAUSE_MS, deadline_us - 1_000_000);
        assert_eq!(nodes.copies(), 2, "{storage:?}");

        nodes.run_until(deadline_us + LATE_US);
        assert_eq!(nodes.copies(), 0, "{storage:?}");
    }
}

#[test]
fn a_slow_writer_does_not_shorten_the_measure_of_a_running_peer() {
    for writer_returns in [true, false] {
        let mut nodes = Nodes::new(3, Storage::Disk);
        nodes.execute(1, Operation::Put { key: Value::Int(0), value: Value::Int(0), ttl_ms: None });
        nodes.run_until(2 * HOUR_US as u64);

        nodes.set_clock(WRITER, Some(-HOUR_US));
        let deadline_us = nodes.write_with_ttl();
        nodes.run_for_ms(5_000);

        nodes.crash(WRITER);
        nodes.restart(1);
        if writer_returns {
            nodes.set_clock(WRITER, Some(0));
            nodes.restart(WRITER);
        }

        nodes.run_until(deadline_us - 1_000_000);
        assert_eq!(nodes.copies(), 2 + usize::from(writer_returns));
        nodes.run_until(deadline_us + 10_000_000);
        assert_eq!(nodes.copies(), 0);
    }
}

#[test]
fn a_writer_that_restarts_with_its_slow_clock_corrected_keeps_the_key() {
    for storage in [Storage::Memory, Storage::Disk] {
        let mut nodes = Nodes::new(3, storage);
        nodes.set_clock(WRITER, Some(-HOUR_US));
        nodes.restart(WRITER);
        nodes.run_for_ms(5_000);
        let deadline_us = nodes.write_with_ttl();
        nodes.run_for_ms(5_000);

        nodes.set_clock(WRITER, Some(0));
        nodes.restart(WRITER);

        nodes.run_until(deadline_us - 1_000_000);
        assert_eq!(nodes.copies(), 3, "{storage:?}");
        nodes.run_until(deadline_us + LATE_US);
        assert_eq!(nodes.copies(), 0, "{storage:?}");
    }
}

#[test]
fn without_a_wall_clock_a_key_is_late_by_the_downtime() {
    const DOWNTIME_MS: u64 = 30_000;
    let mut nodes = Nodes::new(1, Storage::Disk);
    nodes.set_clock(WRITER, None);
    let deadline_us = nodes.write_with_ttl() + 2 * DOWNTIME_MS * 1_000;

    for _ in 0..2 {
        nodes.run_for_ms(TTL_MS / 3);
        nodes.crash(WRITER);
        nodes.run_for_ms(DOWNTIME_MS);
        nodes.restart(WRITER);
    }

    nodes.run_until(deadline_us - 1_000_000);
    assert_eq!(nodes.copies(), 1);
    nodes.run_until(deadline_us + LATE_US);
    assert_eq!(nodes.copies(), 0);
}

#[test]
fn a_compact_message_states_the_remaining_time_only_to_a_peer_that_reads_it() {
    const PEER: usize = 1;

    for (counts_starts, late_ms) in [(false, 0), (true, TTL_MS / 2)] {
        let mut radio = Cluster::vacant(["n0", "n1"], CALM, 1);
        let start = |radio: &mut Cluster<Speaker<Heap>>, at| {
            radio.start(at, |seat| {
                let incarnation = if counts_starts { 1 } else { seat.now.wall_us.unwrap() };
                let config = Config { incarnation, ..Config::default() };
                let member = Member::join_with_limits(config, limits(2), seat.id, seat.ids(), seat.now).unwrap();
                Speaker::new(member, |_| true, 1_000)
            });
        };
        start(&mut radio, WRITER);
        radio.with(WRITER, |member, now| member.write_with_ttl(now, KEY, KEY, (TTL_MS / 1_000) as u32)).unwrap();
        radio.run_for_ms(TTL_MS / 2);

        start(&mut radio, PEER);
        radio.run_for_ms(10_000);
        radio.crash(WRITER);

        let deadline_us = (TTL_MS + late_ms) * 1_000;
        radio.run_until(deadline_us);
        assert!(radio.node(PEER).store().map.get(KEY).is_some());
        radio.run_until(deadline_us + LATE_US);
        assert!(radio.node(PEER).store().map.get(KEY).is_none());
    }
}

#[test]
fn a_downtime_counts_once_and_only_for_the_keys_from_before_it() {
    const LATER_KEY: Value<'_> = Value::Int(2);
    let mut nodes = Nodes::new(3, Storage::Disk);
    let deadline_us = nodes.write_with_ttl();
    nodes.run_for_ms(5_000);
    (0..3).for_each(|at| nodes.crash(at));
    nodes.run_for_ms(TTL_MS / 2);

    (0..3).for_each(|at| nodes.restart(at));
    nodes.execute(WRITER, Operation::Put { key: LATER_KEY, value: Value::Int(1), ttl_ms: Some(TTL_MS) });
    let later_deadline_us = nodes.now_us() + TTL_MS * 1_000;
    nodes.run_for_ms(10_000);
    (0..3).for_each(|at| nodes.restart(at));

    nodes.run_until(deadline_us - 1_000_000);
    assert_eq!(nodes.copies(), 3);
    nodes.run_until(deadline_us + LATE_US);
    assert_eq!(nodes.copies(), 0);
    nodes.run_until(later_deadline_us - 1_000_000);
    assert!(nodes.members().all(|member| member.store().map.get(LATER_KEY).is_some()));
}

#[test]
fn a_write_after_the_correction_of_a_fast_clock_keeps_its_whole_ttl() {
    // The nodes of one machine share its clock, so the peers confirm the wrong time.
    for count in [1, 3] {
        let mut nodes = Nodes::new(count, Storage::Disk);
        // This key makes each process scan for deadlines at its start.
        nodes.execute(WRITER, Operation::Put { key: Value::Int(0), value: Value::Int(0), ttl_ms: Some(TTL_MS) });
        nodes.run_for_ms(5_000);

        for at in 0..count {
            nodes.set_clock(at, Some(HOUR_US));
            nodes.restart(at);
        }
        nodes.run_for_ms(5_000);
        for at in 0..count {
            nodes.set_clock(at, Some(0));
        }

        let deadline_us = nodes.write_with_ttl();
        nodes.run_until(deadline_us - 1_000_000);
        assert_eq!(nodes.copies(), count, "the key has expired early");

        nodes.run_until(deadline_us + 5_000_000);
        assert_eq!(nodes.copies(), 0);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClockFault {
    None,
    /// The clock is always off by this much.
    Offset(i64),
    /// The clock is off by this much from some time after the write on.
    Jump(i64),
}

#[test]
fn random_restarts_neither_keep_a_key_nor_let_one_wrong_clock_expire_it_early() {
    for seed in seeds(40) {
        let mut rng = Rng::new(seed);
        let count = rng.pick(&[2, 3, 4]);
        let storage = rng.pick(&[Storage::Memory, Storage::Disk]);
        let pause_ms = 3_000 + rng.below(7_000);
        let faulty = rng.below(count as u64) as usize;
        let fault = rng.pick(&[
            ClockFault::None,
            ClockFault::Offset(-HOUR_US),
            ClockFault::Offset(30_000_000),
            ClockFault::Jump(HOUR_US),
            ClockFault::Jump(-HOUR_US),
        ]);
        println!("seed {seed}: {count} nodes, {storage:?}, a restart every {pause_ms} ms, n{faulty} has {fault:?}");

        let mut nodes = Nodes::with_links(count, storage, rng.pick(&Strategy::ALL), CALM, seed);
        let all = Vec::from_iter(0..count);
        if let ClockFault::Offset(ahead_us) = fault {
            nodes.set_clock(faulty, Some(ahead_us));
            nodes.restart(faulty);
            nodes.run_for_ms(10_000);
        }

        let deadline_us = nodes.write_with_ttl();
        nodes.run_for_ms(1_000 + rng.below(10_000));
        if let ClockFault::Jump(ahead_us) = fault {
            nodes.set_clock(faulty, Some(ahead_us));
        }
        nodes.restart_in_turn(&all, pause_ms, deadline_us - 1_000_000);
        assert_eq!(nodes.copies(), count, "the key has expired early");

        // A crash loses up to a second of the measured time, and a restarted node waits for its peers.
        let restarts_each = TTL_MS / (count as u64 * pause_ms);
        nodes.restart_in_turn(&all, pause_ms, deadline_us + LATE_US + restarts_each * 1_000_000);
        assert_eq!(nodes.copies(), 0, "the key has not expired");
    }
}
