//! Checks that another implementation of the node produces the same bytes as the process.
//!
//! `RUMORMILL_TWIN` names the program, such as `firmware/node`. `RUMORMILL_OTHER_BUILD` names another build of the
//! process, such as one without the `fast` feature. If neither is set, the process is compared with itself as a
//! control. The process gets the twin's capacities: profile `tiny` and 1,024-byte lines. Time-dependent output is
//! excluded, as are requests with future timestamps, which a node without a wall clock cannot detect.

use std::collections::HashSet;
use std::fs;
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;

use crate::support::bad_lines::{
    BAD_FIELDS, BAD_INITS, DUPLICATE_KNOWN_KEYS, DUPLICATE_UNKNOWN_KEYS, EVERY_REQUEST, LONG, NOT_A_LINE, NOT_A_VALUE,
    NOT_UTF8, UNANSWERABLE, UNSUPPORTED_VALUES, VALUE_PLACES,
};
use crate::support::{command, node_ids};

/// The line limit of both programs, in bytes.
const LINE_BYTES: usize = 1_024;
/// Options that make a node's output independent of when it runs.
const SAME: [&str; 6] = ["--incarnation", "7", "--seed", "7", "--gossip-interval-ms", "60000"];
/// The options that give the process the twin's capacities.
const CAPACITIES: [&str; 6] = ["--capacity-profile", "tiny", "--max-line-bytes", "1024", "--max-message-bytes", "1024"];

fn process() -> Command {
    with_capacities(command())
}

fn twin() -> Command {
    let named = |variable| std::env::var_os(variable).map(Command::new);
    named("RUMORMILL_TWIN").or_else(|| named("RUMORMILL_OTHER_BUILD").map(with_capacities)).unwrap_or_else(process)
}

fn with_capacities(mut process: Command) -> Command {
    process.args(CAPACITIES);
    process
}

/// Returns the program's output for this input. The program must exit with status 0 at end of input.
fn answers(mut program: Command, args: &[&str], input: &[u8]) -> String {
    let mut child =
        program.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let mut stdout = child.stdout.take().unwrap();

    // A thread writes the input, or both pipes could fill up and block each other.
    let mut printed = String::new();
    thread::scope(|scope| {
        scope.spawn(move || stdin.write_all(input).unwrap());
        stdout.read_to_string(&mut printed).unwrap();
    });

    let status = child.wait().unwrap();
    assert!(status.success(), "{program:?}: {status:?} after {printed}");
    printed
}

/// Removes time-dependent numbers: timestamps, and the age of this node's last change.
fn timeless(text: &str) -> String {
    ["\"ts\": ", "\"convergence_ms\": "].iter().fold(text.to_owned(), |text, key| without(&text, key))
}

/// Removes the number after every `key`.
fn without(text: &str, key: &str) -> String {
    let mut pieces = text.split(key);
    let first = pieces.next().unwrap_or_default().to_owned();
    pieces.fold(first, |done, piece| {
        let end = piece.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(piece.len());
        done + key + "_" + &piece[end..]
    })
}

/// Compares line by line, so that a failure shows the first difference.
#[track_caller]
fn assert_same(expected: &str, answered: &str, what: &str) {
    for (number, (expected, answered)) in expected.lines().zip(answered.lines()).enumerate() {
        assert_eq!(expected, answered, "{what}: the process and its twin differ in line {}", number + 1);
    }
    assert_eq!(expected.lines().count(), answered.lines().count(), "{what}: process and twin line counts");
}

