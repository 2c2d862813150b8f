//! Attacks by a malicious member. Each test states the effect of one attack, and its bound.
//! docs/operating/security.md#malicious-members has the promises. Further attacks are tested with their subjects: a
//! false skip in `one_node.rs`, future timestamps in `clocks.rs`, unlimited values in `cluster.rs`, and forged
//! membership changes in `membership/mod.rs`.

use rumormill_core::config::INCARNATION_MAX;
use rumormill_core::gossip::Rule;
use rumormill_core::storage::Limits;
use rumormill_core::{Change, Config, Strategy, Value};
use rumormill_sim::Joined as _;
use rumormill_sim::State;

use crate::support::one::{One, config, view};
use crate::support::{CALM, Rng, Sim, each_strategy_with, limits};

/// The digest of an empty state.
const NOTHING: &str = "00000000000000000000000000000000";
const WALL_US: u64 = 1_700_000_000_000_000;
/// Further ahead than any real clock, but still a valid incarnation number.
const CENTURIES_US: u64 = 200 * 365 * 86_400_000_000;

/// The node `n0`, whose peers `n1` and `n2` are scripted.
fn joined(incarnation: u64, strategy: Strategy) -> One {
    let mut one = One::new(config(incarnation, strategy), &[]);
    one.join("n0", &["n0", "n1", "n2"]);
    one
}

fn cluster(strategy: Strategy, nodes: usize) -> Sim {
    let gossip_interval_ms = (strategy == Strategy::Relay).then_some(460);
    let config = Config { strategy, gossip_interval_ms, ..Config::default() };
    Sim::with_limits(nodes, 7, CALM, config, Limits { rows: 256, ..limits(nodes) })
}

