//! Work on the whole store is spread over many steps.

use rumormill_core::storage::Limits;
use rumormill_core::typed::Key;
use rumormill_core::{Member, Now, Operation, Options, Strategy, Value};

use super::{Heap, options};

/// A diskless member without peers that has not switched yet.
fn alone(keys: usize, text_bytes: usize) -> Member<Heap> {
    let mut options: Options = options(Strategy::Relay, keys);
    options.config.durable = false;
    options.config.events = false;
    let store_text_bytes = keys * (text_bytes + 32);
    options.limits = options.limits.map(|limits| Limits { text_bytes, store_text_bytes, ..limits });

    let mut member = Member::join_with_options(options, "n0", ["n0"], Now::monotonic_ms(0)).unwrap();
    member.hold_feature_level(Now::monotonic_ms(0), true);
    member
}

/// Writes the keys `0..keys` at time 0, with a TTL of 10 s.
fn fill(member: &mut Member<Heap>, keys: i64, value: &str) {
    for key in 0..keys {
        let put = Operation::Put { key: Value::Int(key), value: Value::Text(value), ttl_ms: Some(10_000) };
        member.execute(Now::monotonic_ms(0), put).unwrap();
    }
}

#[test]
fn the_switch_carries_deadlines_over_in_batches() {
    let mut member = alone(10_000, 96);
    fill(&mut member, 10_000, "v");
    // At level 0, a TTL runs from the first timeout after the write, so all keys expire at 11 s.
    member.handle_timeout(Now::monotonic_ms(1_000));
    let remaining = |member: &Member<Heap>, ms, key| member.remaining_ms(Now::monotonic_ms(ms).at, Value::Int(key));

    // The switch itself carries only the first batch over.
    member.hold_feature_level(Now::monotonic_ms(5_000), false);
    assert_eq!([0, 9_998].map(|key| remaining(&member, 5_000, key)), [Some(6_000), None]);

    // This key is renewed before its batch.
    let renewal = Operation::Put { key: Value::Int(9_999), value: Value::Int(1), ttl_ms: Some(20_000) };
    member.execute(Now::monotonic_ms(5_000), renewal).unwrap();

    for ms in [5_001, 5_002] {
        assert_eq!(member.poll_timeout().unwrap().at, Now::monotonic_ms(ms).at);
        member.handle_timeout(Now::monotonic_ms(ms));
    }

    assert_eq!([0, 9_998, 9_999].map(|key| remaining(&member, 5_002, key)), [5_998, 5_998, 19_998].map(Some));
}

#[test]
fn a_deadline_that_changes_before_its_batch_has_run_is_kept() {
    let mut member = alone(6_000, 96);
    fill(&mut member, 5_000, "v");
    let now = Now::monotonic_ms(0);
    let names = ["persisted", "renewed"];
    for name in names {
        member
            .execute(now, Operation::Put { key: Value::Text(name), value: Value::Int(1), ttl_ms: Some(10_000) })
            .unwrap();
    }

    member.handle_timeout(now);
    member.hold_feature_level(now, false);
    let keys = names.map(|name| Key::new(0, name.as_bytes()));
    let (changed, receipt) = member.transact(now, |transaction| {
        let deadline_ms = transaction.now_ms() + 60_000;
        [transaction.set_deadline(&keys[0], None), transaction.set_deadline(&keys[1], Some(deadline_ms))]
    });
    assert_eq!(changed, [true; 2]);
    assert!(receipt.is_ok(), "{receipt:?}");

    member.handle_timeout(Now::monotonic_ms(1));
    let view = member.keys(Now::monotonic_ms(1));
    assert_eq!(keys.each_ref().map(|key| view.get(key).unwrap().remaining_ms()), [None, Some(59_999)]);
}

#[test]
fn long_values_expire_and_are_purged_a_few_at_a_time() {
    let mut member = alone(40, 60_000);
    member.hold_feature_level(Now::monotonic_ms(0), false);
    fill(&mut member, 40, &"x".repeat(59_000));

    while member.store().map.room() < 40 {
        let expired = member.deletion_stats().expired;
        let free = member.store().map.room();
        let at = member.poll_timeout().unwrap().at;
        assert!(at < Now::monotonic_ms(11_000).at);
        member.handle_timeout(Now { at, wall_us: None });

        // A step ends after about 512 KiB, which is nine of these values.
        assert!(member.deletion_stats().expired - expired <= 9);
        assert!(member.store().map.room() - free <= 9);
    }
}
