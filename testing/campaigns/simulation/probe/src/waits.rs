//! Sensors that write and wait for a gateway behind relays.

use rumormill_core::data_type::Application;
use rumormill_core::{Change, Value};

use crate::cluster::Cluster;
use crate::scenario::{FIRST_SENSOR, Fault, Scenario};
use crate::{Measured, WARM_UP_MS};

const POLL_INTERVAL_MS: u64 = 100;
const WAIT_TIMEOUT_MS: u64 = 1_800_000;

/// In each round, all sensors write and wait until they may power down. A fault affects the gateway. It begins
/// `idle_ms` before the first round, and ends `interval_ms` into it; those waits count from then.
pub(crate) fn measure<S: Application>(scenario: Scenario, seed: u64) -> Measured {
    let mut cluster = Cluster::<S>::new(scenario, seed);
    let sensors = FIRST_SENSOR..FIRST_SENSOR + scenario.sensors;
    let reading = |at: usize, now_ms: u64| {
        let [key, value] = [at as i64, now_ms as i64].map(Value::Int);
        Change::Write { key, value }
    };
    (sensors.end..scenario.nodes).for_each(|at| cluster.crash(at));
    cluster.run_for_ms(WARM_UP_MS);
    let has_outage = scenario.fault != Fault::None;
    if has_outage {
        cluster.partition(|at| at == 0);
        sensors.clone().for_each(|at| cluster.update(at, reading(at, cluster.now_ms())));
        cluster.run_for_ms(scenario.idle_ms);
    }
    let mut measured = Measured::default();
    for round in 0..scenario.changes {
        for at in sensors.clone() {
            cluster.update_and_wait(at, reading(at, cluster.now_ms()));
        }
        if has_outage && round == 0 {
            cluster.run_for_ms(scenario.interval_ms);
            cluster.partition(|_| true);
            if scenario.fault == Fault::Down {
                cluster.start(0);
            }
        }
        let (mut waiting, mut waited_ms) = (Vec::from_iter(sensors.clone()), 0);
        while !waiting.is_empty() {
            cluster.run_for_ms(POLL_INTERVAL_MS);
            waited_ms += POLL_INTERVAL_MS;
            let ended = waiting.extract_if(.., |at| !cluster.is_waiting(*at) || waited_ms >= WAIT_TIMEOUT_MS);
            measured.delays_ms.extend(ended.map(|_| waited_ms));
        }
        cluster.run_for_ms(scenario.interval_ms);
    }
    measured
}
