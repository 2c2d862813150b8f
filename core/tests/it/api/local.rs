//! Local changes from clients and from the embedding program: their requirements, and the state after a rejection.

use std::assert_matches;

use rumormill_core::replicated::Bound;
use rumormill_core::storage::{Heap, Limits, Storage, Tiny};
use rumormill_core::{
    Change, Config, ConfigError, Instant, JoinError, Member, Node, NodeIndex, Now, Rejected, Sink, SinkFull, Skipped,
    UpdateError, Value,
};
use rumormill_sim::{Joined as _, Machine as _};
use serde_json::{Value as Json, json};

use crate::support::node_with_limits;
use crate::support::reseeded;

/// The initial wall time.
const WALL_US: u64 = 1_700_000_000_000_000;

/// A node and its clocks.
struct Bench {
    node: Node<Tiny>,
    now: Now,
}

impl Bench {
    fn start(ids: &[&str], config: Config) -> Self {
        // No peer runs, and incarnation 0 accepts no change without one.
        let mut bench = Self::new(Config { incarnation: config.incarnation.max(1), ..config });
        let reply = bench.ask(&json!({"type": "init", "node_id": ids[0], "node_ids": ids}));
        assert_eq!(reply["type"], "init_ok");
        bench
    }

    fn new(config: Config) -> Self {
        let now = Now { at: Instant::ZERO, wall_us: Some(WALL_US) };
        Self { node: Node::new(reseeded(config)).unwrap(), now }
    }

    /// Advances the monotonic clock by `ms`, and the wall clock by `wall_ms`, which may be negative.
    fn pass(&mut self, ms: u64, wall_ms: i64) {
        self.now.at = self.now.at.plus_ms(ms);
        self.now.wall_us = self.now.wall_us.map(|us| us.saturating_add_signed(wall_ms * 1_000));
        self.node.handle_timeout(self.now);
    }

    /// Delivers a request or a message, and returns the reply, if any.
    fn send(&mut self, src: &str, body: &Json) -> Option<Json> {
        let line = json!({"src": src, "dest": "n1", "body": body}).to_string();
        let _ = self.node.handle_line(self.now, line.as_bytes());

        let mut lines =
            self.drain().into_iter().map(|line| serde_json::from_str::<Json>(&line).unwrap()["body"].take());
        lines.rfind(|body| body.get("in_reply_to").is_some())
    }

    #[track_caller]
    fn ask(&mut self, body: &Json) -> Json {
        let mut body = body.clone();
        body["msg_id"] = 1.into();
        self.send("c1", &body).expect("the node replies")
    }

    /// Returns whether the change has created a dot.
    fn update(&mut self, change: Change<'_>) -> Result<bool, UpdateError> {
        self.node.update(self.now, change).map(|dot| dot.is_some())
    }

    /// Returns all pending lines.
    fn drain(&mut self) -> Vec<String> {
        let mut lines = Vec::new();
        let mut line = Vec::new();
        while self.node.poll_transmit(self.now, &mut line).unwrap().is_some() {
            lines.push(str::from_utf8(&line).unwrap().trim_end().to_owned());
            line.clear();
        }
        lines
    }

    /// Delivers a message for `me` from `src`, and returns the response, which must come within a minute.
    fn send_as(&mut self, me: &str, src: &str, body: &Json) -> String {
        let line = json!({"src": src, "dest": me, "body": body}).to_string();
        self.node.handle_line(self.now, line.as_bytes()).unwrap();

        for _ in 0..600 {
            if let Some(line) = self.drain().pop() {
                return line;
            }
            self.pass(100, 100);
        }
        panic!("the node should reply");
    }
}

fn write<'a>(key: &'a str, value: &'a str) -> Change<'a> {
    Change::Write { key: Value::Text(key), value: Value::Text(value) }
}

/// Every kind of local write.
fn writes() -> [Json; 3] {
    [
        json!({"type": "write", "key": "k", "value": "a"}),
        json!({"type": "bench_write", "key": "k", "value": "b"}),
        json!({"type": "txn", "txn": [["w", "k", "c"], ["w", "l", "d"], ["r", "k", null]]}),
    ]
}

