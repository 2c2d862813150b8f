//! Tokens and their roles, from a file that is reloaded when it changes.

use std::collections::HashMap;
use std::path::PathBuf;

use sha2::{Digest as _, Sha256};
use tokio::sync::watch;

use super::files::{self, Contents, Reload};
use crate::identity::{lines, warn_if_shared};
use crate::text;

const TOKEN_BYTES_MIN: usize = 16;

/// What a token permits. Each role includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    Metrics,
    Read,
    Write,
    Admin,
}

/// The valid tokens, stored as hashes so that the timing of a lookup reveals nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tokens(HashMap<TokenHash, Role>);

/// The current tokens.
pub type InForce = watch::Receiver<Tokens>;

pub type TokenHash = [u8; 32];

pub fn hash(token: impl AsRef<[u8]>) -> TokenHash {
    Sha256::digest(token).into()
}

/// Parses a role, a token and an optional comment. Returns `None` for a line that is blank or a comment.
fn parse_line(line: &str) -> Result<Option<(TokenHash, Role)>, String> {
    let mut words = line.split_whitespace();
    let Some(first) = words.next().filter(|word| !word.starts_with('#')) else { return Ok(None) };
    let role = match &*first.to_ascii_lowercase() {
        "metrics" => Role::Metrics,
        "read" => Role::Read,
        "write" => Role::Write,
        "admin" => Role::Admin,
        _ => return Err("must start with metrics, read, write or admin".into()),
    };

    let Some(token) = words.next().filter(|token| token.len() >= TOKEN_BYTES_MIN) else {
        return Err(format!(
            "needs a token of at least {TOKEN_BYTES_MIN} bytes: `rumormill-net new-secret` generates one"
        ));
    };
    Ok(Some((hash(token), role)))
}

impl Tokens {
    /// Parses a file that has no problem.
    #[cfg(any(test, feature = "test-support"))]
    pub fn parse(text: &str) -> Result<Self, String> {
        match Self::load(&Ok(vec![text.into()])) {
            Reload::Valid(tokens) => Ok(tokens),
            Reload::Partial { problem, .. } | Reload::Invalid(problem) => Err(problem),
        }
    }

    /// The tokens of the valid lines, with the first problem. A repeated token has the lowest of its roles.
    fn of_valid_lines(text: &str) -> Reload<Self> {
        let mut tokens = HashMap::new();
        let mut problem = None;
        for (line, at) in lines(text).zip(1..) {
            match parse_line(line) {
                Ok(None) => {}
                Ok(Some((token, role))) => {
                    if let Some(other_role) = tokens.insert(token, role) {
                        tokens.insert(token, role.min(other_role));
                        problem.get_or_insert_with(|| format!("line {at} repeats the token of another line"));
                    }
                }
                Err(why) => {
                    problem.get_or_insert_with(|| format!("line {at} {why}"));
                }
            }
        }

        if tokens.is_empty() {
            problem.get_or_insert_with(|| "the file has no tokens".into());
        }
        match problem {
            None => Reload::Valid(Self(tokens)),
            Some(problem) => Reload::Partial { value: Self(tokens), problem },
        }
    }

    /// A mistake in the file must not keep a revoked token valid, so only a transient error keeps the previous tokens.
    fn load(contents: &Contents) -> Reload<Self> {
        let admit_nobody = |problem: &str| Reload::Partial { value: Self::default(), problem: problem.into() };
        match contents {
            Ok(files) => text::decode(&files[0]).map_or_else(admit_nobody, |text| Self::of_valid_lines(&text)),
            Err(unreadable) if unreadable.is_transient => Reload::Invalid(unreadable.why.clone()),
            Err(unreadable) => admit_nobody(&unreadable.why),
        }
    }

    pub fn role(&self, token: &TokenHash) -> Option<Role> {
        self.0.get(token).copied()
    }
}

/// The size of a token's hash and role between nodes.
pub const TOKEN_RECORD_BYTES: usize = size_of::<TokenHash>() + 1;

impl Tokens {
    /// A role's code between nodes is its index.
    const ROLES: [Role; 4] = [Role::Metrics, Role::Read, Role::Write, Role::Admin];

    /// Returns at least one record, because none would tell the primary that this node requires no token. Without
    /// tokens, that record has an unknown role.
    pub fn records(&self) -> impl Iterator<Item = [u8; TOKEN_RECORD_BYTES]> {
        let placeholder = self.0.is_empty().then_some([u8::MAX; TOKEN_RECORD_BYTES]);
        let records = self.0.iter().map(|(hash, role)| {
            let code = Self::ROLES.iter().take_while(|other| *other != role).count() as u8;
            std::array::from_fn(|at| hash.get(at).copied().unwrap_or(code))
        });
        records.chain(placeholder)
    }

    /// Skips tokens with an unknown role.
    pub fn from_records(records: &[[u8; TOKEN_RECORD_BYTES]]) -> Self {
        let token = |&[hash @ .., code]: &[u8; TOKEN_RECORD_BYTES]| Some((hash, *Self::ROLES.get(usize::from(code))?));
        Self(records.iter().filter_map(token).collect())
    }

    /// Whether each of the `earlier` tokens still has at least its role.
    pub fn includes(&self, earlier: &Self) -> bool {
        earlier.0.iter().all(|(token, role)| self.role(token) >= Some(*role))
    }
}

pub const fn name(role: Role) -> &'static str {
    match role {
        Role::Metrics => "metrics",
        Role::Read => "read",
        Role::Write => "write",
        Role::Admin => "admin",
    }
}

/// Loads the file, and reloads it when it changes. A changed file admits the tokens of its valid lines, and no others.
///
/// # Errors
/// The file is initially unreadable or invalid.
pub async fn follow(path: PathBuf) -> Result<InForce, String> {
    warn_if_shared(&path);
    // A pipe, such as that of `<(command)`, is empty once it has been read. That revokes no token.
    let is_pipe = tokio::fs::metadata(&path).await.is_ok_and(|metadata| !metadata.is_file());
    let load = move |contents: &Contents| match contents {
        Ok(files) if is_pipe && files[0].is_empty() => Reload::Invalid("the pipe is empty".into()),
        _ => Tokens::load(contents),
    };
    files::follow_with(vec![path], load).await.map_err(|why| format!("--tokens-file {why}"))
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

    #[test]
    fn a_file_with_mistakes_admits_only_its_valid_lines() {
        let file =
            b"admin repeated-token-01\nadmn misspelt-role-001\nread repeated-token-01\nadmin repeated-token-01\n\
                     write valid-token-00001";

        let Reload::Partial { value, problem } = Tokens::load(&Ok(vec![file.to_vec()])) else { panic!("not partial") };

        assert!(problem.starts_with("line 2 "), "{problem}");
        assert_eq!(value.0, [(hash("repeated-token-01"), Role::Read), (hash("valid-token-00001"), Role::Write)].into());
    }
}
