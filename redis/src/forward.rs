//! Primary mode: takes each client to the member that executes commands.
//!
//! The entry node ends TLS, opens a stream to the primary, and then copies bytes without parsing them. A stream starts
//! with the entry node's tokens (a count, then the hash and role of each), and the primary's [`Verdict`]. A client gets
//! the lower of the roles that the two nodes give its token.

use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rumormill_cluster::front_end::access::{TOKEN_RECORD_BYTES, Tokens};
use rumormill_cluster::front_end::{
    Count, ElectionStatus, REQUEST_STREAM, STALLED_STREAMS_MAX, Stream, VACANCY_TIMEOUT,
};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::abandoned::{ABANDON_TIME, Screened};
use super::budget::CONNECTION_BYTES;
use super::clients::Addresses;
use super::connection::{self, CLIENT_TIMEOUT, Forwarded, LINGER_TIMEOUT, STALL_TIME};
use super::context::Shared;

const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// The runtime polls its sockets before any timer fires.
const POLL_TIME: Duration = Duration::from_millis(1);
/// A primary has sent at least one round in this time, unless its link has stalled.
const SILENCE_TIME: Duration = Duration::from_millis(750);
/// A task lets the others run after it has copied this much.
const YIELD_AFTER_BYTES: usize = 64 << 10;

pub(super) const TOO_MANY_CLIENTS: &str = "-ERR max number of clients reached\r\n";
const NO_PRIMARY: &str = "-LOADING this node cannot reach a primary; retry, or connect to another node\r\n";
const NO_TOKENS: &str = "-ERR this node requires a password, but the primary has no --tokens-file\r\n";

/// The byte with which the primary answers a new stream.
struct Verdict;

impl Verdict {
    const ACCEPTED: u8 = 0;
    const NOT_PRIMARY: u8 = 1;
    const TOO_MANY_CLIENTS: u8 = 2;
    const NO_TOKENS: u8 = 3;
}

/// Where a client's commands run.
enum Route {
    /// On this node, until the receiver becomes true.
    Here(watch::Receiver<bool>),
    /// At the end of a stream whose header had these tokens.
    Forwarded(Stream, Option<Tokens>),
    Refused(&'static str),
    Stopping,
}

/// The result of [`Router::route`].
struct Routing {
    route: Route,
    /// The time until the last primary was known. It excludes the wait for the verdict of a busy or distant primary.
    election_wait: Duration,
}

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Router {
    pub(super) shared: Arc<Shared>,
    /// One per client of this node, and per client that is forwarded to it.
    pub(super) permits: Arc<Semaphore>,
    /// One per forwarded client whose stream this node has stopped reading. Further ones are disconnected.
    stall_permits: Semaphore,
    /// The latest header. Streams with the same tokens share it.
    entry_tokens: Mutex<Option<Arc<Tokens>>>,
}

impl Router {
    pub(super) fn new(shared: Shared) -> Arc<Self> {
        Arc::new(Self {
            permits: Arc::new(Semaphore::new(shared.connections_max)),
            shared: Arc::new(shared),
            stall_permits: Semaphore::new(STALLED_STREAMS_MAX),
            entry_tokens: Mutex::default(),
        })
    }

    fn election(&self) -> ElectionStatus {
        self.shared.handle.status().process().election.clone()
    }

    /// Serves a client of this node. In primary mode, the connection ends when the primary changes.
    pub(super) async fn serve(
        &self,
        mut client: Stream,
        addresses: Option<Addresses>,
        stops: watch::Receiver<bool>,
    ) -> io::Result<()> {
        let status = self.shared.handle.status();
        let has_just_resumed = status.has_just_resumed();
        if has_just_resumed {
            // The runtime reads a new socket before it has polled it, and would not notice the end of the input.
            sleep(POLL_TIME).await;
        }
        let Routing { route, election_wait } = if status.role.is_on() {
            Box::pin(self.route()).await
        } else {
            Routing { route: Route::Here(stops), election_wait: Duration::ZERO }
        };

        if status.role.is_on() {
            client = Screened::wrap(client, status, has_just_resumed || election_wait >= ABANDON_TIME);
        }
        match route {
            Route::Here(stops) => return connection::serve(client, addresses, &self.shared, stops, None).await,
            Route::Forwarded(stream, tokens) => Box::pin(self.relay(&mut client, stream, tokens)).await?,
            Route::Refused(error) => timeout(CLIENT_TIMEOUT, client.write_all(error.as_bytes())).await??,
            Route::Stopping => {}
        }

        let linger = async {
            client.shutdown().await?;
            tokio::io::copy(&mut client, &mut tokio::io::sink()).await
        };
        // All replies have been written, so a failure changes nothing.
        let _ = timeout(LINGER_TIMEOUT, linger).await;
        Ok(())
    }