#[test]
fn own_writes_are_accepted_with_any_wall_clock() {
    for (max_clock_ahead_ms, back_ms) in [(0, 0), (0, 1), (60_000, 61_000), (60_000, 3_600_000), (1, 1_600_000_000_000)]
    {
        let mut bench = Bench::start(&["n1"], Config { max_clock_ahead_ms, ..Config::default() });
        let how = format!("at most {max_clock_ahead_ms} ms ahead, {back_ms} ms back");

        let mut last = 0.0;
        for round in 0..3 {
            for request in writes() {
                let reply = bench.ask(&request);
                assert_ne!(reply["type"], "error", "{how}: {request}: {reply}");
                let stamp = bench.ask(&json!({"type": "kv_read", "key": "k"}))["ts"].as_f64().unwrap();
                assert!(stamp > last, "{how}: {stamp} after {last}");
                last = stamp;
            }

            assert_eq!(bench.update(write("k", "e")), Ok(true), "{how}");
            let reply = bench.ask(&json!({"type": "kv_read", "key": "k"}));
            assert_eq!(reply["value"], "e", "{how}: the last local write should win: {reply}");
            last = reply["ts"].as_f64().unwrap();

            if round == 0 {
                bench.pass(1, -back_ms);
            }
        }
    }
}

#[test]
fn client_timestamps_stay_within_the_limit() {
    let mut bench = Bench::start(&["n1", "n2"], Config::default());
    bench.ask(&json!({"type": "write", "key": "k", "value": 1}));
    bench.pass(1, -61_000);
    bench.ask(&json!({"type": "write", "key": "k", "value": 2}));
    let before = bench.node.digest();

    // The timestamp is less far ahead of the wall clock than this node's own clock is, but still too far.
    let ts = WALL_US as f64 / 1e6 - 0.5;
    let reply = bench.ask(&json!({"type": "kv_merge", "entries": {"l": {"value": 1, "ts": ts}}}));
    assert_eq!(reply["code"], 12, "{reply}");
    assert_eq!(bench.node.digest(), before);

    // One second later it is accepted.
    bench.pass(1_000, 1_000);
    let reply = bench.ask(&json!({"type": "kv_merge", "entries": {"l": {"value": 1, "ts": ts}}}));
    assert_eq!(reply["updated"], 1, "{reply}");
}

#[test]
fn an_exhausted_clock_rejects_all_writes() {
    let mut bench = Bench::start(&["n1", "n2"], Config::default());
    bench.now.wall_us = None;
    bench.send("n2", &json!({"type": "gossip", "inc": 1, "data": [["n2@1", 0, ["w", "k", 1, i64::MAX - 1]]]}));
    let before = bench.node.digest();

    for request in writes() {
        let reply = bench.ask(&request);
        assert_eq!(reply["code"], 11, "{request}: {reply}");
    }
    assert_eq!(bench.update(write("k", "e")), Err(UpdateError::EndOfTime));
    assert_eq!(bench.node.digest(), before);

    // A read-only transaction needs no timestamp.
    assert_eq!(bench.ask(&json!({"type": "txn", "txn": [["r", "k", null]]}))["txn"], json!([["r", "k", 1]]));
}

#[test]
fn a_rejected_write_does_not_advance_the_clock() {
    let mut bench = Bench::start(&["n1"], Config::default());
    for at in 0..Tiny::LIMITS.keys {
        assert_eq!(bench.update(write(&at.to_string(), "x")), Ok(true));
    }

    let stamp = bench.node.replica().causality.clock.read();
    let full = Err(UpdateError::Full(Bound::Keys(Tiny::LIMITS.keys)));
    let too_long = Err(UpdateError::TooLong { max_bytes: Tiny::LIMITS.text_bytes });
    let long = "x".repeat(Tiny::LIMITS.text_bytes + 1);

    for _ in 0..3 {
        assert_eq!(bench.update(write("one more", "x")), full);
        assert_eq!(bench.update(write("0", &long)), too_long);
        assert_eq!(bench.update(write(&long, "x")), too_long);
        for (key, value) in [("one more", "x"), ("0", &*long)] {
            assert_eq!(bench.ask(&json!({"type": "write", "key": key, "value": value}))["type"], "error");
            assert_eq!(bench.ask(&json!({"type": "txn", "txn": [["w", key, value]]}))["type"], "error");
        }
    }

    assert_eq!(bench.node.replica().causality.clock.read(), stamp);
    assert_eq!(bench.update(write("0", "y")), Ok(true));
    assert_eq!(bench.node.replica().causality.clock.read(), stamp + 1);
}

