//! A reset cancels exactly the additions that its node has seen.

use rumormill_core::storage::Tiny;
use rumormill_core::{Now, Transmit};
use rumormill_sim::Delay;

use super::*;
use crate::support::{Rng, seeds};

const NAME: &str = "c";
const SETTLING_MS: u64 = 60_000;

impl Nodes {
    /// Returns the total in the reply.
    fn add(&mut self, at: usize, delta: i64) -> i128 {
        self.execute(at, Operation::CounterAdd { name: NAME, delta }).counter
    }

    fn reset(&mut self, at: usize) {
        self.execute(at, Operation::CounterDelete { name: NAME });
    }

    fn totals(&self) -> Vec<Option<i128>> {
        self.members().map(|member| member.counter(NAME)).collect()
    }

    /// The number of parts and offsets on each running node.
    fn parts(&self) -> Vec<usize> {
        self.members().map(|member| member.store().map.stored().count()).collect()
    }
}

#[test]
fn an_addition_that_is_concurrent_with_a_reset_survives_alone() {
    for storage in [Storage::Memory, Storage::Disk] {
        let mut nodes = Nodes::new(3, storage);
        nodes.add(0, 100);
        nodes.run_for_ms(SETTLING_MS);

        nodes.partition(&[0]);
        nodes.reset(1);
        nodes.add(0, 1);
        nodes.run_for_ms(1_000);
        nodes.heal();
        nodes.run_for_ms(SETTLING_MS);
        assert_eq!(nodes.totals(), [Some(1); 3], "{storage:?}");

        nodes.reset(2);
        nodes.run_for_ms(SETTLING_MS);
        assert_eq!(nodes.totals(), [None; 3], "{storage:?}");
        assert_eq!(nodes.parts(), [0; 3], "{storage:?}");

        assert_eq!(nodes.add(0, 7), 7, "{storage:?}");
    }
}

#[test]
fn the_last_addition_of_a_restarted_writer_survives_alone() {
    let mut nodes = Nodes::new(3, Storage::Memory);
    nodes.add(0, 100);
    nodes.run_for_ms(SETTLING_MS);

    // Only n2 receives the addition. The writer then restarts, and sees the reset of n1.
    nodes.partition(&[1]);
    nodes.add(0, 1);
    nodes.run_for_ms(5_000);
    nodes.heal();
    nodes.partition(&[2]);
    nodes.restart(0);
    nodes.reset(1);
    nodes.run_for_ms(SETTLING_MS);
    assert_eq!(nodes.totals(), [None, None, Some(101)]);

    nodes.heal();
    nodes.run_for_ms(SETTLING_MS);
    assert_eq!(nodes.totals(), [Some(1); 3]);
}

#[test]
fn the_parts_of_an_ended_epoch_are_deleted_once_the_writes_pause() {
    let links = Links { delay: Delay::Constant(100_000), ..CALM };
    let mut nodes = Nodes::with_links(3, Storage::Memory, Strategy::Rumor, links, 1);
    nodes.add(0, 100);
    nodes.run_for_ms(SETTLING_MS);

    for step in 0..300 {
        nodes.execute(step % 3, Operation::Put { key: Value::Int(0), value: Value::Int(1), ttl_ms: None });
        nodes.run_for_ms(20);
        match step {
            50 => nodes.restart(0),
            100 => nodes.reset(1),
            _ => {}
        }
    }

    nodes.run_for_ms(60_000);

    // The one remaining entry is the key of the load.
    assert_eq!(nodes.parts(), [1; 3]);
}

#[test]
fn pipelined_additions_and_resets_report_and_store_exact_totals() {
    let mut nodes = Nodes::new(2, Storage::Disk);
    nodes.add(0, 100);
    nodes.add(1, 1_000);
    nodes.run_for_ms(SETTLING_MS);

    // No time passes, so all of these wait for the disk.
    assert_eq!(nodes.add(0, 1), 1_101);
    nodes.reset(0);
    assert_eq!(nodes.add(0, 7), 7);
    assert_eq!(nodes.add(0, 1), 8);
    nodes.reset(0);
    assert_eq!(nodes.add(0, 2), 2);

    nodes.run_for_ms(SETTLING_MS);
    assert_eq!(nodes.totals(), [Some(2); 2]);
    assert_eq!(nodes.parts(), [1; 2]);
}

