//! Requests within a key: increments, and single fields, set members and scores.

use axum::http::{Method, StatusCode, Uri};
use rumormill_core::ServiceApi as _;
use rumormill_core::typed::{Key, Kind, parse_integer};
use serde_json::json;

use super::buffers::Output;
use super::problem::{KEY_NOT_FOUND, Problem};
use super::request::{Pairs, body_bytes, raw_query, required_copies, ttl_ms};
use super::response::{Retry, await_copies, json, stored};
use super::{App, Reply, Request, RequestBody};
use crate::handle::Access;
use crate::keyspace::json::score;
use crate::keyspace::type_name;
use crate::replica::{Edit, Op, OpError, Outcome};

/// The parameters that select one entry of a key, each with the type that it implies.
const SELECTORS: [(&str, Kind); 3] = [("field", Kind::Hash), ("element", Kind::Set), ("score_of", Kind::SortedSet)];

/// One entry of a key.
pub(super) struct Selector {
    /// The type that the key must have.
    kind: Kind,
    name: Vec<u8>,
}

/// The unparsed parameters of an [`edit`].
pub(super) struct EditQuery<'a> {
    pub(super) ttl: Option<&'a str>,
    pub(super) members: Option<&'a str>,
}

/// The selectors that a method accepts. `POST` increments, which a member of a set does not support.
pub(super) fn selectors(method: &Method) -> impl Iterator<Item = &'static str> + Clone + use<> {
    let increments = method == Method::POST;
    SELECTORS.iter().filter(move |(_, kind)| !increments || *kind != Kind::Set).map(|(name, _)| *name)
}

/// Parses a query, and finds its selector. Unlike other parameters, the selector's value need not be UTF-8.
pub(super) fn query(uri: &Uri) -> Result<(Pairs, Option<Selector>), Problem> {
    let mut pairs = Vec::new();
    let mut selector = None;
    for (name, value) in raw_query(uri) {
        let text = String::from_utf8_lossy(&value).into_owned();
        if let Some((_, kind)) = SELECTORS.iter().find(|(known, _)| *known == name) {
            if selector.is_some() {
                return Err(Problem::bad("a request may have only one field, element or score_of"));
            }
            selector = Some(Selector { kind: *kind, name: value });
        }
        pairs.push((name, text));
    }
    Ok((pairs, selector))
}

/// `GET` with a selector: the value of a field, the score of a member, or nothing for a member of a set.
pub(super) async fn get(app: &App, key: Key<'static>, Selector { kind, name }: Selector) -> Reply {
    app.handle.admit(Access::Read)?;
    app.handle.touch(key.as_str());

    let found = Output::read(app, move |member, now, output| {
        let found = member.keys(now).get(&key).ok_or_else(Problem::key_not_found)?;
        if found.kind() != kind {
            let actual = type_name(found.kind());
            let expected = type_name(kind);
            return Err(Problem::wrong_type(format!("the key is a {actual}, not a {expected}")));
        }

        let value = found.field_bytes(&name);
        let value = value.ok_or_else(|| Problem::coded(KEY_NOT_FOUND, "the key has no such field or member"))?;
        output.reserve(value.len())?;
        Ok((value.into_owned(), found.remaining_ms()))
    });
    let ((value, remaining_ms), _output) = found.await?;
    Ok(stored(value, remaining_ms))
}

fn edit_of(method: &Method, selector: Option<Selector>, body: Vec<u8>) -> Result<Edit, Problem> {
    let delta = || {
        parse_integer(body.trim_ascii())
            .ok_or_else(|| Problem::bad("the body must be the 64-bit integer to add, such as 1"))
    };
    let number = || {
        let number = String::from_utf8_lossy(&body).trim().parse().ok().filter(|number: &f64| !number.is_nan());
        number.ok_or_else(|| Problem::bad("the body must be a number, such as 1.5"))
    };

    let Some(Selector { kind, name }) = selector else { return Ok(Edit::Increment { delta: delta()? }) };
    Ok(match (method, kind) {
        (&Method::DELETE, _) => Edit::Remove { kind, name },
        (&Method::PUT, Kind::Hash) => Edit::SetField { name, value: body },
        (&Method::PUT, Kind::SortedSet) => Edit::SetScore { name, score: number()? },
        (&Method::PUT, _) if body.is_empty() => Edit::AddMember { name },
        (&Method::PUT, _) => return Err(Problem::bad("an element of a set has no value, so the body must be empty")),
        (_, Kind::Hash) => Edit::IncrementField { name, delta: delta()? },
        (_, _) => Edit::IncrementScore { name, delta: number()? },
    })
}

/// `POST`, and `PUT` or `DELETE` with a selector.
pub(super) async fn edit(
    app: &App,
    key: Key<'static>,
    selector: Option<Selector>,
    query: EditQuery<'_>,
    request: Request<impl RequestBody>,
) -> Reply {
    let ttl_ms = query.ttl.map(ttl_ms).transpose()?;
    let copies = required_copies(app, query.members)?;
    let method = request.method().clone();
    let edit = edit_of(&method, selector, body_bytes(app, request).await?)?;
    let is_score = matches!(edit, Edit::IncrementScore { .. });

    let committed = app.handle.execute(Op::Edit { key, edit, ttl_ms }).await;
    let receipt = committed.map_err(|error| match error {
        OpError::TooLong { .. } => Problem { status: StatusCode::PAYLOAD_TOO_LARGE, ..error.into() },
        _ if method == Method::POST => Problem::of_addition(error),
        _ => error.into(),
    })?;

    let outcome = Outcome::of(&receipt);
    let mut answer = match method {
        Method::POST if is_score => json!({"value": score(outcome.score())}),
        Method::POST => json!({"value": outcome.sum()}),
        Method::PUT => json!({"added": outcome.is_resized()}),
        _ => json!({"removed": outcome.is_resized()}),
    };
    if let Some(required) = copies {
        let retry = if method == Method::POST { Retry::CountsTwice } else { Retry::Safe };
        answer["members"] = await_copies(app, receipt, required, retry).await?.into();
    }
    Ok(json(&answer))
}
