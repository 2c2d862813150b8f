//! Exhaustive exploration: correct nodes pass, defects are found, and a trail reproduces each defect.

use std::assert_matches;
use std::time::Duration;

use clap::ValueEnum as _;
use rumormill_core::Strategy;
use rumormill_core::gossip::Rule;

use super::scale::is_full;
use crate::explore::{Clocks, Ended, Found, Kind, Options, Reach, Report, Step, Strategies, Trail, Violation, replay};

/// Searches without a progress display.
fn run(options: &Options) -> Result<Report, String> {
    crate::explore::run(options, &mut |_| true)
}

/// The storage on which [`replay`] runs a trail.
const ON_HEAP: bool = true;
const ON_FIXED_STORAGE: bool = false;

/// One step less than in a campaign.
fn depth(full: u8) -> Reach {
    Reach::Depth(if is_full() { full } else { full - 1 })
}

/// Two writes and no faults.
fn calm() -> Options {
    Options { crashes: 0, reach: Reach::Depth(5), ..Options::default() }
}

/// One write, one loss, strategy `relay`.
fn relay() -> Options {
    let writes = vec![Kind::Set];
    Options {
        strategies: Strategies::Relay,
        clocks: Clocks::Shared,
        writes,
        losses: 1,
        reach: Reach::Detours(2),
        ..calm()
    }
}

/// A crash, with agreement tracked by name instead of by incarnation, so a node may stay empty forever. Only the data
/// is checked.
fn crash() -> Options {
    let without = vec![Rule::Views];
    Options { crashes: 1, greeted: true, lenient: true, without, reach: Reach::Depth(6), ..calm() }
}

#[track_caller]
fn assert_complete(options: &Options) -> Report {
    let report = run(options).unwrap();
    assert!(report.found.is_none(), "{:?}", report.found);
    assert_eq!(report.ended, Ended::Complete);

    // The shares of all trails add up to the whole, apart from rounding.
    let progress = report.progress;
    assert!(progress.share > 0.999 && progress.share < 1.001, "{progress:?}");
    assert!(progress.sampled > 0 && progress.leaves > 0, "{progress:?}");
    report
}

#[test]
fn every_strategy_can_be_explored() {
    for strategy in Strategy::ALL {
        assert!(Strategies::from_str(strategy.name(), false).is_ok(), "{strategy:?}");
    }
}

#[test]
fn small_spaces_have_no_violation() {
    assert_complete(&Options { reach: depth(5), ..calm() });
    assert_complete(&relay());
}

