//! The addresses on which the service listens.

use std::net::SocketAddr;
use std::str::FromStr;

/// An address for clients, or `None` for `off`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientAddress(pub(crate) Option<SocketAddr>);

impl FromStr for ClientAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.trim().eq_ignore_ascii_case("off") {
            return Ok(Self(None));
        }
        address(text).map(|address| Self(Some(address))).map_err(|why| format!("{why}, or off"))
    }
}

pub(crate) fn address(text: &str) -> Result<SocketAddr, String> {
    text.trim().parse().map_err(|_| "expected an IP address and a port, such as 127.0.0.1:7118 or [::1]:7118".into())
}
