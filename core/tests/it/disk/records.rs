//! Compares the golden vectors of `docs/internals/storage.md` with the batches that a node writes, and tests recovery
//! from corrupt logs.

use rumormill_core::storage::Heap;
use rumormill_core::{Change, Config, Member, Node, Now, RecoveryError, Value};

const CONFIG: Config = Config {
    incarnation: 7,
    durable: true,
    workload: None,
    strategy: rumormill_core::Strategy::Rumor,
    fanout: 2,
    gossip_interval_ms: None,
    seed: 1,
    max_message_bytes: 1 << 20,
    max_clock_ahead_ms: 60_000,
    events: false,
};

/// Returns the next batch, and confirms it immediately.
fn batch(member: &mut Member<Heap>) -> Vec<u8> {
    let mut bytes = Vec::new();
    let batch = member.poll_persist(Now::monotonic_ms(0), &mut bytes).unwrap().unwrap();
    member.handle_persisted(Now::monotonic_ms(0), batch.number);
    bytes
}

/// The batches of the golden vectors, by their names.
fn written() -> Vec<(&'static str, Vec<u8>)> {
    let now = Now::monotonic_ms(0);
    let mut n1 = Member::<Heap>::join(CONFIG, "n1", ["n1", "n2", "n3"], now).unwrap();
    let begin = batch(&mut n1);
    assert!(n1.may_overwrite(now, &[]));

    n1.update(now, Change::Broadcast(Value::Int(42))).unwrap();
    n1.update(now, Change::Add(-2)).unwrap();
    n1.update(now, Change::Write { key: Value::Text("k"), value: Value::Text("new") }).unwrap();
    let changes = batch(&mut n1);

    let data = r#""digest":{"n2@3":3},"data":[["n2@3",0,[1],5,["p",6]]]"#;
    let line = format!(r#"{{"src":"n2","dest":"n1","body":{{"type":"gossip","inc":3,{data}}}}}"#);
    n1.handle_line(now, line.as_bytes()).unwrap();
    n1.update(now, Change::Add(1)).unwrap();
    vec![("begin", begin), ("changes", changes), ("state", batch(&mut n1))]
}

#[test]
fn batches_match_the_documentation() {
    let page = include_str!("../../../../docs/internals/storage.md");
    for (name, bytes) in written() {
        let hex: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let block = page.split("```golden ").skip(1).find_map(|block| block.strip_prefix(&format!("{name}\n")));
        let golden = block.and_then(|block| block.split("```").next()).unwrap_or("").split_whitespace();
        assert!(golden.eq(hex.iter().map(String::as_str)), "{name}: {}", hex.join(" "));
    }
}

/// Recovers from a log.
fn read(log: &[Vec<u8>]) -> Result<(), RecoveryError> {
    recovered(log).map(drop)
}

fn recovered(log: &[Vec<u8>]) -> Result<Node<Heap>, RecoveryError> {
    let mut node = Node::<Heap>::new(CONFIG).unwrap();
    let init =
        r#"{"src":"c0","dest":"n1","body":{"type":"init","msg_id":1,"node_id":"n1","node_ids":["n1","n2","n3"]}}"#;
    node.handle_line(Now::monotonic_ms(0), init.as_bytes()).unwrap();

    let mut recovery = node.recovery().unwrap();
    for (at, batch) in log.iter().enumerate() {
        recovery.read(at as u64 + 1, batch)?;
    }
    recovery.finish(Now::monotonic_ms(0))?;
    Ok(node)
}

#[test]
fn a_log_with_another_node_order_gets_a_new_checkpoint() {
    let begin = written().swap_remove(0).1;
    // The first record, of 15 bytes, names the cluster. A record of kind 8 lists further nodes.
    let (cluster, rest) = begin.split_at(15);
    let whole = [cluster, b"\x08\x02\x01a\x01c", rest].concat();

    // The first checkpoint omitted b.
    for (nodes, needs_checkpoint) in [(b"\x08\x03\x01a\x01c\x01b", false), (b"\x08\x03\x01a\x01b\x01c", true)] {
        let mut node = recovered(&[whole.clone(), [cluster, nodes].concat()]).unwrap();
        assert_eq!(batch(node.member_mut().unwrap()).starts_with(cluster), needs_checkpoint);
    }
}

#[test]
fn a_foreign_or_incompatible_log_is_rejected_with_a_reason() {
    let log: Vec<Vec<u8>> = written().into_iter().map(|(_, bytes)| bytes).collect();
    assert_eq!(read(&log), Ok(()));

    // Byte 1 is the version, byte 4 the digit of the node's own id, and bytes 11 and 14 those of n2 and n3.
    let changed = |bytes: &[(usize, u8)]| {
        let mut log = log.clone();
        for (at, byte) in bytes {
            log[0][*at] = *byte;
        }
        read(&log)
    };

    assert_eq!(changed(&[(1, 9)]), Err(RecoveryError::Version { found: 9 }));
    assert_eq!(changed(&[(4, b'2')]), Err(RecoveryError::OtherNode));

    // First n2 is the only member of the logged list that remains, and then none does.
    assert_eq!(changed(&[(14, b'4')]), Ok(()));
    assert_eq!(changed(&[(11, b'4'), (14, b'5')]), Err(RecoveryError::OtherMembers));
    assert_eq!(read(&log[1..]), Err(RecoveryError::Damaged), "a log without its first batch should be rejected");
}

#[test]
fn no_corrupted_byte_causes_a_panic() {
    let log: Vec<Vec<u8>> = written().into_iter().map(|(_, bytes)| bytes).collect();
    for (number, batch) in log.iter().enumerate() {
        for at in 0..batch.len() {
            for byte in [0, 1, 0x7f, 0x80, 0xfe, 0xff, batch[at] ^ 1] {
                let mut log = log.clone();
                log[number][at] = byte;
                // Either result is fine, because the store's checksum would have caught the corruption earlier.
                let _ = read(&log);
                log[number].truncate(at);
                let _ = read(&log);
            }
        }
    }
}
