//! Runs one [`Scenario`] in virtual time, and prints a line of JSON for each seed: warm-up, load under a fault, idle
//! period, heal, catch-up. `../compare.py` lists the scenarios.
//!
//! This program must also compile against the core and the simulator of the last release.

mod cluster;
mod scenario;
mod waits;

use rumormill_core::data_type::Application;
use rumormill_core::id::mix;
use rumormill_core::storage::{Heap, Limits};
use rumormill_core::{Change, Value, fixed_storage};

use crate::cluster::Cluster;
use crate::scenario::{Fault, Load, Scenario};

fixed_storage! {
    struct Board {
        nodes: 8, rows: 32, known_peers: 8, keys: 2_500, rumors: 64, id_bytes: 3, payload_bytes: 2_048, ..Limits::LEAST
    }
}

const WARM_UP_MS: u64 = 600_000;
const POLL_INTERVAL_MS: u64 = 10;
const PARTITION_INTERVAL_MS: u64 = 10_000;
const CATCH_UP_TIMEOUT_MS: u64 = 600_000;
/// The number of keys that busy writers overwrite during the catch-up.
const BUSY_KEYS: usize = 500;

/// The result of one seed. `../probe.py` explains the fields.
#[derive(Default)]
struct Measured {
    messages: u64,
    bytes: u64,
    idle: u64,
    catch_up_ms: u64,
    delays_ms: Vec<u64>,
}

/// A change that some writer is still missing.
struct Pending {
    number: usize,
    made_ms: u64,
    /// All nodes below this index have the change.
    reached: usize,
}

struct Run<S: Application> {
    scenario: Scenario,
    cluster: Cluster<S>,
    random: u64,
    pending: Vec<Pending>,
    /// For each change, the time until all writers had it.
    delays_ms: Vec<u64>,
}

impl<S: Application> Run<S> {
    fn measure(scenario: Scenario, seed: u64) -> Measured {
        if scenario.sensors > 0 {
            return waits::measure::<S>(scenario, seed);
        }
        let cluster = Cluster::<S>::new(scenario, seed);
        let mut run = Self { scenario, cluster, random: seed << 32, pending: Vec::new(), delays_ms: Vec::new() };
        run.cluster.run_for_ms(WARM_UP_MS);
        let warm = run.cluster.sent();
        run.load();
        let loaded = run.cluster.sent();
        let (messages, bytes) = (loaded.messages - warm.messages, loaded.bytes - warm.bytes);
        run.wait(scenario.idle_ms);
        let idle = run.cluster.sent().messages - loaded.messages;
        let catch_up_ms = run.catch_up();
        let now_ms = run.cluster.now_ms();
        run.delays_ms.extend(run.pending.iter().map(|change| now_ms - change.made_ms));
        Measured { messages, bytes, idle, catch_up_ms, delays_ms: run.delays_ms }
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.random += 1;
        mix(self.random) % limit
    }

    fn load(&mut self) {
        let Scenario { nodes, changes, interval_ms, fault, is_radio, .. } = self.scenario;
        let writers = self.scenario.writers();
        match fault {
            Fault::Down => (writers..nodes).for_each(|at| self.cluster.crash(at)),
            Fault::Absent => self.cluster.partition(|at| at >= writers),
            Fault::Split => self.cluster.partition(|at| at < nodes / 2),
            Fault::None | Fault::Partitions => {}
        }
        let mut period = 0;
        for number in 0..changes {
            let elapsed_ms = number as u64 * interval_ms;
            if fault == Fault::Partitions && elapsed_ms / PARTITION_INTERVAL_MS > period {
                period = elapsed_ms / PARTITION_INTERVAL_MS;
                let sides: Vec<_> = (0..nodes).map(|_| self.below(2) == 0).collect();
                self.cluster.partition(|at| period % 2 == 1 && sides[at]);
            }
            let (at, gap_ms) = if is_radio {
                (number % writers, interval_ms)
            } else {
                (self.below(writers as u64) as usize, self.below(2 * interval_ms + 1))
            };
            let value = Value::Int(number as i64);
            let change = match self.scenario.load {
                Load::Broadcast => Change::Broadcast(value),
                Load::Counter => Change::Add(1),
                Load::Reading | Load::NewKey => Change::Write { key: self.key(number), value },
            };
            self.cluster.update(at, change);
            self.pending.push(Pending { number, made_ms: self.cluster.now_ms(), reached: 0 });
            self.wait(gap_ms);
        }
    }

