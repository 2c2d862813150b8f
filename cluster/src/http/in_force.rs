//! The effective options and their sources, for `/options`.

use rumormill_core::config::Config;
use rumormill_core::storage::Limits;
use serde_json::{Value as Json, json};

/// An option's value at startup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InForce {
    /// The long flag name.
    pub name: String,
    pub value: Option<String>,
    /// `default`, the flag, the variable, or `--config`.
    pub from: String,
}

/// The core's current value of an option. The core derives some values, and clients can change others at run time.
fn of_node(name: &str, config: &Config, limits: &Limits) -> Option<String> {
    let number = match name {
        "strategy" => return Some(config.strategy.name().into()),
        "fanout" => config.fanout.into(),
        "gossip-interval-ms" => return Some(config.gossip_interval_ms.map_or("adaptive".into(), |ms| ms.to_string())),
        "incarnation" => return Some(config.incarnation.to_string()),
        "max-message-bytes" => config.max_message_bytes,
        "max-values" => limits.values,
        "max-set-text-bytes" => limits.set_text_bytes,
        "max-keys" => limits.keys,
        "max-text-bytes" => limits.text_bytes,
        "max-store-text-bytes" => limits.store_text_bytes,
        "max-id-bytes" => limits.id_bytes,
        "max-nodes" => limits.nodes,
        "max-rows" => limits.rows,
        "max-known-peers" => limits.known_peers,
        "max-rumors" => limits.rumors,
        "max-payload-bytes" => limits.payload_bytes,
        _ => return None,
    };
    Some(number.to_string())
}

/// The current options as JSON.
pub(super) fn current(options: &[InForce], config: &Config, limits: &Limits) -> Json {
    let option = |option: &InForce| {
        let own = of_node(&option.name, config, limits);
        let is_changed = own.is_some() && option.value.is_some() && own != option.value;
        let from = if is_changed { "a configure request" } else { &option.from };
        // The seed is secret, because it would allow hash flooding.
        let value = own.or_else(|| option.value.clone());
        let value = value.filter(|_| option.name != "seed");
        json!({"name": option.name, "value": value, "from": from})
    };
    json!({"options": options.iter().map(option).collect::<Vec<_>>()})
}
