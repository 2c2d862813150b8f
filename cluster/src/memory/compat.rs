//! Paths and capacities of versions 0.1.0 and 0.1.1.

use std::path::Path;

use rumormill_core::Bound;

/// Whether a path that starts with `~` exists as it is written, and warns if so. Version 0.1.1 took `~` for a directory
/// name.
pub(crate) fn is_literal_tilde(path: &Path) -> bool {
    if !path.exists() {
        return false;
    }
    let literal = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let (shown, literal) = (path.display(), literal.display());
    tracing::warn!("{shown}: `~` is a literal name here, not a home directory, because {literal} already exists");
    true
}

/// The option that limits a full table, if the limit is one of the `older_limits` of keys and bytes.
pub(crate) fn older_option(full: Bound, older_limits: (usize, usize)) -> Option<&'static str> {
    let (max, option) = match full {
        Bound::Keys(max) => (max, "max-keys"),
        Bound::StoreText(max) => (max, "max-store-text-bytes"),
        _ => return None,
    };
    (max == older_limits.0 || max == older_limits.1).then_some(option)
}

pub(crate) fn older_member_advice(member: &str, option: &str) -> String {
    format!(" while member {member} may run version 0.1.1 or earlier; upgrade it, or set {option} on all nodes")
}
