//! The task that owns the links: whom to dial, whose link to keep, and who is told where others are.
//!
//! Every member has a link to every other one. A process that was started later dials those that were started before, so that two nodes seldom
//! dial each other at once. This module knows no state of the node but who is a member.

mod away;
mod clocks;
mod dial;
mod greet;
mod join;
mod peers;
mod talk;
mod wire;

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, broadcast, mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use crate::runner::book::Book;
use crate::runner::clients::{Joining, Outside};
use crate::runner::counts::{Count, Counts};
use crate::runner::health::wrong_clock;
use crate::runner::identity::Identity;
use crate::runner::node::{Ask, Input, RealTime, View};
use crate::runner::protocol::{About, Hello, Say, encode};
use crate::runner::ready::Readiness;
use crate::runner::transport::{Bytes, Farewell, Link, Lost, Transport};

use away::Away;
use clocks::{Shown, ahead_of_most_s};
use dial::Dial;
use join::Joins;
pub use join::Target;
use peers::Known;
pub use peers::{Peer, Peers};

/// How often the hub looks at what is due.
const BEAT: Duration = Duration::from_millis(250);
/// After so many beats without a packet a peer is asked for an answer, at each beat, until as many more have passed. A beat is missed while this
/// process gets no processor, so a busy machine loses no link. The engine of the links asks less and less often, and takes longer.
const QUIET: u32 = 4;
const ANSWER: u32 = 12;
/// With more links than this for each beat they may be quiet for longer: in a large cluster that is most of what a silent node costs.
const LINKS_EACH_BEAT: usize = 16;
/// How long the older of two processes waits for the younger one to dial. On a busy machine that takes a while, and two links for each pair
/// would be twice the work.
const GRACE: Duration = Duration::from_secs(3);
/// Nodes that are dialled at once. Further ones wait, so that a slow machine finishes what it has begun.
const DIALS_MAX: usize = 8;
/// How often a node asks another one whether its address book is the same; and how often if it does not know where a member is.
const ASK: Duration = Duration::from_secs(5);
const ASK_WHEN_LOST: Duration = Duration::from_millis(200);
/// Events that wait for the hub.
const EVENTS: usize = 256;

/// What a process is known by.
#[derive(Debug)]
pub struct Settings {
    pub name: Arc<str>,
    /// Another secret can be in force later.
    pub identity: watch::Receiver<Identity>,
    /// The most links.
    pub links_max: usize,
    /// The bytes that a text may have here.
    pub text_bytes: usize,
    /// After this time members that nobody reaches are forgotten.
    pub forget_after: Option<Duration>,
}

/// What somebody asks of the hub.
#[derive(Debug)]
pub enum Command {
    /// A node is at this address, as a person says.
    Find(Target),
    Links(oneshot::Sender<Vec<LinkState>>),
    /// Ends all links, when everything that waits was sent.
    Stop(oneshot::Sender<()>),
}

/// How a link stands.
#[derive(Clone, Debug)]
pub struct LinkState {
    pub name: Arc<str>,
    pub address: Option<SocketAddr>,
    pub round_trip_us: Option<u64>,
    pub since: Duration,
    /// How many members the cluster of the peer had when the link came up.
    pub members: Option<usize>,
    /// The version of the peer. Version 0.1.0 does not say.
    pub version: Option<Arc<str>>,
    /// Which secret the peer has shown, counted from 1 in the order of this node.
    pub secret: usize,
}

/// What happens on links.
enum Event<L> {
    /// A link is up, and its peer has said who it is.
    Greeted {
        link: L,
        hello: Hello,
        dialled: bool,
    },
    /// Nobody was reached.
    NotReached {
        name: Arc<str>,
        why: Lost,
    },
    Said {
        name: Arc<str>,
        say: Say,
    },
    Ended {
        name: Arc<str>,
        id: u64,
        why: Lost,
    },
}

/// What a peer has said of itself: when it was started, what its clock showed, how many members its cluster had, and its version.
type Told = (u64, Option<Shown>, Option<usize>, Option<Arc<str>>);

