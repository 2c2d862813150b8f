//! Which role an HTTP request needs, and where it carries its token.

use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, Method, StatusCode};
use base64::prelude::{BASE64_STANDARD, Engine as _};

use super::problem::Problem;
use crate::access::{InForce, Role, Tokens, hash, name};

impl Tokens {
    /// Authorizes a request.
    pub(super) fn check(&self, method: &Method, path: &str, headers: &HeaderMap) -> Result<(), Problem> {
        let Some(needed) = required_role(method, path) else { return Ok(()) };
        self.require(needed, headers)
    }

    /// Authorizes a request whose body needs more than its endpoint does.
    pub(super) fn require_admin(&self, headers: &HeaderMap) -> Result<(), Problem> {
        self.require(Role::Admin, headers)
    }

    fn require(&self, needed: Role, headers: &HeaderMap) -> Result<(), Problem> {
        let role = token(headers).and_then(|token| self.role(&hash(token)));
        match role {
            Some(role) if role >= needed => Ok(()),
            Some(_) => Err(Problem::new(StatusCode::FORBIDDEN, format!("this needs a token for {}", name(needed)))),
            None => Err(Problem::new(StatusCode::UNAUTHORIZED, "the token is missing or unknown")),
        }
    }
}

/// The role that a request needs, if any.
fn required_role(method: &Method, path: &str) -> Option<Role> {
    let reads = *method == Method::GET || *method == Method::HEAD;
    match path.trim_start_matches('/').split('/').next().unwrap_or_default() {
        "live" | "ready" | "health" => None,
        "" | "page.css" | "page.js" | "openapi.json" | "metrics" | "stats" | "links" | "members" if reads => {
            Some(Role::Metrics)
        }
        "set" | "counter" | "store" | "keys" | "counters" | "sets" | "changes" | "usage" | "export" => {
            Some(if reads { Role::Read } else { Role::Write })
        }
        // The handler requires `admin` for lines that do more than access data.
        "lines" | "import" => Some(Role::Write),
        _ => Some(Role::Admin),
    }
}

/// The bearer token, or the password of basic authentication.
fn token(headers: &HeaderMap) -> Option<String> {
    let (scheme, rest) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let rest = rest.trim();
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(rest.to_owned());
    }
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }

    let credentials = String::from_utf8(BASE64_STANDARD.decode(rest).ok()?).ok()?;
    let (_user, password) = credentials.split_once(':')?;
    Some(password.to_owned())
}

/// Resolves when the tokens have changed.
pub(super) async fn tokens_changed(tokens: &mut Option<InForce>) {
    if let Some(tokens) = tokens
        && tokens.changed().await.is_ok()
    {
        return;
    }
    std::future::pending::<()>().await;
}
