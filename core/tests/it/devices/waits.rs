//! `may_overwrite`, `may_power_down` and `has_caught_up_with` on diskless sensors. `rumormill-device` tests them with
//! flash.

use rumormill_core::storage::{Heap, Limits};
use rumormill_core::{Change, Config, Member, NodeIndex, Now, ServiceApi as _, SinkFull, Value, fixed_storage};
use rumormill_sim::{Cluster, Delay, Links, Speaker};

use crate::support::node_with_limits;
use crate::support::{Rng, each_strategy_with, for_seeds, reseed, reseeded, sample, seeds};

fixed_storage! {
    struct Field { nodes: 8, rows: 32, known_peers: 8, keys: 8, rumors: 8, relay: 1, ..Limits::LEAST }
}

type Radio = Cluster<Speaker<Field>>;
type Wait = fn(&mut Member<Field>, Now, &[&str]) -> bool;

const IDS: [&str; 8] = ["s0", "s1", "s2", "s3", "s4", "s5", "s6", "s7"];
const GATEWAY: &[&str] = &["s0"];
const SENSOR: usize = 7;
const KEY: Value<'_> = Value::Int(0);
const MINUTE_MS: u64 = 60_000;

/// Starts the first `running` members, without wall clocks.
fn radio(running: usize, loss: f64, seed: u64) -> Radio {
    let links = Links { delay: Delay::Uniform { least_us: 10_000, most_us: 30_000 }, loss, ..Links::default() };
    let mut radio = Radio::vacant(IDS, links, reseed(seed));
    for at in 0..8 {
        radio.set_clock(at, None);
    }
    for at in 0..running {
        boot(&mut radio, at);
    }
    radio
}

fn boot(radio: &mut Radio, at: usize) {
    radio.start(at, |seat| Speaker::new(seat.member(Config::default()), |_| true, 222));
}

/// Leaves only the links between members whose positions differ by at most one.
fn place(radio: &mut Radio, positions: [usize; 8]) {
    radio.heal();
    for (from, to) in (0..8).flat_map(|from| (0..8).map(move |to| (from, to))) {
        if positions[from].abs_diff(positions[to]) > 1 {
            radio.cuts_mut().add(from, to);
        }
    }
}

fn update(radio: &mut Radio, at: usize, change: Change<'_>) {
    radio.with(at, |node, now| node.update(now, change)).unwrap();
}

fn write(radio: &mut Radio, at: usize, value: i64) {
    update(radio, at, Change::Write { key: KEY, value: Value::Int(value) });
}

fn read<'r>(radio: &'r Radio, key: Value<'_>) -> Option<Value<'r>> {
    radio.node(0).store().map.get(key).map(|(value, _)| value)
}

/// Returns the milliseconds that a node has waited, or `None` after ten minutes.
fn wait(radio: &mut Radio, at: usize, stay_on: &[&str], is_over: Wait) -> Option<u64> {
    let start_us = radio.now_us();
    while !radio.with(at, |node, now| is_over(node, now, stay_on)) {
        radio.step(start_us + 10 * MINUTE_MS * 1_000)?;
    }
    Some((radio.now_us() - start_us) / 1_000)
}

/// The last member of a line wakes ten times, and replaces what the gateway has written or deleted meanwhile. Returns
/// the lengths of its waits.
fn waits_on_a_line(hops: usize, seed: u64) -> Vec<u64> {
    let mut radio = radio(hops, 0.2, seed);
    let mut waits = Vec::new();
    place(&mut radio, [0, 1, 2, 3, 4, 5, 6, 7]);
    if seed % 2 == 1 {
        radio.set_clock(0, Some(0));
    }

    for start in 1..=10 {
        for value in 1..5 {
            write(&mut radio, 0, -value);
        }
        if start % 3 == 0 {
            update(&mut radio, 0, Change::Delete { key: KEY });
        }

        boot(&mut radio, hops);
        waits.push(wait(&mut radio, hops, GATEWAY, Member::may_overwrite).expect("it should catch up"));

        write(&mut radio, hops, start);
        update(&mut radio, hops, Change::Add(1));
        assert!(
            radio.with(hops, |node, now| node.may_overwrite(now, GATEWAY) && node.has_caught_up_with(NodeIndex(0)))
        );

        waits.push(wait(&mut radio, hops, GATEWAY, Member::may_power_down).expect("it should get a confirmation"));
        radio.crash(hops);
        assert_eq!(read(&radio, KEY), Some(Value::Int(start)));
        assert_eq!(radio.node(0).store().counter.value(), start.into());
        radio.run_for_ms(MINUTE_MS);
    }
    waits
}

