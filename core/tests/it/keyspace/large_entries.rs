//! Keys and values beyond `Limits::text_bytes`, which need `Options::large_entries` and the keyspace.

use rumormill_core::storage::{LARGE_ENTRY_BYTES, LARGE_TEXT_BYTES, Limits};
use rumormill_core::{
    Change, Operation, OperationErrorKind, Options, Protocol, ServiceApi as _, Strategy, UpdateError, Value,
};
use rumormill_sim::Links;

use super::{Form, LAN, Setup, Sim, min_message_bytes, options};

fn large(strategy: Strategy) -> Options {
    let mut options = options(strategy, 1_000);
    options.limits = options.limits.map(|limits| Limits { staged_bytes: 8 << 20, store_text_bytes: 8 << 20, ..limits });
    options.large_entries = true;
    options
}

fn write(sim: &mut Sim, at: usize, key: &str, value: &str) -> Result<(), UpdateError> {
    let change = Change::Write { key: Value::Text(key), value: Value::Text(value) };
    sim.with_member(at, |member, now| member.update(now, change).map(drop))
}

fn stores(sim: &Sim, at: usize, key: &str, value: &str) -> bool {
    sim.member(at).store().map.get(Value::Text(key)).is_some_and(|(stored, _)| stored == Value::Text(value))
}

#[test]
#[ignore = "slow; the gate runs it"]
fn the_largest_entry_arrives_despite_tiny_messages_and_loss() {
    // The escape makes the JSON form use the scratch buffers.
    let longest = "x".repeat(LARGE_TEXT_BYTES - 2) + "\n";
    for (strategy, form) in [(Strategy::Relay, Form::Compact), (Strategy::Rumor, Form::Json)] {
        let mut options = large(strategy);
        let message_bytes = min_message_bytes(&options) + 16;
        options.config.max_message_bytes = message_bytes;
        let mut sim = Sim::start(Setup { nodes: vec![options; 3], form, ..Setup::default() });
        sim.warm_up();

        *sim.links_mut() = Links { loss: 0.2, ..LAN };
        write(&mut sim, 1, &longest, &longest).unwrap();
        // Small writes continue until the key and the value, 1.5 MiB each, have taken their space on all nodes.
        let mut keys = 0;
        while !(0..3).all(|at| sim.member(at).store().map.text_room() < 6 << 20) {
            assert!(keys < 300, "{strategy:?}: {}", sim.summary());
            sim.put(keys as usize % 3, keys, None);
            sim.run_for_ms(100);
            keys += 1;
        }
        sim.run_for_ms(100);
        sim.converge(60_000);

        sim.assert_keys(0..keys);
        assert!((0..3).all(|at| stores(&sim, at, &longest, &longest)));
        let longest_message = sim.take_longest();
        assert!((LARGE_ENTRY_BYTES - 2..=LARGE_ENTRY_BYTES + message_bytes).contains(&longest_message));

        sim.run_for_ms(1_000);
        sim.partition(&[2]);
        sim.restart(2);
        assert!(stores(&sim, 2, &longest, &longest), "a peer's entry should be recovered from the log");
    }
}

#[test]
fn only_an_entry_that_does_not_fit_makes_a_message_longer() {
    let mut options = large(Strategy::Relay);
    options.config.max_message_bytes = 4_000;
    let mut sim = Sim::start(Setup { nodes: vec![options; 2], form: Form::Compact, ..Setup::default() });
    sim.warm_up();

    for key in 0..100 {
        write(&mut sim, 0, &key.to_string(), &"x".repeat(1_500)).unwrap();
    }
    sim.run_for_ms(100);
    sim.converge(60_000);

    assert_eq!(sim.member(1).store().map.len(), 100);
    assert!(sim.take_longest() <= 4_000);
}

#[test]
fn a_lower_limit_for_clients_does_not_make_messages_too_long() {
    let mut options = options(Strategy::Relay, 1_000);
    options.protocol = Protocol::PlainMap;
    options.config.max_message_bytes = 6_000;
    options.limits = options.limits.map(|limits| Limits { text_bytes: 2_000, ..limits });
    let mut sim = Sim::start(Setup { nodes: vec![options; 2], form: Form::Compact, ..Setup::default() });
    sim.with_member(0, |member, _| member.limit_texts(8));

    for key in 0..20 {
        write(&mut sim, 0, &key.to_string(), &"x".repeat(1_700)).unwrap();
    }
    sim.run_for_ms(100);
    sim.converge(60_000);

    assert_eq!(sim.member(1).store().map.len(), 20);
    assert!(sim.take_longest() <= 6_000);
}

#[test]
fn clients_the_set_and_the_plain_map_keep_the_configured_limit() {
    let mut members = vec![large(Strategy::Relay); 2];
    members[1].protocol = Protocol::PlainMap;
    let mut sim = Sim::start(Setup { nodes: members, form: Form::Compact, ..Setup::default() });

    let long = "x".repeat(97);
    assert_eq!(write(&mut sim, 1, "k", &long), Err(UpdateError::TooLong { max_bytes: 96 }));

    write(&mut sim, 0, "k", &long).unwrap();

    let too_long = write(&mut sim, 0, "k", &"x".repeat(LARGE_TEXT_BYTES + 1));
    assert_eq!(too_long, Err(UpdateError::TooLong { max_bytes: LARGE_TEXT_BYTES }));

    sim.with_member(0, |member, now| {
        member.limit_texts(usize::MAX);
        let refused = member.update(now, Change::Broadcast(Value::Text(&long)));
        assert_eq!(refused, Err(UpdateError::TooLong { max_bytes: 96 }));
    });

    let put = Operation::Put { key: Value::Int(1), value: Value::Text(&long), ttl_ms: None };
    assert_eq!(sim.execute(0, put).unwrap_err().kind(), OperationErrorKind::TooLong { max_bytes: 96 });
}