    /// Waits until a primary accepts the client. Nothing is read from the client meanwhile.
    async fn route(&self) -> Routing {
        let handle = &self.shared.handle;
        let started = Instant::now();
        let mut process = handle.status().watch_process();
        let mut election_wait;
        let route = loop {
            election_wait = started.elapsed();
            let ElectionStatus { primary, term_ended, is_resigning, .. } = self.election();
            if is_resigning || handle.status().has_stopped() {
                break Route::Stopping;
            }
            if let Some(term_ended) = term_ended {
                break Route::Here(term_ended);
            }

            let deadline = match &primary {
                // A client that has waited through an election gives the winner time to answer.
                Ok(_) => (started + VACANCY_TIMEOUT).max(Instant::now() + STALL_TIME),
                Err(vacant_since) => *vacant_since + VACANCY_TIMEOUT,
            };
            let attempts = async {
                let Ok(primary) = &primary else { return std::future::pending().await };
                loop {
                    match self.offer(&primary.name).await {
                        Some(route) => return route,
                        None => sleep(RETRY_INTERVAL).await,
                    }
                }
            };
            let changed = process.wait_for(|now| now.election.primary != primary || now.election.is_resigning);
            tokio::select! {
                route = attempts => break route,
                is_running = async { changed.await.is_ok() } => if !is_running { break Route::Stopping },
                () = sleep_until(deadline) => {
                    handle.counts().one(Count::RedisNoPrimary);
                    break Route::Refused(NO_PRIMARY);
                }
            }
        };
        Routing { route, election_wait }
    }

    /// Offers a client to the primary. Returns `None` if that member is unreachable or no longer the primary.
    async fn offer(&self, primary: &Arc<str>) -> Option<Route> {
        let mut stream = self.shared.handle.open_stream(Arc::clone(primary)).await?;

        let tokens = self.shared.config.tokens.as_ref().map(|tokens| tokens.borrow().clone());
        let records: Vec<_> = tokens.iter().flat_map(Tokens::records).take(usize::from(REQUEST_STREAM) - 1).collect();
        let count = (records.len() as u16).to_be_bytes();
        stream.write_all(&[&count[..], records.as_flattened()].concat()).await.ok()?;

        match stream.read_u8().await.ok()? {
            Verdict::ACCEPTED => Some(Route::Forwarded(stream, tokens)),
            Verdict::TOO_MANY_CLIENTS => Some(Route::Refused(TOO_MANY_CLIENTS)),
            Verdict::NO_TOKENS => Some(Route::Refused(NO_TOKENS)),
            _ => None,
        }
    }

    /// Copies bytes until the primary closes the stream. When this node stops, or lowers a role that the primary knows,
    /// it closes only its sending side, so every command that runs is answered.
    async fn relay(&self, client: &mut Stream, stream: Stream, announced: Option<Tokens>) -> io::Result<()> {
        let status = self.shared.handle.status();
        self.shared.handle.counts().one(Count::RedisForwarded);
        let _drain = status.role.forwarded.subscribe();
        let mut process = status.watch_process();
        let (mut requests, mut to_client) = tokio::io::split(client);
        let (mut replies, mut to_primary) = tokio::io::split(stream);

        let revoked = async {
            let mut tokens = self.shared.config.tokens.clone()?;
            let announced = announced?;
            tokens.wait_for(|tokens| !tokens.includes(&announced)).await.ok()?;
            Some(())
        };
        let upstream = async {
            let has_given_up = tokio::select! {
                biased;
                _ = async { process.wait_for(|process| process.election.is_resigning).await.is_ok() } => false,
                Some(()) = revoked => false,
                idle = copy(&mut requests, &mut to_primary, None) => idle.is_ok_and(|idle| idle >= ABANDON_TIME),
            };
            let _ = to_primary.shutdown().await;
            // Many clients read nothing until they have sent their whole pipeline.
            let _ = tokio::io::copy(&mut requests, &mut tokio::io::sink()).await;
            if !has_given_up {
                return std::future::pending().await;
            }

            // The end of the relay resets the stream, so that no command arrives when a stalled link recovers.
            while status.staleness().is_none_or(|age| age < SILENCE_TIME) {
                sleep(RETRY_INTERVAL).await;
            }
        };

        tokio::select! {
            biased;
            result = copy(&mut replies, &mut to_client, Some(&self.stall_permits)) => result.map(drop),
            () = upstream => Ok(()),
        }
    }

