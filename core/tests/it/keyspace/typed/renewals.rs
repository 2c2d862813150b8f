//! Renewed keys and rate limiters while a member is down, and in full stores.

use super::*;

#[test]
fn a_node_that_was_down_does_not_expire_what_the_others_kept_renewing() {
    const USERS: usize = 150;
    for strategy in Strategy::ALL {
        // With small messages and constant renewals, the returning node gets many skips before the latest renewals.
        let mut options = options(strategy, 2_000);
        options.config.max_message_bytes = min_message_bytes(&options);
        let links = Links { delay: Delay::Uniform { least_us: 10_000, most_us: 20_000 }, ..LAN };
        let mut sim = Sim::start(Setup { nodes: vec![options; 3], links, form: Form::Compact, ..Setup::default() });
        sim.warm_up();

        for user in 0..USERS {
            let login = if user % 2 == 0 { format!("set u{user} x") } else { format!("hset u{user} f x") };
            sim.send(0, &format!("{login} & expire u{user} 8000"));
        }

        sim.run_for_ms(2_000);
        sim.crash(2);
        for step in 0..1_800 {
            if step == 600 {
                sim.restart(2);
            }
            assert_eq!(sim.send(0, &format!("expire u{} 8000", step * 7 % USERS)), "true", "step {step}");
            sim.run_for_ms(20);
        }

        assert!((0..3).all(|at| sim.snapshot(at).len() == USERS), "{}", sim.summary());
        sim.run_for_ms(30_000);
        assert_eq!([0, 1, 2].map(|at| sim.used(at)), [0; 3]);
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_rate_limiter_needs_constant_space_while_a_member_is_down() {
    for strategy in Strategy::ALL {
        let mut sim = Sim::three(strategy, 10_000);
        sim.crash(2);

        let mut used = Vec::new();
        for step in 0..3_000 {
            let at = step % 2;
            let user = step / 2 % 5;
            if sim.send(at, &format!("incr u{user} 1")) == "Ok(1)" {
                sim.send(at, &format!("expire u{user} 300"));
            }
            sim.run_for_ms(20);
            used.push(sim.used(0));
        }

        let peak = |range: std::ops::Range<usize>| used[range].iter().copied().max().unwrap();
        assert!(peak(2_000..3_000) <= peak(500..1_000) + 30, "{used:?}");
    }
}

#[test]
fn a_full_node_does_not_evict_a_hash_whose_fields_it_cannot_store_yet() {
    let mut sim = Sim::start(Setup {
        nodes: vec![options(Strategy::Relay, 100), options(Strategy::Relay, 4)],
        ..Setup::default()
    });
    sim.warm_up();
    // The small store has one slot left, and the hash needs two.
    sim.send(0, "set a x; set b x; set c x");
    sim.run_for_ms(100);

    sim.send(0, "hset k f x");
    sim.run_for_ms(10_000);

    sim.send(0, "del a");
    sim.run_for_ms(30_000);
    sim.assert_shown("k", "{f=x}", "");
}