/// A link that is in use.
struct Held<L> {
    id: u64,
    link: Arc<L>,
    born: u64,
    clock: Option<Shown>,
    members: Option<usize>,
    version: Option<Arc<str>>,
    dialled: bool,
    /// Which revision of what this process is like the peer was told, if it wants to know.
    about: Option<u64>,
    since: Instant,
    /// The packets that have come, and for how many beats there was none.
    heard: u64,
    quiet: u32,
    says: mpsc::Sender<Vec<u8>>,
    writer: JoinHandle<()>,
}

/// What the task is made of.
pub struct Parts<T> {
    /// Those who follow the changes are told who is reached.
    pub changes: broadcast::Sender<Arc<str>>,
    pub settings: Arc<Settings>,
    pub transport: Arc<T>,
    pub book: Book,
    pub targets: Vec<Target>,
    pub node: mpsc::Sender<Input>,
    pub asks: mpsc::Sender<Ask>,
    pub view: watch::Receiver<View>,
    pub outside: watch::Sender<Outside>,
    pub counts: Arc<Counts>,
    pub clock: RealTime,
    /// What the program says of itself. It is ready if the node is, too.
    pub about: watch::Receiver<About>,
    pub peers: watch::Sender<Peers>,
}

struct Hub<T: Transport> {
    parts: Parts<T>,
    members: Arc<BTreeSet<Arc<str>>>,
    links: HashMap<Arc<str>, Held<T::Link>>,
    dials: HashMap<Arc<str>, Dial>,
    /// Those who are dialled now have one each.
    places: Arc<Semaphore>,
    joins: Joins,
    events: mpsc::Sender<Event<T::Link>>,
    next_id: u64,
    began: Instant,
    asked: Instant,
    /// Since when it is not known where some member is.
    lost: Option<Instant>,
    saving: Option<JoinHandle<()>>,
    known: Known,
    away: Away,
}

/// Runs until it is asked to stop.
pub async fn run<T: Transport>(mut parts: Parts<T>, mut commands: mpsc::Receiver<Command>) {
    let (events, mut happened) = mpsc::channel(EVENTS);
    tokio::spawn(greet::welcome_all(
        Arc::clone(&parts.transport),
        Arc::clone(&parts.settings),
        events.clone(),
        Arc::clone(&parts.counts),
    ));
    let joins = Joins::new(std::mem::take(&mut parts.targets), &parts.settings.name);
    let (mut view, mut identity) = (parts.view.clone(), parts.settings.identity.clone());
    let mut about = parts.about.clone();
    let away = Away::new(parts.settings.forget_after, parts.clock.wall_us());
    let mut hub = Hub {
        parts,
        members: Arc::default(),
        links: HashMap::new(),
        dials: HashMap::new(),
        places: Arc::new(Semaphore::new(DIALS_MAX)),
        joins,
        events,
        next_id: 0,
        began: Instant::now(),
        asked: Instant::now(),
        lost: None,
        saving: None,
        known: Known::default(),
        away,
    };
    let mut beat = interval(BEAT);
    beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        hub.look_around();
        tokio::select! {
            Some(event) = happened.recv() => {
                hub.handle(event).await;
                while let Ok(event) = happened.try_recv() {
                    hub.handle(event).await;
                }
            }
            Ok(()) = view.changed() => {}
            Ok(()) = about.changed() => {}
            Ok(()) = identity.changed() => hub.change_key(),
            _ = beat.tick() => {
                hub.ask_silent();
                hub.keep_books();
                hub.compare_clocks();
                hub.measure();
                hub.forget();
            }
            command = commands.recv() => match command {
                Some(Command::Find(target)) => hub.joins.find(target),
                Some(Command::Links(reply)) => drop(reply.send(hub.states())),
                Some(Command::Stop(done)) => {
                    hub.stop().await;
                    let _ = done.send(());
                    return;
                }
                None => return hub.stop().await,
            },
        }
    }
}

