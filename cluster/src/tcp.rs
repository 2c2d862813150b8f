//! Binds the TCP ports for clients.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use socket2::{Domain, Socket, Type};
use tokio::net::TcpListener;

/// Connections that may wait to be accepted. Clients open whole pools at once. The system may grant less.
const BACKLOG: i32 = 1_024;

/// Listens on an address. Requires a tokio runtime.
///
/// `[::]` serves both address families, or only IPv4 on a system without IPv6. With `is_v6_only` it leaves the port's
/// IPv4 addresses to other listeners.
///
/// # Errors
/// The address is in use or not available.
pub fn listen(address: SocketAddr, is_v6_only: bool) -> io::Result<TcpListener> {
    let socket = match Socket::new(Domain::for_address(address), Type::STREAM, None) {
        Err(_) if address.is_ipv6() && address.ip().is_unspecified() && !is_v6_only => {
            return listen((Ipv4Addr::UNSPECIFIED, address.port()).into(), false);
        }
        socket => socket?,
    };
    if address.is_ipv6() {
        socket.set_only_v6(is_v6_only)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}
