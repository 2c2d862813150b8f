//! Recovers a node with the keyspace from a damaged log of either protocol.
//!
//! The log comes from a fixed history with TTLs, deletions, evictions and a counter reset, written while the peer is
//! down. Each input line is an edit of one batch, as in the `altered` target; a line `/` moves on to the next batch.
//!
//! An unchanged log must restore the node's state. Any other log may be rejected, but must not cause a panic, either
//! during recovery or when the node later talks to its peer.

use rumormill_core::storage::{Heap, Limits, Storage as _, Tiny};
use rumormill_core::{Config, Node, Operation, Options, Protocol, Value};
use rumormill_sim::{Cluster, Disk, Joined as _, Links, Machine, State};

use crate::edit::Edit;

const EDITS_MAX: usize = 64;
const LIMITS: Limits = Limits {
    keys: 16,
    text_bytes: 96,
    store_text_bytes: 2_048,
    staged_bytes: 4_096,
    held_replies: 4,
    changing_members: 1,
    ..Tiny::LIMITS
};

/// Checks one list of edits.
///
/// # Panics
/// If an invariant is violated.
pub fn check(script: &[u8]) {
    check_log_of(Protocol::PlainMap, script);
    check_log_of(Protocol::Keyspace, script);
}

fn check_log_of(protocol: Protocol, script: &[u8]) {
    let mut cluster = history(protocol);
    let mut original = Vec::new();
    cluster.with_disk(0, |disk| original.extend(disk.batches().map(|(number, bytes)| (number, bytes.to_vec()))));
    let log = edited(original.clone(), script);
    let before = shown(&cluster);

    cluster.set_disk(0, Disk::new(1_000, 1));
    let recovered = cluster.try_start(0, |seat| {
        let mut node = seat.node_with_options(options(Protocol::Keyspace));
        let mut batches = log.iter().map(|(number, bytes)| (*number, bytes.as_slice()));
        Machine::recover(&mut node, seat.now, &mut batches).map(|()| node)
    });

    if log == original {
        assert_eq!(recovered, Ok(()));
        assert_eq!(shown(&cluster), before);
    }
    if recovered.is_ok() {
        cluster.start(1, |seat| seat.node_with_options(options(Protocol::Keyspace)));
        cluster.run_for_ms(10_000);
        assert!(log != original || cluster.is_converged(), "{}", cluster.summary());
    }
}

/// The state of the first node, with the total of its counter in place of the entries. The keyspace hides the parts that
/// were reset, and the plain map does not.
fn shown(cluster: &Cluster<Node<Heap>>) -> (State, Option<i128>) {
    let member = cluster.node(0).joined();
    let mut state = State::of(member);
    state.map.retain(|key, _| !key.contains("hits"));
    (state, member.counter("hits"))
}

fn options(protocol: Protocol) -> Options {
    let mut options = Options::new(Config { durable: true, ..Config::default() });
    // As in the node and the service, whose logs these are.
    options.saves_before_sending = false;
    options.limits = Some(LIMITS);
    options.protocol = protocol;
    options
}

/// Returns a cluster whose first node has written the log, and whose second node is down.
fn history(protocol: Protocol) -> Cluster<Node<Heap>> {
    let mut cluster = Cluster::vacant(["n1", "n2"], Links::default(), 1);
    for at in 0..2 {
        cluster.set_disk(at, Disk::new(1_000, 1));
        cluster.start(at, |seat| seat.node_with_options(options(protocol)));
    }

    let put = |key, ttl_ms| Operation::Put { key: Value::Text(key), value: Value::Int(1), ttl_ms };
    let add = Operation::CounterAdd { name: "hits", delta: 3 };
    execute(&mut cluster, 1, &[put("of the peer", None), add]);
    execute(&mut cluster, 0, &[put("purged", Some(100)), put("deleted", None), add]);

    cluster.crash(1);
    let delete = Operation::Delete { key: Value::Text("deleted") };
    let reset = Operation::CounterDelete { name: "hits" };
    let element = Operation::SetAdd { set: "online", element: "ada" };
    execute(&mut cluster, 0, &[put("expires", Some(60_000)), delete, reset, element]);

    if protocol == Protocol::Keyspace {
        for names in [["a", "b", "c", "d", "e", "f", "g"], ["h", "i", "j", "k", "l", "m", "n"]] {
            // The peer is reachable in between, so it may store the expired values.
            cluster.start(1, |seat| seat.node_with_options(options(protocol)));
            cluster.run_for_ms(100);
            cluster.crash(1);
            execute(&mut cluster, 0, &names.map(|name| put(name, Some(100))));
        }
        assert!(cluster.node(0).joined().deletion_stats().holes > 0);
    }
    cluster
}

/// Runs operations at a node, and lets enough time pass for check-ins to complete.
fn execute(cluster: &mut Cluster<Node<Heap>>, at: usize, operations: &[Operation<'_>]) {
    for operation in operations {
        let done = cluster
            .with(at, |node, now| node.member_mut().expect("the node has joined").execute(now, *operation).is_ok());
        assert!(done, "{operation:?}");
    }
    cluster.run_for_ms(5_000);
}

fn edited(mut log: Vec<(u64, Vec<u8>)>, script: &[u8]) -> Vec<(u64, Vec<u8>)> {
    let mut at = 0;
    for line in script.split(|byte| *byte == b'\n').take(EDITS_MAX) {
        if line.starts_with(b"/") {
            at = (at + 1) % log.len();
        } else if let Some(edit) = Edit::of(line) {
            let batches: Vec<Vec<u8>> = log.iter().map(|(_, bytes)| bytes.clone()).collect();
            let (_, bytes) = &mut log[at];
            *bytes = edit.apply(bytes.clone(), &batches).unwrap_or_default();
        }
    }
    log
}
