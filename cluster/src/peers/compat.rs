//! What the peer manager does only for members of older versions.
//!
//! Version 0.1.0 knows neither metadata nor eviction, and counts such messages as foreign.
//!
//! Versions 0.1.0 and 0.1.1 take a secrets file with comments for one secret, so they expect another key and abort the
//! TLS handshake. A node that dials finds this out from its peer ([`FallbackDial`]). A diskless node without seeds sees
//! only the failed handshakes, so it alternates between its two keys until a connection succeeds ([`KeyFallback`]).

use std::net::SocketAddr;
use std::sync::Arc;

use super::{Established, PeerManager, handshake};
use crate::counts::Count;
use crate::protocol::{ADDRESSES_MAX, ControlMessage};
use crate::transport::{CloseReason, Connection as _, Key, Transport};

impl<C> Established<C> {
    /// Whether the peer may be sent this message.
    pub(super) fn understands(&self, message: &ControlMessage) -> bool {
        use ControlMessage::{Metadata, NotAMember, ProposeEviction, Suspect, UnreachableFor};
        if matches!(message, Suspect { .. }) {
            return self.reports_silence();
        }

        let needs_metadata =
            matches!(message, Metadata(_) | NotAMember | UnreachableFor { .. } | ProposeEviction { .. });
        self.hello.metadata.is_some() || !needs_metadata
    }

    pub(super) fn accepts_messages(&self) -> bool {
        self.hello.metadata.as_ref().is_some_and(|metadata| metadata.accepts_messages)
    }

    pub(super) fn reports_silence(&self) -> bool {
        self.hello.metadata.as_ref().is_some_and(|metadata| metadata.reports_silence)
    }
}

/// A second dial of a peer that has refused this node's key.
pub(super) struct FallbackDial {
    /// This node's private key from the unsplit secrets.
    own_key: Key,
    /// The peer's public key from the same secrets.
    peer_key: Key,
    addresses: Vec<SocketAddr>,
    host: Option<Arc<str>>,
}

impl FallbackDial {
    /// Switches to the key of the unsplit secrets if the peer proves that it uses them.
    pub(super) async fn run(mut self, transport: &impl Transport, peer: &str) {
        if let Some(host) = &self.host
            && let Ok(resolved) = handshake::resolve(transport, host, ADDRESSES_MAX).await
        {
            self.addresses.extend(resolved);
        }

        let Ok(connection) = transport.dial(&[self.peer_key], &self.addresses).await else { return };
        connection.close(CloseReason::NewKey);

        let switched = transport.set_key(&self.own_key);
        if switched.is_ok() {
            tracing::warn!(
                "{peer} reads the whole secrets file, including comments, as one secret, so this node does too. Once all \
                 nodes are upgraded, restart this one before you edit the file"
            );
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct KeyFallback {
    failed_handshakes: u64,
    uses_unsplit_key: bool,
}

impl KeyFallback {
    /// Returns whether to use the key of the unsplit secrets, if a handshake has failed since the last call.
    fn next(&mut self, failed_handshakes: u64) -> Option<bool> {
        if self.failed_handshakes == failed_handshakes {
            return None;
        }

        self.failed_handshakes = failed_handshakes;
        self.uses_unsplit_key = !self.uses_unsplit_key;
        Some(self.uses_unsplit_key)
    }
}

impl<T: Transport> PeerManager<T> {
    /// Returns `None` if all versions read the secrets alike.
    pub(super) fn fallback_dial(
        &self,
        peer: &str,
        addresses: &[SocketAddr],
        host: Option<&Arc<str>>,
    ) -> Option<FallbackDial> {
        let (own_key, peer_key) = self.wiring.identity.borrow().unsplit_keys(&self.name, peer)?;
        Some(FallbackDial { own_key, peer_key, addresses: addresses.to_vec(), host: host.cloned() })
    }

    pub(super) fn alternate_key_while_unreached(&mut self) {
        let was_connected = self.last_id > 0;
        if was_connected || !self.dials.is_empty() {
            return;
        }

        let identity = self.wiring.identity.borrow();
        let Some(uses_unsplit_key) = self.key_fallback.next(self.counts.get(Count::Handshake)) else { return };
        let Some((unsplit_key, _)) = identity.unsplit_keys(&self.name, &self.name) else { return };

        let key = if uses_unsplit_key { &unsplit_key } else { identity.own() };
        let switched = self.transport.set_key(key);
        if switched.is_ok() && uses_unsplit_key {
            tracing::warn!(
                "a handshake failed; trying the whole secrets file, including comments, as one secret, as version 0.1.1 \
                 reads it. Once all nodes are upgraded, restart this one before you edit the file"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_changes_only_after_a_failed_handshake() {
        let mut fallback = KeyFallback::default();

        // The argument counts all failed handshakes so far. Each new failure switches to the other key.
        assert_eq!(fallback.next(0), None);
        assert_eq!(fallback.next(2), Some(true));
        assert_eq!(fallback.next(2), None);
        assert_eq!(fallback.next(3), Some(false));
        assert_eq!(fallback.next(3), None);
    }
}
