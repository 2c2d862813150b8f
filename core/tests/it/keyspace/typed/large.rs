//! The model of the merge rules under random scripts, and collections that are too large for one step.

use rumormill_core::{ServiceApi as _, StoreBudget};
use rumormill_sim::Condition;

use super::*;
use crate::support::{reseed, seeds};

#[test]
#[ignore = "slow; the gate runs it"]
fn a_node_matches_the_model_of_the_merge_rules() {
    let mut evicted = 0;
    // With seed 245, a plain write finds space for its value, but not for the deletion of a staged head.
    for seed in seeds(36).chain([245]) {
        println!("seed {seed}");
        let steps = (0..600).map(|at| rumormill_core::id::mix2(reseed(seed), at) as u8);
        let script: Vec<u8> = [seed as u8].into_iter().chain(steps).collect();
        evicted += model::check(&script);
    }

    assert!(evicted > 0);
}

/// A cluster that stores one key, `other`.
fn start(nodes: usize, keys: usize) -> Sim {
    let options = options(Strategy::Rumor, keys);
    let mut sim = Sim::start(Setup { nodes: vec![options; nodes], ..Setup::default() });

    sim.run_for_ms(5_000);
    sim.send(0, "set other x");
    sim.run_for_ms(1_000);
    sim
}

/// The command that adds these numbers to the set `big`.
fn sadd(members: std::ops::Range<usize>) -> String {
    members.fold("sadd big".into(), |line: String, member| format!("{line} {member}"))
}

fn live_entries(sim: &Sim) -> usize {
    sim.member(0).store().map.live_fill().entries.used
}

#[test]
fn a_large_set_vanishes_immediately_and_is_freed_in_bounded_steps() {
    for ending in ["del big", "expire big 100", "set big x & del big"] {
        let mut sim = start(1, 8_000);
        sim.send(0, &sadd(0..5_000));
        sim.run_for_ms(100);

        sim.send(0, ending);
        let end_us = sim.now_us() + 1_000_000;
        let mut used = sim.used(0);
        while sim.step(end_us).is_some() {
            let before = used;
            used = sim.used(0);
            assert!(before <= used + 1_100, "{ending}: one step should free at most 1,100 slots: {before} to {used}");

            let is_whole = live_entries(&sim) > 5_000;
            let has_vanished = live_entries(&sim) == 1 && sim.show(0, "big") == "-";
            assert!(is_whole || has_vanished);
        }

        assert_eq!(sim.used(0), 1, "{ending}");
    }
}

#[test]
fn a_draft_affects_neither_reads_nor_writes_until_it_is_published() {
    for (old, value) in [("del k", "{b=client}"), ("hset k a old", "{a=old,b=client}")] {
        for is_published in [false, true] {
            let mut sim = start(2, 100);
            let id = sim.send(0, &format!("{old};draft k a"));
            assert!(!sim.send(0, "get k").contains("new"));

            sim.run_for_ms(6_000);
            assert_eq!(sim.send(0, &format!("draft k c {id}")), id);
            sim.run_for_ms(1_000);
            assert_eq!(sim.snapshot(1).contains_key("0:k"), old != "del k");

            sim.send(1, "hset k b client;expire k 60000;persist k");
            sim.run_for_ms(6_000);
            sim.assert_shown("k", value, "during the import");

            if is_published {
                sim.send(0, &format!("publish k {id}"));
            } else {
                sim.restart(0);
            }

            for ms in [1_000, 20_000] {
                sim.run_for_ms(ms);
                sim.assert_shown("k", if is_published { "{a=new,c=new}" } else { value }, "after the import");
            }
        }
    }
}

#[test]
fn of_two_concurrent_drafts_the_newer_one_replaces_the_key() {
    let mut sim = start(2, 100);
    let mut ids = Vec::new();
    for (at, line) in [(0, "draft k a"), (1, "draft k b")] {
        ids.push(sim.send(at, line));
        sim.run_for_ms(1_000);
    }

    for (at, id) in ids.iter().enumerate() {
        sim.send(at, &format!("publish k {id}"));
    }
    sim.run_for_ms(20_000);
    sim.assert_shown("k", "{b=new}", "after both imports");
}