#[test]
#[ignore = "slow; the gate runs it"]
fn both_waits_end_over_several_hops_and_never_early() {
    for hops in [1, 3, 6, 7] {
        let seeds = seeds(10).inspect(|seed| eprintln!("seed {seed}"));
        let mut waits: Vec<_> = seeds.flat_map(|seed| waits_on_a_line(hops, seed)).collect();

        waits.sort_unstable();
        println!("{hops} hops: median {} ms, longest {} ms", waits[waits.len() / 2], waits[waits.len() - 1]);
        assert!(waits[waits.len() / 2] <= 3_000 * hops as u64, "{hops} hops: {waits:?}");
    }
}

/// Where a sensor is in its cycle.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Phase {
    Asleep,
    WaitsToWrite,
    WaitsToSleep,
}

#[test]
#[ignore = "slow; the gate runs it"]
fn sensors_that_reach_the_gateway_through_sleeping_neighbours_lose_nothing() {
    for_seeds(sample(5), |seed| {
        let mut radio = radio(1, 0.2, seed);
        let mut rng = Rng::new(seed);
        place(&mut radio, [0, 1, 1, 1, 2, 2, 2, 2]);

        let mut phases = [Phase::Asleep; 8];
        let mut starts = [0; 8];
        while starts[1..].iter().any(|starts| *starts < 8) || phases != [Phase::Asleep; 8] {
            assert!(radio.now_us() < 120 * MINUTE_MS * 1_000, "{starts:?} starts, and the phases are {phases:?}");
            for at in 1..8 {
                let [key, value] = [at as i64, starts[at]].map(Value::Int);
                match phases[at] {
                    // The first three sensors keep waking, because the others reach the gateway only through them.
                    Phase::Asleep => {
                        if rng.below(300) == 0 && (at < 4 || starts[at] < 8) {
                            boot(&mut radio, at);
                            update(&mut radio, at, Change::Add(1));
                            starts[at] += 1;
                            phases[at] = Phase::WaitsToWrite;
                        }
                    }
                    Phase::WaitsToWrite => {
                        let may_overwrite = radio.with(at, |node, now| node.may_overwrite(now, GATEWAY));
                        if may_overwrite {
                            update(&mut radio, at, Change::Write { key, value });
                            phases[at] = Phase::WaitsToSleep;
                        }
                    }
                    Phase::WaitsToSleep => {
                        let may_power_down = radio.with(at, |node, now| node.may_power_down(now, GATEWAY));
                        if may_power_down {
                            assert_eq!(read(&radio, key), Some(value));
                            radio.crash(at);
                            phases[at] = Phase::Asleep;
                        }
                    }
                }
            }
            radio.run_for_ms(100);
        }

        assert_eq!(radio.node(0).store().counter.value(), starts.iter().sum::<i64>().into());
    });
}

/// The sensor adds 1 in each of nine starts. In the last, it at first reaches only a neighbour that has missed three of
/// them. Returns the gateway's count.
fn counted_after_an_outdated_neighbour(is_over: Wait) -> i128 {
    let mut radio = radio(3, 0.0, 0);
    for start in 1..=9 {
        match start {
            6 => radio.partition(&[2]),
            9 => place(&mut radio, [0, 0, 2, 9, 9, 9, 9, 2]),
            _ => {}
        }
        boot(&mut radio, SENSOR);
        update(&mut radio, SENSOR, Change::Add(1));
        assert_eq!(wait(&mut radio, SENSOR, GATEWAY, is_over).is_some(), start < 9);
    }

    place(&mut radio, [0, 0, 1, 9, 9, 9, 9, 2]);
    wait(&mut radio, SENSOR, GATEWAY, is_over).unwrap();
    radio.node(0).store().counter.value()
}

