//! Logs in to the source, checks that it has all the data, and finds its databases.

use std::io;

use super::connection::{Connection, Refusal, integer};
use super::url::{Address, Url};
use crate::ctl::progress::warn;
use crate::ctl::tls::Trust;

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
    let (Address::Tcp(at) | Address::Tls(at, _) | Address::Unix(at)) = &url.address;
    if matches!(url.address, Address::Tls(_, Trust::Any)) {
        warn(&format!("the certificate of {at} is not verified, so anyone on the network path can read the password"));
    }
    let mut connection = Connection::open(&url.address).await.map_err(|why| {
        let is_untrusted = why.to_string().contains("invalid peer certificate");
        let hint = if is_untrusted { ", or skip the verification with ?ssl_cert_reqs=none" } else { "" };
        format!("cannot connect to {at}: {why}{hint}")
    })?;
    let hint = if matches!(url.address, Address::Tcp(_)) { ". If it requires TLS, use rediss://" } else { "" };
    let broken = |why: io::Error| format!("cannot read from {at}: {why}{hint}");

    // The password in the environment may be meant for another server, so it is sent only if this one needs any.
    let scan: [&[u8]; 4] = [b"SCAN", b"0", b"COUNT", b"1"];
    let needs_login = if url.has_credentials {
        true
    } else {
        let reply = connection.call(&scan).await.map_err(broken)?;
        reply.is_err_and(|refusal| needs_password(&refusal))
    };
    if needs_login && let Some(refusal) = log_in(&mut connection, &url.logins).await.map_err(broken)? {
        return Err(format!("cannot log in to {at}: {refusal}"));
    }
    if let Err(refusal) = connection.call(&scan).await.map_err(broken)? {
        let hint = " Use redis://:PASSWORD@HOST, or set REDISCLI_AUTH, which is ignored if it equals RUMORMILL_TOKEN";
        return Err(format!(
            "cannot list the keys of {at}: {refusal}{}",
            if needs_password(&refusal) { hint } else { "" }
        ));
    }

    let keyspace = info(&mut connection, "keyspace").await.map_err(broken)?;
    let mut databases: Vec<_> = keyspace.lines().filter_map(parse_database).collect();
    if databases.is_empty() {
        databases = probe_databases(&mut connection, url.database).await.map_err(broken)?;
    }
    let is_empty = databases.iter().all(|database| database.keys == 0);
    check_role(&mut connection, at, is_empty).await.map_err(broken)??;

    if let Some(only) = url.database {
        let selected = connection.select(only).await.map_err(broken)?;
        selected.map_err(|refusal| format!("cannot select database {only} of {at}: {refusal}"))?;
        databases.retain(|database| database.number == only);
    }
    Ok((connection, databases))
}

/// Redis replies with `NOAUTH`, and some proxies with other text about authentication.
fn needs_password(refusal: &Refusal) -> bool {
    matches!(refusal, Refusal::Error(text) if text.to_ascii_lowercase().contains("auth"))
}

/// A section of `INFO`, which is empty if the source refuses the command.
async fn info(connection: &mut Connection, section: &str) -> io::Result<String> {
    let strings = connection.call(&[b"INFO", section.as_bytes()]).await?.unwrap_or_default();
    Ok(String::from_utf8_lossy_owned(strings.concat()))
}

/// The writes to all databases since the source last saved them, if it reports that.
pub(super) async fn write_count(connection: &mut Connection) -> Option<u64> {
    // A replica also counts each key that expires, because it receives a deletion from its primary.
    let replication = info(connection, "replication").await.ok()?;
    if replication.contains("role:slave") {
        return None;
    }

    let persistence = info(connection, "persistence").await.ok()?;
    persistence.lines().find_map(|line| line.strip_prefix("rdb_changes_since_last_save:")?.trim().parse().ok())
}

/// Warns if the source may have only a part of the data, and refuses a replica that has not received it.
async fn check_role(connection: &mut Connection, at: &str, is_empty: bool) -> io::Result<Result<(), String>> {
    let cluster = info(connection, "cluster").await?;
    let replication = info(connection, "replication").await?;
    // Every user may run `HELLO`, but Redis 5 has only `INFO`.
    let hello =
        if replication.is_empty() { connection.call(&[b"HELLO", b"2"]).await?.unwrap_or_default() } else { Vec::new() };
    let reports = |name: &str, value: &str| hello.windows(2).any(|pair| pair == [name.as_bytes(), value.as_bytes()]);

    if cluster.contains("cluster_enabled:1") || reports("mode", "cluster") {
        warn(&format!("{at} is one shard of a Redis Cluster; repeat the import for each of the other primaries"));
    }
    if !replication.contains("master_link_status:down") && !reports("role", "replica") {
        return Ok(Ok(()));
    }

    let unsynchronized = ["master_link_down_since_seconds:-1", "master_sync_in_progress:1"];
    if is_empty || unsynchronized.iter().any(|field| replication.contains(field)) {
        return Ok(Err(format!(
            "{at} is a replica that is empty or has not synchronized; import from its primary, or promote it with REPLICAOF NO ONE"
        )));
    }
    warn(&format!("{at} is a replica that may be disconnected from its primary, and miss recent writes"));
    Ok(Ok(()))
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
        match connection.select(number).await? {
            // The caller reports why it cannot select this database.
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
    Ok(databases)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn only_a_primary_has_a_count_of_writes() {
        for (role, expected) in [("master", Some(7)), ("slave", None)] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = Address::Tcp(listener.local_addr().unwrap().to_string());
            let mut connection = Connection::open(&address).await.unwrap();
            let (mut source, _) = listener.accept().await.unwrap();
            let info = format!("role:{role}\r\nrdb_changes_since_last_save:7\r\n");
            let reply = format!("${}\r\n{info}\r\n", info.len());
            // Both sections of `INFO` get this reply.
            source.write_all(reply.repeat(2).as_bytes()).await.unwrap();

            assert_eq!(write_count(&mut connection).await, expected, "{role}");
        }
    }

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
