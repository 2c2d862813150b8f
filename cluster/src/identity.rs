//! Who is who: the key of each node, and which key belongs to which name.
//!
//! Usually a cluster has one secret. The key of a node follows from the secret and its name, so each member can compute the public key of
//! every other one. In the strict way each node has a key of its own, and the public keys of the others are listed.

use std::collections::BTreeMap;
use std::fmt::{self, Debug, Display, Formatter};
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use ed25519_dalek::{SigningKey, VerifyingKey};
use hkdf::Hkdf;
use sha2::Sha256;

use crate::transport::Key;

/// The fewest bytes of a secret. Whoever can dial a node sees its public key, and can try short secrets on a machine of his own.
const SECRET_BYTES_MIN: usize = 20;
/// The longest name, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// Why a key, a secret or a name cannot be used: a sentence that says what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadIdentity(String);

impl Display for BadIdentity {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        to.write_str(&self.0)
    }
}

impl std::error::Error for BadIdentity {}

fn bad<T>(why: impl Into<String>) -> Result<T, BadIdentity> {
    Err(BadIdentity(why.into()))
}

/// Checks the name of a node. The names of this runner stand in addresses, labels and paths, so they have fewer characters than ids of the
/// core may have.
///
/// # Errors
/// What a name may be.
pub fn check_name(name: &str) -> Result<(), BadIdentity> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_plain) {
        return Ok(());
    }
    bad(format!("{name:?} cannot be the name of a node: it has 1 to {NAME_BYTES_MAX} letters, digits, -, _ and ."))
}

/// The key of this node, and how the keys of others are known.
#[derive(PartialEq, Eq)]
pub struct Identity {
    own: SigningKey,
    others: Others,
}

#[derive(PartialEq, Eq)]
enum Others {
    /// They follow from the secret of the cluster. While it is changed there are two, and the first one is used.
    Derived(Vec<String>),
    Listed(BTreeMap<String, Key>),
}

impl Debug for Identity {
    /// Shows no secret.
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        to.debug_struct("Identity").field("own", &to_hex(&public(&self.own))).finish_non_exhaustive()
    }
}

impl Identity {
    /// The identity of the node `name` in the cluster with this secret. There can be several, as [`new_secret`] makes them, one per line: the
    /// node shows that it has the first one, and accepts nodes with any of them.
    ///
    /// # Errors
    /// The secret is too short.
    pub fn derived(secret: &str, name: &str) -> Result<Self, BadIdentity> {
        let secrets = secrets(secret);
        let secret = secrets.first().copied().unwrap_or_default();
        if secret.len() < SECRET_BYTES_MIN {
            return bad(format!(
                "the secret of the cluster has {} bytes and needs at least {SECRET_BYTES_MIN}: `rumormill-net new-secret` makes one",
                secret.len()
            ));
        }
        let own = derive(secret.as_bytes(), name);
        Ok(Self { own, others: Others::Derived(secrets.into_iter().map(str::to_owned).collect()) })
    }

    /// A node with a key of its own. `peers` has the public keys of the others, as `name=KEY`.
    ///
    /// # Errors
    /// Which key is wrong.
    pub fn listed(own: &str, peers: &[String]) -> Result<Self, BadIdentity> {
        let own = secret_key(own)?;
        let mut listed = BTreeMap::new();
        for peer in peers {
            let Some((name, key)) = peer.split_once('=') else {
                return bad(format!("{peer:?} has to be name=KEY"));
            };
            check_name(name)?;
            let Some(key) = from_hex(key).filter(|key| VerifyingKey::from_bytes(key).is_ok()) else {
                return bad(format!(
                    "the key of {name} is no public key: `rumormill-net public-key` shows that of a node"
                ));
            };
            listed.insert(name.to_owned(), key);
        }
        Ok(Self { own, others: Others::Listed(listed) })
    }

    /// The secret key with which this node proves who it is.
    pub fn own(&self) -> &[u8; 32] {
        self.own.as_bytes()
    }

    /// The public key of a node. None if no node of that name may be a member.
    #[must_use]
    pub fn key_of(&self, name: &str) -> Option<[u8; 32]> {
        self.keys_of(name).first().copied()
    }

    /// How many secrets are accepted.
    pub fn secrets(&self) -> usize {
        match &self.others {
            Others::Derived(secrets) => secrets.len(),
            Others::Listed(_) => 1,
        }
    }

    /// The public keys that a node may have: one for each secret, in their order. None if no node of that name may be a member.
    #[must_use]
    pub fn keys_of(&self, name: &str) -> Vec<[u8; 32]> {
        match &self.others {
            Others::Derived(secrets) => secrets.iter().map(|secret| public(&derive(secret.as_bytes(), name))).collect(),
            Others::Listed(listed) => listed.get(name).copied().into_iter().collect(),
        }
    }
}

/// The secrets in a text: each line as [`new_secret`] makes it is one. Any other text is one secret.
fn secrets(text: &str) -> Vec<&str> {
    let lines: Vec<_> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    if lines.iter().all(|line| from_hex(line).is_some()) { lines } else { vec![text.trim()] }
}

fn derive(secret: &[u8], name: &str) -> SigningKey {
    let mut key = [0; 32];
    let expanded = Hkdf::<Sha256>::new(Some(b"rumormill cluster, version 1"), secret).expand(name.as_bytes(), &mut key);
    debug_assert!(expanded.is_ok(), "32 bytes are less than the 8,160 that HKDF-SHA256 can give");
    SigningKey::from_bytes(&key)
}