#[test]
fn a_sensor_that_wakes_next_to_an_outdated_neighbour_loses_no_addition() {
    assert_eq!(counted_after_an_outdated_neighbour(Member::may_power_down), 9);
    // Waiting for agreement alone does not keep the sensor from continuing the neighbour's total.
    assert_eq!(counted_after_an_outdated_neighbour(|node, now, _| node.standing(NodeIndex(0), now.at).agrees), 8);
}

/// The sensor wakes six times, while two members write in turn, once per `period` steps of 100 ms.
fn wake_beside_writers(mut radio: Radio, writers: [usize; 2], period: usize, within_steps: usize) {
    let mut step = 0_usize;
    for start in 1..=6 {
        boot(&mut radio, SENSOR);
        update(&mut radio, SENSOR, Change::Add(1));
        for is_over in [Member::may_overwrite as Wait, Member::may_power_down] {
            let last_step = step + within_steps;
            let mut has_ended = false;
            while !has_ended {
                assert!(step < last_step, "start {start}");
                if step.is_multiple_of(period) {
                    write(&mut radio, writers[step / period % 2], step as i64);
                }
                step += 1;
                radio.run_for_ms(100);
                has_ended = radio.with(SENSOR, |node, now| is_over(node, now, GATEWAY));
            }
        }
        assert_eq!(radio.node(0).store().counter.value(), start);
    }
}

#[test]
fn the_waits_end_next_to_a_gateway_that_never_pauses() {
    wake_beside_writers(radio(3, 0.2, 0), [0, 1], 1, 600);
}

#[test]
fn the_waits_end_over_seven_hops_with_eight_writes_a_minute() {
    let mut radio = radio(7, 0.2, 0);
    place(&mut radio, [0, 1, 2, 3, 4, 5, 6, 7]);
    wake_beside_writers(radio, [2, 5], 75, 6_000);
}

#[test]
fn a_sensor_fetches_a_confirmation_from_its_relay_after_a_long_outage_of_the_gateway() {
    for_seeds(sample(5), |seed| {
        let mut radio = radio(8, 0.0, seed);
        let positions = [0, 1, 2, 2, 2, 2, 2, 2];
        place(&mut radio, positions);
        radio.fall_silent(10 * MINUTE_MS);

        // The sensors learn not to expect the gateway, and stop polling for its agreement.
        radio.partition(&[0]);
        write(&mut radio, SENSOR, 1);
        radio.run_for_ms(MINUTE_MS);
        write(&mut radio, SENSOR, 2);
        assert_eq!(wait(&mut radio, SENSOR, GATEWAY, Member::may_power_down), None);

        // The relay announces the gateway's confirmation only once, and that is lost.
        place(&mut radio, [0, 1, 9, 9, 9, 9, 9, 9]);
        radio.with(1, |node, _| node.copy_now_to(NodeIndex(0)));
        radio.run_for_ms(200);
        assert!(radio.node(1).is_settled());

        place(&mut radio, positions);
        let waited_ms = wait(&mut radio, SENSOR, GATEWAY, Member::may_power_down);
        // The wait asks its six neighbours in turn, at most 10 s apart.
        assert!(waited_ms.is_some_and(|ms| ms < 61_000), "{waited_ms:?} ms");
    });
}

#[derive(Debug, PartialEq)]
struct Allowed {
    overwriting: bool,
    powering_down: bool,
}

