//! The demo's ports on loopback.
//!
//! A node binds its ports some time after they were chosen, and again after its restart. The kernel could give an
//! ephemeral port to another program meanwhile, so the demo uses a block of ports below that range.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

/// The first port of the first block. Ephemeral ports start at 32768 on Linux, and at 49152 on macOS.
const FIRST_PORT: u16 = 17_100;
/// The number of blocks, which limits how many demos run at a time.
const BLOCKS: u16 = 100;
/// The ports of a block: one for the claim, and three for each node.
const BLOCK_SIZE: u16 = 10;

/// The addresses of one node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Addresses {
    /// The address for other nodes.
    pub(super) gossip: SocketAddr,
    pub(super) http: SocketAddr,
    pub(super) redis: SocketAddr,
}

/// A block of ports that were free when it was claimed.
#[derive(Debug)]
pub(super) struct Ports {
    pub(super) nodes: [Addresses; 3],
    /// The block's first port, which keeps other demos away from the block.
    _claim: UdpSocket,
}

impl Ports {
    /// Claims the first free block.
    pub(super) fn claim() -> Result<Self, String> {
        let end = FIRST_PORT + BLOCKS * BLOCK_SIZE;
        let mut last_error = String::new();
        for first in (FIRST_PORT..end).step_by(BLOCK_SIZE.into()) {
            match Self::claim_block(first) {
                Ok(ports) => return Ok(ports),
                Err(error) => last_error = error.to_string(),
            }
        }
        Err(format!(
            "127.0.0.1 has no {BLOCK_SIZE} consecutive free ports between {FIRST_PORT} and {end}: {last_error}"
        ))
    }

    fn claim_block(first: u16) -> io::Result<Self> {
        let at = |offset| SocketAddr::from((Ipv4Addr::LOCALHOST, first + offset));
        let claim = UdpSocket::bind(at(0))?;
        let nodes = [1, 2, 3].map(|node| Addresses { redis: at(node), http: at(node + 3), gossip: at(node + 6) });
        for node in nodes {
            UdpSocket::bind(node.gossip)?;
            TcpListener::bind(node.http)?;
            TcpListener::bind(node.redis)?;
        }
        Ok(Self { nodes, _claim: claim })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // One test, because each step depends on which blocks this process has claimed.
    #[test]
    fn a_block_is_skipped_while_it_is_claimed_or_one_of_its_ports_is_in_use() {
        let first = Ports::claim().unwrap();
        let second = Ports::claim().unwrap();
        assert_ne!(first.nodes[0].redis, second.nodes[0].redis, "a claimed block should be skipped even if unbound");

        let taken = first.nodes[2].http;
        let _other_program = TcpListener::bind(taken).unwrap();
        drop(first);
        assert_ne!(Ports::claim().unwrap().nodes[2].http, taken);
    }
}
