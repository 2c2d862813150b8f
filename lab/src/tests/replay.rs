//! The end of a run that repeats recorded requests.

use serde_json::{Value, json};

use crate::bench::{Action, Bench};
use crate::history::Call;
use crate::recording::{self, Event, Request};
use crate::settings::{SECOND, Settings};

/// A run of one second on one node, whose clients have just started.
fn started(requests: Vec<Request>) -> Bench {
    let settings = Settings { nodes: 1, concurrency: 1, latency_us: 0, time_limit_us: SECOND, ..Settings::default() };
    let mut bench = Bench::repeating(settings, requests);
    bench.handle_timeout(0);

    // Answers `init` and `topology`.
    while let Some(action) = bench.poll_action() {
        let Action::Deliver(node, line) = action else { continue };
        let Value::Object(request) = serde_json::from_slice(&line).unwrap() else { panic!() };
        let kind = format!("{}_ok", request["body"]["type"].as_str().unwrap());
        let body = json!({"type": kind, "in_reply_to": request["body"]["msg_id"]});
        let reply = json!({"src": request["dest"], "dest": request["src"], "body": body});
        bench.handle_line(0, node, reply.to_string().as_bytes());
        bench.handle_timeout(0);
    }

    assert_eq!(bench.began_us(), Some(0));
    bench
}

#[test]
fn a_run_is_healed_once_its_clients_have_stopped() {
    let mut bench = started(Vec::new());

    bench.handle_timeout(SECOND - 1);
    bench.handle_timeout(SECOND);

    let (_, _, trace) = bench.finish();
    assert_eq!(trace.healed_us, SECOND);
}

#[test]
fn a_late_replay_runs_and_records_its_last_operation() {
    let mut bench = started(vec![Request { at_us: SECOND - 1, client: 0, node: 0, call: Call::Add(7) }]);
    bench.handle_timeout(SECOND + 5_000);
    let (settings, history, trace) = bench.finish();
    let events = recording::events(&history, &trace);
    let [Event::Request(Request { at_us, call: Call::Add(7), .. })] = events[..] else { panic!("{events:?}") };
    assert!(at_us < settings.time_limit_us, "the recording can be replayed in turn");
}