#[test]
fn every_listed_member_is_needed_and_a_diskless_node_needs_one() {
    let mut radio = radio(2, 0.0, 0);
    write(&mut radio, 1, 1);
    radio.run_for_ms(MINUTE_MS);

    let mut ask = |ids| {
        radio.with(1, |node, now| Allowed {
            overwriting: node.may_overwrite(now, ids),
            powering_down: node.may_power_down(now, ids),
        })
    };
    for ids in [GATEWAY, &["s0", "s1"]] {
        assert_eq!(ask(ids), Allowed { overwriting: true, powering_down: true }, "{ids:?}");
    }
    for ids in [&["s0", "s2"], &["s0", "stranger"]] {
        assert_eq!(ask(ids), Allowed { overwriting: false, powering_down: false }, "{ids:?}");
    }
    for ids in [&[][..], &["s1"]] {
        assert_eq!(ask(ids), Allowed { overwriting: true, powering_down: false }, "{ids:?}");
    }
}

#[test]
fn a_message_from_before_the_start_does_not_end_the_wait() {
    let mut now = Now::monotonic_ms(0);
    let [mut gateway, mut sensor] = ["s0", "s1"].map(|me| {
        Member::<Field>::join(reseeded(Config { incarnation: 2, ..Config::default() }), me, ["s0", "s1"], now).unwrap()
    });

    now.at = gateway.poll_timeout().unwrap().at;
    gateway.handle_timeout(now);
    let mut delayed = Vec::new();
    gateway.poll_compact(now, 222, &mut delayed).unwrap().unwrap();
    sensor.handle_compact(now, "s0", &delayed).unwrap();

    assert!(!sensor.may_overwrite(now, GATEWAY));
}

#[test]
fn a_node_that_has_settled_stays_caught_up_with_every_member() {
    let mut radio = radio(8, 0.0, 0);
    for at in 1..8 {
        boot(&mut radio, at);
        radio.fall_silent(MINUTE_MS);
        write(&mut radio, at, 1);
        assert!((0..8).all(|member| radio.node(at).has_caught_up_with(NodeIndex(member))), "node {at}");
    }
}

#[test]
fn a_message_size_that_fits_only_compact_frames_is_accepted() {
    let now = Now::monotonic_ms(0);
    let join = |max_message_bytes| {
        Member::<Field>::join(Config { max_message_bytes, incarnation: 1, ..Config::default() }, "s0", IDS, now)
    };
    assert!(join(149).unwrap_err().to_string().starts_with("max_message_bytes must be from 150 to "));

    let mut node = join(222).unwrap();
    node.update(now, Change::Write { key: KEY, value: KEY }).unwrap();
    assert_eq!(node.poll_transmit(now, &mut Vec::new()), Err(SinkFull));
    assert!(node.poll_compact(now, 51, &mut Vec::new()).unwrap_err().to_string().contains("min_compact_bytes"));
    assert!(node.poll_compact(now, 222, &mut Vec::new()).unwrap().is_some());
}

#[test]
fn a_diskless_sensor_is_awake_for_under_a_second_with_any_strategy_and_interval() {
    for (strategy, gossip_interval_ms) in each_strategy_with([None, Some(60_000)]) {
        eprintln!("{strategy:?}, interval {gossip_interval_ms:?}");
        let mut radio = radio(0, 0.0, 0);
        let config = Config { strategy, gossip_interval_ms, ..Config::default() };
        radio.start(0, |seat| Speaker::new(seat.member(config), |_| true, 222));

        for start in 1..=42 {
            let at = 1 + start as usize % 7;
            radio.start(at, |seat| Speaker::new(seat.member(config), |_| true, 222));
            let first_ms = wait(&mut radio, at, GATEWAY, Member::may_overwrite).unwrap();
            write(&mut radio, at, start);
            let awake_ms = first_ms + wait(&mut radio, at, GATEWAY, Member::may_power_down).unwrap();
            assert!(awake_ms < 1_000 && read(&radio, KEY) == Some(Value::Int(start)), "start {start}: {awake_ms} ms");
            radio.crash(at);
            radio.run_for_ms(1_000);
        }
    }
}

/// The clock of the scenarios that pass messages by hand, so that no timer helps.
const NOW: Now = Now::monotonic_ms(0);

fn join(me: &str, config: Config) -> Member<Heap> {
    Member::join_with_limits(reseeded(config), crate::support::limits(3), me, ["s0", "s1", "s2"], NOW).unwrap()
}