#[test]
#[ignore = "slow; the gate runs it"]
fn small_spaces_with_a_crash_have_no_violation() {
    for strategies in [Strategies::Rumor, Strategies::Relay, Strategies::Mixed] {
        assert_complete(&Options { strategies, crashes: 1, reach: depth(4), ..calm() });
        assert_complete(&Options { strategies, greeted: true, crashes_behind: 1, reach: depth(4), ..calm() });
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn small_spaces_with_loss_have_no_violation() {
    let writes = Kind::ALL.to_vec();
    let two = Options { nodes: 2, writes, losses: 1, duplicates: 1, reach: depth(5), ..calm() };
    assert_complete(&two);
    assert_complete(&Options { clocks: Clocks::Shared, reach: depth(6), ..two });
    assert_complete(&Options { nodes: 4, fanout: 1, reach: depth(4), ..calm() });
    assert_complete(&Options { losses: 1, duplicates: 1, reach: Reach::Detours(2), ..calm() });
}

#[test]
fn a_third_node_learns_a_write_by_overhearing() {
    let steps = vec![Step::Write(Kind::Set, 0), "overhear n0>n1 1 n2".parse().unwrap()];
    let replayed = replay(&Trail { options: calm(), steps }, ON_HEAP).unwrap();

    assert_eq!(replayed.violation, None);
    assert_eq!(replayed.skipped, []);
    assert!(replayed.told.contains("n1@10 nothing | n2@10 set"), "{}", replayed.told);
}

#[test]
fn states_do_not_depend_on_the_thread_count() {
    let distinct = |jobs| assert_complete(&Options { jobs, reach: depth(4), ..calm() }).progress.distinct;
    assert_eq!(distinct(1), distinct(3));
}

#[test]
fn empty_node_after_a_crash_has_a_short_trail() {
    let report = run(&crash()).unwrap();
    assert_eq!(report.ended, Ended::Violated);
    let found = report.found.unwrap();
    assert_matches!(found.violation, Violation::Differ { silent: true, .. }, "{:?}", found.violation);
    assert!(found.trail.steps.len() <= 4 && found.found_reach <= 4, "{found:?}");
    assert!(found.trail.steps.iter().any(|step| matches!(step, Step::Crash(_))), "{}", found.trail);
    assert!(found.on_heap);
}

/// Asserts that a search finds no violation with a rule, and finds one without it that the rule prevents.
#[track_caller]
fn assert_rule_is_needed(rule: Rule, options: &Options) -> Violation {
    let report = run(options).unwrap();
    assert!(report.found.is_none(), "{rule:?}: {:?}", report.found);
    assert_eq!(report.ended, Ended::Complete, "{rule:?}");

    let found = run(&Options { without: vec![rule], ..options.clone() }).unwrap().found;
    let Found { trail, violation, .. } = found.unwrap_or_else(|| panic!("no violation found without {rule:?}"));
    assert_eq!(replay(&trail, ON_HEAP).unwrap().violation, Some(violation.clone()));

    // The same trail is valid when the rule is enabled.
    let with_it = Trail { options: Options { without: Vec::new(), ..trail.options }, steps: trail.steps };
    assert_eq!(replay(&with_it, ON_FIXED_STORAGE).unwrap().violation, None, "{rule:?}");
    violation
}

/// A shared clock, and an immediate client request to every node, so that a trail without detours ends when all nodes
/// are settled.
fn detours(strategies: Strategies, detours: u8) -> Options {
    let reach = Reach::Detours(detours);
    Options { strategies, clocks: Clocks::Shared, greeted: true, writes: vec![Kind::Set], reach, ..calm() }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn incarnation_rules_are_needed() {
    let rumor = Options { crashes: 1, reach: Reach::Depth(3), ..calm() };
    let behind = Options { crashes: 0, crashes_behind: 1, reach: Reach::Detours(1), ..calm() };
    assert_rule_is_needed(Rule::Views, &rumor);
    assert_rule_is_needed(Rule::Views, &Options { strategies: Strategies::Relay, ..rumor.clone() });
    assert_rule_is_needed(Rule::Asking, &rumor);
    assert_rule_is_needed(Rule::Asking, &Options { crashes: 1, ..detours(Strategies::Mixed, 1) });
    assert_rule_is_needed(Rule::HigherSession, &behind);
    assert_rule_is_needed(Rule::HigherSession, &Options { strategies: Strategies::Relay, ..behind });
}

#[test]
#[ignore = "slow; the gate runs it"]
fn rule_shows_another_is_needed() {
    let rumor = Options { writes: vec![Kind::Set], reach: Reach::Detours(3), ..calm() };
    let relay = Options { nodes: 2, strategies: Strategies::Relay, greeted: true, ..rumor.clone() };
    for options in [rumor, relay] {
        let violation = assert_rule_is_needed(Rule::ShowsAnother, &options);
        assert_matches!(violation, Violation::Overruled { .. }, "{violation}");
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn rule_every_change_is_needed() {
    let rumor = Options { nodes: 2, writes: vec![Kind::Store; 2], crashes: 1, reach: Reach::Depth(6), ..calm() };
    // The relay needs two more steps to go quiet before the late message, so the first steps are fixed.
    let from = vec![Step::Write(Kind::Store, 1), Step::Crash(1), Step::Write(Kind::Store, 1)];
    let relay = Options { strategies: Strategies::Relay, writes: Vec::new(), crashes: 0, from, ..rumor.clone() };

    for options in [rumor, relay] {
        let violation = assert_rule_is_needed(Rule::EveryChange, &options);
        assert_matches!(violation, Violation::Differ { silent: true, .. }, "{violation}");
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn rule_stable_by_all_is_needed() {
    let cut = Options { cuts: 1, time_limit_s: 30, ..detours(Strategies::Relay, 2) };
    let violation = assert_rule_is_needed(Rule::StableByAll, &cut);
    assert_matches!(violation, Violation::Unsettled { silent: true, .. }, "{violation}");
}

/// The protocol's example: a state is declared stable without the partitioned member, and then the relay dies.
#[test]
#[ignore = "slow; the gate runs it"]
fn without_stable_by_all_a_dead_relay_loses_a_value() {
    let without = vec![Rule::StableByAll];
    let dies =
        Options { cuts: 1, deaths: 1, lenient: true, time_limit_s: 30, without, ..detours(Strategies::Relay, 3) };
    let Found { violation, trail, .. } = run(&dies).unwrap().found.unwrap();
    assert_matches!(violation, Violation::Differ { silent: true, .. }, "{violation}");
    assert!(trail.steps.iter().any(|step| matches!(step, Step::Kill(_))), "{trail}");

    let with_it = Trail { options: Options { without: Vec::new(), ..trail.options }, steps: trail.steps };
    assert_eq!(replay(&with_it, ON_FIXED_STORAGE).unwrap().violation, None);
}

#[test]
#[ignore = "slow; the gate runs it"]
fn rule_fit_relay_is_needed() {
    let writes = vec![Kind::Set; 2];
    let small = Options { small: Some(0), recovery_s: 60, writes, ..detours(Strategies::Relay, 2) };
    let violation = assert_rule_is_needed(Rule::FitRelay, &small);
    assert_matches!(violation, Violation::Differ { .. }, "{violation}");
}

#[test]
#[ignore = "slow; the gate runs it"]
fn survivors_converge_despite_deaths_cuts_and_small_nodes() {
    for strategies in [Strategies::Rumor, Strategies::Relay, Strategies::Mixed] {
        let lost = Options { strategies, deaths: 1, cuts: 1, writes: vec![Kind::Set], reach: depth(4), ..calm() };
        assert_complete(&lost);
        let writes = vec![Kind::Set, Kind::Store];
        assert_complete(&Options { strategies, small: Some(0), crashes: 1, writes, reach: depth(4), ..calm() });
    }
}

/// A write and a deletion of one key, a duplicated message, and a node that loses its memory.
fn deletion(strategies: Strategies, detours: u8) -> Options {
    let writes = vec![Kind::Store, Kind::Delete];
    Options { nodes: 2, writes, duplicates: 1, crashes: 1, ..self::detours(strategies, detours) }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_deleted_key_does_not_come_back() {
    for strategies in [Strategies::Rumor, Strategies::Relay, Strategies::Mixed] {
        assert_complete(&deletion(strategies, 2));
    }
    assert_complete(&Options { nodes: 3, ..deletion(Strategies::Rumor, 2) });
}

#[test]
#[ignore = "slow; the gate runs it"]
fn deletion_rules_are_needed() {
    assert_rule_is_needed(Rule::Cut, &deletion(Strategies::Rumor, 2));
    for rule in [Rule::Floor, Rule::DeletedAgain] {
        assert_rule_is_needed(rule, &deletion(Strategies::Rumor, 3));
    }
}

/// Replays steps on two nodes with a shared clock, which must violate nothing. Returns the transcript.
#[track_caller]
fn replay_on_two_nodes(parts: &[&[&str]]) -> String {
    let options = Options { nodes: 2, ..detours(Strategies::Rumor, 0) };
    let steps = parts.concat().iter().map(|step| step.parse().unwrap()).collect();

    let replayed = replay(&Trail { options, steps }, ON_FIXED_STORAGE).unwrap();
    assert_eq!(replayed.skipped, [], "{}", replayed.told);
    assert_eq!(replayed.violation, None, "{}", replayed.told);
    replayed.told
}

/// The steps in which two nodes learn each other's incarnations.
const GREETING: &[&str] = &["wait", "deliver n1>n0 1", "deliver n0>n1 1"];

#[test]
fn a_late_write_of_a_dead_process_is_a_documented_limit_only_at_a_restarted_node() {
    // The write is message 3 of n1, and stays in flight.
    let deletion = ["write store n1", "crash n1", "write delete n1", "deliver n1>n0 4", "deliver n1>n0 2"];

    let restarted = replay_on_two_nodes(&[GREETING, &deletion, &["crash n0"]]);
    assert!(restarted.contains("Documented limit: a dead process's late write"), "{restarted}");

    let running = replay_on_two_nodes(&[GREETING, &deletion]);
    assert!(!running.contains("Documented limit"), "{running}");
}

#[test]
fn a_write_that_outlives_its_unsaved_deletion_is_a_documented_limit() {
    let options = Options { nodes: 2, disks: true, ..detours(Strategies::Relay, 0) };
    let steps = ["write store n0", "write delete n1", "persist n1", "deliver n1>n0 1", "crash-written n0"];
    let steps = steps.iter().map(|step| step.parse().unwrap()).collect();

    let replayed = replay(&Trail { options, steps }, ON_FIXED_STORAGE).unwrap();

    assert_eq!(replayed.skipped, [], "{}", replayed.told);
    assert_eq!(replayed.violation, None, "{}", replayed.told);
    assert!(replayed.told.contains("Documented limit: a crash keeps a write"), "{}", replayed.told);
}

#[test]
fn an_unseen_write_of_a_removed_node_is_a_documented_limit_only_from_an_unknown_incarnation() {
    let removal = ["write store n0", "kill n0", "write delete n1", "remove n1 n0"];

    let unknown = replay_on_two_nodes(&[&removal]);
    assert!(unknown.contains("Documented limit: a removed node's write"), "{unknown}");

    let known = replay_on_two_nodes(&[GREETING, &removal]);
    assert!(!known.contains("Documented limit"), "{known}");
}

#[test]
fn a_write_that_waits_for_the_disk_of_a_removed_node_is_a_documented_limit() {
    // n0 has never heard the second incarnation of n1, which rejoins before its write is durable.
    let trail = "nodes 2\nstrategy relay\ngreeted true\ndisks true\nsteps\n\
                 crash n1\nremove n0 n1\npersist n0\nwrite store n1\nwrite delete n0";

    let replayed = replay(&trail.parse().unwrap(), ON_FIXED_STORAGE).unwrap();

    assert_eq!(replayed.violation, None, "{}", replayed.told);
    assert!(replayed.told.contains("Documented limit: a removed node's write"), "{}", replayed.told);
}

#[test]
fn a_late_copy_may_beat_a_later_write_from_a_slow_clock() {
    // The removal lets n1 purge immediately. The clock of n0 has not advanced when it writes, and the first message of
    // n1, with the deleted value, arrives last.
    let trail = "nodes 2\nstrategy mixed\ngreeted true\nsteps\n\
                 write store n1\nremove n1 n0\nwrite delete n1\nwrite store n0\n\
                 fire n0\ndeliver n0>n1 2\ndeliver n1>n0 2";

    let replayed = replay(&trail.parse().unwrap(), ON_FIXED_STORAGE).unwrap();

    assert_eq!(replayed.violation, None, "{}", replayed.told);
}

#[test]
fn a_late_copy_may_beat_a_write_that_a_removed_node_has_brought_back() {
    // As above, but n0 writes before the deletion. It shows the late copy until n1 deletes the key again.
    let trail = "nodes 2\nstrategy rumor\nfanout 2\nclocks own\ngreeted true\nseed 721578207\nsteps\n\
                 write store n1\nremove n1 n0\nwrite store n0\nwrite delete n1\n\
                 fire n0\ndeliver n0>n1 2\ndeliver n1>n0 2";

    let replayed = replay(&trail.parse().unwrap(), ON_FIXED_STORAGE).unwrap();

    assert_eq!(replayed.violation, None, "{}", replayed.told);
}

#[test]
fn a_write_of_a_node_that_restarts_after_its_departure_is_a_documented_limit() {
    let trail = "nodes 2\nstrategy rumor\nfanout 2\nclocks shared\ngreeted true\nseed 494311327\ndisks true\nsteps\n\
                 wait\ndeliver n0>n1 1\ndeliver n1>n0 1\ndeliver n0>n1 2\n\
                 leave n1\npersist n1\nwait\ndeliver n1>n0 3\ndeliver n0>n1 3\npersist n1\npersist n1\n\
                 crash-disk n1\nwrite store n1\nwrite delete n0";

    let replayed = replay(&trail.parse().unwrap(), ON_FIXED_STORAGE).unwrap();

    assert_eq!(replayed.violation, None, "{}", replayed.told);
    assert!(replayed.told.contains("Documented limit: a removed node's write"), "{}", replayed.told);
}

#[test]
fn an_older_value_may_show_until_the_write_that_replaced_its_deletion_arrives() {
    // n0 receives a skip for the deletion, then the value of n2, and last that of n1.
    let trail = "nodes 3\nstrategy rumor\nfanout 2\ngreeted true\nseed 775705145\ndisks true\nsteps\n\
                 crash-disk n1\nwrite store n2\nwrite delete n1\nremove n1 n2\nwrite store n1";

    let replayed = replay(&trail.parse().unwrap(), ON_FIXED_STORAGE).unwrap();

    assert_eq!(replayed.violation, None, "{}", replayed.told);
    assert!(replayed.told.contains("Documented limit: a deleted value shows until"), "{}", replayed.told);
}

#[test]
fn a_missing_later_write_excuses_no_return_unless_it_has_caused_a_skip() {
    let deletion = "write store n1\nwrite delete n1\nwait\ndeliver n1>n0 2";
    let convergence = "wait\nfire n0\ndeliver n0>n1 1\ndeliver n1>n0 3";
    let late_write = "write store n1\ndeliver n1>n0 1";

    // Without the watermark, n0 accepts the late write after it has purged the tombstone.
    let received = format!("without Floor\nsteps\n{deletion}\n{convergence}\n{late_write}");
    // Here n0 receives a skip, but only because n1 has purged the tombstone too soon.
    let purged = format!("without Floor\nwithout Cut\nsteps\n{deletion}\n{late_write}");

    for steps in [received, purged] {
        let trail = format!("nodes 2\nstrategy rumor\nfanout 2\nclocks shared\ngreeted true\n{steps}");
        let replayed = replay(&trail.parse().unwrap(), ON_FIXED_STORAGE).unwrap();

        assert_eq!(replayed.skipped, [], "{}", replayed.told);
        assert_matches!(replayed.violation, Some(Violation::Forgot { node: 0, .. }), "{}", replayed.told);
    }
}

#[test]
fn a_dead_process_may_lose_a_write_that_is_in_flight_to_a_leaving_node() {
    replay_on_two_nodes(&[GREETING, &["write store n1", "crash n1", "leave n0"]]);
}

#[test]
fn changes_that_wait_for_the_disk_do_not_fill_the_store_of_a_search() {
    let trail = "nodes 2\ngreeted true\ndisks true\nsteps\n\
                 crash n1\nwrite store n1\nleave n1\nwrite delete n0\nwrite store n0";
    let trail: Trail = trail.parse().unwrap();

    let fixed = replay(&trail, ON_FIXED_STORAGE).unwrap();
    let heap = replay(&trail, ON_HEAP).unwrap();

    assert_eq!(fixed.violation, None, "{}", fixed.told);
    assert_eq!(fixed.lines, heap.lines);
}

/// Two members, and a node that may join them.
fn membership(strategies: Strategies, reach: Reach) -> Options {
    let writes = vec![Kind::Set];
    Options { strategies, members: Some(2), writes, joins: 1, leaves: 1, removals: 1, losses: 1, reach, ..calm() }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn membership_changes_lose_nothing() {
    for strategies in [Strategies::Rumor, Strategies::Relay, Strategies::Mixed] {
        assert_complete(&membership(strategies, Reach::Depth(5)));
        let with_disks =
            Options { disks: true, crashes: 1, leaves: 0, losses: 0, ..membership(strategies, Reach::Detours(2)) };
        assert_complete(&Options { clocks: Clocks::Shared, ..with_disks });
    }
}

#[test]
fn a_node_outside_the_cluster_is_asked_to_join() {
    let leaves = |joins| {
        let options = Options { joins, ..membership(Strategies::Rumor, Reach::Depth(1)) };
        run(&options).unwrap().progress.leaves
    };

    // Either member can admit the third node.
    assert_eq!(leaves(1), leaves(0) + 2);
}

/// n1 has sent its write only to n0, and dies. Then n0 leaves.
#[test]
fn rule_hand_over_is_needed() {
    let steps = [Step::Wait, Step::Wait, Step::Wait, Step::Write(Kind::Set, 1), Step::Kill(1), Step::Leave(0)];
    let options = Options { from: steps.to_vec(), writes: Vec::new(), ..detours(Strategies::Relay, 0) };
    let violation = assert_rule_is_needed(Rule::HandOver, &options);
    assert_matches!(violation, Violation::Lost { .. }, "{violation}");
}

#[test]
fn parsed_trail_reproduces_on_both_storages() {
    let found = run(&crash()).unwrap().found.unwrap();
    let trail: Trail = found.trail.to_string().parse().unwrap();

    let few = replay(&trail, ON_FIXED_STORAGE).unwrap();
    let heap = replay(&trail, ON_HEAP).unwrap();

    assert_eq!(few.violation, Some(found.violation));
    assert_eq!(few.violation, heap.violation);
    assert_eq!(few.lines, heap.lines);
    assert_eq!(few.broken_at, None);
    assert_eq!(few.skipped, []);
    assert!(few.told.contains("heal") && few.told.contains("\"gossip\""), "{}", few.told);

    let mut edited = trail.clone();
    edited.steps.extend([Step::Remove(0, 9), Step::Join(0, 9)]);
    assert_eq!(replay(&edited, ON_FIXED_STORAGE).unwrap().skipped.len(), 2);

    // The trail is minimal: removing any step removes the violation.
    for at in 0..trail.steps.len() {
        let mut shorter = trail.clone();
        shorter.steps.remove(at);
        assert_ne!(replay(&shorter, ON_FIXED_STORAGE).unwrap().violation, few.violation, "{shorter}");
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn search_stops_at_its_limits() {
    let deep = Options { reach: Reach::Depth(30), ..calm() };

    let report = run(&Options { max_states: 20_000, ..deep.clone() }).unwrap();
    assert_eq!(report.ended, Ended::States);
    assert!(report.found.is_none());
    assert!(report.progress.complete >= 2 && report.progress.share < 1.0, "{:?}", report.progress);

    let report = run(&Options { max_time: Duration::from_millis(300), ..deep.clone() }).unwrap();
    assert_eq!(report.ended, Ended::Time);
    assert!(report.progress.complete < 30, "{:?}", report.progress);

    let report = run(&Options { max_bytes: 3_000_000, ..deep }).unwrap();
    assert_eq!(report.ended, Ended::Memory);
}
