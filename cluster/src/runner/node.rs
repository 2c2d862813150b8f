//! The task that owns the node. Everybody else sends it messages, so nothing of the node is locked.
//!
//! It takes requests of clients and gossip of peers, hands batches to the disk, and gives gossip to the links. The core makes a message when
//! it is asked for one, so only a few wait for each peer. This module knows links by their names only.

mod admit;
mod ask;
mod clock;
mod end;
mod links;
mod tell;

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use rumormill_core::storage::Heap;
use rumormill_core::{Node, Now, Sum, Transmit};
use rumormill_store::node::{Disk, Written};
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant as Clock, sleep_until};

use crate::Error;
use crate::runner::clients::{Joining, Outside};
use crate::runner::copies::Waiting;
use crate::runner::counts::{Count, Counts};
use crate::runner::feed::Feed;
use crate::runner::index::Index;
use crate::runner::protocol::Form;
use crate::runner::ready::{Readiness, Watch};
use crate::runner::report::RateLimit;
use crate::runner::tables::{Count as Counter, Tables};
use crate::runner::transport::Bytes;

pub use ask::{Ask, Input, Line, Look, Make};
pub use clock::RealTime;

/// If the disk is too slow for the changes that come, no request is taken for at most this time. Then the core refuses changes.
const WAIT_FOR_DISK: Duration = Duration::from_secs(1);
/// Requests that are carried out in one go.
const ASKS_AT_ONCE: usize = 64;
/// How often the task looks at what no message tells it.
const BEAT: Duration = Duration::from_millis(500);

/// What everybody may know of the node at any time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct View {
    /// All members, this node included.
    pub members: Arc<BTreeSet<Arc<str>>>,
    /// Whether the node is leaving, has left or was removed.
    pub is_retired: bool,
    pub session: u64,
    /// Whether the disk had no room when it was last written.
    pub is_disk_full: bool,
    pub readiness: Readiness,
    /// Other members that are known to hold what this node holds; only kept if there are readers.
    pub in_sync: Arc<BTreeSet<Arc<str>>>,
    /// Since when there has been a change that no other member is known to have.
    pub unshared_since: Option<Clock>,
}

/// What the task is made of.
pub struct Parts {
    pub name: Arc<str>,
    pub node: Node<Heap>,
    pub disk: Disk,
    pub clock: RealTime,
    /// What stands before the number in the `src` of each request. Clients cannot guess it.
    pub mark: Arc<str>,
    /// The form of gossip that is sent.
    pub form: Form,
    pub ready: Watch,
    /// How long a node that stops waits until others have what it has.
    pub hand_over: Duration,
    pub view: watch::Sender<View>,
    pub changes: broadcast::Sender<Arc<str>>,
    pub outside: watch::Receiver<Outside>,
    /// The copy for readers, if there are any.
    pub tables: Option<Arc<Tables>>,
    pub counts: Arc<Counts>,
}

struct Task {
    parts: Parts,
    feed: Feed,
    index: Index,
    copies: Waiting,
    /// Changes that are not in the state yet, by their numbers, and who waits for each.
    made: VecDeque<(u64, Waits)>,
    links: HashMap<Arc<str>, (u64, mpsc::Sender<Bytes>)>,
    /// The last message for each peer without a link, and the digest of this node then. It leaves when there is a link, so that the two need not wait for a timer.
    kept: HashMap<Arc<str>, (Bytes, Sum)>,
    /// Requests that wait for their replies.
    waiting: HashMap<u64, oneshot::Sender<Option<Vec<u8>>>>,
    /// Nodes that have forgotten everything, and are removed before they join again.
    returning: HashMap<Arc<str>, admit::Return>,
    writing: Option<JoinHandle<Written>>,
    /// Since when no request is taken because of the disk.
    held_up: Option<Clock>,
    /// A round of gossip is to be run now.
    urged: bool,
    tidied: Clock,
    /// It is time to look whether the node is still ready.
    looks: bool,
    /// The latest change at the last look that found all earlier ones at another member.
    unshared: u64,
    /// The node stops, and others hold all that it has.
    is_handed_over: bool,
    limit: RateLimit,
    /// The beginning of each reply.
    head: Vec<u8>,
    out: Vec<u8>,
}

