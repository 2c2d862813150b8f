//! Paths and capacities of versions 0.1.0 and 0.1.1.

use std::path::Path;

use rumormill_core::Bound;

use crate::memory::Memory;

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

/// What to do about a full table, if its limit is that of the member `older`.
pub(crate) fn older_member_advice(memory: &Memory, full: Bound, older: Option<&str>) -> Option<String> {
    let (older, (keys, text_bytes)) = (older?, memory.older_limits);
    let (max, option) = match full {
        Bound::Keys(max) => (max, memory.option("max-keys")),
        Bound::StoreText(max) => (max, memory.option("max-store-text-bytes")),
        _ => return None,
    };
    (max == keys || max == text_bytes).then(|| {
        format!(" while member {older} may run version 0.1.1 or earlier; upgrade it, or set {option} on all nodes")
    })
}
