//! Replication latency of the `relay` strategy under sustained load, on good and bad links, in simulated time.
//!
//! Strings are written continuously while the relay role rotates many times. The *lag* of a change at a node is the
//! time until that node has all changes up to it. After a fault, the lag is measured from the end of the fault.

use rumormill_core::storage::Limits;
use rumormill_core::{Change, Config, NodeIndex, Options, Strategy, Value};
use rumormill_sim::{Delay, Links};

use crate::support::{Sim, limits};

const NODES: usize = 5;
/// Total writes per second.
const RATE: u64 = 1_000;
/// Keys per node, which are overwritten repeatedly.
const KEYS: u64 = 500;

/// The first writes are not measured, because delays are still unknown. The remaining writes are sampled.
const UNMEASURED: u64 = RATE / 2;
const MARKED: u64 = 19;

/// A data center network.
const NEAR: Links = Links {
    delay: Delay::Constant(1_000),
    loss: 0.0,
    duplicates: 0.0,
    bytes_per_second: None,
    delivery: rumormill_sim::Delivery::Precise,
};

/// A fault and its time, in milliseconds after the first write.
#[derive(Clone, Copy)]
enum Event {
    CutOff(usize),
    Heal,
    Restart(usize),
}

struct Load {
    links: Links,
    seconds: u64,
    text_bytes: usize,
    /// `None` selects the adaptive interval.
    interval_ms: Option<u32>,
    events: &'static [(u64, Event)],
}

impl Default for Load {
    fn default() -> Self {
        Self { links: NEAR, seconds: 10, text_bytes: 80, interval_ms: Some(100), events: &[] }
    }
}

/// The measurements of a run.
#[derive(Debug)]
struct Seen {
    /// The longest lag of any change at any node, in milliseconds.
    lag_ms: u64,
    /// Bytes sent to nodes, divided by the bytes that they needed.
    times_sent: f64,
    /// Total messages during the writes.
    messages: u64,
}

/// A change whose lags are measured.
struct Mark {
    node: usize,
    epoch: u64,
    seq: u64,
    at_us: u64,
    /// Which nodes have it.
    held: [bool; NODES],
}

/// The changes that some nodes are still missing, and the longest lag so far.
#[derive(Default)]
struct Lags {
    marks: Vec<Mark>,
    /// The time of the last event. No lag counts from before it.
    event_at_us: u64,
    longest_us: u64,
}

impl Lags {
    /// Records the lags of the marks that have arrived since the last call, and drops those that all nodes have.
    fn measure(&mut self, sim: &Sim) {
        for mark in &mut self.marks {
            for at in 0..NODES {
                let rows = &sim.node(at).replica().causality.rows;
                let row = rows.find(NodeIndex(mark.node as u32), mark.epoch);
                let has_arrived = row.is_some_and(|row| rows.get(row).frontier >= mark.seq);
                if has_arrived && !mark.held[at] {
                    mark.held[at] = true;
                    let lag_us = sim.now_us() - mark.at_us.max(self.event_at_us);
                    self.longest_us = self.longest_us.max(lag_us);
                }
            }
        }

        self.marks.retain(|mark| mark.held.contains(&false));
    }

    /// A restart loses the changes that the node had not sent, and the node needs all changes of the others again.
    fn mark_restart(&mut self, sim: &Sim, node: usize) {
        self.marks.retain(|mark| mark.node != node);

        for other in (0..NODES).filter(|other| *other != node) {
            let epoch = sim.node(other).incarnation();
            let seq = sim.node(other).replica().own_seq();
            let mut held = [true; NODES];
            held[node] = false;
            self.marks.push(Mark { node: other, epoch, seq, at_us: sim.now_us(), held });
        }
    }
}

