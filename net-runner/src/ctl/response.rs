//! Tells a node's responses from those of a proxy, and interprets the node's errors.
//!
//! A proxy answers with its own 404 while it reloads its routes, and with 503 after the node has executed a request.
//! A status therefore means nothing until the response is known to be the node's.

use hyper::header::CONTENT_TYPE;
use hyper::{Method, Response, StatusCode};
use serde_json::Value;

use super::call::TOKEN;
use super::failure::{Failure, FailureKind};

const JSON: &str = "application/json";
const PROBLEM: &str = "application/problem+json";
/// The media types of a stored value.
const STORED: [&str; 2] = ["text/plain", "application/octet-stream"];

/// The media type of a response, without parameters.
pub(super) fn media_type<B>(response: &Response<B>) -> String {
    let content_type = response.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

/// The failure for a response that no node has sent. The request may have reached a node nevertheless.
pub(super) fn foreign(status: StatusCode) -> Failure {
    let why = format!("the response {status} is not from a node's API; check --node, and any proxy in between");
    Failure { why, kind: FailureKind::MaybeExecuted }
}

/// A whole response from any server.
pub(super) struct Unverified {
    pub(super) status: StatusCode,
    pub(super) media_type: String,
    pub(super) body: Vec<u8>,
}

impl Unverified {
    /// Whether a read has failed only because of load.
    pub(super) fn is_busy(&self) -> bool {
        match self.status {
            StatusCode::REQUEST_TIMEOUT | StatusCode::GATEWAY_TIMEOUT => true,
            StatusCode::SERVICE_UNAVAILABLE => self.json()["reason"] == "buffers-full",
            _ => false,
        }
    }

    fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    fn is_from_node(&self, method: &Method) -> bool {
        let media_type = &*self.media_type;
        if self.status.is_success() {
            let is_stored_value = method == Method::GET && STORED.contains(&media_type);
            return is_stored_value || [JSON, "application/x-ndjson"].contains(&media_type);
        }

        let body = self.json();
        let has_form = match media_type {
            // Gateways send problem details too, with fields that a node never sets.
            PROBLEM => body["status"] == self.status.as_u16() && body["type"].is_null() && body["instance"].is_null(),
            // A probe has failed.
            JSON => self.status == StatusCode::SERVICE_UNAVAILABLE && body["name"].is_string(),
            _ => false,
        };
        has_form && body["detail"].is_string()
    }

    /// The status and the body, if they are the node's.
    pub(super) fn verify(self, method: &Method) -> Result<(StatusCode, Vec<u8>), Failure> {
        if self.is_from_node(method) { Ok((self.status, self.body)) } else { Err(foreign(self.status)) }
    }

    /// Why a `GET` has not returned the stream that it asked for.
    pub(super) fn refusal(self) -> Failure {
        let status = self.status;
        let body = self.verify(&Method::GET).and_then(|(status, body)| found(status, body));
        body.err().unwrap_or_else(|| foreign(status))
    }
}

/// The body of a successful response of the node. Status 404 is a negative answer rather than a failure.
pub(super) fn found(status: StatusCode, body: Vec<u8>) -> Result<Vec<u8>, Failure> {
    if status.is_success() {
        return Ok(body);
    }
    let kind = if status == StatusCode::NOT_FOUND { FailureKind::Negative } else { FailureKind::NotExecuted };
    Err(Failure { why: problem(status, &body).message, kind })
}

/// The node's response to a request that is not idempotent.
pub(super) fn result_of_change((status, body): (StatusCode, Vec<u8>)) -> Result<String, Failure> {
    if status.is_success() {
        return Ok(String::from_utf8_lossy(&body).into_owned());
    }

    let may_have_run = matches!(
        status,
        StatusCode::CONFLICT
            | StatusCode::REQUEST_TIMEOUT
            | StatusCode::INTERNAL_SERVER_ERROR
            | StatusCode::BAD_GATEWAY
            | StatusCode::GATEWAY_TIMEOUT
    );
    let Problem { message, code } = problem(status, &body);
    // Error 22 is a conflict with the key's type or value.
    let kind = if may_have_run && code != Some(22) { FailureKind::MaybeExecuted } else { FailureKind::NotExecuted };
    Err(Failure { why: message, kind })
}

/// Whether a failover may be why `/import` or `/import/key` has failed, so that another attempt can succeed. Only
/// lines that are idempotent may be sent again after some of them have run.
pub(super) fn may_pass((status, body): &(StatusCode, Vec<u8>), is_idempotent: bool) -> bool {
    let mut replies = serde_json::Deserializer::from_slice(body).into_iter::<Value>().map_while(Result::ok);
    match *status {
        StatusCode::SERVICE_UNAVAILABLE => replies.any(|problem| problem["reason"] == "no-primary"),
        StatusCode::GATEWAY_TIMEOUT => is_idempotent,
        _ => is_idempotent && replies.any(|reply| reply["retry"] == true),
    }
}

/// An error response.
struct Problem {
    message: String,
    code: Option<u64>,
}

fn problem(status: StatusCode, body: &[u8]) -> Problem {
    let body: Value = serde_json::from_slice(body).unwrap_or_default();
    let detail = body["detail"].as_str().unwrap_or_default();
    let message =
        if status == StatusCode::UNAUTHORIZED { format!("{detail}; set the token in {TOKEN}") } else { detail.into() };
    Problem { message, code: body["code"].as_u64() }
}
