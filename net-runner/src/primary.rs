//! The options of the Redis primary mode and of the Sentinel port.

use std::net::SocketAddr;
use std::sync::Arc;

use clap::{Args, ValueEnum};
use rumormill_cluster::runner::address::with_port;
use rumormill_cluster::runner::ballot::{Endpoint, PrimaryMode};
use rumormill_redis::Listener;

use crate::failure::Failure;
use crate::redis_listeners::{RedisAddress, Sockets};

#[derive(Clone, Debug, Args)]
pub(crate) struct PrimaryOptions {
    /// Let one elected member execute the Redis commands of all nodes, so that locks and rate limits work at any address.
    /// Use the same value on all nodes that have --redis [default: majority]
    #[arg(long, env = "RUMORMILL_REDIS_PRIMARY", value_enum, value_name = "MODE")]
    redis_primary: Option<Mode>,

    /// TCP address on which Sentinel clients find the primary, such as 0.0.0.0:26379, or `off`. The master's name is
    /// --cluster-name, or `mymaster`
    #[arg(long, env = "RUMORMILL_REDIS_SENTINEL", default_value = "off", value_name = "ADDRESS")]
    redis_sentinel: RedisAddress,

    /// The host, and optionally the Redis port, that Sentinel clients are given for this node. The default is the first
    /// address of --redis or, if that is a wildcard, the node's peer address. A second address, after a comma, does the
    /// same for the Sentinel port
    #[arg(long, env = "RUMORMILL_REDIS_ADVERTISE", value_name = "HOST[:PORT]")]
    redis_advertise: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Mode {
    /// Each node executes its own clients' commands. For sites that must work alone, not for locks
    Off,
    /// A write is answered once a majority of the members stores it. Two nodes stop when one is down
    Majority,
    /// Each side of a partition gets a primary. For caches and two nodes, not for locks
    Any,
}

fn first_tcp_address(sockets: &Sockets) -> Option<SocketAddr> {
    sockets.listeners.iter().find_map(|listener| match listener {
        Listener::Tcp(listener) => listener.local_addr().ok(),
        Listener::Unix(_) => None,
    })
}

/// Splits `HOST[:PORT]`. An IPv6 address loses its brackets, as in the replies of Sentinel.
fn host_and_port(text: &str, default_port: u16) -> Result<(Arc<str>, u16), String> {
    let address = with_port(text.trim(), default_port)?;
    let (host, port) = address.rsplit_once(':').unwrap_or((&address, ""));
    Ok((host.trim_matches(['[', ']']).into(), port.parse().unwrap_or(default_port)))
}

/// The addresses to announce for the bound ones.
fn endpoint(redis: SocketAddr, sentinel: Option<SocketAddr>, advertised: Option<&str>) -> Result<Endpoint, String> {
    let mut advertised = advertised.into_iter().flat_map(|text| text.splitn(2, ','));
    let bound_host = |at: SocketAddr| (!at.ip().is_unspecified()).then(|| at.ip().to_string().into());
    let mut endpoint =
        Endpoint { host: bound_host(redis), port: redis.port(), sentinel_port: None, sentinel_host: None };
    if let Some(text) = advertised.next() {
        let (host, port) = host_and_port(text, redis.port())?;
        endpoint.host = Some(host);
        endpoint.port = port;
    }

    let Some(sentinel) = sentinel else { return Ok(endpoint) };
    if let Some(text) = advertised.next() {
        let (host, port) = host_and_port(text, sentinel.port())?;
        endpoint.sentinel_host = Some(host);
        endpoint.sentinel_port = Some(port);
    } else {
        // Without a host of its own, the Sentinel port is announced at that of the data port.
        endpoint.sentinel_host = if sentinel.ip() == redis.ip() { None } else { bound_host(sentinel) };
        endpoint.sentinel_port = Some(sentinel.port());
    }
    Ok(endpoint)
}

impl PrimaryOptions {
    /// The mode of a node that serves Redis clients.
    pub(crate) fn mode(&self) -> PrimaryMode {
        match self.redis_primary.unwrap_or(Mode::Majority) {
            Mode::Off => PrimaryMode::Off,
            Mode::Majority => PrimaryMode::Majority,
            Mode::Any => PrimaryMode::Any,
        }
    }