    /// Serves the clients that other members forward. Never returns.
    pub(super) async fn serve_forwarded(self: &Arc<Self>) {
        let handle = &self.shared.handle;
        let mut streams = handle.accept_clients();
        let mut process = handle.status().watch_process();
        if !handle.status().role.is_on() && process.wait_for(|now| now.election.primary.is_ok()).await.is_ok() {
            tracing::warn!(
                "the cluster has a Redis primary, but this node executes its clients' commands itself; use the same \
                 --redis-primary on all nodes that serve Redis"
            );
        }

        while let Some((token_count, stream)) = streams.recv().await {
            let router = Arc::clone(self);
            tokio::spawn(async move { router.serve_stream(token_count, stream).await });
        }
        std::future::pending::<()>().await;
    }

    async fn serve_stream(&self, token_count: u16, mut stream: Stream) -> io::Result<()> {
        let status = self.shared.handle.status();
        let counts = self.shared.handle.counts();
        let entry_tokens = timeout(CLIENT_TIMEOUT, self.read_tokens(token_count, &mut stream)).await??;
        let _drain = status.role.forwarded.subscribe();

        let Some(term_ended) = self.election().term_ended else { return stream.write_u8(Verdict::NOT_PRIMARY).await };
        if entry_tokens.is_some() && self.shared.config.tokens.is_none() {
            return stream.write_u8(Verdict::NO_TOKENS).await;
        }
        let Ok(_permit) = self.permits.try_acquire() else {
            counts.one(Count::RedisRefused);
            return stream.write_u8(Verdict::TOO_MANY_CLIENTS).await;
        };

        timeout(CLIENT_TIMEOUT, stream.write_u8(Verdict::ACCEPTED)).await??;
        counts.one(Count::RedisAccepted);
        let forwarded = Forwarded { entry_tokens, stall_permits: &self.stall_permits };
        let result =
            connection::serve(Screened::wrap(stream, status, false), None, &self.shared, term_ended, Some(forwarded))
                .await;
        counts.one(if result.is_ok() { Count::RedisClosed } else { Count::RedisBroken });
        result
    }

    async fn read_tokens(&self, count: u16, stream: &mut Stream) -> io::Result<Option<Arc<Tokens>>> {
        if count == 0 {
            return Ok(None);
        }
        let mut records = vec![[0; TOKEN_RECORD_BYTES]; count.into()];
        stream.read_exact(records.as_flattened_mut()).await?;
        let tokens = Tokens::from_records(&records);

        let mut latest = self.entry_tokens.lock().unwrap_or_else(PoisonError::into_inner);
        if latest.as_deref() != Some(&tokens) {
            *latest = Some(Arc::new(tokens));
        }
        Ok(latest.clone())
    }
}

/// Copies until `from` ends. Returns how long it had been idle by then.
async fn copy(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    stall_permits: Option<&Semaphore>,
) -> io::Result<Duration> {
    let mut idle_since = Instant::now();
    let mut buffer = Vec::with_capacity(CONNECTION_BYTES / 2);
    let mut copied = 0;
    while from.read_buf(&mut buffer).await? > 0 {
        write_and_flush(to, &buffer, stall_permits).await?;
        copied += buffer.len();
        buffer.clear();

        if copied >= YIELD_AFTER_BYTES {
            copied = 0;
            tokio::task::yield_now().await;
        }
        idle_since = Instant::now();
    }
    Ok(idle_since.elapsed())
}

/// With `stall_permits`, a write that blocks needs one of them, and times out if they run out.
async fn write_and_flush(
    to: &mut (impl AsyncWrite + Unpin),
    bytes: &[u8],
    stall_permits: Option<&Semaphore>,
) -> io::Result<()> {
    let mut write = pin!(async {
        to.write_all(bytes).await?;
        to.flush().await
    });
    let Some(stall_permits) = stall_permits else { return write.await };
    if let Ok(result) = timeout(STALL_TIME, write.as_mut()).await {
        return result;
    }

    let _permit = stall_permits.try_acquire().map_err(|_| io::Error::other("too many stalled clients"))?;
    let deadline = Instant::now() + CLIENT_TIMEOUT - STALL_TIME;
    let permit_needed = async {
        while stall_permits.available_permits() > 0 {
            sleep(STALL_TIME).await;
        }
        sleep_until(deadline).await;
    };
    tokio::select! {
        result = write => result,
        () = permit_needed => Err(io::ErrorKind::TimedOut.into()),
    }
}
