//! The last line of the output, and the top of the report, name the worst mistake that the lab has found, and no habit
//! of a correct solution.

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

/// A store in which a transaction reads its own writes. `commit` is the Python statement that applies them.
fn buffering_store(commit: &str) -> String {
    let handler = format!(
        "elif kind == 'txn':
        buffer = {{}}
        for step in body['txn']:
            if step[0] == 'w': buffer[step[1]] = step[2]
            else: step[2] = buffer.get(step[1], store.get(step[1]))
        {commit}
        more = dict(txn=body['txn'])"
    );
    flood_with(&handler).replace("seen = []", "store = {}")
}

#[test]
fn a_store_whose_acknowledged_writes_have_no_effect_does_not_pass_plainly() {
    let command = "test -w txn-rw-register --node-count 1 --rate 100 --time-limit 2";
    for (commit, is_wrong) in [
        ("pass", true),
        ("store = buffer | store", true),
        ("store = buffer or store", true),
        ("store |= buffer", false),
    ] {
        let (_, output) = run_with_status("effect", command, &buffering_store(commit));

        let has_reservation = last_line(&output).contains("But acknowledged writes had no effect on");
        assert_eq!(has_reservation, is_wrong, "{commit}: {output}");
    }
}

#[test]
fn a_log_whose_committed_offsets_never_advance_does_not_pass_plainly() {
    let command = "test -w kafka --node-count 1 --concurrency 4 --rate 500 --time-limit 1";
    let keeps_highest = "commits |= {key: max(at, commits.get(key, at)) for key, at in body['offsets'].items()}";
    for (commit, is_wrong) in
        [("commits = body['offsets'] | commits", true), ("commits |= body['offsets']", false), (keeps_highest, false)]
    {
        let source = log_with_empty_lists().replace("commits.update(body['offsets'])", commit);

        let (_, output) = run_with_status("commits", command, &source);

        let has_reservation = last_line(&output).ends_with("did not advance the committed offsets");
        assert_eq!(has_reservation, is_wrong, "{commit}: {output}");
    }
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
    assert_contains(last_line(&output), &["3c: passed by Maelstrom's rules, but", "stopped answering `broadcast`"]);
}

/// A correct log, which answers a poll of a key without new messages with an empty list.
fn log_with_empty_lists() -> String {
    let handlers = "elif kind == 'send': log = logs.setdefault(body['key'], []); \
                        more = dict(offset=len(log)); log.append([len(log), body['msg']])
    elif kind == 'poll': more = dict(msgs={key: logs.get(key, [])[at:] for key, at in body['offsets'].items()})
    elif kind == 'commit_offsets': commits.update(body['offsets'])
    elif kind == 'list_committed_offsets': more = dict(offsets={k: commits[k] for k in body['keys'] if k in commits})";
    flood_with(handlers).replace("seen = []", "logs, commits = {}, {}")
}

#[test]
fn empty_lists_in_polls_are_only_a_warning() {
    let (_, output) = run_with_status("empty", "challenge 5a", &log_with_empty_lists());

    assert_contains(&output, &["Warning: A reply to `poll` has an empty list"]);
    assert_eq!(last_line(&output), "Gossip Glomers 5a: passed");
}

#[test]
fn a_habit_does_not_hide_a_mistake() {
    let forgetful = log_with_empty_lists().replace("commits.update(body['offsets'])", "pass");
    let command = "test -w kafka --node-count 1 --rate 40 --time-limit 10";

    let (_, output) = run_with_status("forgetful", command, &forgetful);

    assert!(one_line(&output).starts_with("VALID But: `list_committed_offsets` omitted a key"), "{output}");
    assert_contains(&output, &["has an empty list"]);
    assert!(last_line(&output).ends_with("But `list_committed_offsets` omitted a committed offset"), "{output}");
}

#[test]
fn gossip_directly_after_init_is_only_a_warning() {
    let greets = "[send(peer, type='hello') for peer in peers]\n        send(\"seq-kv\"";
    let source = flood_with("elif kind == 'hello': pass").replace("send(\"seq-kv\"", greets);

    let (_, output) = run_with_status("early", "challenge 3b", &source);

    assert_contains(&one_line(&output), &["started to gossip directly after `init`"]);
    assert_eq!(last_line(&output), "Gossip Glomers 3b: passed");
}

#[test]
fn a_logged_exception_qualifies_a_pass_unless_a_correct_node_can_meet_it() {
    for (error, verdict) in
        [("TimeoutError", "passed"), ("KeyError", "passed by Maelstrom's rules, but n0 logged an exception")]
    {
        let logs =
            format!("import traceback\ntry: raise {error}()\nexcept Exception: traceback.print_exc()\nseen = []");

        let (_, output) = run_with_status("logs", "challenge 3a", &FLOOD.replace("seen = []", &logs));

        assert_contains(&one_line(&output), &[&format!("Warning: n0 logged an exception: {error}")]);
        assert_eq!(last_line(&output), format!("Gossip Glomers 3a: {verdict}"));
    }
}

#[test]
fn a_logged_timeout_hides_no_earlier_exception() {
    let logs = "import traceback
for error in KeyError, TimeoutError:
    try: raise error()
    except Exception: traceback.print_exc()
seen = []";

    let output = run("masked", "challenge 3a", &FLOOD.replace("seen = []", logs));

    assert_contains(&output, &["n0 logged an exception: KeyError", "rules, but n0 logged an exception"]);
}

#[test]
fn a_qualified_pass_shows_its_cause_with_the_messages() {
    // Each request of a client moves the first two values on to the next node, although all nodes have them.
    let forwards = "    if kind == 'again' or kind == 'broadcast' and body['message'] < 2: due.append(body['message'])
    while due and 'msg_id' in body: send(f'n{(int(me[1]) + 1) % 5}', type='again', message=due.pop())
    if \"msg_id\" in body:";
    let source = flood_with("elif kind == 'again': pass")
        .replace("seen = []", "seen, due = [], []")
        .replace("    if \"msg_id\" in body:", forwards);

    let (status, output) = run_with_status("loop", "challenge 3b", &source);

    assert_eq!(status, ExitCode::SUCCESS, "{output}");
    assert_contains(&one_line(&output), &[" again ", "Likely cause: an endless forwarding loop"]);
    assert!(last_line(&output).ends_with("rules, but the nodes forward values in an endless loop"), "{output}");
}
