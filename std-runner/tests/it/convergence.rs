//! Real processes converge and then go quiet.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::support::{Cluster, Node};

/// All nodes must converge within this time after the last acknowledgement. The limit is generous, because it only
/// keeps a test from hanging.
const CONVERGED_WITHIN: Duration = Duration::from_secs(30);
/// The cluster counts as quiet after this long without a line. Nodes wait up to 3.6 s before they compare digests.
const QUIET: Duration = Duration::from_secs(5);
/// The cluster must go quiet within this time.
const SILENT_WITHIN: Duration = Duration::from_secs(60);
/// After that, no node may send anything for this long.
const SILENCE: Duration = Duration::from_secs(10);

/// Clusters under load run one at a time, so that the printed times are comparable. Quiet clusters may overlap.
static LOAD: Mutex<()> = Mutex::new(());

struct Workload {
    name: &'static str,
    load: fn(&Cluster),
    /// Reports what has not converged yet.
    check: fn(&Cluster) -> Result<(), String>,
    /// Assertions to run once all nodes are quiet.
    epilogue: fn(&Cluster),
}

const WORKLOADS: [Workload; 4] = [
    Workload { name: "broadcast", load: broadcast, check: all_have_all_messages, epilogue: no_more },
    Workload { name: "g-set", load: add_elements, check: all_have_all_elements, epilogue: no_more },
    Workload { name: "pn-counter", load: increment, check: all_count_to_1000, epilogue: all_know_convergence },
    Workload { name: "kv", load: write, check: all_stores_are_equal, epilogue: no_more },
];

const VALUES: usize = 200;
const INCREMENTS: usize = 1_000;
const KEYS: usize = 20;

fn value(n: usize) -> Value {
    if n.is_multiple_of(3) { json!(format!("value {n}")) } else { json!(n) }
}

