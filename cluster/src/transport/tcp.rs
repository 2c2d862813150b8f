//! Binds the TCP ports for clients.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::time::Duration;

use socket2::{Domain, Socket, Type};
use tokio::net::TcpListener;

/// Connections that may wait to be accepted. Clients open whole pools at once. The system may grant less.
const BACKLOG: i32 = 1_024;
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);

/// Listens on an address. Requires a tokio runtime.
///
/// `[::]` serves both address families, or only IPv4 on a system without IPv6. With `is_v6_only` it leaves the port's
/// IPv4 addresses to other listeners.
///
/// # Errors
/// The address is in use or not available.
pub fn listen(address: SocketAddr, is_v6_only: bool) -> io::Result<TcpListener> {
    // With `SO_REUSEADDR`, macOS and the BSDs allow a specific address beside a wildcard, so one server would silently
    // get the other's clients. Without it, a restart would have to wait for old connections to time out.
    if !cfg!(target_os = "linux") && address.port() != 0 {
        drop(bind(address, is_v6_only)?); // Only an address of this machine is probed.
        if has_listener(address, is_v6_only) {
            return Err(rustix::io::Errno::ADDRINUSE.into());
        }
    }

    let socket = bind(address, is_v6_only)?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Whether a server accepts connections at the address, or at a loopback address that the wildcard covers.
fn has_listener(address: SocketAddr, is_v6_only: bool) -> bool {
    let accepts = |address| TcpStream::connect_timeout(&address, PROBE_TIMEOUT).is_ok();
    if !address.ip().is_unspecified() {
        return accepts(address);
    }

    let covers_ipv4 = address.is_ipv4() || !is_v6_only;
    (address.is_ipv6() && accepts((Ipv6Addr::LOCALHOST, address.port()).into()))
        || (covers_ipv4 && accepts((Ipv4Addr::LOCALHOST, address.port()).into()))
}

fn bind(address: SocketAddr, is_v6_only: bool) -> io::Result<Socket> {
    let socket = match Socket::new(Domain::for_address(address), Type::STREAM, None) {
        Err(_) if address.is_ipv6() && address.ip().is_unspecified() && !is_v6_only => {
            return bind((Ipv4Addr::UNSPECIFIED, address.port()).into(), false);
        }
        socket => socket?,
    };

    if address.is_ipv6() {
        socket.set_only_v6(is_v6_only)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_port_is_not_shared_between_a_wildcard_and_a_specific_address() {
        for (first, second) in [("0.0.0.0", "127.0.0.1"), ("127.0.0.1", "0.0.0.0"), ("127.0.0.1", "::")] {
            let other = std::net::TcpListener::bind((first, 0)).unwrap();
            let address = SocketAddr::new(second.parse().unwrap(), other.local_addr().unwrap().port());
            assert!(has_listener(address, false), "binding {second} should detect the listener on {first}");
            assert_eq!(has_listener(address, true), address.is_ipv4());
            assert_eq!(listen(address, false).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        }
    }
}
