//! Who may ask what: tokens of clients, from a file that is read again when it changes.

use std::collections::HashMap;
use std::path::PathBuf;

use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, Method, StatusCode};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use sha2::{Digest as _, Sha256};
use tokio::sync::watch;

use super::files;
use super::problem::Problem;
use crate::identity::warn_if_shared;

/// The least bytes of a token.
const TOKEN_BYTES_MIN: usize = 16;

/// What a token opens. Each right includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Right {
    Metrics,
    Read,
    Write,
    Admin,
}

/// The tokens in force, by their hashes: so the time of a look-up tells nothing about them.
#[derive(Debug)]
pub struct Tokens(HashMap<[u8; 32], Right>);

/// The tokens as they are now.
pub type InForce = watch::Receiver<Tokens>;

fn hash(token: &str) -> [u8; 32] {
    Sha256::digest(token).into()
}

impl Tokens {
    /// Reads lines with a right, a token and, if wanted, words that say whose it is.
    fn parse(text: &str) -> Result<Self, String> {
        let mut tokens = HashMap::new();
        for (line, at) in text.trim_start_matches('\u{feff}').lines().zip(1..) {
            let mut words = line.split_whitespace();
            let Some(first) = words.next().filter(|word| !word.starts_with('#')) else { continue };
            let right = match &*first.to_ascii_lowercase() {
                "metrics" => Right::Metrics,
                "read" => Right::Read,
                "write" => Right::Write,
                "admin" => Right::Admin,
                _ => return Err(format!("line {at} must begin with metrics, read, write or admin")),
            };
            let Some(token) = words.next().filter(|token| token.len() >= TOKEN_BYTES_MIN) else {
                return Err(format!(
                    "line {at} needs a token of at least {TOKEN_BYTES_MIN} bytes: `rumormill-net new-secret` makes one"
                ));
            };
            if tokens.insert(hash(token), right).is_some() {
                return Err(format!("line {at} has the token of another line"));
            }
        }
        if tokens.is_empty() { Err("there is no token in it".into()) } else { Ok(Self(tokens)) }
    }

    /// Whether a request may be answered.
    pub(super) fn check(&self, method: &Method, path: &str, headers: &HeaderMap) -> Result<(), Problem> {
        let Some(needed) = needed(method, path) else { return Ok(()) };
        let right = token(headers).and_then(|token| self.0.get(&hash(&token)).copied());
        match right {
            Some(right) if right >= needed => Ok(()),
            Some(_) => Err(Problem::new(StatusCode::FORBIDDEN, format!("this needs a token for {}", name(needed)))),
            None => Err(Problem::new(StatusCode::UNAUTHORIZED, "this node asks for a token, and knows no such one")),
        }
    }
}

const fn name(right: Right) -> &'static str {
    match right {
        Right::Metrics => "metrics",
        Right::Read => "read",
        Right::Write => "write",
        Right::Admin => "admin",
    }
}

/// The right that a request needs, if any.
fn needed(method: &Method, path: &str) -> Option<Right> {
    let reads = *method == Method::GET || *method == Method::HEAD;
    match path.trim_start_matches('/').split('/').next().unwrap_or_default() {
        "live" | "ready" | "health" => None,
        "" | "page.css" | "page.js" | "metrics" | "stats" | "links" | "members" if reads => Some(Right::Metrics),
        "set" | "counter" | "store" | "keys" | "counters" | "sets" | "changes" => {
            Some(if reads { Right::Read } else { Right::Write })
        }
        _ => Some(Right::Admin),
    }
}

/// The token of a request. A browser sends it as a password.
fn token(headers: &HeaderMap) -> Option<String> {
    let (scheme, rest) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let rest = rest.trim();
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(rest.to_owned());
    }
    let pair = BASE64_STANDARD.decode(rest).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    Some(String::from_utf8(pair).ok()?.split_once(':')?.1.to_owned())
}

/// Reads the file, and again whenever it has changed.
///
/// # Errors
/// What is wrong with the file at the start.
pub async fn follow(path: PathBuf) -> Result<InForce, String> {
    warn_if_shared(&path);
    let read = |files: &[Vec<u8>]| Tokens::parse(str::from_utf8(&files[0]).map_err(|_| "it is no text in UTF-8")?);
    files::follow(vec![path], read).await.map_err(|why| format!("--tokens-file {why}"))
}

/// Ends when other tokens are in force.
pub(super) async fn tokens_changed(tokens: &mut Option<InForce>) {
    if let Some(tokens) = tokens
        && tokens.changed().await.is_ok()
    {
        return;
    }
    std::future::pending::<()>().await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_tokens_is_read_as_people_save_it() {
        let file = "\u{feff}# ours\r\nRead 0123456789abcdef web server\r\n\r\n\tadmin  fedcba9876543210\r\n";
        let tokens = Tokens::parse(file).unwrap();
        assert_eq!(tokens.0.get(&hash("0123456789abcdef")), Some(&Right::Read));
        assert_eq!(tokens.0.get(&hash("fedcba9876543210")), Some(&Right::Admin));
        for (file, why) in [
            ("read short", "line 1 needs a token of at least 16 bytes"),
            ("\nroot 0123456789abcdef", "line 2 must begin with metrics, read, write or admin"),
            ("read 0123456789abcdef\nwrite 0123456789abcdef", "line 2 has the token of another line"),
            ("# nothing", "there is no token in it"),
        ] {
            let error = Tokens::parse(file).unwrap_err();
            assert!(error.contains(why) && !error.contains("0123"), "{error}");
        }
    }
}
