//! Ports that a test can release and bind again.
//!
//! The kernel can give a released ephemeral port to any other socket, so these ports are below that range.

use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;
use std::process::{Command, Output};

use tokio::sync::{RwLock, RwLockReadGuard};

const PORTS: Range<u16> = 18_200..19_200;

/// A child process has copies of all sockets until it executes its program, so none starts while ports are reserved.
static CHILDREN: RwLock<()> = RwLock::const_new(());

/// Free UDP ports on loopback. A test may have only one reservation at a time.
pub(crate) struct Ports<const N: usize> {
    /// The TCP ports with the same numbers, which keep other tests and test processes away.
    claims: [TcpListener; N],
    _no_children: RwLockReadGuard<'static, ()>,
}

impl<const N: usize> Ports<N> {
    pub(crate) async fn reserve() -> Self {
        let no_children = CHILDREN.read().await;
        let mut free = PORTS.filter_map(|port| {
            let claim = TcpListener::bind(("127.0.0.1", port)).ok()?;
            UdpSocket::bind(("127.0.0.1", port)).ok()?;
            Some(claim)
        });
        Self { claims: [(); N].map(|()| free.next().expect("a port should be free")), _no_children: no_children }
    }

    pub(crate) fn addresses(&self) -> [SocketAddr; N] {
        self.claims.each_ref().map(|claim| claim.local_addr().unwrap())
    }
}

/// Runs a child process while no ports are reserved.
pub(crate) async fn run_child(command: &mut Command) -> Output {
    let _exclusive = CHILDREN.write().await;
    command.output().unwrap()
}
