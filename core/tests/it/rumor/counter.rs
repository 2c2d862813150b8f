//! How soon a node learns that its addition has reached all peers.

use rumormill_core::Config;
use rumormill_sim::{Delay, Links};
use serde_json::Value as Json;

use crate::support::{CALM, Sim, seeds};

const GOSSIP_STATUS: &[u8] = br#"{"src":"c1","dest":"n0","body":{"type":"gossip_status","msg_id":1}}"#;
const ADD: &[u8] = br#"{"src":"c1","dest":"n0","body":{"type":"add","delta":1,"msg_id":1}}"#;

#[test]
fn convergence_ms_is_on_average_within_twice_the_true_time() {
    let mut true_ms = 0;
    let mut reported_ms = 0;
    for seed in seeds(30) {
        let mut sim = Sim::new(5, seed, Links { delay: Delay::Constant(1_000), ..CALM }, Config::default());
        sim.fall_silent(60_000);

        let added_us = sim.now_us();
        sim.deliver(0, ADD).unwrap();
        while sim.nodes().any(|node| node.store().counter.value() == 0) {
            sim.step(added_us + 60_000_000).unwrap();
        }
        true_ms += (sim.now_us() - added_us) / 1_000;

        sim.fall_silent(60_000);
        let status: Json = serde_json::from_str(&sim.deliver(0, GOSSIP_STATUS).unwrap().unwrap()).unwrap();
        reported_ms += status["body"]["convergence_ms"].as_u64().unwrap();
    }

    println!("reported {reported_ms} ms, true {true_ms} ms");
    assert!((true_ms..=2 * true_ms).contains(&reported_ms), "reported {reported_ms} ms, true {true_ms} ms");
}