impl<T: Transport> Hub<T> {
    /// Dials those to whom there should be a link, and asks to join where that is wanted.
    fn look_around(&mut self) {
        let view = self.parts.view.borrow().clone();
        let before = std::mem::replace(&mut self.members, Arc::clone(&view.members));
        if !Arc::ptr_eq(&before, &self.members) {
            self.away.begin(&view.members);
            // Those who are reached, and no members any more, may not know that.
            before.difference(&self.members).for_each(|name| self.say_if_known(name, &Say::Unknown));
        }
        // A node that joins dials the members while it is told of them.
        let listed = self.parts.book.names().filter(|_| self.joins.is_joining(&view));
        let is_missing = |name: &&Arc<str>| ***name != *self.parts.settings.name && !self.links.contains_key(*name);
        let mut wanted: Vec<_> =
            self.members.iter().chain(self.joins.names()).chain(listed).filter(is_missing).cloned().collect();
        // Only a few are dialled at once, and one that has ended holds up the next for a second.
        wanted.sort_by_cached_key(|name| self.away.missed_for(name));
        for name in wanted {
            self.dial(name);
        }
        let links = &self.links;
        if let Some((peer, say)) = self.joins.next(&view, |name| links.contains_key(name)) {
            self.say(&peer, &say);
        }
        let joining = self.joins.state(&view);
        self.parts.outside.send_if_modified(|before| {
            let is_new = before.joining != joining;
            before.joining = joining;
            is_new
        });
        self.tell_about(&view);
    }

    /// Tells others what this process is like, and this process what others are like.
    fn tell_about(&mut self, view: &View) {
        let is_ready = view.readiness == Readiness::Ready
            && !view.is_retired
            && self.parts.outside.borrow().joining == Joining::No;
        let about = self.parts.about.borrow().clone();
        self.known.set_own(About {
            ready: about.ready && is_ready,
            text_bytes: self.parts.settings.text_bytes,
            others_take: self.known.least_texts(),
            ..about
        });
        let (own, revision) = self.known.own();
        for held in self.links.values_mut().filter(|held| held.about.is_some_and(|told| told != revision)) {
            // If too much waits already, it is said with the next look.
            if held.says.try_send(encode(&Say::About(Arc::clone(own)))).is_ok() {
                held.about = Some(revision);
            }
        }
        self.known.look(&self.members, &self.parts.settings.name, &self.parts.peers);
        for news in self.known.news() {
            // Perhaps nobody listens.
            let _ = self.parts.changes.send(news);
        }
    }

    /// Asks peers that are silent, and gives up those that do not answer.
    fn ask_silent(&mut self) {
        let quiet = QUIET.max((self.links.len() / LINKS_EACH_BEAT) as u32);
        let mut question = None;
        for (name, held) in &mut self.links {
            let Some(heard) = held.link.heard() else { continue };
            held.quiet = if held.heard == heard { held.quiet + 1 } else { 0 };
            held.heard = heard;
            if held.quiet >= quiet + ANSWER {
                tracing::info!("{name} does not answer");
                held.link.close(Farewell::Silent);
            } else if held.quiet >= quiet {
                let ask = || Bytes::from(encode(&Say::Ask { hash: self.parts.book.hash(&self.members) }));
                let (link, question) = (Arc::clone(&held.link), question.get_or_insert_with(ask).clone());
                // The peer acknowledges each packet, whatever is in it. If this one is lost, the next beat has another one.
                tokio::spawn(async move { link.send(question).await });
            }
        }
    }

    /// Measures the links, for those who want to know.
    fn measure(&mut self) {
        if !self.parts.peers.is_closed() {
            let links = self.links.iter().map(|(name, held)| (name, held.link.address(), held.link.round_trip_us()));
            self.known.measure(links, &self.parts.peers);
        }
    }

    /// Other secrets are in force. All links are made anew, so that each side proves what it has now.
    fn change_key(&mut self) {
        let (own, count) = {
            let identity = self.parts.settings.identity.borrow();
            (*identity.own(), identity.secrets())
        };
        match self.parts.transport.set_key(&own) {
            Ok(()) => tracing::info!("uses the first secret of its file, and accepts {count}"),
            Err(error) => return tracing::error!("the new secret cannot be used: {error}"),
        }
        self.links.values().for_each(|held| held.link.close(Farewell::NewKey));
    }

