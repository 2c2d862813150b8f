//! Runs a client's request lines in order: those for data on the primary, and the others on this node.

use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::http::{Method, StatusCode, Uri};
use futures_util::stream::{self, BoxStream, Stream, StreamExt as _};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use tokio::time::timeout;

use super::Request;
use super::buffers::OWN_BYTES;
use super::forward::RESPONSE_TIMEOUT;
use super::problem::UNAVAILABLE;
use super::route::{self, Failure, Route, Search};
use crate::handle::{Access, Handle, PIPELINE_DEPTH, is_write_request, readdress, refuse};

type Replies<'a> = BoxStream<'a, Vec<u8>>;

/// Consecutive lines that run on the same node.
struct Run {
    lines: Vec<Bytes>,
    bytes: usize,
    is_for_data: bool,
}

/// Executes a client's lines, and returns the reply lines in request order.
pub fn execute<'a>(handle: &'a Handle, lines: impl Stream<Item = Bytes> + Send + 'a) -> Replies<'a> {
    let runs = lines.ready_chunks(PIPELINE_DEPTH).flat_map(|lines| stream::iter(split(handle, lines)));
    runs.then(|run| run.start(handle)).flatten().boxed()
}

/// A run of several lines is small enough for the primary to read it without waiting for memory.
fn split(handle: &Handle, lines: Vec<Bytes>) -> Vec<Run> {
    if !handle.needs_primary() {
        return vec![Run { lines, bytes: 0, is_for_data: false }];
    }

    let mut runs = Vec::<Run>::new();
    for line in lines {
        let is_for_data = readdress(&line, handle.name(), "").is_some();
        match runs.last_mut().filter(|run| run.is_for_data == is_for_data && run.bytes + line.len() <= OWN_BYTES / 2) {
            Some(run) => {
                run.bytes += line.len();
                run.lines.push(line);
            }
            None => runs.push(Run { bytes: line.len(), lines: vec![line], is_for_data }),
        }
    }
    runs
}

impl Run {
    async fn start(self, handle: &Handle) -> Replies<'_> {
        if !self.is_for_data {
            return handle.clone().lines(stream::iter(self.lines)).boxed();
        }

        let is_write = self.lines.iter().any(|line| is_write_request(line));
        let mut search = Search::new(handle, is_write);
        loop {
            let primary = match search.next().await {
                Ok(Route::Local) => return handle.clone().lines(stream::iter(self.lines)).boxed(),
                Ok(Route::Here) if handle.as_primary().admit(Access::Read).is_err() => continue,
                Ok(Route::Here) => return handle.as_primary().lines(stream::iter(self.lines)).boxed(),
                Ok(Route::Via(primary)) => primary,
                Err(problem) => return self.refuse(handle, &problem.detail),
            };

            let sent = route::send(handle, Arc::clone(&primary), self.request(handle, &primary));
            match timeout(RESPONSE_TIMEOUT, sent).await.unwrap_or(Err(Failure::Unanswered)) {
                Ok(response) if response.status().is_success() => {
                    return replies(handle, &primary, response.into_body());
                }
                // After a timeout of the primary's, some lines may have run.
                Ok(response) if response.status() == StatusCode::REQUEST_TIMEOUT => return stream::empty().boxed(),
                Ok(response) => {
                    return self.refuse(handle, &format!("the primary has refused the request: {}", response.status()));
                }
                Err(Failure::Unanswered) if is_write => return stream::empty().boxed(),
                Err(Failure::Refused | Failure::Unanswered) => {}
            }
        }
    }

    fn request(&self, handle: &Handle, primary: &str) -> Request<Body> {
        let lines = self.lines.iter().filter_map(|line| readdress(line, handle.name(), primary));
        let mut request = Request::new(Body::from(Vec::from_iter(lines).concat()));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = Uri::from_static("/lines");
        request
    }

    fn refuse(&self, handle: &Handle, why: &str) -> Replies<'static> {
        let replies = self.lines.iter().filter_map(|line| refuse(line, handle.name(), UNAVAILABLE, why));
        stream::iter(Vec::from_iter(replies)).boxed()
    }
}

/// The lines of the primary's response, under this node's name. They end early if the connection breaks.
fn replies(handle: &Handle, primary: &str, body: Incoming) -> Replies<'static> {
    let [theirs, ours] = [primary, handle.name()].map(|name| format!("{{\"src\": \"{name}\""));
    let split = move |partial: &mut Vec<u8>, data: Result<Bytes, _>| {
        let mut lines = Vec::new();
        for part in data.unwrap_or_default().split_inclusive(|byte| *byte == b'\n') {
            partial.extend_from_slice(part);
            if part.ends_with(b"\n") {
                let line = std::mem::take(partial);
                lines.extend(line.strip_prefix(theirs.as_bytes()).map(|rest| [ours.as_bytes(), rest].concat()));
            }
        }
        std::future::ready(Some(stream::iter(lines)))
    };
    body.into_data_stream().scan(Vec::new(), split).flatten().boxed()
}
