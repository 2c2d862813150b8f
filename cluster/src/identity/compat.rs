//! Version 0.1.1 reads a list of secrets that has comments or CR line ends as a single secret.

use super::{Identity, Others, derive, from_hex, public};
use crate::transport::Key;

/// The whole text, if version 0.1.1 reads it as a single secret although this version splits it into `secrets`.
pub(super) fn unsplit(text: &str, secrets: &[&str]) -> Option<String> {
    let is_plain = text.lines().all(|line| line.trim().is_empty() || from_hex(line).is_some());
    (!is_plain && secrets != [text.trim()]).then(|| text.trim().to_owned())
}

impl Identity {
    /// If version 0.1.1 reads the secrets differently, the keys that it derives: the private key of the node `own`, and
    /// the public key of `peer`.
    pub(crate) fn unsplit_keys(&self, own: &str, peer: &str) -> Option<(Key, Key)> {
        let Others::Derived { unsplit: Some(text), .. } = &self.others else { return None };
        Some((derive(text.as_bytes(), own).to_bytes(), public(&derive(text.as_bytes(), peer))))
    }
}
