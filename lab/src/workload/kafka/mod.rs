//! The log of challenge 5, `kafka`. Clients send messages to keys, poll from offsets, and commit the offsets they have
//! read.
//!
//! The checker requires that no message is lost, duplicated, skipped or reordered. Maelstrom checks this too, and the
//! anomalies have its names. Only the lab requires that every node answers a final poll.
//!
//! | module | responsibility |
//! |---|---|
//! | `clients` | client requests and read positions |
//! | `records` | the observed offsets, messages, sends and polls of each key |
//! | `order` | skipped and non-monotonic offsets |
//! | `reads` | messages that were lost, duplicated or read too early |
//! | `causes` | the likely causes of anomalies |
//! | `advice` | checks that Maelstrom does not perform |

mod advice;
mod causes;
mod clients;
mod order;
mod reads;
mod records;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use rumormill_core::Workload;

use super::data_type::{Calls, DataType, Effect, Wrong};
use super::fields::Fields;
use crate::check::words::count;
use crate::check::{Checker, Found, final_state};
use crate::diagnostic::{Example, Explanation};
use crate::history::{Answer, Call};
use crate::settings::{Settings, ValueKind};

/// The log workload, with one log per key.
#[derive(Debug)]
pub(crate) struct Kafka;

impl DataType for Kafka {
    fn name(&self) -> &'static str {
        "kafka"
    }

    /// The built-in node has no log and rejects these requests.
    fn of_node(&self) -> Workload {
        Workload::Echo
    }

    fn is_replicated(&self) -> bool {
        false
    }

    fn needs_recovery_time(&self) -> bool {
        true
    }

    fn calls(&self, settings: &Settings) -> Box<dyn Calls> {
        Box::new(clients::Readers::new(settings))
    }

    fn asks(&self, call: &Call) -> bool {
        matches!(call, Call::Send { .. } | Call::Poll(_) | Call::Commit(_) | Call::Committed(_))
    }

    fn effect(&self, call: &Call) -> Effect {
        if matches!(call, Call::Send { .. } | Call::Commit(_)) { Effect::Changes } else { Effect::Reads }
    }

    fn request(&self, call: &Call) -> &'static str {
        match call {
            Call::Send { .. } => "send",
            Call::Commit(_) => "commit_offsets",
            Call::Committed(_) => "list_committed_offsets",
            _ => "poll",
        }
    }

    fn fields(&self, call: &Call, _: ValueKind) -> String {
        match call {
            Call::Send { key, value } => format!(r#","key":"{key}","msg":{value}"#),
            Call::Poll(offsets) | Call::Commit(offsets) => {
                let all = offsets.iter().map(|(key, offset)| format!(r#""{key}":{offset}"#));
                format!(r#","offsets":{{{}}}"#, all.collect::<Vec<_>>().join(","))
            }
            Call::Committed(keys) => {
                let all = keys.iter().map(|key| format!(r#""{key}""#));
                format!(r#","keys":[{}]"#, all.collect::<Vec<_>>().join(","))
            }
            _ => String::new(),
        }
    }

    fn keys(&self, call: &Call) -> &'static [&'static str] {
        match call {
            Call::Send { .. } => &["offset"],
            Call::Poll(_) => &["msgs"],
            Call::Committed(_) => &["offsets"],
            _ => &[],
        }
    }

    fn answer(&self, call: &Call, reply: &Fields<'_>, _: &Settings) -> Result<Answer, Wrong> {
        match call {
            Call::Send { .. } => {
                reply.int("offset").map(Answer::Offset).ok_or(Wrong { key: "offset", wanted: "an integer" })
            }
            Call::Poll(_) => {
                let wanted = "an object of keys, each with a list of [offset, message]";
                let lists: Vec<(u64, Option<_>)> = by_key(reply.raw("msgs")).ok_or(Wrong { key: "msgs", wanted })?;
                Ok(Answer::Messages(lists.into_iter().map(|(key, list)| (key, list.unwrap_or_default())).collect()))
            }
            Call::Committed(_) => {
                let wanted = "an object of keys, each with an integer";
                by_key(reply.raw("offsets")).map(Answer::Offsets).ok_or(Wrong { key: "offsets", wanted })
            }
            _ => Ok(Answer::Done),
        }
    }

    fn lookback(&self) -> usize {
        2_500
    }

    fn checkers(&self) -> &'static [Checker] {
        &[Checker { name: "kafka", run: check }]
    }
}

/// Parses an object whose keys are the lab's keys: numbers in strings.
fn by_key<T: serde::de::DeserializeOwned>(raw: &str) -> Option<Vec<(u64, T)>> {
    let all: BTreeMap<String, T> = serde_json::from_str(raw).ok()?;
    all.into_iter().map(|(key, value)| Some((key.parse().ok()?, value))).collect()
}

fn check(view: &crate::check::view::View<'_>) -> Found {
    let records = records::Records::new(view);
    let mut found = Found::default();
    reads::check(&records, &mut found);
    order::check(&records, &mut found);

    if let Some(first) = found.diagnostics.first_mut()
        && let Some(example) = causes::swapped(&records)
    {
        first.details += &format!(" {}", example.text);
        first.show(example);
    }

    // The other nodes may return every message, so a node that hangs need not cause an anomaly.
    if view.settings.faults.has_only_partitions()
        && let Some(mut failure) = final_state::silent_nodes(view, |call| matches!(call, Call::Poll(_)))
    {
        failure.lab_only();
        found.diagnostics.push(failure);
    }
    advice::check(&records, &mut found);
    found
}

/// Reports an anomaly under its name in Maelstrom's results, with the first examples.
fn report(name: &'static str, what: &str, list: Vec<Example>, found: &mut Found) {
    if !list.is_empty() {
        let n = count(list.len(), "time");
        let failure = found.invalid(name, format!("{name}, {n}: {what}")).examples(list);
        // A later poll may return a missing message, and a later send may explain an unknown one.
        failure.is_irreversible = !["lost-write", "unseen", "unknown message"].contains(&name);
    }
}

/// Adds an example to a list. Only the first is shown, so only that one is explained, which may search the whole run.
fn add(list: &mut Vec<Example>, text: String, explain: impl FnOnce() -> Explanation) {
    let explanation = if list.is_empty() { explain() } else { Explanation::default() };
    list.push(Example::explained(text, explanation));
}
