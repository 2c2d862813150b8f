use rumormill_core::{Config, Strategy};

use super::output::{csv, json};
use super::*;
use crate::studies::experiments::coverage::answer;

fn screen(groups: &[Group], width: u16) -> String {
    answer(groups).screen(width)
}

fn is_as_expected(groups: &[Group]) -> bool {
    answer(groups).passed
}

fn program() -> Program {
    Program::default()
}

fn case(nodes: usize, fanout: u8, seed: u64) -> Case {
    Case { nodes, fanout, seed, latency_us: SECOND / 10, interval_ms: None, push_only: false }
}

fn push_only(nodes: usize, fanout: u8, seed: u64) -> Case {
    Case { push_only: true, ..case(nodes, fanout, seed) }
}

#[test]
fn push_coverage_matches_the_theory() {
    let nodes = 600;
    let clusters = 5;

    for fanout in [2, 3, 5] {
        let runs: Vec<Spreading> =
            (0..clusters).map(|seed| spread(push_only(nodes, fanout, seed), &program()).unwrap()).collect();

        let mean = runs.iter().filter_map(Spreading::share).sum::<f64>() / clusters as f64;
        let theory = theory::final_share(f64::from(fanout));
        let tolerance = theory::tolerance(f64::from(fanout), nodes, clusters as usize);
        assert!(
            (mean - theory).abs() < tolerance,
            "seeds 0 to {}, K = {fanout}: {mean} against {theory}, tolerance {tolerance}",
            clusters - 1
        );
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn each_reached_node_pushes_once() {
    let run = spread(case(300, 3, 1), &program()).unwrap().push.unwrap();
    let reached = *run.reached.last().unwrap() as u64;
    // The last nodes to receive it find few peers that are not known to have it.
    assert!((290 * reached / 100..=3 * reached).contains(&run.messages), "seed 1: {}, {reached}", run.messages);
    assert_eq!(run.reached[0], 1);
    assert!(
        run.reached[1] == 4 && run.reached.array_windows().all(|[earlier, later]| earlier < later),
        "{:?}",
        run.reached
    );
}

#[test]
#[ignore = "slow; the gate runs it"]
fn anti_entropy_reaches_every_node_and_goes_quiet() {
    for fanout in [1, 2] {
        let run = spread(case(200, fanout, 3), &program()).unwrap();
        assert!(run.share().is_some_and(|share| share < 1.0) && run.all_us().is_some(), "seed 3, K = {fanout}");

        let whole = run.whole.unwrap();
        assert!(whole.silent_us.is_some(), "seed 3, K = {fanout}");
        // Each of the other nodes needs at least one message.
        assert!((199..=whole.messages_until_silent).contains(&whole.messages_until_all), "seed 3, K = {fanout}");
    }
}

#[test]
fn rounds_grow_logarithmically() {
    let rounds = |nodes: usize| {
        let pushed = |seed| spread(push_only(nodes, 2, seed), &program()).unwrap().push.unwrap();
        let all: usize = (0..4).map(|seed| pushed(seed).rounds_until(0.9)).sum();
        all as f64 / 4.0
    };
    let [small, middle, large] = [50, 200, 800].map(rounds);

    let first = middle - small;
    let second = large - middle;
    // Each quadrupling of the nodes adds the same number of rounds: about two at K = 2.
    assert!((0.5..=4.0).contains(&first) && (0.5..=4.0).contains(&second), "seeds 0 to 3: {small}, {middle}, {large}");
}

#[test]
fn output_is_deterministic_and_round_trips() {
    let measure = || groups((0..2).map(|seed| spread(case(60, 2, seed), &program()).unwrap()).collect());
    let a = measure();
    let b = measure();
    let text = json(&a, "command").unwrap();
    assert_eq!(text, json(&b, "command").unwrap());

    let document: serde_json::Value = serde_json::from_str(&text).unwrap();
    let read: Vec<Group> = serde_json::from_value(document["groups"].clone()).unwrap();
    assert_eq!(read, a);
    assert!(is_as_expected(&a));

    // One node never receives the value.
    let mut lost = a.clone();
    lost[0].runs[0].whole.as_mut().unwrap().arrivals_us.pop();
    assert!(!is_as_expected(&lost) && screen(&lost, 100).contains("never reached"));

    let lines: Vec<String> = csv(&a).lines().map(str::to_owned).collect();
    assert_eq!(lines.len(), 1 + a.len());
    assert!(lines.iter().all(|line| line.split(',').count() == lines[0].split(',').count()));
    let share: f64 = lines[1].split(',').nth(3).unwrap().parse().unwrap();
    assert_eq!(share, a[0].spread(Spreading::share).unwrap().mean);

    assert!(sheets(&a).iter().all(|sheet| sheet.standalone().is_ok()));
}

#[test]
#[ignore = "slow; the gate runs it"]
fn ten_thousand_nodes_match_the_theory_with_pushes_only() {
    let nodes = 10_000;
    let seed = 2;

    let run = spread(push_only(nodes, 3, seed), &program()).unwrap();
    assert!(run.whole.is_none() && !run.is_incomplete());

    let groups = groups(vec![run]);
    assert!(is_as_expected(&groups), "seed {seed}: {}", screen(&groups, 100));
    assert!(screen(&groups, 100).contains("94.0 %") && !screen(&groups, 100).contains("repair"));
    assert_eq!(sheets(&groups).len(), 1, "the plot over time should be omitted");
}

#[test]
fn relay_reaches_all_nodes_in_two_delays() {
    let nodes = 300;
    let seed = 4;
    let relay = Program { config: Config { strategy: Strategy::Relay, ..Config::default() }, ..program() };

    let run = spread(case(nodes, 2, seed), &relay).unwrap();
    assert!(run.push.is_none() && run.all_us().is_some_and(|us| us <= 2 * run.case.latency_us), "seed {seed}: {run:?}");
    assert!(run.whole.as_ref().unwrap().messages_until_all <= nodes as u64, "seed {seed}");

    let groups = groups(vec![run]);
    assert!(is_as_expected(&groups) && !screen(&groups, 100).contains("theory"));
    assert_eq!(sheets(&groups).len(), 1, "the plot over rounds should be omitted");
}