#[test]
fn a_node_is_a_member_exactly_from_its_join() {
    let mut bench = Bench::new(Config::default());
    assert!(bench.node.member_mut().is_none());
    assert!(!bench.node.is_settled());

    let refused = bench.node.join("n1", ["n2"], bench.now).map(drop);
    assert_eq!(refused, Err(JoinError::Absent));
    assert!(bench.node.member_mut().is_none());

    let joined = bench.node.join("n1", ["n1"], bench.now).unwrap();
    assert!(joined.update(bench.now, Change::Add(1)).unwrap().is_some());

    let again = bench.node.join("n1", ["n1"], bench.now).map(drop);
    assert_eq!(again, Err(JoinError::JoinedAlready));
    assert_eq!(bench.node.member().unwrap().store().counter.value(), 1);
}

#[test]
fn join_errors_have_readable_messages() {
    let join = |config, me, ids: &[&'static str]| {
        Member::<Tiny>::join(config, me, ids.iter().copied(), Now::monotonic_ms(0)).map(drop).unwrap_err()
    };
    let ids = |count: usize| (0..count).map(|at| ["a", "b", "c", "d", "e", "f", "g", "h", "i"][at]).collect::<Vec<_>>();
    let good = Config { max_message_bytes: 1_024, ..Config::default() };

    for (why, error, words) in [
        (join(good, "a", &ids(9)), JoinError::TooManyNodes { max: 8 }, "at most 8 nodes"),
        (join(good, "a", &["a", "b@5"]), JoinError::BadId { max_bytes: 16 }, "from 1 to 16 bytes"),
        (join(good, "a", &["a", "b", "a"]), JoinError::DuplicateId, "listed twice"),
        (join(good, "z", &["a", "b"]), JoinError::Absent, "own id"),
        (
            join(Config { fanout: 0, ..good }, "a", &["a"]),
            JoinError::Config(ConfigError::Fanout),
            "fanout must be from 1",
        ),
    ] {
        assert_eq!(why, error);
        assert!(why.to_string().contains(words), "{why}");
    }
}

#[test]
fn a_change_immediately_ends_convergence() {
    type Step = fn(&mut Bench);
    let changes: [(&str, Step); 8] = [
        ("update", |bench| assert_eq!(bench.update(Change::Broadcast(Value::Int(9))), Ok(true))),
        ("a write by update", |bench| assert_eq!(bench.update(write("k", "new")), Ok(true))),
        ("broadcast", |bench| _ = bench.ask(&json!({"type": "broadcast", "message": 9}))),
        ("add", |bench| _ = bench.ask(&json!({"type": "add", "delta": 9}))),
        ("write", |bench| _ = bench.ask(&json!({"type": "write", "key": "k", "value": 9}))),
        ("txn", |bench| _ = bench.ask(&json!({"type": "txn", "txn": [["w", "k", 9]]}))),
        ("gossip_sync", |bench| _ = bench.ask(&json!({"type": "gossip_sync", "messages": [9]}))),
        ("kv_merge", |bench| _ = bench.ask(&json!({"type": "kv_merge", "entries": {"z": {"value": 9, "ts": 1.5}}}))),
    ];
    for (name, change) in changes {
        let mut bench = Bench::start(&["n1", "n2"], Config { incarnation: 7, ..Config::default() });
        bench.ask(&json!({"type": "broadcast", "message": 1}));

        // A peer reports the same state.
        let line = {
            let mut peer = Bench::new(Config { incarnation: 7, ..Config::default() });
            peer.node.join("n2", ["n1", "n2"], peer.now).unwrap();
            peer.send_as("n2", "n1", &json!({"type": "gossip", "inc": 7, "data": [["n1@7", 0, 1]], "want": 1}))
        };
        bench.node.handle_line(bench.now, line.as_bytes()).unwrap();
        bench.drain();
        assert!(bench.node.is_settled(), "{name}: an equal peer state should settle the node: {line}");

        change(&mut bench);
        assert!(!bench.node.is_settled(), "{name}");
    }
}

