//! Parses the URL of the source. No error repeats it, because it may contain a password.

use percent_encoding::percent_decode_str;
use rumormill_cluster::runner::address::with_port;

use crate::ctl::tls::Trust;

const PORT: u16 = 6379;
const FORM: &str = "--from must have the form redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE], with rediss:// for TLS, \
                    or unix:///PATH";
const UNCLEAR_HOST: &str = "--from has an @ after a ?, so its host is unclear; write an @ in the query as %40, and a ? in \
                            the password as %3F";
const UNCLEAR_TLS: &str = "--from has TLS parameters, but does not select TLS; use rediss://, or remove them";

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Address {
    /// `host:port`.
    Tcp(String),
    Tls(String, Trust),
    Unix(String),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Url {
    pub(super) address: Address,
    /// The arguments of `AUTH` that the URL can mean, the most likely first. Empty without credentials.
    pub(super) logins: Vec<Vec<Vec<u8>>>,
    /// Whether the URL itself has a user or a password.
    pub(super) has_credentials: bool,
    /// `None` stands for all databases.
    pub(super) database: Option<u32>,
    /// The names of query parameters that only other clients know.
    pub(super) ignored: Vec<String>,
}

fn decode(text: &str) -> Vec<u8> {
    percent_decode_str(text).collect()
}

/// Generated passwords contain @, /, ? and #, and are rarely percent-encoded, so the credentials end at the last @. That
/// excludes one in a socket's path or in the credentials of the query, whose rest would be taken for the host.
///
/// Any other @ after a ? can belong to the query. The URL is refused if it also names a host in that reading.
fn split_credentials(text: &str, is_socket: bool) -> Result<(&str, &str), &'static str> {
    let in_query =
        ["?password=", "&password=", "?username=", "&username="].into_iter().filter_map(|start| text.find(start));
    let end = if is_socket && text.starts_with('/') { 0 } else { in_query.min().unwrap_or(text.len()) };
    let Some(at) = text[..end].rfind('@') else { return Ok(("", text)) };

    let ends_with_host = |before: &str| {
        let location = before.rsplit('@').next().unwrap_or_default();
        // A mistyped address must not send the password to the query's host either.
        let has_parameter = before.contains('@') && text[before.len()..at].contains('=');
        has_parameter
            || is_socket && location.starts_with('/')
            || with_port(location.split('/').next().unwrap_or_default(), PORT).is_ok()
    };
    let is_query = |rest: &str| !rest.starts_with("?#");
    if text[..at].match_indices('?').any(|(query, _)| is_query(&text[query..]) && ends_with_host(&text[..query])) {
        return Err(UNCLEAR_HOST);
    }
    Ok((&text[..at], &text[at + 1..]))
}

impl Url {
    /// `other_password` is used if the URL has none.
    pub(super) fn parse(text: &str, other_password: Option<&str>) -> Result<Self, &'static str> {
        let text = text.trim();
        let is_scheme =
            |(scheme, _): &(&str, &str)| scheme.bytes().all(|byte| byte.is_ascii_alphabetic() || byte == b'+');
        let (scheme, rest) = text.split_once("://").filter(is_scheme).unwrap_or(("redis", text));
        let (credentials, rest) = split_credentials(rest, scheme.to_ascii_lowercase().ends_with("unix"))?;

        // redis-rs has this spelling, redis-py `ssl_cert_reqs`, and go-redis `skip_verify`.
        let (rest, mut trust) = rest.strip_suffix("#insecure").map_or((rest, Trust::System), |rest| (rest, Trust::Any));
        let (location, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (host, path) = location.split_once('/').unwrap_or((location, ""));
        let host = || with_port(host, PORT).map_err(|_| FORM);
        let (address, mut database) = match &*scheme.to_ascii_lowercase() {
            "redis" | "valkey" => (Address::Tcp(host()?), path.trim_end_matches('/')),
            "rediss" | "valkeys" => (Address::Tls(host()?, trust), path.trim_end_matches('/')),
            "unix" | "redis+unix" if !location.is_empty() => (Address::Unix(location.into()), ""),
            _ => return Err(FORM),
        };

        let (mut user, mut password) = match (credentials.split_once(':'), other_password) {
            (Some(both), _) => both,
            (None, Some(_)) => (credentials, ""),
            // `redis-cli` also takes a single word for the password.
            (None, None) => ("", credentials),
        };

        let mut ignored = Vec::new();
        let mut wants_tls = false;
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
            match (&*name.to_ascii_lowercase(), &*value.to_ascii_lowercase()) {
                ("db", _) => database = value,
                ("username", _) => user = value,
                ("password", _) => password = value,
                ("ssl" | "tls", value) => wants_tls |= !matches!(value, "false" | "0" | "no" | "off"),
                ("ssl_cert_reqs", "none" | "cert_none") | ("skip_verify", "true" | "1") => trust = Trust::Any,
                _ => ignored.push(name.to_owned()),
            }
        }

        let is_about_tls = |name: &String| ["ssl", "tls"].iter().any(|word| name.to_ascii_lowercase().contains(word));
        let address = match address {
            Address::Tls(at, _) => Address::Tls(at, trust),
            Address::Tcp(at) if wants_tls => Address::Tls(at, trust),
            Address::Tcp(_) if trust == Trust::Any || ignored.iter().any(is_about_tls) => return Err(UNCLEAR_TLS),
            Address::Tcp(_) | Address::Unix(_) => address,
        };