/// Runs the node until it is asked to stop. Gives how many of its changes end with it, because neither a disk nor another member has them.
///
/// # Errors
/// The disk has failed, or the node cannot go on.
pub async fn run(parts: Parts, mut network: mpsc::Receiver<Input>, mut asks: mpsc::Receiver<Ask>) -> io::Result<u64> {
    let mut task = Task::new(parts);
    let mut stops = None;
    let tables = task.parts.tables.clone();
    task.follow()?;
    loop {
        let takes_requests = task.takes_requests();
        let timer = task.next_timer();
        tokio::select! {
            Some(input) = network.recv() => task.handle_input(input),
            ask = asks.recv(), if takes_requests => match ask {
                Some(Ask::Stop) => stops = stops.or(Some(Clock::now())),
                None => return task.finish().await,
                Some(ask) => {
                    task.handle_ask(ask);
                    // Those that wait already are carried out with it, so that what follows is done once for all.
                    for _ in 1..ASKS_AT_ONCE {
                        match asks.try_recv() {
                            Ok(Ask::Stop) => stops = stops.or(Some(Clock::now())),
                            Ok(ask) => {
                                // An event shows the present value, so each change is told before the next one.
                                task.tell_changes();
                                task.handle_ask(ask);
                            }
                            Err(_) => break,
                        }
                        if !task.takes_requests() {
                            break;
                        }
                    }
                }
            },
            () = added(tables.as_deref()) => {}
            written = written(&mut task.writing) => task.handle_written(written?)?,
            () = sleep_until(timer) => task.parts.node.handle_timeout(task.parts.clock.now()),
        }
        task.tidy();
        task.follow()?;
        if let Some(since) = stops {
            if task.is_done(since) {
                return task.finish().await;
            }
            // The core asks others what they hold.
            task.transmit(task.parts.clock.now(), None);
        }
    }
}

/// Who waits for a change.
enum Waits {
    One(oneshot::Sender<Result<u64, Error>>),
    /// All who have added to a counter.
    Count(Arc<Counter>),
}

/// Tells somebody what became of a change. If nobody waits for it, the log has to do.
fn answer(waits: Waits, what: Result<u64, Error>) {
    match waits {
        Waits::One(made) => {
            if let Err(Err(why)) = made.send(what) {
                why.log_unseen();
            }
        }
        Waits::Count(count) => count.end(what),
    }
}

/// Ends when somebody has added to a counter.
async fn added(tables: Option<&Tables>) {
    match tables {
        Some(tables) => tables.added().await,
        None => std::future::pending().await,
    }
}

/// The end of the write that is under way, if one is.
async fn written(writing: &mut Option<JoinHandle<Written>>) -> io::Result<Written> {
    let Some(handle) = writing else { return std::future::pending().await };
    let written = handle.await;
    *writing = None;
    written.map_err(io::Error::other)
}

impl Task {
    fn new(parts: Parts) -> Self {
        let head = format!("{{\"src\": \"{}\", \"dest\": \"{}", parts.name, parts.mark).into_bytes();
        Self {
            parts,
            feed: Feed::default(),
            index: Index::default(),
            copies: Waiting::default(),
            made: VecDeque::new(),
            links: HashMap::new(),
            kept: HashMap::new(),
            waiting: HashMap::new(),
            returning: HashMap::new(),
            writing: None,
            held_up: None,
            urged: false,
            tidied: Clock::now(),
            looks: false,
            unshared: 0,
            is_handed_over: false,
            limit: RateLimit::default(),
            head,
            out: Vec::new(),
        }
    }

