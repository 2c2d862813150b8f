//! `rumormill-net demo`: a cluster of three on this machine, which shows what a cluster does.
//!
//! Every printed command can be typed as shown, and is followed by its real output.

mod node;

use std::ffi::OsString;
use std::time::{Duration, Instant};
use std::{io, process, thread};

use clap::Parser;
use tokio::runtime;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use crate::ctl::print;
use node::{Folder, Node};

/// The first argument of a demo node's process. The node's options follow.
pub const NODE: &str = "demo-node";

/// The pause between steps. It lets a person follow along, and lets gossip go quiet as it would between typed commands.
const PAUSE: Duration = Duration::from_millis(500);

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
pub fn main(args: &[OsString]) -> Result<(), String> {
    let options = Options::parse_from(&args[1..]);
    let runtime = runtime::Builder::new_current_thread().enable_all().build().map_err(|error| error.to_string())?;
    runtime.block_on(async {
        let stopped = stopped().map_err(|error| error.to_string())?;
        tokio::pin!(stopped);
        let folder = Folder::new()?;
        let called = called(&args[0]);
        let nodes = tokio::select! {
            biased;
            () = &mut stopped => Err("the demo was interrupted".into()),
            nodes = show(&folder, called) => nodes,
        }?;
        if !options.keep_running {
            return show_next(called);
        }
        print(
            "\nThe cluster runs until you press Ctrl-C. Meanwhile the commands above work in\n\
             another terminal, and each node has a page for your browser:\n",
        )?;
        nodes.iter().try_for_each(|node| print(&format!("  {}  http://{}\n", node.name, node.http)))?;
        stopped.await;
        Ok(())
    })
}

/// Exits when stdin is closed, so that the demo's nodes stop even if the demo is killed.
pub fn end_with_stdin() {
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

/// The program name for the printed commands. A path that would need shell quoting is omitted.
fn called(program: &OsString) -> &str {
    let is_plain = |text: &&str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._-".contains(&byte));
    program.to_str().filter(is_plain).unwrap_or("rumormill-net")
}

/// Runs all steps, and returns the nodes.
async fn show<'f>(folder: &'f Folder, called: &str) -> Result<[Node<'f>; 3], String> {
    let show_start = |node: &Node<'_>| print(&format!("  $ {called} --config {}\n", node.config()));
    let show = |node: &Node<'_>, command: &str| print(&format!("  $ {called} ctl --node {} {command}\n", node.http));
    // A write is sent once. A query is repeated until it prints this line.
    let write = async |node: &Node<'_>, command: &str| {
        show(node, command)?;
        print(&format!("  {}", node.answer(command).await?))
    };
    let read = async |node: &mut Node<'_>, command: &str, line: &str| {
        show(node, command)?;
        node.until(command, line).await?;
        print(&format!("  {line}\n"))
    };

    print("Three nodes start on this machine, each in its own process:\n")?;
    let began = Instant::now();
    let mut n1 = Node::start(folder, "n1", None)?;
    show_start(&n1)?;
    n1.until("health", "n1: the node is a cluster by itself").await?;
    let mut n2 = Node::start(folder, "n2", Some(&n1))?;
    show_start(&n2)?;
    let mut n3 = Node::start(folder, "n3", Some(&n1))?;
    show_start(&n3)?;
    for node in [&mut n1, &mut n2, &mut n3] {
        node.until("health", &format!("{}: the node is one of 3 members", node.name)).await?;
    }
    print(&format!("They are one cluster after {}.\n", since(began)))?;

    sleep(PAUSE).await;
    print("\nA value is written at n1, and read at n2:\n")?;
    write(&n1, "add hello").await?;
    let began = Instant::now();
    read(&mut n2, "set", "hello").await?;
    print(&format!("n2 had it {} after n1 answered.\n", since(began)))?;
    n3.until("set", "hello").await?;

    sleep(PAUSE).await;
    print("\nn3 is killed, and the others keep accepting writes:\n")?;
    print(&format!("  $ kill -9 {}\n", n3.id()))?;
    n3.kill()?;
    write(&n1, "counter 5").await?;
    write(&n2, "put lamp on").await?;

    sleep(PAUSE).await;
    print("\nn3 starts again. It still has hello, and gets the rest from the others:\n")?;
    let began = Instant::now();
    n3.restart()?;
    show_start(&n3)?;
    read(&mut n3, "set", "hello").await?;
    read(&mut n3, "counter", "5").await?;
    read(&mut n3, "get lamp", "on").await?;
    print(&format!("n3 had everything {} after its start.\n", since(began)))?;
    Ok([n1, n2, n3])
}

/// Suggests next steps.
fn show_next(called: &str) -> Result<(), String> {
    print(&format!(
        "
This cluster again, to play with it until you press Ctrl-C:
  $ {called} demo --keep-running
A node of your own, with a page for your browser at http://127.0.0.1:7118:
  $ {called} new-secret > secret
  $ {called} --name n1 --secret-file secret --data-dir data
"
    ))
}

/// Formats the elapsed time.
fn since(began: Instant) -> String {
    let ms = began.elapsed().as_secs_f64() * 1e3;
    let digits = usize::from(ms < 10.0);
    format!("{ms:.digits$} ms")
}