/// Delivers the pending messages for `to`, and loses the others.
fn pass(from: &mut Member<Heap>, to: &mut Member<Heap>) {
    let mut message = Vec::new();
    while let Some(peer) = from.poll_compact(NOW, 4_096, &mut message).unwrap() {
        if peer == to.me() {
            to.handle_compact(NOW, from.id(from.me()), &message).unwrap();
        }
        message.clear();
    }
}

/// Returns the receivers of the lost messages.
fn lose(from: &mut Member<Heap>, now: Now) -> Vec<NodeIndex> {
    std::iter::from_fn(|| from.poll_compact(now, 4_096, &mut Vec::new()).unwrap()).collect()
}

#[test]
fn a_wait_backs_off_while_its_member_is_silent() {
    let mut sensor = join("s2", Config { gossip_interval_ms: Some(60_000), ..Config::default() });
    let mut now = NOW;
    let mut asked_ms = Vec::new();
    while asked_ms.len() < 9 {
        assert!(!sensor.may_overwrite(now, GATEWAY));
        let asked = lose(&mut sensor, now);
        if asked.contains(&NodeIndex(0)) {
            asked_ms.push(now.at.ms_since(NOW.at));
        }
        assert_eq!(asked.contains(&NodeIndex(1)), asked_ms.len() == 3, "it should look for a neighbour once");
        now.at = sensor.poll_timeout().unwrap().at;
        sensor.handle_timeout(now);
    }

    assert_eq!(asked_ms[..3], [0, 200, 600]);
    // The member now counts as out of range, and the pauses have a jitter.
    for ([earlier, later], pause_ms) in asked_ms[2..].array_windows().zip([800, 1_600, 3_200, 6_400, 8_000, 8_000]) {
        assert!((later - earlier).abs_diff(pause_ms) <= pause_ms / 4, "{asked_ms:?}");
    }
}

#[test]
fn a_gateway_that_starts_to_save_before_sending_confirms_only_what_it_has_saved() {
    let config = reseeded(Config { durable: true, ..Config::default() });
    let mut node = node_with_limits::<Heap>(config, crate::support::disk::limits()).unwrap();
    node.recover("s0", ["s0", "s1", "s2"]).unwrap().finish(NOW).unwrap();
    let gateway = node.member_mut().unwrap();
    let mut sensor = join("s2", Config { incarnation: 1, ..Config::default() });
    gateway.save_before_sending(NOW);
    let start = gateway.poll_persist(NOW, &mut Vec::new()).unwrap().unwrap();
    gateway.handle_persisted(NOW, start.number);

    sensor.update(NOW, Change::Write { key: KEY, value: KEY }).unwrap();
    assert!(!sensor.may_power_down(NOW, GATEWAY));
    pass(&mut sensor, gateway);
    assert_eq!(gateway.next_peer(), None);

    let batch = gateway.poll_persist(NOW, &mut Vec::new()).unwrap().expect("the batch should be due");
    assert_eq!(gateway.next_peer(), None);

    gateway.handle_persisted(NOW, batch.number);
    pass(gateway, &mut sensor);
    assert!(sensor.may_power_down(NOW, GATEWAY));
}

#[test]
fn a_covering_vector_does_not_allow_overwriting() {
    let [mut gateway, mut sensor] = ["s0", "s2"].map(|me| join(me, Config::default()));
    assert!(!sensor.may_overwrite(NOW, GATEWAY));

    // The gateway has a write behind a gap, which its vector does not show.
    let late = br#"{"src":"s1","dest":"s0","body":{"type":"gossip","inc":1,"data":[["s1@1",100,["w",0,7,99]]]}}"#;
    gateway.handle_gossip(NOW, late).unwrap();
    lose(&mut gateway, NOW);
    pass(&mut sensor, &mut gateway);
    pass(&mut gateway, &mut sensor);

    assert!(gateway.store().map.get(KEY).is_some());
    assert!(sensor.store().map.get(KEY).is_none());
    assert!(sensor.has_caught_up_with(NodeIndex(0)));
    assert!(!sensor.may_overwrite(NOW, GATEWAY));
}

