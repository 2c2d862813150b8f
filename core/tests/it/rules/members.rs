//! Messages to nodes that are joining, that may have evicted this node, or that are no longer members.

use super::*;

/// Three members, each named by a membership entry.
fn named(strategy: Strategy) -> One {
    let mut one = joined(strategy, &["n1", "n2", "n3"]);
    one.ask(r#""type":"join","node_id":"n4""#);
    one.ask(r#""type":"remove","node_id":"n4""#);
    one
}

fn receive_all(one: &mut One, peer: &str) {
    let sum = one.sum();
    one.receive(peer, &format!(r#""inc":1,"sum":"{sum}","digest":{{"{peer}@1":1}},"data":[["{peer}@1",0,5]]"#));
}

#[test]
fn a_rejoined_member_is_notified_of_its_membership() {
    for strategy in Strategy::ALL {
        let mut one = named(strategy);
        receive_all(&mut one, "n2");
        one.run_for_ms(100);

        let before = one.sent_to("n2").len();
        one.ask(r#""type":"join","node_id":"n2""#);
        let sent = one.sent_to("n2").split_off(before);
        assert!(sent.iter().any(|sent| sent.data().contains(r#"["@","n2","#)), "{strategy:?}: {sent:?}");
    }
}

#[test]
fn a_responsive_member_gets_values_despite_messages_in_flight() {
    for strategy in Strategy::ALL {
        let mut one = named(strategy);
        receive_all(&mut one, "n2");
        receive_all(&mut one, "n3");

        let before = one.sent_to("n2").len();
        let values = 7_000..7_006;
        for value in values.clone() {
            one.update(Change::Broadcast(Value::Int(value)));
            one.run_for_ms(250);
        }

        let sent = one.sent_to("n2").split_off(before);
        for value in values {
            let has_value = |sent: &Sent| sent.data().contains(&format!(",{value}"));
            assert!(sent.iter().any(has_value), "{strategy:?}, {value}: {sent:?}");
        }

        // A membership notice would replace the values once two messages are unanswered.
        let is_only_notice = |sent: &Sent| !sent.data().is_empty() && !sent.data().contains(",700");
        assert!(sent.len() > 2 && !sent.iter().any(is_only_notice), "{strategy:?}: {sent:?}");
    }
}

#[test]
fn a_non_member_gets_a_notice_and_no_rows() {
    for strategy in Strategy::ALL {
        let mut one = named(strategy);
        receive_all(&mut one, "n2");
        receive_all(&mut one, "n3");
        one.ask(r#""type":"remove","node_id":"n3""#);
        one.run_for_ms(1_000);

        let before = one.sent_to("n3").len();
        let line = r#"{"src":"n3","dest":"n1","body":{"type":"gossip","inc":1,"digest":{"n3@1":1}}}"#;
        one.with(|node, now| assert_eq!(node.handle_line(now, line.as_bytes()), Err(Rejected::Stranger)));
        one.run_for_ms(1_000);

        let sent = one.sent_to("n3").split_off(before);
        assert!(
            !sent.is_empty() && sent.iter().all(|sent| sent.data().contains(r#"["@","n3","#)),
            "{strategy:?}: {sent:?}"
        );
        assert_eq!(keys(&sent, "digest"), BTreeSet::from(["n1@1".to_owned()]), "{strategy:?}");
    }
}