impl Load {
    fn start(&self, seed: u64) -> Sim {
        let config = Config { strategy: Strategy::Relay, gossip_interval_ms: self.interval_ms, ..Config::default() };
        let mut options = Options::new(config);
        options.limits = Some(Limits {
            keys: 2 * NODES * KEYS as usize,
            text_bytes: 256,
            store_text_bytes: 8 << 20,
            rows: 64,
            ..limits(NODES)
        });
        options.adaptive_interval = true;

        let mut sim = Sim::with_options(NODES, seed, self.links, options);
        sim.run_for_ms(1_000);
        sim
    }

    fn run(&self, seed: u64) -> Seen {
        let mut sim = self.start(seed);
        let start_us = sim.now_us();
        let sent_before = sim.counts().sent;
        let text = "x".repeat(self.text_bytes);
        let mut events = self.events.iter().peekable();
        let mut lags = Lags::default();
        let mut written_bytes = 0;

        for op in 0..self.seconds * RATE {
            let due_us = start_us + op * 1_000_000 / RATE;
            sim.run_until(due_us);

            while let Some((_, event)) = events.next_if(|(ms, _)| start_us + ms * 1_000 <= due_us) {
                lags.event_at_us = due_us;
                match *event {
                    Event::CutOff(node) => sim.partition(&[node]),
                    Event::Heal => sim.heal(),
                    Event::Restart(node) => {
                        lags.mark_restart(&sim, node);
                        sim.restart(node, None);
                    }
                }
            }

            let node = op as usize % NODES;
            let key = format!("{node}-{}", op / NODES as u64 % KEYS);
            let value = format!("{op}{text}");
            let change = Change::Write { key: Value::Text(&key), value: Value::Text(&value) };
            let epoch = sim.node(node).incarnation();
            let dot = sim.with(node, |node, now| node.update(now, change)).unwrap().unwrap();
            // An entry's names, timestamp and punctuation take about 40 bytes.
            written_bytes += key.len() + value.len() + 40;

            if op >= UNMEASURED && op % MARKED == 0 {
                lags.marks.push(Mark { node, epoch, seq: dot.seq, at_us: due_us, held: [false; NODES] });
            }
            if op % 5 == 0 {
                lags.measure(&sim);
            }
        }
        let end_us = sim.now_us();
        let messages = sim.counts().sent - sent_before;

        while !lags.marks.is_empty() {
            sim.run_for_ms(5);
            lags.measure(&sim);
            assert!(sim.now_us() < end_us + 60_000_000, "{} changes are permanently missing", lags.marks.len());
        }
        sim.converge(5_000);

        let sent_bytes: u64 = sim.traffic().iter().map(|traffic| traffic.addressed_bytes).sum();
        let needed_bytes = written_bytes * (NODES - 1);
        Seen { lag_ms: lags.longest_us / 1_000, times_sent: sent_bytes as f64 / needed_bytes as f64, messages }
    }

    /// Returns the worst measurements of several runs.
    fn worst(&self) -> Seen {
        let worst = |a: Seen, b: Seen| Seen {
            lag_ms: a.lag_ms.max(b.lag_ms),
            times_sent: a.times_sent.max(b.times_sent),
            messages: a.messages.max(b.messages),
        };
        let seen = (0..2).map(|seed| self.run(seed)).reduce(worst).unwrap();
        eprintln!("{seen:?}");
        seen
    }
}

/// The maximum lag in milliseconds on a link with enough bandwidth: an interval, two delays, and one more round trip
/// after a loss.
const SOON_MS: u64 = 1_000;
/// The maximum ratio of bytes sent to bytes needed.
const TIMES_SENT: f64 = 3.0;

fn assert_soon(load: &Load) {
    let seen = load.worst();
    assert!(seen.lag_ms <= SOON_MS && seen.times_sent <= TIMES_SENT, "{seen:?}");
}

#[test]
fn without_faults_a_change_takes_an_interval_and_two_delays() {
    let seen = Load::default().worst();
    assert!(seen.lag_ms <= 125 && seen.times_sent <= 1.5, "{seen:?}");
}

