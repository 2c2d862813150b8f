//! Typed client operations: `Member::execute` and its receipts.

use std::assert_matches;

use rumormill_core::storage::{Heap, Limits};
use rumormill_core::{Bound, Config, Member, Node, Operation, OperationErrorKind as Kind, ServiceApi as _, Value};

use crate::support::disk::{Disk, at, begun, sync};
use crate::support::{limits, reseeded};

const KEY: Value<'_> = Value::Text("key");

fn large_limits() -> Limits {
    Limits { keys: 100, text_bytes: 256, store_text_bytes: 20_000, staged_bytes: 4_096, ..limits(3) }
}

fn diskless(members: &[&str]) -> Member<Heap> {
    Member::join_with_limits(reseeded(Config::default()), large_limits(), "n1", members.iter().copied(), at(0)).unwrap()
}

fn member(node: &mut Node<Heap>) -> &mut Member<Heap> {
    node.member_mut().unwrap()
}

#[test]
fn deletions_see_writes_that_still_wait_for_the_disk() {
    let mut disk = Disk::default();
    let mut node = begun(large_limits(), &mut disk, r#"["n1"]"#);
    member(&mut node).execute(at(1), Operation::SetAdd { set: "removed", element: "stored" }).unwrap();
    sync(&mut node, &mut disk, at(1));

    for operation in [
        Operation::SetAdd { set: "removed", element: "stored" },
        Operation::SetRemove { set: "removed", element: "stored" },
        Operation::SetAdd { set: "removed", element: "staged" },
        Operation::SetRemove { set: "removed", element: "staged" },
        Operation::SetAdd { set: "cleared", element: "before" },
        Operation::SetDelete { set: "cleared" },
        Operation::SetAdd { set: "cleared", element: "after" },
        Operation::CounterAdd { name: "reset", delta: 5 },
        Operation::CounterDelete { name: "reset" },
        Operation::CounterAdd { name: "reset", delta: 2 },
    ] {
        member(&mut node).execute(at(2), operation).unwrap();
    }
    sync(&mut node, &mut disk, at(2));

    let member = member(&mut node);
    assert!(!member.set_contains("removed", "stored"));
    assert!(!member.set_contains("removed", "staged"));
    assert!(!member.set_contains("cleared", "before"));
    assert!(member.set_contains("cleared", "after"));
    assert_eq!(member.counter("reset"), Some(2));
}

#[test]
fn a_receipt_reports_durability_and_rollback() {
    let mut disk = Disk::default();
    let mut node = begun(large_limits(), &mut disk, r#"["n1"]"#);
    let put = |value| Operation::Put { key: KEY, value: Value::Int(value), ttl_ms: None };
    let first = member(&mut node).execute(at(1), put(1)).unwrap();
    assert_eq!(member(&mut node).is_committed(&first), Ok(false));
    sync(&mut node, &mut disk, at(1));
    assert_eq!(member(&mut node).is_committed(&first), Ok(true));

    let second = member(&mut node).execute(at(2), put(2)).unwrap();
    let batch = node.poll_persist(at(2), &mut Vec::new()).unwrap().unwrap();
    node.handle_disk_full(at(2), batch.number);
    let error = member(&mut node).is_committed(&second).unwrap_err();
    assert_matches!((error.kind(), error.code()), (Kind::Full(Bound::Disk(_)), 11), "{error}");

    assert_eq!(member(&mut node).read_key(at(3), KEY), Ok(Value::Int(1)));
    let no_op = member(&mut node).execute(at(3), Operation::SetRemove { set: "set", element: "absent" }).unwrap();
    assert_eq!(member(&mut node).is_committed(&no_op), Ok(true));
}

#[test]
fn clients_cannot_write_reserved_keys_with_or_without_a_ttl() {
    let mut member = diskless(&["n1"]);
    let key = Value::Text("\u{fdd0}cforged\u{fdd0}n1@0");
    let put = |ttl_ms| Operation::Put { key, value: Value::Int(1), ttl_ms };
    for operation in [put(None), put(Some(30)), Operation::Delete { key }] {
        assert_eq!(member.execute(at(1), operation).unwrap_err().kind(), Kind::Reserved);
    }
    assert_eq!(member.stats().lines, 3);
    assert_eq!(member.stats().errors_sent, 3);
}

#[test]
fn the_string_limit_covers_the_ttl_prefix() {
    let mut member = diskless(&["n1"]);
    member.limit_texts(100);
    let text = "x".repeat(100);
    let put = |bytes: usize, ttl_ms| Operation::Put { key: KEY, value: Value::Text(&text[..bytes]), ttl_ms };
    member.execute(at(1), put(100, None)).unwrap();
    member.execute(at(1), put(50, Some(30))).unwrap();
    assert_eq!(member.execute(at(1), put(100, Some(30))).unwrap_err().kind(), Kind::TooLong { max_bytes: 100 });
}

#[test]
fn a_leaving_node_reports_removal_rather_than_a_full_table() {
    let mut member = diskless(&["n1", "n2"]);
    member.execute_removal(at(1), "").unwrap();
    member.leave(at(1)).unwrap();
    let error = member.execute(at(2), Operation::Delete { key: KEY }).unwrap_err();
    assert_eq!(error.kind(), Kind::Removed);
    assert_eq!(error.code(), 11);
}
