//! The promises of the rustdoc about data, limits and members that no test of another subject covers.

use std::assert_matches;

use axum::response::IntoResponse as _;
use futures_util::FutureExt as _;
use rumormill_cluster::test_util::Network;
use rumormill_cluster::{Error, Node};
use tokio::time::{Instant, sleep};

use crate::{MINUTE, SECOND};

#[tokio::test(start_paused = true)]
async fn a_write_applies_in_call_order_even_if_it_is_dropped_or_times_out() {
    let network = Network::new();
    let [one, two] = network.start(["one", "two"]).await;
    let map = one.map::<u8>("map");
    network.cut_off(&two);

    let first = map.insert("order", &1);
    let second = map.insert("order", &2);
    second.await.unwrap();
    first.await.unwrap();

    assert!(map.insert("dropped", &3).now_or_never().is_none());

    let started = Instant::now();
    assert_matches!(map.insert("late", &4).copies(2).await, Err(Error::Unconfirmed { copies: 1, .. }));
    assert_eq!(started.elapsed().as_secs(), 4, "the default timeout");

    network.heal(&two);
    network.settled().await;
    assert_eq!(["order", "dropped", "late"].map(|key| two.map::<u8>("map").get(key).unwrap()), [2, 3, 4].map(Some));
}

#[tokio::test(start_paused = true)]
async fn a_deletion_discards_concurrent_changes_of_a_key_but_not_of_named_data() {
    let network = Network::new();
    let [one, two] = network.start(["one", "two"]).await;
    one.key("name").increment(1).await.unwrap();
    one.counter("name").add(10).await.unwrap();
    one.set_of::<u8>("name").insert(&1).await.unwrap();
    network.settled().await;

    network.cut_off(&two);
    two.key("name").increment(2).await.unwrap();
    two.counter("name").add(20).await.unwrap();
    two.set_of::<u8>("name").insert(&1).await.unwrap();
    two.map::<u8>("map").insert("unseen", &1).await.unwrap();
    two.map::<u8>("map").insert("both", &1).await.unwrap();

    // The other side of the partition deletes all of them later.
    sleep(SECOND).await;
    one.key("name").delete().await.unwrap();
    one.counter("name").reset().await.unwrap();
    one.set_of::<u8>("name").remove(&1).await.unwrap();
    one.map::<u8>("map").remove("unseen").await.unwrap();
    one.map::<u8>("map").insert("both", &2).await.unwrap();

    network.heal(&two);
    network.settled().await;
    for node in [one, two] {
        assert_eq!(node.key("name").value().await.unwrap(), None);
        assert_eq!(node.counters().map(Result::unwrap).collect::<Vec<_>>(), [("name".into(), 20)]);
        assert_eq!(node.sets().map(Result::unwrap).collect::<Vec<_>>(), ["name"]);
        assert_eq!(node.map::<u8>("map").iter().map(Result::unwrap).collect::<Vec<_>>(), [("both".into(), 2)]);
    }
}

#[tokio::test(start_paused = true)]
async fn floats_read_back_exactly_and_versions_fit_into_json() {
    let [node] = Network::new().start(["one"]).await;
    let map = node.map::<f64>("map");
    let mut changes = map.watch();

    for value in [0.1 + 0.2, f64::MIN_POSITIVE, f64::MAX, -0.0, 5e-324] {
        map.insert("key", &value).await.unwrap();
        assert_eq!(map.get("key").unwrap().map(f64::to_bits), Some(value.to_bits()));
        assert!((1..1 << 53).contains(&changes.next().await.unwrap().version));
    }

    for value in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
        assert_matches!(map.insert("key", &value).await, Err(Error::Serde { .. }));
    }
}

#[tokio::test(start_paused = true)]
async fn names_and_values_have_their_documented_limits() {
    let network = Network::new();
    let [node] = network.start(["one"]).await;
    let text = |bytes| "x".repeat(bytes);

    // Each size is accepted at its limit, and rejected one above it.
    for excess in [0, 1] {
        let results = [
            node.counter(&text(160 + excess)).add(1).await,
            node.set_of::<String>(&text(60)).insert(&text(100 + excess)).await,
            node.map::<String>("map").insert("key", &text((64 << 10) + excess)).await,
            node.key_in(15 + excess as u8, "key").map(drop),
            Network::new().builder(&text(64 + excess)).start().await.map(drop),
        ];
        assert!(results.iter().all(|result| result.is_ok() == (excess == 0)), "{results:?}");
    }

    // The lowest limit among the members applies.
    let small = network.builder("small").max_text_bytes(1_000).start().await.unwrap();
    small.joined(MINUTE).await.unwrap();
    let refused = node.map::<String>("map").insert("key", &text(1_001)).await;
    assert_matches!(&refused, Err(Error::TooLong { max_bytes: 1_000, member, .. }) if member == "small");
}

#[tokio::test(start_paused = true)]
async fn set_elements_are_integers_or_strings_and_sorted_as_strings() {
    let [node] = Network::new().start(["one"]).await;
    let numbers = node.set_of::<u128>("set");
    for number in [5, u128::from(u64::MAX)] {
        numbers.insert(&number).await.unwrap();
    }

    assert!(node.set_of::<String>("set").contains("5"));
    assert_eq!(numbers.iter().map(Result::unwrap).collect::<Vec<_>>(), [u128::from(u64::MAX), 5]);

    assert_matches!(numbers.insert(&u128::MAX).await, Err(Error::Serde { .. }));
    assert_matches!(node.set_of::<bool>("set").insert(&true).await, Err(Error::Serde { .. }));
}

