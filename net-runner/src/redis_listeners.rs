//! The addresses of `--redis`, and their sockets.

use std::fmt::{self, Display, Formatter};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;

use rumormill_cluster::runner::tcp;
use rumormill_redis::Listener;
use rumormill_store::path::expand_home;

use crate::failure::Failure;
use crate::socket::SocketFile;

/// Applications run as other users than the node, so the socket's group has access too.
const SOCKET_MODE: u32 = 0o660;

/// One value of `--redis`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RedisAddress {
    Off,
    Tcp(SocketAddr),
    Unix(PathBuf),
}

impl FromStr for RedisAddress {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim();
        if let Ok(port) = text.parse::<u16>() {
            return Ok(Self::Tcp((Ipv4Addr::LOCALHOST, port).into()));
        }
        if let Ok(address) = text.parse() {
            return Ok(Self::Tcp(address));
        }

        match text.strip_prefix("unix://").or_else(|| text.strip_prefix("unix:")) {
            Some(path) if !path.is_empty() => Ok(Self::Unix(path.into())),
            _ if text.eq_ignore_ascii_case("off") => Ok(Self::Off),
            _ if text.contains('/') && !text.contains("://") => Ok(Self::Unix(text.into())),
            _ => Err("expected a port, an IP address and a port, such as 127.0.0.1:6379 or [::1]:6379, the path of a \
                      Unix socket, such as ./redis.sock, or off"),
        }
    }
}

impl Display for RedisAddress {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Off => to.write_str("off"),
            Self::Tcp(address) => address.fmt(to),
            Self::Unix(path) => path.display().fmt(to),
        }
    }
}

impl RedisAddress {
    pub(crate) fn port(&self) -> Option<u16> {
        if let Self::Tcp(address) = self { Some(address.port()) } else { None }
    }

    /// Whether other machines can reach the address.
    pub(crate) fn is_public(&self) -> bool {
        matches!(self, Self::Tcp(address) if !address.ip().to_canonical().is_loopback())
    }
}

/// Bound sockets that do not accept connections yet.
#[derive(Default)]
pub(crate) struct Sockets {
    pub(crate) listeners: Vec<Listener>,
    pub(crate) files: Vec<SocketFile>,
    /// The URL of each listener, with the port that the system has assigned.
    pub(crate) urls: Vec<String>,
}

impl Sockets {
    pub(crate) async fn bind(option: &str, addresses: &[RedisAddress], has_tls: bool) -> Result<Self, Failure> {
        let mut sockets = Self::default();
        for address in addresses {
            let failed = |why| format!("{option} {address}: {why}");
            match address {
                RedisAddress::Off => {}
                RedisAddress::Tcp(at) => {
                    let is_ipv4_twin = |other: &RedisAddress| match other {
                        RedisAddress::Tcp(other) => other.is_ipv4() && other.port() == at.port(),
                        RedisAddress::Off | RedisAddress::Unix(_) => false,
                    };
                    let listener = tcp::listen(*at, addresses.iter().any(is_ipv4_twin)).map_err(failed)?;
                    let scheme = if has_tls { "rediss" } else { "redis" };
                    sockets.urls.push(format!("{scheme}://{}", listener.local_addr().map_err(failed)?));
                    sockets.listeners.push(Listener::Tcp(listener));
                }
                RedisAddress::Unix(path) => {
                    let path = expand_home(path).map_err(Failure::Options)?;
                    let (listener, file) = SocketFile::bind(&path, SOCKET_MODE).await.map_err(failed)?;
                    sockets.urls.push(format!("unix:{}", path.display()));
                    sockets.listeners.push(Listener::Unix(listener));
                    sockets.files.push(file);
                }
            }
        }
        Ok(sockets)
    }
}
