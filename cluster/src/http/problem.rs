//! Error responses as problem details (RFC 9457).

use axum::body::{Body, to_bytes};
use axum::http::header::{CONTENT_TYPE, HeaderValue};
use axum::http::{Response, StatusCode};
use axum::response::IntoResponse;
use rumormill_core::OperationErrorKind;
use rumormill_core::typed::TypeError;
use serde_json::json;

use crate::replica::OpError;

/// The size limit for the text of one of axum's rejections.
const DETAIL_BYTES: usize = 4 << 10;

/// Between nodes, this status means that the receiver is not the primary, and has changed nothing. No client gets it.
pub(super) const NOT_PRIMARY: StatusCode = StatusCode::MISDIRECTED_REQUEST;

// Error codes of the line protocol.
const NOT_SUPPORTED: u64 = 10;
pub(super) const UNAVAILABLE: u64 = 11;
pub(super) const MALFORMED: u64 = 12;
/// The request may have taken effect.
pub(super) const INDEFINITE: u64 = 13;
pub(super) const KEY_NOT_FOUND: u64 = 20;
const PRECONDITION_FAILED: u64 = 22;

/// The message for a string that exceeds the core's limit, which a smaller file can do. `None` for other errors.
pub(super) fn too_long(error: &OpError) -> Option<String> {
    let OpError::Rejected(rejected) = error else { return None };
    matches!(rejected.kind(), OperationErrorKind::TooLong { .. }).then(|| {
        format!("{error}. Bytes are counted after JSON escaping, so a quote, backslash or newline counts as 2")
    })
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Problem {
    pub(super) status: StatusCode,
    pub(super) detail: String,
    /// The error code of the line protocol, if there is one.
    pub(super) code: Option<u64>,
    /// A stable keyword for programs.
    pub(super) reason: Option<&'static str>,
}

impl Problem {
    pub(super) fn new(status: StatusCode, detail: impl Into<String>) -> Self {
        Self { status, detail: detail.into(), code: None, reason: None }
    }

    pub(super) fn bad(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, detail)
    }

    pub(super) fn method_not_allowed() -> Self {
        Self::new(StatusCode::METHOD_NOT_ALLOWED, "this endpoint does not support this method")
    }

    pub(super) fn body_too_large(limit: usize) -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, format!("the request body exceeds {limit} bytes"))
    }

    pub(super) fn key_not_found() -> Self {
        Self::coded(KEY_NOT_FOUND, "Key not found")
    }

    pub(super) fn wrong_type(detail: impl Into<String>) -> Self {
        Self { reason: Some("wrong-type"), ..Self::coded(PRECONDITION_FAILED, detail) }
    }

    /// An addition is not idempotent, and clients such as `curl --retry` repeat a request after 504. So an unknown
    /// outcome is reported as 409.
    pub(super) fn maybe_counted(why: impl std::fmt::Display) -> Self {
        let detail = format!("the addition may have been counted, so do not retry it: {why}");
        Self { reason: Some("maybe-counted"), ..Self::new(StatusCode::CONFLICT, detail) }
    }

    pub(super) fn of_addition(error: OpError) -> Self {
        if error == OpError::Unanswered { Self::maybe_counted(error) } else { error.into() }
    }

    /// The problem for an error code of the line protocol.
    pub(super) fn coded(code: u64, detail: impl Into<String>) -> Self {
        let status = match code {
            NOT_SUPPORTED | MALFORMED => StatusCode::BAD_REQUEST,
            UNAVAILABLE => StatusCode::SERVICE_UNAVAILABLE,
            KEY_NOT_FOUND => StatusCode::NOT_FOUND,
            PRECONDITION_FAILED => StatusCode::CONFLICT,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self { code: Some(code), ..Self::new(status, detail) }
    }
}

impl From<OpError> for Problem {
    fn from(error: OpError) -> Self {
        let Some(code) = error.code() else { return Self::new(StatusCode::GATEWAY_TIMEOUT, error.to_string()) };
        if error == OpError::NotPrimary {
            return Self::new(NOT_PRIMARY, error.to_string());
        }
        let reason = match error {
            OpError::Type(TypeError::WrongType, _) => Some("wrong-type"),
            OpError::Type(TypeError::Overflow, _) => Some("overflow"),
            OpError::Type(..) => Some("not-a-number"),
            _ => None,
        };
        Self { reason, ..Self::coded(code, error.to_string()) }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response<Body> {
        let mut body = json!({
            "title": self.status.canonical_reason().unwrap_or_default(),
            "status": self.status.as_u16(),
            "detail": self.detail,
        });
        if let Some(code) = self.code {
            body["code"] = code.into();
        }
        if let Some(reason) = self.reason {
            body["reason"] = reason.into();
        }

        let mut response = (self.status, format!("{body}\n")).into_response();
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        response
    }
}

/// Converts axum's plain-text rejections, such as for an oversized body, to problem details.
pub(super) async fn from_rejection(response: Response<Body>) -> Response<Body> {
    let status = response.status();
    let is_text = response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"text/plain"));
    if !is_text || !(status.is_client_error() || status.is_server_error()) {
        return response;
    }

    let detail = to_bytes(response.into_body(), DETAIL_BYTES).await.unwrap_or_default();
    Problem::new(status, String::from_utf8_lossy(&detail)).into_response()
}
