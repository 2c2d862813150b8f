use rumormill_core::Config;

use super::files::{csv, json};
use super::plots::sheets;
use super::*;
use crate::settings::{FaultKind, SECOND};
use crate::sim::Program;

fn settings() -> Settings {
    Settings { nodes: 5, rate: 20.0, time_limit_us: 3 * SECOND, latency_us: 50_000, seed: 7, ..Settings::default() }
}

fn cells() -> Vec<(Cell, Program)> {
    let mut cells = Vec::new();
    for (fanout, interval_ms) in [(1, 100), (3, 100), (3, 400)] {
        for condition in [Condition::Calm, Condition::Partition] {
            let config = Config { fanout, gossip_interval_ms: Some(interval_ms), ..Config::default() };
            let cell = Cell { strategy: "rumor".to_owned(), fanout, interval_ms, condition };
            cells.push((cell, Program { config, ..Program::default() }));
        }
    }
    cells
}

fn sweep(jobs: usize) -> Sweep {
    let points = run(&settings(), &cells(), (2, jobs), &|| true, &mut Details::default()).unwrap();
    Sweep { settings: settings(), seeds: 2, command: "rumormill-lab sweep".to_owned(), points, counter: None }
}

#[test]
fn output_does_not_depend_on_the_thread_count() {
    let one = sweep(1);
    let three = sweep(3);
    assert_eq!(csv(&one), csv(&three));
    assert_eq!(json(&one).unwrap(), json(&three).unwrap());
    assert_eq!(screen(&one, 100), screen(&three, 100));

    let other = Sweep {
        points: run(&Settings { seed: 8, ..settings() }, &cells(), (2, 1), &|| true, &mut Details::default()).unwrap(),
        ..sweep(1)
    };
    assert_ne!(csv(&one), csv(&other));
}

#[test]
fn csv_and_json_can_be_read_back() {
    let sweep = sweep(2);
    let document: serde_json::Value = serde_json::from_str(&json(&sweep).unwrap()).unwrap();
    let points: Vec<Point> = serde_json::from_value(document["points"].clone()).unwrap();
    assert_eq!(points, sweep.points);
    assert_eq!(document["settings"]["nodes"], 5);

    let text = csv(&sweep);
    let mut lines = text.lines().map(|line| line.split(',').collect::<Vec<_>>());
    let names = lines.next().unwrap();
    let column = |line: &[&str], name: &str| line[names.iter().position(|other| *other == name).unwrap()].to_owned();
    for (line, point) in lines.zip(&sweep.points) {
        assert_eq!(line.len(), names.len());
        assert_eq!(column(&line, "fanout"), point.cell.fanout.to_string());
        assert_eq!(column(&line, "condition"), point.cell.condition.name());
        assert_eq!(column(&line, "messages_per_op_mean").parse::<f64>().unwrap(), point.messages_per_op.mean);
        assert_eq!(column(&line, "true_max_ms_max").parse::<f64>().ok(), point.true_max_ms.map(|spread| spread.max));
    }
    assert_eq!(text.lines().count(), 1 + sweep.points.len());
}

#[test]
fn statistics_are_consistent() {
    for point in &sweep(2).points {
        assert_eq!((point.runs, point.valid), (2, 2), "{point:?}");
        let median = point.true_median_ms.unwrap();
        let max = point.true_max_ms.unwrap();
        assert!(median.mean <= max.max && median.min >= 50.0, "{point:?}");
        assert!(point.messages_per_op.min <= point.messages_per_op.mean);

        let reached: Vec<f64> = point.coverage_ms.iter().map(|ms| ms.unwrap()).collect();
        assert_eq!(reached.len(), 5);
        assert!(reached[0] == 0.0 && reached.array_windows().all(|[earlier, later]| earlier <= later), "{reached:?}");

        // Little's law: a read misses the writes made during the time that a value takes to reach a node.
        assert!(point.lacking.unwrap().mean < 10.0 * (max.max / 1e3) + 1.0);
    }
}

