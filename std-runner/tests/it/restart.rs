//! After a kill, Maelstrom delivers old messages to the new process, before and after its `init`.

use std::io::Write as _;
use std::process::Stdio;

use serde_json::{Value, json};

use crate::support::command;

const INPUT: &str = r#"{"id":410,"src":"n2","dest":"n1","body":{"type":"gossip","value":2}}
{"id":411,"src":"c10","dest":"n1","body":{"type":"read","msg_id":9}}
{"id":900,"src":"c20","dest":"n1","body":{"type":"init","node_id":"n1","node_ids":["n1","n2"],"msg_id":1}}
{"src":"c11","dest":"n1","body":{"type":"broadcast","message":7,"msg_id":9},"id":412}
{"id":413,"src":"n2","dest":"n1","body":{"type":"gossip","value":3}}
{"id":903,"src":"c21","dest":"n1","body":{"type":"broadcast","message":8,"msg_id":1}}
{"src":"c22","dest":"n1","body":{"type":"read","msg_id":1}}
"#;

#[test]
fn old_requests_get_no_reply_and_early_gossip_no_warning() {
    let mut node = command();
    node.args(["--log", "warn"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut node = node.spawn().unwrap();
    node.stdin.take().unwrap().write_all(INPUT.as_bytes()).unwrap();
    let output = node.wait_with_output().unwrap();
    let lines = str::from_utf8(&output.stdout).unwrap().lines().map(|line| serde_json::from_str(line).unwrap());
    let replies: Vec<Value> = lines.filter(|line: &Value| line["dest"] != "n2").collect();
    assert_eq!(replies.iter().map(|reply| &reply["dest"]).collect::<Vec<_>>(), ["c20", "c21", "c22"]);
    assert_eq!(replies[2]["body"]["messages"], json!([3, 8]));
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
}
