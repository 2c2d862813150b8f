//! The last line of the output, and the top of the report, hide nothing that the lab has found.

use super::*;

fn last_line(output: &str) -> &str {
    output.lines().last().unwrap()
}

/// A node whose reads have 50 values that no client has sent.
fn inventing_node() -> String {
    FLOOD.replace("seen = []", "seen = [*range(9000, 9050)]")
}

#[test]
fn a_clean_pass_is_plain() {
    let (status, output) = run_with_status("clean", "challenge 3a", FLOOD);

    assert_eq!(status, ExitCode::SUCCESS, "{output}");
    assert_eq!(last_line(&output), "Gossip Glomers 3a: passed");
    assert_contains(&result_file("clean", "report.html"), &["verdict good", "3a: this run is ok"]);
}

#[test]
fn a_pass_with_invented_values_names_them_and_counts_the_reads() {
    let (status, output) = run_with_status("invents", "challenge 3a", &inventing_node());

    let reads = result_file("invents", "history.jsonl").matches(r#""f":"read""#).count();
    let finding = format!("but {reads} reads show a value that was never written");
    assert_eq!(status, ExitCode::SUCCESS, "{output}");
    assert_eq!(last_line(&output), format!("Gossip Glomers 3a: passed by Maelstrom's rules, {finding}"));

    let page = result_file("invents", "report.html");
    let (header, _) = page.split_once("</header>").unwrap();
    assert_contains(header, &["verdict unsure", &format!("{finding}</h1>")]);
}

#[test]
fn a_test_with_the_cluster_of_a_challenge_names_the_finding_too() {
    for (seconds, start) in
        [(20, "passed by Maelstrom's rules, but "), (1, "valid so far; the challenge requires --time-limit 20. But ")]
    {
        let command = format!("test --node-count 1 --time-limit {seconds}");
        let (_, output) = run_with_status("invents", &command, &inventing_node());

        assert_contains(last_line(&output), &[&format!("Gossip Glomers 3a: {start}"), "never written"]);
    }
}

#[test]
fn a_pass_of_a_store_that_forgets_every_write_says_so() {
    let source = flood_with("elif kind == 'txn': more = dict(txn=body['txn'])");

    let (status, output) = run_with_status("forgets", "challenge 6a", &source);

    assert_eq!(status, ExitCode::SUCCESS, "{output}");
    assert!(last_line(&output).ends_with("rules, but no read ever returned a written value"), "{output}");
}

#[test]
fn nodes_whose_writes_hang_fail_without_faults_and_get_a_warning_under_partitions() {
    let stops = "    if body['type'] == 'broadcast' and len(seen) >= 10: continue\n    kind, more =";
    let source = FLOOD.replace("    kind, more =", stops);

    let (status, output) = run_with_status("stuck", "challenge 3b", &source);
    assert_eq!(status, ExitCode::from(1), "{output}");
    assert_contains(&one_line(&output), &["answered no `broadcast` for", "last reply of its kind", "3b: not passed"]);

    // This partition cuts no link that a value needs, because it begins after the last write has succeeded.
    fs::write(path("late.schedule"), "9 partition one n0").unwrap();
    let (status, output) = run_with_status("stuck", "test --time-limit 20 --schedule @late.schedule", &source);
    assert_eq!(status, ExitCode::SUCCESS, "{output}");
    assert_contains(last_line(&output), &["3c: passed by Maelstrom's rules, but", "answered no `broadcast`"]);
}
