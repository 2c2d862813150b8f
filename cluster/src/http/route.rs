//! Finds the node that runs a request for data. With voters that is the primary, so that all clients see one server.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::Response;
use hyper::body::Incoming;
use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt as _;
use tokio::time::{Instant, sleep, timeout};

use super::Request;
use super::problem::{NOT_PRIMARY, Problem, UNAVAILABLE};
use crate::error::NO_MAJORITY;
use crate::handle::{Access, Handle};
use crate::status::VACANCY_TIMEOUT;
use crate::transport::stream::REQUEST_STREAM;

const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// Covers the detection of a crash, and the election after it.
const SEARCH_TIMEOUT: Duration = VACANCY_TIMEOUT.saturating_mul(2);
/// How long a new stream may take. A primary that has crashed is replaced meanwhile.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) enum Route {
    /// On the local replica, because there are no voters, or their primary takes no requests.
    Local,
    /// On this node, as the primary.
    Here,
    Via(Arc<str>),
}

/// The attempts of one request.
pub(super) struct Search<'a> {
    handle: &'a Handle,
    is_write: bool,
    started: Option<Instant>,
}

impl<'a> Search<'a> {
    pub(super) fn new(handle: &'a Handle, is_write: bool) -> Self {
        Self { handle, is_write, started: None }
    }

    /// The time since the first attempt.
    pub(super) fn elapsed(&self) -> Duration {
        self.started.map_or_default(|started| started.elapsed())
    }

    /// Waits for the next attempt. The earlier ones must have changed nothing.
    pub(super) async fn next(&mut self) -> Result<Route, Problem> {
        loop {
            match self.started {
                Some(_) => sleep(RETRY_INTERVAL).await,
                None => self.started = Some(Instant::now()),
            }
            if !self.handle.needs_primary() {
                return Ok(Route::Local);
            }
            if self.is_write {
                // A node that is shutting down might not pass the response on.
                self.handle.admit(Access::Manage)?;
            }

            let status = self.handle.status();
            let is_vacant = status.process().election.is_vacant();
            if is_vacant || status.has_stopped() || self.elapsed() >= SEARCH_TIMEOUT {
                return Err(self.no_primary());
            }
            match &status.process().election.primary {
                Ok(primary) if !primary.serves_requests => return Ok(Route::Local),
                Ok(primary) if primary.name == status.name => return Ok(Route::Here),
                Ok(primary) => return Ok(Route::Via(Arc::clone(&primary.name))),
                Err(_) => {}
            }
        }
    }

    pub(super) fn no_primary(&self) -> Problem {
        let for_read = "this node reaches no Redis primary, so its data may be stale; retry, use another node, or \
                        accept that with ?stale or `ctl --stale`";
        let process = self.handle.status().process();
        let detail = match &process.election.advice {
            _ if !self.is_write => for_read.into(),
            Some(advice) => format!("this node reaches no Redis primary: {advice}"),
            None => NO_MAJORITY.into(),
        };
        Problem { reason: Some("no-primary"), ..Problem::coded(UNAVAILABLE, detail) }
    }
}

/// Why a forwarded request has no response.
pub(super) enum Failure {
    /// The primary has not run it.
    Refused,
    Unanswered,
}

/// Sends a request to the primary, on a stream of its own. Dropping the future or the response resets that stream.
pub(super) async fn send(
    handle: &Handle,
    primary: Arc<str>,
    request: Request<Body>,
) -> Result<Response<Incoming>, Failure> {
    let connect = async {
        let mut stream = handle.open_stream(primary).await?;
        stream.write_u16(REQUEST_STREAM).await.ok()?;
        handshake(TokioIo::new(stream)).await.ok()
    };
    let (mut sender, connection) = timeout(OPEN_TIMEOUT, connect).await.ok().flatten().ok_or(Failure::Refused)?;
    tokio::spawn(connection);

    let response = sender.send_request(request).await.map_err(|_| Failure::Unanswered)?;
    if response.status() == NOT_PRIMARY { Err(Failure::Refused) } else { Ok(response) }
}
