//! `rumormill-net demo`: three nodes on this machine, which replicate a session, a counter and a hash.
//!
//! Every printed command can be typed as shown, and is followed by its real output.

mod node;
mod ports;
mod redis;

use std::ffi::OsString;
use std::time::{Duration, Instant};
use std::{io, process, thread};

use clap::Parser;
use tokio::runtime;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use crate::ctl::print;
use node::{Folder, Node};
use ports::Ports;
use rumormill_cluster::runner::text::shell_word;

pub(crate) use node::NODE;

/// The pause between steps. It lets a person follow along, and lets gossip go quiet as it would between typed commands.
const PAUSE: Duration = Duration::from_millis(500);
/// What `ctl ready` prints for a ready node.
const READY: &str = "the node has caught up and accepts writes";

/// Demonstrates a cluster of three local nodes, one of which is killed and restarted
#[derive(Debug, Parser)]
#[command(name = "rumormill-net demo", bin_name = "rumormill-net demo", version, max_term_width = 110)]
struct Options {
    /// Keeps the cluster running until Ctrl-C
    #[arg(long)]
    keep_running: bool,
}

/// Runs the demo. `args` starts with the program name.
///
/// # Errors
/// The step that failed, and why.
pub(crate) fn main(args: &[OsString]) -> Result<(), String> {
    let options = Options::parse_from(&args[1..]);
    let runtime = runtime::Builder::new_current_thread().enable_all().build().map_err(|error| error.to_string())?;
    runtime.block_on(async {
        let stopped = stopped().map_err(|error| error.to_string())?;
        tokio::pin!(stopped);
        let folder = Folder::new()?;
        let ports = Ports::claim()?;
        let program = &shell_word(&args[0].to_string_lossy());

        let nodes = tokio::select! {
            biased;
            () = &mut stopped => Err("the demo was interrupted".into()),
            nodes = run_steps(&folder, &ports, program) => nodes,
        }?;
        if !options.keep_running {
            return show_next(program);
        }

        print(
            "\nThe cluster runs until you press Ctrl-C. Meanwhile the commands above work in\n\
             another terminal, and each node has a status page:\n",
        )?;
        for node in &nodes {
            print(&format!("  {}  http://{}\n", node.name, node.at.http))?;
        }
        stopped.await;
        Ok(())
    })
}

/// Exits when stdin is closed, so that the demo's nodes stop even if the demo is killed.
pub(crate) fn end_with_stdin() {
    thread::spawn(|| {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        process::exit(0);
    });
}

/// Waits for a signal that stops the demo.
fn stopped() -> io::Result<impl Future<Output = ()>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => (),
            _ = terminate.recv() => (),
            _ = hangup.recv() => (),
        }
    })
}

/// Runs all steps, and returns the nodes.
async fn run_steps<'f>(folder: &'f Folder, ports: &Ports, program: &str) -> Result<[Node<'f>; 3], String> {
    let show_start = |node: &Node<'_>| print(&format!("  $ {program} --config {}\n", shell_word(&node.config())));
    let show =
        |node: &Node<'_>, command: &str| print(&format!("  $ redis-cli -p {} {command}\n", node.at.redis.port()));
    let run = async |node: &Node<'_>, command: &str| {
        show(node, command)?;
        print(&format!("  {}\n", node.call(command).await?))
    };

    print("Three nodes start on this machine, each in its own process:\n")?;
    let started = Instant::now();
    let mut n1 = Node::start(folder, "n1", ports.nodes[0], None)?;
    show_start(&n1)?;
    let mut n2 = Node::start(folder, "n2", ports.nodes[1], Some(&n1))?;
    show_start(&n2)?;
    print("n1 is empty, so it first waits 5 s for a cluster that may already have its data.\n")?;
    // Each node answers first, so that an error has the log of the node that failed to start.
    n1.await_ctl("health", "").await?;
    // One of these two becomes the primary, so that killing n3 does not pause the demo for an election.
    n2.await_ctl("ready", READY).await?;
    let mut n3 = Node::start(folder, "n3", ports.nodes[2], Some(&n1))?;
    show_start(&n3)?;
    n3.await_ctl("health", "").await?;
    for node in [&mut n1, &mut n2, &mut n3] {
        node.await_ctl("health", "the node is one of 3 members").await?;
    }
    // A node is ready once it is a voter. Only then do the other two suffice for a write.
    for node in [&mut n1, &mut n2, &mut n3] {
        node.await_ctl("ready", READY).await?;
    }
    let [p1, p2, p3] = [&n1, &n2, &n3].map(|node| node.at.redis.port());
    print(&format!("They formed a cluster in {}. Redis ports: n1 {p1}, n2 {p2}, n3 {p3}.\n", since(started)))?;

    sleep(PAUSE).await;
    print("\nA session that expires in an hour is written on n1, and read on n2:\n")?;
    run(&n1, "SET session:42 ada EX 3600").await?;
    run(&n2, "GET session:42").await?;
    run(&n2, "TTL session:42").await?;
    print("A majority had the session on disk before the reply, and every node shows the same keys.\n")?;

    sleep(PAUSE).await;
    print("\nn3 is killed. n1 and n2 keep accepting writes, here to a counter and a hash:\n")?;
    print(&format!("  $ kill -9 {}\n", n3.id()))?;
    n3.kill()?;
    run(&n1, "INCRBY visits 5").await?;
    run(&n2, "INCRBY visits 2").await?;
    run(&n2, "HSET user:ada name Ada plan free").await?;

    sleep(PAUSE).await;
    print("\nn3 restarts. It loads the session from its disk, and gets the rest from the others:\n")?;
    let started = Instant::now();
    n3.restart()?;
    show_start(&n3)?;
    n3.await_ctl("ready", READY).await?;
    run(&n3, "GET session:42").await?;
    run(&n3, "GET visits").await?;
    run(&n3, "HGET user:ada plan").await?;
    print(&format!("n3 caught up within {} of its start.\n", since(started)))?;
    Ok([n1, n2, n3])
}

/// Suggests next steps.
fn show_next(program: &str) -> Result<(), String> {
    print(&format!(
        "
To try this cluster yourself, keep it running:
  $ {program} demo --keep-running
To start a single node, with a status page at http://127.0.0.1:7118:
  $ {program} --redis 6379
"
    ))
}

/// Formats the elapsed time.
fn since(started: Instant) -> String {
    let ms = started.elapsed().as_secs_f64() * 1e3;
    let digits = usize::from(ms < 10.0);
    format!("{ms:.digits$} ms")
}
