//! The task of one connection: reads, submits all buffered commands as one batch, and writes their replies at once.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Poll, ready};
use std::time::Duration;

use rumormill_cluster::front_end::{
    Access, Count, Direction, Queue, Reservation, Stream, WAIT_TIMEOUT, access, deadline_after,
};
use rumormill_core::Receipt;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::abandoned::ABANDON_TIME;
use super::batch::{Batch, READ_AHEAD_BYTES, ReadSize};
use super::budget::IDLE_TIME;
use super::clients::{Addresses, Profile};
use super::context::{Client, Restrictions, Settings, Shared};
use super::error::{Cause, Error};
use super::mailbox::Overflow;
use super::observer::record_limit;
use super::outbox::Outbox;
use super::session::Pause;

/// How long a client may take to authenticate, how long a request may stall, and how long a client may keep memory that
/// others need without using it. There is no idle timeout, because clients keep pools of connections.
pub(super) const CLIENT_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a command waits for memory while the queue does not move. It outlasts a client that has stalled.
const TURN_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a closing connection discards input. Closing with unread input would reset it, and lose the last reply.
pub(super) const LINGER_TIMEOUT: Duration = Duration::from_secs(2);
/// A client that accepts no output for this long may be waiting to send the rest of its pipeline.
const STALL_TIMEOUT: Duration = Duration::from_millis(100);
/// A forwarded client whose stream is not read for this long counts as stalled.
pub(super) const STALL_TIME: Duration = Duration::from_secs(1);
/// The length of a [`Pause::Retry`].
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// What comes with a client that another member has forwarded.
pub(super) struct Forwarded<'a> {
    /// The tokens of that member, if it has any.
    pub(super) entry_tokens: Option<Arc<access::Tokens>>,
    /// A connection needs one of these permits while it leaves its stream unread.
    pub(super) stall_permits: &'a Semaphore,
}

/// The directions in which [`Connection::transfer`] moves bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Transfer {
    WriteOnly,
    /// The input buffer must have free space.
    ReadAndWrite,
}

impl Transfer {
    /// Makes free space in the input buffer. If the pool is exhausted, the connection can only write.
    fn try_reading(batch: &mut Batch, read_size: ReadSize) -> Self {
        let has_space = batch.reserve_input(read_size);
        if has_space { Self::ReadAndWrite } else { Self::WriteOnly }
    }
}

/// Serves a client until it disconnects or is killed, or until `stops` becomes true. In primary mode, `stops`
/// signals the end of the term.
///
/// # Errors
/// The socket failed, or the client stopped reading.
pub(super) async fn serve(
    stream: Stream,
    addresses: Option<Addresses>,
    shared: &Arc<Shared>,
    stops: watch::Receiver<bool>,
    forwarded: Option<Forwarded<'_>>,
) -> io::Result<()> {
    let profile = Arc::new(Profile::new(addresses));
    let (mut batch, returns) = Batch::new(shared, &profile, stops.clone());
    batch.session.client.profile = Arc::clone(&profile);
    let stall_permits = forwarded.as_ref().map(|forwarded| forwarded.stall_permits);
    batch.session.client.entry_tokens = forwarded.and_then(|forwarded| forwarded.entry_tokens);
    let _registration = shared.clients.register(batch.session.client.id, &profile);

    let mut connection = Connection {
        stream,
        shared,
        outbox: Outbox::new(profile.reservation(&shared.pool, Direction::Output)),
        returns,
        tokens: shared.config.tokens.clone(),
        stall_permits,
        has_input_ended: false,
        is_busy: false,
        request_deadline: None,
    };
    tokio::select! {
        biased;
        () = profile.killed.notified() => Ok(()),
        result = async {
            connection.run(batch, stops).await?;
            connection.close().await
        } => result,
    }
}

struct Connection<'s> {
    stream: Stream,
    shared: &'s Shared,
    outbox: Outbox,
    /// The batch comes back here from the replica task.
    returns: mpsc::Receiver<Box<Batch>>,
    tokens: Option<access::InForce>,
    /// Only for a forwarded client.
    stall_permits: Option<&'s Semaphore>,
    /// The client has closed its side.
    has_input_ended: bool,
    /// The last read has filled the input buffer.
    is_busy: bool,
    /// When the client must have continued its request, or have authenticated.
    request_deadline: Option<Instant>,
}

