//! The command `sim`: its verdicts, its summary and the documented limits that it counts.

use std::assert_matches;

use crate::cli::lab;

const PLAIN_MAP: &str = "--feature-level 0";
const KEYSPACE: &str = "--feature-level 2";

/// Whether a run of two partitioned nodes with small stores, which must be invalid, counts as a documented limit.
fn is_documented_limit(live_keys: usize, protocol: &str, seconds: u32) -> bool {
    let schedule = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("small-stores.schedule");
    std::fs::write(schedule, "2 partition one n1\n").unwrap();
    let command = format!(
        "sim -w churn --node-count 2 --rate 10 --time-limit {seconds} --write-share 1 --keys {live_keys} \
         --summary small-stores.txt --schedule small-stores.schedule -- --max-keys 20 {protocol}"
    );

    let (status, out, err) = lab(&command.split(' ').collect::<Vec<_>>());
    assert_eq!(status, Some(1), "{out}{err}");
    out.contains("met a documented limit")
}

#[test]
#[ignore = "slow; the gate runs it"]
fn stores_that_are_full_of_live_keys_are_no_documented_limit() {
    assert!(!is_documented_limit(100, PLAIN_MAP, 12), "no key is deleted");
    assert!(!is_documented_limit(12, KEYSPACE, 12), "the live keys do not fit");
}

#[test]
#[ignore = "slow; the gate runs it"]
fn under_heavy_loss_deleted_values_fill_a_keyspace_until_its_resync() {
    let command = "sim -w churn --node-count 2 --rate 20 --time-limit 30 --network precise --latency 100 \
        --latency-dist exponential --nemesis loss,partition --nemesis-interval 3 --one-way --loss-rate 0.6 \
        --write-share 0.9 --keys 2 --seed 1 --seeds 60 -- --profile lan --fanout 1 --feature-level 2 --max-keys 20";

    let (_, out, err) = crate::cli::lab(&command.split(' ').collect::<Vec<_>>());

    assert!(out.contains("met a documented limit"), "{out}{err}");
}

#[test]
fn simulated_nodes_keep_tombstones_unless_that_is_disabled() {
    let purges = |without: &str| {
        let summary = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("kept-tombstones.txt");
        let command =
            format!("sim -w kv --delete-share 0.5 --keys 3 --time-limit 2 --summary kept-tombstones.txt{without}");
        let (status, out, err) = lab(&command.split(' ').collect::<Vec<_>>());
        assert_eq!(status, Some(0), "{out}{err}");

        let summary = std::fs::read_to_string(summary).unwrap();
        summary.lines().find_map(|line| line.strip_prefix("rare-tombstone-forgotten ")).unwrap().parse::<u64>().unwrap()
    };

    assert_eq!(purges(""), 0);
    assert!(purges(" --without kept-tombstones") > 0);
}

#[test]
fn a_simulation_with_both_protocols_is_refused() {
    let (status, _, err) = lab(&["sim", "--node-for", "n1=--feature-level 2"]);

    assert_eq!(status, Some(2));
    assert!(err.contains("--node-for cannot change --feature-level"), "{err}");
}

#[test]
fn starts_without_state_under_a_stopped_clock_are_a_documented_limit() {
    let stopped = "1 clock n1 rate 0\n2 replace n1\n4 replace n1\n";
    // The second process cannot learn which dots the first has used.
    let stopped_apart =
        "1 clock n1 rate 0\n2 replace n1\n2.9 isolate n1 n0\n2.9 isolate n1 n2\n4 replace n1\n4.1 heal\n";

    let cases = [(stopped, "-w unique-ids --rate 10"), (stopped_apart, "-w g-set --rate 50 --latency 100")];

    for (schedule, load) in cases {
        std::fs::write(std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("starts.schedule"), schedule).unwrap();
        let command =
            format!("sim {load} --node-count 3 --network precise --time-limit 8 --seeds 2 --schedule starts.schedule");

        let (status, out, err) = lab(&command.split(' ').collect::<Vec<_>>());
        assert_eq!(status, Some(1), "{out}{err}");
        assert!(out.contains("2 of the invalid runs met a documented limit"), "{out}");
    }
}

#[test]
fn a_node_with_a_late_clock_leaves_before_it_has_corrected_its_incarnation() {
    let schedule = "3 clock n1 -400\n3 replace n1\n3.1 leave n1\n";
    let options = "-w kv --rate 1 --latency 400 --node-count 3 --network precise --time-limit 8 --seeds 2";

    assert_eq!(totals("late-leave", schedule, options).invalid, 0);
}

/// The totals of `sim --summary`.
struct Totals {
    invalid: usize,
    /// The invalid runs that met a documented limit.
    excused: usize,
}