/// Delivers a message forged in a member's name. `body` is the text after the type.
fn forge(sim: &mut Sim, src: usize, dest: usize, body: &str) {
    let line = format!(r#"{{"src":"n{src}","dest":"n{dest}","body":{{"type":"gossip",{body}}}}}"#);
    assert_eq!(sim.deliver(dest, line.as_bytes()), Ok(None));
}

fn hex_sum(sim: &Sim, at: usize) -> String {
    let sum = sim.node(at).digest();
    format!("{:016x}{:016x}", sum.vector, sum.state)
}

fn hex_view(sim: &Sim, at: usize) -> String {
    format!("{:016x}", sim.node(at).gossip().view_name())
}

/// A member keeps claiming higher incarnations of the victim. The victim bumps its incarnation each time, and uses a
/// row if it then writes: immediately, after 1 s, and then with a backoff of up to 5 min. Other nodes keep their row
/// quotas. A diskless device that has made no change polls its peers again instead.
#[test]
fn inflated_incarnations_trigger_bumps_with_backoff() {
    for strategy in Strategy::ALL {
        let mut one = joined(100, strategy);
        let mut taken = Vec::new();

        for second in 0..3_600 {
            let before = one.incarnation();
            one.run_for_ms(999);
            one.receive("n2", &format!(r#""inc":1,"lives":{{"n0":{}}}"#, one.incarnation() + 5));
            if one.incarnation() != before {
                taken.push(second);
            }
            // The node writes in each of these epochs, so each uses a row.
            if second % 60 == 0 {
                one.ask(&format!(r#""type":"broadcast","message":{second}"#));
            }
        }

        let pauses: Vec<u64> = taken.array_windows().map(|[earlier, later]| later - earlier).collect();
        assert_eq!(pauses[..9], [1, 2, 4, 8, 16, 32, 64, 128, 256], "{strategy:?}");
        assert!(pauses[9..].iter().all(|pause| (300..=301).contains(pause)), "{strategy:?}: {pauses:?}");
        // After the first ten bumps there are twelve per hour. With 2,048 rows, the unreserved half lasts more than
        // three days.
        assert!(taken.len() <= 20 && one.rows() <= taken.len() + 1, "{strategy:?}: {taken:?}");
        assert_eq!(one.node().stats().sessions_taken, taken.len() as u64);
    }
}

/// After a forged incarnation of a third member, its real messages count as outdated, and only their data is merged.
/// That lasts until it bumps its incarnation, half a second after its next message.
#[test]
fn a_forged_incarnation_delays_its_node_but_loses_nothing() {
    for strategy in Strategy::ALL {
        let mut sim = cluster(strategy, 3);
        sim.run_for_ms(20_000);

        // n2 reports a new incarnation of n1, to n0 only.
        forge(&mut sim, 2, 0, r#""inc":1000002,"lives":{"n1":5000000}"#);
        sim.broadcast(1, 42);

        let took_ms = sim.converge(60_000);
        assert!(took_ms <= 5_000, "{strategy:?}: {took_ms} ms");
        sim.fall_silent(60_000);
        assert_eq!(
            sim.node(1).incarnation(),
            5_000_001,
            "{strategy:?}: the node should have chosen a higher incarnation"
        );
    }
}

/// An incarnation or epoch over 100 years ahead is refused and counted in headers and digests. Numbers below 2^40 are
/// counts, not times. Entries for such an epoch are still merged. No bump can then exceed it, so a second forgery that
/// needs a bump stops the victim's writes, without a bound.
#[test]
fn an_impossible_incarnation_is_rejected() {
    for strategy in Strategy::ALL {
        let mut one = One::new(config(WALL_US, strategy), &[]);
        one.set_wall(WALL_US);
        one.join("n0", &["n0", "n1", "n2"]);

        let ahead = WALL_US + CENTURIES_US;
        for number in [ahead, INCARNATION_MAX] {
            one.receive("n2", &format!(r#""inc":{WALL_US},"lives":{{"n0":{number},"n1":{number}}}"#));
            one.receive("n2", &format!(r#""inc":{WALL_US},"digest":{{"n0@{number}":1}}"#));
            one.receive("n2", &format!(r#""inc":{WALL_US},"ord":1,"echoed":[1,{number},0]"#));
            one.receive("n1", &format!(r#""inc":{number},"sum":"{NOTHING}""#));
        }

        assert_eq!(one.incarnation(), WALL_US, "{strategy:?}");
        // Of the five mentions of an incarnation in each round, all are rejected.
        assert_eq!(one.node().stats().refused_sessions, 10, "{strategy:?}");

        // Messages from the current incarnation of n1 are still accepted.
        one.receive("n1", &format!(r#""inc":{WALL_US},"digest":{{"n1@{WALL_US}":1}},"data":[["n1@{WALL_US}",0,7]]"#));
        assert_eq!(one.node().stats().old_sessions, 0);
    }
}

/// A device without a wall clock cannot refuse the maximum incarnation, and its driver then stops it. This attack has
/// no bound.
#[test]
fn the_maximum_incarnation_exhausts_a_clockless_devices_name() {
    let mut one = joined(100, Strategy::Rumor);
    one.receive("n2", &format!(r#""inc":1,"lives":{{"n0":{INCARNATION_MAX}}}"#));
    assert!(one.node().is_name_used_up(), "the node should report that its name is exhausted");
    assert_eq!(one.incarnation(), 100);
}

/// If the digest matches the false skip, nodes consider the row complete. Its author bumps its incarnation once, and a
/// repair delivers its changes.
#[test]
fn a_row_skipped_to_its_end_costs_a_bump_but_no_data() {
    for strategy in Strategy::ALL {
        // n3 lies, and sends nothing else.
        let mut sim = cluster(strategy, 4);
        for value in 0..3 {
            sim.broadcast(1, value);
        }
        sim.run_for_ms(20_000);
        sim.partition(&[3]);

        // A digest in the same message covers the skip, so n0 trusts it.
        let end = 4_611_686_018_427_387_000_u64;
        let lie = format!(r#""digest":{{"n1@1000001":{end}}},"data":[["n1@1000001",3,[{}]]]"#, end - 3);
        forge(&mut sim, 3, 0, &format!(r#""inc":1000003,{lie}"#));
        sim.run_for_ms(50);

        for value in 10..13 {
            sim.broadcast(1, value);
            sim.run_for_ms(3_000);
        }
        sim.run_for_ms(60_000);

        for node in sim.nodes().take(3) {
            assert_eq!(node.digest(), sim.node(0).digest(), "{strategy:?}");
            assert_eq!(node.store().set.len(), 6, "{strategy:?}");
        }
        assert_eq!(
            sim.node(1).incarnation(),
            1_000_002,
            "{strategy:?}: the node should take exactly one new incarnation"
        );
    }
}

/// Nodes request the invented rows of a digest, with a backoff of up to 30 s, but allocate none.
#[test]
fn rows_that_are_only_listed_use_no_capacity() {
    for strategy in Strategy::ALL {
        let mut one = joined(100, strategy);
        one.run_for_ms(5_000);
        let lines_before = one.sent.len();
        let bytes_before = one.bytes();

        for round in 0..100 {
            let rows: Vec<String> = (0..100).map(|epoch| format!(r#""n1@{}":9"#, round * 100 + epoch)).collect();
            one.receive("n2", &format!(r#""inc":1,"sum":"{NOTHING}","digest":{{{}}},"want":1"#, rows.join(",")));
        }

        let lines = one.sent.len() - lines_before;
        let bytes = one.bytes() - bytes_before;
        assert_eq!(one.rows(), 1, "{strategy:?}");
        assert!(lines <= 101 && bytes <= 101 * 300, "{strategy:?}: {lines} lines, {bytes} bytes");

        // Entries that are announced but never arrive are requested with backoff.
        let before = one.sent.len();
        one.run_for_ms(600_000);
        let asked = one.sent.len() - before;
        assert!(asked <= 150, "{strategy:?}: {asked} messages in ten minutes");
    }
}

/// Entries and frontiers for the victim's own row make it bump its incarnation. Its data is unchanged.
#[test]
fn claims_on_own_cells_and_dots_are_ignored() {
    for strategy in Strategy::ALL {
        for claim in [
            r#""data":[["n2@1",0,["p","n0@100",18446744073709551615],["n","n0@100",7]]]"#,
            r#""digest":{"n0@100":9},"data":[["n0@100",1,["p",99],5]]"#,
            r#""digest":{"n0@100":4000000000},"data":[["n0@100",1,[3999999999]]]"#,
            r#""digest":{"n0@100":4000000000}"#,
        ] {
            let mut one = joined(100, strategy);
            one.ask(r#""type":"add","delta":5"#);

            one.receive("n2", &format!(r#""inc":1,{claim}"#));
            assert_eq!(one.frontier("n0", 100), 1, "{strategy:?}: {claim}");

            one.ask(r#""type":"add","delta":1"#);
            assert_eq!(one.ask(r#""type":"read""#)["value"], 6, "{strategy:?}: {claim}");
            assert!(one.node().stats().impostors > 0);
            // The node continues in a new epoch, for which nobody has claimed changes.
            assert_eq!(one.incarnation(), 101, "{strategy:?}: {claim}");
            assert_eq!(one.frontier("n0", 101), 1, "{strategy:?}: {claim}");
        }
    }
}

/// Four nodes that agree on n0's addition of 5. n3 is cut off, so it sends only the lies that a test forges.
fn counter_with_a_liar(strategy: Strategy) -> Sim {
    let mut sim = cluster(strategy, 4);
    sim.add(0, 5);
    sim.run_for_ms(20_000);
    sim.partition(&[3]);
    sim
}

/// A forged total for another member counts, so additions can then overflow (error 12). The author abandons the row, so
/// all sums agree.
#[test]
fn a_forged_counter_value_counts_without_divergence() {
    for strategy in Strategy::ALL {
        for (number, is_beyond_64_bits) in [(99, false), (u64::MAX, true)] {
            let mut sim = counter_with_a_liar(strategy);
            let row = r#""n3@1000003""#;

            forge(
                &mut sim,
                3,
                1,
                &format!(r#""inc":1000003,"digest":{{{row}:1}},"data":[[{row},0,["p","n0@1000000",{number}]]]"#),
            );
            sim.run_for_ms(60_000);

            for node in sim.nodes().take(3) {
                assert_eq!(node.digest(), sim.node(1).digest(), "{strategy:?} {number}: {}", sim.summary());
            }
            assert_eq!(sim.node(0).incarnation(), 1_000_001, "{strategy:?}");

            // Additions still work, unless they move further beyond 64 bits. The same would hold if an honest node had
            // written the large number.
            let before = sim.node(2).store().counter.value();
            let reply = sim.ask(0, r#""type":"add","delta":2"#);
            assert_eq!(reply["body"]["code"] == 12, is_beyond_64_bits, "{strategy:?}");
            let added = if is_beyond_64_bits { 0 } else { 2 };

            let delta = if is_beyond_64_bits { -1 } else { 1 };
            let reply = sim.ask(0, &format!(r#""type":"add","delta":{delta}"#));
            assert_eq!(reply["body"]["type"], "add_ok", "{strategy:?} {number}");

            sim.run_for_ms(20_000);
            assert_eq!(sim.node(2).store().counter.value(), before + added + delta, "{strategy:?} {number}");
        }
    }
}

/// A forged total for a later epoch of another member counts, and the next bump of that member exceeds the epoch.
#[test]
fn a_bump_exceeds_an_epoch_that_only_a_counter_names() {
    for strategy in Strategy::ALL {
        let mut sim = counter_with_a_liar(strategy);

        let cells = r#"["p","n0@1000133",7],["p","n0@1000000",99]"#;
        forge(
            &mut sim,
            3,
            1,
            &format!(r#""inc":1000003,"digest":{{"n3@1000003":2}},"data":[["n3@1000003",0,{cells}]]"#),
        );
        sim.run_for_ms(60_000);

        assert_eq!(sim.node(0).incarnation(), 1_000_134, "{strategy:?}");
        assert_eq!(sim.ask(0, r#""type":"add","delta":1"#)["body"]["type"], "add_ok", "{strategy:?}");
        sim.run_for_ms(20_000);
        for node in sim.nodes().take(3) {
            assert_eq!(node.store().counter.value(), 7 + 99 + 1, "{strategy:?}: {}", sim.summary());
        }
    }
}

/// Sums differ temporarily. The victim's bumps back off as for inflated incarnations, and three nodes send at most 40
/// messages per second.
#[test]
fn repeated_forged_counter_values_cause_no_storm() {
    for strategy in Strategy::ALL {
        let mut sim = counter_with_a_liar(strategy);
        let before = sim.counts().sent;

        for dot in 0..600 {
            let present = sim.node(0).incarnation();
            sim.add(0, 1);
            let digest = format!(r#"{{"n3@1000003":{}}}"#, dot + 1);
            let data = format!(r#"[["n3@1000003",{dot},["p","n0@{present}",{}]]]"#, 1_000 + dot);
            forge(&mut sim, 3, 1, &format!(r#""inc":1000003,"digest":{digest},"data":{data}"#));
            sim.run_for_ms(1_000);
        }

        let sent = sim.counts().sent - before;
        eprintln!("{strategy:?}: {sent} messages in ten minutes, {} incarnations", sim.node(0).stats().sessions_taken);
        assert!(sim.node(0).stats().sessions_taken <= 11, "{strategy:?}");
        assert!(sent <= 600 * 40, "{strategy:?}: {sent} messages");

        // This exceeds the backoff before the last expected bump.
        sim.run_for_ms(600_000);
        for node in sim.nodes().take(3) {
            assert_eq!(node.digest(), sim.node(1).digest(), "{strategy:?}: {}", sim.summary());
        }
    }
}

/// A forged "all agree" for the victim's state and view is believed until any member's next change or incarnation.
#[test]
fn a_false_convergence_claim_lasts_until_the_next_change() {
    for strategy in Strategy::ALL {
        let mut sim = cluster(strategy, 3);
        for at in 0..3 {
            sim.broadcast(at, at);
        }
        sim.fall_silent(120_000);

        // n0 writes, n1 does not receive the write, and n2 claims that n1 has it.
        for (from, to) in [(0, 1), (2, 0), (2, 1)] {
            sim.cuts_mut().add(from, to);
        }
        sim.broadcast(0, 42);
        sim.run_for_ms(50);
        let sum = hex_sum(&sim, 0);
        let name = hex_view(&sim, 0);
        forge(&mut sim, 2, 0, &format!(r#""inc":1000002,"sum":"{sum}","agree":"{name}:all","msg_id":99999"#));
        assert!(sim.node(0).is_settled(), "{strategy:?}: the node should believe the false claim");

        // n0 can reach n1 again. With `rumor`, it sees no reason to send; with `relay`, the value arrives despite the
        // claim. Authentication does not help against a lying member.
        sim.cuts_mut().remove(0, 1);
        sim.run_for_ms(60_000);
        let is_missing = |sim: &Sim| !State::of(sim.node(1)).set.contains("Int(42)");
        assert_eq!(is_missing(&sim), strategy == Strategy::Rumor, "{strategy:?}: a minute after the false claim");

        sim.heal();
        sim.broadcast(1, 43);
        sim.converge(60_000);
        assert!(!is_missing(&sim), "{strategy:?}: the next change should end the false claim");
        sim.fall_silent(120_000);
    }
}

#[test]
fn a_convergence_claim_for_another_state_or_view_is_ignored() {
    for strategy in Strategy::ALL {
        let mut one = joined(100, strategy);
        one.receive("n1", &format!(r#""inc":1,"sum":"{NOTHING}","agree":"{}","digest":{{}}"#, view(&[("n1", 1)])));
        one.receive("n2", &format!(r#""inc":1,"sum":"{NOTHING}","agree":"{}","digest":{{}}"#, view(&[("n2", 1)])));

        one.ask(r#""type":"broadcast","message":1"#);
        let sum = one.sum();
        let mine = one.view();

        // In each claim, at most one of the two hashes is correct.
        for (sum, view) in [(NOTHING, &*mine), (&*sum, "0123456789abcdef"), ("x", "y"), (&*sum, "")] {
            one.receive(
                "n2",
                &format!(r#""inc":1,"ord":7,"stable":true,"relay":"n0","sum":"{sum}","agree":"{view}:all""#),
            );
            assert!(!one.node().is_settled(), "{strategy:?}: {sum} {view}");
        }

        one.receive("n2", &format!(r#""inc":1,"sum":"{sum}","agree":"{mine}:all""#));
        assert!(one.node().is_settled(), "{strategy:?}");
    }
}

/// A member that keeps requesting everything gets 64 KiB unacknowledged per incarnation, and then only headers.
#[test]
fn repeated_full_requests_are_limited_to_one_window() {
    for strategy in Strategy::ALL {
        let mut one = joined(100, strategy);
        for value in 0..100_000 {
            one.update(Change::Broadcast(Value::Int(value * 1_000_003)));
        }

        // A new change is pushed to all peers once.
        one.run_for_ms(2_000);

        let before = one.bytes();
        for at in 1..=1_000 {
            one.receive("n2", &format!(r#""inc":1,"ord":{at},"sum":"{NOTHING}","digest":{{}},"want":2"#));
        }
        let bytes = one.bytes() - before;
        eprintln!("{strategy:?}: {bytes} bytes for a thousand questions in a second");
        assert!(bytes <= 2 * (64 << 10) + 1_000 * 260, "{strategy:?}: {bytes}");

        // A new incarnation is sent a window immediately, so each of the attacker's messages costs one window.
        let before = one.bytes();
        for incarnation in 2..=51 {
            one.receive("n2", &format!(r#""inc":{incarnation},"ord":1,"sum":"{NOTHING}","digest":{{}},"want":2"#));
        }
        let bytes = one.bytes() - before;
        eprintln!("{strategy:?}: {bytes} bytes for fifty incarnations");
        assert!(bytes <= 50 * ((64 << 10) + 2_000), "{strategy:?}: {bytes}");
    }
}

/// Long lines of rows, chunks and random dots cost O(line length · log state). Unused rows are released.
#[test]
#[ignore = "slow; the gate runs it"]
fn long_hostile_lines_change_no_more_than_they_carry() {
    // The unit tests of the entry chains count steps, and show that a line costs O(length · log state).
    let mut one = joined(100, Strategy::Relay);

    // The pool is nearly full, so that each search covers many rows.
    let epochs: Vec<String> = (0..1_000).map(|epoch| format!(r#"["n1@{epoch}",0,{epoch}]"#)).collect();
    one.receive("n2", &format!(r#""inc":1,"data":[{}]"#, epochs.join(",")));
    assert!(one.rows() >= 990, "{} rows", one.rows());

    let digest: Vec<String> = (0..60_000).map(|epoch| format!(r#""n1@{}":7"#, epoch * 7)).collect();
    let chunks: Vec<String> = (0..60_000).map(|epoch| format!(r#"["n1@{}",0,[3],["z"]]"#, epoch * 7)).collect();
    let digest = digest.join(",");
    let chunks = chunks.join(",");
    let values = one.values();
    for body in [
        format!(r#""inc":1,"digest":{{{digest}}},"want":1"#),
        format!(r#""inc":1,"data":[{chunks}]"#),
        format!(r#""inc":1,"digest":{{{digest}}},"old":{{{digest}}},"data":[{chunks}]"#),
        format!(r#""inc":1,"lives":{{{}}}"#, digest.replace('@', "x")),
    ] {
        one.receive("n2", &body);
    }

    assert!(one.rows() <= 2_048 && one.values() == values, "{} rows, {} values", one.rows(), one.values());

    // 200,000 entries at random dots, each in its own run, in lines of one megabyte.
    let mut rng = Rng::new(1);
    let mut used = std::collections::HashSet::new();
    let mut dots = std::iter::repeat_with(|| rng.below(1 << 40)).filter(|dot| *dot >= 1_000 && used.insert(*dot));
    for _ in 0..4 {
        let entries: Vec<String> =
            dots.by_ref().take(50_000).map(|dot| format!(r#"["n2@1",{dot},{}]"#, dot ^ 1)).collect();
        one.receive("n2", &format!(r#""inc":1,"data":[{}]"#, entries.join(",")));
    }
    assert_eq!(one.values(), values + 200_000);
}

/// Timestamps over 100 years ahead are refused and counted.
#[test]
fn impossible_timestamps_are_deferred_without_blocking_others() {
    let mut one = One::new(config(100, Strategy::Rumor), &[]);
    one.set_wall(WALL_US);
    one.join("n0", &["n0", "n1", "n2"]);

    let ahead = WALL_US + CENTURIES_US;
    one.receive("n2", &format!(r#""inc":1,"digest":{{"n2@1":2}},"data":[["n2@1",0,["w","k","late",{ahead}],7]]"#));

    assert_eq!(one.node().stats().refused_clock_ahead, 1);
    assert_eq!(one.frontier("n2", 1), 0, "the deferred change should not advance the frontier");
    assert_eq!(one.ask(r#""type":"kv_read","key":"k""#)["code"], 20);

    // Values in the same row, other rows and this node's own writes still work, with current timestamps.
    one.receive("n1", &format!(r#""inc":1,"digest":{{"n1@1":1}},"data":[["n1@1",0,["w","k","now",{WALL_US}]]]"#));
    assert_eq!(one.ask(r#""type":"kv_read","key":"k""#)["value"], "now");
    let ts = one.ask(r#""type":"write","key":"k","value":"mine""#)["ts"].as_f64().unwrap();
    assert!(ts < (WALL_US / 1_000_000 + 10) as f64, "{ts}");
    assert_eq!(one.node().store().set.len(), 1);
}

/// With a false `floor`, late messages from dead processes are ignored. New
/// writes of live members are accepted regardless of their timestamps, and old ones are deleted again.
#[test]
fn a_forged_floor_deletes_no_writes_of_a_live_process() {
    let mut one = One::new(config(100, Strategy::Rumor), &[]);
    one.set_wall(WALL_US);
    one.join("n0", &["n0", "n1", "n2"]);
    let receive = |one: &mut One, peer: &str, more: &str| {
        let view = one.view();
        one.receive(peer, &format!(r#""inc":1,"sum":"{NOTHING}","agree":"{view}"{more}"#));
    };

    receive(&mut one, "n2", &format!(r#","floor":{}"#, WALL_US + 3_600_000_000));
    assert_eq!(one.node().replica().watermark().stamp_us, 0, "a floor too far ahead should be ignored");

    let floor = WALL_US + 30_000_000;
    receive(&mut one, "n2", &format!(r#","floor":{floor}"#));
    assert_eq!(one.node().replica().watermark().stamp_us, floor);

    one.receive("n1", &format!(r#""inc":1,"digest":{{"n1@1":1}},"data":[["n1@1",0,["w","k","here",{WALL_US}]]]"#));
    assert_eq!(one.ask(r#""type":"kv_read","key":"k""#)["value"], "here");
    assert_eq!(one.ask(r#""type":"write","key":"mine","value":1"#)["type"], "write_ok");
}

/// The device then rejects writes, but its set and counter still work. This attack has no bound.
#[test]
fn the_maximum_timestamp_stops_a_clockless_devices_writes() {
    let mut one = joined(100, Strategy::Rumor);
    one.receive(
        "n2",
        &format!(r#""inc":1,"digest":{{"n2@1":1}},"data":[["n2@1",0,["w","k","end",{}]]]"#, i64::MAX - 1),
    );

    let reply = one.ask(r#""type":"write","key":"k","value":1"#);
    assert_eq!(reply["type"], "error", "{reply}: a write that no peer would accept should fail");

    // The set and the counter still work.
    assert_eq!(one.ask(r#""type":"broadcast","message":1"#)["type"], "broadcast_ok");
}

/// Incarnations of non-members are only counted.
#[test]
fn listed_incarnations_of_strangers_add_no_members() {
    for strategy in Strategy::ALL {
        let mut one = joined(100, strategy);
        one.receive("n1", r#""inc":1"#);
        let before = one.view();

        let strangers: Vec<String> = (10..5_000).map(|id| format!(r#""n{id}":{id}"#)).collect();
        one.receive("n2", &format!(r#""inc":1,"lives":{{{}}}"#, strangers.join(",")));

        // Each of the ids from 10 to 4,999 is refused.
        assert_eq!(one.node().stats().refused_rows, 4_990, "{strategy:?}");
        assert_ne!(one.view(), before, "the view should now include n2");
        assert_eq!(one.view(), view(&[("n0", 100), ("n1", 1), ("n2", 1)]), "{strategy:?}");
    }
}

/// Replayed messages are merged without effect, and get one answer per half second.
#[test]
fn replays_of_an_older_incarnation_are_merged_but_not_trusted() {
    for strategy in Strategy::ALL {
        let mut sim = cluster(strategy, 3);
        sim.broadcast(1, 1);
        sim.run_for_ms(20_000);

        let sum = hex_sum(&sim, 0);
        let name = hex_view(&sim, 0);
        let ordinals = r#""ord":4000000000,"echoed":[4000000000,1000000,0]"#;
        let claims = format!(r#""relay":"n1","stable":true,"sum":"{sum}","agree":"{name}:all","refuses":2"#);
        let state = r#""digest":{"n1@1000001":1,"n0@1000000":77},"data":[["n1@1000001",0,1]]"#;
        let old = format!(r#""inc":1000001,{ordinals},{claims},{state},"want":2"#);
        sim.restart(1, None);
        sim.converge(60_000);
        sim.fall_silent(120_000);

        let sent = sim.traffic()[0].sent;
        let view = hex_view(&sim, 0);
        for _ in 0..1_000 {
            forge(&mut sim, 1, 0, &old);
            sim.run_for_ms(10);
        }

        // The node sends at most two notifications per second over ten seconds.
        assert!(sim.traffic()[0].sent - sent <= 22, "{strategy:?}: {} messages", sim.traffic()[0].sent - sent);
        assert_eq!(hex_view(&sim, 0), view, "{strategy:?}");
        assert_eq!(sim.node(0).stats().impostors, 0, "{strategy:?}");
        assert!(sim.node(0).is_settled(), "{strategy:?}");

        sim.broadcast(0, 2);
        sim.converge(10_000);
        sim.fall_silent(60_000);
    }
}

/// After the maximum `ord`, `msg_id` or `turn` in a member's name, its later reports of view and capacity are ignored,
/// and a forged `refuses` 2 stops the receiver's writes. That lasts until the member's next incarnation. Data is still
/// merged.
#[test]
fn maximum_values_in_a_forged_header_lose_nothing() {
    for strategy in Strategy::ALL {
        for number in [
            r#""msg_id":9223372036854775807"#,
            r#""ord":4294967295"#,
            r#""ord":4294967295,"echoed":[4294967295,1000000,4294967295]"#,
            r#""ord":3,"relay":"n1","turn":4294967295"#,
            r#""ord":4294967295,"relay":"n2","refuses":2,"msg_id":9223372036854775807"#,
        ] {
            let mut sim = cluster(strategy, 3);
            sim.run_for_ms(20_000);

            for dest in [0, 2] {
                forge(&mut sim, 1, dest, &format!(r#""inc":1000001,"sum":"{NOTHING}",{number}"#));
            }

            for value in 0..10 {
                // A write that is rejected meanwhile, because n1 reportedly has no row for it, is not acknowledged.
                sim.broadcast(value as usize % 3, value);
                sim.run_for_ms(300);
            }
            let took_ms = sim.converge(60_000);
            eprintln!("{strategy:?} {number}: {took_ms} ms, {} values", sim.node(0).store().set.len());

            sim.run_for_ms(120_000);
            let sent = sim.count_messages_for_ms(60_000);
            assert!(sent <= 30, "{strategy:?} {number}: {sent} messages in a minute");

            // A new incarnation of n1 ends the attack.
            sim.restart(1, None);
            sim.converge(60_000);
            sim.broadcast(0, 100);
            sim.broadcast(1, 101);
            sim.converge(10_000);
            sim.fall_silent(120_000);
        }
    }
}

/// Changes wait for a relay's announced flush for at most four intervals.
#[test]
fn a_flush_announced_in_fifty_days_is_not_waited_for() {
    let mut one = One::new(config(100, Strategy::Relay), &[]);
    one.join("n1", &["n0", "n1", "n2"]);

    // Returns how long the value waited, and the ordinal of its message.
    let send = |one: &mut One, value: u32| {
        let before = one.sent_to("n0").len();
        one.ask(&format!(r#""type":"broadcast","message":{value}"#));
        // A value waits for the next flush. If the relay announces it one interval ahead, the value waits no longer
        // than that.
        let start_ms = one.now_us / 1_000;
        while one.sent_to("n0").len() == before {
            assert!(one.now_us / 1_000 < start_ms + 120_000, "value {value} should be sent within two minutes");
            one.run_for_ms(1);
        }
        (one.now_us / 1_000 - start_ms, one.sent_to("n0").last().unwrap().body["ord"].as_u64().unwrap())
    };

    let mut waited_ms = Vec::new();
    for round in 1..20 {
        let (ms, ord) = send(&mut one, round);
        waited_ms.push(ms);
        // The message takes half a round trip in each direction, and the relay holds the value.
        one.run_for_ms(99);
        let sum = one.sum();
        let flush = if round < 19 { 460 } else { u32::MAX };
        let digest = format!(r#""digest":{{"n1@100":{round}}}"#);
        one.receive(
            "n0",
            &format!(
                r#""inc":1,"ord":{round},"echoed":[{ord},100,0],"relay":"n0","flush":{flush},"sum":"{sum}",{digest}"#
            ),
        );
    }

    assert!(waited_ms[5..].iter().all(|ms| (200..460).contains(ms)), "the node should await the flush: {waited_ms:?}");
    let (ms, _) = send(&mut one, 99);
    assert!(ms < 4 * 460, "{ms} ms");
}

/// Each process outbids the other's incarnation, with the backoff of inflated incarnations. Nothing that was
/// acknowledged and sent is lost.
///
/// Two diskless devices with one name can lose confirmed additions, without a bound. Each takes the other's incarnation
/// for that of its own earlier start, so both can continue one row, and the counter keeps only the larger of their
/// totals. Unless both take the same incarnation, one of them then counts a bump after `may_overwrite`, as
/// `devices/stale_starts.rs` tests.
#[test]
fn two_processes_with_one_name_neither_race_nor_lose_data() {
    for strategy in Strategy::ALL {
        let mut ones = [5, 6, 1].map(|incarnation| One::new(config(incarnation, strategy), &[]));
        let names = ["n1", "n1", "n2"];
        for (one, name) in ones.iter_mut().zip(names) {
            one.join(name, &["n1", "n2"]);
        }

        let mut turn = 0;
        for second in 0..1_200 {
            if second < 600 {
                let at = second as usize % 2;
                ones[at].ask(&format!(r#""type":"broadcast","message":{second}"#));
            }

            for _ in 0..10 {
                for from in 0..3 {
                    ones[from].run_for_ms(100);
                    let outbox = std::mem::take(&mut ones[from].sent);
                    for sent in outbox {
                        // Messages for this name alternate between the two processes.
                        turn = (turn + 1) % 2;
                        let to = if sent.to == "n2" { 2 } else { turn };
                        let line = serde_json::json!({"src": names[from], "dest": sent.to, "body": sent.body});
                        let reply = ones[to].line(&line.to_string());
                        assert!(reply.is_none());
                    }
                }
            }
        }

        let taken: Vec<u64> = ones.iter().map(|one| one.node().stats().sessions_taken).collect();
        let sizes: Vec<usize> = ones.iter().map(|one| one.node().store().set.len()).collect();
        eprintln!("{strategy:?}: incarnations taken {taken:?}, values {sizes:?}");
        // The pauses are 1, 2, 4, …, 256 s, and then 300 s each.
        assert!(taken[0] <= 13 && taken[1] <= 13 && taken[2] == 0, "{strategy:?}: {taken:?}");
        assert_eq!(sizes[2], 600, "{strategy:?}: no acknowledged and sent value should be lost");
    }
}

#[test]
fn two_processes_with_one_name_need_incarnation_bumps() {
    let bumps = |without: &[Rule]| {
        let mut peer = joined(1, Strategy::Rumor);
        let mut one = One::new(config(5, Strategy::Rumor), without);
        one.join("n1", &["n0", "n1", "n2"]);
        peer.receive("n1", r#""inc":9,"digest":{"n1@9":1},"data":[["n1@9",0,77]]"#);
        one.receive("n0", r#""inc":1,"lives":{"n1":9}"#);
        one.incarnation() > 9
    };

    assert!(bumps(&[]));
    assert!(!bumps(&[Rule::HigherSession]));
}

/// All nodes end up with both entries, within 100 messages. The author abandons the row.
#[test]
fn a_conflicting_entry_under_a_used_dot_still_converges() {
    for strategy in Strategy::ALL {
        // A value of the same data type as n0's change, and a number of another type.
        for (nodes, entry) in [(2, "99"), (3, "99"), (2, r#"["p",99]"#), (3, r#"["p",99]"#)] {
            let mut sim = cluster(strategy, nodes);

            // An attacker sends n1 a forged first change of n0 before the real one arrives. With two nodes, the
            // attacker is on the link between them.
            sim.cuts_mut().add(0, 1);
            sim.broadcast(0, 1);
            let liar = nodes - 1;
            let sender = if nodes == 2 { 0 } else { liar };
            let incarnation = 1_000_000 + sender;
            let data = format!(r#"[["n0@1000000",0,{entry}]]"#);
            forge(&mut sim, sender, 1, &format!(r#""inc":{incarnation},"digest":{{"n0@1000000":1}},"data":{data}"#));

            sim.heal();
            sim.broadcast(1, 2);
            sim.broadcast(liar, 3);

            let took_ms = sim.converge(120_000);
            sim.fall_silent(120_000);

            let State { mut set, cells, .. } = State::of(sim.node(0));
            let is_in_set = set.remove("Int(99)");
            let is_in_counter = cells.values().any(|number| *number == 99);
            assert!(
                is_in_set != is_in_counter,
                "{strategy:?}, {nodes} nodes: the forged {entry} should be stored as an entry of n0"
            );
            let set: Vec<String> = set.into_iter().collect();
            assert_eq!(set, ["Int(1)", "Int(2)", "Int(3)"], "{strategy:?}, {nodes} nodes: no value should be lost");

            let sent = sim.counts().sent;
            eprintln!("{strategy:?}, {nodes} nodes: equal after {took_ms} ms, silent after {sent} messages");
            assert!(sent < 200, "{strategy:?}, {nodes} nodes: {sent} messages");
        }
    }
}

#[test]
fn repairs_of_a_full_node_back_off() {
    // A repair of the larger states takes several messages.
    for (strategy, capacities) in each_strategy_with([[2, 2], [2, 3], [500, 500], [500, 501]]) {
        let config = Config { strategy, max_message_bytes: 2_000, ..Config::default() };
        let mut sim = Sim::with_limits(2, 7, CALM, config, limits(2));
        for (at, values) in capacities.into_iter().enumerate() {
            sim.replace(at, Limits { values, ..limits(2) });
        }

        sim.cuts_mut().add(0, 1);
        sim.broadcast(0, 1);
        let inc = sim.node(0).incarnation();
        forge(&mut sim, 0, 1, &format!(r#""inc":{inc},"digest":{{"n0@{inc}":1}},"data":[["n0@{inc}",0,99]]"#));
        for value in 1..capacities[0] as u64 {
            sim.broadcast(1, value << 20);
        }

        sim.heal();
        sim.run_for_ms(120_000);
        assert_eq!(sim.node(0).digest().vector, sim.node(1).digest().vector);
        assert_eq!([0, 1].map(|at| sim.node(at).store().set.len()), capacities);

        let incarnations = |sim: &Sim| [0, 1].map(|at| sim.node(at).incarnation());
        let before = incarnations(&sim);
        let sent = sim.count_messages_for_ms(600_000) / 10;
        eprintln!("{strategy:?}, capacities {capacities:?}: {sent} messages per minute");
        assert!(sent <= 60);
        assert_eq!(incarnations(&sim), before);
    }
}

#[test]
fn a_node_that_has_recently_refused_an_entry_is_still_repaired() {
    for strategy in Strategy::ALL {
        let mut sim = cluster(strategy, 2);
        sim.replace(1, Limits { values: 1, ..limits(2) });

        sim.cuts_mut().add(0, 1);
        sim.ask(0, r#""type":"write","key":"k","value":9"#);
        forge(&mut sim, 0, 1, r#""inc":1000000,"digest":{"n0@1000000":1},"data":[["n0@1000000",0,98,99]]"#);
        assert_eq!(sim.node(1).stats().refused_full, 1);

        sim.heal();
        sim.converge(20_000);
    }
}

/// All nodes keep one of the two values, as after any overwrite, and their hashes decide which. In the keyspace this
/// holds only for integer keys. The digest omits the value of every other entry, including fields, counters and scores,
/// so nodes keep different ones until the key is written again. `fuzz/src/altered.rs` tests the keyspace.
#[test]
fn two_values_under_one_dot_and_timestamp_converge() {
    for (strategy, forged) in each_strategy_with(0..8) {
        let mut sim = cluster(strategy, 3);

        sim.partition(&[0]);
        sim.ask(0, r#""type":"write","key":"k","value":9"#);
        let (_, stamp) = sim.node(0).store().map.get(rumormill_core::Value::Text("k")).unwrap();
        let data = format!(r#"[["n0@1000000",0,["w","k",{forged},{stamp}]]]"#);
        forge(&mut sim, 2, 1, &format!(r#""inc":1000002,"digest":{{"n0@1000000":1}},"data":{data}"#));
        assert_eq!(sim.node(1).store().map.len(), 1);

        sim.heal();
        sim.converge(120_000);
        sim.fall_silent(120_000);
        sim.assert_equal_states();
    }
}

/// The changes are withheld until the member has sent its vector twice.
#[test]
fn changes_reach_a_member_falsely_reported_to_have_them() {
    for strategy in Strategy::ALL {
        let reaches = |nodes: usize| {
            let mut sim = cluster(strategy, nodes);

            // The first value is sent immediately. Before the second is sent, n1 receives a claim that n0 already
            // stores it.
            sim.broadcast(1, 1);
            sim.broadcast(1, 2);
            forge(&mut sim, 0, 1, r#""inc":1000000,"digest":{"n1@1000001":50}"#);

            // n0's own digests contradict the claim, and do so twice.
            let took_ms = sim.converge(120_000);
            eprintln!("{strategy:?}, {nodes} nodes: equal after {took_ms} ms");
            assert_eq!(State::of(sim.node(0)).set.len(), 2);
        };

        reaches(2);
        reaches(3);
    }
}