#[test]
fn a_writer_that_resets_and_adds_again_escapes_the_offset_of_a_concurrent_reset() {
    for storage in [Storage::Memory, Storage::Disk] {
        let mut nodes = Nodes::new(2, storage);
        nodes.add(0, 100);
        nodes.run_for_ms(SETTLING_MS);

        nodes.reset(1);
        nodes.reset(0);
        nodes.add(0, 7);
        nodes.run_for_ms(SETTLING_MS);

        assert_eq!(nodes.totals(), [Some(7); 2], "{storage:?}");
        assert_eq!(nodes.parts(), [1; 2], "{storage:?}");
    }
}

#[test]
fn a_gateway_resets_the_part_of_a_board_and_the_board_sees_the_reset_of_another_gateway() {
    const IDS: [&str; 3] = ["a", "b", "board"];
    let now = Now { wall_us: Some(1_000), ..Now::monotonic_ms(0) };
    let config = Config { incarnation: 1, ..Config::default() };
    let gateway = |id| Member::<Heap>::join_with_limits(config, Limits { text_bytes: 32, ..limits(3) }, id, IDS, now);
    let (mut a, mut b) = (gateway("a").unwrap(), gateway("b").unwrap());
    let mut board = Member::<Tiny>::join(config, "board", IDS, now).unwrap();

    let mut ms = 0;
    let mut exchange = |a: &mut Member<Heap>, b: &mut Member<Heap>, board: &mut Member<Tiny>| {
        for _ in 0..1_000 {
            ms += 10;
            let now = Now { wall_us: Some(1_000 * ms), ..Now::monotonic_ms(ms) };
            a.handle_timeout(now);
            b.handle_timeout(now);
            board.handle_timeout(now);

            let mut line = Vec::new();
            while let Some(Transmit::Gossip(to)) = (a.poll_transmit(now, &mut line).unwrap())
                .or_else(|| b.poll_transmit(now, &mut line).unwrap())
                .or_else(|| board.poll_transmit(now, &mut line).unwrap())
            {
                let handled = match to.at() {
                    0 => a.handle_line(now, &line),
                    1 => b.handle_line(now, &line),
                    _ => board.handle_line(now, &line),
                };
                handled.unwrap();
                line.clear();
            }
        }
        Now { wall_us: Some(1_000 * ms), ..Now::monotonic_ms(ms) }
    };

    a.add_to_counter(now, NAME, 100).unwrap();
    board.add_to_counter(now, NAME, 10).unwrap();
    let now = exchange(&mut a, &mut b, &mut board);

    b.delete_counter(now, NAME).unwrap();
    a.add_to_counter(now, NAME, 1).unwrap();
    let now = exchange(&mut a, &mut b, &mut board);
    assert_eq!([a.counter(NAME), board.counter(NAME)], [Some(1); 2]);

    // The board starts its key from 0 again.
    board.add_to_counter(now, NAME, 2).unwrap();
    exchange(&mut a, &mut b, &mut board);
    assert_eq!([a.counter(NAME), board.counter(NAME)], [Some(3); 2]);
}

#[test]
fn counters_that_are_deleted_while_their_writer_is_down_free_their_capacity() {
    let mut nodes = Nodes::new(3, Storage::Memory);
    let names = Vec::from_iter((0..KEYS / 2).map(|number| format!("c{number}")));
    for name in &names {
        nodes.execute(0, Operation::CounterAdd { name, delta: 1 });
    }
    nodes.run_for_ms(SETTLING_MS);

    nodes.crash(0);
    for name in &names {
        nodes.execute(1, Operation::CounterDelete { name });
    }

    let mut write =
        |key: &i64| nodes.try_execute(1, Operation::Put { key: Value::Int(*key), value: Value::Int(1), ttl_ms: None });
    assert_eq!((0..2 * KEYS as i64).take_while(|key| write(key).is_ok()).count(), KEYS);
}

