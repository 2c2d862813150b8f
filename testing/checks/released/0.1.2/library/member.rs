//! `Member::execute`, receipts, feature levels and the new options.

use std::fmt::Debug;

use clap::Parser as _;
use rumormill_core::storage::{Heap, LARGE_ENTRY_BYTES, LARGE_TEXT_BYTES, Limits, Storage as _};
use rumormill_core::{
    Applied, Config, DeletionStats, Event, Expiring, FEATURE_LEVEL_MAX, Instant, Member, Node, Now, Operation, OperationError,
    OperationErrorKind, Options, Receipt, ReservedKey, Value,
};
use rumormill_sim::{Cluster, Links};

use crate::typed::{contents, describe, key};

pub type Nodes = Cluster<Member<Heap>>;

const NOW: Now = Now { at: Instant::ZERO, wall_us: Some(1_800_000_000_000_000) };

fn with_level(config: Config, level: u8) -> Options {
    let mut options = Options::new(Config { events: true, ..config });
    (options.feature_level, options.large_entries, options.fast_transfers) = (level, true, true);
    (options.raw_events, options.tells_deletions) = (true, true);
    options
}

/// A cluster that has had time to switch its feature level.
pub fn cluster(count: usize, level: u8) -> Nodes {
    let ids = &["n0", "n1", "n2"][..count];
    let mut nodes = Nodes::vacant(ids.iter().copied(), Links::default(), 1);
    for at in 0..count {
        nodes.start(at, |seat| Member::join_with_options(with_level(seat.config(Config::default()), level), seat.id, ids.iter().copied(), seat.now).unwrap());
    }
    nodes.run_for_ms(30_000);
    for at in 0..count {
        assert_eq!(nodes.with(at, |member, now| member.require_level_1(now)), level > 0);
    }
    nodes
}

pub fn outcome(result: Result<Receipt, OperationError>) -> String {
    let error = match result {
        Ok(Receipt { stamp_us, counter, .. }) => return format!("ok, stamped {}, counter {}", stamp_us > 0, i128::clone(&counter)),
        Err(error) => error,
    };
    assert!(!error.to_string().is_empty());
    let kind = match error.kind() {
        OperationErrorKind::BadName { max_bytes } => format!("BadName({})", usize::clone(&max_bytes) > 0),
        OperationErrorKind::TooLong { max_bytes } => format!("TooLong({})", usize::clone(&max_bytes)),
        OperationErrorKind::Full(bound) => format!("Full({bound:?})"),
        kind @ (OperationErrorKind::EndOfTime
        | OperationErrorKind::FeatureLevel
        | OperationErrorKind::NotFound
        | OperationErrorKind::Overflow
        | OperationErrorKind::Removed
        | OperationErrorKind::Reserved
        | OperationErrorKind::RolledBack
        | OperationErrorKind::WrongType) => format!("{kind:?}"),
        _ => "another".into(),
    };
    format!("{kind}, code {}", u64::clone(&error.code()))
}

pub fn reserved(key: Value<'_>) -> String {
    match ReservedKey::of(key) {
        Some(ReservedKey::Counter { name, .. }) => format!("counter {name}"),
        Some(ReservedKey::CounterOffset { name, writer }) => format!("offset of {name}, {}", !writer.is_empty()),
        Some(ReservedKey::Element { set, element, .. }) => format!("element {element} of {set}"),
        Some(_) => "another reserved key".into(),
        None => "plain".into(),
    }
}

fn put<'a>(key: &'a str, value: &'a str, ttl_ms: Option<u64>) -> Operation<'a> {
    Operation::Put { key: Value::Text(key), value: Value::Text(value), ttl_ms }
}

fn run(nodes: &mut Nodes, what: &str, operation: Operation<'_>) {
    println!("{what}: {}", outcome(nodes.with(0, |member, now| member.execute(now, operation))));
}

