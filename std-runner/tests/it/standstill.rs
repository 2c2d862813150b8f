//! A process that is suspended and resumed, as by the lab's pause fault. Requests queued for more than 4 s are dropped,
//! because their clients have timed out and a late reply mutes a node in Maelstrom. Later requests are answered.

#![cfg(unix)]

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

use crate::support::{Log, Node, TIMEOUT, command};

/// A suspension long enough for queued requests to be dropped.
const LONG_STOP: Duration = Duration::from_millis(5_200);
/// A suspension too short for that. The unit tests of `standstill` check the exact threshold.
const SHORT_STOP: Duration = Duration::from_secs(1);
/// The node logs this after it has dropped its queued input.
const DROPPED: &str = "was suspended";

/// Sends a signal, and after `SIGSTOP` waits until the process has stopped.
fn signal(pid: u32, signal: Signal) {
    let pid = Pid::from_raw(pid.cast_signed()).unwrap();
    kill_process(pid, signal).unwrap();
    if signal == Signal::STOP {
        assert!(waitpid(Some(pid), WaitOptions::UNTRACED).unwrap().unwrap().1.stopped());
    }
}

/// Runs the test for all cases concurrently, since it mostly waits.
fn for_each_concurrently<T: Send>(cases: impl IntoIterator<Item = T>, test: impl Fn(T) + Sync) {
    thread::scope(|scope| {
        for case in cases {
            scope.spawn(|| test(case));
        }
    });
}

/// Suspends the process for a while. `meanwhile` runs right after it has stopped.
fn stop(node: &mut Node, how_long: Duration, meanwhile: impl FnOnce(&mut Node)) {
    signal(node.pid(), Signal::STOP);
    let until = Instant::now() + how_long;
    meanwhile(node);
    thread::sleep(until.saturating_duration_since(Instant::now()));
    signal(node.pid(), Signal::CONT);
}

