//! A node that retransmits unacknowledged messages forever, without backoff. The defect is invisible on a healthy
//! network and floods a partitioned link.

use std::collections::BTreeSet;

use serde_json::{Value, json};

/// A healthy peer acknowledges within this time.
const ACK_TIMEOUT_MS: u64 = 100;

/// The values that peers have not acknowledged.
#[derive(Debug, Default)]
pub(crate) struct Flood {
    open: BTreeSet<Unacknowledged>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Unacknowledged {
    peer: String,
    value: String,
    first_sent_ms: u64,
}

impl Flood {
    /// Sends a value that a client added to all peers.
    pub(crate) fn add(&mut self, me: &str, peers: &[String], value: &Value, now_ms: u64) -> Vec<String> {
        let value = value.to_string();
        for peer in peers {
            self.open.insert(Unacknowledged { peer: peer.clone(), value: value.clone(), first_sent_ms: now_ms });
        }
        peers.iter().map(|peer| flood_message(me, peer, &[value.as_str()])).collect()
    }

    /// Handles a peer's acknowledgement.
    pub(crate) fn handle_ack(&mut self, message: &Value) {
        let values: Vec<&str> =
            message["body"]["told"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
        self.open.retain(|open| message["src"] != open.peer.as_str() || !values.contains(&open.value.as_str()));
    }

    /// Retransmits all overdue values, in one message per peer.
    pub(crate) fn repeat(&self, me: &str, peers: &[String], now_ms: u64) -> Vec<String> {
        let late = |peer: &str| -> Vec<&str> {
            let late =
                self.open.iter().filter(|open| open.peer == peer && open.first_sent_ms + ACK_TIMEOUT_MS <= now_ms);
            late.map(|open| open.value.as_str()).collect()
        };
        let messages = peers.iter().map(|peer| (peer, late(peer))).filter(|(_, late)| !late.is_empty());
        messages.map(|(peer, late)| flood_message(me, peer, &late)).collect()
    }
}

/// The values are strings, because the node ignores them and gets the real values from its gossip.
fn flood_message(me: &str, peer: &str, values: &[&str]) -> String {
    json!({"src": me, "dest": peer, "body": {"type": "told", "told": values}}).to_string()
}