#[test]
fn a_renewal_restores_a_set_that_is_hidden() {
    let mut sim = start(1, 8_000);
    sim.send(0, &sadd(0..5_000));
    sim.run_for_ms(100);

    sim.send(0, "expire big 100");
    // The deadline passes while the renewal waits for the disk.
    let renewal_us = sim.now_us() + 99_900;
    sim.run_until(renewal_us);
    sim.with_disk(0, |disk| disk.set_condition(Condition::Stands));
    sim.send(0, "persist big");
    sim.run_for_ms(50);
    assert_eq!(live_entries(&sim), 1);

    sim.with_disk(0, |disk| disk.set_condition(Condition::Works));
    sim.run_for_ms(1_000);
    assert_eq!(live_entries(&sim), 5_000 + 3, "the members, their head, its deadline and `other` should be live");
    assert_eq!(sim.show(0, "big").split(',').count(), 5_000);
}

#[test]
fn a_scan_returns_each_member_once_across_nodes_generations_and_writes() {
    let mut sim = start(2, 2_000);
    sim.send(0, &sadd(0..400));
    sim.send(1, &sadd(300..700));
    sim.run_for_ms(5_000);

    let mut cursor = 0;
    let mut seen = Vec::new();
    for page in 0.. {
        let (names, next) = sim.with(page % 2, |watched, now| {
            let scan = |tx: &mut Transaction<'_, Heap>| {
                command(tx, &format!("sadd big 5 new{page}"));
                let key = key("big");
                let (members, next) = tx.get(&key).unwrap().scan(cursor, 10);
                (members.into_iter().map(|(name, _)| text(name)).collect::<Vec<_>>(), next)
            };
            watched.node.member_mut().unwrap().transact(now, scan).0
        });

        assert!(names.len() <= 25, "{names:?}");
        seen.extend(names.iter().filter_map(|name| name.parse::<usize>().ok()));
        sim.run_for_ms(page as u64 % 3);
        cursor = next;
        if cursor == 0 {
            break;
        }
    }

    seen.sort_unstable();
    assert!(seen.into_iter().eq(0..700));
}

