//! Compares the times that the experiments find by polling with those of an observer who sees each replica change.

use std::cell::RefCell;
use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::bounds::Bounds;
use super::observation::Observation;
use super::{counter, kv};
use crate::bench::{Action, Bench};
use crate::check::figures::quantiles;
use crate::history::History;
use crate::settings::{Micros, NetworkMode, SECOND, Settings, Workload};
use crate::trace::Trace;

const NODES: usize = 5;
const MS: Micros = 1_000;
const LOAD_US: Micros = SECOND;

/// Which of two writes to a key a replica keeps.
#[derive(Clone, Copy)]
enum Winner {
    Later,
    Earlier,
    LastToArrive,
}

/// Replicas of a store and a counter, which immediately send each write to all peers.
struct Cluster {
    winner: Winner,
    values: [BTreeMap<String, Value>; NODES],
    totals: [i64; NODES],
    /// In the order of their requests.
    writes: Vec<Write>,
}

struct Write {
    /// The body of the request.
    request: Value,
    acknowledged_us: Micros,
    arrived_us: [Micros; NODES],
}

impl Cluster {
    fn new(winner: Winner) -> RefCell<Self> {
        RefCell::new(Self { winner, values: Default::default(), totals: [0; NODES], writes: Vec::new() })
    }

    /// Runs a bench in virtual time.
    fn drive(&mut self, mut bench: Bench) -> (Settings, History, Trace) {
        let mut now = 0;
        while let Some(due) = bench.poll_timeout() {
            now = due.max(now);
            bench.handle_timeout(now);
            while let Some(action) = bench.poll_action() {
                let Action::Deliver(node, line) = action else { continue };
                for (dest, body) in self.handle(now, node, &serde_json::from_slice(&line).unwrap()) {
                    let message = json!({"src": format!("n{node}"), "dest": dest, "body": body});
                    bench.handle_line(now, node, message.to_string().as_bytes());
                }
            }
        }
        bench.finish()
    }

    /// Returns the node's messages, each with its destination.
    fn handle(&mut self, now: Micros, node: usize, message: &Value) -> Vec<(Value, Value)> {
        let body = &message["body"];
        let kind = body["type"].as_str().unwrap();
        let mut reply = json!({"type": format!("{kind}_ok"), "in_reply_to": body["msg_id"]});
        let mut sent = Vec::new();
        match kind {
            "copy" => {
                self.apply(now, node, body["write"].as_u64().unwrap() as usize);
                return sent;
            }
            "bench_write" | "add" => {
                let write = self.writes.len();
                self.writes.push(Write { request: body.clone(), acknowledged_us: now, arrived_us: [0; NODES] });
                self.apply(now, node, write);
                let peers = (0..NODES).filter(|peer| *peer != node);
                sent.extend(peers.map(|peer| (json!(format!("n{peer}")), json!({"type": "copy", "write": write}))));
            }
            "read" => reply["value"] = json!(self.totals[node]),
            "kv_read" => reply["value"] = json!(self.values[node].get(&body["key"].to_string())),
            "txn" => {
                let read = |micro: &Value| json!(["r", micro[1], self.values[node].get(&micro[1].to_string())]);
                reply["txn"] = body["txn"].as_array().unwrap().iter().map(read).collect();
            }
            _ => {}
        }
        sent.push((message["src"].clone(), reply));
        sent
    }

    fn apply(&mut self, now: Micros, node: usize, write: usize) {
        self.writes[write].arrived_us[node] = now;
        let request = &self.writes[write].request;
        self.totals[node] += request["delta"].as_i64().unwrap_or(0);

        let order = |value: &Value| value.to_string().trim_matches('"').parse::<u64>().ok();
        let stored = self.values[node].entry(request["key"].to_string()).or_insert_with(|| request["value"].clone());
        let wins = match self.winner {
            Winner::Later => order(&request["value"]) > order(stored),
            Winner::Earlier => order(&request["value"]) < order(stored),
            Winner::LastToArrive => true,
        };
        if wins {
            *stored = request["value"].clone();
        }
    }

    /// For each write, the time until every replica had it, or a later write to its key.
    fn times_ms(&self) -> Vec<f64> {
        let time_ms = |(index, write): (usize, &Write)| {
            let not_older = || self.writes[index..].iter().filter(|later| later.request["key"] == write.request["key"]);
            let arrivals = (0..NODES).filter_map(|node| not_older().map(|later| later.arrived_us[node]).min());
            (arrivals.max().unwrap() - write.acknowledged_us) as f64 / 1e3
        };
        self.writes.iter().enumerate().map(time_ms).collect()
    }
}

