//! What [`Options::tailored_lines`] sends to each kind of peer.

use std::collections::BTreeSet;

use rumormill_core::{Change, Config, Node, Options, Strategy, Value};
use serde_json::json;

use crate::support::one::{One, Sent, config, view};
use crate::support::{CALM, HOSTILE, Sim, abuse, for_seeds, limits, sample, server_options};

const INCARNATIONS: [(&str, u64); 3] = [("n1", 7), ("n2", 8), ("n3", 9)];

fn tailored(config: Config) -> Options {
    let mut options = server_options(config);
    options.tailored_lines = true;
    options
}

fn node() -> One {
    let node = Node::with_options(tailored(config(7, Strategy::Rumor))).unwrap();
    let mut one = One::with_node(node, &[]);
    one.join("n1", &["n1", "n2", "n3"]);
    one
}

/// `n1` with a value of `n3`, after both peers have reported the whole view. Only `n2` has offered ranks.
fn node_with_view() -> One {
    let mut one = node();
    let agree = view(&INCARNATIONS);
    one.receive("n3", &format!(r#""inc":9,"agree":"{agree}","lives":{{"n2":8}},"data":[["n3@9",0,42]]"#));
    one.receive("n2", &format!(r#""inc":8,"agree":"{agree}","ranks":true"#));
    one
}

/// Asks for the node's digest, and returns the answer.
fn answer_to(one: &mut One, peer: &str, fields: &str) -> Sent {
    one.receive(peer, &format!(r#"{fields},"agree":"{}","want":1"#, view(&INCARNATIONS)));
    one.sent_to(peer).pop().unwrap()
}

fn broadcast(one: &mut One, value: i64) {
    one.update(Change::Broadcast(Value::Int(value)));
}

fn values_sent_to(one: &One, peer: &str) -> BTreeSet<i64> {
    one.sent_to(peer).iter().filter_map(|sent| sent.body["value"].as_i64()).collect()
}

#[test]
fn a_peer_that_has_offered_ranks_gets_them_after_one_legend() {
    let mut one = node_with_view();

    let legend = answer_to(&mut one, "n2", r#""inc":8"#).body;
    let ranked = answer_to(&mut one, "n2", r#""inc":true"#).body;

    assert_eq!(legend["lives"], json!({"n1": 7, "n2": 8, "n3": 9}));
    assert_eq!((&legend["inc"], &legend["digest"]), (&json!(7), &json!({"n3@9": 1})));
    assert_eq!((&ranked["inc"], &ranked["digest"]), (&json!(true), &json!({"@2": 1})));
    assert_eq!(ranked["data"], json!([[2, 0, 42]]));
}

#[test]
fn a_peer_without_that_offer_gets_names() {
    let mut one = node_with_view();
    answer_to(&mut one, "n2", r#""inc":8"#);

    let answer = answer_to(&mut one, "n3", r#""inc":9"#).body;

    assert_eq!((&answer["inc"], &answer["digest"]), (&json!(7), &json!({"n3@9": 1})));
    assert_eq!(answer["ranks"], true);
}

#[test]
fn an_offer_ends_with_its_incarnation() {
    let mut one = node_with_view();
    let agree = view(&[("n1", 7), ("n2", 10), ("n3", 9)]);

    for _ in 0..3 {
        one.receive("n2", &format!(r#""inc":10,"agree":"{agree}","want":1"#));
    }

    assert_eq!(one.sent_to("n2").pop().unwrap().body["inc"], 7);
}

#[test]
fn ranks_are_read_only_in_a_known_view() {
    let mut one = node_with_view();
    let data = r#""data":[[2,1,43],["n2@8",0,44]]"#;

    one.receive("n2", &format!(r#""inc":true,"agree":"00000000000000aa",{data}"#));
    assert_eq!((one.frontier("n3", 9), one.frontier("n2", 8)), (1, 1), "only the sender's own row has its name");

    one.receive("n2", &format!(r#""inc":true,"agree":"{}",{data}"#, view(&INCARNATIONS)));
    assert_eq!(one.frontier("n3", 9), 2);
}

#[test]
fn ranks_shorten_the_lines_and_change_nothing_else() {
    const NODES: usize = 10;

    for_seeds(sample(2), |seed| {
        let [named, ranked] = [false, true].map(|is_tailored| {
            let mut options = server_options(Config::default());
            options.limits = Some(limits(NODES));
            options.tailored_lines = is_tailored;
            let mut sim = Sim::with_options(NODES, seed, CALM, options);
            sim.fall_silent(60_000);
            sim.keep_log();

            for value in 0..400 {
                sim.broadcast(value % NODES, value);
                sim.run_for_ms(20);
            }
            sim.fall_silent(60_000);
            sim.assert_equal_states();
            (sim.log().len(), sim.log().iter().map(|sent| sent.bytes).sum::<usize>())
        });

        assert_eq!(ranked.0, named.0, "the number of messages");
        assert!(ranked.1 < named.1 * 9 / 10, "{} bytes against {}", ranked.1, named.1);
    });
}

#[test]
fn nodes_with_and_without_ranks_converge_despite_faults_and_restarts() {
    const NODES: usize = 6;

    for_seeds(sample(6), |seed| {
        let strategy = Strategy::ALL[seed as usize % 2];
        let mut options = tailored(Config { strategy, ..Config::default() });
        options.limits = Some(limits(NODES));
        let mut sim = Sim::with_options(NODES, seed, HOSTILE, options);

        for restart in 1..=4 {
            abuse(&mut sim, 60, 100_000, |rng| rng.below(2));
            options.tailored_lines = sim.rng.chance(500);
            options.config.incarnation = 2_000_000 + restart;
            options.config.seed = sim.rng.next();
            let at = sim.rng.below(NODES as u64) as usize;
            sim.start_with(at, options);
        }
        sim.heal();
        *sim.links_mut() = CALM;
        sim.fall_silent(120_000);

        sim.assert_equal_states();
    });
}

#[test]
fn every_gossip_to_an_unknown_peer_has_a_value() {
    let mut one = node();

    // The node sends digests before it has any value, then a batch, and then digests again.
    one.run_for_ms(2_000);
    assert!(!one.sent.is_empty());
    for value in 0..10 {
        broadcast(&mut one, value);
    }
    one.run_for_ms(20_000);

    for Sent { body, .. } in &one.sent {
        let has_value = body["value"].as_i64().is_some_and(|value| (0..10).contains(&value));
        let has_empty_counter = body["p_counters"] == json!({}) && body["n_counters"] == json!({});
        assert!(if body["type"] == "gossip" { has_value } else { has_empty_counter }, "{body}");
    }
}

#[test]
fn a_peer_that_sends_bare_values_gets_all_values_and_then_few_messages() {
    let mut one = node();
    for value in 0..50 {
        broadcast(&mut one, value);
    }

    one.receive("n2", r#""value":50"#);
    for value in 51..100 {
        broadcast(&mut one, value);
    }
    one.run_for_ms(60_000);

    assert_eq!(values_sent_to(&one, "n2"), (0..100).collect());
    assert!(one.sent_to("n2").iter().all(|sent| sent.body["value"].is_i64()));

    // Probes are at most 30 s apart, less a quarter for their jitter, and two peers share them.
    one.run_for_ms(120_000);
    let before = one.sent_to("n2").len();
    one.run_for_ms(600_000);
    assert!(one.sent_to("n2").len() - before <= 600 * 4 / (30 * 3));
}

#[test]
fn a_bare_value_is_not_sent_back() {
    let mut one = node();

    for value in 0..5 {
        one.receive("n2", &format!(r#""value":{value}"#));
    }

    assert_eq!(values_sent_to(&one, "n2"), BTreeSet::new());
}

#[test]
fn a_peer_gets_no_more_bare_values_once_it_states_an_incarnation() {
    let mut one = node();
    one.receive("n2", r#""value":0"#);

    one.receive("n2", r#""inc":8"#);
    broadcast(&mut one, 1);
    one.run_for_ms(1_000);

    let sent = one.sent_to("n2");
    assert!(!sent.is_empty() && sent.iter().all(|sent| sent.body["inc"] == 7));
}
