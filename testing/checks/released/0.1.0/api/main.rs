//! A program against the public API of rumormill 0.1.0. A newer version has to compile it unchanged, and to print the
//! same. The first part is what users may write down in full: literals of all fields, and `match` without a wildcard
//! where an enum is not `non_exhaustive`. A new field or variant there is a compile error.

mod device;
mod notes;
mod runner;

use std::path::Path;

use rumormill_core::data_type::{Application, Arg, Entry};
use rumormill_core::storage::{Buf, Heap, HeapBuf, Limits, Small, Storage, Tiny};
use rumormill_core::{
    Applied, Batch, Bound, Change, Config, ConfigError, Dot, Event, Instant, JoinError, Malformed, Member, Node,
    NodeIndex, Now, Recovered, RecoveryError, Rejected, Sink, SinkFull, Skipped, Stats, Strategy, Sum, Timer, Transmit,
    UpdateError, Value, Wakeup, Workload, fixed_storage,
};
use rumormill_store::{AppendError, Directory, OpenError, ReadError};

use notes::{NOTE, Noted};

type Any = Box<dyn std::error::Error + Send + Sync>;

// ---- what users may write down in full ----

fn config() -> Config {
    Config {
        workload: None,
        strategy: Strategy::Rumor,
        fanout: 2,
        gossip_interval_ms: Some(100),
        incarnation: 1,
        seed: 7,
        max_message_bytes: 2_048,
        max_clock_ahead_ms: 60_000,
        events: true,
        durable: false,
    }
}

fn limits() -> Limits {
    Limits {
        nodes: 16,
        rows: 64,
        known_peers: 16,
        values: 100,
        set_text_bytes: 1_000,
        dense_values: 64,
        keys: 10,
        text_bytes: 32,
        store_text_bytes: 1_000,
        id_bytes: 16,
        rumors: 32,
        events: 64,
        payload_bytes: 256,
        staged_bytes: 4_096,
        held_replies: 8,
        changing_members: 1,
        clients: 1,
        relay: 1,
    }
}

fn bound(bound: Bound) -> String {
    match bound {
        Bound::Values(n)
        | Bound::SetText(n)
        | Bound::Keys(n)
        | Bound::StoreText(n)
        | Bound::Nodes(n)
        | Bound::Rows(n) => n.to_string(),
        Bound::NotThere => "not there".into(),
        Bound::Disk(text) | Bound::Own(text) => (*text).into(),
    }
}

fn strategy(strategy: Strategy) -> &'static str {
    match strategy {
        Strategy::Rumor => "rumor",
        Strategy::Relay => "relay",
    }
}

fn workload(workload: Workload) -> u8 {
    match workload {
        Workload::Broadcast => 0,
        Workload::GSet => 1,
        Workload::GCounter => 2,
        Workload::PnCounter => 3,
        Workload::Kv => 4,
        Workload::Echo => 5,
        Workload::UniqueIds => 6,
        Workload::TxnRwRegister => 7,
    }
}

fn config_error(error: &ConfigError) -> &'static str {
    match error {
        ConfigError::Capacity { name, min: _, max: _ } => name,
        ConfigError::Fanout => "fanout",
        ConfigError::Incarnation => "incarnation",
        ConfigError::Interval => "interval",
        ConfigError::MessageBytes { min: _ } => "message bytes",
        ConfigError::NoRoomToStage => "no room to stage",
        ConfigError::NoStrategy => "no strategy",
    }
}

fn value(value: Value<'_>) -> String {
    match value {
        Value::Int(int) => int.to_string(),
        Value::Text(text) => format!("'{text}'"),
    }
}

fn peer(to: Transmit) -> Option<NodeIndex> {
    match to {
        Transmit::Gossip(peer) => Some(peer),
        Transmit::Reply => None,
    }
}

fn event(event: &Event<'_>) -> String {
    match *event {
        Event::Changed { by, change } => match change {
            Applied::Inserted(what) => format!("{by} inserted {}", value(what)),
            Applied::Counted(sum) => format!("{by} counted {sum}"),
            Applied::Written { key, value: what } => format!("{by} wrote {} = {}", value(key), value(what)),
            Applied::Deleted { key } => format!("{by} deleted {}", value(key)),
            Applied::Member { node, is_in } => format!("{by} member {node} {is_in}"),
            Applied::Other(entry) => format!("{by} other {:?}", entry.args()),
            _ => "new".into(),
        },
        Event::Settled => "settled".into(),
        Event::Lagged { missed } => format!("lagged {missed}"),
        _ => "new".into(),
    }
}

