//! Tests of slow starts and early ends, with scripted nodes in virtual time.

use serde_json::{Value, json};

use super::*;
use crate::check::cannot_pass;
use crate::judge::judge;

const STEP_US: Micros = 50_000;

/// How a node treats `read`.
#[derive(Clone, Copy)]
enum Reads {
    Correctly,
    /// The reply is missing this key.
    Without(&'static str),
    AsUnsupported,
    /// The reply is sent once the request has waited for longer than this.
    After(Micros),
}

struct Pending {
    node: usize,
    received_us: Micros,
    message: Value,
}

/// Broadcast nodes that share one CPU and one set of values.
struct ScriptedNodes {
    reads: Reads,
    /// The CPU time that each node still needs to start.
    startup_us: Vec<Micros>,
    is_paused: Vec<bool>,
    inbox: Vec<Pending>,
    values: Vec<i64>,
}

impl ScriptedNodes {
    fn execute(&mut self, now: Micros, action: Action) {
        match action {
            Action::Pause(node) => self.is_paused[node] = true,
            Action::Resume(node) => self.is_paused[node] = false,
            Action::Deliver(node, line) => {
                self.inbox.push(Pending { node, received_us: now, message: serde_json::from_slice(&line).unwrap() });
            }
            _ => {}
        }
    }

    /// Divides the CPU time of one step among the nodes that are starting.
    fn share_cpu(&mut self) {
        let is_starting = |node: &usize| self.startup_us[*node] > 0 && !self.is_paused[*node];
        let starting: Vec<usize> = (0..self.startup_us.len()).filter(is_starting).collect();
        for &node in &starting {
            self.startup_us[node] = self.startup_us[node].saturating_sub(STEP_US / starting.len() as u64);
        }
    }

    fn answer_requests(&mut self, now: Micros, bench: &mut Bench) {
        for request in std::mem::take(&mut self.inbox) {
            self.values.extend(request.message["body"]["message"].as_i64());

            let Some(body) = self.reply_to(now, &request) else {
                self.inbox.push(request);
                continue;
            };
            let line = json!({"src": request.message["dest"], "dest": request.message["src"], "body": body});
            bench.handle_line(now, request.node, line.to_string().as_bytes());
        }
    }

