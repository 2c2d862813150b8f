//! Sends 300,000 mixed lines through the whole runner process, with a counting allocator. After the warm-up the process
//! must not allocate.
//!
//! The program starts itself as a child. The child is the runner, from its command line to its end, with the counting
//! allocator and a thread that sends the counts on request. The parent plays the clients and the two other nodes of the
//! cluster, which are real nodes.
//!
//! With `--feature-level 2` the load also has TTL writes, short-lived keys and named counters.
//!
//! With `--data-dir` the store allocates occasionally, but never for a request or for each write. Its buffers for a
//! batch and for a fragment grow to the largest one so far, and the B-trees that list the log's 64 KiB segments
//! allocate and free a node once per several segments.

mod child;
mod load;

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use child::Counts;
use clap::Parser as _;
use load::{Client, Peers};
use rumormill::options::Options;
use rumormill_core::Protocol;

/// The number of client requests before and during counting.
const WARM_UP: u64 = 100_000;
const COUNTED: u64 = 300_000;
/// The same with the keyspace, where the load is paced so that TTLs and check-ins elapse however fast the machine is.
const PACED_WARM_UP: u64 = 40_000;
const PACED_COUNTED: u64 = 60_000;
const PACED_BATCH_INTERVAL: Duration = Duration::from_millis(4);
/// The number of requests in flight. Their lines and those of the peers fit into a pipe buffer.
const BATCH: u64 = 100;
/// A minute on the peers' clock. Their TTLs elapse by batches, however long a busy machine takes for one.
const MAX_SETTLING_BATCHES: u64 = 30_000;
/// With a disk, the process may allocate once per this many requests. An allocation in each write would exceed that.
const REQUESTS_PER_DISK_ALLOCATION: u64 = 30 * BATCH;

/// The environment variable by which the child finds its parent.
const CONTROL: &str = "RUMORMILL_ZERO_ALLOC_CONTROL";

#[global_allocator]
static ALLOCATOR: child::Counting = child::Counting;

fn main() -> ExitCode {
    if let Some(control) = std::env::var_os(CONTROL) {
        return child::run(&control);
    }
    // All command-line arguments are passed to the node.
    let options = Options::parse();
    let has_keyspace = options.of_node().protocol == Protocol::Keyspace;
    let (warm_up, counted) = if has_keyspace { (PACED_WARM_UP, PACED_COUNTED) } else { (WARM_UP, COUNTED) };
    let mut runner = Runner::start();
    let mut client = Client::new(has_keyspace);
    let mut peers = Peers::new(has_keyspace);
    runner.run_load(&mut client, &mut peers, warm_up);
    let before = runner.counts();
    let (sent, received) = (peers.sent, peers.received);
    let (check_ins, expired) = (peers.check_ins, peers.expired());
    let seconds = Instant::now();
    runner.run_load(&mut client, &mut peers, counted);
    let seconds = seconds.elapsed().as_secs_f64();
    let after = runner.counts();
    if has_keyspace {
        let (check_ins, expired) = (peers.check_ins - check_ins, peers.expired() - expired);
        println!("{check_ins} check-in requests from the node, {expired} expired keys");
        assert!(check_ins > 0 && expired > 0, "the load did not exercise the keyspace");
    }
    runner.settle(&mut client, &mut peers);
    let (sent, received) = (peers.sent - sent, peers.received - received);
    println!("{counted} requests and {sent} lines of peers in,");
    println!("as many replies and {received} lines to peers out, in {seconds:.1} s");
    println!("before: {before}");
    println!("after:  {after}");
    client.check(&peers);
    assert!(sent > counted / BATCH, "the peers sent too few lines");
    assert!(received > counted / BATCH / 10, "the node sent too few lines to its peers");
    runner.end();
    if before == after {
        println!("zero allocations: ok");
        return ExitCode::SUCCESS;
    }
    let allocations = after.allocations() - before.allocations();
    if options.shared.disk().is_on() && allocations <= counted / REQUESTS_PER_DISK_ALLOCATION {
        println!("{allocations} allocations for the disk: ok");
        return ExitCode::SUCCESS;
    }
    println!("the hot path allocates");
    ExitCode::FAILURE
}

/// A handle to the child process.
struct Runner {
    process: Child,
    stdin: ChildStdin,
    stdout: BufReader<ChildStdout>,
    control: UnixStream,
    batch: Vec<u8>,
    line: String,
}

impl Runner {
    fn start() -> Self {
        let path = std::env::temp_dir().join(format!("rumormill-zero-alloc-{}", std::process::id()));
        let listener = UnixListener::bind(&path).expect("the temporary directory allows a socket");
        let mut process = Command::new(std::env::current_exe().expect("the path of this program is known"))
            .args(["--gossip-interval-ms", "1", "--incarnation", "1", "--seed", "1"])
            .args(std::env::args_os().skip(1))
            .env(CONTROL, &path)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("this program can be started");
        let control = listener.accept().map(|accepted| accepted.0);
        std::fs::remove_file(&path).expect("the socket can be removed");
        Self {
            stdin: process.stdin.take().expect("it is piped"),
            stdout: BufReader::new(process.stdout.take().expect("it is piped")),
            control: control.expect("the child connects"),
            process,
            batch: Vec::new(),
            line: String::new(),
        }
    }

    /// Sends requests in batches, each after the peers' lines, and delivers the node's lines to the peers.
    fn run_load(&mut self, client: &mut Client, peers: &mut Peers, requests: u64) {
        let end = client.requests + requests;
        while client.requests < end {
            self.batch.clear();
            peers.send(&mut self.batch);
            let count = BATCH.min(end - client.requests);
            for _ in 0..count {
                client.request(&mut self.batch);
            }
            self.exchange(client, peers, count);
            if client.has_keyspace {
                std::thread::sleep(PACED_BATCH_INTERVAL);
            }
        }
    }

    /// Stops all changes and waits for convergence.
    fn settle(&mut self, client: &mut Client, peers: &mut Peers) {
        let mut batches = 0;
        peers.stop_writing();
        while !peers.are_settled() {
            batches += 1;
            assert!(batches <= MAX_SETTLING_BATCHES, "the nodes did not converge");
            std::thread::sleep(Duration::from_millis(1));
            self.batch.clear();
            peers.send(&mut self.batch);
            client.ask(&mut self.batch, r#""type":"gossip_stats""#);
            self.exchange(client, peers, 1);
        }
        println!("converged after {batches} batches");
    }

    fn exchange(&mut self, client: &mut Client, peers: &mut Peers, replies: u64) {
        self.stdin.write_all(&self.batch).expect("the node reads");
        for _ in 0..replies {
            loop {
                self.line.clear();
                let count = self.stdout.read_line(&mut self.line).expect("the node writes text");
                assert!(count > 0, "the node has stopped");
                if !peers.receive(&self.line) {
                    break;
                }
            }
            client.reply(&self.line);
        }
    }

    /// Returns the child's current counts.
    fn counts(&mut self) -> Counts {
        self.control.write_all(b"?").expect("the child listens");
        let mut bytes = [0; Counts::BYTES];
        self.control.read_exact(&mut bytes).expect("the child answers");
        Counts::from_bytes(bytes)
    }

    fn end(self) {
        let Self { mut process, stdin, mut stdout, .. } = self;
        drop(stdin);
        stdout.read_to_end(&mut Vec::new()).expect("the remaining output is readable");
        let status = process.wait().expect("the child can be waited for");
        assert!(status.success(), "{status}");
    }
}