    /// Whether this process was started after that of a node.
    fn is_younger_than(&self, name: &str, born: u64) -> bool {
        (self.parts.book.own().born, &*self.parts.settings.name) > (born, name)
    }

    fn hello(&self, to: &str, seen: Option<SocketAddr>) -> Hello {
        let book = &self.parts.book;
        let knows_you = self.members.len() > 1 && self.members.contains(to);
        let knows_others = book.names().any(|name| **name != *to);
        let (clock_us, members) = (Some(self.parts.clock.wall_us()), Some(self.members.len()));
        let version = Some(env!("CARGO_PKG_VERSION").into());
        let about = Some(Arc::clone(self.known.own().0));
        Hello { entry: book.own().clone(), knows_others, knows_you, seen, clock_us, members, version, about }
    }

    async fn handle(&mut self, event: Event<T::Link>) {
        match event {
            Event::Greeted { link, hello, dialled } => self.greeted(link, hello, dialled).await,
            Event::NotReached { name, why } => self.not_reached(&name, &why),
            Event::Said { name, say } => self.said(&name, say),
            Event::Ended { name, id, why } => self.ended(&name, id, &why).await,
        }
    }

    /// A peer has said who it is. Of two links to the same peer the better one stays.
    async fn greeted(&mut self, link: T::Link, hello: Hello, dialled: bool) {
        let (name, born) = (Arc::clone(&hello.entry.name), hello.entry.born);
        if let Some(dial) = self.dials.get_mut(&name) {
            dial.is_under_way &= !dialled;
            if std::mem::take(&mut dial.failures) > 0 {
                self.try_all_again();
            }
        }
        if !link.is_current() {
            link.close(Farewell::NewKey);
            return;
        }
        // Both sides come to the same result: the younger process of the peer, and then the link that the younger of the two has dialled.
        let rank = |born, dialled| (born, dialled == self.is_younger_than(&name, born));
        let before = self.links.get(&name).map(|held| rank(held.born, held.dialled));
        let refusal = match before {
            Some(before) if born < before.0 => Some((Farewell::Replaced, Count::Replaced)),
            Some(before) if rank(born, dialled) < before => Some((Farewell::Duplicate, Count::Duplicate)),
            None if self.links.len() >= self.parts.settings.links_max => Some((Farewell::TooMany, Count::TooManyLinks)),
            _ => None,
        };
        if let Some((why, count)) = refusal {
            self.parts.counts.one(count);
            link.close(why);
            return;
        }
        // After a cut: the same process does not take this node for a member any more.
        if !hello.knows_you && self.members.contains(&name) && self.parts.book.born(&name) == Some(born) {
            self.speak_to(&name);
        }
        if let Some(address) = link.address() {
            self.parts.book.saw(&name, address);
        }
        if let Some(seen) = hello.seen {
            self.parts.book.seen_at(seen);
        }
        self.parts.book.merge(hello.entry);
        self.away.met(&name);
        if hello.knows_you {
            self.joins.known_by(&name);
        }
        let clock = hello.clock_us.map(|wall_us| Shown { wall_us, at: Instant::now() });
        let about = hello.about.is_some().then_some(0);
        self.known.met(&name, link.address(), hello.about);
        self.hold(Arc::clone(&name), (born, clock, hello.members, hello.version), link, dialled).await;
        if let Some(held) = self.links.get_mut(&name) {
            held.about = about;
        }
        let missed = self.away.missed();
        if !missed.is_empty() {
            self.say_if_known(&name, &Say::Missed { members: missed });
        }
        if !hello.knows_others {
            self.send_book(&name);
        }
    }

