//! Parses node addresses as users write them.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::identity::check_name;

/// The default port for connections between nodes.
pub(crate) const PORT: u16 = 7117;

/// A node to connect to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub name: Arc<str>,
    /// Host and port, resolved again for each attempt. `None` if the address book has the node's address.
    pub host: Option<Arc<str>>,
}

/// An entry of the seed list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seed {
    /// `name@host:port`.
    Node(Target),
    /// `host:port`: the nodes at all addresses of the host, whatever their names.
    Host(Arc<str>),
    /// A host with the default port that may also be the name of a member.
    Word(Arc<str>),
}

fn name(text: &str) -> Result<&str, String> {
    check_name(text).map_err(|why| why.to_string())?;
    Ok(text)
}

/// Whether a string has only characters that are valid in a host name.
#[must_use]
pub fn is_host(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.'))
}

/// Parses `name@host[:port]` or `host[:port]`.
///
/// # Errors
/// Describes the expected form.
pub fn seed(text: &str) -> Result<Seed, String> {
    let text = text.trim();
    // The part before the @ would otherwise be quoted as an invalid name, with its password.
    if text.contains("://") && text.contains('@') {
        return Err("a seed must be [NAME@]HOST[:PORT], not a URL".into());
    }

    Ok(match text.split_once('@') {
        Some((node, host)) => Seed::Node(Target { name: name(node)?.into(), host: Some(host_with_port(host)?.into()) }),
        None if name(text).is_ok() => Seed::Word(text.into()),
        None => Seed::Host(host_with_port(text)?.into()),
    })
}

/// Adds [`PORT`] to a host that has no port.
///
/// # Errors
/// Describes the expected form.
pub(crate) fn host_with_port(host: &str) -> Result<String, String> {
    with_port(host, PORT)
}

/// Adds a default port to a host that has none.
///
/// # Errors
/// Describes the expected form.
pub fn with_port(host: &str, default: u16) -> Result<String, String> {
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).filter(|host| host.contains(':'));
    let has_ambiguous_port = host.contains("::") && host.ends_with(&format!(":{default}")) && !host.contains('[');
    if has_ambiguous_port {
        return Err(format!("{host:?} needs brackets around the address, as [::1]:{default}"));
    }

    if let Ok(address) = bare.unwrap_or(host).parse::<IpAddr>() {
        return Ok(SocketAddr::new(address, default).to_string());
    }
    if host.parse::<SocketAddr>().is_ok() {
        return Ok(host.to_owned());
    }

    let (name, port) = host.split_once(':').unwrap_or((host, ""));
    let port = if port.is_empty() { Ok(default) } else { port.parse::<u16>() };
    match port {
        Ok(port) if !name.is_empty() && is_host(name) => Ok(format!("{name}:{port}")),
        _ => Err(format!("{host:?} must be HOST or HOST:PORT")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_gets_the_default_port_if_it_has_none() {
        for (host, expected) in [
            ("example.org", "example.org:7117"),
            ("example.org:5", "example.org:5"),
            ("10.0.0.1", "10.0.0.1:7117"),
            ("10.0.0.1:5", "10.0.0.1:5"),
            ("::1", "[::1]:7117"),
            ("[::1]:5", "[::1]:5"),
            ("[::1]", "[::1]:7117"),
        ] {
            assert_eq!(host_with_port(host).as_deref(), Ok(expected));
        }
        for host in ["", ":5", "a b", "a:b", "a:70000", "http://a", "[10.0.0.1]", "[a]", "::1:7117"] {
            assert!(host_with_port(host).is_err(), "{host}");
        }
    }

    #[test]
    fn a_seed_parses_as_a_node_a_host_or_a_bare_word() {
        assert_eq!(seed("n1@a"), Ok(Seed::Node(Target { name: "n1".into(), host: Some("a:7117".into()) })));
        assert_eq!(seed(" 10.0.0.1:5"), Ok(Seed::Host("10.0.0.1:5".into())));
        assert_eq!(seed("::1"), Ok(Seed::Host("[::1]:7117".into())));
        assert_eq!(seed("peers.shop.svc"), Ok(Seed::Word("peers.shop.svc".into())));
        for text in ["", "@a", "n1@", "a b", "http://a", "a:port"] {
            assert!(seed(text).is_err(), "{text}");
        }
    }
}