    /// Checks the options against the addresses of `--redis`.
    pub(crate) fn check(&self, redis: &[RedisAddress], has_tokens: bool) -> Result<(), Failure> {
        let sentinel = &self.redis_sentinel;
        let ports = || redis.iter().filter_map(RedisAddress::port);
        let asks_for_primary = self.redis_primary.is_some_and(|mode| mode != Mode::Off);
        let problem = if asks_for_primary && redis.iter().all(|address| *address == RedisAddress::Off) {
            "--redis-primary requires --redis; a node without Redis clients votes without either option".into()
        } else if *sentinel == RedisAddress::Off {
            return Ok(());
        } else if self.mode() == PrimaryMode::Off {
            "--redis-sentinel requires a primary, so it does not work with --redis-primary off".into()
        } else if sentinel.port().is_none() || ports().next().is_none() {
            "--redis-sentinel must be a TCP address, and --redis must have one too".into()
        } else if ports().any(|port| port != 0 && Some(port) == sentinel.port()) {
            "--redis-sentinel needs another port than --redis, such as 26379".into()
        } else if sentinel.is_public() && !has_tokens {
            format!("--redis-sentinel {sentinel} is not a loopback address, so it requires --tokens-file")
        } else {
            return Ok(());
        };
        Err(Failure::Options(problem))
    }

    /// Adds the Sentinel port to the sockets of `--redis`. Returns what the other members report about this node,
    /// and the local Sentinel port.
    pub(crate) async fn bind(
        &self,
        sockets: &mut Sockets,
        has_tls: bool,
    ) -> Result<(Option<Endpoint>, Option<u16>), Failure> {
        if self.mode() == PrimaryMode::Off {
            return Ok((None, None));
        }
        let Some(redis) = first_tcp_address(sockets) else { return Ok((None, None)) };

        let sentinel = Sockets::bind("--redis-sentinel", std::slice::from_ref(&self.redis_sentinel), has_tls).await?;
        let address = first_tcp_address(&sentinel);
        let endpoint = endpoint(redis, address, self.redis_advertise.as_deref());
        let endpoint = endpoint.map_err(|why| Failure::Options(format!("--redis-advertise {why}")))?;

        sockets.listeners.extend(sentinel.listeners);
        sockets.urls.extend(sentinel.urls.iter().map(|url| format!("{url} (Sentinel)")));
        Ok((Some(endpoint), address.map(|address| address.port())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_advertised_address_has_an_optional_port() {
        for (text, host, port) in
            [("n1.example", "n1.example", 6379), ("10.0.0.1:7", "10.0.0.1", 7), ("[::1]:7", "::1", 7)]
        {
            assert_eq!(host_and_port(text, 6379), Ok((host.into(), port)));
        }
        assert!(host_and_port("redis://n1", 6379).is_err());
    }

    #[test]
    fn the_sentinel_port_is_announced_at_its_own_or_its_advertised_address() {
        for (sentinel, advertised, host, port) in [
            ("10.0.0.2:2", None, "10.0.0.2", 2),
            ("0.0.0.0:2", None, "10.0.0.1", 2),
            ("10.0.0.1:2", Some("a:7"), "a", 2),
            ("10.0.0.2:2", Some("a:7,b:8"), "b", 8),
        ] {
            let it = endpoint("10.0.0.1:1".parse().unwrap(), sentinel.parse().ok(), advertised).unwrap();
            assert_eq!((it.sentinel_host.or(it.host), it.sentinel_port), (Some(host.into()), Some(port)));
        }
    }

    #[test]
    fn the_sentinel_port_needs_the_mode_a_port_of_its_own_and_tokens() {
        for (mode, redis, sentinel, expected) in [
            (Mode::Any, "off", "off", "requires --redis;"),
            (Mode::Off, "6379", "26379", "does not work with --redis-primary off"),
            (Mode::Any, "./redis.sock", "26379", "must be a TCP address"),
            (Mode::Any, "6379", "127.0.0.2:6379", "another port"),
            (Mode::Any, "6379", "0.0.0.0:26379", "requires --tokens-file"),
        ] {
            let options = PrimaryOptions {
                redis_primary: Some(mode),
                redis_sentinel: sentinel.parse().unwrap(),
                redis_advertise: None,
            };
            let error = options.check(&[redis.parse().unwrap()], false).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