fn public(key: &SigningKey) -> Key {
    key.verifying_key().to_bytes()
}

fn secret_key(text: &str) -> Result<SigningKey, BadIdentity> {
    match from_hex(text) {
        Some(key) => Ok(SigningKey::from_bytes(&key)),
        None => bad("the key of this node is no secret key: `rumormill-net new-secret` makes one"),
    }
}

fn to_hex(key: &Key) -> String {
    key.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn from_hex(text: &str) -> Option<Key> {
    let digits: Vec<_> = text.trim().chars().map(|digit| digit.to_digit(16)).collect::<Option<_>>()?;
    let bytes: Vec<_> =
        digits.chunks(2).map(|pair| pair.iter().fold(0, |byte, digit| byte << 4 | *digit as u8)).collect();
    bytes.try_into().ok().filter(|_| digits.len() == 64)
}

/// A new secret, for a cluster or for a node: 64 hexadecimal digits.
#[must_use]
pub fn new_secret() -> String {
    let mut secret = [0; 32];
    getrandom::fill(&mut secret).expect("every system has random numbers");
    to_hex(&secret)
}

/// The public key that belongs to a secret key, for the option `--peer` of the others.
///
/// # Errors
/// It is no secret key.
pub fn public_key(secret: &str) -> Result<String, BadIdentity> {
    Ok(to_hex(&public(&secret_key(secret)?)))
}

/// Warns if others on this machine can read a file with secrets.
pub fn warn_if_shared(path: &Path) {
    // systemd gives credentials to this service alone, and shows them as readable by a group.
    let is_credential = std::env::var_os("CREDENTIALS_DIRECTORY").is_some_and(|folder| path.starts_with(folder));
    if !is_credential && fs::metadata(path).is_ok_and(|metadata| metadata.permissions().mode() & 0o077 != 0) {
        let shown = path.display();
        tracing::warn!("other users of this machine can read the secrets in {shown}: `chmod 600 {shown}` changes that");
    }
}

/// Reads a secret from a file, and warns if others on this machine can read it too.
///
/// # Errors
/// Why the file cannot be read, and how to make one.
pub fn read_secret(path: &Path) -> Result<String, BadIdentity> {
    let shown = path.display();
    let text = match fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return bad(format!("{shown}: {error}. `rumormill-net new-secret > {shown}` makes a new secret"));
        }
        // A new secret would overwrite the one of the cluster.
        Err(error) => return bad(format!("{shown}: {error}")),
    };
    if text.starts_with('\u{feff}') {
        tracing::warn!(
            "{shown} begins with a byte order mark, as some editors write it. It is a part of the secret: nodes whose file has none have \
             another secret"
        );
    }
    warn_if_shared(path);
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "a secret that only a test uses";

    #[test]
    fn each_member_computes_the_keys_of_the_others_and_nobody_else_does() {
        let (one, two) = (Identity::derived(SECRET, "n1").unwrap(), Identity::derived(SECRET, "n2").unwrap());
        let stranger = Identity::derived("another secret of that length", "n1").unwrap();
        assert_eq!(one.key_of("n2").unwrap(), public(&two.own));
        assert_eq!(two.key_of("n1").unwrap(), public(&one.own));
        assert_ne!(two.key_of("n1").unwrap(), public(&stranger.own));
        assert_ne!(one.key_of("n1"), one.key_of("n2"));
        // A newline at the end of a file is no part of the secret.
        assert_eq!(Identity::derived(&format!("{SECRET}\n"), "n1").unwrap().key_of("n2"), one.key_of("n2"));
    }

    #[test]
    fn of_several_secrets_the_first_is_used_and_all_are_accepted() {
        let (old, new) = (new_secret(), new_secret());
        let with = |text: &str| Identity::derived(text, "n1").unwrap();
        let both = with(&format!("{new}\r\n{old}\n\n"));
        assert_eq!(both.own(), with(&new).own());
        assert_eq!(both.keys_of("n2"), [with(&new).key_of("n2").unwrap(), with(&old).key_of("n2").unwrap()]);
        // As it was before there could be several.
        let other = format!("{old}\nand more");
        assert_eq!(with(&other).keys_of("n2"), [public(&derive(other.as_bytes(), "n2"))]);
    }

    #[test]
    fn with_a_list_only_listed_names_have_a_key() {
        let (one, two) = (new_secret(), new_secret());
        let peer = format!("n2={}", public_key(&two).unwrap());
        let identity = Identity::listed(&one, &[peer]).unwrap();
        assert_eq!(identity.key_of("n2").unwrap(), public(&secret_key(&two).unwrap()));
        assert_eq!(identity.key_of("n3"), None);
    }

    #[test]
    fn what_cannot_be_used_is_refused_with_what_to_do() {
        for (error, part) in [
            (Identity::derived("short", "n1").unwrap_err(), "new-secret"),
            (Identity::listed("no key", &[]).unwrap_err(), "new-secret"),
            (Identity::listed(&new_secret(), &["n2".into()]).unwrap_err(), "name=KEY"),
            (Identity::listed(&new_secret(), &["n2=x".into()]).unwrap_err(), "public-key"),
            (check_name("a@b").unwrap_err(), "letters, digits"),
            (check_name("").unwrap_err(), "1 to 64"),
            (read_secret(Path::new("/no/such/file")).unwrap_err(), "new-secret > /no/such/file"),
        ] {
            assert!(error.to_string().contains(part), "{error}");
        }
    }
}