// ---- storages ----

fixed_storage! {
    /// All capacities by name.
    pub struct LampPost {
        nodes: 16, rows: 48, known_peers: 4, values: 32, set_text_bytes: 128, dense_values: 64, keys: 4, text_bytes: 16,
        id_bytes: 8, rumors: 8, events: 16, payload_bytes: 128, staged_bytes: 0, held_replies: 0, changing_members: 0,
        clients: 1, relay: 1,
    }
}
fixed_storage! {
    /// The rest from another one.
    struct Street { nodes: 32, rows: 96, ..Tiny::LIMITS }
}
fixed_storage! {
    /// For a device: a counter and no more.
    struct Meter { nodes: 2, rows: 4, id_bytes: 8, rumors: 4, staged_bytes: 32, ..Limits::LEAST }
}

// ---- a network in memory ----

/// Lets members speak until all are settled. Gives the time.
fn settle<S: Application>(nodes: &mut [&mut Member<S>], mut ms: u64, compact: bool) -> u64 {
    let end = ms + 120_000;
    while !nodes.iter().all(|node| node.is_settled()) {
        assert!(ms < end, "not settled within two minutes");
        ms += 20;
        let now = Now { at: Instant::from_millis(ms), wall_us: Some(1_700_000_000_000_000 + ms * 1_000) };
        for at in 0..nodes.len() {
            nodes[at].handle_timeout(now);
            let mut out = Vec::new();
            loop {
                out.clear();
                let from = nodes[at].id(nodes[at].me()).to_owned();
                let to = if compact {
                    nodes[at].next_peer().and_then(|_| nodes[at].poll_compact(now, 1_400, &mut out).expect("room"))
                } else {
                    nodes[at].poll_transmit(now, &mut out).expect("room").and_then(peer)
                };
                let Some(to) = to else { break };
                let to = nodes[at].id(to).to_owned();
                if let Some(node) = nodes.iter_mut().find(|node| node.id(node.me()) == to) {
                    let taken =
                        if compact { node.handle_compact(now, &from, &out) } else { node.handle_line(now, &out) };
                    // A node that has left is written to until all know.
                    assert!(matches!(taken, Ok(()) | Err(Rejected::Stranger)), "{taken:?}");
                }
            }
        }
    }
    ms
}

fn show<S: Application>(member: &Member<S>) -> String {
    let store = member.store();
    let mut set: Vec<_> = store.set.values().map(value).collect();
    let mut map: Vec<_> = store.map.iter().map(|(key, what, _)| format!("{}: {}", value(key), value(what))).collect();
    (set.sort(), map.sort());
    format!(
        "set {set:?} counter {} map {map:?} members {:?}",
        store.counter.value(),
        member.members().collect::<Vec<_>>()
    )
}

fn at(ms: u64) -> Now {
    Now::monotonic_ms(ms)
}

/// A sink of one's own.
struct Shout(String, usize);
impl Sink for Shout {
    fn put(&mut self, bytes: &[u8]) -> Result<(), SinkFull> {
        if self.0.len() + bytes.len() > self.1 {
            return Err(SinkFull);
        }
        self.0.push_str(std::str::from_utf8(bytes).map_err(|_| SinkFull)?);
        Ok(())
    }
}

fn ask<S: Application>(node: &mut Node<S>, now: Now, line: &str) -> String {
    if let Err(why) = node.handle_line(now, line.as_bytes()) {
        return format!("{why:?}: {why}");
    }
    let mut sink = Shout(String::new(), 10_000);
    match node.poll_transmit(now, &mut sink) {
        Ok(Some(Transmit::Reply)) => sink.0.trim_end().to_owned(),
        other => format!("{other:?}"),
    }
}