impl Connection<'_> {
    /// Returns when no more commands will be executed. Output may be left.
    async fn run(&mut self, mut batch: Box<Batch>, mut stops: watch::Receiver<bool>) -> io::Result<()> {
        let mut stopped = pin!(async {
            let _ = stops.wait_for(|stops| *stops).await;
        });
        // Each batch starts in the queue that is never paused, and moves to the writers' queue only if it has to wait.
        let mut queue = Queue::Reads;
        // The connection is idle after two ticks without a batch. Resetting a timer for each batch would cost more.
        let mut tick = pin!(sleep(IDLE_TIME / 2));
        let mut idle_ticks = 0;
        let mut retrying_since = None;

        while !batch.session.client.is_closing {
            if self.outbox.is_full() && batch.grant.is_none() {
                self.await_output(&mut batch).await?;
                continue;
            }

            let has_command = match batch.requests.parse(batch.session.client.is_authenticated()) {
                Ok(has_command) => has_command,
                Err(error) => return self.refuse(&mut batch, &format!("ERR Protocol error: {error}")).await,
            };
            if !has_command {
                if self.has_input_ended {
                    return Ok(());
                }

                let mailbox = batch.session.client.pubsub.mailbox().cloned();
                let wants_messages = self.outbox.is_empty();
                let has_spare_buffers = (batch.reserved() > 0 || self.is_busy) && !batch.requests.is_incomplete();
                tokio::select! {
                    biased;
                    result = self.await_request(&mut batch) => result?,
                    () = &mut stopped => return Ok(()),
                    Some(messages) = async { Some(mailbox?.receive(wants_messages).await) } => {
                        self.send_messages(&mut batch, messages).await?;
                    }
                    () = &mut tick, if has_spare_buffers && idle_ticks < 2 => {
                        tick.as_mut().reset(deadline_after(IDLE_TIME / 2));
                        idle_ticks += 1;
                        if idle_ticks == 2 {
                            self.is_busy = false;
                            batch.release();
                        }
                    }
                }
                continue;
            }

            // The replica task drops a batch when the node stops.
            let Some(executed) = self.execute(queue, batch).await else { return Ok(()) };
            batch = executed;
            idle_ticks = 0;
            // This does not wait for a majority. The outbox holds unconfirmed replies while the next batch runs.
            self.send_replies(&mut batch).await?;

            queue = Queue::Reads;
            let pause = batch.session.pause.take();
            retrying_since.take_if(|_| !matches!(pause, Some(Pause::Retry)));
            match pause {
                // The runtime would otherwise poll the other sockets only every 61 steps.
                None if self.is_busy || batch.requests.peek().is_some() => tokio::task::yield_now().await,
                None => {}
                Some(Pause::Write) => queue = Queue::Writes,
                Some(Pause::Retry) => {
                    let since = *retrying_since.get_or_insert_with(Instant::now);
                    let has_closed = self.await_retry(&mut batch).await?;
                    if has_closed && since.elapsed() >= ABANDON_TIME {
                        return Ok(());
                    }
                }
                Some(Pause::Memory(Duration::ZERO)) => tokio::task::yield_now().await,
                Some(Pause::Memory(delay)) => sleep(delay).await,
                Some(Pause::Buffers(direction, bytes)) => tokio::select! {
                    result = Box::pin(self.await_grant(&mut batch, direction, bytes)) => result?,
                    () = &mut stopped => return Ok(()),
                },
                Some(Pause::Copies { receipt, other_members, timeout_ms }) => {
                    self.complete_wait(&mut batch, receipt, other_members, timeout_ms).await?;
                }
            }
        }
        Ok(())
    }

    /// Waits until a refused command is tried again. Returns whether the client has closed its side meanwhile.
    async fn await_retry(&mut self, batch: &mut Batch) -> io::Result<bool> {
        let had_input_ended = self.has_input_ended;
        let mut retry = pin!(sleep(RETRY_INTERVAL));
        loop {
            let may_read = !self.has_input_ended && batch.requests.input().len() < READ_AHEAD_BYTES;
            let transfer = if may_read { Transfer::try_reading(batch, ReadSize::Keep) } else { Transfer::WriteOnly };
            tokio::select! {
                biased;
                result = self.transfer(batch, transfer) => result?,
                () = &mut retry => return Ok(self.has_input_ended && !had_input_ended),
            }
        }
    }

    /// Applies a change of the tokens file.
    fn refresh_role(&mut self, client: &mut Client) {
        if let Some(tokens) = self.tokens.as_mut().filter(|tokens| tokens.has_changed().unwrap_or(false)) {
            let tokens = tokens.borrow_and_update();
            let role = client.token.and_then(|token| client.role_of(&token, &tokens));
            client.configure(Settings { role, ..Settings::clone(client) });
        }
    }

    /// Has the replica task run the batch. It comes back once its writes are committed on this node.
    async fn execute(&mut self, queue: Queue, mut batch: Box<Batch>) -> Option<Box<Batch>> {
        self.refresh_role(&mut batch.session.client);
        let handle = &self.shared.handle;
        let writes = match handle.admit(Access::Write) {
            Ok(()) => None,
            Err(why) => Some(Error::new(format!("READONLY {why}")).caused_by(Cause::Unavailable)),
        };
        let reads = handle.status().exclusion().map(|why| Error::not_ready(&why));
        batch.session.restrictions = Restrictions { is_loading: !handle.has_caught_up(), reads, writes, full: None };

        handle.submit_job(queue, batch).await;
        let batch = self.returns.recv().await?;
        if batch.session.client.is_authenticated() {
            self.request_deadline = None;
        }
        Some(batch)
    }

    /// Waits for more input, or for progress of the output.
    async fn await_request(&mut self, batch: &mut Batch) -> io::Result<()> {
        let is_incomplete = batch.requests.is_incomplete();
        let is_authenticated = batch.session.client.is_authenticated();
        if is_incomplete && !batch.requests.is_skipping() {
            batch.account();
        } else {
            batch.trim();
        }

        if is_authenticated && batch.poll_needs_turn() {
            Box::pin(self.await_turn_to_grow(batch)).await?;
        }

        let read_size = if self.is_busy { ReadSize::Grow } else { ReadSize::Keep };
        let mut has_space = batch.reserve_input(read_size);
        if !has_space {
            has_space = Box::pin(batch.await_input_memory(self.input_timeout(batch))).await;
        }
        if !has_space {
            // A skipped request gets an error as its reply, and the connection continues.
            if is_authenticated {
                let is_skipped = batch.requests.skip_request();
                if is_skipped {
                    return Ok(());
                }
            }
            self.shared.handle.counts().one(Count::RedisOutOfMemory);
            return self.disconnect(batch, &Error::BUFFERS_FULL).await;
        }

        if batch.requests.input().capacity() > READ_AHEAD_BYTES && is_incomplete {
            batch.session.client.profile.activity().receiving_since.get_or_insert_with(Instant::now);
        }

        // While output is waiting, the request is not timed.
        let is_blocked = !self.outbox.is_empty();
        let is_timed = !is_authenticated || (is_incomplete && !is_blocked);
        if !is_timed {
            self.request_deadline = None;
            if is_blocked || batch.has_large_transaction() {
                return self.transfer_or_give_way(batch, Transfer::ReadAndWrite).await;
            }
            return self.transfer(batch, Transfer::ReadAndWrite).await;
        }

        let deadline = *self.request_deadline.get_or_insert_with(|| deadline_after(CLIENT_TIMEOUT));
        tokio::select! {
            biased;
            // Checked first, because a client that floods the connection never lets the timer fire.
            result = self.transfer(batch, Transfer::ReadAndWrite), if Instant::now() < deadline => return result,
            () = sleep_until(deadline) => {}
        }

        if is_blocked {
            Err(io::ErrorKind::TimedOut.into())
        } else if is_authenticated {
            self.refuse(batch, "ERR Protocol error: the request stalled for 15 s").await
        } else {
            self.refuse(batch, "NOAUTH the client did not authenticate within 15 s").await
        }
    }

    /// Waits until the request or transaction may take more of a crowded pool. Earlier replies are written meanwhile.
    async fn await_turn_to_grow(&mut self, batch: &mut Batch) -> io::Result<()> {
        // Too many unread streams would fill their tunnel, and block the client whose turn it is.
        let Ok(_permit) = self.stall_permits.map(Semaphore::try_acquire).transpose() else { return Ok(()) };

        let mut turn = pin!(self.shared.pool.turns.wait());
        while batch.poll_needs_turn() {
            tokio::select! {
                biased;
                turn = &mut turn => batch.turn = Some(turn),
                result = self.transfer(batch, Transfer::WriteOnly) => result?,
                () = sleep(STALL_TIMEOUT) => {}
            }
        }

        self.request_deadline = None;
        Ok(())
    }

    /// Like [`Connection::transfer`], but fails if others need the memory of output that the client does not read, or
    /// of a transaction that it does not continue.
    async fn transfer_or_give_way(&mut self, batch: &mut Batch, transfer: Transfer) -> io::Result<()> {
        let mut delay = CLIENT_TIMEOUT;
        loop {
            if let Ok(result) = timeout(delay, self.transfer(batch, transfer)).await {
                return result;
            }
            delay = STALL_TIME;

            let is_needed = self.shared.pool.is_tight() || self.shared.pool.turns.is_awaited();
            let holds_memory = batch.has_large_transaction() || !self.outbox.is_written();
            if holds_memory && is_needed {
                tracing::warn!(
                    "disconnecting Redis client {}, which has stalled for 15 s while others need its memory; read \
                     replies and finish transactions sooner, or raise --max-memory",
                    batch.session.client.id
                );
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
    }

    /// Clients that each have a part of their requests, or of a tunnel's window, may be waiting for each other.
    fn input_timeout(&self, batch: &Batch) -> Duration {
        let may_deadlock = batch.reserved() > 2 * READ_AHEAD_BYTES || self.stall_permits.is_some();
        if may_deadlock { WAIT_TIMEOUT } else { TURN_TIMEOUT }
    }

    /// Waits for the memory that the next command needs. Earlier replies are written meanwhile, which returns theirs.
    async fn await_grant(&mut self, batch: &mut Batch, direction: Direction, bytes: usize) -> io::Result<()> {
        batch.grant = None;
        batch.release();

        let limit = if matches!(direction, Direction::Input) { self.input_timeout(batch) } else { TURN_TIMEOUT };
        let mut grant = Reservation::new(&self.shared.pool, direction);
        let mut granted = pin!(async move { grant.wait_for(bytes, limit).await.then_some(grant) });
        batch.grant = loop {
            tokio::select! {
                grant = &mut granted => break grant,
                result = self.write(), if !self.outbox.is_empty() => result?,
            }
        };

        // After a failed wait, the command runs once more, but may not wait for buffers again.
        if batch.grant.is_none() {
            batch.session.attempts.awaited_bytes = usize::MAX;
        }
        Ok(())
    }

    /// Waits until a client whose outbox is full accepts some output. Many clients read only after they have sent a
    /// whole pipeline, so their input is buffered meanwhile, as far as the pool allows.
    async fn await_output(&mut self, batch: &mut Batch) -> io::Result<()> {
        if self.outbox.is_written() {
            return self.write().await;
        }

        let deadline = deadline_after(CLIENT_TIMEOUT - LINGER_TIMEOUT);
        batch.trim();
        if let Ok(result) = timeout(STALL_TIMEOUT, self.write()).await {
            return result;
        }

        while Instant::now() < deadline {
            // Other clients may have returned memory.
            if !self.outbox.is_full() {
                return Ok(());
            }

            let may_read = !self.has_input_ended && !self.shared.pool.is_tight();
            let transfer = if may_read { Transfer::try_reading(batch, ReadSize::Grow) } else { Transfer::WriteOnly };
            let input_before = batch.requests.input().len();
            let had_input_ended = self.has_input_ended;
            let Ok(result) = timeout(STALL_TIMEOUT, self.transfer(batch, transfer)).await else { continue };
            result?;

            // A transfer that has read nothing has written something.
            let has_read = batch.requests.input().len() != input_before || self.has_input_ended != had_input_ended;
            if !has_read {
                return Ok(());
            }
        }
        self.discard_pipeline(batch).await
    }

    /// Discards input until the client accepts output. That lets a client whose pipeline does not fit read its replies,
    /// and the reason why they end.
    async fn discard_pipeline(&mut self, batch: &mut Batch) -> io::Result<()> {
        let mut discarded = vec![0; 8 << 10];
        let mut has_discarded = false;
        let accepts_output = poll_fn(|cx| {
            let written = self.outbox.poll_write(cx, &mut self.stream);
            if written.is_ready() {
                return written;
            }
            let read_bytes = ready!(pin!(self.stream.read(&mut discarded)).poll(cx))?;
            if read_bytes > 0 {
                has_discarded = true;
                cx.waker().wake_by_ref();
            }
            Poll::Pending
        });
        timeout(LINGER_TIMEOUT, accepts_output).await??;
        if !has_discarded {
            return Ok(());
        }

        let too_long = "ERR the pipeline exceeds the buffers for Redis clients, and the rest was not executed; read \
                        replies earlier, or raise --max-memory";
        record_limit(self.shared, None, &Error::fixed(too_long).caused_by(Cause::Limit));
        self.refuse(batch, too_long).await
    }

    /// Waits until output was written or input has arrived.
    async fn transfer(&mut self, batch: &mut Batch, transfer: Transfer) -> io::Result<()> {
        poll_fn(|cx| {
            if !self.outbox.is_empty() && self.outbox.poll_write(cx, &mut self.stream)?.is_ready() {
                return Poll::Ready(Ok(()));
            }
            if transfer == Transfer::WriteOnly {
                return Poll::Pending;
            }

            let input = batch.requests.input();
            self.has_input_ended = match ready!(pin!(self.stream.read_buf(input)).poll(cx)) {
                // Many TLS clients close without a notification.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => true,
                read => {
                    let bytes = read?;
                    self.shared.stats.input_bytes.fetch_add(bytes as u64, Relaxed);
                    bytes == 0
                }
            };
            self.is_busy = input.len() == input.capacity();

            // Input extends the time for a request, but not the time to authenticate.
            if batch.session.client.is_authenticated() {
                self.request_deadline = None;
            }
            Poll::Ready(Ok(()))
        })
        .await
    }

    /// Passes the batch's replies to the outbox, which writes them as soon as their confirmation and the socket allow.
    async fn send_replies(&mut self, batch: &mut Batch) -> io::Result<()> {
        self.shared.stats.output_bytes.fetch_add(batch.session.replies.len() as u64, Relaxed);

        // The messages that were published before the batch precede its replies.
        while let Some(mailbox) = batch.session.client.pubsub.mailbox()
            && let Some(messages) = mailbox.take_sealed()
        {
            self.send_messages(batch, messages).await?;
            while self.outbox.is_full() {
                self.write().await?;
            }
        }

        let replies = &mut batch.session.replies.bytes;
        poll_fn(|cx| Poll::Ready(self.outbox.send(cx, &mut self.stream, replies, batch.confirmation.take()))).await?;
        batch.account();
        Ok(())
    }

    /// Passes published messages to the socket without waiting.
    async fn send_messages(&mut self, batch: &mut Batch, messages: Result<Vec<u8>, Overflow>) -> io::Result<()> {
        let client = &mut batch.session.client;
        let Ok(mut messages) = messages else {
            tracing::warn!(
                "disconnecting Redis client {}, which reads its published messages too slowly; publish less, or raise \
                 --max-memory",
                client.id
            );
            return Err(io::ErrorKind::OutOfMemory.into());
        };

        self.shared.stats.output_bytes.fetch_add(messages.len() as u64, Relaxed);
        self.refresh_role(client);
        if client.pubsub.is_subscribed() && client.role < Some(access::Role::Read) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }

        poll_fn(|cx| Poll::Ready(self.outbox.send(cx, &mut self.stream, &mut messages, None))).await
    }

    /// Waits until some output was written.
    async fn write(&mut self) -> io::Result<()> {
        timeout(CLIENT_TIMEOUT, poll_fn(|cx| self.outbox.poll_write(cx, &mut self.stream))).await?
    }

    /// Completes a `WAIT`. It returns early once all members have the write, and ends if the client disconnects.
    async fn complete_wait(
        &mut self,
        batch: &mut Batch,
        receipt: Receipt,
        others: usize,
        timeout_ms: u64,
    ) -> io::Result<()> {
        let handle = &self.shared.handle;
        let members = others.saturating_add(1).min(handle.status().replica().members.len());
        let deadline = deadline_after(if timeout_ms == 0 { Duration::MAX } else { Duration::from_millis(timeout_ms) });
        let confirmed = batch.confirmed_seqs.take();
        let mut copies = pin!(async {
            let Some(mut confirmed) = confirmed else { return handle.await_copies(receipt, members, deadline).await };
            let count = |seqs: &[u64]| 1 + seqs.iter().filter(|seq| **seq >= receipt.seq).count();
            // After the deadline or the term, the count so far is the answer.
            let _ = timeout_at(deadline, confirmed.wait_for(|seqs| count(seqs) >= members)).await;
            count(&confirmed.borrow())
        });

        if batch.reserved() > 0 {
            batch.release();
        }

        // The connection keeps reading meanwhile, to notice a disconnect.
        let mut permit = None;
        let copies = loop {
            let may_read = !self.has_input_ended && batch.requests.input().len() < READ_AHEAD_BYTES;
            let transfer = if may_read { Transfer::try_reading(batch, ReadSize::Keep) } else { Transfer::WriteOnly };
            let leaves_input_unread = transfer == Transfer::WriteOnly && !self.has_input_ended;
            tokio::select! {
                biased;
                copies = &mut copies => break copies,
                result = self.transfer_or_give_way(batch, transfer) => result?,
                () = sleep(STALL_TIME), if leaves_input_unread && permit.is_none() => {
                    let acquired = self.stall_permits.map(Semaphore::try_acquire).transpose();
                    permit = Some(acquired.map_err(|_| io::Error::other("too many stalled clients"))?);
                }
                // A client that has only closed its sending side still gets a reply that comes soon.
                () = sleep(LINGER_TIMEOUT), if self.has_input_ended => return Err(io::ErrorKind::UnexpectedEof.into()),
            }
        };

        batch.session.client.profile.activity().is_blocked = false;
        batch.session.replies.count(copies.saturating_sub(1));
        self.send_replies(batch).await
    }

    /// Disconnects a client that has violated the protocol or a limit.
    async fn refuse(&mut self, batch: &mut Batch, reason: &str) -> io::Result<()> {
        self.shared.handle.counts().one(Count::RedisProtocolError);
        self.disconnect(batch, &Error::new(reason.into())).await
    }

    async fn disconnect(&mut self, batch: &mut Batch, error: &Error) -> io::Result<()> {
        batch.session.client.is_closing = true;
        batch.session.replies.replace(0, error);
        self.send_replies(batch).await
    }

    async fn close(mut self) -> io::Result<()> {
        while !self.outbox.is_empty() {
            self.write().await?;
        }

        // An idle client need not notice the shutdown, so only a node that keeps running waits for it.
        let lingers = !self.has_input_ended && !self.shared.handle.status().has_stopped();
        let linger = async {
            self.stream.shutdown().await?;
            if lingers { tokio::io::copy(&mut self.stream, &mut tokio::io::sink()).await } else { Ok(0) }
        };
        // All replies have been written, so a failure changes nothing.
        let _ = timeout(LINGER_TIMEOUT, linger).await;
        Ok(())
    }
}