pub fn options() {
    fn plain<T: Copy + Debug + Eq + Send + Sync>() {}
    fn error<T: std::error::Error + Copy + 'static>() {}
    plain::<(Receipt, Operation<'_>, OperationErrorKind, DeletionStats)>();
    error::<OperationError>();
    let defaults = Options::new(Config::default());
    println!("defaults: {} {} {}", defaults.feature_level, defaults.large_entries, defaults.fast_transfers);
    println!("the default message size is enough: {}", defaults.min_message_bytes(&Heap::LIMITS) <= defaults.config.max_message_bytes);
    println!("limits: {} {} {} {}", FEATURE_LEVEL_MAX >= 1, LARGE_TEXT_BYTES >= 1 << 20, LARGE_ENTRY_BYTES > LARGE_TEXT_BYTES, Expiring::TTL_MS_MAX > 1 << 40);
    for arguments in [&["node"][..], &["node", "--feature-level", "1", "--max-keys", "5"]] {
        let parsed = rumormill::options::Options::parse_from(arguments);
        println!("{arguments:?}: {:?} {:?}", parsed.feature_level(), parsed.explicit_capacities());
    }
}

pub fn level_0() {
    let nodes = &mut cluster(2, 0);
    run(nodes, "put", put("key", "value", Some(60_000)));
    run(nodes, "window", Operation::CounterAddWithTtl { name: "window", delta: 1, ttl_ms: 1_000 });
    nodes.with(0, |member, now| {
        println!("transaction: {}", outcome(member.transact(now, |tx| tx.increment(&key("counter"), 1)).1));
        println!("level {}, remaining {:?}, supported {:?}", member.feature_level(), member.remaining_ms(now.at, Value::Text("key")), member.supported_level(member.me()));
        println!("typed read: {}", describe(member.keys(now).get(&key("key"))));
    });
    let mut alone = Member::<Heap>::join_with_options(with_level(Config::default(), 1), "n0", ["n0"], NOW).unwrap();
    alone.hold_feature_level(NOW, true);
    alone.execute(NOW, put("key", "value", None)).unwrap();
    println!("held at {}, required {}, then at {}", alone.feature_level(), alone.require_level_1(NOW), alone.feature_level());
}

pub fn execute(level: u8) {
    let nodes = &mut cluster(2, level);
    let long = "x".repeat(2 << 20);
    run(nodes, "put", put("key", "value", None));
    run(nodes, "put with a TTL", put("lease", "held", Some(20_000)));
    run(nodes, "put of integers", Operation::Put { key: Value::Int(7), value: Value::Int(8), ttl_ms: None });
    run(nodes, "put of a long value", put("long", &long, None));
    run(nodes, "put of a reserved key", put("\u{fdd0}x", "value", None));
    run(nodes, "delete", Operation::Delete { key: Value::Int(7) });
    for delta in [50, -8] {
        run(nodes, "add", Operation::CounterAdd { name: "jobs", delta });
    }
    run(nodes, "add to a long name", Operation::CounterAdd { name: &long, delta: 1 });
    for delta in [i64::MAX, i64::MAX] {
        run(nodes, "add the maximum", Operation::CounterAdd { name: "large", delta });
    }
    for delta in [1, 2] {
        run(nodes, "add in a window", Operation::CounterAddWithTtl { name: "window", delta, ttl_ms: 20_000 });
    }
    run(nodes, "add before a reset", Operation::CounterAdd { name: "reset", delta: 5 });
    run(nodes, "reset", Operation::CounterDelete { name: "reset" });
    for (set, element) in [("days", "monday"), ("days", "removed"), ("deleted", "monday")] {
        run(nodes, "set add", Operation::SetAdd { set, element });
    }
    run(nodes, "set remove", Operation::SetRemove { set: "days", element: "removed" });
    run(nodes, "set delete", Operation::SetDelete { set: "deleted" });
    for wait_ms in [5_000, 60_000] {
        nodes.run_for_ms(wait_ms);
        nodes.with(1, |member, now| {
            for key in [Value::Text("key"), Value::Text("lease"), Value::Int(7)] {
                let remains = member.remaining_ms(now.at, key).map(|ms| (14_000..17_000).contains(&ms));
                println!("{key:?}: {:?}, remaining {remains:?}", member.read_key(now, key).map_err(|error| (error.kind(), error.code())));
            }
            let counters = ["jobs", "window", "reset"].map(|name| member.counter(name).unwrap_or(0));
            let sets = [("days", "monday"), ("days", "removed"), ("deleted", "monday")].map(|(set, element)| member.set_contains(set, element));
            println!("counters {counters:?}, sets {sets:?}");
        });
    }
    let DeletionStats { check_ins, evicted, expired, removed_by_resync, resyncs, .. } = nodes.node(0).deletion_stats();
    let _: ([u64; 2], usize) = ([check_ins, resyncs], nodes.node(0).store().map.hidden());
    println!("expired {}, evicted {evicted}, removed by a resync {removed_by_resync}", expired > 0);

    let mut options = with_level(Config::default(), level);
    options.limits = Some(Limits { keys: 2, ..Heap::LIMITS });
    let mut small = Member::<Heap>::join_with_options(options, "n0", ["n0"], NOW).unwrap();
    println!("two slots: {:?}", ["a", "b", "c"].map(|key| outcome(small.execute(NOW, put(key, "", None)))));
}

pub fn receipts(level: u8) {
    let nodes = &mut cluster(3, level);
    nodes.set_extra_delay(0, 1, 1_000);
    nodes.partition(&[2]);
    let [first, second] = ["a", "b"].map(|key| nodes.with(0, |member, now| member.execute(now, put(key, "", None))).unwrap());
    println!("ordered: {}", first.epoch == second.epoch && first.seq < second.seq && first.stamp_us <= second.stamp_us);
    println!("committed: {:?}", nodes.node(0).is_committed(&second));
    let mut copies = vec![nodes.with(0, |member, _| member.copies_of(&second))];
    for _ in 0..2 {
        nodes.run_for_ms(60_000);
        copies.push(nodes.with(0, |member, _| member.copies_of(&second)));
        nodes.heal();
    }
    println!("copies: {copies:?}");
}

/// A transaction is visible once it is durable, and survives a restart.
pub fn disk(level: u8) {
    let start = |incarnation, log: &[(u64, Vec<u8>)]| {
        let mut options = with_level(Config { durable: true, incarnation, ..Config::default() }, level);
        options.limits = Some(Limits { staged_bytes: 8 << 20, held_replies: 16, ..Heap::LIMITS });
        let mut node = Node::<Heap>::with_options(options).unwrap();
        let mut recovery = node.recover("n0", ["n0"]).unwrap();
        log.iter().for_each(|(number, batch)| recovery.read(*number, batch).unwrap());
        recovery.finish(NOW).unwrap();
        node
    };
    let persist = |member: &mut Member<Heap>, log: &mut Vec<(u64, Vec<u8>)>| loop {
        let mut bytes = Vec::new();
        let Some(batch) = member.poll_persist(NOW, &mut bytes).unwrap() else { break };
        log.push((batch.number, bytes));
        log.retain(|(number, _)| *number >= batch.forget_before);
        member.handle_persisted(NOW, batch.number);
    };
    let (mut node, mut log) = (start(1, &[]), Vec::new());
    let member = node.member_mut().unwrap();
    persist(member, &mut log);
    assert!(member.require_level_1(NOW));
    persist(member, &mut log);
    let (_, receipt) = member.transact(NOW, |tx| {
        tx.set(&key("binary"), b"\xff", Some(tx.now_ms() + 60_000));
        tx.add_members(&key("set"), [&b"a"[..]]).unwrap();
        tx.increment(&key("counter"), 1).unwrap();
    });
    let (sum, reader) = member.transact(NOW, |tx| describe(tx.get(&key("counter"))));
    let receipts = [receipt.unwrap(), reader.unwrap()];
    println!("staged: {:?}, {} keys, a transaction reads {sum}", receipts.map(|one| member.is_committed(&one)), member.keys(NOW).len(0));
    persist(member, &mut log);
    println!("durable: {:?}, {} keys", receipts.map(|one| member.is_committed(&one)), member.keys(NOW).len(0));
    contents(start(2, &log).member_mut().unwrap().keys(NOW)).iter().for_each(|line| println!("  {line}"));
}

pub fn members(level: u8) {
    let nodes = &mut cluster(3, level);
    nodes.let_members_change();
    nodes.with(0, |member, now| {
        println!("has switched: {}, allows its level: {}", (1..=level).contains(&member.feature_level()), member.supported_level(member.me()) == Some(level));
        member.set_round_trips(now, |id: &str| (id == "n1").then_some(500));
        member.execute(now, put("key", "value", None)).unwrap();
        println!("removal: {}", outcome(member.execute_removal(now, "n2")));
        println!("removal of itself: {}", outcome(member.execute_removal(now, "n0")));
        let mut changes = Vec::new();
        loop {
            member.skip_data_events();
            match member.poll_event() {
                Some(Event::Changed { change: Applied::Member { node, is_in }, .. }) => changes.push(format!("{node} {is_in}")),
                Some(Event::Changed { .. }) => changes.push("data".into()),
                Some(_) => {}
                None => break,
            }
        }
        println!("events: {changes:?}");
    });
    nodes.run_for_ms(60_000);
    nodes.with(0, |member, now| {
        println!("admitted: {:?}", member.admit_session(now, "n9", 5));
        let mut names: Vec<_> = member.members().collect();
        names.sort();
        println!("members: {names:?}");
    });
}