#[test]
fn condition_overrides_the_partition_fault() {
    let mut common = settings();
    common.faults.kinds = vec![FaultKind::Loss, FaultKind::Partition];
    let kinds = |condition| {
        let cell = Cell { strategy: "rumor".to_owned(), fanout: 1, interval_ms: 1, condition };
        cell.settings(&common, 3).faults.kinds
    };
    assert_eq!(kinds(Condition::Calm), [FaultKind::Loss]);
    assert_eq!(kinds(Condition::Partition), [FaultKind::Loss, FaultKind::Partition]);
}

#[test]
fn sweet_spots_are_optimal() {
    let sweep = sweep(2);
    let spots = spots(&sweep);
    // There are no limits for five nodes.
    assert!(spots.iter().all(|spot| !spot.question.contains("limits")), "{spots:?}");
    let fewest = spots.iter().find(|spot| spot.question == "fewest messages").unwrap();
    let chosen = &sweep.points[fewest.point.unwrap()];
    assert!(sweep.of(Condition::Calm).all(|(_, point)| point.messages_per_op.mean >= chosen.messages_per_op.mean));
    assert!(chosen.front_max && chosen.front_median);
    let fastest = spots.iter().find(|spot| spot.question == "lowest maximum latency").unwrap();
    let chosen = &sweep.points[fastest.point.unwrap()];
    assert!(sweep.of(Condition::Calm).all(|(_, point)| point.max_ms() >= chosen.max_ms()));
}

#[test]
fn a_setting_that_exceeds_the_message_limit_is_no_sweet_spot() {
    let mut sweep = sweep(2);
    let is_chosen = |sweep: &Sweep| spots(sweep).iter().any(|spot| matches!(spot.point, Some(2 | 3)));
    assert!(is_chosen(&sweep));
    sweep.points[3].messages_per_op.max = 34.0;
    assert!(!is_chosen(&sweep));
    assert!(table::marks(&sweep, &sweep.points[3]).contains("≥30"));
    sweep.points.iter_mut().for_each(|point| point.messages_per_op.max = 50.0);
    assert_eq!(spots(&sweep).iter().map(|spot| &spot.answer).collect::<Vec<_>>(), ["none of these settings"]);
}

#[test]
fn a_catch_up_time_is_not_called_a_maximum() {
    let spot = spots(&sweep(2)).pop().unwrap();
    assert_eq!(spot.question, "fewest messages under partition");
    assert!(spot.answer.contains("catch-up after a heal") && !spot.answer.contains("max"), "{spot:?}");
}

#[test]
fn every_plot_renders_and_labels_its_points() {
    let sweep = sweep(2);
    let sheets = sheets(&sweep);
    let names: Vec<&str> = sheets.iter().map(|sheet| sheet.name.as_str()).collect();
    assert_eq!(names, ["cost-max", "cost-median", "coverage", "stale"]);
    let svg = sheets[0].standalone().unwrap();
    assert!(["1/100", "3/100", "3/400", "floor of any design"].iter().all(|text| svg.contains(text)));
    assert!(sheets.iter().all(|sheet| sheet.inline().is_ok()));
    let page = page::page(&sweep, &sheets).unwrap();
    assert!(page.starts_with("<!DOCTYPE html>"));
}

#[test]
fn every_run_must_meet_a_limit() {
    let mut point = sweep(1).points[0].clone();
    let limits = floors::GLOMERS[0];
    assert!(spots::meets(&point, &limits), "{point:?}");
    point.stable_max_ms = Some(Spread { mean: 500.0, min: 400.0, max: 600.0 });
    assert!(!spots::meets(&point, &limits));
    point.stable_max_ms = None;
    assert!(!spots::meets(&point, &limits), "a missing statistic should fail the limit");
}

#[test]
fn workload_without_sets_reports_convergence() {
    let settings = Settings { workload: crate::settings::Workload::PnCounter, ..settings() };
    let points = run(&settings, &cells()[..2], (1, 1), &|| true, &mut Details::default()).unwrap();
    assert!(points.iter().all(|point| point.true_max_ms.is_none() && point.max_ms().is_some()), "{points:?}");
    let sweep = Sweep { settings, seeds: 1, command: String::new(), points, counter: None };
    assert!(screen(&sweep, 100).contains("all equal"));
    assert!(sheets(&sweep).iter().any(|sheet| sheet.name == "cost-max"));
}
