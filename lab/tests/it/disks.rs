//! `sim` with disks: the checkers hold a node only to what it has made durable.

use crate::cli::lab;

/// The tombstone takes the dot of the write and is persisted lazily, like all data from peers.
#[test]
fn learned_deletion_of_an_own_write_may_be_undurable() {
    let run = "sim -w lease --node-count 3 --nemesis clock-years,kill,loss,partition --nemesis-interval 0.5 --disk --rate 1 \
               --latency 50 --time-limit 20 --recovery 60 --seed 195 -- --strategy relay --profile adaptive";
    let (status, out, _) = lab(&run.split(' ').collect::<Vec<_>>());
    assert_eq!(status, Some(0), "{out}");
}

/// `n0` receives the value from `n1`, and is killed. Whether its slow disk has the value depends on the seed.
#[test]
fn a_request_to_a_dead_node_does_not_make_a_peers_copy_durable() {
    let events = r#"rumormill-lab events, version 1
options --workload g-set --node-count 2 --time-limit 0.2 --latency 50 --network precise --disk=50 --seed SEED
program {"args":["--strategy","relay","--gossip-interval-ms","20","--feature-level","2"]}
0 kill n0
0 c1 n1 add 7
0 c0 n0 add 7
0.068 restart n0
0.137 kill n0
0.137 kill n1
0.137 lose-disk n1
"#;

    let mut losses = 0;
    for seed in 1..=8 {
        let folder = crate::replay::save_events("peers-copy", &events.replace("SEED", &seed.to_string()));
        let (status, out, err) = lab(&["sim", "--replay", &folder]);
        assert!(status != Some(1) && out.contains("1 acknowledged of 1"), "seed {seed}: {out}{err}");
        losses += usize::from(out.contains("1 lost with a killed node, undelivered"));
    }
    assert!(losses > 0, "no run has lost the value");
}

/// The first write of each of `n0`'s processes has the sequence number 1, and `n1` receives only the second one.
#[test]
fn a_restart_with_the_keyspace_begins_a_new_epoch() {
    let events = r#"rumormill-lab events, version 1
options --workload kv --node-count 2 --time-limit 2 --latency 50 --network precise --disk=1 --keep-dead --seed 1
program {"args":["--strategy","relay","--gossip-interval-ms","20","--feature-level","2"]}
0 isolate n0
0 c0 n0 write k1 1
0.5 kill n0
0.6 restart n0
0.7 heal
0.7 c0 n0 write k2 2
0.78 kill n0
"#;
    let folder = crate::replay::save_events("new-epoch", events);

    let (status, out, err) = lab(&["sim", "--replay", &folder]);
    assert_eq!(status, Some(0), "{out}{err}");
}
