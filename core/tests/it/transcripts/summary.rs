//! Describes the body of a message in a few words. `docs/internals/wire.md` defines its keys.

use serde_json::Value;

/// The statuses of a membership entry, by the remainder of its number.
const STATUSES: [&str; 4] = ["member", "leaving", "left", "evicted"];

pub(super) fn summarize(body: &Value, ids_by_rank: &[String]) -> String {
    let object = |key: &str| body[key].as_object().into_iter().flatten();
    let chunks = body["data"].as_array().into_iter().flatten().filter_map(Value::as_array);
    let want = body["want"].as_u64().map(|want| if want == 1 { "answer" } else { "entries" });
    let parts: [(&str, Vec<String>); 6] = [
        ("data", chunks.flat_map(|chunk| chunk[2..].iter().filter_map(|item| entry(text(&chunk[0]), item))).collect()),
        ("has", object("digest").map(|(row, frontier)| format!("{}:{frontier}", node(row))).collect()),
        ("incarnations", object("lives").map(|(id, _)| id.clone()).collect()),
        ("agreed", agreed(text(&body["agree"]), ids_by_rank)),
        ("relay", body["relay"].as_str().into_iter().map(str::to_owned).collect()),
        ("wants", want.into_iter().map(str::to_owned).collect()),
    ];
    let parts = parts.iter().filter(|(_, words)| !words.is_empty());
    Vec::from_iter(parts.map(|(name, words)| format!("{name} {}", words.join(" ")))).join("; ")
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

/// The node of a row, without its epoch.
fn node(row: &str) -> &str {
    row.split_once('@').map_or(row, |(node, _)| node)
}

/// Describes an item of a chunk, unless it is a skip.
fn entry(row: &str, item: &Value) -> Option<String> {
    let Some(fields) = item.as_array() else { return Some(item.to_string()) };
    Some(match fields[0].as_str()? {
        "p" => format!("{}+{}", node(row), fields[1]),
        "n" => format!("{}-{}", node(row), fields[1]),
        "w" => format!("{}={}", text(&fields[1]), fields[2]),
        "@" => format!("{}:{}", text(&fields[1]), STATUSES[fields[2].as_u64().unwrap() as usize % STATUSES.len()]),
        _ => item.to_string(),
    })
}

/// The members that are known to have the sender's state, unless that is only the sender.
fn agreed(agree: &str, ids_by_rank: &[String]) -> Vec<String> {
    match agree.split_once(':') {
        None => Vec::new(),
        Some((_, "all")) => vec!["all".to_owned()],
        Some((_, digits)) => {
            let digits = digits.chars().map(|digit| digit.to_digit(16).unwrap());
            let bits = digits.flat_map(|digit| (0..4).map(move |bit| digit >> bit & 1 == 1));
            ids_by_rank.iter().zip(bits).filter(|(_, is_set)| *is_set).map(|(id, _)| id.clone()).collect()
        }
    }
}
