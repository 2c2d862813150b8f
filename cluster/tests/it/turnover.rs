//! Instances one after the other, each with a new name. `campaigns/instances` runs two thousand.

use std::time::{Duration, Instant};

use rumormill_cluster::Node;
use rumormill_cluster::test_util::Network;
use tokio::time::sleep;

use super::MINUTE;

/// Instances at a time.
const AT_ONCE: usize = 5;
/// How long each of them is the newest one.
const EACH: Duration = Duration::from_secs(5);
/// Writes that are timed.
const WRITES: u64 = 50;

async fn start(network: &Network, number: u64) -> Node {
    // Names of one length.
    let node = network.builder(&format!("web-{number:06}")).forget_after(MINUTE).start().await.unwrap();
    node.joined(MINUTE).await.unwrap();
    node
}

/// What the cluster costs at some time.
struct Cost {
    /// Memory of all members together.
    bytes: usize,
    members: usize,
}

/// Memory of this process that was touched, without the pages of files.
fn resident() -> usize {
    let text = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages: Vec<usize> = text.split_whitespace().filter_map(|number| number.parse().ok()).collect();
    if let [_, resident, shared, ..] = pages[..] { (resident - shared) * 4_096 } else { 0 }
}

/// Prints what a write and the last join cost in real time, and how large the process is.
async fn cost(network: &Network, nodes: &[Node], number: u64, join: Duration) -> Cost {
    network.settled().await;
    let began = Instant::now();
    for write in 0..WRITES {
        let node = &nodes[write as usize % nodes.len()];
        // A late confirmation shows in the time.
        let _ = node.map::<u64>("state").insert("last", &write).copies(nodes.len()).await;
    }
    let write = began.elapsed().as_secs_f64() * 1e3 / WRITES as f64;
    let (join, bytes, members) = (join.as_secs_f64() * 1e3, resident(), nodes[0].members().len());
    println!(
        "{number:5} instances: {write:.2} ms until all have a write, {join:.0} ms to join, {} MiB, {members} members",
        bytes >> 20
    );
    Cost { bytes, members }
}

/// Writes an order until another member has it, and so all that this node has written before. Gives how often that took more than 4 s.
async fn order(node: &Node, number: u64) -> usize {
    let orders = node.map::<u64>("orders");
    for again in 0..5 {
        // The first one is alone.
        if orders.insert(&number.to_string(), &number).copies(2.min(node.members().len())).await.is_ok() {
            return again;
        }
    }
    panic!("nobody confirms order {number}");
}

/// `RUMORMILL_INSTANCES` sets how many there are.
#[tokio::test(start_paused = true)]
async fn however_many_instances_have_come_and_gone_nothing_is_lost_and_the_cluster_stays_small() {
    let count: u64 = std::env::var("RUMORMILL_INSTANCES").map_or(40, |count| count.parse().unwrap());
    let network = Network::new();
    let mut nodes: Vec<Node> = Vec::new();
    let (mut first, mut unconfirmed) = (None, 0);
    for number in 0..count {
        let began = Instant::now();
        let node = start(&network, number).await;
        let join = began.elapsed();
        nodes.push(node.clone());
        node.counter("requests").add(1).await.unwrap();
        unconfirmed += order(&node, number).await;
        if nodes.len() > AT_ONCE {
            let oldest = nodes.remove(0);
            if number % 2 == 0 {
                network.kill(&oldest);
            } else {
                // What is lost would show in the end.
                unconfirmed += usize::from(oldest.stop().await.is_err());
            }
        }
        sleep(EACH).await;
        if number == 10 || number > 0 && number % 250 == 0 {
            let cost = cost(&network, &nodes, number, join).await;
            first.get_or_insert(cost);
        }
    }
    sleep(3 * MINUTE).await;
    let last = cost(&network, &nodes, count, Duration::ZERO).await;
    assert_eq!(last.members, AT_ONCE, "those who have gone are forgotten");
    for node in &nodes {
        let orders = node.map::<u64>("orders");
        let missing: Vec<u64> = (0..count).filter(|order| orders.get(&order.to_string()).unwrap().is_none()).collect();
        assert!(missing.is_empty(), "{} lacks {missing:?}", node.name());
        assert_eq!(node.counter("requests").get(), count as i64, "{}", node.name());
    }
    let first = first.unwrap();
    let each = last.bytes.saturating_sub(first.bytes) / AT_ONCE / (count as usize - 10);
    println!("{unconfirmed} times others took more than 4 s to confirm what they had");
    println!("{each} bytes for each instance at each member, with one counter and one order");
}
