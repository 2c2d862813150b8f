//! A long sequence of instances with new names.

use std::time::{Duration, Instant};

use rumormill_cluster::runner::memory::allocated_bytes;
use rumormill_cluster::test_util::Network;
use rumormill_cluster::{Node, PendingWrite};
use tokio::time::sleep;

use super::MINUTE;

/// The number of concurrent instances.
const CONCURRENT: usize = 5;
/// The time between two starts.
const START_INTERVAL: Duration = Duration::from_secs(5);
/// The number of timed writes.
const WRITES: u64 = 50;

async fn start(network: &Network, number: u64) -> Node {
    // All names have the same length.
    let node = network.builder(&format!("web-{number:06}")).forget_after(MINUTE).start().await.unwrap();
    node.joined(MINUTE).await.unwrap();
    node
}

/// The cluster's resource usage at one moment.
struct Cost {
    /// Memory of all members together.
    bytes: usize,
    members: usize,
}

/// The number of rows in a node's version vector.
async fn rows(node: &Node) -> u64 {
    let metrics = node.metrics().await.unwrap();
    metrics.lines().find_map(|line| line.strip_prefix("rumormill_rows ")?.parse().ok()).expect(&metrics)
}

/// The median of the real time until all nodes have a write, in milliseconds.
async fn timed(nodes: &[Node], write: impl Fn(&Node, u64) -> PendingWrite) -> f64 {
    let mut times = Vec::new();
    for (number, node) in (0..WRITES).zip(nodes.iter().cycle()) {
        let began = Instant::now();
        // A late confirmation is reflected in the measured time.
        let _ = write(node, number).copies(nodes.len()).await;
        times.push(began.elapsed());
    }
    median_ms(times)
}

fn median_ms(mut times: Vec<Duration>) -> f64 {
    times.sort();
    times[times.len() / 2].as_secs_f64() * 1e3
}

/// Prints the real time of writes and of the last joins, and the size of the process.
async fn cost(network: &Network, nodes: &[Node], number: u64, joins: &[Duration]) -> Cost {
    network.settled().await;
    let map = timed(nodes, |node, write| node.map::<u64>("state").insert("last", &write)).await;
    // Each node's additions sum to zero.
    let counter = timed(nodes, |node, write| node.counter("requests").add(if write % 2 == 0 { 1 } else { -1 })).await;
    let set = timed(nodes, |node, _| node.set_of::<String>("states").insert("on")).await;

    let join = median_ms(joins.iter().rev().take(9).copied().collect());
    let bytes = allocated_bytes().unwrap_or(0);
    let members = nodes[0].members().len();
    println!(
        "{number:5} instances: ms until all have a change of a map {map:.2}, counter {counter:.2}, set {set:.2}; to join {join:.1}; \
         {} KiB, {members} members, {} rows",
        bytes >> 10,
        rows(&nodes[0]).await
    );
    Cost { bytes, members }
}

/// `RUMORMILL_INSTANCES` sets how many there are. With `RUMORMILL_ONLY_COUNT` they write no orders.
#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn turnover_loses_nothing_and_keeps_the_cluster_small() {
    let count: u64 = std::env::var("RUMORMILL_INSTANCES").map_or(100, |count| count.parse().unwrap());
    let orders = if std::env::var_os("RUMORMILL_ONLY_COUNT").is_some() { 0 } else { count };
    let network = Network::new();
    let mut nodes: Vec<Node> = Vec::new();
    let mut halfway = 0;
    let mut joins = Vec::new();
    let mut waits = Vec::new();

    for number in 0..count {
        let began = Instant::now();
        let simulated = tokio::time::Instant::now();
        let node = start(&network, number).await;
        joins.push(began.elapsed());
        waits.push(simulated.elapsed());
        nodes.push(node.clone());

        // The first one is alone.
        let copies = 2.min(nodes.len());
        node.counter("requests").add(1).copies(copies).await.unwrap();
        if number < orders {
            node.map::<u64>("orders").insert(&number.to_string(), &number).copies(copies).await.unwrap();
        }

        // Every other instance crashes, and the others shut down.
        if nodes.len() > CONCURRENT {
            let oldest = nodes.remove(0);
            if number % 2 == 0 {
                network.kill(&oldest);
            } else {
                oldest.stop().await.unwrap();
            }
        }
        sleep(START_INTERVAL).await;

        if number == 10 || (number + 1) % (count / 4).max(1) == 0 {
            let cost = cost(&network, &nodes, number + 1, &joins).await;
            // Until then, hash tables are still touching their reserved pages.
            if number < count / 2 {
                halfway = cost.bytes;
            }
        }
    }

    let longest = waits.iter().max().copied().unwrap_or_default();
    println!(
        "simulated ms until an instance is ready: median {:.0}, longest {}",
        median_ms(waits),
        longest.as_millis()
    );

    sleep(3 * MINUTE).await;
    let last = cost(&network, &nodes, count, &joins).await;
    assert_eq!(last.members, CONCURRENT, "departed instances should have been evicted");
    for node in &nodes {
        let map = node.map::<u64>("orders");
        let missing: Vec<u64> = (0..orders).filter(|order| map.get(&order.to_string()).unwrap().is_none()).collect();
        assert!(missing.is_empty(), "{} is missing {missing:?}", node.name());
        assert_eq!(node.counter("requests").get(), count as i64, "{}", node.name());
    }

    let each = last.bytes.saturating_sub(halfway) / CONCURRENT / (count as usize / 2);
    let what = if orders > 0 { "one counter and one order" } else { "one counter" };
    println!("{each} bytes at each member for each instance of the second half, with {what}");

    let rows = rows(&start(&network, count).await).await;
    assert!(rows <= count + 1, "each instance should leave at most one row, but a new node received {rows}");
}
