//! Nodes that keep running after a removal, on links whose round trip exceeds the pause between two notices.

use super::*;

const DELAY_MS: u64 = 400;

/// Runs a scenario on a quiet cluster of four nodes, with each strategy, and with and without disks.
fn on_slow_links(scenario: impl Fn(&mut Sim)) {
    for strategy in Strategy::ALL {
        for durable in [false, true] {
            println!("{strategy:?}, durable: {durable}");
            let mut cluster = cluster(4, 4, Config { durable, ..with(strategy) }, 1);
            cluster.links_mut().delay = Delay::Constant(DELAY_MS * 1_000);
            broadcast(&mut cluster, 0, 0);
            cluster.fall_silent(120_000);

            scenario(&mut cluster);
        }
    }
}

fn remove(cluster: &mut Sim, at: usize, id: &str) {
    ask(cluster, at, json!({"type": "remove", "node_id": id}));
}

/// Keeps messages in flight between all nodes, until they reject changes.
fn write_everywhere(cluster: &mut Sim) {
    for _ in 0..20 {
        for at in 0..cluster.len() {
            let value = cluster.now_us();
            ask(cluster, at, json!({"type": "broadcast", "message": value}));
            cluster.run_for_ms(25);
        }
    }
}

#[test]
fn a_removed_node_learns_of_its_removal_and_goes_quiet() {
    on_slow_links(|cluster| {
        write_everywhere(cluster);
        remove(cluster, 0, "n3");
        write_everywhere(cluster);

        cluster.fall_silent(600_000);
        assert_eq!(members(cluster, 1), ["n0", "n1", "n2"]);
        assert_eq!(members(cluster, 3), ["n3"]);
    });
}

#[test]
fn two_removed_nodes_go_quiet() {
    on_slow_links(|cluster| {
        // Each still receives messages of the other after it has learned of its own removal.
        cluster.set_extra_delay(2, 3, 5_000_000);
        cluster.set_extra_delay(3, 2, 5_000_000);
        write_everywhere(cluster);
        remove(cluster, 0, "n2");
        remove(cluster, 0, "n3");
        write_everywhere(cluster);

        cluster.fall_silent(600_000);
        assert_eq!(members(cluster, 2), ["n2"]);
        assert_eq!(members(cluster, 3), ["n3"]);
    });
}

#[test]
fn nodes_that_remove_each_other_go_quiet() {
    on_slow_links(|cluster| {
        write_everywhere(cluster);
        for (at, others) in [(0, ["n2", "n3"]), (1, ["n2", "n3"]), (2, ["n0", "n1"]), (3, ["n0", "n1"])] {
            for id in others {
                remove(cluster, at, id);
            }
        }

        cluster.fall_silent(600_000);
        assert_eq!(members(cluster, 0), ["n0", "n1"]);
        assert_eq!(members(cluster, 3), ["n2", "n3"]);
    });
}