#[tokio::test(start_paused = true)]
async fn a_map_counts_keys_of_any_type_and_its_iterator_is_no_snapshot() {
    let [node] = Network::new().start(["one"]).await;
    let map = node.map::<u8>("map");
    map.insert("a", &1).await.unwrap();
    node.key("map/b").set_field("field", "value").await.unwrap();

    let mut entries = map.iter().map(|entry| entry.unwrap().0);
    assert_eq!(entries.next().unwrap(), "a");
    map.insert("c", &3).await.unwrap();
    assert_eq!(entries.collect::<String>(), "c");

    assert_eq!(map.len(), 3);
    assert_eq!(map.keys().map(Result::unwrap).collect::<String>(), "abc");
    assert_eq!(node.key("map/c").count().await.unwrap(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_total_beyond_64_bits_saturates() {
    let network = Network::new();
    let [one, two] = network.start(["one", "two"]).await;

    network.cut_off(&two);
    for node in [&one, &two] {
        node.counter("counter").add(i64::MAX).await.unwrap();
    }

    network.heal(&two);
    network.settled().await;
    assert_eq!(one.counter("counter").get(), i64::MAX);
}

#[tokio::test(start_paused = true)]
async fn a_majority_counts_the_members_or_the_expected_ones() {
    let network = Network::new();
    let [one, two, three] = network.start(["one", "two", "three"]).await;
    let write = |node: &Node| node.counter("counter").add(1).majority();

    network.cut_off(&three);
    write(&one).await.unwrap();
    assert_matches!(write(&three).await, Err(Error::Unconfirmed { copies: 1, .. }));

    // A majority of seven is four, and only three members are reachable.
    let four = network.builder("four").expect_members(7).start_empty().await.unwrap();
    sleep(MINUTE).await;
    write(&two).await.unwrap();
    assert_matches!(write(&four).await, Err(Error::Unconfirmed { copies: 3, .. }));
}

#[tokio::test(start_paused = true)]
async fn a_member_reports_its_state_and_serializes_with_the_documented_fields() {
    let network = Network::new();
    let [one, two] = network.start(["one", "two"]).await;
    sleep(2 * SECOND).await;
    assert!(one.members()[1].is_in_sync() && one.members()[0].address().is_none());
    assert_eq!(one.members()[1].address(), Some(two.local_addr()));

    network.cut_off(&two);
    one.counter("counter").add(1);
    sleep(MINUTE).await;
    let member = one.members().remove(1);
    assert!(!member.is_in_sync() && member.round_trip().is_none() && member.unchanged_for().as_secs() == 60);
    let expected = serde_json::json!({
        "name": "two", "reachable": false, "seconds": 60, "ready": false, "agrees": false,
        "address": two.local_addr(), "round_trip_ms": null, "labels": {},
    });
    assert_eq!(serde_json::to_value(member).unwrap(), expected);

    assert_matches!(one.remove_member("one").await, Err(Error::Options(_)));
    one.remove_member("nobody").await.unwrap();

    let metrics = one.metrics().await.unwrap();
    assert!(metrics.contains("\nrumormill_") && !metrics.contains("# EOF"));
}

#[tokio::test(start_paused = true)]
async fn errors_become_their_documented_responses() {
    let node = Network::new().builder("one").max_keys(1).start().await.unwrap();
    let map = node.map::<String>("map");

    let errors = [
        map.insert("key", &"x".repeat(70_000)).await.unwrap_err(),
        map.insert("key", "text").copies(2).await.unwrap_err(),
        map.insert("other", "text").await.unwrap_err(),
        map.key("key").count().await.unwrap_err(),
        node.map::<f64>("map").insert("key", &f64::NAN).await.unwrap_err(),
        Error::Busy,
    ];

    assert_eq!(errors.map(|error| error.into_response().status().as_u16()), [413, 504, 507, 500, 500, 503]);
}

#[tokio::test(start_paused = true)]
async fn all_members_agree_on_owners_and_a_new_member_only_takes_keys() {
    let network = Network::new();
    let owners = |node: &Node| -> Vec<String> {
        let owner = |key: u32| node.members().into_iter().max_by_key(|member| member.score(&key.to_string())).unwrap();
        (0..300).map(|key| owner(key).name().to_owned()).collect()
    };
    let [one, _two] = network.start(["one", "two"]).await;
    let before = owners(&one);

    let [three] = network.start(["three"]).await;
    assert_eq!(owners(&one), owners(&three));

    // The new member should take about a third of the 300 keys.
    let moved: Vec<_> = owners(&one).into_iter().zip(before).filter(|(now, before)| now != before).collect();
    assert!((50..150).contains(&moved.len()) && moved.iter().all(|(now, _)| now == "three"), "{moved:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn the_default_budget_is_enough_for_a_million_keys_with_200_byte_values() {
    let [node] = Network::new().start(["one"]).await;
    let map = node.map::<String>("sessions");
    let value = "x".repeat(200);

    for batch in 0..2_000 {
        let writes: Vec<_> = (0..500).map(|key| map.insert(&format!("{batch:010}-{key:010}"), &value)).collect();
        for write in writes {
            write.await.unwrap();
        }
    }

    assert_eq!(map.len(), 1_000_000);
}
