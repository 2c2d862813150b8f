#![allow(clippy::unwrap_used)]

use super::*;
use crate::history::Call;
use crate::recording::{Event, Request};
use crate::settings::{Planned, Scheduled, Settings};

/// A runner that decides by a predicate which cases fail, and counts the runs.
struct Rule<F> {
    fails: F,
    runs: usize,
    max: usize,
}

impl<F: Fn(&Case) -> bool> Runner for Rule<F> {
    fn fail(&mut self, cases: &[Case], _: bool) -> Result<Vec<bool>, Stop> {
        self.runs += cases.len();
        if self.runs > self.max { Err(Stop::Time) } else { Ok(cases.iter().map(&self.fails).collect()) }
    }
}

/// 10 s with 200 values, two partitions and a kill, on five nodes.
fn long() -> Case {
    let settings = Settings { time_limit_us: 10 * SECOND, recovery_us: 10 * SECOND, ..Settings::default() };
    let add = |at: usize| {
        let call = Call::Add(at as i64);
        Event::Request(Request { at_us: at as Micros * 50_000, client: at % 5, node: at % 5, call })
    };
    let fault = |at_s: Micros, what| Event::Fault(Scheduled { at_us: at_s * SECOND, what });
    let faults = [
        fault(1, Planned::Isolate(vec![1])),
        fault(2, Planned::Heal),
        fault(3, Planned::Kill(3)),
        fault(4, Planned::Restart(3)),
        fault(5, Planned::Isolate(vec![4, 2])),
        fault(6, Planned::Heal),
    ];
    Case::new(&settings, crate::recording::sorted((0..200).map(add).chain(faults).collect()))
}

fn lines(case: &Case) -> Vec<String> {
    case.events.iter().map(ToString::to_string).collect()
}

fn has(case: &Case, value: i64) -> bool {
    case.events.iter().any(|event| matches!(event, Event::Request(request) if request.call == Call::Add(value)))
}

fn search(fails: impl Fn(&Case) -> bool, max: usize) -> (Smallest, usize) {
    let mut rule = Rule { fails, runs: 0, max };
    let found = smallest(long(), &Suspects::default(), &mut rule).unwrap();
    assert!((rule.fails)(&found.case), "{:?}", lines(&found.case));
    (found, rule.runs)
}

#[test]
fn only_necessary_events_and_nodes_remain() {
    let cut = |case: &Case| {
        case.events
            .iter()
            .any(|event| matches!(event, Event::Fault(fault) if matches!(fault.what, Planned::Isolate(_))))
    };
    let (found, runs) = search(|case| has(case, 17) && has(case, 171) && cut(case), 10_000);
    assert!(found.is_complete);
    let whats: Vec<String> = lines(&found.case).iter().map(|line| line.split(' ').skip(3).collect()).collect();
    assert_eq!(whats.iter().filter(|what| what.starts_with("add")).count(), 2, "{:?}", lines(&found.case));
    assert_eq!((found.case.events.len(), found.case.nodes.len()), (3, 2), "{:?}", lines(&found.case));
    assert!(found.case.length_us() < SECOND / 10, "{}", found.case.length_us());
    assert!(runs < 400, "{runs}");
}

/// The requests of [`long`] that add these values, and their nodes.
fn suspects(values: [i64; 2]) -> Suspects {
    let mut requests = crate::recording::requests(&long().events);
    requests.retain(|request| values.iter().any(|value| request.call == Call::Add(*value)));
    Suspects { nodes: requests.iter().map(|request| request.node).collect(), requests }
}

#[test]
fn the_first_runs_try_the_suspects_on_their_own_nodes() {
    // Four runs of the suspects, seven windows, and one confirmation.
    let mut rule = Rule { fails: |case: &Case| has(case, 3) && has(case, 171), runs: 0, max: 12 };

    let found = smallest(long(), &suspects([3, 171]), &mut rule).unwrap();

    assert_eq!(lines(&found.case), ["0.000000 c1 n1 add 3", "0.000000 c0 n0 add 171"]);
    assert_eq!(found.case.nodes, [1, 3]);
}

#[test]
fn wrong_suspects_do_not_change_the_result() {
    let fails = |case: &Case| has(case, 17) && has(case, 171);
    let mut rule = Rule { fails, runs: 0, max: 10_000 };

    let found = smallest(long(), &suspects([3, 171]), &mut rule).unwrap();

    assert_eq!(lines(&found.case), lines(&search(fails, 10_000).0.case));
}

#[test]
fn necessary_gaps_remain_and_are_rounded() {
    let far = |case: &Case| {
        let at = |value| {
            case.events.iter().find(|event| has(&Case { events: vec![(*event).clone()], ..case.clone() }, value))
        };
        at(3).zip(at(80)).is_some_and(|(one, other)| other.at_us() - one.at_us() >= 1_234_567)
    };
    let (found, _) = search(far, 10_000);
    assert_eq!(lines(&found.case).len(), 2);
    let gap = found.case.events[1].at_us() - found.case.events[0].at_us();
    assert!((1_234_567..2_500_000).contains(&gap), "{gap}");
}

#[test]
fn timeout_returns_an_incomplete_result() {
    let (found, _) = search(|case| has(case, 17) && has(case, 171), 40);
    assert!(!found.is_complete);
    assert!(found.case.events.len() < 206, "{}", found.case.events.len());
}

#[test]
fn nothing_is_removed_if_everything_is_needed() {
    let (found, _) =
        search(|case| case.events.len() == 206 && case.nodes.len() == 5 && case.length_us() >= 20 * SECOND, 10_000);
    assert!(found.is_complete);
    assert_eq!(lines(&found.case), lines(&long()));
}

#[test]
fn dependent_events_are_removed_together() {
    let is_kill = |at: usize| lines(&long())[at].ends_with("kill n3");
    let without = long().without_events(&is_kill).unwrap();
    assert_eq!(without.events.len(), long().events.len() - 2);
    let without = long().without_nodes(&|node| node == 1).unwrap();
    let faults: Vec<String> = lines(&without).into_iter().filter(|line| !line.contains(" c")).collect();
    let expected =
        ["2.000000 heal", "3.000000 kill n2", "4.000000 restart n2", "5.000000 isolate n3 n1", "6.000000 heal"];
    assert_eq!(faults, expected);
    assert_eq!((without.settings.nodes, without.settings.concurrency), (4, 4));
    assert_eq!(without.nodes, [0, 2, 3, 4]);
    assert!(long().without_nodes(&|_| true).is_none());
}
