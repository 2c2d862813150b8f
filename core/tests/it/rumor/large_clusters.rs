//! The rules that apply only beyond 64 nodes.

use rumormill_core::Config;

use super::rare_changes::broadcast;
use crate::support::{CALM, Sim, messages_during};

/// The messages that the average node sends in 10 s of load.
fn messages_per_node(nodes: usize) -> f64 {
    let mut sim = Sim::new(nodes, 1, CALM, Config::default());
    let load = |sim: &mut Sim, values: std::ops::Range<usize>| {
        for value in values {
            broadcast(sim, value % nodes, value);
            sim.run_for_ms(50);
        }
    };

    load(&mut sim, 0..60);
    messages_during(&mut sim, |sim| load(sim, 60..260)) as f64 / nodes as f64
}

#[test]
#[ignore = "slow; the gate runs it"]
fn with_64_peers_a_node_under_load_leaves_out_every_second_exchange() {
    let smaller = messages_per_node(64);
    let larger = messages_per_node(65);
    // Ten exchanges have at least 20 messages.
    assert!(larger < smaller - 5.0, "{larger} and {smaller}");
}
