//! Watches as server-sent events: first the current entries, then each change.

use std::sync::Weak;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::HeaderName;
use axum::http::{HeaderMap, Response};
use axum::response::IntoResponse as _;
use axum::response::sse::{Event, KeepAlive, Sse};
use futures_util::stream;
use rumormill_core::ServiceApi as _;
use rumormill_core::typed::Key;
use tokio::time::sleep;

use super::App;
use super::access::tokens_changed;
use super::buffers::Output;
use super::queue::{Sender, channel};
use super::response::UNBUFFERED;
use super::scan::{Detail, Scan, read_entry, render};
use crate::handle::Access;
use crate::keyspace::{Change, Filter, List, Name, STEP_BYTES};
use crate::replica::OpError;

/// Events, and bytes of them, queued for the connection.
const QUEUE_CAPACITY: usize = 64;
const QUEUE_BYTES: u32 = 256 << 10;
/// The pause while the node is catching up or does not answer.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How often an idle client is sent the current event id, which keeps its resume point within the replay buffer.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// Starts a watch, or resumes one after the `Last-Event-ID`.
pub(super) fn respond(app: &App, filter: Filter, headers: &HeaderMap) -> Response<Body> {
    let Ok(permit) = app.watch_permits.clone().try_acquire_owned() else {
        // A browser gives up permanently on any status but 200.
        let later = Event::default().retry(HEARTBEAT_INTERVAL).comment("too many watches; retry later");
        return Sse::new(stream::iter([Ok::<_, !>(later)])).into_response();
    };

    let resume_after = last_event_number(app, headers);
    let (events, queue) = channel(QUEUE_CAPACITY, QUEUE_BYTES, &app.handle.status().pools.clients);
    let app = app.clone();
    let mut tokens = app.current_tokens();
    tokio::spawn(async move {
        tokio::select! {
            _ = stream_changes(&app, &filter, resume_after, &events) => {}
            () = events.closed() => {}
            () = tokens_changed(&mut tokens) => {}
        }
        drop(permit);
    });

    let events = stream::unfold(queue, |mut queue| async { Some((Ok::<_, !>(queue.recv().await?), queue)) });
    (UNBUFFERED, Sse::new(events).keep_alive(KeepAlive::default())).into_response()
}

/// An event without data, whose id lets a client resume after the change `number`.
fn numbered_event(app: &App, number: u64) -> Event {
    Event::default().id(format!("{}-{number}", app.process_id))
}

/// The number of the client's last event, if this process has sent it.
fn last_event_number(app: &App, headers: &HeaderMap) -> Option<u64> {
    let id = headers.get(LAST_EVENT_ID)?.to_str().ok()?;
    id.strip_prefix(&*app.process_id)?.strip_prefix('-')?.parse().ok()
}

/// Returns the number of the change, unless the changelog has dropped it while it waited, or there is no memory.
///
/// The change is never held across a wait, so a stalled client does not keep it in memory.
async fn send_change(app: &App, change: Weak<Change>, to: &Sender<Event>) -> Option<u64> {
    let (number, bytes) = change.upgrade().map(|change| (change.number, change.bytes()))?;
    let in_store = change.upgrade().and_then(|change| Some((change.stored_us?, change.of.clone())));
    if let Some((stamp_us, of)) = in_store {
        send_stored(app, of, Some(stamp_us), numbered_event(app, number), to).await?;
        return Some(number);
    }

    let event = || {
        let change = change.upgrade()?;
        let (list, name) = &change.of;
        let data = render(list, name, Some(change.value.clone())).to_string();
        Some(numbered_event(app, number).data(data))
    };
    to.send_with(bytes, event).await?;
    Some(number)
}

/// Runs until the client has gone or the node stops.
async fn stream_changes(app: &App, filter: &Filter, mut resume_after: Option<u64>, to: &Sender<Event>) -> Option<()> {
    'subscribe: loop {
        // A client takes every key that is missing from the snapshot for deleted.
        while !app.handle.has_caught_up() {
            if app.handle.admit(Access::Write) == Err(OpError::Stopping) {
                return None;
            }
            sleep(RETRY_INTERVAL).await;
        }

        let subscribed = async {
            let filter = filter.clone();
            app.handle.read_keyspace(move |_, keyspace, _| keyspace.changelog().subscribe(filter, resume_after)).await
        };
        let mut subscription = match subscribed.await {
            Ok(Some(subscription)) => subscription,
            Ok(None) => {
                resume_after = None;
                continue;
            }
            Err(_) if app.handle.admit(Access::Write) == Err(OpError::Stopping) => return None,
            Err(_) => {
                sleep(RETRY_INTERVAL).await;
                continue;
            }
        };

        let mut last = subscription.last;
        if resume_after.is_none() {
            // A client that disconnects before `current` has no id, and starts over.
            to.send(Event::default().event("reset").id("").data("{}"), 0).await?;
            send_snapshot(app, filter, to).await?;
            if !app.handle.has_caught_up() {
                continue;
            }
            to.send(numbered_event(app, last).event("current").data("{}"), 0).await?;
        }

        for change in subscription.missed {
            if send_change(app, change, to).await.is_none() {
                resume_after = None;
                continue 'subscribe;
            }
        }

        loop {
            tokio::select! {
                change = subscription.changes.recv() => {
                    let Some(change) = change else { break };
                    let Some(number) = send_change(app, change, to).await else { break };
                    last = number;
                }
                () = sleep(HEARTBEAT_INTERVAL) => {
                    let latest = app.handle.read_keyspace(|_, keyspace, _| keyspace.changelog().last()).await;
                    // Every matching change up to that number has already been queued.
                    if let Ok(latest) = latest && subscription.changes.is_empty() && !subscription.changes.is_closed() {
                        last = latest;
                        to.send(numbered_event(app, last), 0).await?;
                    }
                }
            }
        }
        resume_after = Some(last);
    }
}

/// Sends the current value of a name, if it exists. With a timestamp, a key must not have been written again.
async fn send_stored(
    app: &App,
    (list, name): (List, Name),
    stamp_us: Option<u64>,
    event: Event,
    to: &Sender<Event>,
) -> Option<()> {
    let mut output = Output::new(app);
    output.extend(app, 0, 0).await.ok()?;

    let entry = app.handle.read(move |member, now| {
        if let (List::Keys(database), Some(stamp_us)) = (&list, stamp_us) {
            let current_us = member.keys(now).get(&Key::new(*database, &name.bytes))?.stamp_us();
            if current_us != stamp_us {
                return None;
            }
        }
        read_entry(&list, &name, Detail::Change, member, now)
    });

    let Some(entry) = entry.await.ok()?.map(|entry| entry.to_string()) else { return Some(()) };
    let bytes = entry.len();
    to.send(event.data(entry), bytes).await
}

async fn send_snapshot(app: &App, filter: &Filter, to: &Sender<Event>) -> Option<()> {
    let send = |entry: String| to.send(Event::default().data(&entry), entry.len());
    let mut output = Output::new(app);
    match filter.clone() {
        Filter::One(of) => send_stored(app, of, None, Event::default(), to).await?,
        Filter::Prefix(list, prefix) => {
            let mut scan = Scan::new(list, &prefix, Name::default(), Detail::Change);
            while scan.next.is_some() {
                output.extend(app, 0, STEP_BYTES).await.ok()?;
                let entries = scan.read(app, usize::MAX).await.ok()??;
                output.set(entries.iter().map(String::len).sum());
                for entry in entries {
                    send(entry).await?;
                }
                output.set(0);
            }
        }
    }
    Some(())
}