#[test]
fn uplinks_are_timed_to_flushes_at_short_intervals_too() {
    for interval_ms in [20, 50, 100] {
        let seen = Load { interval_ms: Some(interval_ms), seconds: 3, ..Load::default() }.worst();

        // In each interval a flush and an uplink for each other node, and a few more while the round trip is not known.
        let intervals = 3_000 / u64::from(interval_ms);
        assert!(seen.messages <= intervals * 8 * 5 / 4 + 50, "{interval_ms} ms: {seen:?}");
        assert!(seen.lag_ms <= u64::from(interval_ms) * 5 / 4 + 10, "{interval_ms} ms: {seen:?}");
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn an_adaptive_interval_adds_little_latency() {
    // The one-way delays are 1 and 40 ms. A change takes two hops and waits for a flush in between. While the relay
    // role rotates, it may take two more hops.
    for (delay_us, max_ms) in [(1_000, 25), (40_000, 200)] {
        let links = Links { delay: Delay::Constant(delay_us), ..NEAR };
        let seen = Load { links, interval_ms: None, ..Load::default() }.worst();
        assert!(seen.lag_ms <= max_ms && seen.times_sent <= 2.5, "{seen:?}");
    }
}

/// A quiescent cluster with very low latency and an adaptive interval.
fn adaptive_cluster() -> Sim {
    let mut options = Options::new(Config { strategy: Strategy::Relay, ..Config::default() });
    options.limits = Some(Limits { values: 4_096, ..limits(NODES) });
    options.adaptive_interval = true;
    let mut sim = Sim::with_options(NODES, 1, Links { delay: Delay::Constant(200), ..NEAR }, options);
    sim.run_for_ms(1_000);
    sim
}

/// What one second of writes has caused.
#[derive(Debug)]
struct Second {
    /// The writes that had reached all nodes a millisecond later.
    prompt_writes: u64,
    messages: u64,
}

#[test]
fn light_load_skips_the_flush_wait_and_heavy_load_is_batched() {
    let mut sim = adaptive_cluster();
    let mut values = 0;
    let mut load = |rate: u64| {
        let sent_before = sim.counts().sent;
        let mut prompt_writes = 0;
        for _ in 0..rate {
            values += 1;
            sim.with(values % NODES, |node, now| node.update(now, Change::Broadcast(Value::Int(values as i64))))
                .unwrap();
            sim.run_for_ms(1);
            if sim.nodes().all(|node| node.store().set.len() == values) {
                prompt_writes += 1;
            }
            sim.run_for_ms(1_000 / rate - 1);
        }
        Second { prompt_writes, messages: sim.counts().sent - sent_before }
    };

    let [_, light, heavy, _, light_again] = [100, 100, 1_000, 100, 100].map(&mut load);

    // Four messages bring a change to four nodes, and carry all acknowledgements.
    for second in [light, light_again] {
        assert!(second.prompt_writes >= 90 && second.messages <= 420, "{second:?}");
    }
    // Four uplinks and four flushes in each 8 ms, and some more until the load counts as heavy.
    assert!(heavy.messages <= 1_100, "{heavy:?}");
}

#[test]
fn nodes_sleep_between_changes_under_light_load() {
    let mut sim = adaptive_cluster();
    let mut timers = 0;

    for value in 0..300 {
        sim.with(value % NODES, |node, now| node.update(now, Change::Broadcast(Value::Int(value as i64)))).unwrap();
        sim.run_for_ms(1);
        for at in 0..NODES {
            let sleeps_ms = sim.with(at, |node, now| node.poll_timeout().map(|wakeup| wakeup.at.ms_since(now.at)));
            if sleeps_ms.is_some_and(|ms| ms < 9) {
                timers += 1;
            }
        }
        sim.run_for_ms(9);
    }

    assert!(timers <= 30, "{timers} timers were due before the next change");
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_nearly_saturated_link_adds_only_transmission_delay() {
    // A flush takes 80 to 95 ms of each 100, so messages cross while the relay role rotates.
    for bytes_per_second in [110_000.0, 130_000.0] {
        let links = Links { bytes_per_second: Some(bytes_per_second), ..NEAR };
        let seen = Load { links, ..Load::default() }.worst();
        assert!(seen.lag_ms <= 500 && seen.times_sent <= 1.5, "{seen:?}");
    }
}

#[test]
fn a_lost_message_costs_one_rtt_and_one_interval() {
    assert_soon(&Load { links: Links { loss: 0.01, ..NEAR }, ..Load::default() });
}

/// Messages overtake each other.
const REORDERING: Links = Links { delay: Delay::Uniform { least_us: 0, most_us: 100_000 }, ..NEAR };

#[test]
#[ignore = "slow; the gate runs it"]
fn reordered_messages_add_no_delay() {
    assert_soon(&Load { links: REORDERING, ..Load::default() });
}

/// A run loses about 17 messages, and its longest lag is typically 600 ms. Retransmissions back off from 500 ms, so
/// repeated losses on one link take longer: 9 of 600 runs exceed [`SOON_MS`], by up to 3 s if the writes have just
/// ended. That bound therefore applies to the median run. The slowest may wait for four retransmissions, whose loss has
/// a chance of one in 100 million.
#[test]
#[ignore = "slow; the gate runs it"]
fn reordering_and_loss_usually_cost_one_retransmission() {
    const FOUR_RETRANSMISSIONS_MS: u64 = 500 + 1_000 + 2_000 + 4_000;
    let load = Load { links: Links { loss: 0.01, ..REORDERING }, ..Load::default() };

    let mut runs: Vec<Seen> = (0..7).map(|seed| load.run(seed)).collect();
    runs.sort_by_key(|seen| seen.lag_ms);

    let median = &runs[runs.len() / 2];
    assert!(median.lag_ms <= SOON_MS, "{runs:?}");
    assert!(runs.iter().all(|seen| seen.lag_ms <= SOON_MS + FOUR_RETRANSMISSIONS_MS), "{runs:?}");
    assert!(runs.iter().all(|seen| seen.times_sent <= TIMES_SENT), "{runs:?}");
}

#[test]
#[ignore = "slow; the gate runs it"]
fn all_nodes_catch_up_immediately_after_a_10_s_partition() {
    const CUT: &[(u64, Event)] = &[(1_000, Event::CutOff(4)), (11_000, Event::Heal)];
    assert_soon(&Load { seconds: 13, events: CUT, ..Load::default() });

    const RELAY: &[(u64, Event)] = &[(1_000, Event::CutOff(0)), (11_000, Event::Heal)];
    assert_soon(&Load { seconds: 13, events: RELAY, ..Load::default() });
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_restart_during_another_nodes_return_adds_no_delay() {
    const BOTH: &[(u64, Event)] = &[(1_000, Event::CutOff(4)), (11_000, Event::Heal), (11_000, Event::Restart(1))];
    assert_soon(&Load { seconds: 13, events: BOTH, ..Load::default() });

    const RELAY: &[(u64, Event)] = &[(1_000, Event::CutOff(4)), (11_000, Event::Heal), (11_000, Event::Restart(0))];
    assert_soon(&Load { seconds: 13, events: RELAY, ..Load::default() });
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_saturated_link_delays_only_the_excess_writes() {
    let bytes_per_second = 60_000.0;
    let links = Links { bytes_per_second: Some(bytes_per_second), ..NEAR };
    let seen = Load { links, ..Load::default() }.worst();
    // All keys and values total about 350 kB. A change that is overwritten while queued is not sent.
    assert!(seen.lag_ms <= 20_000 && seen.times_sent <= TIMES_SENT, "{seen:?}");
}