        let has_credentials = !(user.is_empty() && password.is_empty());
        let database = if database.is_empty() { None } else { Some(database.parse().map_err(|_| FORM)?) };
        let passwords = match other_password {
            Some(other) if password.is_empty() => vec![other.into()],
            _ if !has_credentials => Vec::new(),
            // A percent sign may also be part of the password.
            _ => vec![decode(password), password.into()],
        };
        Ok(Self { address, logins: logins(&decode(user), passwords), has_credentials, database, ignored })
    }
}

fn logins(user: &[u8], mut passwords: Vec<Vec<u8>>) -> Vec<Vec<Vec<u8>>> {
    passwords.dedup();
    let login = |password| if user.is_empty() { vec![password] } else { vec![user.to_vec(), password] };
    passwords.into_iter().map(login).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_and_the_database_are_found() {
        let tcp = |address: &str| Address::Tcp(address.into());
        let tls = |trust| Address::Tls("cache:6379".into(), trust);
        for (text, address, database) in [
            (" redis://cache/ ", tcp("cache:6379"), None),
            ("cache:7", tcp("cache:7"), None),
            ("Valkey://[::1]/2", tcp("[::1]:6379"), Some(2)),
            ("rediss://u:a/1?b@c@cache:6380/0?timeout=5", Address::Tls("cache:6380".into(), Trust::System), Some(0)),
            ("redis://cache?SSL=True", tls(Trust::System), None),
            ("redis://cache?ssl=false", tcp("cache:6379"), None),
            ("rediss://cache?ssl=false&ssl_cert_reqs=required&skip_verify=false", tls(Trust::System), None),
            ("rediss://cache?ssl_cert_reqs=CERT_NONE", tls(Trust::Any), None),
            ("redis://cache?skip_verify=true&tls", tls(Trust::Any), None),
            ("rediss://cache/1#insecure", tls(Trust::Any), Some(1)),
            ("redis://cache?db=1&password=p@other", tcp("cache:6379"), Some(1)),
            ("redis:///pw@cache", tcp("cache:6379"), None),
            ("unix:///run/redis@1/redis.sock", Address::Unix("/run/redis@1/redis.sock".into()), None),
            ("unix://:a@/run/redis.sock?db=3", Address::Unix("/run/redis.sock".into()), Some(3)),
        ] {
            let url = Url::parse(text, None).unwrap();
            assert_eq!((url.address, url.database), (address, database), "{text}");
        }
        for text in ["", "redis://", "http://cache", "redis://cache/one", "redis://cache:port", "unix://", "a/dump.rdb"]
        {
            assert_eq!(Url::parse(text, None), Err(FORM), "{text}");
        }
        for text in ["redis://cache?useSsl=true", "redis://cache?ssl_cert_reqs=none"] {
            assert_eq!(Url::parse(text, None), Err(UNCLEAR_TLS), "{text}");
        }
    }

    #[test]
    fn an_at_sign_in_the_query_never_selects_the_host() {
        for start in ["redis://:pw@cache/0", "cache", "redis://[::1]:7", "redis://:p?w@cache", "unix://:pw@/socket"] {
            for query in ["client_name=worker@web1", "worker@web1", "a=b@web1&password=pw", "PASSWORD=p@web1"] {
                let text = format!("{start}?{query}");
                assert_eq!(Url::parse(&text, Some("pw")), Err(UNCLEAR_HOST), "{text}");
                let address = |text: &str| Url::parse(text, None).unwrap().address;
                assert_eq!(address(&format!("{start}?{}", query.replace('@', "%40"))), address(start));
            }
        }
        assert_eq!(Url::parse("redis://:pw@cache:port?client_name=worker@web1", None), Err(UNCLEAR_HOST));
    }

    #[test]
    fn credentials_are_read_as_people_type_them() {
        for (text, other, expected) in [
            ("redis://cache", None, &[][..]),
            ("redis://:@cache", None, &[]),
            ("redis://:pw@cache", None, &["pw"]),
            ("redis://pw@cache", None, &["pw"]),
            ("redis://ada:p@s:/?#%s@cache", None, &["ada p@s:/?#%s"]),
            ("redis://a%40b:p%40ss@cache", None, &["a@b p@ss", "a@b p%40ss"]),
            ("redis://ada:@cache", None, &["ada "]),
            ("redis://cache?username=ada&password=pw", None, &["ada pw"]),
            ("redis://cache?username=ada@example.org&password=p@ss", None, &["ada@example.org p@ss"]),
            ("redis://cache", Some("%41"), &["%41"]),
            ("redis://ada@cache", Some("pw"), &["ada pw"]),
            ("redis://:mine@cache", Some("pw"), &["mine"]),
        ] {
            let logins = Url::parse(text, other).unwrap().logins;
            let logins: Vec<_> = logins.iter().map(|login| String::from_utf8(login.join(&b' ')).unwrap()).collect();
            assert_eq!(logins, expected, "{text}");
        }
    }
}
