//! Logs in to the source, and finds its databases.

use std::io;

use super::connection::{Connection, Refusal, Reply, integer};
use super::url::{Address, Url};
use crate::ctl::progress::warn;

/// The number of databases that are tried if the source does not list them.
const DATABASES_MAX: u32 = 1_024;

/// A database of the source.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Database {
    pub(super) number: u32,
    /// The number of keys at the start, for the progress bar.
    pub(super) keys: u64,
    /// Whether hash fields may have TTLs of their own, as from Redis 7.4 and Valkey 9 on.
    pub(super) has_field_ttls: bool,
}

/// Connects to the source, and returns the databases to copy.
pub(super) async fn open(url: &Url) -> Result<(Connection, Vec<Database>), String> {
    let (Address::Tcp(at) | Address::Tls(at) | Address::Unix(at)) = &url.address;
    let mut connection =
        Connection::open(&url.address).await.map_err(|why| format!("cannot connect to {at}: {why}"))?;
    let hint = if matches!(url.address, Address::Tcp(_)) { ". If it requires TLS, use rediss://" } else { "" };
    let broken = |why: io::Error| format!("cannot read from {at}: {why}{hint}");
    if let Some(refusal) = log_in(&mut connection, &url.logins).await.map_err(broken)? {
        return Err(format!("cannot log in to {at}: {refusal}"));
    }
    if let Err(refusal) = connection.call(&[b"SCAN", b"0", b"COUNT", b"1"]).await.map_err(broken)? {
        let needs_password = matches!(&refusal, Refusal::Error(text) if text.starts_with("NOAUTH"));
        let hint = if needs_password { " Use redis://:PASSWORD@HOST, or set REDISCLI_AUTH" } else { "" };
        return Err(format!("cannot list the keys of {at}: {refusal}{hint}"));
    }
    let text = |reply: Reply| reply.ok().map(|strings| String::from_utf8_lossy(&strings.concat()).into_owned());
    let cluster = text(connection.call(&[b"INFO", b"cluster"]).await.map_err(broken)?);
    if cluster.is_some_and(|info| info.contains("cluster_enabled:1")) {
        warn(&format!("{at} is one shard of a Redis Cluster; repeat the import for each of the other primaries"));
    }
    let mut databases = match text(connection.call(&[b"INFO", b"keyspace"]).await.map_err(broken)?) {
        Some(info) => info.lines().filter_map(parse_database).collect(),
        None => Vec::new(),
    };
    if databases.is_empty() {
        databases = probe_databases(&mut connection, url.database).await.map_err(broken)?;
    }
    databases.retain(|database| url.database.is_none_or(|only| only == database.number));
    Ok((connection, databases))
}

/// Returns the first refusal if no login is accepted.
async fn log_in(connection: &mut Connection, logins: &[Vec<Vec<u8>>]) -> io::Result<Option<Refusal>> {
    let mut first = None;
    for login in logins {
        let words: Vec<_> = [&b"AUTH"[..]].into_iter().chain(login.iter().map(Vec::as_slice)).collect();
        let reply = match (connection.call(&words).await?, &login[..]) {
            // Redis 5 has no users, but providers put one into their URLs.
            (Err(Refusal::Error(text)), [_, password]) if text.contains("wrong number of arguments") => {
                connection.call(&[b"AUTH", password]).await?
            }
            (reply, _) => reply,
        };
        match reply {
            Ok(_) => return Ok(None),
            // A server without this command repeats its arguments.
            Err(Refusal::Error(text)) if text.contains("unknown command") => {
                return Ok(Some(Refusal::Error("ERR unknown command".into())));
            }
            Err(refusal) => first = first.or(Some(refusal)),
        }
    }
    Ok(first)
}

/// Parses a line such as `db0:keys=5,expires=1,subexpiry=0`.
fn parse_database(line: &str) -> Option<Database> {
    let (number, fields) = line.strip_prefix("db")?.split_once(':')?;
    let field = |name: &str| fields.split(',').find_map(|field| field.strip_prefix(name)?.trim().parse::<u64>().ok());
    let has_field_ttls = ["subexpiry=", "keys_with_volatile_items="].into_iter().any(|name| field(name) > Some(0));
    Some(Database { number: number.parse().ok()?, keys: field("keys=")?, has_field_ttls })
}

/// Finds the databases without `INFO`, which a user with only `+@read` may not run.
async fn probe_databases(connection: &mut Connection, only: Option<u32>) -> io::Result<Vec<Database>> {
    let has_field_ttls = connection.call(&[b"HPTTL", b"", b"FIELDS", b"1", b""]).await?.is_ok();
    let mut databases = Vec::new();
    for number in only.map_or(0..=DATABASES_MAX - 1, |only| only..=only) {
        match select(connection, number).await? {
            // The copy reports why it cannot select this database.
            Err(_) if only.is_some() => {}
            Err(Refusal::Error(text)) if text.starts_with("NOPERM") => {
                warn("this user may run neither INFO nor SELECT, so only database 0 is copied");
                break;
            }
            Err(_) => break,
            Ok(_) => {}
        }
        let keys = connection.call(&[b"DBSIZE"]).await?.ok().and_then(|reply| integer(reply.first()?));
        databases.push(Database { number, keys: keys.unwrap_or(0).unsigned_abs(), has_field_ttls });
    }
    // Some servers refuse even `SELECT 0`, but these have never left it.
    let _ = connection.call(&[b"SELECT", b"0"]).await?;
    Ok(databases)
}

/// Selects a database. The numbers must ascend, so that database 0 needs no command, which some servers refuse.
pub(super) async fn select(connection: &mut Connection, number: u32) -> io::Result<Reply> {
    if number == 0 { Ok(Ok(Vec::new())) } else { connection.call(&[b"SELECT", number.to_string().as_bytes()]).await }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keyspace_of_redis_and_valkey_is_parsed() {
        for (line, has_field_ttls) in [
            ("db3:keys=5", false),
            ("db3:keys=5,expires=1,avg_ttl=9,subexpiry=0", false),
            ("db3:keys=5,expires=1,avg_ttl=9,subexpiry=2", true),
            ("db3:keys=5,expires=0,avg_ttl=0,keys_with_volatile_items=1", true),
        ] {
            assert_eq!(parse_database(line), Some(Database { number: 3, keys: 5, has_field_ttls }));
        }
        assert_eq!(parse_database("# Keyspace"), None);
    }
}