    /// Takes a link into use, in place of an earlier one.
    async fn hold(&mut self, name: Arc<str>, (born, clock, members, version): Told, link: T::Link, dialled: bool) {
        self.next_id += 1;
        let (id, link) = (self.next_id, Arc::new(link));
        let hello = (!dialled).then(|| encode(&self.hello(&name, link.address())));
        let (queue, says, writer) = wire::write(Arc::clone(&link), hello);
        self.read(&name, id, Arc::clone(&link));
        // The node is gone when the process ends.
        let _ = self.parts.node.send(Input::Up { peer: Arc::clone(&name), id, queue }).await;
        tracing::debug!("a link to {name} is up");
        self.parts.outside.send_if_modified(|outside| std::mem::take(&mut outside.is_replaced));
        let (about, since, heard, quiet) = (None, Instant::now(), 0, 0);
        let held = Held { id, link, born, clock, members, version, dialled, about, since, heard, quiet, says, writer };
        if let Some(before) = self.links.insert(name, held) {
            before.link.close(Farewell::Duplicate);
        }
    }

    async fn ended(&mut self, name: &Arc<str>, id: u64, why: &Lost) {
        // The node is gone when the process ends.
        let _ = self.parts.node.send(Input::Down { peer: Arc::clone(name), id }).await;
        if self.links.get(name).is_none_or(|held| held.id != id) {
            return;
        }
        if let Some(held) = self.links.remove(name) {
            // Another link to a peer that says so is about to come. If it does not, the peer is dialled.
            if *why != Lost::Closed(Farewell::Duplicate) {
                self.known.lost(name);
            }
            if *why == Lost::Closed(Farewell::Stopping) {
                self.away.ended(name);
            }
            held.link.close(Farewell::Stopping);
            let is_younger = self.is_younger_than(name, held.born);
            let next = Instant::now() + if is_younger { BEAT } else { GRACE };
            let dial = self.dials.entry(Arc::clone(name)).or_insert(Dial { next, failures: 0, is_under_way: false });
            (dial.next, dial.failures) = (next, 0);
        }
        match why {
            Lost::Closed(Farewell::Replaced) => tracing::error!("{name} has closed the link: {why}"),
            _ => tracing::info!("the link to {name} has ended: {why}"),
        }
    }

    /// Says so if the clock of this machine is wrong.
    fn compare_clocks(&self) {
        let ahead_s = ahead_of_most_s(self.parts.clock.wall_us(), self.links.values().filter_map(|held| held.clock));
        let before_s = self.parts.outside.borrow().clock_ahead_s;
        if before_s.abs_diff(ahead_s) > 1 {
            self.parts.outside.send_modify(|outside| outside.clock_ahead_s = ahead_s);
        }
        match (before_s, ahead_s) {
            (0, 0) => {}
            (0, _) => tracing::warn!("the clock of this machine is {}", wrong_clock(ahead_s)),
            (_, 0) => tracing::info!("the clock of this machine is that of most members again"),
            _ => {}
        }
    }

    fn states(&self) -> Vec<LinkState> {
        let identity = self.parts.settings.identity.borrow();
        let state = |(name, held): (&Arc<str>, &Held<T::Link>)| LinkState {
            name: Arc::clone(name),
            address: held.link.address(),
            round_trip_us: held.link.round_trip_us(),
            since: held.since.elapsed(),
            members: held.members,
            version: held.version.clone(),
            secret: identity.keys_of(name).iter().position(|key| *key == held.link.key()).map_or(0, |at| at + 1),
        };
        let mut all: Vec<_> = self.links.iter().map(state).collect();
        all.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        all
    }

    /// Sends what waits, and ends all links. The node has ended before, so nothing more comes.
    async fn stop(&mut self) {
        if let Some(saving) = self.saving.take() {
            let _ = timeout(Duration::from_secs(1), saving).await;
        }
        let mut links = Vec::new();
        for (_, Held { link, says, writer, .. }) in self.links.drain() {
            drop(says);
            links.push((link, writer));
        }
        let written = async {
            for (_, writer) in &mut links {
                // It ends when its queues are empty, or with its link.
                let _ = writer.await;
            }
        };
        let _ = timeout(Duration::from_secs(1), written).await;
        // The engine sends what it was given within this time, if the network takes it.
        sleep(Duration::from_millis(50)).await;
        links.iter().for_each(|(link, _)| link.close(Farewell::Stopping));
        let _ = timeout(Duration::from_secs(2), self.parts.transport.close()).await;
    }
}