#[test]
fn members_shows_which_node_blocks_convergence() {
    let mut bench = Bench::start(&["n1", "n2", "n3"], Config { incarnation: 7, ..Config::default() });
    let member = |bench: &mut Bench, id: &str| bench.ask(&json!({"type": "members"}))["members"][id].take();
    assert_eq!(member(&mut bench, "n2"), json!({"session": null, "agrees": false, "unanswered": 0, "heard_ms": null}));

    // The first message adds n2 to the view, and the second reports that view.
    for _ in 0..2 {
        let member = bench.node.member().unwrap();
        let sum = member.digest();
        let view = member.gossip().view_name();
        let sum = format!("{:016x}{:016x}", sum.vector, sum.state);
        let shown = json!({"type": "gossip", "inc": 5, "sum": sum, "agree": format!("{view:016x}"), "digest": {}});
        bench.send("n2", &shown);
    }

    let heard = member(&mut bench, "n2");
    assert_eq!(heard["session"], 5);
    assert_eq!(heard["agrees"], true);
    assert_eq!(heard["heard_ms"], 0);

    bench.ask(&json!({"type": "broadcast", "message": 1}));
    for _ in 0..600 {
        bench.pass(100, 100);
        bench.drain();
    }

    for id in ["n2", "n3"] {
        let silent = member(&mut bench, id);
        assert!(silent["agrees"] == false && silent["unanswered"].as_u64() > Some(4), "{id}: {silent}");
        assert_eq!(silent["heard_ms"], if id == "n2" { json!(60_000) } else { json!(null) });
    }
    assert_eq!(member(&mut bench, "n1"), json!({"session": 7, "agrees": true, "unanswered": 0, "heard_ms": 0}));
}

#[test]
fn a_lone_node_is_always_converged() {
    let mut bench = Bench::start(&["n1"], Config::default());
    assert!(bench.node.is_settled());
    bench.ask(&json!({"type": "broadcast", "message": 1}));
    assert!(bench.node.is_settled());
    assert_eq!(bench.update(Change::Add(1)), Ok(true));
    assert!(bench.node.is_settled());
}

#[test]
fn an_identical_repeated_init_is_answered() {
    let mut bench = Bench::start(&["n1", "n2", "n3"], Config::default());
    let mut again = |me: &str, ids: &[&str]| {
        let reply = bench.ask(&json!({"type": "init", "node_id": me, "node_ids": ids}));
        if reply["type"] == "init_ok" { "ok".to_owned() } else { reply["text"].as_str().unwrap().to_owned() }
    };

    assert_eq!(again("n1", &["n1", "n2", "n3"]), "ok");
    assert_eq!(again("n1", &["n3", "n1", "n2"]), "ok");

    let other = again("n1", &["n1", "n2"]);
    assert_ne!(other, "ok");
    for (me, ids) in [
        ("n2", &["n1", "n2", "n3"][..]),
        ("n1", &["n1", "n2", "n4"]),
        ("n1", &["n1", "n2", "n3", "n4"]),
        ("n1", &["n1", "a", "b", "c", "d", "e", "f", "g", "h"]),
    ] {
        assert_eq!(again(me, ids), other, "{me} {ids:?}");
    }

    assert!(again("n9", &["n1", "n2", "n3"]).contains("among node_ids"));
    assert!(again("n1", &["n1", "n2", "n2"]).contains("without duplicate ids"));
}