fn bounds_and_errors() {
    println!("-- bounds and errors");
    println!(
        "{:?} {:?} {:?}",
        Strategy::ALL.map(strategy),
        Workload::ALL.map(workload),
        Strategy::ALL.map(Strategy::name)
    );
    println!("{:?}", Workload::ALL.map(Workload::name));
    println!("timers {}", Timer::ALL.len());
    for (name, limits) in [("heap", Heap::LIMITS), ("small", Small::LIMITS), ("tiny", Tiny::LIMITS)] {
        println!(
            "{name}: {limits:?}, messages from {} and {}",
            config().min_message_bytes(&limits),
            config().min_compact_bytes(&limits)
        );
    }
    for wrong in [
        Config { fanout: 0, ..config() },
        Config { incarnation: 1 << 60, ..config() },
        Config { gossip_interval_ms: Some(0), ..config() },
        Config { max_message_bytes: 10, ..config() },
        Config { durable: true, ..config() },
    ] {
        let error = wrong.check(&Tiny::LIMITS).expect_err("a wrong choice");
        println!("{}: {error}", config_error(&error));
    }
    println!(
        "{:?} {:?}",
        Limits { keys: 0, ..Heap::LIMITS }.check().map_err(|e| e.to_string()),
        Limits { nodes: 0, ..Heap::LIMITS }.first_outside()
    );
    let join = |me, ids: &[&str]| {
        Member::<Tiny>::join(config(), me, ids.iter().copied(), at(0))
            .map(|_| ())
            .map_err(|why| (matches!(why, JoinError::Absent), why.to_string()))
    };
    println!(
        "{:?} {:?} {:?} {:?}",
        join("a", &["b"]),
        join("a", &["a", "a"]),
        join("a@1", &["a@1"]),
        join("a", &["a", "b", "c", "d", "e", "f", "g", "h", "i"])
    );
    let mut tiny = Member::<Tiny>::join(config(), "a", ["a", "b"], at(0)).expect("a member");
    let long = "x".repeat(25);
    let why = tiny.update(at(0), Change::Broadcast(Value::Text(&long))).expect_err("too long");
    println!("{why} {}", matches!(why, UpdateError::TooLong { max_bytes: 24 }));
    for number in 0.. {
        if let Err(UpdateError::Full(full)) =
            tiny.update(at(0), Change::Write { key: Value::Int(number), value: Value::Int(1) })
        {
            println!("full at {number}: {} {full} {:?}", bound(full), tiny.poll_refusal().map(bound));
            break;
        }
    }
    println!("{:?}", tiny.admit(at(0), "c").map_err(|e| e.to_string()));
    println!("values {:x} {:x}", Value::Int(1).hash(), Value::Text("1").hash());
    for line in [
        "",
        "{",
        "[]",
        r#"{"src":"x","dest":"zz","body":{"type":"read","msg_id":1}}"#,
        r#"{"src":"q","dest":"a","body":{"type":"gossip"}}"#,
    ] {
        let why = tiny.handle_line(at(0), line.as_bytes()).expect_err("refused");
        println!(
            "{} {}",
            why.reason(),
            matches!(why, Rejected::Malformed(Malformed::Syntax { .. } | Malformed::NotAMessage))
        );
    }
    tiny.skipped(Skipped::TooLong, 2);
    let stats: Stats = tiny.stats();
    println!(
        "lines too long {}, malformed {}, as JSON {}",
        stats.lines_too_long,
        stats.malformed_lines,
        serde_json::to_value(&stats).expect("JSON").is_object()
    );
    println!("config as JSON {}", serde_json::to_string(&config()).expect("JSON"));
}