fn broadcast(cluster: &Cluster) {
    cluster.ask_all(r#""type":"topology","topology":{}"#);
    for n in 0..VALUES {
        let reply = cluster.ask(n % cluster.len(), &format!(r#""type":"broadcast","message":{}"#, value(n)));
        assert_eq!(reply.kind(), "broadcast_ok", "{}", reply.text);
    }
}

fn add_elements(cluster: &Cluster) {
    for n in 0..VALUES {
        let reply = cluster.ask(n % cluster.len(), &format!(r#""type":"add","element":{}"#, value(n)));
        assert_eq!(reply.kind(), "add_ok", "{}", reply.text);
    }
}

fn increment(cluster: &Cluster) {
    for n in 0..INCREMENTS {
        let reply = cluster.ask(n % cluster.len(), r#""type":"add","delta":1"#);
        assert_eq!(reply.kind(), "add_ok", "{}", reply.text);
    }
}

/// Writes every key on several nodes, sometimes concurrently.
fn write(cluster: &Cluster) {
    for round in 0..VALUES / cluster.len() {
        let fields = |node: usize| {
            let key = (3 * round + node / 3) % KEYS;
            let key = if key.is_multiple_of(2) { json!(key) } else { json!(format!("key {key}")) };
            format!(r#""type":"bench_write","key":{key},"value":"{round} of {node}""#)
        };
        let requests: Vec<u64> = (0..cluster.len()).map(|node| cluster.post(node, &fields(node))).collect();
        for request in requests {
            let reply = cluster.wait(request);
            assert_eq!(reply.kind(), "bench_write_ok", "{}", reply.text);
        }
    }
}

fn all_have_all_messages(cluster: &Cluster) -> Result<(), String> {
    all_have_all_values(cluster, "messages")
}

fn all_have_all_elements(cluster: &Cluster) -> Result<(), String> {
    all_have_all_values(cluster, "value")
}

fn all_have_all_values(cluster: &Cluster, field: &str) -> Result<(), String> {
    let expected: BTreeSet<String> = (0..VALUES).map(|n| value(n).to_string()).collect();
    for reply in cluster.ask_all(r#""type":"read""#) {
        let read = reply.field(field).as_array().unwrap_or_else(|| panic!("no list in {}", reply.text));
        let distinct: BTreeSet<String> = read.iter().map(Value::to_string).collect();
        assert_eq!(distinct.len(), read.len(), "a value was read twice: {}", reply.text);
        assert!(distinct.is_subset(&expected), "a value was read but never added: {}", reply.text);
        if distinct != expected {
            return Err(format!("{} has {} of {VALUES} values", reply.src, read.len()));
        }
    }
    Ok(())
}

fn all_count_to_1000(cluster: &Cluster) -> Result<(), String> {
    for reply in cluster.ask_all(r#""type":"read""#) {
        let read = reply.integer("value");
        assert!(read <= 1_000, "the counter should not exceed 1000: {}", reply.text);
        if read != 1_000 {
            return Err(format!("{} has counted to {read}", reply.src));
        }
    }
    Ok(())
}

fn all_stores_are_equal(cluster: &Cluster) -> Result<(), String> {
    for key in 0..KEYS {
        let key = if key.is_multiple_of(2) { json!(key) } else { json!(format!("key {key}")) };
        let replies = cluster.ask_all(&format!(r#""type":"kv_read","key":{key}"#));
        let stored: BTreeSet<String> = replies
            .iter()
            .map(|reply| match reply.kind() {
                "kv_read_ok" => format!("{} at {}", reply.field("value"), reply.raw("ts")),
                _ => format!("nothing but {} {}", reply.field("code"), reply.field("text")),
            })
            .collect();

        if stored.len() != 1 || stored.iter().any(|stored| stored.starts_with("nothing")) {
            return Err(format!("{key} is {stored:?}"));
        }
    }
    Ok(())
}

fn no_more(_: &Cluster) {}

/// Once the cluster is quiet, every node knows that every peer has its state.
fn all_know_convergence(cluster: &Cluster) {
    let others = i64::try_from(cluster.len() - 1).unwrap();
    let statuses = cluster.ask_all(r#""type":"gossip_status""#);
    for status in &statuses {
        assert_eq!(status.integer("peers_synced"), others, "{}", status.text);
        assert_eq!(status.integer("local_value"), 1_000, "{}", status.text);
        assert!(status.integer("convergence_ms") < 60_000, "{}", status.text);
    }
    // `convergence_ms` no longer grows.
    thread::sleep(Duration::from_millis(50));
    for (before, after) in statuses.iter().zip(cluster.ask_all(r#""type":"gossip_status""#)) {
        assert_eq!(before.field("convergence_ms"), after.field("convergence_ms"), "{}", after.text);
    }
}

/// Starts a cluster, runs the workload and waits for convergence.
fn converged(workload: &Workload, nodes: usize, delay: Duration) -> Cluster {
    let _turn = LOAD.lock().unwrap_or_else(PoisonError::into_inner);
    let cluster = Cluster::start(nodes, &["--workload", workload.name], delay);

    (workload.load)(&cluster);
    let acknowledged = Instant::now();
    while let Err(missing) = (workload.check)(&cluster) {
        let waited = acknowledged.elapsed();
        assert!(waited < CONVERGED_WITHIN, "{} on {nodes} nodes after {waited:?}: {missing}", workload.name);
        thread::sleep(Duration::from_millis(5));
    }

    eprintln!(
        "{} on {nodes} nodes, delay {delay:?}: {:.1?} from the last acknowledgement until all are equal",
        workload.name,
        acknowledged.elapsed()
    );
    cluster
}

fn stays_quiet(workload: &Workload, cluster: Cluster) {
    let name = format!("{} on {} nodes", workload.name, cluster.len());
    let waiting = Instant::now();
    assert!(cluster.wait_until_silent(QUIET, SILENT_WITHIN), "{name}: still sending after {SILENT_WITHIN:?}");
    let lines = cluster.peer_lines();
    eprintln!("{name}: {lines} lines between nodes, silent {:.1?} after all were equal", waiting.elapsed());
    let more = cluster.lines_during(SILENCE);
    assert_eq!(more, 0, "{name}: {more} lines in the {SILENCE:?} after {QUIET:?} of silence");
    (workload.check)(&cluster).unwrap_or_else(|missing| panic!("{name}: {missing}"));
    (workload.epilogue)(&cluster);
    cluster.finish();
}

/// Runs the workloads one after another, then waits for all clusters to go quiet concurrently.
fn all_workloads_converge_and_fall_silent(nodes: usize, delay: Duration) {
    thread::scope(|scope| {
        for workload in &WORKLOADS {
            scope.spawn(move || stays_quiet(workload, converged(workload, nodes, delay)));
        }
    });
}

#[test]
fn five_nodes_converge_and_go_quiet_in_every_workload() {
    all_workloads_converge_and_fall_silent(5, Duration::ZERO);
}

#[test]
#[ignore = "slow; the gate runs it"]
fn twenty_five_nodes_converge_and_go_quiet_in_every_workload() {
    all_workloads_converge_and_fall_silent(25, Duration::ZERO);
}

#[test]
fn five_nodes_converge_and_go_quiet_over_a_slow_network() {
    all_workloads_converge_and_fall_silent(5, Duration::from_millis(100));
}

#[test]
fn two_nodes_converge_and_go_quiet_in_every_workload() {
    all_workloads_converge_and_fall_silent(2, Duration::ZERO);
}

#[test]
fn no_gossip_precedes_the_first_message_after_init() {
    let cluster = Cluster::start(5, &[], Duration::ZERO);
    assert_eq!(cluster.lines_during(Duration::from_millis(2_500)), 0);
    assert_eq!(cluster.peer_lines(), 0);
    cluster.finish();
}

#[test]
fn an_uncontacted_node_polls_a_second_after_its_first_message() {
    let mut node = Node::start(3, &[]);
    thread::sleep(Duration::from_millis(500));
    let asked = Instant::now();
    node.still_answers();
    assert!(node.peer_lines.is_empty(), "{:?}", node.peer_lines);
    node.wait_for_peer_lines(1);
    let waited = asked.elapsed();
    // Five push intervals, minus up to a quarter.
    assert!(waited >= Duration::from_millis(750), "after {waited:?}: {}", node.peer_lines[0].text);
    node.finish_cleanly();
}

#[test]
fn strings_of_65536_bytes_replicate_with_both_strategies() {
    // Both strings have the maximum length. The second is sent in an escaped form twelve times as long as its contents.
    let plain = "a".repeat(65_536);
    let quotes = "\"".repeat(32_768);
    let escaped = format!("\"{}\"", "\\u0022".repeat(32_768));

    for strategy in ["rumor", "relay"] {
        let args = ["--strategy", strategy, "--max-text-bytes", "65536", "--max-store-text-bytes", "300000"];
        let cluster = Cluster::start(3, &args, Duration::from_millis(10));
        for (fields, kind) in [
            (format!(r#""type":"write","key":{},"value":{escaped}"#, json!(plain)), "write_ok"),
            (format!(r#""type":"broadcast","message":{escaped}"#), "broadcast_ok"),
            (format!(r#""type":"broadcast","message":{}"#, json!(plain)), "broadcast_ok"),
        ] {
            assert_eq!(cluster.ask(0, &fields).kind(), kind);
        }

        // These writes reuse the string arena many times.
        for n in 0..40 {
            let fields = format!(r#""type":"write","key":1,"value":{}"#, json!(format!("{n}{}", &plain[2..])));
            assert_eq!(cluster.ask(n % 3, &fields).kind(), "write_ok");
        }

        assert!(cluster.wait_until_silent(QUIET, SILENT_WITHIN), "{strategy}: the nodes should go silent");
        let read = cluster.ask_all(r#""type":"kv_read","key":1"#);
        assert!(read.iter().all(|line| line.string("value") == format!("39{}", &plain[2..])), "{strategy}");
        let read = cluster.ask_all(&format!(r#""type":"kv_read","key":{}"#, json!(plain)));
        assert!(read.iter().all(|line| line.string("value") == quotes), "{strategy}");
        for line in cluster.ask_all(r#""type":"read""#) {
            assert_eq!(line.body["messages"], json!([quotes, plain]), "{strategy}");
        }
        cluster.finish();
    }
}

#[test]
fn a_process_joins_and_another_leaves() {
    for strategy in ["rumor", "relay"] {
        let cluster = Cluster::start_apart(5, 4, &["--strategy", strategy], Duration::from_millis(10));
        let until = |node: usize, request: &str, is_right: &dyn Fn(&str) -> bool| {
            let begun = Instant::now();
            while !is_right(&cluster.ask(node, request).text) {
                assert!(begun.elapsed() < CONVERGED_WITHIN, "{strategy}: {}", cluster.ask(node, request).text);
                thread::sleep(Duration::from_millis(20));
            }
        };

        for value in 0..20 {
            cluster.ask(value % 4, &format!(r#""type":"broadcast","message":{value}"#));
        }

        // The fifth node, n5, joins and receives the 20 values.
        assert_eq!(cluster.ask(1, r#""type":"join","node_id":"n5""#).kind(), "join_ok");
        until(4, r#""type":"digest""#, &|reply| reply.contains(r#""count": 20"#));
        until(4, r#""type":"members""#, &|reply| reply.contains(r#""n1""#) && !reply.contains("false"));

        // The third node, n3, hands its last value over as it leaves.
        cluster.ask(2, r#""type":"broadcast","message":"last""#);
        assert_eq!(cluster.ask(2, r#""type":"leave""#).kind(), "leave_ok");
        until(2, r#""type":"members""#, &|reply| !reply.contains(r#""n1": "#));
        for node in [0, 1, 3, 4] {
            until(node, r#""type":"digest""#, &|reply| reply.contains(r#""count": 21"#));
            until(node, r#""type":"members""#, &|reply| !reply.contains(r#""n3""#) && !reply.contains("false"));
        }

        assert!(cluster.wait_until_silent(QUIET, SILENT_WITHIN), "{strategy}");
        cluster.finish();
    }
}