    /// The body of the reply; `None` if the request must wait.
    fn reply_to(&self, now: Micros, request: &Pending) -> Option<Value> {
        if self.startup_us[request.node] > 0 {
            return None;
        }

        let kind = request.message["body"]["type"].as_str().unwrap();
        let mut body = json!({"type": format!("{kind}_ok"), "in_reply_to": request.message["body"]["msg_id"]});
        if kind != "read" {
            return Some(body);
        }

        body["messages"] = json!(self.values);
        match self.reads {
            Reads::After(delay_us) if now - request.received_us <= delay_us => return None,
            Reads::Correctly | Reads::After(_) => {}
            Reads::Without(key) => {
                body.as_object_mut().unwrap().remove(key);
            }
            Reads::AsUnsupported => {
                body["type"] = json!("error");
                body["code"] = json!(10);
            }
        }
        Some(body)
    }
}

#[derive(Debug)]
struct Ending {
    at_us: Micros,
    is_early: bool,
    /// The first finding that Maelstrom checks too; empty if there is none.
    finding: String,
}

/// Runs nodes that each need `startup_us` of CPU time to start.
fn run(nodes: usize, startup_us: Micros, reads: Reads) -> Ending {
    let mut bench =
        Bench::new(Settings { nodes, concurrency: nodes, time_limit_us: 20 * SECOND, ..Settings::default() });
    bench.stop_when(cannot_pass, 0);
    let mut scripted = ScriptedNodes {
        reads,
        startup_us: vec![startup_us; nodes],
        is_paused: vec![false; nodes],
        inbox: Vec::new(),
        values: Vec::new(),
    };

    for now in (0..200 * SECOND).step_by(STEP_US as usize) {
        bench.handle_timeout(now);
        bench.check_stop_rule();
        if bench.is_done() {
            break;
        }

        while let Some(action) = bench.poll_action() {
            scripted.execute(now, action);
        }
        scripted.share_cpu();
        scripted.answer_requests(now, &mut bench);
    }

    let (settings, history, trace) = bench.finish();
    let findings = judge(&settings, &history, &trace).findings;
    let finding = findings.into_iter().find(crate::judgement::Diagnostic::is_checked_by_maelstrom);
    Ending {
        at_us: trace.end_us,
        is_early: trace.is_cut_short,
        finding: finding.map_or_default(|finding| finding.message()),
    }
}

#[test]
fn a_request_that_never_succeeds_ends_the_run_with_its_mistake() {
    let assert_ends_within = |limit_s: u64, reads: Reads, mistake: &str| {
        let ending = run(1, 0, reads);
        assert!(ending.is_early && ending.at_us < limit_s * SECOND, "{ending:?}");
        assert!(ending.finding.starts_with("No `read` succeeded") && ending.finding.contains(mistake), "{ending:?}");
    };

    assert_ends_within(3, Reads::Without("messages"), "lacks the key \"messages\"");
    assert_ends_within(3, Reads::Without("in_reply_to"), "lacks the key \"in_reply_to\"");
    assert_ends_within(3, Reads::AsUnsupported, "error 10");
    // A missing reply shows only when requests time out.
    assert_ends_within(11, Reads::After(Micros::MAX), "no reply");
}

#[test]
fn slow_replies_and_slow_starts_do_not_end_a_run() {
    let slow_replies = run(1, 0, Reads::After(4 * SECOND));
    let slow_starts = run(5, 6 * SECOND, Reads::Correctly);

    for ending in [slow_replies, slow_starts] {
        assert!(!ending.is_early && ending.finding.is_empty(), "{ending:?}");
    }
}

#[test]
fn nodes_that_never_start_cost_one_timeout() {
    let ending = run(5, Micros::MAX, Reads::Correctly);

    assert_eq!(ending.at_us, INIT_TIMEOUT_US);
    assert!(ending.finding.starts_with("No node came up"), "{ending:?}");
}

#[test]
fn simultaneous_cuts_are_one_partition_but_replay_separately() {
    let cut = |(at_us, to)| Scheduled { at_us, what: crate::settings::Planned::Cut(0, to) };
    let mut settings = Settings::default();
    settings.faults.schedule = [(0, 1), (0, 2), (0, 3), (SECOND, 4)].map(cut).into();

    let trace = crate::sim::run(settings, &crate::sim::Program::default()).unwrap().trace;

    assert_eq!(trace.faults[0].label, "3 one-way links blocked");
    assert_eq!(trace.faults.len(), 3, "two partitions and the heal");
    assert_eq!(trace.schedule.len(), 4);
}

#[test]
fn each_init_and_each_topology_has_msg_id_1() {
    let mut bench = Bench::new(Settings { nodes: 3, ..Settings::default() });
    let mut ids = Vec::new();
    for now in 0..3 {
        bench.handle_timeout(now);
        while let Some(action) = bench.poll_action() {
            let Action::Deliver(node, line) = action else { continue };
            let request: Value = serde_json::from_slice(&line).unwrap();
            if let Some(kind @ ("init" | "topology")) = request["body"]["type"].as_str() {
                ids.push(request["body"]["msg_id"].clone());
                let body = json!({"type": format!("{kind}_ok"), "in_reply_to": 1});
                let reply = json!({"src": request["dest"], "dest": request["src"], "body": body});
                bench.handle_line(now, node, reply.to_string().as_bytes());
            }
        }
    }

    assert_eq!(ids, vec![json!(1); 2 * 3]);
    assert_eq!(bench.progress().complaints, 0);
}
