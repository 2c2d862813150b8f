//! The capacities of versions 0.1.0 and 0.1.1.

use rumormill_core::Bound;

/// The option that limits a full table, if the limit is one of the `older_limits` of keys and bytes.
pub(super) fn older_option(full: Bound, older_limits: (usize, usize)) -> Option<&'static str> {
    let (max, option) = match full {
        Bound::Keys(max) => (max, "max-keys"),
        Bound::StoreText(max) => (max, "max-store-text-bytes"),
        _ => return None,
    };
    let (older_keys, older_bytes) = older_limits;
    (max == older_keys || max == older_bytes).then_some(option)
}

pub(super) fn older_member_advice(member: &str, option: &str) -> String {
    format!(" while member {member} may run version 0.1.1 or earlier; upgrade it, or set {option} on all nodes")
}
