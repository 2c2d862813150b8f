//! A failure has one symptom, its evidence and its cause.

use super::*;

/// The output of a failed challenge fits on a screen of this height.
const SCREEN_ROWS: usize = 25;

/// Runs a node of `mistakes.py` that must fail, and checks the output. Returns its number of lines.
fn fails(mistake: &str, command: &str, parts: &[&str]) -> usize {
    let (status, out) = run_with_status(mistake, command, &source_of("mistakes.py"));
    assert_eq!(status, ExitCode::from(1), "{out}");
    assert_contains(&one_line(&out), parts);
    out.lines().count()
}

#[test]
fn an_irreversible_failure_ends_a_challenge_early_and_fits_on_a_screen() {
    for (mistake, id, cause) in [
        ("request_id", "2", "different nodes can generate the same id"),
        ("rounded_id", "2", "ids above 2^53"),
        ("no_cas", "5b", "a read and then a write"),
        ("first_write", "6c", "intermediate write"),
    ] {
        let verdict = format!("Gossip Glomers {id}: not passed");
        let rows = fails(mistake, &format!("challenge {id}"), &[cause, &format!("{verdict} To reproduce")]);
        assert!(rows <= SCREEN_ROWS);

        let page = result_file(mistake, "report.html");
        let (header, _) = page.split_once("</header>").unwrap();
        assert_contains(&page, &[&format!("challenge {id} --seed 0 --results ")]);
        assert_contains(header, &["verdict bad", &verdict, cause]);

        // The load of each of these challenges lasts at least 20 s.
        let results = results_of(mistake);
        assert!(results["settings"]["time_limit_us"].as_u64().unwrap() < 20_000_000, "{mistake} got the whole load");
        assert_eq!(results["judgement"]["validity"], "invalid", "{mistake}");
    }
}

#[test]
fn stderr_appears_between_the_messages() {
    // Editors on Windows add the byte order mark.
    fs::write(path("split.schedule"), "\u{feff}0 partition one n1").unwrap();
    let command = "test --node-count 2 --write-share 1 --time-limit 0.5 --recovery 10 --schedule @split.schedule";
    fails("no_retry", command, &["n0 logs forwarding 0 to n1", "n0 ✗ n1 broadcast 0", "stderr is approximate"]);

    let output = run("crash", "challenge 3a", &FLOOD.replace("seen or None", "1 / 0"));
    assert_contains(&output, &["n0 logs", "ZeroDivisionError"]);
}

#[test]
fn the_evidence_has_the_key_in_question_and_no_line_that_repeats_a_message() {
    let (_, out) = run_with_status("late_poll", "challenge 5a", &source_of("mistakes.py"));

    // A note of the evidence reads "without offset 0 of k3".
    let (_, key) = between(&out, "without offset ", "\n").split_once(" of k").unwrap();
    let polls: Vec<&str> = out.lines().filter(|line| line.contains("  poll_ok ")).collect();
    assert!(!polls.is_empty() && polls.iter().all(|poll| poll.contains(&format!("\"{key}\":["))), "{out}");

    assert!(result_file("late_poll", "nodes/n0.log").contains("Received"));
    assert!(!out.contains("Received"), "{out}");
}

#[test]
fn a_node_that_retries_forever_is_busy_with_its_service() {
    let command = "test -w g-counter --node-count 1 --latency 5 --time-limit 0.1 --timeout 2 --recovery 0";
    fails("endless_cas", command, &["keeps sending requests to lin-kv", "`cas` keeps failing", "code=22"]);
}

#[test]
fn one_sentence_says_that_maelstrom_is_more_lenient() {
    let command = "test -w g-counter --node-count 5 --write-share 1 --rate 50 --time-limit 1 --recovery 4.1";
    fails("stale_read", command, &["Likely cause: a stale read", "Maelstrom often accepts such a node"]);

    let duplicates = FLOOD.replace("seen or None", "seen * 2");
    let output = run("lenient", "test --node-count 1 --write-share 1 --time-limit 0.1", &duplicates);
    assert_contains(&output, &["INVALID", "Maelstrom would accept this run"]);
}

#[test]
fn an_ignored_request_is_not_called_a_malformed_reply() {
    let source = flood_with("elif kind == 'bench_write': continue");
    let output = run("ignored", "experiment kv --node-count 2", &source);
    assert!(output.contains("stopped answering") && !output.contains("sent a reply"), "{output}");
}

#[test]
fn without_a_cause_the_first_timeout_is_shown() {
    let stops = flood_with("elif body.get('message', 0) > 2: continue");
    let output = run("stops", "challenge 3a", &stops);
    assert_contains(&output, &["→ n0 broadcast 3 no reply in time; first of ", "3a: not passed"]);

    // The timeout is also shown beside another failure, here a lost value.
    for command in ["challenge 3a", "test --node-count 1"] {
        let output = run("stops", command, &stops.replace("seen or None", "seen[1:]"));
        assert_contains(&output, &["without 0", "→ n0 broadcast 3 no reply in time; first of "]);
    }
}

#[test]
fn nodes_that_hang_fail_a_challenge() {
    let hangs = FLOOD.replace("    me, body =", "    if len(seen) >= 10: continue\n    me, body =");

    let (status, output) = run_with_status("hangs", "challenge 3b", &hangs);

    assert_eq!(status, ExitCode::from(1), "{output}");
    assert_contains(&one_line(&output), &["3b: not passed", "5 nodes answered no final read"]);
}

#[test]
fn the_advice_to_resend_also_helps_a_node_whose_retry_loop_is_stuck() {
    let advice = ["Resend on a timer", "give each request a timeout", "has acknowledged that value."];
    assert!(fails("no_retry", "challenge 3c", &advice) <= SCREEN_ROWS);
}

#[test]
fn a_reused_offset_is_shown_with_the_last_write_of_the_later_send() {
    let parts = ["inconsistent-offsets", "→ lin-kv cas ", "from=[1] to=[2]", "last write"];
    assert!(fails("no_append", "challenge 5a", &parts) <= SCREEN_ROWS);
}

#[test]
fn a_crash_is_shown_with_the_last_input_over_64_kib() {
    // Each value travels with 70,000 bytes, and its receiver exits at the next request of a client.
    let source = FLOOD
        .replace(r#"type="push","#, r#"type="push", padding="x" * 70_000,"#)
        .replace("    kind, more =", "    if seen[-1:] == ['long']: sys.exit('token too long')\n    kind, more =")
        .replace("elif kind !=", "elif 'padding' in body: seen.append('long')\n    elif kind !=");

    let (_, output) = run_with_status("long", "challenge 3b", &source);

    assert_contains(&one_line(&output), &["token too long"]);
    let row = output.lines().find(|line| line.contains("  push "));
    assert!(row.is_some_and(|row| row.contains("a line of 700")), "{output}");
}
