//! A node that retransmits unacknowledged messages forever, without backoff. The defect is invisible on a healthy
//! network and floods a partitioned link.

use std::collections::BTreeSet;

use serde_json::{Value, json};

/// A healthy peer acknowledges within this time.
const ACK_TIMEOUT_MS: u64 = 100;

/// The values that peers have not acknowledged.
#[derive(Debug, Default)]
pub(crate) struct Flood {
    /// The peer, the value as a string, and when it was first sent, in milliseconds.
    open: BTreeSet<(String, String, u64)>,
}

impl Flood {
    /// Sends a value that a client added to all peers.
    pub(crate) fn add(&mut self, me: &str, peers: &[String], value: &Value, now_ms: u64) -> Vec<String> {
        let value = value.to_string();
        self.open.extend(peers.iter().map(|peer| (peer.clone(), value.clone(), now_ms)));
        peers.iter().map(|peer| flood_message(me, peer, &[value.as_str()])).collect()
    }

    /// Handles a peer's acknowledgement.
    pub(crate) fn acknowledged(&mut self, message: &Value) {
        let values: Vec<&str> =
            message["body"]["told"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
        self.open.retain(|(peer, value, _)| message["src"] != peer.as_str() || !values.contains(&value.as_str()));
    }

    /// Retransmits all overdue values, in one message per peer.
    pub(crate) fn repeat(&self, me: &str, peers: &[String], now_ms: u64) -> Vec<String> {
        let late = |of: &str| -> Vec<&str> {
            let late = self.open.iter().filter(|(peer, _, since)| peer == of && since + ACK_TIMEOUT_MS <= now_ms);
            late.map(|(_, value, _)| value.as_str()).collect()
        };
        let messages = peers.iter().map(|peer| (peer, late(peer))).filter(|(_, late)| !late.is_empty());
        messages.map(|(peer, late)| flood_message(me, peer, &late)).collect()
    }
}

/// The values are strings, because the node ignores them and gets the real values from its gossip.
fn flood_message(me: &str, peer: &str, values: &[&str]) -> String {
    json!({"src": me, "dest": peer, "body": {"type": "told", "told": values}}).to_string()
}