/// Broadcasts a value without waiting for the reply.
fn broadcast(node: &mut Node, value: u32) -> u64 {
    let (line, msg_id) = node.request(&format!(r#""type":"broadcast","message":{value}"#));
    node.send(&line);
    msg_id
}

fn broadcast_three(node: &mut Node) {
    for value in 0..3 {
        broadcast(node, value);
    }
}

/// The number of input lines that the node has dropped.
fn stale(node: &mut Node) -> u64 {
    node.ask(r#""type":"stats""#).field("stats")["lines_stale"].as_u64().unwrap()
}

/// Returns the requests that the node answers before a new one.
fn answered(node: &mut Node) -> Vec<u64> {
    let (line, last) = node.request(r#""type":"echo","echo":0"#);
    node.send(&line);

    let mut earlier = Vec::new();
    loop {
        match node.reply().in_reply_to() {
            Some(msg_id) if msg_id != last => earlier.push(msg_id),
            _ => return earlier,
        }
    }
}

#[test]
fn a_node_without_timers_drops_only_stale_requests() {
    let mut node = Node::start(1, &[]);
    node.still_answers();

    stop(&mut node, LONG_STOP, broadcast_three);
    node.log.wait_for(DROPPED);

    node.expect(r#""type":"read""#, r#""type": "read_ok", "messages": []"#);
    assert_eq!(stale(&mut node), 3);

    let finished = node.finish();
    assert!(finished.status.success() && finished.rest.is_empty(), "{finished:?}");
    assert_eq!(finished.stderr.matches(DROPPED).count(), 1, "{}", finished.stderr);
}

#[test]
fn a_node_with_timers_drops_only_stale_requests() {
    for_each_concurrently([&[][..], &["--strategy", "relay"]], |args| {
        let mut node = Node::start(3, args);
        // Its peers do not answer, so timers run.
        node.expect(r#""type":"broadcast","message":7"#, r#""type": "broadcast_ok""#);

        stop(&mut node, LONG_STOP, |node| {
            node.send(r#"{"src":"n2","dest":"n1","body":{"type":"gossip","value":8}}"#);
            broadcast_three(node);
        });
        node.log.wait_for(DROPPED);

        node.expect(r#""type":"read""#, r#""type": "read_ok", "messages": [7]"#);
        assert_eq!(stale(&mut node), 3 + 1, "the requests and the gossip should be dropped");
        node.finish_cleanly();
    });
}

#[test]
fn a_short_stop_drops_nothing() {
    for_each_concurrently([1, 3], |nodes| {
        let mut node = Node::start(nodes, &[]);
        node.still_answers();

        // The process is idle for longer than the suspension threshold, and then stopped for less.
        thread::sleep(Duration::from_secs(5));
        let mut asked = Vec::new();
        stop(&mut node, SHORT_STOP, |node| asked = (0..3).map(|value| broadcast(node, value)).collect());

        for msg_id in asked {
            assert_eq!(node.reply().in_reply_to(), Some(msg_id));
        }
        assert_eq!(stale(&mut node), 0);
        node.finish_cleanly();
    });
}

#[test]
fn a_long_idle_node_answers_immediately() {
    for_each_concurrently([false, true], |is_signalled| {
        let mut node = Node::start(1, &[]);
        node.still_answers();

        for _ in 0..2 {
            thread::sleep(LONG_STOP);
            // The signal alone is not a suspension.
            if is_signalled {
                signal(node.pid(), Signal::CONT);
            }
        }

        node.still_answers();
        assert_eq!(stale(&mut node), 0);
        node.finish_cleanly();
    });
}

#[test]
fn under_load_no_request_from_before_a_resume_is_answered() {
    for_each_concurrently([1, 3], |nodes| {
        let mut node = Node::start(nodes, &[]);
        let mut value = 0;
        let mut load = |node: &mut Node, lines: u32| {
            let ids: Vec<u64> = (value..value + lines).map(|value| broadcast(node, value)).collect();
            value += lines;
            ids
        };

        let mut before = Vec::new();
        for _ in 0..20 {
            before.extend(load(&mut node, 5));
            thread::sleep(Duration::from_millis(10));
        }
        assert_eq!(answered(&mut node), before);

        let mut during = Vec::new();
        stop(&mut node, LONG_STOP, |node| {
            for _ in 0..40 {
                during.extend(load(node, 10));
                thread::sleep(Duration::from_millis(50));
            }
        });
        node.log.wait_for(DROPPED);

        let after = load(&mut node, 50);
        assert_eq!(answered(&mut node), after, "{nodes} nodes");
        assert_eq!(stale(&mut node), during.len() as u64);
        node.finish_cleanly();
    });
}

#[test]
fn a_backlog_beyond_the_pipe_is_dropped_without_gaps() {
    let mut node = Node::start(1, &[]);
    node.still_answers();

    // A pipe holds 64 KiB. The rest waits in the writer, which is this test.
    let lines = 5_000_u32;
    // Use one write: the node drops input for a limited time, and a slow machine needs longer to generate the lines.
    let line = |value| node.request(&format!(r#""type":"broadcast","message":{value}"#));
    let (all, ids): (String, Vec<u64>) = (0..lines).map(line).map(|(line, msg_id)| (line + "\n", msg_id)).unzip();

    let pid = node.pid();
    signal(pid, Signal::STOP);
    let resume = thread::spawn(move || {
        thread::sleep(LONG_STOP);
        signal(pid, Signal::CONT);
    });
    node.send_bytes(all.as_bytes());
    resume.join().unwrap();
    node.log.wait_for(DROPPED);

    let answered = answered(&mut node);
    let dropped = stale(&mut node);
    // How much of the rest is dropped depends on when the writer is scheduled; `backlog` tests that in virtual time.
    let in_the_pipe = all[..60 << 10].matches('\n').count() as u64;
    assert!(dropped >= in_the_pipe, "{dropped} of {in_the_pipe}");
    assert_eq!(answered, ids[dropped as usize..]);
    node.finish_cleanly();
}

#[test]
fn a_line_split_by_a_suspension_is_dropped_whole() {
    let mut node = Node::start(1, &[]);
    let (line, _) = node.request(r#""type":"broadcast","message":5"#);
    let (first, second) = line.split_at(40);
    node.send_bytes(first.as_bytes());
    thread::sleep(Duration::from_millis(100));

    stop(&mut node, LONG_STOP, |_| {});
    node.log.wait_for(DROPPED);
    node.send_bytes(second.as_bytes());
    node.send_bytes(b"\n");

    node.expect(r#""type":"read""#, r#""type": "read_ok", "messages": []"#);
    assert_eq!(stale(&mut node), 1);
    node.finish_cleanly();
}

#[test]
fn a_queued_init_is_answered() {
    let mut node = Node::spawn(&[]);
    // The warning about this line shows that the event loop is running.
    node.send("not JSON");
    node.log.wait_for("WARN");

    let (line, _) = node.request(r#""type":"init","node_id":"n1","node_ids":["n1"]"#);
    stop(&mut node, LONG_STOP, |node| node.send(&line));

    assert_eq!(node.reply().kind(), "init_ok");
    node.still_answers();
    node.finish_cleanly();
}

/// Enough requests for their replies to overflow the pipe.
const REQUESTS: u64 = 3_000;

/// What the process does while its output is not read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Meanwhile {
    Runs,
    IsSuspended,
}

/// What a slow reader has observed. Requests are identified by their `msg_id`, and `init` has 0.
struct SlowRead {
    answered: Vec<u64>,
    /// The last request that was in the pipe during the wait.
    last_waiting: u64,
}

/// Sends more requests than can be answered while stdout is not read, for longer than the suspension threshold. Then
/// reads, and sends one more.
fn read_slowly(meanwhile: Meanwhile) -> SlowRead {
    let is_stopped = meanwhile == Meanwhile::IsSuspended;
    let mut child = command().stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut log = Log::of(&mut child);
    let mut stdin = child.stdin.take().unwrap();
    let stdout = child.stdout.take().unwrap();
    let pid = child.id();

    let init = r#"{"src":"c0","dest":"n1","body":{"type":"init","msg_id":0,"node_id":"n1","node_ids":["n1"]}}"#;
    let echo = |msg_id: u64| {
        let payload = "x".repeat(100);
        format!(r#"{{"src":"c1","dest":"n1","body":{{"type":"echo","echo":"{payload}","msg_id":{msg_id}}}}}"#) + "\n"
    };
    writeln!(stdin, "{init}").unwrap();

    let written = Arc::new(AtomicU64::new(0));
    let count = Arc::clone(&written);
    let asking = thread::spawn(move || {
        for msg_id in 1..=REQUESTS {
            stdin.write_all(echo(msg_id).as_bytes()).unwrap();
            count.store(msg_id, Ordering::Relaxed);
        }
        stdin
    });

    // The node is about to block in its write once half of the pipe is full.
    let deadline = Instant::now() + TIMEOUT;
    while rustix::io::ioctl_fionread(&stdout).unwrap() < 32 << 10 {
        assert!(Instant::now() < deadline, "the node should fill its stdout");
        thread::sleep(Duration::from_millis(50));
    }

    if is_stopped {
        signal(pid, Signal::STOP);
    }
    thread::sleep(LONG_STOP);
    let last_waiting = written.load(Ordering::Relaxed);
    if is_stopped {
        signal(pid, Signal::CONT);
    }

    let reading = thread::spawn(move || {
        let mut answered = Vec::new();
        for line in BufReader::new(stdout).lines() {
            let line: serde_json::Value = serde_json::from_str(&line.unwrap()).expect("lines should be whole");
            answered.push(line["body"]["in_reply_to"].as_u64().unwrap());
        }
        answered
    });
    let mut stdin = asking.join().unwrap();
    if is_stopped {
        log.wait_for(DROPPED);
    }

    stdin.write_all(echo(REQUESTS + 1).as_bytes()).unwrap();
    drop(stdin);
    let answered = reading.join().unwrap();
    assert!(child.wait().unwrap().success());
    SlowRead { answered, last_waiting }
}

#[test]
fn a_slow_reader_gets_all_replies() {
    assert_eq!(read_slowly(Meanwhile::Runs).answered, (0..=REQUESTS + 1).collect::<Vec<_>>());
}

#[test]
fn a_suspension_with_blocked_output_drops_unwritten_replies() {
    let SlowRead { mut answered, last_waiting } = read_slowly(Meanwhile::IsSuspended);

    assert_eq!(answered.pop(), Some(REQUESTS + 1), "later requests should be answered");
    // The others were written after the stop. If their writer pauses, the node correctly treats the rest as new.
    assert!(answered.is_sorted_by(|one, next| one < next), "{answered:?}");
    answered.retain(|msg_id| *msg_id <= last_waiting);

    // Replies that fit the pipe were written before the stop. A partly written line is completed.
    let fitting = answered.len() as u64;
    assert!(fitting < last_waiting.min(REQUESTS / 2), "{fitting} answers to {last_waiting} requests");
    assert_eq!(answered, (0..fitting).collect::<Vec<_>>());
}