/// Removes repeated messages. At end of input a program may send unconfirmed changes again, possibly first as
/// `replicate` and then as `gossip`.
fn without_repetitions(text: &str) -> String {
    let mut output = HashSet::new();
    let is_new = |line: &&str| {
        let is_gossip = [r#""type": "gossip""#, r#""type": "replicate""#].iter().any(|kind| line.contains(kind));
        let (head, state) = line.split_once("\"inc\": ").unwrap_or((line, ""));
        let to = head.split(", ").nth(1).map(str::to_owned);
        !is_gossip || output.insert((to, without(state, "\"msg_id\": ")))
    };
    text.lines().filter(is_new).flat_map(|line| [line, "\n"]).collect()
}

/// Asserts that both programs print the same bytes, except for timestamps, and returns them.
#[track_caller]
fn assert_same_bytes(args: &[&str], input: &[u8], what: &str) -> String {
    let args = [args, &SAME].concat();
    let [expected, answered] =
        [process(), twin()].map(|program| without_repetitions(&timeless(&answers(program, &args, input))));
    assert_same(&expected, &answered, what);
    answered
}

/// Lines for one node `n1`, its `init` first. Requests are numbered.
struct Conversation {
    lines: Vec<u8>,
    requests: u32,
}

impl Conversation {
    fn new() -> Self {
        Self { lines: Vec::new(), requests: 0 }
    }

    fn of(nodes: usize) -> Self {
        let mut conversation = Self::new();
        let ids = node_ids(nodes);
        conversation.ask(&format!(r#""type":"init","node_id":"n1","node_ids":{ids:?}"#));
        conversation
    }

    fn line(&mut self, line: impl AsRef<[u8]>) {
        self.lines.extend_from_slice(line.as_ref());
        self.lines.push(b'\n');
    }

    fn request(&mut self, fields: &str) -> String {
        self.requests += 1;
        format!(r#"{{"src":"c1","dest":"n1","body":{{{fields},"msg_id":{}}}}}"#, self.requests)
    }

    fn ask(&mut self, fields: &str) {
        let line = self.request(fields);
        self.line(line);
    }

    /// Adds a line that may get no reply, followed by a request that gets one.
    fn bad_line(&mut self, line: impl AsRef<[u8]>) {
        self.line(line);
        self.ask(r#""type":"echo","echo":"still here""#);
    }

    /// Adds reads of the whole state and of the counters.
    fn read_state(&mut self) {
        for fields in [
            r#""type":"digest_sync","remote_digest":"x","remote_messages":[]"#,
            r#""type":"digest""#,
            r#""type":"bench_report""#,
            r#""type":"bench_stats""#,
            r#""type":"gossip_status""#,
            r#""type":"gossip_stats""#,
            r#""type":"generate""#,
        ] {
            self.ask(fields);
        }
    }
}

/// Returns a line within the line limit, with a string that exceeds every string limit.
fn with_long_strings(template: &str) -> String {
    template.replace(LONG, &"x".repeat(300))
}

#[test]
fn the_sample_conversations_get_the_same_bytes() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cases");
    let mut conversations = 0;
    for folder in fs::read_dir(root).unwrap() {
        for file in fs::read_dir(folder.unwrap().path()).unwrap() {
            let file = file.unwrap().path().display().to_string();
            let Some(name) = file.strip_suffix(".in.jsonl") else { continue };
            let printed = assert_same_bytes(&[], &fs::read(&file).unwrap(), name);
            let expected = timeless(&fs::read_to_string(format!("{name}.expected.txt")).unwrap());
            assert!(printed.starts_with(&expected), "{name}: {printed} does not begin with {expected}");
            conversations += 1;
        }
    }
    assert_eq!(conversations, 8);
}

#[test]
fn bad_requests_get_the_same_errors() {
    let mut conversation = Conversation::of(1);
    for (fields, _) in BAD_FIELDS {
        // Only a node with a wall clock knows that this is the future.
        if !fields.contains("99999999999.0") {
            let line = conversation.request(&with_long_strings(fields));
            conversation.bad_line(line);
        }
    }

    for (template, _) in VALUE_PLACES {
        for value in UNSUPPORTED_VALUES {
            let line = conversation.request(&with_long_strings(&template.replace("VALUE", value)));
            conversation.bad_line(line);
        }
    }

    for (fields, _) in DUPLICATE_KNOWN_KEYS.iter().chain(DUPLICATE_UNKNOWN_KEYS) {
        let line = conversation.request(fields);
        conversation.bad_line(line);
    }

    conversation.read_state();
    assert_same_bytes(&[], &conversation.lines, "bad requests");
}

#[test]
fn early_requests_and_bad_inits_get_the_same_errors() {
    let mut conversation = Conversation::new();
    for fields in EVERY_REQUEST {
        conversation.ask(fields);
    }
    conversation.line(r#"{"src":"c1","dest":"n7","body":{"type":"read","msg_id":900}}"#);
    conversation.line(r#"{"src":"n2","dest":"n1","body":{"type":"gossip","value":1}}"#);
    for (fields, _) in BAD_INITS {
        conversation.ask(&with_long_strings(fields));
    }
    for nodes in [9, 8] {
        conversation.ask(&format!(r#""type":"init","node_id":"n1","node_ids":{:?}"#, node_ids(nodes)));
    }
    conversation.read_state();
    assert_same_bytes(&[], &conversation.lines, "before init");
}

#[test]
fn both_ignore_non_messages() {
    let mut conversation = Conversation::of(1);
    let good = r#"{"src":"c1","dest":"n1","body":{"type":"echo","echo":[-1.5e3,"\n\u00e9",null],"msg_id":900}}"#;

    for bad in NOT_A_VALUE {
        conversation
            .bad_line(format!(r#"{{"src":"c1","dest":"n1","body":{{"type":"echo","msg_id":900,"echo":{bad}}}}}"#));
        conversation.bad_line(format!(
            r#"{{"q":{bad},"src":"c1","dest":"n1","body":{{"type":"echo","msg_id":900,"echo":1}}}}"#
        ));
    }

    for line in NOT_A_LINE {
        conversation.bad_line(line.replace("GOOD", good));
    }
    for line in UNANSWERABLE {
        conversation.bad_line(with_long_strings(line));
    }

    for bad in NOT_UTF8 {
        conversation
            .bad_line([br#"{"src":"c1","dest":"n1","body":{"type":"echo","msg_id":9,"q":""#, *bad, br#""}}"#].concat());
        conversation.bad_line(bad);
    }

    // Every proper prefix of a good line.
    for end in 0..good.len() {
        conversation.bad_line(&good.as_bytes()[..end]);
    }

    for control in 0..=b' ' {
        conversation.bad_line([&[control], good.as_bytes()].concat());
        conversation.bad_line([control, control]);
    }

    conversation.read_state();
    assert_same_bytes(&[], &conversation.lines, "no messages");
}

#[test]
fn both_ignore_deep_nesting() {
    let mut conversation = Conversation::of(1);
    for depth in [1, 2, 28, 29, 30, 31, 32, 33, 34, 64, 150, 400, 10_000, 100_000] {
        for (open, close) in [("[", "]"), (r#"{"a":"#, "}"), ("[[", "],0]")] {
            for value in [format!("{}1{}", open.repeat(depth), close.repeat(depth)), open.repeat(depth)] {
                conversation.bad_line(format!(
                    r#"{{"src":"c1","dest":"n1","body":{{"type":"echo","msg_id":9,"echo":{value}}}}}"#
                ));
                conversation
                    .bad_line(format!(r#"{{"q":{value},"src":"c1","dest":"n1","body":{{"type":"read","msg_id":9}}}}"#));
                // A line beyond the line limit would be skipped whatever it contains.
                if depth < LINE_BYTES {
                    conversation.bad_line(value);
                } else {
                    break;
                }
            }
        }
    }

    conversation.read_state();
    assert_same_bytes(&[], &conversation.lines, "nesting");
}

#[test]
fn both_answer_only_lines_within_the_limit() {
    let mut conversation = Conversation::of(1);
    for length in [1_000, 1_023, 1_024, 1_025, 1_026, 2_047, 2_048, 2_049, 4_096, 300_000, 1_024] {
        let line = conversation.request(r#""type":"echo","echo":"padded","pad":"PAD""#);
        let missing = length - (line.len() - "PAD".len());
        conversation.bad_line(line.replace("PAD", &"x".repeat(missing)));
    }
    // The last line is not terminated.
    let line = conversation.request(r#""type":"echo","echo":"last""#);
    conversation.lines.extend_from_slice(line.as_bytes());
    let printed = assert_same_bytes(&[], &conversation.lines, "long lines");
    assert_eq!(printed.matches(r#""padded""#).count(), 4, "{printed}");
    assert!(printed.lines().next_back().is_some_and(|line| line.contains(r#""last""#)), "{printed}");

    conversation.line("x".repeat(LINE_BYTES));
    assert_same_bytes(&[], &conversation.lines, "an endless last line");
}

#[test]
fn both_reach_each_capacity_at_the_same_item() {
    let mut conversation = Conversation::of(3);
    for bytes in [22, 23, 24, 25, 26] {
        conversation.ask(&format!(r#""type":"broadcast","message":"{}""#, "v".repeat(bytes)));
        conversation.ask(&format!(r#""type":"write","key":"{}","value":1"#, "k".repeat(bytes)));
        conversation
            .line(format!(r#"{{"src":"{}","dest":"n1","body":{{"type":"read","msg_id":9}}}}"#, "c".repeat(bytes - 9)));
    }

    for bytes in 240..=256 {
        conversation.ask(&format!(r#""type":"echo","echo":"{}""#, "e".repeat(bytes)));
    }

    for number in 0..30 {
        conversation.ask(&format!(r#""type":"write","key":{number},"value":"v{number}""#));
        conversation.ask(&format!(r#""type":"broadcast","message":"a string of 24 bytes {number:03}""#));
    }

    for number in (0..3_000).step_by(19) {
        conversation.ask(&format!(r#""type":"broadcast","message":{number}"#));
        conversation.ask(&format!(r#""type":"add","delta":{}"#, number - 1_000));
    }

    conversation.ask(r#""type":"gossip_sync","messages":[1,2,3]"#);
    conversation.ask(r#""type":"txn","txn":[["w","new",1],["r",1,null],["w",2,3]]"#);
    conversation.ask(r#""type":"txn","txn":[["r",1,null],["w",2,"new"],["r",2,null]]"#);
    conversation.ask(r#""type":"read""#);

    let printed = assert_same_replies(&[], &conversation, "capacities");
    assert!(printed.contains("128") && printed.contains(r#""code": 11"#), "{printed}");
}

#[test]
fn every_workload_reads_and_adds_alike() {
    // The program of RUMORMILL_TWIN is a device, whose core was built without `serde`: it answers `stats` with an
    // error.
    let is_device = std::env::var_os("RUMORMILL_TWIN").is_some();
    let is_asked = |fields: &&&str| !(is_device && **fields == r#""type":"stats""#);

    let workloads = ["broadcast", "g-set", "g-counter", "pn-counter", "kv", "echo", "unique-ids", "txn-rw-register"];
    for workload in workloads {
        let mut conversation = Conversation::of(1);
        for fields in EVERY_REQUEST.iter().filter(is_asked) {
            conversation.ask(fields);
        }
        conversation.ask(r#""type":"add","delta":-5"#);
        conversation.ask(r#""type":"read""#);
        conversation.read_state();
        assert_same_bytes(&["--workload", workload], &conversation.lines, workload);
    }

    for strategy in ["rumor", "relay"] {
        let mut conversation = Conversation::of(1);
        conversation.ask(r#""type":"broadcast","message":1"#);
        conversation.ask(r#""type":"configure","strategy":"relay""#);
        conversation.read_state();
        assert_same_bytes(&["--strategy", strategy], &conversation.lines, strategy);
    }
}

/// Asserts that both programs return the same replies, ignoring lines to peers. Returns the twin's replies.
#[track_caller]
fn assert_same_replies(args: &[&str], conversation: &Conversation, what: &str) -> String {
    let args = [args, &SAME].concat();
    let [expected, answered] = [process(), twin()].map(|program| {
        let printed = without(&timeless(&answers(program, &args, &conversation.lines)), "\"msg_id\": ");
        let replies: Vec<&str> = printed.lines().filter(|line| line.contains("\"in_reply_to\"")).collect();
        replies.join("\n")
    });
    assert_same(&expected, &answered, what);
    answered
}

/// The number of lines of the long run.
const LINES: u32 = 100_000;

#[test]
fn a_hundred_thousand_lines_are_answered_alike() {
    let mut conversation = Conversation::of(2);

    for number in 0..LINES {
        let value = number / 16 % 128;
        match number % 16 {
            0 => conversation.ask(&format!(r#""type":"broadcast","message":{value}"#)),
            1 => conversation.ask(&format!(r#""type":"add","delta":{}"#, i64::from(number % 100) - 50)),
            2 => conversation.ask(&format!(r#""type":"bench_write","key":{},"value":{number}"#, number % 15)),
            3 => conversation.ask(&format!(r#""type":"kv_read","key":{}"#, number % 20)),
            4 => conversation.line(format!(r#"{{"src":"n2","dest":"n1","body":{{"type":"gossip","value":{value}}}}}"#)),
            5 => conversation.line(r#"{"src":"n2","dest":"n1","body":{"type":"gossip","sum":"00","digest":{"#),
            6 if number % 800 == 6 => conversation.ask(r#""type":"digest""#),
            7 if number % 800 == 7 => conversation.ask(r#""type":"read""#),
            8 => conversation.ask(r#""type":"generate""#),
            _ => conversation.line(r#"{"src":"n2","dest":"n1","body":{}}"#),
        }
    }

    conversation.ask(r#""type":"digest""#);
    let printed = assert_same_replies(&["--workload", "pn-counter"], &conversation, "a long run");
    assert!(!printed.contains(r#""error""#) || !printed.contains("not initialised"), "{}", printed.len());
}