    fn key(&self, number: usize) -> Value<'static> {
        Value::Int(if self.scenario.load == Load::Reading { number % self.scenario.writers() } else { number } as i64)
    }

    /// Returns whether a node has a change, or one that supersedes it.
    fn has(&self, at: usize, number: usize) -> bool {
        let store = self.cluster.member(at).store();
        match self.scenario.load {
            Load::Broadcast => store.set.contains(Value::Int(number as i64)),
            Load::Counter => store.counter.value() > number as i128,
            Load::Reading | Load::NewKey => {
                matches!(store.map.get(self.key(number)), Some((Value::Int(stored), _)) if stored >= number as i64)
            }
        }
    }

    /// Advances time, and records the delay of each change that reaches the last writer.
    fn wait(&mut self, ms: u64) {
        let (end_ms, writers) = (self.cluster.now_ms() + ms, self.scenario.writers());
        while self.cluster.now_ms() < end_ms {
            let left_ms = end_ms - self.cluster.now_ms();
            self.cluster.run_for_ms(if self.pending.is_empty() { left_ms } else { left_ms.min(POLL_INTERVAL_MS) });
            let mut pending = std::mem::take(&mut self.pending);
            pending.retain_mut(|change| {
                change.reached += (change.reached..writers).take_while(|at| self.has(*at, change.number)).count();
                if change.reached == writers {
                    self.delays_ms.push(self.cluster.now_ms() - change.made_ms);
                }
                change.reached < writers
            });
            self.pending = pending;
        }
    }

    /// Heals the fault. Returns the time until every node has every change of the load, or the timeout.
    fn catch_up(&mut self) -> u64 {
        let Scenario { nodes, changes, interval_ms, fault, stays_busy, .. } = self.scenario;
        self.cluster.partition(|_| true);
        if fault == Fault::Down {
            (self.scenario.writers()..nodes).for_each(|at| self.cluster.start(at));
        }
        let (mut elapsed_ms, mut writes) = (0, 0);
        for (at, number) in (0..nodes).flat_map(|at| (0..changes).map(move |number| (at, number))) {
            while !self.has(at, number) && elapsed_ms < CATCH_UP_TIMEOUT_MS {
                if stays_busy && elapsed_ms >= writes as u64 * interval_ms {
                    let [key, value] = [changes + writes % BUSY_KEYS, writes].map(|int| Value::Int(int as i64));
                    self.cluster.update(writes % self.scenario.writers(), Change::Write { key, value });
                    writes += 1;
                }
                self.wait(POLL_INTERVAL_MS);
                elapsed_ms += POLL_INTERVAL_MS;
            }
        }
        elapsed_ms
    }
}

fn main() -> Result<(), String> {
    let scenario = Scenario::parse(std::env::args().skip(1))?;
    let measure = if scenario.is_fixed { Run::<Board>::measure } else { Run::<Heap>::measure };
    for seed in 0..scenario.seeds {
        let Measured { messages, bytes, idle, catch_up_ms, delays_ms } = measure(scenario, seed);
        print!(r#"{{"changes":{},"messages":{messages},"bytes":{bytes},"idle":{idle},"#, scenario.changes);
        println!(r#""catch_up_ms":{catch_up_ms},"delays_ms":{delays_ms:?}}}"#);
    }
    Ok(())
}