fn settings(workload: Workload, latency_us: Micros) -> Settings {
    Settings {
        workload,
        nodes: NODES,
        latency_us,
        network: NetworkMode::Precise,
        time_limit_us: LOAD_US,
        recovery_us: SECOND,
        ..Settings::default()
    }
}

/// The times of the operations of a rare, a bursty and a steady load.
fn loads() -> [(&'static str, Vec<Micros>); 3] {
    let every = |gap_us: Micros| (MS..LOAD_US).step_by(gap_us as usize);
    let bursts = every(410 * MS).flat_map(|start_us| (0..30).map(move |index| start_us + 100 * index));
    [("rare", every(233 * MS).collect()), ("bursty", bursts.collect()), ("steady", every(10 * MS).collect())]
}

fn observe_store(cluster: &RefCell<Cluster>, settings: &Settings, times: &[Micros], has_txn: bool) -> Observation {
    kv::observe(settings, times.iter().copied(), has_txn, &|bench| Ok(cluster.borrow_mut().drive(bench))).unwrap()
}

/// The printed figure is at most 25 % above the truth, or is marked as a bound.
#[track_caller]
fn assert_true_or_bound(figure: Bounds, true_ms: f64, case: &str) {
    let case = format!("{case}: {figure:?}, but {true_ms} ms");
    assert!((figure.min_ms..=figure.max_ms).contains(&true_ms), "{case}");
    assert!(figure.to_string().starts_with('≤') || figure.max_ms <= 1.25 * true_ms, "{case}");
}

#[test]
fn the_time_of_a_store_is_true_or_marked_as_a_bound() {
    for (load, times) in loads() {
        for (latency_ms, has_txn) in [(0, false), (0, true), (133, false), (133, true)] {
            let cluster = Cluster::new(Winner::Later);

            let run = observe_store(&cluster, &settings(Workload::Kv, latency_ms * MS), &times, has_txn);

            let case = format!("{load}, {latency_ms} ms, txn: {has_txn}");
            let figures = kv::Figures::observed(&run);
            let truth = quantiles(cluster.borrow().times_ms());
            assert_true_or_bound(figures.median, truth.median, &case);
            assert_true_or_bound(figures.max, truth.max, &case);

            // Each node is polled every 10 ms. Without `txn`, the keys that it is missing share these polls.
            let missing_keys = match load {
                _ if has_txn => 1,
                "rare" => 1,
                "steady" => 1 + latency_ms.div_ceil(20),
                _ => 15,
            };
            assert!(figures.median.max_ms <= truth.median + 10.0 * missing_keys as f64, "{case}: {figures:?}");
        }
    }
}

#[test]
fn a_store_converges_whichever_write_wins_if_all_replicas_choose_alike() {
    // With this delay, a node returns its own write for a while, and then receives an earlier one to the same key.
    let settings = Settings { recovery_us: 2 * SECOND, ..settings(Workload::Kv, 315 * MS) };
    let [.., (_, steady)] = loads();

    for has_txn in [false, true] {
        for (winner, converges) in [(Winner::Earlier, true), (Winner::LastToArrive, false)] {
            let run = observe_store(&Cluster::new(winner), &settings, &steady, has_txn);

            assert_eq!(kv::Figures::observed(&run).max.max_ms.is_finite(), converges, "txn: {has_txn}");
        }
    }
}

#[test]
fn a_write_during_a_partition_waits_for_the_heal_although_both_sides_overwrite_it() {
    let times: Vec<Micros> = (0..LOAD_US).step_by(MS as usize).collect();
    let settings = kv::partitioned(&settings(Workload::Kv, 0));

    let run = observe_store(&Cluster::new(Winner::Later), &settings, &times, true);

    // The partition lasts from 100 to 900 ms, so half of all writes precede the heal by 300 ms or more.
    let median = kv::Figures::observed(&run).median;
    assert!(median.max_ms >= 300.0, "{median:?}");
}

#[test]
fn the_time_of_a_counter_is_true_or_marked_as_a_bound() {
    for (load, times) in loads() {
        for latency_ms in [0, 133] {
            let cluster = Cluster::new(Winner::Later);
            let settings = settings(Workload::PnCounter, latency_ms * MS);

            let run =
                counter::observe(&settings, times.iter().copied(), &|bench| Ok(cluster.borrow_mut().drive(bench)));

            let observed = counter::Figures::of(&run.unwrap()).observed;
            let true_ms = *cluster.borrow().times_ms().last().unwrap();
            assert_true_or_bound(observed, true_ms, load);
            assert_eq!(observed.is_coarse(), latency_ms == 0, "{load}: {observed:?}");
        }
    }
}