    fn handle_ask(&mut self, ask: Ask) {
        let now = self.parts.clock.now();
        match ask {
            Ask::Line(Line { bytes, key, text_bytes, reply }) => {
                if let Some((member, most)) = self.parts.node.member_mut().zip(text_bytes) {
                    member.limit_texts(most);
                }
                match self.parts.node.handle_line(now, &bytes) {
                    Ok(()) => {
                        let unknown = match key {
                            Some(key) => {
                                self.waiting.insert(key, reply);
                                None
                            }
                            None => Some(reply),
                        };
                        self.transmit(now, unknown);
                    }
                    Err(why) => {
                        self.limit.rejected(&why, &bytes);
                        // Whoever asked may have gone.
                        let _ = reply.send(None);
                    }
                }
            }
            Ask::Copies { change, members, reply } => {
                let Some(member) = self.parts.node.member_mut() else { return };
                match change {
                    Some(change) if member.members().count() < members => {
                        // Whoever asked may have gone.
                        let _ = reply.send(member.copies(change));
                    }
                    _ => self.copies.add(change.unwrap_or_else(|| member.latest_change()), members, reply),
                }
            }
            Ask::Change { make, made } => {
                let Some(member) = self.parts.node.member_mut() else { return };
                match make(member, now) {
                    // With a disk it waits there, behind all that were made before.
                    Ok(()) => {
                        let change = member.latest_change();
                        self.made.push_back((change, Waits::One(made)));
                    }
                    Err(why) => answer(
                        Waits::One(made),
                        Err(Error::of_update(why, &self.parts.name, self.parts.disk.is_full())),
                    ),
                }
            }
            Ask::Look(look) => look(&mut self.parts.node, &mut self.feed, &mut self.index, now),
            Ask::Admit { peer, session, refused } => {
                if let Err(why) = self.admit(&peer, session, now) {
                    let _ = refused.send(why);
                }
            }
            Ask::Speak { peer } => self.speak_to(&peer, now),
            Ask::Forget { peer } => {
                if let Some(Err(why)) = self.parts.node.member_mut().map(|member| member.forget(now, &peer)) {
                    tracing::warn!("{peer} cannot be forgotten yet: {why}");
                }
            }
            Ask::Archive => match self.parts.node.member_mut().map(|member| member.archive(now)) {
                Some(Ok(true)) => tracing::info!("the names of 64 instances that have gone are dropped"),
                Some(Err(why)) => tracing::debug!("the names of instances that have gone cannot be dropped yet: {why}"),
                Some(Ok(false)) | None => {}
            },
            // The loop has seen it.
            Ask::Stop => {}
        }
    }

    /// What follows from each input: messages, a batch for the disk, news for others.
    fn follow(&mut self) -> io::Result<()> {
        let now = self.parts.clock.now();
        self.write_additions(now);
        if let Some(member) = self.parts.node.member_mut() {
            self.copies.look(member);
        }
        self.transmit(now, None);
        if self.writing.is_none()
            && let Some(write) = self.parts.disk.next_write(&mut self.parts.node, now)
        {
            let counts = Arc::clone(&self.parts.counts);
            self.writing = Some(tokio::task::spawn_blocking(move || {
                let began = Clock::now();
                let written = write.run();
                counts.add(Count::DiskMicros, began.elapsed().as_micros() as u64);
                written
            }));
        }
        self.tell();
        self.answer_made();
        if std::mem::take(&mut self.urged) {
            self.run_round(now);
        }
        while let Some(bound) = self.parts.node.poll_refusal() {
            tracing::warn!("refused for lack of room (reported only once): {bound}");
        }
        if self.parts.node.is_name_used_up() {
            return Err(io::Error::other(
                "a peer knows this node with the largest possible session number, so no message of this process would be \
                 believed: give the node another name",
            ));
        }
        Ok(())
    }

    /// Writes what was added to counters, when the node takes changes.
    fn write_additions(&mut self, now: Now) {
        let Parts { name, node, disk, tables, outside, .. } = &mut self.parts;
        let (Some(tables), Some(member)) = (tables, node.member_mut()) else { return };
        if !tables.has_additions() || outside.borrow().joining != Joining::No {
            return;
        }
        for count in tables.additions() {
            let delta = count.begin();
            let added = member.add_to_counter(now, &count.name, delta);
            let added = added.map_err(|why| Error::of_update(why, name, disk.is_full()));
            if let Err(Error::Busy) = added {
                tables.put_back(count, delta);
                continue;
            }
            match added {
                Ok(_) => {
                    let change = member.latest_change();
                    self.made.push_back((change, Waits::Count(count)));
                }
                Err(why) => count.end(Err(why)),
            }
        }
    }

    /// Answers those whose changes are in the state, and those whose changes were undone. Readers see the former already.
    fn answer_made(&mut self) {
        let Some(member) = self.parts.node.member().filter(|_| !self.made.is_empty()) else { return };
        // Those after `latest` wait for the disk.
        let last = member.latest_change();
        let latest = last - member.replica().staged();
        let waiting = self.made.len();
        while let Some((change, made)) = self.made.pop_front_if(|(change, _)| *change <= latest) {
            answer(made, Ok(change));
        }
        if let Some(tables) = self.parts.tables.as_ref().filter(|_| self.made.len() < waiting) {
            tables.go_on();
        }
        while let Some((_, made)) = self.made.pop_back_if(|(change, _)| *change > last) {
            let is_full = self.parts.disk.is_full();
            answer(made, Err(if is_full { Error::Full { table: "disk" } } else { Error::Unconfirmed { copies: 0 } }));
        }
    }