fn cluster(strategy: Strategy, compact: bool) {
    println!("-- three members, {}, compact {compact}", strategy.name());
    let config = Config { strategy, ..config() };
    let join =
        |me| Member::<Heap>::join_with_limits(config.clone(), limits(), me, ["a", "b", "c"], at(0)).expect("a member");
    let (mut a, mut b, mut c) = (join("a"), join("b"), join("c"));
    let now = Now { at: Instant::ZERO, wall_us: Some(1_700_000_000_000_000) };
    let dot: Option<Dot> = a.update(now, Change::Broadcast(Value::Text("hello"))).expect("made");
    println!("{:?} {:?}", dot.map(|dot| dot.seq), a.update(now, Change::Broadcast(Value::Text("hello"))));
    b.update(now, Change::Add(50)).expect("made");
    c.update(now, Change::Add(-8)).expect("made");
    c.update(now, Change::Write { key: Value::Text("lamp"), value: Value::Int(1) }).expect("made");
    c.update(now, Change::Write { key: Value::Int(7), value: Value::Text("seven") }).expect("made");
    let mut ms = settle(&mut [&mut a, &mut b, &mut c], 0, compact);
    b.update(
        Now { at: Instant::from_millis(ms), wall_us: Some(1_700_000_100_000_000) },
        Change::Delete { key: Value::Text("lamp") },
    )
    .expect("made");
    ms = settle(&mut [&mut a, &mut b, &mut c], ms, compact);
    println!("{}", show(&a));
    let sums: [Sum; 3] = [a.digest(), b.digest(), c.digest()];
    println!("same {} {}", sums[0] == sums[1] && sums[1] == sums[2], show(&a) == show(&b) && show(&b) == show(&c));
    println!(
        "{:?} tombstones {} room {}",
        a.store().map.get(Value::Int(7)),
        a.store().map.tombstones(),
        a.store().map.room()
    );
    let wakeup: Option<Wakeup> = a.poll_timeout();
    println!("asks to be called for a reason {}", wakeup.is_none_or(|wakeup| Timer::ALL.contains(&wakeup.why)));
    let mut seen = Vec::new();
    while let Some(one) = a.poll_event() {
        seen.push(event(&one))
    }
    seen.sort();
    seen.dedup();
    println!("events at a {seen:?}");
    // Members come and go.
    let mut d = Member::<Heap>::join_with_limits(config.clone(), limits(), "d", ["d"], Now::monotonic_ms(ms))
        .expect("a member");
    a.admit(at(ms), "d").expect("admitted");
    ms = settle(&mut [&mut a, &mut b, &mut c, &mut d], ms, compact);
    println!("joined: {}", show(&d));
    b.leave(at(ms)).expect("leaves");
    ms = settle(&mut [&mut a, &mut b, &mut c, &mut d], ms, compact);
    println!("b has left {}", b.members().count() == 1);
    a.expel(at(ms), "c").expect("expelled");
    ms = settle(&mut [&mut a, &mut d], ms, compact);
    println!("left: {}", show(&d));
    let standing = a.standing(a.me(), Instant::from_millis(ms));
    println!("{:?} agrees {} session {:?}", a.session(), standing.agrees, standing.session);
    println!("used up {} fanout {} nodes {}", a.is_name_used_up(), a.config().fanout, a.limits().nodes);
    ms += 1_000;
    a.update(at(ms), Change::Add(1)).expect("made");
    a.finish(at(ms));
    let mut out = heapless::Vec::<u8, 4096>::new();
    println!("last words {}", a.poll_transmit(at(ms), &mut out).expect("room").is_some());
}

/// Gives the log of a node as text: the bytes of records are kept on disks, so they have to be readable for ever.
fn disk(dir: &Path) -> Result<(), Any> {
    println!("-- a disk");
    let open = |incarnation, now| -> Result<(Directory, Node<Heap>, Recovered), Any> {
        let disk = Directory::open(dir, "a")?;
        let mut node = Node::<Heap>::with_limits(Config { durable: true, incarnation, ..config() }, limits())?;
        let mut recovery = node.recover("a", ["a", "b"])?;
        assert_eq!(recovery.id(), "a");
        disk.read(|number, batch| recovery.read(number, batch)).map_err(|why| match why {
            ReadError::Directory(why) => Any::from(why),
            ReadError::Refused(why) => Any::from(why),
            _ => "new".into(),
        })?;
        let found = recovery.finish(now)?;
        Ok((disk, node, found))
    };
    fn persist(disk: &mut Directory, node: &mut Node<Heap>, now: Now) {
        let mut out = Vec::new();
        while let Some(Batch { number, forget_before }) = node.poll_persist(now, &mut out).expect("room") {
            match disk.append(number, &out, forget_before) {
                Ok(()) => node.handle_persisted(now, number),
                Err(AppendError::NoRoom) => node.handle_disk_full(now, number),
                Err(AppendError::Failed(why)) => panic!("{why}"),
            }
            out.clear();
        }
    }
    let (mut disk, mut node, found) = open(1, at(0))?;
    println!("{} {}", found.is_used, found.changes);
    persist(&mut disk, &mut node, at(0));
    let member = node.member_mut().ok_or("no member")?;
    member.update(at(1), Change::Add(42))?;
    println!("before it is durable {} {}", member.store().counter.value(), member.is_waiting_for_disk());
    persist(&mut disk, &mut node, at(1));
    let member = node.member_mut().ok_or("no member")?;
    println!("after {} {} {}", member.store().counter.value(), member.is_waiting_for_disk(), member.is_backlogged());
    member.compact_log();
    member.update(at(2), Change::Write { key: Value::Text("k"), value: Value::Text("v") })?;
    persist(&mut disk, &mut node, at(2));
    println!("second process: {}", matches!(Directory::open(dir, "a"), Err(OpenError::InUse(_))));
    drop((disk, node));
    let (mut disk, mut node, found) = open(2, at(0))?;
    println!("{} {} {}", found.is_used, found.own_changes, found.life);
    persist(&mut disk, &mut node, at(0));
    println!("{}", show(node.member().ok_or("no member")?));
    println!("next number {}, {}", disk.next_number() > 3, disk.path().ends_with("a"));
    drop((disk, node));
    let mut node = Node::<Heap>::with_limits(Config { durable: true, ..config() }, limits())?;
    let disk = Directory::open(dir, "a")?;
    let mut recovery = node.recover("a", ["a", "z"])?;
    let why = disk.read(|number, batch| recovery.read(number, batch));
    println!("{}", matches!(why, Err(ReadError::Refused(RecoveryError::OtherMembers))));
    Ok(())
}

