//! Orders of events that are hard for a node with a disk.

use rumormill_core::storage::{Heap, Limits};
use rumormill_core::{Applied, Change, Config, Event, JoinError, Node, RecoveryError, Value};

use crate::support::Start;
use crate::support::disk::{
    DURABLE, Disk, WALL_US, ask, at, begun, begun_as, drain_output, limits, node, node_with, peer, receive, recovered,
    shows, sync, talk_once, talk_with_loss, write,
};
use crate::support::node_with_limits;
use crate::support::server_options;

/// Counts the lines that contain `what`.
fn count(lines: &[String], what: &str) -> usize {
    lines.iter().filter(|line| line.contains(what)).count()
}

#[test]
fn a_transaction_is_atomic_with_a_disk() {
    let mut disk = Disk::default();
    let mut node = begun(Limits { keys: 4, ..limits() }, &mut disk, r#"["n1"]"#);
    let keys = |node: &Node<Heap>| node.member().unwrap().store().map.len();

    // Two changes are staged and each may need a key, so only two of the next three fit.
    assert!(ask(&mut node, at(1), r#""type":"write","key":1,"value":1"#).is_empty());
    assert!(ask(&mut node, at(1), r#""type":"write","key":1,"value":2"#).is_empty());
    let three = r#""type":"txn","txn":[["w",2,2],["w",3,3],["w",4,4]]"#;
    let refused = ask(&mut node, at(1), three);
    assert!(refused.len() == 1 && refused[0].contains(r#""code": 11"#), "{refused:?}");

    sync(&mut node, &mut disk, at(2));
    assert_eq!(count(&drain_output(&mut node, at(2)), "write_ok"), 2);
    assert_eq!(keys(&node), 1, "no write of the rejected transaction should be applied");

    assert!(ask(&mut node, at(3), three).is_empty());
    sync(&mut node, &mut disk, at(3));
    assert_eq!(count(&drain_output(&mut node, at(3)), "txn_ok"), 1);
    assert_eq!(keys(&node), 4);
}

/// Returns the disk and the restarted process of a node that has written the value 7 under the key 1.
fn returned() -> (Disk, Node<Heap>) {
    let mut disk = Disk::default();
    let ids = r#"["n1","n2"]"#;
    let mut first = begun(limits(), &mut disk, ids);
    ask(&mut first, at(1), r#""type":"write","key":1,"value":7"#);
    sync(&mut first, &mut disk, at(1));
    let node = node(&disk, 900, ids, at(2_000));
    (disk, node)
}

#[test]
fn only_output_naming_the_incarnation_waits_for_its_sync() {
    let (mut disk, mut node) = returned();
    assert_eq!(count(&drain_output(&mut node, at(2_000)), "init_ok"), 1);

    let number = write(&mut node, &mut disk, at(2_000)).unwrap();
    assert!(ask(&mut node, at(2_001), r#""type":"generate""#).is_empty(), "a generated id should wait for the sync");
    let read = ask(&mut node, at(2_001), r#""type":"kv_read","key":1"#);
    assert!(read.len() == 1 && read[0].contains(r#""value": 7"#), "{read:?}");
    let unknown = ask(&mut node, at(2_001), r#""type":"foo""#);
    assert!(unknown.len() == 1 && unknown[0].contains("foo"), "{unknown:?}");

    node.handle_persisted(at(2_002), number);
    assert_eq!(count(&drain_output(&mut node, at(2_002)), "generate_ok"), 1);
}

#[test]
fn an_initially_full_disk_blocks_writes_but_not_reads() {
    let (_, mut node) = returned();
    let mut lines = drain_output(&mut node, at(2_000));

    for ms in 2_000..6_000 {
        if let Some(batch) = node.poll_persist(at(ms), &mut Vec::new()).unwrap() {
            node.handle_disk_full(at(ms), batch.number);
        }
        if ms % 1_000 == 500 {
            lines.extend(ask(&mut node, at(ms), r#""type":"kv_read","key":1"#));
            lines.extend(ask(&mut node, at(ms), r#""type":"add","delta":1"#));
        }
        node.handle_timeout(at(ms));
        lines.extend(drain_output(&mut node, at(ms)));
    }

    let counts = ["init_ok", "kv_read_ok", "disk is full", "add_ok"].map(|what| count(&lines, what));
    assert_eq!(counts, [1, 4, 4, 0], "{lines:?}");
}

fn varint(mut n: u64) -> Vec<u8> {
    let mut out = Vec::new();
    while n > 0x7f {
        out.push(n as u8 | 0x80);
        n >>= 7;
    }
    out.push(n as u8);
    out
}

/// Encodes a record like `journal/record.rs`: its kind, numbers and entries.
fn record(kind: u8, numbers: &[u64], rest: &[u8]) -> Vec<u8> {
    let numbers = numbers.iter().flat_map(|n| varint(*n));
    [kind].into_iter().chain(numbers).chain(rest.iter().copied()).collect()
}

/// Recovers from a log that ends with these records. If the node accepts the log, runs the node for a while.
fn live_on(records: &[u8]) {
    let mut disk = Disk::default();
    drop(begun(limits(), &mut disk, r#"["n1","n2","n3"]"#));
    let next = disk.0.keys().last().unwrap() + 1;
    disk.0.insert(next, records.to_vec());

    let mut node = node_with_limits::<Heap>(Config { incarnation: 9, ..DURABLE }, limits()).unwrap();
    let mut recovery = node.recover("n1", ["n1", "n2", "n3"]).unwrap();
    let read = disk.0.iter().try_for_each(|(number, batch)| recovery.read(*number, batch));
    let outcome = read.and_then(|()| recovery.finish(at(1)));
    if outcome.is_err() {
        return;
    }

    for ms in [1, 300, 1_500, 3_000] {
        sync(&mut node, &mut disk, at(ms));
        let write = Change::Write { key: Value::Int(1), value: Value::Int(3) };
        for change in [Change::Add(1), Change::Add(-1), Change::Broadcast(Value::Int(ms as i64)), write] {
            // The change may be rejected.
            let _ = node.member_mut().unwrap().update(at(ms), change);
        }
        receive(&mut node, at(ms), "n2", ms, "1");
        sync(&mut node, &mut disk, at(ms));
        node.handle_timeout(at(ms));
        drain_output(&mut node, at(ms));
    }
}

#[test]
fn arbitrary_numbers_in_a_log_cause_no_panic() {
    const INCARNATION: u8 = 2;
    const CHANGES: u8 = 3;
    const STATE: u8 = 4;
    const COVERED: u8 = 5;
    const WHOLE: u8 = 6;
    let max = u64::MAX;
    let entry = [0, 0x40, 2, 0xff];
    let skip = [&[0xfe][..], &varint(max - 9), &entry].concat();

    let rows = |count: u64| (0..count).flat_map(|epoch| record(COVERED, &[0, 100 + epoch, 1], &[])).collect::<Vec<_>>();
    let logs = [
        ("changes from 0 without an entry", record(CHANGES, &[0, 5, 0], &[0xff])),
        ("changes from 0", record(CHANGES, &[0, 5, 0], &entry)),
        ("the largest incarnation", record(INCARNATION, &[max, 5, 0, 0], &[])),
        ("the largest epoch", record(INCARNATION, &[7, max, 0, 0], &[])),
        ("the largest stamps", record(INCARNATION, &[7, 5, max, max], &[])),
        ("the largest frontier", record(COVERED, &[0, 5, max], &[])),
        ("two of them", [record(COVERED, &[0, 5, max], &[]), record(COVERED, &[1, 5, max], &[])].concat()),
        ("the largest frontier of a peer", record(COVERED, &[1, 7, max], &[])),
        ("a frontier below the largest", record(COVERED, &[0, 5, max - 2], &[])),
        ("a checkpoint of the most bytes", record(WHOLE, &[1, max], &[])),
        ("a checkpoint of a third of them", record(WHOLE, &[1, max / 3], &[])),
        ("a checkpoint from batch 0", record(WHOLE, &[0, 5], &[])),
        ("state at the end of all dots", record(STATE, &[0, 5, max - 1], &entry)),
        ("a skip to the end of all dots", record(STATE, &[1, 7, 3], &skip)),
        ("more rows than fit", [rows(70), record(INCARNATION, &[7, 99, 0, 0], &[])].concat()),
    ];

    let mut failed = Vec::new();
    for (what, log) in logs {
        let outcome = std::panic::catch_unwind(|| live_on(&log));
        if outcome.is_err() {
            failed.push(what);
        }
    }
    assert!(failed.is_empty(), "{failed:#?}");
}

#[test]
fn the_log_of_a_nearly_full_store_is_readable() {
    let limits = Limits { text_bytes: 90, store_text_bytes: 200, ..limits() };
    let ids = r#"["n1","n2","n3"]"#;
    let mut disk = Disk::default();
    let mut node = begun(limits, &mut disk, ids);

    let mut write = |ms, from, seq, key, len, age| {
        let entry = format!(r#"["w",{key},"{}",{}]"#, "x".repeat(len), WALL_US + age);
        receive(&mut node, at(ms), from, seq, &entry);
        sync(&mut node, &mut disk, at(ms + 300));
    };

    write(1, "n2", 0, 1, 80, 0);
    write(1, "n3", 0, 2, 80, 0);
    write(1, "n2", 1, 3, 5, 1);

    // Key 2 shrinks, which makes space for a long value of key 3. The log has the row of `n2` first.
    receive(&mut node, at(400), "n3", 1, &format!(r#"["w",2,"xxxxx",{}]"#, WALL_US + 2));
    receive(&mut node, at(400), "n2", 2, &format!(r#"["w",3,"{}",{}]"#, "x".repeat(80), WALL_US + 3));
    sync(&mut node, &mut disk, at(700));

    let back = node_with(limits, &disk, 9, ids, at(800));
    let lengths = [1, 2, 3].map(|key| match back.member().unwrap().store().map.get(Value::Int(key)) {
        Some((Value::Text(text), _)) => text.len(),
        _ => 0,
    });
    assert_eq!(lengths, [80, 5, 80]);
}

#[test]
fn a_node_without_a_free_row_recovers_acknowledged_writes() {
    let limits = Limits { rows: 4, nodes: 2, known_peers: 2, ..limits() };
    let ids = r#"["n1","n2"]"#;
    let mut disk = Disk::default();
    let mut node = begun(limits, &mut disk, ids);
    receive(&mut node, at(1), "n2", 0, "1");

    let mut ms = 10;
    let mut made = 0;
    let mut refused = 0;
    for _ in 0..6 {
        let mut lines = ask(&mut node, at(ms), r#""type":"add","delta":1"#);
        sync(&mut node, &mut disk, at(ms));
        lines.extend(drain_output(&mut node, at(ms)));
        made += count(&lines, "add_ok");
        refused += count(&lines, "version vector full");

        // A higher incarnation of its own name makes the node start another epoch, which needs a row.
        let larger = node.member().unwrap().incarnation() + 10;
        shows(&mut node, at(ms), "n2", larger, 1);
        ms += 40_000;
        node.handle_timeout(at(ms));
        sync(&mut node, &mut disk, at(ms));
    }

    assert!(made >= 3 && refused > 0, "{made} made, {refused} refused");
    let back = node_with(limits, &disk, 900, ids, at(ms + 1));
    assert_eq!(back.member().unwrap().store().counter.value(), made as i128);
}

#[test]
fn strings_above_a_lowered_limit_are_not_reported_as_damage() {
    let mut disk = Disk::default();
    let mut node = begun(limits(), &mut disk, r#"["n1"]"#);
    ask(&mut node, at(1), r#""type":"broadcast","message":"0123456789""#);
    sync(&mut node, &mut disk, at(1));

    let shorter = Limits { text_bytes: 8, ..limits() };
    let mut again = node_with_limits::<Heap>(Config { incarnation: 9, ..DURABLE }, shorter).unwrap();
    let mut recovery = again.recover("n1", ["n1"]).unwrap();
    let read = disk.0.iter().try_for_each(|(number, batch)| recovery.read(*number, batch));
    assert_eq!(read, Err(RecoveryError::TooLong));
}

/// Makes a change every 100 ms, on a disk of `capacity` bytes. Returns the number of accepted changes.
fn fill(node: &mut Node<Heap>, disk: &mut Disk, capacity: usize, ms: &mut u64) -> usize {
    let before = node.member().unwrap().store().set.len();
    for _ in 0..3_000 {
        *ms += 100;
        // The change is rejected while the disk is full.
        let _ = node.member_mut().unwrap().update(at(*ms), Change::Broadcast(Value::Int(*ms as i64)));
        let mut bytes = Vec::new();
        while let Some(batch) = node.poll_persist(at(*ms), &mut bytes).unwrap() {
            if disk.size() + bytes.len() > capacity {
                node.handle_disk_full(at(*ms), batch.number);
            } else {
                disk.keep(batch, bytes.clone());
                node.handle_persisted(at(*ms), batch.number);
            }
            bytes.clear();
        }
    }
    node.member().unwrap().store().set.len() - before
}

#[test]
fn a_checkpoint_resumes_after_a_full_disk() {
    let mut disk = Disk::default();
    let mut ms = 0;
    let mut node = begun(Limits { staged_bytes: 400, ..limits() }, &mut disk, r#"["n1"]"#);
    let made = fill(&mut node, &mut disk, 12_000, &mut ms);
    assert!(made > 1_000);

    let first = *disk.0.keys().next().unwrap();
    // Space is freed gradually, never enough for the whole state at once.
    for _ in 0..16 {
        let capacity = disk.size() + 1_000;
        let made = fill(&mut node, &mut disk, capacity, &mut ms);
        if *disk.0.keys().next().unwrap() > first {
            assert!(made > 0, "writes should succeed once the old log is deleted");
            return;
        }
    }
    panic!("the checkpoint should complete once 16,000 bytes are freed");
}

#[test]
fn a_restored_backup_waits_for_the_most_advanced_peer() {
    for start in Start::ALL {
        let mut disk = Disk::default();
        let (mut first, ids) = begun_as(start, &mut disk, &["n2", "n3"]);
        ask(&mut first, at(1), r#""type":"broadcast","message":1"#);
        sync(&mut first, &mut disk, at(1));
        let saved = first.member().unwrap().latest_change();

        // After the backup there was another change, which only `n3` received.
        let mut node = node(&disk, 900, &ids, at(5_000));
        sync(&mut node, &mut disk, at(5_000));
        drain_output(&mut node, at(5_000));

        assert!(ask(&mut node, at(5_001), r#""type":"broadcast","message":3"#).is_empty());
        shows(&mut node, at(5_002), "n2", 5, saved);
        assert_eq!(write(&mut node, &mut disk, at(5_002)), None, "{start:?}: the change would reuse a dot");

        shows(&mut node, at(5_003), "n3", 5, saved + 1);
        node.handle_timeout(at(5_100));
        assert!(node.member().unwrap().incarnation() > 900);
        let refused = drain_output(&mut node, at(5_100));
        assert_eq!(count(&refused, "the write was not applied"), 1, "{refused:?}");
    }
}

#[test]
fn an_applied_write_is_never_reported_as_rejected() {
    for is_full in [false, true] {
        let mut disk = Disk::default();
        let mut node = begun(limits(), &mut disk, r#"["n1","n2"]"#);

        ask(&mut node, at(1), r#""type":"add","delta":1"#);
        let number = write(&mut node, &mut disk, at(1)).unwrap();
        ask(&mut node, at(2), r#""type":"add","delta":10"#);
        if !is_full {
            // The incarnation is bumped as soon as the batch is durable, and the second change is rolled back.
            shows(&mut node, at(3), "n2", 77, 1);
        }
        node.handle_persisted(at(50), number);
        if is_full {
            // The driver polls for the next batch before the reply to the first change.
            let batch = node.poll_persist(at(50), &mut Vec::new()).unwrap().unwrap();
            node.handle_disk_full(at(51), batch.number);
        }

        let lines = drain_output(&mut node, at(51));
        assert_eq!(node.member().unwrap().store().counter.value(), 1);
        assert_eq!(count(&lines, "add_ok"), 1, "full: {is_full}: {lines:?}");
        assert_eq!(count(&lines, r#""code": 11"#), 1, "full: {is_full}: {lines:?}");
    }
}

#[test]
fn an_incarnation_bump_succeeds_despite_constant_batches() {
    let mut disk = Disk::default();
    let mut node = begun(limits(), &mut disk, r#"["n1","n2"]"#);
    ask(&mut node, at(1), r#""type":"add","delta":1"#);
    let mut number = write(&mut node, &mut disk, at(1));
    shows(&mut node, at(2), "n2", 77, 1);

    for ms in 3..1_000 {
        // A batch takes 2 ms, and changes arrive constantly.
        ask(&mut node, at(ms), r#""type":"add","delta":1"#);
        if ms % 2 == 0 {
            node.handle_persisted(at(ms), number.unwrap());
            number = write(&mut node, &mut disk, at(ms));
        }
        drain_output(&mut node, at(ms));
    }

    assert!(node.member().unwrap().incarnation() > 77);
}

#[test]
fn entries_beyond_a_frontier_are_written_once() {
    let mut disk = Disk::default();
    let mut node = begun(Limits { keys: 1, ..limits() }, &mut disk, r#"["n1","n2"]"#);

    receive(&mut node, at(1), "n2", 0, &format!(r#"["w",1,1,{WALL_US}]"#));
    // The second key does not fit, so the frontier stays below it. The values after it are accepted.
    receive(&mut node, at(1), "n2", 1, &format!(r#"["w",2,1,{WALL_US}]"#));
    for seq in 2..500 {
        receive(&mut node, at(1), "n2", seq, &seq.to_string());
    }
    assert_eq!(node.member().unwrap().store().set.len(), 498);

    let mut batches = 0;
    while let Some(number) = write(&mut node, &mut disk, at(400)) {
        node.handle_persisted(at(400), number);
        batches += 1;
        assert!(batches < 20, "{} bytes of log", disk.size());
    }
}

#[test]
fn a_deletion_purged_before_it_is_durable_is_repeated() {
    let ids = r#"["n1","n2"]"#;
    let keys = |node: &Node<Heap>| node.member().unwrap().store().map.len();

    for crash_at in (0..700).step_by(20) {
        let mut disk = Disk::default();
        let mut peer = peer();
        let mut first = begun(limits(), &mut disk, ids);
        ask(&mut first, at(1), r#""type":"write","key":1,"value":7"#);
        for ms in 1..3_000 {
            sync(&mut first, &mut disk, at(ms));
            talk_once(&mut first, &mut peer, ms);
        }
        assert!(peer.store().map.len() == 1);
        assert!(peer.is_settled());

        peer.update(at(3_000), Change::Delete { key: Value::Int(1) }).unwrap();
        // The disk stalls while both nodes delete the key and purge its tombstone.
        for ms in 3_000..3_000 + crash_at {
            talk_once(&mut first, &mut peer, ms);
        }

        let mut node = node(&disk, 900, ids, at(4_000));
        assert_eq!(keys(&node), 1);
        for ms in 4_000..14_000 {
            talk_once(&mut node, &mut peer, ms);
            sync(&mut node, &mut disk, at(ms));
            assert_eq!(peer.store().map.len(), 0, "crash after {crash_at} ms: the key should stay deleted at the peer");
        }

        let again = self::node(&disk, 901, ids, at(15_000));
        assert_eq!(keys(&node), 0, "crash after {crash_at} ms: no key should be in memory");
        assert_eq!(keys(&again), 0, "crash after {crash_at} ms: no key should be on disk");
    }
}

#[test]
fn a_value_deleted_on_a_peer_is_also_deleted_on_disk() {
    let ids = r#"["n1","n2"]"#;
    let keys = |node: &Node<Heap>| node.member().unwrap().store().map.len();
    let mut disk = Disk::default();
    let mut peer = peer();
    let mut first = begun(limits(), &mut disk, ids);
    peer.update(at(1), Change::Write { key: Value::Int(1), value: Value::Int(7) }).unwrap();
    for ms in 1..3_000 {
        talk_once(&mut first, &mut peer, ms);
        sync(&mut first, &mut disk, at(ms));
    }

    // The disk stalls while both nodes delete the key and purge its tombstone.
    peer.update(at(3_000), Change::Delete { key: Value::Int(1) }).unwrap();
    for ms in 3_000..3_200 {
        talk_once(&mut first, &mut peer, ms);
    }

    let mut options = server_options(Config { incarnation: 900, events: true, ..DURABLE });
    options.limits = Some(limits());
    let mut node = recovered(Node::with_options(options).unwrap(), &disk, ids, at(4_000));
    node.member_mut().unwrap().report_all_deletions();
    assert_eq!(keys(&node), 1);
    for ms in 4_000..14_000 {
        // The peer never sees the value, so it cannot delete it again; it only reports that the dot has no entry.
        talk_with_loss(&mut node, &mut peer, ms, |line| line.contains("data"));
        sync(&mut node, &mut disk, at(ms));
    }

    let mut deletions = 0;
    while let Some(event) = node.poll_event() {
        if let Event::Changed { change: Applied::Deleted { key: Value::Int(1) }, .. } = event {
            deletions += 1;
        }
    }
    assert_eq!(deletions, 1, "the deletion should be reported once");
    assert_eq!(keys(&node), 0, "the deletion should reach memory");
    assert_eq!(keys(&self::node(&disk, 901, ids, at(15_000))), 0, "the deletion should reach the disk");
}

#[test]
fn the_first_write_after_a_restart_awaits_only_live_peers() {
    let ids = r#"["n1","n2","n3"]"#;
    let mut disk = Disk::default();
    let mut first = begun(limits(), &mut disk, ids);
    ask(&mut first, at(1), r#""type":"write","key":1,"value":7"#);
    sync(&mut first, &mut disk, at(1));

    // The round-trip time, and the time from the restart to the acknowledgement. n3 never answers.
    for (trip_ms, expected) in [(1, 251), (100, 400), (400, 1_000)] {
        let mut disk = disk.clone();
        let mut node = node(&disk, 900, ids, at(2_000));
        sync(&mut node, &mut disk, at(2_000));
        drain_output(&mut node, at(2_000));
        assert!(ask(&mut node, at(2_000), r#""type":"write","key":1,"value":8"#).is_empty());

        shows(&mut node, at(2_000 + trip_ms), "n2", 5, 1);
        let mut acknowledged = None;
        for ms in trip_ms..2_000 {
            sync(&mut node, &mut disk, at(2_000 + ms));
            let lines = drain_output(&mut node, at(2_000 + ms));
            if count(&lines, "write_ok") == 1 {
                acknowledged = Some(ms);
                break;
            }
        }
        assert_eq!(acknowledged, Some(expected), "{trip_ms} ms");
    }
}

#[test]
fn recovery_requires_a_durable_configuration() {
    let mut node = node_with_limits::<Heap>(Config { durable: false, ..DURABLE }, limits()).unwrap();
    assert_eq!(node.recover("n1", ["n1"]).err(), Some(JoinError::NotDurable));
    assert!(node.join("n1", ["n1"], at(0)).is_ok(), "the node should still be able to join");
}
