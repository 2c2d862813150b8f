//! A node. It reads one message per line from stdin and writes one per line to stdout.
//!
//! `handle` has an arm for each type of request. Use `eprintln!` for debugging: the lab saves its output.

use std::cell::Cell;
use std::collections::HashMap;
use std::io::BufRead;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

type Then = Box<dyn FnOnce(&mut Node, &Value)>;

/// The node's state. Add your own fields here.
#[derive(Default)]
struct Node {
    /// This node's id, from `init`.
    id: String,
    /// The ids of all nodes, including this one.
    ids: Vec<String>,
    /// Exercises number all messages of a node from 0.
    next_id: Cell<u64>,
    /// The reply callback of each pending request.
    callbacks: HashMap<u64, Then>,
    timers: Vec<(Instant, Then)>,
}

#[allow(dead_code)]
impl Node {
    /// Handles a request.
    fn handle(&mut self, message: &Value) {
        let body = &message["body"];
        match body["type"].as_str().unwrap_or_default() {
            "init" => {
                self.id = body["node_id"].as_str().unwrap_or_default().to_owned();
                self.ids = serde_json::from_value(body["node_ids"].clone()).unwrap_or_default();
                self.reply(message, json!({"type": "init_ok"}));
            }
            "echo" => self.reply(message, json!({"type": "echo_ok", "echo": body["echo"]})),
            other => panic!("no arm for {other}"),
        }
    }

    /// Sends a message without waiting for a reply.
    fn send(&self, dest: &str, body: &Value) {
        let mut body = body.clone();
        body["msg_id"] = self.next_id.replace(self.next_id.get() + 1).into();
        println!("{}", json!({"src": self.id, "dest": dest, "body": body}));
    }

    /// Answers a request.
    fn reply(&self, message: &Value, mut body: Value) {
        body["in_reply_to"] = message["body"]["msg_id"].clone();
        self.send(message["src"].as_str().unwrap_or_default(), &body);
    }

    /// Sends a request to another node, or to a service such as "seq-kv". `then` receives the reply's body, if one
    /// arrives.
    fn request(&mut self, dest: &str, body: Value, then: impl FnOnce(&mut Self, &Value) + 'static) {
        self.callbacks.insert(self.next_id.get(), Box::new(then));
        self.send(dest, &body);
    }

    /// Runs `then` after a delay, for example to retry a request that got no reply.
    fn later(&mut self, wait: Duration, then: impl FnOnce(&mut Self) + 'static) {
        self.timers.push((Instant::now() + wait, Box::new(|node, _| then(node))));
    }

    fn run_timers(&mut self) {
        let (due, waiting) = std::mem::take(&mut self.timers).into_iter().partition(|(at, _)| *at <= Instant::now());
        self.timers = waiting;
        for (_, then) in due {
            then(self, &Value::Null);
        }
    }
}

fn main() {
    let (sender, lines) = mpsc::channel();
    thread::spawn(move || std::io::stdin().lock().lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
    let mut node = Node::default();
    loop {
        let next = node.timers.iter().map(|(at, _)| *at).min();
        let wait = next.map_or(Duration::from_secs(1), |at| at.saturating_duration_since(Instant::now()));
        match lines.recv_timeout(wait) {
            Ok(line) => {
                let message: Value = serde_json::from_str(&line).expect("a line is JSON");
                match message["body"]["in_reply_to"].as_u64() {
                    None => node.handle(&message),
                    Some(asked) => {
                        if let Some(then) = node.callbacks.remove(&asked) {
                            then(&mut node, &message["body"]);
                        }
                    }
                }
            }
            Err(mpsc::RecvTimeoutError::Timeout) => {}
            Err(mpsc::RecvTimeoutError::Disconnected) => return,
        }
        node.run_timers();
    }
}