#[test]
fn a_small_set_keeps_its_order_and_a_large_one_is_renamed_whole() {
    let mut sim = start(1, 12_000);
    sim.send(0, &sadd(0..20));
    sim.run_for_ms(100);

    let key = key("big");
    let (page, cursor) = sim.member(0).keys(Now::monotonic_ms(0)).get(&key).unwrap().scan(0, 1);
    assert_eq!(cursor, 0, "a small set should be returned in one page");
    assert!(page.into_iter().map(|(name, _)| text(name)).eq((0..20).map(|member| member.to_string())));

    sim.send(0, &sadd(20..5_000));
    sim.run_for_ms(100);

    let before = sim.show(0, "big");
    sim.send(0, "rename big new");
    sim.run_for_ms(100);
    assert!(sim.show(0, "new") == before);
    assert!(sim.show(0, "big") == "-");
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_transaction_beyond_the_log_or_budget_is_refused_with_the_reason() {
    let mut sim = start(1, 100_000);
    for members in [25_000, 60_000] {
        let error = sim.try_run(0, &sadd(0..members)).unwrap_err().to_string();
        assert!(error.contains("one batch of the log"), "{error}");
    }

    let budget = StoreBudget { bytes: 1 << 20, headroom: 0, entry_bytes: 160, key_copies: 1, value_copies: 1 };
    sim.with_member(0, |member, _| member.set_store_budget(budget));
    let ((reply, len), receipt) = sim.with_member(0, |member, now| {
        member.transact(now, |tx| {
            let reply = command(tx, &sadd(0..90_000));
            (reply, tx.get(&key("big")).unwrap().len())
        })
    });
    assert!(len < 15_000, "the command should stop soon after the budget is exceeded: {reply}, {len} members");
    assert!(receipt.unwrap_err().to_string().contains("store full"));
}

#[test]
fn staged_members_reserve_only_what_they_will_be_charged() {
    let mut options = options(Strategy::Rumor, 10_000);
    options.packed_sizes = true;
    let mut sim = Sim::start(Setup { nodes: vec![options; 2], ..Setup::default() });
    sim.budget = Some(StoreBudget { bytes: 60_000, headroom: 0, entry_bytes: 112, key_copies: 1, value_copies: 1 });
    sim.restart(0);
    sim.warm_up();

    let accepted = sim.with_member(0, |member, now| {
        // The second write is rolled back, and returns its share to the third.
        [0..1_000, 1_000..2_500, 1_000..2_000].map(|members| {
            let (_, receipt) = member.transact(now, |tx| command(tx, &sadd(members)));
            receipt.is_ok()
        })
    });
    assert_eq!(accepted, [true, false, true]);

    sim.run_for_ms(1_000);
    sim.send(0, &sadd(2_000..2_100));
}

#[test]
fn a_nearly_full_store_evicts_a_deleted_set_before_a_write_needs_its_space() {
    let mut sim = start(2, 20_000);
    sim.send(0, &sadd(0..12_000));
    sim.run_for_ms(10_000);

    sim.crash(1);
    sim.send(0, "del big");

    // Each entry costs one byte of the budget, and `kept` is the number of hidden entries that should remain.
    for (bytes, kept) in [(24_000, 12_000..12_003), (12_000, 11_498..11_501), (8_000, 8_190..8_193)] {
        let budget = StoreBudget { bytes, headroom: 0, entry_bytes: 1, key_copies: 0, value_copies: 0 };
        sim.with_member(0, |member, _| member.set_store_budget(budget));
        assert!(sim.member(0).purge_backlog() >= 2 * sim.member(0).store().map.hidden().saturating_sub(bytes));
        sim.run_for_ms(20_000);
        let hidden = sim.member(0).store().map.hidden();
        assert!(kept.contains(&hidden), "{hidden} hidden entries in a budget of {bytes}");
    }

    sim.restart(1);
    sim.run_for_ms(20_000);
    sim.assert_shown("big", "-", "after the return");
}

#[test]
#[ignore = "slow; the gate runs it"]
fn the_tables_shrink_after_most_keys_are_gone() {
    let budget = StoreBudget { bytes: 1 << 30, headroom: 0, entry_bytes: 160, key_copies: 1, value_copies: 1 };
    let slots = |sim: &Sim| sim.member(0).keys(Now::monotonic_ms(0)).slots();
    for write in ["set", "incr"] {
        let mut sim = start(1, 40_000);
        sim.with_member(0, |member, _| member.set_store_budget(budget));

        let run = |sim: &mut Sim, keys: std::ops::Range<usize>, command: &str| {
            let commands: Vec<_> = keys.map(|key| command.replace('#', &key.to_string())).collect();
            for batch in commands.chunks(6_000) {
                sim.send(0, &batch.join(" & "));
                sim.run_for_ms(100);
            }
        };

        run(&mut sim, 0..36_000, &format!("{write} # 1"));
        let full = slots(&sim);

        run(&mut sim, 0..36_000, "del #");
        for step in 0..400 {
            run(&mut sim, 0..1, &format!("set other {}", "x".repeat(step % 2 + 1)));
        }
        assert!(slots(&sim) < full * 5 / 9, "{write}");

        // The smaller tables grow again.
        run(&mut sim, 0..12_000, &format!("{write} # 1"));
        assert_eq!(live_entries(&sim), 12_001);
    }
}

#[test]
fn packing_stores_and_recovers_more_fields_than_there_are_slots() {
    let mut sim = start(1, 100);
    assert!(sim.try_run(0, &sadd(0..1_000)).unwrap_err().to_string().contains("store full"));

    sim.options[0].packed_sizes = true;
    sim.options[0].limits.as_mut().unwrap().store_text_bytes = 1 << 20;
    sim.restart(0);
    sim.run_for_ms(1_000);

    for members in [0..1, 1..1_000] {
        sim.send(0, &sadd(members));
        sim.run_for_ms(1_000);
    }

    sim.restart(0);
    sim.run_for_ms(1_000);
    assert_eq!(sim.show(0, "big").split(',').count(), 1_000);
    assert_eq!(sim.used(0), 2);
}

#[test]
fn kv_merge_and_txn_treat_a_key_of_any_type_alike() {
    let mut sim = start(1, 64);
    let request = |sim: &mut Sim, body: &str| {
        sim.deliver(0, format!(r#"{{"src":"c","dest":"n0","body":{{"msg_id":1,{body}}}}}"#).as_bytes()).unwrap();
        sim.run_for_ms(100);
    };
    sim.send(0, "incr n 5; hset h f v");

    request(&mut sim, r#""type":"kv_merge","entries":{"n":{"value":100,"ts":1},"h":{"value":1,"ts":1}}"#);
    assert_eq!([sim.show(0, "n"), sim.show(0, "h")], ["5", "{f=v}"]);

    request(&mut sim, r#""type":"txn","txn":[["w","n",1],["w","h",2]]"#);
    assert_eq!([sim.show(0, "n"), sim.show(0, "h")], ["1", "2"]);
    assert_eq!(sim.used(0), 3);

    let put = Operation::Put { key: Value::Text("k"), value: Value::Text("\u{fdd0}bQUJD"), ttl_ms: Some(1_000) };
    assert_eq!(sim.execute(0, put).unwrap_err().kind(), rumormill_core::OperationErrorKind::Reserved);
}

#[test]
fn keys_of_every_kind_move_into_free_slots() {
    let mut sim = start(2, 5_000);
    let repeat = |command: &str| Vec::from_iter((0..300).map(|at| command.replace('#', &at.to_string()))).join(" & ");
    sim.send(0, &repeat("set s# x 3000 & incr c# 1 & expire c# 3000"));
    sim.send(
        0,
        &format!("{} & set text x & set short x 60000 & hset h f x & expire h 60000 & set gone x", sadd(0..900)),
    );
    for at in 0..2 {
        sim.add(at, "named", 2);
    }
    sim.run_for_ms(20_000);

    sim.crash(1);
    sim.send(0, "del gone & srem big 5");
    sim.run_for_ms(100);

    let snapshot = sim.snapshot(0);
    let digest = sim.member(0).digest();
    let named = sim.member(0).counter("named");

    let mut has_more = true;
    while has_more {
        has_more = sim.with_member(0, |member, _| member.compact_slots(7));
    }

    assert!(sim.snapshot(0) == snapshot);
    assert_eq!(sim.member(0).digest(), digest);
    assert_eq!(sim.member(0).counter("named"), named);
    assert!(sim.member(0).keys(Now::monotonic_ms(0)).slots() <= 12);

    // This garbage makes the arena move the strings of the new owners.
    for len in 1..20 {
        sim.send(0, &repeat(&format!("set s# {} 3000", "x".repeat(40 + len))));
        sim.run_for_ms(100);
    }

    sim.execute(0, Operation::CounterDelete { name: "named" }).unwrap();
    sim.restart(1);
    sim.run_for_ms(70_000);

    for at in 0..2 {
        assert!(sim.snapshot(at).keys().eq(["0:big", "0:other", "0:text"]));
        assert!(sim.snapshot(at)["0:big"] == snapshot["0:big"]);
        assert_eq!(sim.member(at).counter("named"), None);
        assert_eq!(sim.member(at).store().map.tombstones(), 0);
    }
}
