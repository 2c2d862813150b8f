//! Tests of slow starts and early ends, with scripted nodes in virtual time.

use serde_json::{Value, json};

use super::*;
use crate::check::cannot_pass;
use crate::judge::judge;

const STEP_US: Micros = 50_000;

/// Runs nodes that share one CPU and each need `start_us` of it. `edit` changes a correct reply to `read`, or returns
/// false to delay it. Returns the end of the run, whether it was early, and the first finding.
fn run(nodes: usize, start_us: Micros, edit: fn(&mut Value, Micros) -> bool) -> (Micros, bool, String) {
    let mut bench =
        Bench::new(Settings { nodes, concurrency: nodes, time_limit_us: 20 * SECOND, ..Settings::default() });
    bench.stop_when(cannot_pass, 0);
    let (mut work, mut paused, mut inbox, mut seen) = (vec![start_us; nodes], vec![false; nodes], vec![], vec![]);
    for now in (0..200 * SECOND).step_by(STEP_US as usize) {
        bench.handle_timeout(now);
        bench.check_stop_rule();
        if bench.is_done() {
            break;
        }
        while let Some(action) = bench.poll_action() {
            if let Action::Pause(node) | Action::Resume(node) = action {
                paused[node] = action == Action::Pause(node);
            } else if let Action::Deliver(node, line) = action {
                inbox.push((node, now, serde_json::from_slice::<Value>(&line).unwrap()));
            }
        }
        let busy: Vec<usize> = (0..nodes).filter(|node| work[*node] > 0 && !paused[*node]).collect();
        busy.iter().for_each(|node| work[*node] = work[*node].saturating_sub(STEP_US / busy.len() as u64));
        inbox.retain(|(node, since, request)| {
            let kind = request["body"]["type"].as_str().unwrap();
            let mut body = json!({"type": format!("{kind}_ok"), "in_reply_to": request["body"]["msg_id"]});
            seen.extend(request["body"]["message"].as_i64());
            if kind == "read" {
                body["messages"] = json!(seen);
            }
            let is_ready = work[*node] == 0 && (kind != "read" || edit(&mut body, now - since));
            if is_ready {
                let line = json!({"src": request["dest"], "dest": request["src"], "body": body});
                bench.handle_line(now, *node, line.to_string().as_bytes());
            }
            !is_ready
        });
    }
    let (settings, history, trace) = bench.finish();
    let finding = judge(&settings, &history, &trace)
        .findings
        .into_iter()
        .find(crate::judgement::Finding::is_checked_by_maelstrom);
    (trace.end_us, trace.is_cut_short, finding.map(|finding| finding.message).unwrap_or_default())
}

#[test]
fn a_request_that_never_succeeds_ends_the_run_with_its_mistake() {
    let ends = |limit_s: u64, mistake: &str, edit| {
        let (end_us, is_early, finding) = run(1, 0, edit);
        assert!(is_early && end_us < limit_s * SECOND, "{end_us}: {finding}");
        assert!(finding.starts_with("No `read` succeeded") && finding.contains(mistake), "{finding}");
    };
    ends(3, "lacks the key \"messages\"", |body, _| body.as_object_mut().unwrap().remove("messages").is_some());
    ends(3, "lacks the key \"in_reply_to\"", |body, _| body.as_object_mut().unwrap().remove("in_reply_to").is_some());
    ends(3, "error 10", |body, _| {
        (body["type"], body["code"]) = (json!("error"), json!(10));
        true
    });
    ends(11, "no reply", |_, _| false);
}

#[test]
fn slow_replies_and_slow_starts_do_not_end_a_run() {
    for (_, is_early, finding) in [run(1, 0, |_, waited_us| waited_us > 4 * SECOND), run(5, 6 * SECOND, |_, _| true)] {
        assert!(!is_early && finding.is_empty(), "{finding}");
    }
}

#[test]
fn nodes_that_never_start_cost_one_timeout() {
    let (end_us, _, finding) = run(5, Micros::MAX, |_, _| true);
    assert!(end_us == INIT_TIMEOUT_US && finding.starts_with("No node came up"), "{end_us}: {finding}");
}

#[test]
fn simultaneous_cuts_are_one_partition_but_replay_separately() {
    let cut = |(at_us, to)| Scheduled { at_us, what: crate::settings::Planned::Cut(0, to) };
    let mut settings = Settings::default();
    settings.faults.schedule = [(0, 1), (0, 2), (0, 3), (SECOND, 4)].map(cut).into();
    let trace = crate::sim::run(settings, &crate::sim::Program::default()).unwrap().trace;
    assert_eq!(trace.faults[0].label, "3 one-way links blocked");
    assert_eq!((trace.faults.len(), trace.schedule.len()), (3, 4));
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
    assert_eq!((ids, bench.progress().complaints), (vec![json!(1); 6], 0));
}
