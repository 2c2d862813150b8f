//! Sample conversations, by which exercises are graded: lines for a node, and the lines that it must print. This
//! module does no I/O.

mod decode;
mod loose;
mod outline;
mod page;
#[cfg(test)]
mod tests;

use std::time::Duration;

use serde_json::Value;

pub(crate) use page::parse;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Case {
    pub title: String,
    pub timeout: Option<Duration>,
    pub input: Vec<String>,
    pub expected: Vec<Value>,
    /// The numbers of the skipped lines that seem to be part of the expected output. The case cannot pass without them.
    pub skipped: Vec<usize>,
}

impl Case {
    /// The inputs from clients that expect a reply.
    pub(crate) fn requests(&self) -> Vec<Value> {
        let is_client = |name: &str| matches!(name.trim_end_matches(|c: char| !c.is_alphabetic()), "c" | "client");
        let is_request = |line: &Value| {
            line["src"].as_str().is_some_and(is_client)
                && !line["body"]["msg_id"].is_null()
                && line["body"]["in_reply_to"].is_null()
        };
        self.input.iter().filter_map(|line| line.parse().ok()).filter(is_request).collect()
    }
}

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Page {
    pub cases: Vec<Case>,
    /// The line numbers of the messages that belong to no case.
    pub skipped: Vec<usize>,
}

/// Identifies a request and its reply.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct Exchange {
    client: String,
    msg_id: String,
}

impl Exchange {
    pub(crate) fn of_request(request: &Value) -> Self {
        Self { client: request["src"].to_string(), msg_id: request["body"]["msg_id"].to_string() }
    }

    /// `None` if the line is not a reply.
    pub(crate) fn of_reply(line: &Value) -> Option<Self> {
        let msg_id = &line["body"]["in_reply_to"];
        (!msg_id.is_null()).then(|| Self { client: line["dest"].to_string(), msg_id: msg_id.to_string() })
    }
}

/// Whether a line answers the same request as the expected one.
pub(crate) fn is_same_reply(expected: &Value, line: &Value) -> bool {
    let request = &expected["body"]["in_reply_to"];
    !request.is_null() && *request == line["body"]["in_reply_to"] && expected["dest"] == line["dest"]
}

/// Describes each field that differs. The order of keys does not matter, and 1 equals 1.0.
pub(crate) fn differences(path: &str, expected: Option<&Value>, actual: Option<&Value>) -> Vec<String> {
    match (expected, actual) {
        (Some(Value::Object(expected)), Some(Value::Object(actual))) => {
            let keys = expected.keys().chain(actual.keys().filter(|key| !expected.contains_key(*key)));
            let dot = if path.is_empty() { "" } else { "." };
            keys.flat_map(|key| differences(&format!("{path}{dot}{key}"), expected.get(key), actual.get(key))).collect()
        }
        (Some(Value::Array(expected)), Some(Value::Array(actual))) if expected.len() == actual.len() => {
            let compare = |at: usize| differences(&format!("{path}[{at}]"), expected.get(at), actual.get(at));
            (0..expected.len()).flat_map(compare).collect()
        }
        (Some(Value::Number(a)), Some(Value::Number(b))) if (a.is_f64() || b.is_f64()) && a.as_f64() == b.as_f64() => {
            Vec::new()
        }
        _ if expected == actual => Vec::new(),
        _ => {
            let show = |value: Option<&Value>| value.map_or("no such field".to_owned(), Value::to_string);
            vec![format!("{path}: expected {}, got {}", show(expected), show(actual))]
        }
    }
}