#[test]
fn an_empty_new_row_does_not_confirm_the_changes_in_the_previous_one() {
    let [mut gateway, mut earlier, mut sensor] = [("s0", 1), ("s2", 9), ("s2", 2)]
        .map(|(me, incarnation)| join(me, Config { incarnation, ..Config::default() }));
    for start in [&mut earlier, &mut sensor] {
        assert!(!start.may_overwrite(NOW, GATEWAY));
        pass(start, &mut gateway);
    }

    sensor.update(NOW, Change::Add(1)).unwrap();
    pass(&mut gateway, &mut sensor);
    assert_eq!(sensor.incarnation(), 10);
    assert_eq!(gateway.store().counter.value(), 0);
    assert!(!sensor.may_power_down(NOW, GATEWAY));
}

/// Leaves only these one-way links.
fn connect(radio: &mut Radio, links: &[(usize, usize)]) {
    radio.heal();
    let all = (0..8).flat_map(|from| (0..8).map(move |to| (from, to)));
    for (from, to) in all.filter(|link| !links.contains(link)) {
        radio.cuts_mut().add(from, to);
    }
}

const STRANDED: Value<'_> = Value::Int(1);

/// The sensor's previous start has written [`STRANDED`], which only members 1 and 2 have. Its current start has used
/// the same dot to write -1 to [`KEY`], which nobody has yet.
fn with_a_reused_dot() -> Radio {
    let mut radio = radio(3, 0.0, 0);
    let wake_and_write = |radio: &mut Radio, key, value| {
        connect(radio, &[(0, SENSOR), (SENSOR, 0)]);
        boot(radio, SENSOR);
        wait(radio, SENSOR, GATEWAY, Member::may_overwrite).unwrap();
        connect(radio, &[]);
        let write = Change::Write { key, value: Value::Int(value) };
        let dot = radio.with(SENSOR, |node, now| node.update(now, write)).unwrap().unwrap();
        dot.seq
    };

    for start in 0..5 {
        wake_and_write(&mut radio, KEY, start);
        radio.heal();
        wait(&mut radio, SENSOR, &IDS[..3], Member::may_power_down).unwrap();
    }

    let seq = wake_and_write(&mut radio, STRANDED, 1);
    place(&mut radio, [9, 0, 0, 0, 0, 0, 0, 0]);
    wait(&mut radio, SENSOR, &IDS[1..3], Member::may_power_down).unwrap();
    radio.run_for_ms(100);

    assert_eq!(wake_and_write(&mut radio, KEY, -1), seq);
    radio
}

#[test]
fn an_acknowledgement_of_a_reused_dot_does_not_allow_powering_down() {
    let mut radio = with_a_reused_dot();
    connect(&mut radio, &[(0, 1), (1, 0), (0, SENSOR)]);
    assert_eq!(wait(&mut radio, SENSOR, GATEWAY, Member::may_power_down), None);
    assert!(read(&radio, STRANDED).is_some());

    radio.heal();
    wait(&mut radio, SENSOR, GATEWAY, Member::may_power_down).unwrap();
    assert_eq!(read(&radio, KEY), Some(Value::Int(-1)));
}

#[test]
fn a_continued_row_does_not_cover_what_a_distant_member_has() {
    let mut radio = with_a_reused_dot();
    // Members 1 and 2 learn of the start through the gateway, and then agree with each other.
    connect(&mut radio, &[(0, 1), (1, 2), (2, 1)]);
    radio.run_for_ms(10 * MINUTE_MS);

    connect(&mut radio, &[(1, SENSOR)]);
    radio.with(1, |node, now| assert!(!node.may_overwrite(now, &[IDS[SENSOR]])));
    radio.run_for_ms(100);
    assert!(radio.node(SENSOR).store().map.get(STRANDED).is_none(), "the request should carry only a digest");
    assert!(!radio.node(SENSOR).has_caught_up_with(NodeIndex(2)));
}