#[test]
fn additions_that_wait_for_the_disk_share_one_part_beside_the_resets_of_another_counter() {
    let mut nodes = Nodes::new(1, Storage::Disk);
    for _ in 0..10 {
        nodes.add(0, 1);
        nodes.execute(0, Operation::CounterAdd { name: "other", delta: 1 });
        nodes.execute(0, Operation::CounterDelete { name: "other" });
    }
    nodes.run_for_ms(SETTLING_MS);

    assert_eq!((nodes.totals(), nodes.parts()), (vec![Some(10)], vec![1]));
}

/// Each addition is another power of two, so a total is the set of the additions that it includes.
#[test]
fn random_additions_resets_partitions_and_restarts_end_with_the_exact_total() {
    const ADDITIONS: u32 = 60;

    for seed in seeds(40) {
        let mut rng = Rng::new(seed);
        let count = rng.pick(&[2, 3, 4]);
        let storage = rng.pick(&[Storage::Memory, Storage::Disk]);
        let delay = Delay::Uniform { least_us: 0, most_us: rng.pick(&[2_000, 300_000]) };
        let links = Links { delay, loss: rng.pick(&[0.0, 0.2]), duplicates: 0.05, ..CALM };
        let mut nodes = Nodes::with_links(count, storage, rng.pick(&Strategy::ALL), links, seed);
        println!("seed {seed}: {count} nodes, {storage:?}, {links:?}");

        let mut added = 0_i128;
        let mut cancelled = 0_i128;
        while added.count_ones() < ADDITIONS {
            let at = rng.below(count as u64) as usize;
            match rng.below(12) {
                0..6 => {
                    let delta = added + 1;
                    added |= delta;
                    let total = nodes.add(at, delta as i64);
                    assert!(total & delta != 0 && total & !added == 0, "{total:#b} after {delta:#b}");
                }
                6..9 => {
                    // Unlike a read, the reply to an addition includes what waits for the disk.
                    cancelled |= nodes.add(at, 0);
                    nodes.reset(at);
                }
                9 => {
                    nodes.heal();
                    nodes.partition(&[at]);
                }
                10 => nodes.heal(),
                _ => hand_over_and_restart(&mut nodes, at),
            }
            nodes.run_for_ms(rng.pick(&[0, 0, 1, 30, 400, 3_000]));
        }

        nodes.heal();
        nodes.run_for_ms(10 * SETTLING_MS);
        let totals = Vec::from_iter(nodes.totals().into_iter().map(|total| total.unwrap_or(0)));
        assert_eq!(totals, vec![added & !cancelled; count], "{}", nodes.summary());

        nodes.reset(0);
        nodes.run_for_ms(10 * SETTLING_MS);
        assert_eq!(nodes.parts(), vec![0; count], "{}", nodes.summary());
    }
}

/// Restarts a node as soon as its next peer has its whole state, and then cuts that peer off. Nothing is lost, but the
/// last changes of the ended process may be on that peer alone.
fn hand_over_and_restart(nodes: &mut Nodes, at: usize) {
    let peer = (at + 1) % nodes.len();
    nodes.heal();
    nodes.partition(&[at, peer]);

    let has_handed_over = |nodes: &Nodes| {
        let member = nodes.member(at);
        member.stats().staged == 0 && member.digest() == nodes.member(peer).digest()
    };
    let until_us = nodes.now_us() + 10_000 * SETTLING_MS;
    while !has_handed_over(nodes) {
        assert!(nodes.now_us() < until_us, "{}", nodes.summary());
        nodes.run_for_ms(100);
    }
    // A node with a disk saves the changes of its peers within this time.
    nodes.run_for_ms(500);

    nodes.heal();
    nodes.partition(&[peer]);
    nodes.restart(at);
}