#[test]
fn an_event_reports_the_change_and_its_author() {
    let config = Config { events: true, ..Config::default() };
    let mut bench = Bench::start(&["n1", "n2"], config);
    let mut output = Vec::new();
    let mut record_events = |bench: &mut Bench| {
        while let Some(event) = bench.node.poll_event() {
            output.push(format!("{event:?}"));
        }
    };

    bench.ask(&json!({"type": "broadcast", "message": "hello"}));
    record_events(&mut bench);
    bench.update(Change::Add(3)).unwrap();
    bench.ask(&json!({"type": "add", "delta": -1}));
    bench.update(write("k", "old")).unwrap();
    bench.update(write("k", "new")).unwrap();
    record_events(&mut bench);
    bench.send("n2", &json!({"type": "gossip", "inc": 1, "data": [["n2@1", 0, 7]]}));
    record_events(&mut bench);

    assert_eq!(
        output,
        [
            r#"Changed { by: "n1", change: Inserted(Text("hello")) }"#,
            // Both changes are in the state: increments and decrements are separate cells.
            "Changed { by: \"n1\", change: Counted(2) }",
            "Changed { by: \"n1\", change: Counted(2) }",
            // The earlier value was superseded.
            r#"Changed { by: "n1", change: Written { key: Text("k"), value: Text("new") } }"#,
            "Changed { by: \"n2\", change: Inserted(Int(7)) }",
        ]
    );
}

#[test]
fn unanswered_lines_are_counted_in_stats() {
    let mut bench = Bench::new(Config::default());
    let early = bench.send("c1", &json!({"type": "read", "msg_id": 1})).expect("the node replies with an error");
    assert_eq!(early["code"], 11);
    assert_eq!(early["text"], "not initialised");

    let now = bench.now;
    let handle = |bench: &mut Bench, body: Json| {
        let line = json!({"src": "c1", "dest": "n1", "body": body}).to_string();
        bench.node.handle_line(now, line.as_bytes())
    };

    assert_eq!(handle(&mut bench, json!({"type": "gossip", "value": 1})), Err(Rejected::Stranger));
    bench.node.skipped(Skipped::TooLong, 3);
    bench.node.join("n1", ["n1"], now).unwrap();
    bench.node.skipped(Skipped::Stale, 2);
    for _ in 0..2 {
        assert_eq!(handle(&mut bench, json!({"type": "read"})), Err(Rejected::Unanswerable));
        assert_eq!(handle(&mut bench, json!({"type": "read_ok", "in_reply_to": 1})), Ok(()));
    }
    assert_eq!(handle(&mut bench, json!({"type": "replicate"})), Err(Rejected::Stranger));

    let stats = bench.ask(&json!({"type": "stats"}))["stats"].take();
    for (name, count) in [
        ("errors_sent", 1),
        ("strangers", 2),
        ("lines_too_long", 3),
        ("lines_stale", 2),
        ("unanswerable", 2),
        ("replies_received", 2),
        ("lines", 8),
        ("members", 1),
    ] {
        assert_eq!(stats[name], count, "{name}: {stats}");
    }

    assert!(SinkFull.to_string().starts_with("the buffer or frame is too small; "));
    bench.ask(&json!({"type": "add", "delta": 5}));
    assert_eq!(bench.ask(&json!({"type": "read"}))["value"], 5);
}

#[test]
fn a_read_is_stale_if_an_earlier_write_arrives_later() {
    let mut bench = Bench::start(&["n1", "n2"], Config { incarnation: 5, ..Config::default() });
    bench.pass(100, 100);
    let stale = |bench: &mut Bench| bench.ask(&json!({"type": "bench_stats"}))["stale_reads"].clone();
    assert_eq!(bench.ask(&json!({"type": "kv_read", "key": "k"}))["code"], 20);
    let write = |seq: u64, key: &str, us: u64| {
        let data = json!([["n2@9", seq - 1, ["w", key, 1, WALL_US + us]]]);
        json!({"type": "gossip", "inc": 9, "data": data, "digest": {"n2@9": seq}})
    };

    assert_eq!(bench.send("n2", &write(1, "other", 50_000)), None);
    assert_eq!(stale(&mut bench), 0, "a write to another key should not make the read stale");

    assert_eq!(bench.send("n2", &write(2, "k", 50_000)), None);
    assert_eq!(bench.ask(&json!({"type": "kv_read", "key": "k"}))["value"], 1);
    assert_eq!(stale(&mut bench), 1, "a late write should make the read of the missing key stale");

    let late = |ts: f64| json!({"type": "kv_merge", "entries": {"k": {"value": 2, "ts": ts}}});
    assert_eq!(bench.ask(&late(WALL_US as f64 / 1e6 + 0.08))["updated"], 1);
    assert_eq!(stale(&mut bench), 2, "a late merge from a client should make the read of 1 stale");
}

