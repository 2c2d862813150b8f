//! A node with a disk: no change is visible before it is durable, and a restarted node recovers its state.

mod records;
mod schedules;
mod unstaged;

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};

use rumormill_core::storage::{Heap, Limits};
use rumormill_core::{Batch, Change, Member, Node, ServiceApi as _, Transmit, Value};

use crate::support::Start;
use crate::support::disk::{
    DURABLE, Disk, ask, at, begun, begun_as, drain_output, limits, node, node_with, peer, receive, shows, sync,
    talk_once, write,
};
use crate::support::node_with_limits;
use crate::support::{Rng, for_seeds};

#[test]
fn nothing_is_acknowledged_or_sent_before_the_disk_confirms() {
    let mut disk = Disk::default();
    let mut node = node(&disk, 5, r#"["n1","n2"]"#, at(0));
    assert!(drain_output(&mut node, at(0))[0].contains("init_ok"));
    sync(&mut node, &mut disk, at(0));

    assert!(ask(&mut node, at(1), r#""type":"broadcast","message":7"#).is_empty());
    assert!(ask(&mut node, at(1), r#""type":"add","delta":7"#).is_empty());
    assert!(ask(&mut node, at(1), r#""type":"write","key":1,"value":7"#).is_empty());
    let first = write(&mut node, &mut disk, at(2)).unwrap();

    for ms in 0..200 {
        node.handle_timeout(at(ms * 10));
        let output = drain_output(&mut node, at(ms * 10));
        assert!(output.iter().all(|line| !line.contains("data")), "{output:?}");
    }
    let read = ask(&mut node, at(2_000), r#""type":"read""#);
    assert!(read[0].contains(r#""value": 0"#), "{read:?}");

    node.handle_persisted(at(2_001), first);
    let output = drain_output(&mut node, at(2_001));
    let kinds = ["broadcast_ok", "add_ok", "write_ok"];
    assert!(kinds.iter().zip(&output).all(|(kind, line)| line.contains(kind)), "{output:?}");
    assert!(output.len() > 3 && output[3].contains(r#""n1@5": 3"#), "{output:?}");
}

#[test]
fn one_batch_saves_a_remote_change_on_demand_during_a_checkpoint() {
    let mut disk = Disk::default();
    let ids = r#"["n1","n2"]"#;
    let limits = Limits { staged_bytes: 40, ..limits() };
    let mut node = begun(limits, &mut disk, ids);
    let mut checkpoints = BTreeSet::new();

    for seq in 0..60 {
        receive(&mut node, at(1), "n2", seq, &(1_000_000_007 * seq).to_string());
        let member = node.member_mut().unwrap();
        let ticket = member.save_now(at(1));
        member.compact_log();

        let number = write(&mut node, &mut disk, at(1)).unwrap();
        assert!(!node.member().unwrap().is_saved(ticket));
        node.handle_persisted(at(1), number);
        assert!(node.member().unwrap().is_saved(ticket), "{seq}");

        assert_eq!(node_with(limits, &disk, 5, ids, at(2)).member().unwrap().store().set.len() as u64, seq + 1);
        checkpoints.extend(disk.0.keys().next().copied());
    }

    // The log was rewritten several times, and a checkpoint took more than two batches.
    assert!((3..30).contains(&checkpoints.len()), "{checkpoints:?}");
}

#[test]
fn a_timed_out_client_gets_no_late_reply() {
    for is_full in [false, true] {
        for (waited_ms, replies) in [(3_999, 1), (4_000, 0)] {
            let mut disk = Disk::default();
            let mut node = begun(limits(), &mut disk, r#"["n1"]"#);
            assert!(ask(&mut node, at(1), r#""type":"broadcast","message":7"#).is_empty());
            let number = write(&mut node, &mut disk, at(1)).unwrap();

            if is_full {
                node.handle_disk_full(at(1 + waited_ms), number);
            } else {
                node.handle_persisted(at(1 + waited_ms), number);
            }

            let output = drain_output(&mut node, at(1 + waited_ms));
            assert_eq!(output.len(), replies, "full: {is_full}, after {waited_ms} ms: {output:?}");
        }
    }
}

#[test]
fn a_restart_keeps_the_row_and_acknowledged_writes() {
    let mut disk = Disk::default();
    for incarnation in 1..50 {
        let mut node = node(&disk, 5, r#"["n1"]"#, at(incarnation));
        sync(&mut node, &mut disk, at(incarnation));
        drain_output(&mut node, at(incarnation));

        let member = node.member().unwrap();
        assert_eq!(member.incarnation(), 4 + incarnation);
        assert_eq!(member.replica().causality.rows.len(), 1);
        assert_eq!(member.store().counter.value(), 3 * i128::from(incarnation - 1));
        assert_eq!(member.store().set.len() as u64, incarnation - 1);

        for body in [
            r#""type":"add","delta":3"#.to_owned(),
            format!(r#""type":"broadcast","message":"v{incarnation}""#),
            format!(r#""type":"write","key":"k","value":{incarnation}"#),
        ] {
            assert!(ask(&mut node, at(incarnation), &body).is_empty());
        }

        sync(&mut node, &mut disk, at(incarnation));
        assert_eq!(drain_output(&mut node, at(incarnation)).len(), 3);
        let (value, _) = node.member().unwrap().store().map.get(Value::Text("k")).unwrap();
        assert_eq!(value, Value::Int(incarnation as i64));
    }
}

#[test]
fn full_disk_queues_reject_writes_without_side_effects() {
    for (limits, what) in
        [(Limits { held_replies: 4, ..limits() }, "replies"), (Limits { staged_bytes: 40, ..limits() }, "writes")]
    {
        let mut node = node_with_limits::<Heap>(DURABLE, limits).unwrap();
        node.recover("n1", ["n1"]).unwrap().finish(at(0)).unwrap();
        let mut disk = Disk::default();
        sync(&mut node, &mut disk, at(0));

        let mut answered = Vec::new();
        while answered.is_empty() {
            answered = ask(&mut node, at(1), r#""type":"broadcast","message":"a value""#);
            answered.extend(ask(&mut node, at(1), r#""type":"add","delta":1"#));
        }

        assert!(node.is_backlogged());
        assert!(answered[0].contains(r#""code": 11"#) && answered[0].contains(what), "{answered:?}");
        assert!(!ask(&mut node, at(1), r#""type":"read""#).is_empty(), "reads should still be served");

        let waiting = node.stats().staged;
        sync(&mut node, &mut disk, at(2));
        assert_eq!(drain_output(&mut node, at(2)).len() as u64, waiting, "each accepted change should be acknowledged");
        assert!(!node.is_backlogged());
        assert!(ask(&mut node, at(3), r#""type":"add","delta":1"#).is_empty(), "changes should be accepted again");
    }
}

#[test]
fn a_full_disk_fails_pending_writes_and_is_retried_after_1_s() {
    let mut disk = Disk::default();
    let mut node = begun(limits(), &mut disk, r#"["n1"]"#);
    assert!(ask(&mut node, at(1), r#""type":"add","delta":7"#).is_empty());
    let full = node.poll_persist(at(1), &mut Vec::new()).unwrap().unwrap();
    assert!(ask(&mut node, at(1), r#""type":"add","delta":8"#).is_empty());

    node.handle_disk_full(at(2), full.number);
    let refused = drain_output(&mut node, at(2));
    assert!(refused.len() == 2 && refused.iter().all(|line| line.contains(r#""code": 11"#)), "{refused:?}");
    assert!(ask(&mut node, at(3), r#""type":"add","delta":1"#)[0].contains("disk is full"));

    assert_eq!(write(&mut node, &mut disk, at(900)), None);
    assert_eq!(node.poll_timeout().map(|wakeup| wakeup.at), Some(at(1_002).at));
    sync(&mut node, &mut disk, at(1_002));
    assert!(ask(&mut node, at(1_003), r#""type":"add","delta":2"#).is_empty());
    sync(&mut node, &mut disk, at(1_003));

    assert_eq!(node.member().unwrap().store().counter.value(), 2);
    assert_eq!(self::node(&disk, 6, r#"["n1"]"#, at(2_000)).member().unwrap().store().counter.value(), 2);
}

#[test]
fn a_log_with_many_deleted_keys_fits_a_small_node() {
    let few = Limits { keys: 8, ..limits() };
    let mut disk = Disk::default();
    let mut rng = Rng::new(5);
    let mut held: BTreeMap<i64, i64> = BTreeMap::new();
    for restart in 0..40 {
        let mut node = node_with(few, &disk, 5 + restart, r#"["n1"]"#, at(restart * 100));
        sync(&mut node, &mut disk, at(restart * 100));

        let found = node.member().unwrap().store().map.iter().map(|(key, value, _)| (key, value));
        let expected = held.iter().map(|(key, value)| (Value::Int(*key), Value::Int(*value)));
        assert!(
            found.collect::<std::collections::HashMap<_, _>>() == expected.collect(),
            "restart {restart}: {held:?}"
        );

        for turn in 0..30 {
            let key = rng.below(1_000) as i64;
            let now = at(restart * 100 + turn);
            let change = if held.len() >= 7 || rng.chance(300) {
                let Some((key, _)) = held.pop_first() else { continue };
                Change::Delete { key: Value::Int(key) }
            } else {
                held.insert(key, turn as i64);
                Change::Write { key: Value::Int(key), value: Value::Int(turn as i64) }
            };
            node.member_mut().unwrap().update(now, change).unwrap();
            sync(&mut node, &mut disk, now);
        }
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn the_log_stays_within_a_multiple_of_the_state() {
    let mut disk = Disk::default();
    let mut node = node(&disk, 5, r#"["n1"]"#, at(0));
    let mut max = 0;

    for turn in 0..100_000 {
        let change = Change::Write { key: Value::Int(1), value: Value::Int(7) };
        node.member_mut().unwrap().update(at(turn), change).unwrap();
        sync(&mut node, &mut disk, at(turn));
        max = max.max(disk.size());
    }

    assert!(max < 40_000, "{max} bytes");
    assert_matches!(
        Member::poll_transmit(node.member_mut().unwrap(), at(0), &mut Vec::new()),
        Ok(None | Some(Transmit::Reply))
    );
}

#[test]
fn a_disk_that_fills_during_a_checkpoint_keeps_the_old_log() {
    // The state spans several batches, and the log is rewritten every few changes.
    let mut disk = Disk::default();
    let mut now = 0;
    let mut refused = 0;
    let read = |disk: &Disk, now| node_with(Limits { staged_bytes: 256, ..limits() }, disk, 5, r#"["n1"]"#, at(now));
    let mut node = read(&disk, now);
    sync(&mut node, &mut disk, at(now));

    for turn in 0..2_000 {
        let change = Change::Write { key: Value::Int(turn % 60), value: Value::Int(turn) };
        node.member_mut().unwrap().update(at(now), change).expect("the table has capacity");

        // The disk rejects, once, each batch that would let it drop earlier ones.
        let mut bytes = Vec::new();
        let mut was_refused = false;
        while let Some(batch) = node.poll_persist(at(now), &mut bytes).unwrap() {
            let forgets = disk.0.keys().next().is_some_and(|first| *first < batch.forget_before);
            if forgets && !was_refused {
                was_refused = true;
                refused += 1;
                node.handle_disk_full(at(now), batch.number);
                now += 1_000;
            } else {
                disk.keep(batch, bytes.clone());
                node.handle_persisted(at(now), batch.number);
                // Power may fail here.
                read(&disk, now);
            }
            bytes.clear();
        }
    }

    assert!(refused > 3, "only {refused} batches were refused");
}

#[test]
fn the_first_changes_are_checkpointed_once_durable() {
    let read = |disk: &Disk| node_with(Limits { staged_bytes: 256, ..limits() }, disk, 5, r#"["n1","n2"]"#, at(0));
    for first in 1..60 {
        let mut disk = Disk::default();
        let mut node = read(&disk);
        drain_output(&mut node, at(0));
        sync(&mut node, &mut disk, at(0));

        for seq in 0..first + 3 {
            if seq == first {
                for key in 2..12 {
                    let change = Change::Write { key: Value::Int(key), value: Value::Int(42) };
                    node.member_mut().unwrap().update(at(seq * 300), change).unwrap();
                }
                sync(&mut node, &mut disk, at(seq * 300));
            }
            receive(&mut node, at(seq * 300), "n2", seq, &format!(r#"["w",1,{seq},{}]"#, 1_600_000_000_000_000 + seq));
            sync(&mut node, &mut disk, at(seq * 300 + 250));
            drain_output(&mut node, at(seq * 300 + 250));
        }

        let back = read(&disk);
        let keys = back.member().unwrap().store().map.len();
        // The peer's key, and the node's own ten.
        assert_eq!(keys, 11, "all keys should be recovered after {first} changes of a peer");
    }
}

#[test]
fn a_restored_backup_starts_a_new_epoch_before_reusing_a_dot() {
    for start in Start::ALL {
        restore_backup(start, 5_000);
    }
}

#[test]
fn a_slow_first_write_does_not_use_up_the_check_for_a_backup() {
    for start in Start::ALL {
        restore_backup(start, 3_500);
    }
}

/// The restored node's first batch is durable at 5 s, and its first request is lost.
fn restore_backup(start: Start, start_ms: u64) {
    let mut disk = Disk::default();
    let mut peer = peer();
    let (mut first, ids) = begun_as(start, &mut disk, &["n2"]);
    ask(&mut first, at(1), r#""type":"add","delta":10"#);
    sync(&mut first, &mut disk, at(1));
    let backup = disk.clone();

    ask(&mut first, at(2), r#""type":"add","delta":3"#);
    ask(&mut first, at(2), r#""type":"broadcast","message":1"#);
    sync(&mut first, &mut disk, at(2));
    for ms in 3..3_000 {
        talk_once(&mut first, &mut peer, ms);
    }
    assert_eq!(peer.store().counter.value(), 13);
    assert_eq!(peer.store().set.len(), 1);

    let mut disk = backup;
    let mut restored = node(&disk, 900, &ids, at(start_ms));
    sync(&mut restored, &mut disk, at(5_000));
    assert!(drain_output(&mut restored, at(5_000))[0].contains("init_ok"));

    let refused = ask(&mut restored, at(5_001), r#""type":"add","delta":5"#);
    assert!(refused.is_empty(), "the write should wait for a peer: {refused:?}");
    assert_eq!(write(&mut restored, &mut disk, at(5_002)), None);
    for ms in 5_002..8_000 {
        talk_once(&mut restored, &mut peer, ms);
        sync(&mut restored, &mut disk, at(ms));
    }

    let member = restored.member().unwrap();
    assert_eq!(member.incarnation(), 901);
    assert_eq!(member.store().counter.value(), 13);
    assert_eq!(member.store().set.len(), 1);

    ask(&mut restored, at(8_000), r#""type":"add","delta":5"#);
    for ms in 8_000..12_000 {
        sync(&mut restored, &mut disk, at(ms));
        talk_once(&mut restored, &mut peer, ms);
    }

    assert_eq!(peer.store().counter.value(), 18);
    assert_eq!(restored.member().unwrap().store().counter.value(), 18);
    assert!(restored.is_settled());
    assert!(peer.is_settled());
}

/// The acknowledged changes, which the node must still have after any crash.
#[derive(Debug, Default)]
struct Acknowledged {
    values: BTreeSet<u64>,
    sum: i128,
    keys: BTreeMap<u64, Possible>,
    /// The unanswered requests, by id. After a crash, each of them may have been applied.
    open: Vec<(u64, Op)>,
}

/// The values that a key may have after a crash.
#[derive(Debug, Default)]
struct Possible {
    /// The last acknowledged or recovered value.
    last: Option<u64>,
    /// The values that may have overwritten it since.
    newer: BTreeSet<u64>,
}

#[derive(Clone, Copy, Debug)]
enum Op {
    Value(u64),
    Add(i64),
    Write { key: u64, value: u64 },
}

impl Acknowledged {
    /// Records the outcome of each request that these lines answer.
    fn receive(&mut self, lines: &[String]) {
        for line in lines {
            let Some(id) = line.split("in_reply_to\": ").nth(1).and_then(|rest| rest.split(',').next()) else {
                continue;
            };
            let id: u64 = id.parse().unwrap();
            let Some(at) = self.open.iter().position(|(open, _)| *open == id) else { continue };
            let (_, op) = self.open.remove(at);

            if line.contains("error") {
                assert!(line.contains(r#""code": 11"#), "a failed change should return a definite error: {line}");
                continue;
            }
            match op {
                Op::Value(value) => _ = self.values.insert(value),
                Op::Add(delta) => self.sum += i128::from(delta),
                Op::Write { key, value } => {
                    let newer = self.open_writes_after(id, key);
                    self.keys.insert(key, Possible { last: Some(value), newer });
                }
            }
        }
    }

    /// The values of the unanswered writes to `key` that were requested after request `id`.
    fn open_writes_after(&self, id: u64, key: u64) -> BTreeSet<u64> {
        let later = self.open.iter().filter(|(other, _)| *other > id);
        later
            .filter_map(|(_, op)| match *op {
                Op::Write { key: other, value } if other == key => Some(value),
                _ => None,
            })
            .collect()
    }

    /// Checks a node that has just recovered. Its state determines the outcome of unanswered requests.
    fn check(&mut self, node: &Node<Heap>, seed: u64) {
        let store = node.member().unwrap().store();
        for value in &self.values {
            assert!(store.set.contains(Value::Int(*value as i64)), "seed {seed}: {value} is lost");
        }

        let open: Vec<i128> = self
            .open
            .iter()
            .filter_map(|(_, op)| if let Op::Add(d) = op { Some(i128::from(*d)) } else { None })
            .collect();
        // Changes become durable in order, so a prefix of the unanswered ones was applied.
        let possible: Vec<i128> = (0..=open.len()).map(|made| self.sum + open[..made].iter().sum::<i128>()).collect();
        assert!(
            possible.contains(&store.counter.value()),
            "seed {seed}: {} is none of {possible:?}",
            store.counter.value()
        );
        self.sum = store.counter.value();

        for (_, op) in &self.open {
            if let Op::Write { key, value } = *op {
                self.keys.entry(key).or_default().newer.insert(value);
            }
        }
        self.open.clear();

        for (key, Possible { last, newer }) in &mut self.keys {
            let found = match store.map.get(Value::Int(*key as i64)) {
                Some((Value::Int(value), _)) => Some(value as u64),
                Some((other, _)) => panic!("seed {seed}: key {key}: {other:?} was never written"),
                None => None,
            };
            let is_newer = found.is_some_and(|value| newer.contains(&value));
            assert!(found == *last || is_newer, "seed {seed}: key {key}: {found:?}");

            *last = found;
            newer.clear();
        }
    }
}

/// A node that repeatedly loses power, with its client, its disk and a peer.
struct Crashes {
    seed: u64,
    rng: Rng,
    ms: u64,
    /// The id of the last request.
    id: u64,
    acknowledged: Acknowledged,
    disk: Disk,
    /// The batch being written.
    in_flight: Option<(Batch, Vec<u8>)>,
    peer: Member<Heap>,
    /// The change behind each of the node's dots that the peer has seen.
    dots: BTreeMap<(u64, u64), String>,
    /// How often the node received an incarnation that may be higher than its own.
    shown: usize,
}

impl Crashes {
    fn new(seed: u64) -> Self {
        Self {
            seed,
            rng: Rng::new(seed),
            ms: 1,
            id: 1,
            acknowledged: Acknowledged::default(),
            disk: Disk::default(),
            in_flight: None,
            peer: peer(),
            dots: BTreeMap::new(),
            shown: 0,
        }
    }

    fn recover(&mut self, incarnation: u64) -> Node<Heap> {
        let node = node(&self.disk, incarnation, r#"["n1","n2"]"#, at(self.ms));
        self.acknowledged.check(&node, self.seed);
        node
    }

    /// Makes a change through a client request or on the peer.
    fn change(&mut self, node: &mut Node<Heap>) {
        self.id += 1;
        let id = self.id;
        let (op, body) = match self.rng.below(4) {
            0 => (Op::Value(id), format!(r#""type":"broadcast","message":{id}"#)),
            1 => {
                let delta = self.rng.below(9) as i64 - 4;
                (Op::Add(delta), format!(r#""type":"add","delta":{delta}"#))
            }
            2 => {
                let key = self.rng.below(5);
                (Op::Write { key, value: id }, format!(r#""type":"write","key":{key},"value":{id}"#))
            }
            _ => {
                let _ = self.peer.update(at(self.ms), Change::Broadcast(Value::Int(1_000_000 + id as i64)));
                return;
            }
        };

        self.acknowledged.open.push((id, op));
        let line = format!(r#"{{"src":"c1","dest":"n1","body":{{{body},"msg_id":{id}}}}}"#);
        node.handle_line(at(self.ms), line.as_bytes()).unwrap();
    }

    /// Rejects or commits the batch in flight, or polls the next batch.
    fn write(&mut self, node: &mut Node<Heap>) {
        match self.in_flight.take() {
            Some((batch, _)) if self.rng.chance(100) => node.handle_disk_full(at(self.ms), batch.number),
            Some((batch, bytes)) if self.rng.chance(500) => {
                self.disk.keep(batch, bytes);
                node.handle_persisted(at(self.ms), batch.number);
            }
            Some(waits) => self.in_flight = Some(waits),
            None => self.poll(node),
        }

        if self.rng.chance(10) {
            node.member_mut().unwrap().compact_log();
        }
        if self.rng.chance(300) {
            // The driver polls for a batch again before it polls for lines.
            node.handle_timeout(at(self.ms));
            self.poll(node);
        }
    }

    fn poll(&mut self, node: &mut Node<Heap>) {
        if self.in_flight.is_none() {
            let mut bytes = Vec::new();
            self.in_flight = node.poll_persist(at(self.ms), &mut bytes).unwrap().map(|batch| (batch, bytes));
        }
    }

    /// Delivers the node's output to the client and the peer. The peer may report a higher incarnation.
    fn talk(&mut self, node: &mut Node<Heap>) {
        let mut lines = drain_output(node, at(self.ms));

        if self.rng.chance(8) {
            self.shown += 1;
            let incarnation = node.member().unwrap().incarnation() + self.rng.below(3);
            shows(node, at(self.ms), "n2", incarnation, 1);
            lines.extend(drain_output(node, at(self.ms)));
        }

        self.acknowledged.receive(&lines);
        for line in &lines {
            let _ = self.peer.handle_line(at(self.ms), line.trim_end().as_bytes());
        }
        self.check_dots();

        if self.rng.chance(700) {
            talk_once(node, &mut self.peer, self.ms);
        }
    }

    /// Checks that no dot seen by the peer identifies two changes.
    fn check_dots(&mut self) {
        let causality = &self.peer.replica().causality;
        for (row, _) in causality.rows.iter().filter(|(row, _)| causality.name(*row).0 == "n1") {
            let mut cursor = self.peer.store().seek(row, 0);
            while let Some((seq, entry)) = self.peer.store().next(&mut cursor, causality) {
                let entry = format!("{entry:?}");
                let seen = self.dots.entry((causality.name(row).1, seq)).or_insert_with(|| entry.clone());
                assert_eq!(*seen, entry, "seed {}", self.seed);
            }
        }
    }

    /// Simulates a power failure, which the batch in flight may or may not survive.
    fn cut_power(&mut self) {
        let in_flight = self.in_flight.take();
        if let Some((batch, bytes)) = in_flight
            && self.rng.chance(500)
        {
            self.disk.keep(batch, bytes);
        }
    }
}

#[test]
fn a_crash_at_any_step_loses_no_acknowledged_write() {
    for_seeds(60, |seed| {
        let mut run = Crashes::new(seed);
        for restart in 0..12 {
            let mut node = run.recover(10 + restart);
            drain_output(&mut node, at(run.ms));
            for _ in 0..run.rng.below(120) {
                run.ms += run.rng.below(40);
                run.change(&mut node);
                run.write(&mut node);
                run.talk(&mut node);
            }
            run.cut_power();
        }

        let last = run.recover(99);
        let causality = &last.member().unwrap().replica().causality;
        let epochs = causality.rows.iter().filter(|(row, _)| causality.name(*row).0 == "n1").count();
        assert!(epochs <= 1 + run.shown, "seed {seed}: a crash must not start an epoch, but there are {epochs}");
    });
}