    /// Runs a round of gossip, as a client can ask for it. Nobody waits for the reply.
    fn run_round(&mut self, now: Now) {
        let line =
            format!(r#"{{"src":"{0}","dest":"{0}","body":{{"type":"gossip_round","msg_id":0}}}}"#, self.parts.name);
        let done = self.parts.node.handle_line(now, line.as_bytes());
        debug_assert!(done.is_ok(), "a member runs a round whenever it is asked to");
        self.transmit(now, None);
    }

    fn handle_written(&mut self, written: Written) -> io::Result<()> {
        let now = self.parts.clock.now();
        self.parts.disk.handle_written(&mut self.parts.node, now, written)
    }

    /// Whether requests are taken. If no further change can wait for the disk, they are not, for a moment.
    fn takes_requests(&mut self) -> bool {
        if !(self.writing.is_some() && self.parts.node.is_backlogged()) {
            self.held_up = None;
            return true;
        }
        self.held_up.get_or_insert_with(Clock::now).elapsed() >= WAIT_FOR_DISK
    }

    fn next_timer(&self) -> Clock {
        let beat = Clock::now() + BEAT;
        let beat = self.copies.next_look().map_or(beat, |next| next.min(beat));
        self.parts.node.poll_timeout().map_or(beat, |wakeup| self.parts.clock.when(wakeup.at).min(beat))
    }

    /// The next message in the form of this node. Replies are always lines.
    fn poll(&mut self, now: Now) -> Option<Transmit> {
        self.out.clear();
        let Self { parts: Parts { node, form, .. }, out, .. } = self;
        // A vector takes everything.
        if *form == Form::Compact && node.next_peer().is_some() {
            let most = node.config().max_message_bytes;
            return node.poll_compact(now, most, out).ok()?.map(Transmit::Gossip);
        }
        node.poll_transmit(now, out).ok()?
    }

    /// Sends all messages that wait. `unknown` takes a reply that is to none of the requests that wait.
    fn transmit(&mut self, now: Now, mut unknown: Option<oneshot::Sender<Option<Vec<u8>>>>) {
        while let Some(message) = self.poll(now) {
            match message {
                Transmit::Reply => self.reply(&mut unknown),
                Transmit::Gossip(to) => self.send(to),
            }
        }
        if let Some(unknown) = unknown {
            let _ = unknown.send(None);
        }
    }

    /// Gives the reply in `out` to whoever waits for it.
    fn reply(&mut self, unknown: &mut Option<oneshot::Sender<Option<Vec<u8>>>>) {
        let known = read_reply(&self.out, &self.head).and_then(|(body, key)| Some((body, self.waiting.remove(&key)?)));
        // Whoever asked may have gone.
        let _ = match (known, unknown.take()) {
            (Some((body, waits)), back) => {
                *unknown = back;
                waits.send(Some(body.to_vec()))
            }
            (None, Some(waits)) => waits.send(Some(self.out.clone())),
            (None, None) => Ok(()),
        };
    }

    /// Forgets requests whose clients have gone, and messages for nodes that have left.
    fn tidy(&mut self) {
        if self.tidied.elapsed() >= BEAT {
            (self.tidied, self.looks) = (Clock::now(), true);
            self.ask_the_rest();
            self.waiting.retain(|_, waits| !waits.is_closed());
            let members = &self.parts.view.borrow().members;
            self.kept.retain(|peer, _| members.contains(peer));
        }
    }
}

/// The body of a reply, and the number of the request in `dest`. `head` is what stands before that number.
fn read_reply<'o>(out: &'o [u8], head: &[u8]) -> Option<(&'o [u8], u64)> {
    let rest = out.strip_prefix(head)?;
    let end = rest.iter().position(|byte| *byte == b'"')?;
    let key = u64::from_str_radix(str::from_utf8(&rest[..end]).ok()?, 16).ok()?;
    let body = rest[end..].strip_prefix(b"\", \"body\": ")?.trim_ascii_end().strip_suffix(b"}")?;
    Some((body, key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_is_known_by_the_number_in_its_dest() {
        let head = b"{\"src\": \"n1\", \"dest\": \"mark.";
        let body = r#"{"type": "echo_ok", "echo": ", \"body\": "}"#;
        let line = |dest: &str| format!("{{\"src\": \"n1\", \"dest\": \"{dest}\", \"body\": {body}}}\n");
        assert_eq!(read_reply(line("mark.1f").as_bytes(), head), Some((body.as_bytes(), 31)));
        for other in [line("c1"), line("mark."), "nothing".into()] {
            assert_eq!(read_reply(other.as_bytes(), head), None);
        }
    }
}
