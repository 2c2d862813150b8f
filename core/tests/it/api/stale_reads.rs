//! The stale reads that `bench_stats` reports, against those that an observer of all requests counts.

use std::collections::BTreeMap;

use rumormill_core::Config;
use rumormill_core::storage::Limits;
use rumormill_sim::{Delay, Links};

use crate::support::{CALM, Sim, for_seeds, limits, sample};

/// The limit on keys, and therefore on the reads that a node keeps.
const KEYS_MAX: usize = 2_048;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Report {
    stale: u64,
    unjudged: u64,
}

/// A cluster, and all that its clients have seen. Each write stores its number.
struct Observer {
    sim: Sim,
    writes: u64,
    latest_writes: BTreeMap<u64, u64>,
    /// For each node, the reads that did not return the latest write.
    stale: Vec<u64>,
}

impl Observer {
    fn new(nodes: usize, seed: u64) -> Self {
        let links = Links { delay: Delay::Uniform { least_us: 1_000, most_us: 100_000 }, ..CALM };
        let limits = Limits { keys: KEYS_MAX, ..limits(nodes) };
        let mut sim = Sim::with_limits(nodes, seed, links, Config::default(), limits);
        sim.run_for_ms(20_000);
        Self { sim, writes: 0, latest_writes: BTreeMap::new(), stale: vec![0; nodes] }
    }

    fn write(&mut self, at: usize, key: u64) {
        self.writes += 1;
        self.sim.ask(at, &format!(r#""type":"bench_write","key":{key},"value":{}"#, self.writes));
        self.latest_writes.insert(key, self.writes);
        self.sim.run_for_ms(1);
    }

    fn read(&mut self, at: usize, key: u64, times: u64) {
        for _ in 0..times {
            let reply = self.sim.ask(at, &format!(r#""type":"kv_read","key":{key}"#));
            let is_stale = reply["body"]["value"].as_u64() != self.latest_writes.get(&key).copied();
            self.stale[at] += u64::from(is_stale);
            self.sim.run_for_ms(1);
        }
    }

    fn settle(&mut self) {
        self.sim.heal();
        self.sim.fall_silent(60_000);
    }

    fn report(&mut self, at: usize) -> Report {
        let reply = self.sim.ask(at, r#""type":"bench_stats""#);
        let count = |field: &str| reply["body"][field].as_u64().unwrap();
        Report { stale: count("stale_reads"), unjudged: count("unjudged_reads") }
    }

    /// Asserts that the true count of each node is within its report. Returns the sum of the reports.
    fn check_reports(&mut self) -> Report {
        let mut sum = Report::default();
        for at in 0..self.sim.len() {
            let Report { stale, unjudged } = self.report(at);
            let truth = self.stale[at];
            assert!((stale..=stale + unjudged).contains(&truth), "n{at}: {truth} against {stale} + {unjudged}");
            sum.stale += stale;
            sum.unjudged += unjudged;
        }
        sum
    }
}

#[test]
fn the_reads_of_an_isolated_node_are_counted_exactly() {
    for (fresh, pause_ms, stale) in [(0, 100, 200), (1, 5_000, 100), (100, 3_000, 1)] {
        let mut observer = Observer::new(3, 0);
        if fresh > 0 {
            observer.write(0, 1);
            observer.settle();
        }
        observer.read(2, 1, fresh);
        observer.sim.run_for_ms(pause_ms);

        observer.sim.partition(&[2]);
        observer.write(0, 1);
        observer.sim.run_for_ms(pause_ms);
        observer.read(2, 1, stale);
        assert_eq!(observer.report(2), Report { stale: 0, unjudged: fresh + stale }, "before the heal");

        observer.settle();
        assert_eq!(observer.report(2), Report { stale, unjudged: 0 });
    }
}

#[test]
fn a_superseded_write_leaves_only_the_reads_of_replaced_values_unjudged() {
    const CONSTANT: u64 = 1;
    const CHANGING: u64 = 2;

    // Either the writer or the reader supersedes the write that the reads miss.
    for last_writer in [0, 1] {
        let mut observer = Observer::new(2, 0);
        observer.write(0, CONSTANT);
        observer.write(0, CHANGING);
        observer.settle();

        observer.sim.partition(&[1]);
        observer.write(0, CHANGING);
        observer.read(1, CONSTANT, 10);
        observer.read(1, CHANGING, 7);
        observer.write(last_writer, CHANGING);
        observer.settle();

        let Report { stale, unjudged } = observer.check_reports();
        assert_eq!(stale + unjudged, 7, "n{last_writer} wrote last");
    }
}

#[test]
fn reads_that_leave_the_ring_too_early_are_unjudged() {
    let kept = KEYS_MAX as u64;
    let mut observer = Observer::new(2, 0);

    // These are judged before they leave the ring.
    observer.read(1, 2, 50);
    observer.write(0, 2);
    observer.settle();

    observer.sim.partition(&[1]);
    observer.write(0, 1);
    observer.read(1, 1, kept + 30);
    observer.settle();

    // No write has followed the last reads, but those are stale anyway.
    assert_eq!(observer.report(1), Report { stale: kept, unjudged: 30 });
}

#[test]
fn a_node_without_peers_judges_all_reads() {
    let mut observer = Observer::new(1, 0);
    observer.write(0, 1);

    observer.read(0, 1, 2 * KEYS_MAX as u64);

    assert_eq!(observer.report(0), Report::default());
}

#[test]
fn the_true_count_is_within_the_report_at_rare_bursty_and_steady_load() {
    const NODES: usize = 5;
    const REQUESTS: u64 = 1_200;

    let rare: fn(u64) -> u64 = |_| 400;
    let bursty = |request| if request % 100 == 0 { 6_000 } else { 2 };
    let steady = |_| 15;
    for_seeds(sample(2), |seed| {
        for (load, gap_ms) in [("rare", rare), ("bursty", bursty), ("steady", steady)] {
            for (keys, has_partition) in [(10, false), (10, true), (300, false), (300, true)] {
                let mut observer = Observer::new(NODES, seed);

                for request in 0..REQUESTS {
                    let at = observer.sim.rng.below(NODES as u64) as usize;
                    let key = observer.sim.rng.below(keys);
                    if observer.sim.rng.chance(500) {
                        observer.write(at, key);
                    } else {
                        observer.read(at, key, 1);
                    }
                    observer.sim.run_for_ms(gap_ms(request));

                    match request {
                        400 if has_partition => observer.sim.partition(&[0, 1]),
                        600 => _ = observer.check_reports(),
                        800 => observer.sim.heal(),
                        _ => {}
                    }
                }
                observer.settle();

                let report = observer.check_reports();
                let truth: u64 = observer.stale.iter().sum();
                println!("{load}, {keys} keys, partition: {has_partition}: {truth} stale reads, {report:?}");
                // Among many keys, few writes are superseded. About half of the requests are reads.
                let is_decisive = keys < 300 || has_partition || report.unjudged < REQUESTS / 2 / 10;
                assert!(is_decisive, "{load}: {report:?}");
            }
        }
    });
}
