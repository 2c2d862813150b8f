//! `GET /export`: streams the records of a consistent export, for `ctl export`.
//!
//! It is one response, so a load balancer cannot mix the data of several nodes, and a restart of the node breaks it.

use std::time::{SystemTime, UNIX_EPOCH};

use axum::body::Body;
use axum::extract::{Query, State};
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse as _;
use futures_util::stream;
use rumormill_core::Member;
use rumormill_core::storage::Heap;
use tokio::time::Instant;

use super::buffers::Output;
use super::problem::{Problem, UNAVAILABLE};
use super::request::{Parameters, parameters};
use super::response::UNBUFFERED;
use super::{App, Reply, queue};
use crate::handle::Access;
pub use crate::keyspace::export::record::{Frame, HEADER_BYTES, Lengths, MEDIA_TYPE, Record};
use crate::keyspace::export::{Chunk, Ticket, Time};
use crate::keyspace::{Keyspace, STEP_BYTES};

/// How often a step waits for memory. The waits together are shorter than the silence that `ctl` tolerates.
const MEMORY_WAITS_MAX: usize = 6;

/// A response in progress.
struct Export {
    app: App,
    ticket: Ticket,
    /// The memory of the latest chunk, until the queue has it.
    output: Output,
    started_at: Instant,
    /// The same moment on the client's clock.
    started_unix_ms: u64,
    was_caught_up: bool,
}

impl Export {
    async fn reserve_memory(&mut self) -> Result<(), String> {
        self.output.set(0);
        let mut waits = 0;
        loop {
            waits += 1;
            match self.output.extend(&self.app, 0, STEP_BYTES).await {
                Ok(_) => return Ok(()),
                Err(problem) if waits == MEMORY_WAITS_MAX => return Err(problem.detail),
                Err(_) => {}
            }
        }
    }

    /// After an error the export cannot continue, because the records of a step may be lost.
    async fn step(&mut self) -> Result<Chunk, String> {
        self.reserve_memory().await?;

        let Self { started_at, started_unix_ms, .. } = *self;
        let ticket = self.ticket.clone();
        let step = move |member: &mut Member<Heap>, keyspace: &mut Keyspace, now| {
            let unix_ms = started_unix_ms.saturating_add(started_at.elapsed().as_millis() as u64);
            keyspace.changelog().exports.step(&ticket, member, Time { now, unix_ms })
        };
        // The records count only with the end, so only the last step has to be confirmed.
        let chunk = self.app.handle.read_step(step, |chunk| chunk.as_ref().is_ok_and(|chunk| chunk.is_last));
        let chunk = chunk.await.map_err(|error| error.to_string())?.map_err(|abort| abort.to_string())?;

        self.output.set(chunk.records.len());
        self.was_caught_up &= self.app.handle.has_caught_up();
        Ok(chunk)
    }

    /// Runs until the export has ended, or the client has gone. A slow client delays the next step.
    async fn run(mut self, to: queue::Sender<Vec<u8>>) -> Option<()> {
        loop {
            let Chunk { mut records, is_last } = match self.step().await {
                Ok(chunk) => chunk,
                Err(why) => {
                    let mut records = Vec::new();
                    Record::Aborted(&why).append_to(&[], &mut records);
                    return to.send(records, 0).await;
                }
            };
            if is_last {
                Record::End { was_caught_up: self.was_caught_up }.append_to(&[], &mut records);
            }

            let bytes = records.len();
            to.send(records, bytes).await?;
            if is_last {
                return Some(());
            }
        }
    }
}

/// `now_ms` is the client's time. Deadlines count from it, so that a wrong clock of the node does not move them.
pub(super) async fn export(State(app): State<App>, Query(query): Parameters) -> Reply {
    let started_at = Instant::now();
    let started_unix_ms = match parameters(&query, ["now_ms"])? {
        [Some(text)] => text.parse().map_err(|_| Problem::bad("now_ms must be a Unix time in milliseconds"))?,
        [None] => SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64,
    };
    app.handle.admit(Access::Read)?;

    let was_caught_up = app.handle.has_caught_up();
    let max_bytes = app.buffer_bytes();
    let ticket = app.handle.read_keyspace(move |_, keyspace, _| keyspace.changelog().exports.start(max_bytes)).await?;
    let ticket = ticket.ok_or_else(|| Problem {
        reason: Some("buffers-full"),
        ..Problem::coded(UNAVAILABLE, "the memory for exports is in use; retry when another export has ended")
    })?;

    // The steps need a task of their own. The server polls a body again without waiting, which would undo the yield
    // after each step, and keep the runtime from polling the other clients' sockets.
    let (sender, receiver) = queue::channel(1, STEP_BYTES as u32, &app.handle.status().pools.clients);
    let runtime = app.handle.0.runtime.clone();
    let export = Export { output: Output::new(&app), app, ticket, started_at, started_unix_ms, was_caught_up };
    runtime.spawn(export.run(sender));

    let chunks = stream::unfold(receiver, async |mut receiver| Some((Ok::<_, !>(receiver.recv().await?), receiver)));
    Ok((UNBUFFERED, [(CONTENT_TYPE, MEDIA_TYPE)], Body::from_stream(chunks)).into_response())
}
