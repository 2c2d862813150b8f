//! Tokens and their roles, from a file that is reloaded when it changes.

use std::collections::HashMap;
use std::path::PathBuf;

use sha2::{Digest as _, Sha256};
use tokio::sync::watch;

use super::files;
use crate::identity::{lines, warn_if_shared};

const TOKEN_BYTES_MIN: usize = 16;

/// What a token permits. Each role includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Role {
    Metrics,
    Read,
    Write,
    Admin,
}

/// The valid tokens, stored as hashes so that the timing of a lookup reveals nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tokens(HashMap<TokenHash, Role>);

/// The current tokens.
pub type InForce = watch::Receiver<Tokens>;

pub(crate) type TokenHash = [u8; 32];

pub(crate) fn hash(token: impl AsRef<[u8]>) -> TokenHash {
    Sha256::digest(token).into()
}

impl Tokens {
    /// Parses lines with a role, a token and an optional comment.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let mut tokens = HashMap::new();
        for (line, at) in lines(text.trim_start_matches('\u{feff}')).zip(1..) {
            let mut words = line.split_whitespace();
            let Some(first) = words.next().filter(|word| !word.starts_with('#')) else { continue };
            let role = match &*first.to_ascii_lowercase() {
                "metrics" => Role::Metrics,
                "read" => Role::Read,
                "write" => Role::Write,
                "admin" => Role::Admin,
                _ => return Err(format!("line {at} must start with metrics, read, write or admin")),
            };

            let Some(token) = words.next().filter(|token| token.len() >= TOKEN_BYTES_MIN) else {
                return Err(format!(
                    "line {at} needs a token of at least {TOKEN_BYTES_MIN} bytes: `rumormill-net new-secret` generates one"
                ));
            };
            if tokens.insert(hash(token), role).is_some() {
                return Err(format!("line {at} repeats the token of another line"));
            }
        }
        if tokens.is_empty() { Err("the file has no tokens".into()) } else { Ok(Self(tokens)) }
    }

    pub(crate) fn role(&self, token: &TokenHash) -> Option<Role> {
        self.0.get(token).copied()
    }
}

/// The size of a token's hash and role between nodes.
#[cfg(feature = "redis")]
pub(crate) const TOKEN_RECORD_BYTES: usize = size_of::<TokenHash>() + 1;

#[cfg(feature = "redis")]
impl Tokens {
    /// A role's code between nodes is its index.
    const ROLES: [Role; 4] = [Role::Metrics, Role::Read, Role::Write, Role::Admin];

    pub(crate) fn records(&self) -> impl Iterator<Item = [u8; TOKEN_RECORD_BYTES]> {
        self.0.iter().map(|(hash, role)| {
            let code = Self::ROLES.iter().take_while(|other| *other != role).count() as u8;
            std::array::from_fn(|at| hash.get(at).copied().unwrap_or(code))
        })
    }

    /// Skips tokens with an unknown role.
    pub(crate) fn from_records(records: &[[u8; TOKEN_RECORD_BYTES]]) -> Self {
        let token = |&[hash @ .., code]: &[u8; TOKEN_RECORD_BYTES]| Some((hash, *Self::ROLES.get(usize::from(code))?));
        Self(records.iter().filter_map(token).collect())
    }

    /// Whether each of the `earlier` tokens still has at least its role.
    pub(crate) fn includes(&self, earlier: &Self) -> bool {
        earlier.0.iter().all(|(token, role)| self.role(token) >= Some(*role))
    }
}

pub(crate) const fn name(role: Role) -> &'static str {
    match role {
        Role::Metrics => "metrics",
        Role::Read => "read",
        Role::Write => "write",
        Role::Admin => "admin",
    }
}

/// Loads the file, and reloads it when it changes.
///
/// # Errors
/// The file is initially unreadable or invalid.
pub async fn follow(path: PathBuf) -> Result<InForce, String> {
    warn_if_shared(&path);
    let read = |files: &[Vec<u8>]| Tokens::parse(str::from_utf8(&files[0]).map_err(|_| "the file is not valid UTF-8")?);
    files::follow(vec![path], read).await.map_err(|why| format!("--tokens-file {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_files_tolerate_editor_formatting() {
        let file = "\u{feff}# ours\r\nRead 0123456789abcdef web server\r\tadmin  fedcba9876543210\r\n";
        let tokens = Tokens::parse(file).unwrap();
        assert_eq!(tokens.0.get(&hash("0123456789abcdef")), Some(&Role::Read));
        assert_eq!(tokens.0.get(&hash("fedcba9876543210")), Some(&Role::Admin));
        for (file, why) in [
            ("read short", "line 1 needs a token of at least 16 bytes"),
            ("\nroot 0123456789abcdef", "line 2 must start with metrics, read, write or admin"),
            ("read 0123456789abcdef\nwrite 0123456789abcdef", "line 2 repeats the token of another line"),
            ("# nothing", "the file has no tokens"),
        ] {
            let error = Tokens::parse(file).unwrap_err();
            assert!(error.contains(why) && !error.contains("0123"), "{error}");
        }
    }
}