#[test]
fn unanswered_lines_before_init_are_counted() {
    let mut bench = Bench::new(Config { incarnation: 7, ..Config::default() });
    let now = bench.now;
    let lines = [
        (r#"{"src":"c1","dest":"n1","body":{"type":"read"}}"#, Err(Rejected::Unanswerable)),
        (r#"{"src":"c1","body":{"type":"read","msg_id":1}}"#, Err(Rejected::Unanswerable)),
        (r#"{"dest":"n1","body":{"type":"read","msg_id":1}}"#, Err(Rejected::Unanswerable)),
        (r#"{"src":"n2","dest":"n1","body":{"type":"replicate"}}"#, Err(Rejected::Stranger)),
        (r#"{"src":"c1","dest":"n1","body":{"type":"read_ok","in_reply_to":1}}"#, Ok(())),
        (r#"{"src":"c1","dest":"n1","body":{"type":"read","msg_id":1}}"#, Ok(())),
        (r#"{"src":"c1","dest":"n1","body":{"type":"read","msg_id":2}}"#, Err(Rejected::ReplyPending)),
    ];

    assert_matches!(bench.node.handle_line(now, b"{"), Err(Rejected::Malformed(_)));
    for (line, handled) in lines {
        assert_eq!(bench.node.handle_line(now, line.as_bytes()), handled, "{line}");
    }

    let stats = bench.node.stats();
    assert_eq!(stats.lines, 7);
    assert_eq!(stats.malformed_lines, 1);
    assert_eq!(stats.unanswerable, 3);
    assert_eq!(stats.strangers, 1);
    assert_eq!(stats.replies_received, 1);
    assert_eq!(stats.errors_sent, 1);

    // The reply is lost, and the next line is read.
    assert_eq!(bench.node.poll_transmit(now, &mut Full), Err(SinkFull));
    assert_eq!(bench.node.stats().sink_full, 1);
    assert_eq!(bench.drain(), Vec::<String>::new());
    assert_eq!(bench.ask(&json!({"type": "read"}))["code"], 11);
    assert_eq!(bench.node.stats().sink_full, 1);
    assert_eq!(bench.node.poll_timeout(), None);
    assert_eq!(bench.node.incarnation(), 7);
    assert!(!bench.node.is_name_used_up());
}

/// A sink that is always full.
struct Full;

impl Sink for Full {
    fn put(&mut self, _: &[u8]) -> Result<(), SinkFull> {
        Err(SinkFull)
    }
}

#[test]
fn fixed_storage_capacities_cannot_be_changed() {
    let limits = Limits { events: Tiny::LIMITS.events + 1, ..Tiny::LIMITS };
    let config = Config { max_message_bytes: 1_024, ..Config::default() };
    assert_matches!(node_with_limits::<Tiny>(config, limits), Err(ConfigError::Capacity { .. }));
    assert!(node_with_limits::<Tiny>(config, Tiny::LIMITS).is_ok());
    assert!(node_with_limits::<Heap>(Config::default(), Limits { events: 10, ..Heap::LIMITS }).is_ok());

    let mut place = None;
    assert!(Node::<Tiny>::new_in(&mut place, Config { fanout: 0, ..config }).is_err());
    assert!(place.is_none());
}

#[test]
fn errors_have_readable_messages() {
    let reasons = [Rejected::Unanswerable, Rejected::Misdelivered, Rejected::Stranger, Rejected::ReplyPending];
    for (rejected, words) in reasons.into_iter().zip(["src or msg_id", "another node", "no other member", "not polled"])
    {
        assert!(rejected.reason().contains(words) && rejected.to_string() == rejected.reason(), "{rejected:?}");
    }

    for (error, words) in [
        (UpdateError::TooLong { max_bytes: 32 }, "longer than 32 bytes"),
        (UpdateError::Full(Bound::Keys(4)), "4"),
        (UpdateError::Overflow, "would overflow"),
        (UpdateError::EndOfTime, "exhausted"),
        (UpdateError::NoRow, "no row"),
    ] {
        assert!(error.to_string().contains(words), "{error}");
    }

    let source = |error: JoinError| std::error::Error::source(&error).map(ToString::to_string);
    assert_eq!(source(JoinError::Config(ConfigError::Fanout)), Some(ConfigError::Fanout.to_string()));
    assert_eq!(source(JoinError::DuplicateId), None);
}

#[test]
fn a_member_reports_its_identity_and_status() {
    let config = Config { incarnation: 1, ..Config::default() };
    let mut member = Member::<Heap>::join(config, "n2", ["n1", "n2"], Now::monotonic_ms(0)).unwrap();
    let shown = format!("{member:?}");
    assert!(shown.contains(r#"id: "n2""#) && shown.contains("settled: false"), "{shown}");
    assert_eq!([member.id(NodeIndex(0)), member.id(member.me())], ["n1", "n2"]);

    let before = member.digest();
    member.update(Now::monotonic_ms(0), Change::Add(1)).unwrap();
    assert_ne!(member.digest(), before);
    let stats = member.stats();
    assert_eq!(stats.members, 2);
    assert_eq!(stats.rows, 1);
    assert_eq!(stats.settled, 0);
}

#[test]
fn a_superseded_change_hides_no_later_ones() {
    let mut bench = Bench::start(&["n1", "n2"], Config { events: true, ..Config::default() });
    bench.update(write("k", "old")).unwrap();
    bench.update(write("k", "new")).unwrap();
    assert!(format!("{:?}", bench.node.poll_event()).contains("new"));
    assert_eq!(bench.node.poll_event(), None);
}

#[test]
fn disabled_events_are_not_delivered() {
    let mut bench = Bench::start(&["n1", "n2"], Config::default());
    bench.update(Change::Add(3)).unwrap();
    bench.send("n2", &json!({"type": "gossip", "inc": 1, "data": [["n2@1", 0, 7]]}));
    assert_eq!(bench.node.poll_event(), None);
}

#[test]
fn a_duplicate_field_is_an_error() {
    let mut bench = Bench::start(&["n1", "n2"], Config::default());
    for line in [
        r#"{"src":"c1","dest":"n1","body":{"type":"add","delta":1,"delta":1,"msg_id":1}}"#,
        r#"{"src":"c1","src":"c1","dest":"n1","body":{"type":"add","delta":1,"msg_id":1}}"#,
    ] {
        bench.node.handle_line(bench.now, line.as_bytes()).unwrap();
        let replies = bench.drain();
        assert!(replies[0].contains("duplicate field"), "{replies:?}");
    }

    assert_eq!(bench.node.member().unwrap().store().counter.value(), 0);
}

#[test]
fn a_full_table_is_reported_once() {
    let mut bench = Bench::start(&["n1", "n2"], Config::default());
    assert_eq!(bench.node.poll_refusal(), None);
    for value in 0..=Tiny::LIMITS.values {
        bench.ask(&json!({"type": "broadcast", "message": value}));
    }
    assert_eq!(bench.node.poll_refusal(), Some(Bound::Values(Tiny::LIMITS.values)));
    assert_eq!(bench.node.poll_refusal(), None);
}

#[test]
fn end_of_input_sends_pending_pushes_and_stops_timers() {
    let mut bench = Bench::start(&["n1", "n2"], Config::default());
    for value in 0..2 {
        bench.ask(&json!({"type": "broadcast", "message": value}));
    }
    bench.drain();
    assert!(bench.node.poll_timeout().is_some());

    bench.node.finish(bench.now);
    let lines = bench.drain();
    assert!(lines.iter().any(|line| line.contains(r#""data""#)), "{lines:?}");
    assert_eq!(bench.node.poll_timeout(), None);
}
