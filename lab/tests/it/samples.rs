//! `check` plays the sample conversations of a page.

use crate::cli::lab;

const PAGE: &str = r#"Timeout: 60 s
Input
{"src":"c0","dest":"n1","body":{"type":"init","msg_id":1,"node_id":"n1","node_ids":["n1"]}}
{"src":"c1","dest":"n1","body":{"type":"broadcast","msg_id":2,"message":7}}
{"src":"c1","dest":"n1","body":{"type":"read","msg_id":3}}
Expected Output
{"src":"n1","dest":"c0","body":{"type":"init_ok","in_reply_to":1,"msg_id":0}}
{"dest":"c1","src":"n1","body":{"type":"read_ok","in_reply_to":3,"msg_id":2,"messages":[7]}}
"#;

/// Saves a page as `file`, and checks it.
#[track_caller]
fn check(file: &str, page: &str, args: &[&str], status: i32, parts: &[&str]) {
    std::fs::write(format!("{}/{file}", env!("CARGO_TARGET_TMPDIR")), page).unwrap();
    let (found, out, err) = lab(&[&["check", file], args].concat());
    let output = out + &err;
    assert_eq!(found, Some(status), "{output}");
    parts.iter().for_each(|part| assert!(output.contains(part), "{part} is not in {output}"));
}

fn script(text: &str) -> [&str; 5] {
    ["--bin", "sh", "--", "-c", text]
}

/// Checks a shell script against a page that only expects `init_ok`. The script can call `init_ok`, and `reply` with
/// the number of a request and further fields.
#[track_caller]
fn check_unlisted(file: &str, text: &str, status: i32, parts: &[&str]) {
    let reply = r#"reply() { printf '{"src":"n1","dest":"c1","body":{"in_reply_to":%s}}\n' "$1"; }"#;
    let text = format!("init_ok() {{ sed -n 7p {file}; }}; {reply}; {text}");
    check(file, PAGE.split_once(r#"{"dest""#).unwrap().0, &script(&text), status, parts);
}

#[test]
fn check_plays_each_case_with_a_fresh_process() {
    let check = |page: &str, args: &[&str], status, parts: &[&str]| check("page.txt", page, args, status, parts);
    check(
        &(PAGE.replace('7', "8") + PAGE),
        &[],
        0,
        &["2 of 2 cases passed", "not compared:", "broadcast_ok", "The built-in node ran"],
    );
    let clipped = PAGE.replace("[7]", "[8]").replace(r#"{"dest""#, r#""dest""#);
    check(&clipped, &[], 2, &["Case 1 not judged", "line 8 looks like expected output", "0 of 1 case passed"]);
    check(&PAGE.replace("[7]", "[8]"), &[], 1, &["body.messages[0]: expected 8, got 7"]);
    check(PAGE, &script("sed -n 8p page.txt; sed -n 7p page.txt"), 1, &["before a line that must precede it"]);
    check(PAGE, &script("cat >/dev/null; echo broken >&2; exit 3"), 1, &["exit status: 3", "stderr: broken"]);
    check(&PAGE.replace("60 s", "50ms"), &script("sleep 999"), 1, &["within 50 ms"]);
    check(PAGE, &script("echo $(sed -n 7,8p page.txt)"), 1, &["under one lock"]);
    check(PAGE, &["other.txt"], 2, &["`check` takes one page"]);
    check("Only prose", &[], 2, &["has no cases", "Expected Output"]);
}

#[test]
fn unlisted_requests_may_stay_unanswered_but_must_not_fail() {
    let check = |text, status, parts: &[&str]| check_unlisted("unlisted.txt", text, status, parts);
    check("echo broken >&2; init_ok; exit 3", 1, &["exit status: 3", "stderr: broken"]);
    check("init_ok; cat >/dev/null", 0, &["1 of 1 case passed; 2 requests got no reply\n"]);
    check(r#"reply 2; reply '3,"type":"error","code":10'; init_ok"#, 1, &[r#""read" with error 10"#]);
}

#[test]
fn logs_on_stdout_pass_a_case_but_are_named_in_the_last_line() {
    let parts = [
        "not a message: got init",
        "logs belong on stderr",
        "1 of 1 case passed; stdout has 2 lines without a message\n",
    ];
    let text = r#"echo got init; echo '{"level":"info"}'; reply 2; reply 3; init_ok; cat >/dev/null"#;

    check_unlisted("logs.txt", text, 0, &parts);
}

#[test]
fn replies_that_are_lost_in_a_pipe_get_a_warning() {
    // Only the first process finds the page, and the second one exits at the end of its input.
    let text =
        "if [ -e piped.txt ]; then ok=$(init_ok); rm piped.txt; reply 2; reply 3; echo \"$ok\"; fi; cat >/dev/null";
    check_unlisted(
        "piped.txt",
        text,
        0,
        &["loses replies in case 1", "1 of 1 case passed; the node loses replies in a pipe\n"],
    );
}

#[test]
#[ignore = "slow; the gate runs it"]
fn check_waits_for_late_replies_with_stdin_open() {
    let text = "init_ok; (sleep 2; reply 2; reply 3) & cat >/dev/null; kill $!";
    check_unlisted(
        "late.txt",
        text,
        0,
        &["loses replies in case 1", "1 of 1 case passed; the node loses replies in a pipe\n"],
    );
}
