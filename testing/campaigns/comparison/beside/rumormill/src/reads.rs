//! Measures the typical and worst read latency in eight threads while another node writes 1,000 values per second. Runs
//! for twenty seconds.
//!
//!     cargo run --release --manifest-path testing/campaigns/comparison/beside/Cargo.toml --bin reads
//!
//! Each thread alternates between an empty measurement, an entry of a `RwLock<HashMap>` that gets as many writes, and
//! the same entry of a `Map`. The empty measurement shows the cost of the clock and of preemption.

use std::collections::HashMap;
use std::hint::black_box;
use std::net::UdpSocket;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, RwLock};
use std::thread;
use std::time::{Duration, Instant};

use rumormill_cluster::{Map, Node};
use serde::{Deserialize, Serialize};

const THREADS: usize = 8;
const KEYS: u32 = 1_000;
const WRITES_PER_SECOND: u32 = 1_000;
const SECONDS: u32 = 20;
/// The number of reads of each kind between pauses, which keep the threads from constantly waiting for a CPU.
const ROUND: u32 = 50;
const PAUSE: Duration = Duration::from_millis(1);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Flag {
    enabled: bool,
    percent: u32,
}

fn flag(write: u32) -> Flag {
    Flag { enabled: write.is_multiple_of(2), percent: write }
}

fn key(write: u32) -> String {
    format!("flag {}", write % KEYS)
}

/// Returns the latencies in nanoseconds of the empty measurement, the `HashMap` and the `Map`.
fn read(shared: &RwLock<HashMap<String, Flag>>, map: &Map<Flag>, is_over: &AtomicBool) -> [Vec<u32>; 3] {
    let mut took = [const { Vec::new() }; 3];
    let mut note =
        |kind: usize, began: Instant| took[kind].push(began.elapsed().as_nanos().try_into().unwrap_or(u32::MAX));
    let keys: Vec<_> = (0..KEYS).map(key).collect();
    let mut at = 0;
    while !is_over.load(Relaxed) {
        for _ in 0..ROUND {
            at = (at + 7) % keys.len();
            let key = black_box(&keys[at]);
            note(0, Instant::now());
            let began = Instant::now();
            let value = shared.read().expect("no writer panics").get(key).cloned();
            note(1, began);
            black_box(value.expect("each key has a value"));
            let began = Instant::now();
            let value = map.get(key);
            note(2, began);
            black_box(value.expect("it is a flag").expect("each key has a value"));
        }
        thread::sleep(PAUSE);
    }
    took
}

async fn start(name: &str, ports: &[u16]) -> anyhow::Result<Node> {
    let join = ports.iter().enumerate().map(|(at, port)| format!("n{at}@127.0.0.1:{port}"));
    let at = usize::from(name != "n0");
    let node = Node::builder(name).secret("a secret that only this program uses").join(join);
    Ok(node.listen(([127, 0, 0, 1], ports[at]).into()).start().await?)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let sockets = [UdpSocket::bind("127.0.0.1:0")?, UdpSocket::bind("127.0.0.1:0")?];
    let ports = sockets.iter().map(|socket| Ok(socket.local_addr()?.port())).collect::<anyhow::Result<Vec<_>>>()?;
    drop(sockets);
    let (reader, writer) = (start("n0", &ports).await?, start("n1", &ports).await?);
    for node in [&reader, &writer] {
        node.joined(Duration::from_secs(20)).await?;
    }

    let (read_here, written_there) = (reader.map::<Flag>("flags"), writer.map::<Flag>("flags"));
    let shared = Arc::new(RwLock::new(HashMap::new()));
    for write in 0..KEYS {
        shared.write().expect("no reader panics").insert(key(write), flag(write));
        written_there.insert(&key(write), &flag(write)).copies(2).await?;
    }

    let is_over = Arc::new(AtomicBool::new(false));
    let threads: Vec<_> = (0..THREADS)
        .map(|_| {
            let (shared, map, is_over) = (Arc::clone(&shared), read_here.clone(), Arc::clone(&is_over));
            thread::spawn(move || read(&shared, &map, &is_over))
        })
        .collect();
    let began = tokio::time::Instant::now();
    let last = KEYS + SECONDS * WRITES_PER_SECOND;
    for write in KEYS..last {
        tokio::time::sleep_until(began + Duration::from_secs(1) * (write - KEYS) / WRITES_PER_SECOND).await;
        shared.write().expect("no reader panics").insert(key(write), flag(write));
        written_there.insert(&key(write), &flag(write)).detach();
    }
    let took_s = began.elapsed().as_secs_f64();
    is_over.store(true, Relaxed);
    let times = threads.into_iter().map(|thread| thread.join().expect("no reader panics")).collect::<Vec<_>>();
    // Once a later write has arrived, all earlier ones have too.
    written_there.insert("last", &flag(0)).copies(2).await?;
    for write in last - KEYS..last {
        anyhow::ensure!(read_here.get(&key(write))? == Some(flag(write)), "write {write} has not arrived");
    }

    println!("{THREADS} threads, {:.0} writes per second", f64::from(last - KEYS) / took_s);
    println!(
        "{:22} {:>10} {:>10} {:>10} {:>10} {:>10}",
        "µs for a read of", "reads", "median", "99 %", "99.99 %", "slowest"
    );
    for (kind, name) in ["nothing", "a RwLock<HashMap>", "a Map of rumormill"].into_iter().enumerate() {
        let mut all: Vec<_> = times.iter().flat_map(|thread| &thread[kind]).copied().collect();
        all.sort_unstable();
        let part = |of_10_000: usize| f64::from(all[(all.len() - 1) * of_10_000 / 10_000]) / 1e3;
        let [median, most, nearly, slowest] = [5_000, 9_900, 9_999, 10_000].map(part);
        println!("{name:22} {:10} {median:10.2} {most:10.2} {nearly:10.1} {slowest:10.1}", all.len());
    }
    drop((reader.stop().await, writer.stop().await));
    Ok(())
}