/// Runs `sim` with a schedule. `name` keeps the files of concurrent tests apart.
fn totals(name: &str, schedule: &str, options: &str) -> Totals {
    let folder = std::path::Path::new(env!("CARGO_TARGET_TMPDIR"));
    std::fs::write(folder.join(format!("{name}.schedule")), schedule).unwrap();
    let command = format!("sim --schedule {name}.schedule --summary {name}.txt {options}");

    let (status, out, err) = lab(&command.split_whitespace().collect::<Vec<_>>());
    assert_matches!(status, Some(0 | 1), "{out}{err}");

    let summary = std::fs::read_to_string(folder.join(format!("{name}.txt"))).unwrap();
    let total = |label: &str| summary.lines().find_map(|line| line.strip_prefix(label)).unwrap().parse().unwrap();
    Totals { invalid: total("invalid "), excused: total("apart ") }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_stopped_clock_does_not_excuse_the_keys_of_other_nodes() {
    // n4 repeats an incarnation, but only n0 to n2 write. Without the watermark, keys that they have deleted return.
    let schedule = "0 loss 0.3\n1 clock n4 rate 0\n1.2 replace n4\n1.4 replace n4\n";
    let options = "-w kv --delete-share 0.5 --keys 30 --node-count 5 --writers 3 --rate 30 --time-limit 6 \
                   --latency 300 --latency-dist exponential --network precise --seeds 32 --without Floor";

    let totals = totals("stopped-clock", schedule, options);

    // Runs in which n4 only reuses its own dots are excused.
    assert!(totals.invalid > totals.excused, "all {} invalid runs are excused", totals.invalid);
}

#[test]
fn a_late_clock_does_not_excuse_the_failed_join_of_another_node() {
    // The join of n5 never finishes, because the tables of the five members are full.
    let schedule = "1 clock n4 -400\n1.2 replace n4\n3 join n5\n";
    let options = "-w g-set --node-count 5 --rate 2 --ops-until 1 --time-limit 6 --seeds 2 -- --max-nodes 5";

    let totals = totals("late-clock", schedule, options);

    assert_eq!(totals.invalid, 2);
    assert_eq!(totals.excused, 0);
}

/// Runs `sim`, and asserts that the run is valid.
#[track_caller]
fn assert_command_is_valid(options: &str) {
    let command = format!("sim {options}");
    let (status, out, err) = lab(&command.split_whitespace().collect::<Vec<_>>());
    assert_eq!(status, Some(0), "{out}{err}");
}

#[test]
#[ignore = "slow; the gate runs it"]
fn profile_balanced_is_not_noisy_after_partitions() {
    assert_command_is_valid(
        "--node-count 25 --rate 5 --latency 100 --time-limit 200 --nemesis partition --seed 0 -- --profile balanced",
    );
}

#[test]
#[ignore = "slow; the gate runs it"]
fn leases_on_25_nodes_are_not_noisy_after_faults() {
    assert_command_is_valid(
        "-w lease --node-count 25 --rate 100 --time-limit 10 --latency 5 --latency-dist uniform \
         --nemesis partition,kill,pause --nemesis-interval 3 --one-way --keep-dead --disk --seed 598217176 \
         -- --fanout 4 --feature-level 2",
    );
}

#[test]
fn a_value_under_the_rank_of_an_unknown_view_does_not_count_as_delivered() {
    // Value 18 reaches the restarted n1 only in a row that has a rank. Then all nodes that store it crash.
    assert_command_is_valid(
        "-w g-set --node-count 3 --rate 10 --time-limit 10 --network precise --latency 400 --latency-dist exponential \
         --nemesis duplicate,kill,loss,partition --nemesis-interval 1 --loss-rate 0.3 --recovery 1200 --seed 494951858 \
         -- --strategy relay --gossip-interval-ms 1000 --max-message-bytes 8000",
    );
}

#[test]
fn nodes_that_never_go_quiet_are_noisy_after_a_long_recovery() {
    // n1 cannot store all values, so its peer keeps offering them. The checkers of the data are ignored.
    let command = "sim --node-count 2 --rate 20 --time-limit 2 --writers 1 --ignore final-state,convergence,set-full \
                   --node-for n1=--max-values=4";

    let (status, out, err) = lab(&command.split_whitespace().collect::<Vec<_>>());

    assert_eq!(status, Some(1), "{out}{err}");
    assert!(out.contains("the recovery time was extended to 1200 s"), "{out}");
    assert!(out.contains("still sending more than 600.0 s"), "{out}");
}

#[test]
fn the_summary_counts_the_runs_whose_recovery_time_was_extended() {
    let file = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("extended.summary");
    // With space for only four values, n1 keeps its peer sending.
    for (max_values, extended) in [(4, 2), (1_000, 0)] {
        let command = format!(
            "sim --node-count 2 --rate 20 --time-limit 2 --writers 1 --ignore final-state,convergence,set-full \
             --seeds 2 --summary extended.summary --node-for n1=--max-values={max_values}"
        );

        let (_, out, err) = lab(&command.split_whitespace().collect::<Vec<_>>());

        assert_eq!(out.contains("In 2 of the runs, nodes sent for longer than estimated"), extended > 0, "{out}{err}");
        let counts = std::fs::read_to_string(&file).unwrap();
        assert!(counts.contains(&format!("\nextended {extended}\n")), "{counts}");
    }
}
