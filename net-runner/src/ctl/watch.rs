//! Commands that print a node's event streams.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::process;
use std::time::Duration;

use serde_json::Value;
use tokio::time::sleep;

use super::call::{Message, Node};
use super::catch_up::{self, State};

/// The pause before reconnecting.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);

/// Prints and flushes a line. Exits if stdout is closed.
fn print(line: &str) -> Result<(), String> {
    match writeln!(io::stdout(), "{line}") {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => process::exit(0),
        written => written.map_err(|error| format!("standard output: {error}")),
    }
}

/// Prints all events until the node stops.
pub(super) async fn changes(node: &Node<'_>) -> Result<(), String> {
    let print = |message: Message| if message.data.is_empty() { Ok(()) } else { print(&message.data) };
    node.follow("/changes", "", print).await?.map_or(Ok(()), Err)
}

/// The client's copy of the watched keys.
#[derive(Debug, Default)]
struct Watched {
    /// The id of the last event.
    id: String,
    known: BTreeMap<String, String>,
    /// The keys seen since a `reset`. Those still missing at `current` were deleted.
    again: Option<BTreeSet<String>>,
}

impl Watched {
    /// Applies an event, and returns the lines to print for it.
    fn take(&mut self, message: Message) -> Vec<String> {
        if let Some(id) = message.id {
            self.id = id;
        }
        match &*message.event {
            "reset" => self.again = Some(BTreeSet::new()),
            "current" => {
                let Some(again) = self.again.take() else { return Vec::new() };
                let gone: Vec<_> = self.known.keys().filter(|key| !again.contains(*key)).cloned().collect();
                gone.iter().for_each(|key| drop(self.known.remove(key)));
                return gone.iter().map(|key| format!("{},\"value\":null}}", &key[..key.len() - 1])).collect();
            }
            _ => {
                let Ok(Value::Object(mut entry)) = serde_json::from_str(&message.data) else { return Vec::new() };
                // A large hash or set can change without a difference in its entry.
                let is_summary = self.again.is_none() && entry.contains_key("count") && !entry.contains_key("entries");
                entry.retain(|name, _| name.contains("key"));
                let key = Value::Object(entry).to_string();
                if let Some(again) = &mut self.again {
                    again.insert(key.clone());
                }
                let before = if message.data.ends_with("\"value\":null}") {
                    self.known.remove(&key).map(|_| String::new())
                } else {
                    Some(self.known.insert(key, message.data.clone()).unwrap_or_default())
                };
                if before.is_some_and(|before| before != message.data || is_summary) {
                    return vec![message.data];
                }
            }
        }
        Vec::new()
    }
}

/// Prints the entries at a path and then each change. Reconnects after a disconnect.
pub(super) async fn keys(node: &Node<'_>, path: &str) -> Result<(), String> {
    let (mut watched, mut was_reached) = (Watched::default(), false);
    loop {
        let known = watched.id.clone();
        let take = |message| {
            was_reached = true;
            watched.take(message).iter().try_for_each(|line| print(line))
        };
        match node.follow(path, &known, take).await? {
            Some(why) if !was_reached => return Err(why),
            _ => sleep(RECONNECT_INTERVAL).await,
        }
        // Version 0.1.1 serves a watch before it has caught up, and the keys it is missing would look deleted.
        while !matches!(catch_up::state(node).await, Ok(State::CaughtUp(_))) {
            sleep(RECONNECT_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_reset_only_differences_are_reported() {
        let mut watched = Watched::default();
        let mut take = |event: &str, data: &str| {
            watched.take(Message { event: event.into(), id: Some("1".into()), data: data.into() })
        };
        let (one, two) = (r#"{"key":"a}","value":"1"}"#, r#"{"key":"5","integer_key":true,"value":"2"}"#);
        for _ in 0..2 {
            take("reset", "{}");
            let first = take("", one);
            assert!(first.is_empty() || first == [one]);
            take("", two);
            assert!(take("current", "{}").is_empty());
        }
        assert!(take("", two).is_empty());
        take("reset", "{}");
        assert!(take("", two).is_empty());
        assert_eq!(take("current", "{}"), [r#"{"key":"a}","value":null}"#]);
        let gone = r#"{"key":"5","integer_key":true,"value":null}"#;
        assert_eq!(take("", gone), [gone]);
        assert!(take("", gone).is_empty(), "deleting an absent key should report nothing");
    }
}
