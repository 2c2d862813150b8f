//! Commands that print a node's event streams.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::process;
use std::time::Duration;

use serde_json::Value;
use tokio::time::sleep;

use super::call::{Message, Node};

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
    match node.follow("/changes", "", print).await? {
        Some(interruption) => Err(interruption),
        None => Ok(()),
    }
}

/// The client's copy of the watched keys.
#[derive(Debug, Default)]
struct Watched {
    /// The id of the last event.
    id: String,
    /// The last event of each key. A key is a JSON object with the fields that name it.
    known: BTreeMap<String, String>,
    /// The keys seen since a `reset`. Those still missing at `current` were deleted.
    seen_since_reset: Option<BTreeSet<String>>,
}

impl Watched {
    /// Applies an event, and returns the lines to print for it.
    fn take(&mut self, message: Message) -> Vec<String> {
        if let Some(id) = message.id {
            self.id = id;
        }

        match &*message.event {
            "reset" => {
                self.seen_since_reset = Some(BTreeSet::new());
                Vec::new()
            }
            "current" => self.finish_snapshot(),
            _ => self.apply_change(message.data).into_iter().collect(),
        }
    }

    /// Removes the keys that the snapshot did not have, and returns a deletion for each.
    fn finish_snapshot(&mut self) -> Vec<String> {
        let Some(seen) = self.seen_since_reset.take() else { return Vec::new() };
        let deleted: Vec<_> = self.known.keys().filter(|key| !seen.contains(*key)).cloned().collect();
        for key in &deleted {
            self.known.remove(key);
        }
        deleted.iter().map(|key| format!("{},\"value\":null}}", &key[..key.len() - 1])).collect()
    }

    /// Records an entry, and returns it unless it repeats what is known.
    fn apply_change(&mut self, data: String) -> Option<String> {
        let Ok(Value::Object(mut entry)) = serde_json::from_str(&data) else { return None };
        // A large hash or set can change without a difference in its entry.
        let is_summary =
            self.seen_since_reset.is_none() && entry.contains_key("count") && !entry.contains_key("entries");

        entry.retain(|name, _| name.contains("key"));
        let key = Value::Object(entry).to_string();
        if let Some(seen) = &mut self.seen_since_reset {
            seen.insert(key.clone());
        }

        let is_deletion = data.ends_with("\"value\":null}");
        if is_deletion {
            self.known.remove(&key)?;
            return Some(data);
        }
        let previous = self.known.insert(key, data.clone());
        (is_summary || previous.as_ref() != Some(&data)).then_some(data)
    }
}

/// Prints the entries at a path and then each change. Reconnects after a disconnect.
pub(super) async fn keys(node: &Node<'_>, path: &str) -> Result<(), String> {
    let mut watched = Watched::default();
    let mut was_reached = false;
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
        let one = r#"{"key":"a}","value":"1"}"#;
        let two = r#"{"key":"5","integer_key":true,"value":"2"}"#;

        for _ in 0..2 {
            take("reset", "{}");
            let first = take("", one);
            assert!(first.is_empty() || first == [one]);
            take("", two);
            assert!(take("current", "{}").is_empty());
        }
        assert!(take("", two).is_empty());

        // This snapshot no longer has the first key.
        take("reset", "{}");
        assert!(take("", two).is_empty());
        assert_eq!(take("current", "{}"), [r#"{"key":"a}","value":null}"#]);

        let gone = r#"{"key":"5","integer_key":true,"value":null}"#;
        assert_eq!(take("", gone), [gone]);
        assert!(take("", gone).is_empty(), "deleting an absent key should report nothing");
    }
}
