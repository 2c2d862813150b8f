//! A node that has restarted without its data acknowledges no removal that it could not carry out.

use rumormill_core::Protocol;
use serde_json::{Value as Json, json};

use super::*;

const RESTARTED: usize = 0;
const TEMPORARILY_UNAVAILABLE: u8 = 11;

impl Nodes {
    fn request(&mut self, at: usize, mut body: Json) -> Json {
        body["msg_id"] = 2.into();
        let line = json!({"src": "c0", "dest": self.ids()[at], "body": body}).to_string();
        let reply = self.deliver(at, line.as_bytes()).unwrap().expect("the reply waits for no disk");
        serde_json::from_str::<Json>(&reply).unwrap()["body"].take()
    }
}

fn removals() -> [Json; 3] {
    [
        json!({"type": "set_remove", "set": "revoked", "element": "e"}),
        json!({"type": "set_delete", "set": "old"}),
        json!({"type": "counter_delete", "counter": "hits"}),
    ]
}

/// Three diskless nodes with data for each of the removals.
fn filled(protocol: Protocol) -> Nodes {
    let mut nodes = Nodes::new(3, Storage::Memory);
    nodes.options.protocol = protocol;
    (0..3).for_each(|at| nodes.restart(at));

    nodes.execute(1, Operation::SetAdd { set: "revoked", element: "e" });
    nodes.execute(1, Operation::SetAdd { set: "old", element: "e" });
    nodes.execute(1, Operation::CounterAdd { name: "hits", delta: 5 });
    nodes.converge(10_000);
    nodes
}

#[test]
fn a_removal_is_refused_until_it_takes_effect_even_if_a_member_stays_down() {
    for (protocol, is_member_down) in
        [Protocol::PlainMap, Protocol::Keyspace].map(|it| [(it, false), (it, true)]).concat()
    {
        let mut nodes = filled(protocol);
        if is_member_down {
            nodes.crash(2);
        }

        nodes.restart(RESTARTED);
        for removal in removals() {
            assert_eq!(nodes.request(RESTARTED, removal)["code"], TEMPORARILY_UNAVAILABLE);
        }
        nodes.run_for_ms(if is_member_down { 2_000 } else { 1_000 });
        for removal in removals() {
            assert_ne!(nodes.request(RESTARTED, removal)["type"], "error", "{protocol:?}");
        }

        nodes.run_for_ms(10_000);
        for member in nodes.members() {
            assert!(!member.set_contains("revoked", "e") && !member.set_contains("old", "e"));
            assert_eq!(member.counter("hits"), None);
        }
    }
}

#[test]
fn retries_of_a_refused_removal_send_no_further_messages() {
    let messages_in_2_s = |retry_ms: u64| {
        let mut nodes = filled(Protocol::PlainMap);
        nodes.partition(&[RESTARTED]);
        nodes.restart(RESTARTED);
        let [removal, ..] = removals();

        for _ in 0..2_000 / retry_ms {
            assert_eq!(nodes.request(RESTARTED, removal.clone())["code"], TEMPORARILY_UNAVAILABLE);
            nodes.run_for_ms(retry_ms);
        }
        nodes.members().next().unwrap().stats().gossip_messages_sent
    };

    assert_eq!(messages_in_2_s(10), messages_in_2_s(500));
}

#[test]
fn a_peer_that_has_restarted_too_does_not_end_the_refusal() {
    let mut nodes = filled(Protocol::PlainMap);
    nodes.partition(&[2]);
    nodes.restart(RESTARTED);
    nodes.restart(1);

    for removal in removals() {
        assert_eq!(nodes.request(RESTARTED, removal)["code"], TEMPORARILY_UNAVAILABLE);
        nodes.run_for_ms(600);
    }
}

#[test]
fn the_requests_of_the_exercises_are_answered_immediately() {
    let mut nodes = filled(Protocol::PlainMap);
    nodes.restart(RESTARTED);

    assert_eq!(nodes.request(RESTARTED, json!({"type": "broadcast", "message": 1}))["type"], "broadcast_ok");
    assert_eq!(nodes.request(RESTARTED, json!({"type": "add", "delta": 1}))["type"], "add_ok");
    assert_eq!(nodes.request(RESTARTED, json!({"type": "write", "key": 1, "value": 1}))["type"], "write_ok");
}