fn requests() -> Result<(), Any> {
    println!("-- requests, and a data type of one's own");
    let mut node = Node::<Noted>::with_limits(config(), limits())?;
    println!(
        "{}",
        ask(
            &mut node,
            at(0),
            r#"{"src":"c0","dest":"n1","body":{"type":"init","msg_id":1,"node_id":"n1","node_ids":["n1"]}}"#
        )
    );
    for body in [
        r#""type":"note","number":5"#,
        r#""type":"note","number":-7,"as":"x\ny""#,
        r#""type":"note","number":13"#,
        r#""type":"note"#,
        r#""type":"note""#,
        r#""type":"notes""#,
        r#""type":"broadcast","message":1"#,
        r#""type":"read""#,
        r#""type":"add","delta":3"#,
        r#""type":"read""#,
        r#""type":"nonsense""#,
    ] {
        println!("{}", ask(&mut node, at(5), &format!(r#"{{"src":"c1","dest":"n1","body":{{"msg_id":1,{body}}}}}"#)));
    }
    let join = |me| Member::<Noted>::join_with_limits(config(), limits(), me, ["a", "b"], at(0));
    let (mut a, mut b) = (join("a")?, join("b")?);
    for number in [1, 2, 3] {
        a.update(at(0), Change::Entry(Entry::one(NOTE, Arg::Int(number))))?;
    }
    b.update(at(0), Change::Entry(Entry::new(NOTE, &[Arg::Int(9)]).ok_or("an entry")?))?;
    settle(&mut [&mut a, &mut b], 0, false);
    println!("{:?} {:?}", a.store().own.numbers(), b.store().own.numbers());
    for number in 10.. {
        if let Err(why) = a.update(at(0), Change::Entry(Entry::one(NOTE, Arg::Int(number)))) {
            println!("{number}: {why}");
            break;
        }
    }
    let mut place = None;
    let lamp = Node::<LampPost>::new_in(&mut place, Config { max_message_bytes: 1_024, ..config() })?;
    println!("{} {} {}", lamp.limits().nodes, Street::LIMITS.nodes, size_of::<Node<Meter>>() < size_of::<Node<Tiny>>());
    let buf: HeapBuf<u8> = Buf::with_limit(3);
    println!("{}", buf.room());
    Ok(())
}

fn simulator() {
    use rumormill_sim::{Cluster, Delay, Links, Seat};
    println!("-- simulator");
    let links = Links {
        delay: Delay::Uniform { least_us: 0, most_us: 200_000 },
        loss: 0.1,
        duplicates: 0.05,
        ..Links::default()
    };
    let make = |seat: Seat<'_>| seat.member::<Tiny>(Config::default());
    let mut cluster = Cluster::<Member<Tiny>>::new(5, links, 7, make);
    cluster.partition(&[3, 4]);
    cluster.with(0, |node, now| node.update(now, Change::Broadcast(Value::Text("here")))).expect("made");
    cluster.with(4, |node, now| node.update(now, Change::Broadcast(Value::Text("there")))).expect("made");
    cluster.run_for_ms(2_000);
    println!("{}", cluster.is_converged());
    cluster.start(1, make);
    cluster.heal();
    cluster.links_mut().loss = 0.0;
    cluster.converge(30_000);
    cluster.fall_silent(60_000);
    println!("{}", cluster.nodes().all(|node| node.is_settled() && node.store().set.len() == 2));
}

fn main() -> Result<(), Any> {
    let dir = std::env::temp_dir().join(format!("rumormill-compat-{}", std::process::id()));
    std::fs::create_dir_all(&dir)?;
    bounds_and_errors();
    for (strategy, compact) in
        [(Strategy::Rumor, false), (Strategy::Relay, false), (Strategy::Rumor, true), (Strategy::Relay, true)]
    {
        cluster(strategy, compact);
    }
    disk(&dir)?;
    requests()?;
    device::run()?;
    runner::run(&dir)?;
    simulator();
    std::fs::remove_dir_all(&dir)?;
    Ok(())
}
