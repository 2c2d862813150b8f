//! Opens datagrams that are addressed to other nodes.

use crate::cipher::Nonce;
use crate::window::Window;
use crate::{Address, Dropped, ParsedHeader, Seal, Sequence};

/// The replay protection of [`Seal::overhear`], for a cluster whose addresses are below `NODES`. It takes
/// `NODES × (8 + 8 × NODES)` bytes. Keep one for as long as its [`Seal`].
#[derive(Clone)]
pub struct Overheard<const NODES: usize> {
    senders: [Sender<NODES>; NODES],
}

#[derive(Clone, Copy)]
struct Sender<const NODES: usize> {
    /// The newest session with an overheard datagram; 0 for none.
    session: u64,
    /// The highest sequence number of that session for each receiver.
    highest: [u64; NODES],
}

impl<const NODES: usize> Overheard<NODES> {
    /// Creates the state of a node that has overheard nothing.
    #[must_use]
    pub const fn new() -> Self {
        Self { senders: [Sender { session: 0, highest: [0; NODES] }; NODES] }
    }
}

impl<const NODES: usize> Default for Overheard<NODES> {
    fn default() -> Self {
        Self::new()
    }
}

impl<const NODES: usize> core::fmt::Debug for Overheard<NODES> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Overheard").finish_non_exhaustive()
    }
}

impl<const PEERS: usize> Seal<PEERS> {
    /// Like [`Seal::open`], for a datagram between two other nodes. `to` is its receiver according to the radio, and is
    /// authenticated with the datagram.
    ///
    /// Each datagram is accepted at most once, and never after a later one between the same nodes. A node that has
    /// missed many of those has to wait for a full header, which every 64th has.
    ///
    /// # Errors
    /// As [`Seal::open`]. A datagram from or to this node is [`Dropped::Repeated`], and an address of `NODES` or more is
    /// [`Dropped::TooManyPeers`].
    pub fn overhear<'d, const NODES: usize>(
        &self,
        overheard: &mut Overheard<NODES>,
        to: Address,
        datagram: &'d mut [u8],
    ) -> Result<(Address, &'d [u8]), Dropped> {
        let header = ParsedHeader::parse(datagram).ok_or(Dropped::Malformed)?;
        if to == self.me || header.from == self.me {
            return Err(Dropped::Repeated);
        }

        let known = overheard.senders.get_mut(usize::from(header.from)).ok_or(Dropped::TooManyPeers)?;
        let newest_session = known.session.max(self.session_of(header.from).unwrap_or(0));
        let session = match header.sequence {
            Sequence::Full { session, .. } => session,
            Sequence::Short { .. } => newest_session,
        };
        if session == 0 {
            return Err(Dropped::Unheard);
        }
        if session < newest_session {
            return Err(Dropped::OldSession);
        }

        // Only an authentic datagram may change the state, so this is a copy.
        let mut sender = if session == known.session { *known } else { Sender { session, highest: [0; NODES] } };

        let highest = sender.highest.get_mut(usize::from(to)).ok_or(Dropped::TooManyPeers)?;
        let number = match header.sequence {
            Sequence::Full { number, .. } => number,
            Sequence::Short { low_bits } => Window::up_to(*highest).expand(low_bits),
        };
        if number <= *highest {
            return Err(Dropped::Repeated);
        }
        *highest = number;

        let message = self.key.decrypt(header.len, Nonce { to, session, number }, datagram)?;
        *known = sender;
        Ok((header.from, message))
    }
}
