//! A cluster: nodes, their network, and the event loop that advances time.

use std::sync::Arc;

use rumormill_core::id::{hash_bytes, mix2};
use rumormill_core::{Now, Rejected, Transmit};

use crate::Micros;
use crate::channel::Channel;
use crate::cuts::Cuts;
use crate::disk::Disk;
use crate::machine::Machine;
use crate::network::{Counts, Links, Network, Traffic};
use crate::nodes::{Fate, Nodes};
use crate::seat::{Roster, Seat};

/// The polling interval of [`Cluster::converge`] and [`Cluster::fall_silent`], in milliseconds.
const POLL_INTERVAL_MS: u64 = 10;
/// The steps per node after which an exchange that takes no time counts as endless.
const MAX_STEPS_PER_INSTANT: u64 = 100_000;

/// What happens next. At equal times, the variants take precedence in this order.
enum Event {
    Arrival,
    Timer { at: usize },
    ChannelTurn,
}

/// A log entry for a message between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sent {
    /// The time of sending.
    pub at_us: Micros,
    /// The sender's index.
    pub from: usize,
    /// The receiver's index.
    pub to: usize,
    /// The length, including the newline.
    pub bytes: usize,
}

/// Nodes and their network in virtual time. Each node occupies a *seat*, with an index from 0 and an id: `n0`, `n1`, …,
/// or those passed to [`Cluster::vacant`].
///
/// Time advances only in [`Cluster::step`] and the methods that call it. Client requests take no time, and their
/// replies are returned to the caller. The same seed and calls reproduce a run bit for bit.
///
/// # Panics
/// Methods panic if a node index is out of range, or if they need a running node and the seat is empty. An oversized
/// message, or one that its receiver rejects, is a bug in the node and also panics.
#[derive(Debug)]
pub struct Cluster<N> {
    roster: Roster,
    nodes: Nodes<N>,
    /// Each message travels with the seat that it is addressed to.
    network: Network<(usize, Arc<[u8]>)>,
    channel: Channel,
    overhears: bool,
    /// The number of starts in each seat.
    incarnations: Vec<u64>,
    seed: u64,
    now_us: Micros,
    last_sent_us: Micros,
    longest: usize,
    fingerprint: u64,
    log: Option<Vec<Sent>>,
    line: Vec<u8>,
    members_change: bool,
}

impl<N: Machine> Cluster<N> {
    /// Creates a cluster of `count` nodes, calling `make` for each seat.
    #[must_use]
    pub fn new(count: usize, links: Links, seed: u64, mut make: impl FnMut(Seat<'_>) -> N) -> Self {
        let mut cluster = Self::vacant((0..count).map(|at| format!("n{at}")), links, seed);
        for at in 0..count {
            cluster.start(at, &mut make);
        }
        cluster
    }

    /// Creates a cluster with these ids and no running nodes.
    #[must_use]
    pub fn vacant(ids: impl IntoIterator<Item = impl Into<String>>, links: Links, seed: u64) -> Self {
        let roster = Roster::new(ids.into_iter().map(Into::into).collect());
        let count = roster.ids().len();
        Self {
            roster,
            nodes: Nodes::new(count),
            network: Network::new(count, links, seed),
            channel: Channel::default(),
            overhears: false,
            incarnations: vec![0; count],
            seed,
            now_us: 0,
            last_sent_us: 0,
            longest: 0,
            fingerprint: 0,
            log: None,
            line: Vec::new(),
            members_change: false,
        }
    }

    // Nodes.

    /// Allows membership changes: rejecting a message from an unknown member no longer panics.
    pub fn let_members_change(&mut self) {
        self.members_change = true;
    }

    /// Starts a node in seat `at`. Any previous node there is dropped, with its memory and queued input.
    pub fn start(&mut self, at: usize, make: impl FnOnce(Seat<'_>) -> N) {
        let Ok(()) = self.try_start::<!>(at, |seat| Ok(make(seat)));
    }

    /// Like [`Cluster::start`], with a fallible constructor.
    ///
    /// # Errors
    /// The error from `make`. Any previous node keeps running.
    pub fn try_start<E>(&mut self, at: usize, make: impl FnOnce(Seat<'_>) -> Result<N, E>) -> Result<(), E> {
        let node = make(Seat {
            at,
            id: &self.roster.ids()[at],
            life: self.incarnations[at] + 1,
            seed: self.seed ^ at as u64,
            now: self.nodes.clock(self.now_us, at),
            roster: &self.roster,
        })?;

        self.incarnations[at] += 1;
        self.nodes.start(at, node);
        if let Err(why) = self.nodes.recover(self.now_us, at) {
            panic!("{} cannot recover from its disk: {why}", self.roster.ids()[at]);
        }
        self.drain(at);
        Ok(())
    }

    /// Crashes a node. Its memory and messages sent to it are lost; its disk survives.
    pub fn crash(&mut self, at: usize) {
        self.nodes.crash(at);
    }

    /// Crashes the node in seat `at`, if any, and replaces its disk. The next node there recovers from the disk if it
    /// is created with [`Seat::node`].
    pub fn set_disk(&mut self, at: usize, disk: Disk) {
        self.nodes.crash(at);
        self.nodes.set_disk(at, Some(disk));
    }

    /// Modifies a node's disk. If the disk fails, the node crashes.
    pub fn with_disk(&mut self, at: usize, change: impl FnOnce(&mut Disk)) {
        if let Some(disk) = self.nodes.disk_mut(at) {
            change(disk);
        }
        self.time_out(at);
    }

    /// Suspends a node: its timers stop, and incoming messages are queued.
    pub fn pause(&mut self, at: usize) {
        self.nodes.pause(self.now_us, at);
    }

    /// Resumes a suspended node and delivers its queued messages.
    pub fn resume(&mut self, at: usize) {
        for line in self.nodes.resume(self.now_us, at).lines {
            self.deliver_from_peer(at, &line);
        }
        self.time_out(at);
    }

    /// Sets a node's wall clock offset, or removes its wall clock with `None`.
    pub fn set_clock(&mut self, at: usize, ahead_us: Option<i64>) {
        self.nodes.set_clock(at, ahead_us);
    }

    /// Returns the number of seats, including empty ones.
    #[must_use]
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Returns whether the cluster has no seats.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Returns the node ids, by index.
    #[must_use]
    pub fn ids(&self) -> &[String] {
        self.roster.ids()
    }

    /// Returns the node in seat `at`.
    #[must_use]
    pub fn node(&self, at: usize) -> &N {
        self.nodes.get(at).unwrap_or_else(|| panic!("no node is running in seat {at}"))
    }

    /// Iterates over all running and suspended nodes, in index order.
    pub fn nodes(&self) -> impl Iterator<Item = &N> {
        self.nodes.iter().map(|(_, node)| node)
    }

    /// Calls `change` on a node, for example to make a local write, and sends the resulting messages.
    pub fn with<R>(&mut self, at: usize, change: impl FnOnce(&mut N, Now) -> R) -> R {
        let done =
            self.nodes.with(self.now_us, at, change).unwrap_or_else(|| panic!("no node is running in seat {at}"));
        self.drain(at);
        done
    }

    /// Delivers a client request or a forged message to a node, and returns any reply without its newline. If the node
    /// is suspended, the line is queued and its reply is lost.
    ///
    /// # Errors
    /// The node rejected the line.
    pub fn deliver(&mut self, at: usize, line: &[u8]) -> Result<Option<String>, Rejected> {
        match self.nodes.handle_line(self.now_us, at, line.trim_ascii_end()) {
            Fate::Refused(why) => Err(why),
            Fate::Taken => Ok(self.take_turn(at)),
            Fate::NotRecovered(why) => panic!("{} cannot recover from its disk: {why}", self.roster.ids()[at]),
            Fate::Waits | Fate::Lost => Ok(None),
        }
    }

    // The network.

    /// Returns the link properties for modification.
    pub fn links_mut(&mut self) -> &mut Links {
        self.network.links_mut()
    }

    /// See [`Network::set_extra_delay`].
    pub fn set_extra_delay(&mut self, from: usize, to: usize, delay_us: Micros) {
        self.network.set_extra_delay(from, to, delay_us);
    }

    /// Also delivers each message to all other nodes whose link from the sender is not blocked, as a radio does. Each
    /// copy is lost and delayed independently, counts as delivered but not as sent, and goes to
    /// [`Machine::overhear_line`]. A [`Member`](rumormill_core::Member) overhears only compact messages.
    pub fn let_nodes_overhear(&mut self) {
        self.overhears = true;
    }

    /// Makes all nodes share one channel, which a message of n bytes occupies for `airtime_us(n)` before its delay
    /// starts. The nodes take turns, and are polled for gossip only while the channel is free.
    pub fn set_airtime(&mut self, airtime_us: fn(usize) -> Micros) {
        self.channel.airtime_us = Some(airtime_us);
    }

    /// Returns the blocked links for modification.
    pub fn cuts_mut(&mut self) -> &mut Cuts {
        self.network.cuts_mut()
    }

    /// Partitions `side` from all other nodes until [`Cluster::heal`]. Existing partitions remain.
    pub fn partition(&mut self, side: &[usize]) {
        for (inside, outside) in links_leaving(side, self.len()) {
            self.cuts_mut().add(inside, outside);
            self.cuts_mut().add(outside, inside);
        }
    }

    /// Blocks messages from `side` to all other nodes, but not the reverse. Existing partitions remain.
    pub fn mute(&mut self, side: &[usize]) {
        for (inside, outside) in links_leaving(side, self.len()) {
            self.cuts_mut().add(inside, outside);
        }
    }

    /// Removes all partitions.
    pub fn heal(&mut self) {
        self.network.cuts_mut().clear();
    }

    // Time.

    /// Returns the virtual time, in microseconds since the start.
    #[must_use]
    pub fn now_us(&self) -> Micros {
        self.now_us
    }

    /// Runs the next message delivery or timer, unless it is later than `until_us`, and returns the affected node. At
    /// equal times, messages precede timers.
    pub fn step(&mut self, until_us: Micros) -> Option<usize> {
        loop {
            let (due_us, event) = self.next_event()?;
            if due_us > until_us {
                return None;
            }
            self.now_us = self.now_us.max(due_us);

            match event {
                Event::Arrival => {
                    // A partition may drop the due message.
                    let Some(arrived) = self.network.poll(self.now_us) else { continue };
                    let (addressee, line) = arrived.payload;
                    if addressee == arrived.to {
                        self.deliver_from_peer(addressee, &line);
                    } else if !self.nodes.is_paused(arrived.to) {
                        self.nodes.with(self.now_us, arrived.to, |node, now| node.overhear_line(now, addressee, &line));
                        self.drain(arrived.to);
                    }
                    return Some(arrived.to);
                }
                Event::Timer { at } => {
                    self.time_out(at);
                    return Some(at);
                }
                Event::ChannelTurn => {
                    let at = self.channel.take_turn()?;
                    self.take_turn(at);
                    return Some(at);
                }
            }
        }
    }

    fn next_event(&mut self) -> Option<(Micros, Event)> {
        let mut next = self.network.poll_timeout().map(|due_us| (due_us, Event::Arrival));
        let mut consider = |due_us, event| {
            if next.as_ref().is_none_or(|(earliest_us, _)| due_us < *earliest_us) {
                next = Some((due_us, event));
            }
        };

        if let Some((due_us, at)) = self.nodes.poll_timeout() {
            consider(due_us, Event::Timer { at });
        }
        if let Some(due_us) = self.channel.next_turn_us() {
            consider(due_us, Event::ChannelTurn);
        }
        next
    }

    /// Runs all events up to `until_us`, and advances the clock to that time.
    ///
    /// # Panics
    /// The nodes answer each other endlessly over links without delay, so that the time cannot advance.
    pub fn run_until(&mut self, until_us: Micros) {
        let mut instant_us = None;
        let mut steps_left = 0;
        while self.step(until_us).is_some() {
            if instant_us != Some(self.now_us) {
                instant_us = Some(self.now_us);
                // All earlier messages may arrive now, and every node may overhear them.
                steps_left = (MAX_STEPS_PER_INSTANT + self.counts().sent) * self.len() as u64;
            }
            assert!(steps_left > 0, "an endless exchange at {} µs: {}", self.now_us, self.summary());
            steps_left -= 1;
        }

        self.now_us = self.now_us.max(until_us);
    }

    /// Runs for `ms` milliseconds.
    pub fn run_for_ms(&mut self, ms: u64) {
        self.run_until(self.now_us + ms * 1_000);
    }

    /// Runs until all nodes have the same state. Returns the elapsed milliseconds, rounded up to 10.
    ///
    /// # Panics
    /// The nodes do not converge within `within_ms`.
    pub fn converge(&mut self, within_ms: u64) -> u64 {
        self.run_while(within_ms, "converged", |cluster| !cluster.is_converged())
    }

    /// Runs until no message is in flight and no timer is armed. Returns the milliseconds from the call to the last
    /// message.
    ///
    /// # Panics
    /// The cluster is still active after `within_ms`.
    pub fn fall_silent(&mut self, within_ms: u64) -> u64 {
        let start_us = self.now_us;
        self.run_while(within_ms, "silent", |cluster| !cluster.is_silent());
        self.last_sent_us.saturating_sub(start_us) / 1_000
    }

    fn run_while(&mut self, within_ms: u64, what: &str, keep_running: impl Fn(&mut Self) -> bool) -> u64 {
        let start_us = self.now_us;
        while keep_running(self) {
            let passed_ms = (self.now_us - start_us) / 1_000;
            assert!(passed_ms < within_ms, "not {what} after {passed_ms} ms: {}", self.summary());
            self.run_for_ms(POLL_INTERVAL_MS);
        }
        (self.now_us - start_us) / 1_000
    }

    // Observations.

    /// Returns whether all nodes have the same digest.
    #[must_use]
    pub fn is_converged(&self) -> bool {
        let mut digests = self.nodes().map(Machine::digest);
        digests.next().is_none_or(|first| digests.all(|digest| digest == first))
    }

    /// Returns whether no message is in flight, no timer is armed and no node is suspended.
    #[must_use]
    pub fn is_silent(&mut self) -> bool {
        let any_paused = (0..self.len()).any(|at| self.nodes.is_paused(at));
        !any_paused && !self.is_under_way() && self.nodes.poll_timeout().is_none()
    }

    /// Returns whether any message is in flight.
    #[must_use]
    pub fn is_under_way(&self) -> bool {
        self.next_arrival_us().or(self.channel.next_turn_us()).is_some()
    }

    /// Returns the arrival time of the next message.
    #[must_use]
    pub fn next_arrival_us(&self) -> Option<Micros> {
        self.network.poll_timeout()
    }

    /// Returns the network's counters.
    #[must_use]
    pub fn counts(&self) -> &Counts {
        self.network.counts()
    }

    /// Returns each node's traffic counters.
    #[must_use]
    pub fn traffic(&self) -> &[Traffic] {
        self.network.traffic()
    }

    /// Returns the time at which the last message was sent.
    #[must_use]
    pub fn last_sent_us(&self) -> Micros {
        self.last_sent_us
    }

    /// Returns the length of the longest message since the previous call, including the newline.
    pub fn take_longest(&mut self) -> usize {
        std::mem::take(&mut self.longest)
    }

    /// Returns a hash of all messages sent, in order. Identical runs have equal hashes.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// Starts recording sent messages.
    pub fn keep_log(&mut self) {
        self.log.get_or_insert_default();
    }

    /// Returns the messages recorded since [`Cluster::keep_log`].
    #[must_use]
    pub fn log(&self) -> &[Sent] {
        self.log.as_deref().unwrap_or_default()
    }

    /// Summarizes each node's state, for test failure messages.
    #[must_use]
    pub fn summary(&self) -> String {
        let node = |(at, node): (usize, &N)| format!("{}: {}", self.roster.ids()[at], node.summary());
        let nodes: Vec<String> = self.nodes.iter().map(node).collect();
        format!("at {} ms\n{}", self.now_us / 1_000, nodes.join("\n"))
    }

    // Inputs and outputs of a node.

    /// Delivers a peer's message to a node, dropping any reply.
    fn deliver_from_peer(&mut self, at: usize, line: &[u8]) {
        match self.nodes.handle_line(self.now_us, at, line) {
            Fate::Taken => self.drain(at),
            Fate::Waits => {}
            Fate::Lost => self.network.count_to_dead(),
            Fate::NotRecovered(why) => panic!("{} cannot recover from its disk: {why}", self.roster.ids()[at]),
            // With membership changes, the receiver may not know the sender yet.
            Fate::Refused(Rejected::Stranger) if self.members_change => self.drain(at),
            // Members that are converted one by one have different protocols meanwhile.
            Fate::Refused(Rejected::OtherProtocol) => self.drain(at),
            Fate::Refused(why) => {
                panic!("{} refused ({why:?}): {}", self.roster.ids()[at], String::from_utf8_lossy(line))
            }
        }
    }

    fn time_out(&mut self, at: usize) {
        self.nodes.handle_timeout(self.now_us, at);
        self.drain(at);
    }

    /// Sends a node's pending messages as soon as the channel allows.
    fn drain(&mut self, at: usize) {
        let is_free = self.request_channel(at);
        if is_free {
            self.take_turn(at);
        }
    }

    /// Returns whether the channel is free. Otherwise the node waits for its turn, with its timer running.
    fn request_channel(&mut self, at: usize) -> bool {
        let is_free = self.channel.request(self.now_us, at);
        if !is_free {
            self.nodes.end_input(self.now_us, at);
        }
        is_free
    }

    /// Sends a node's next message, and further ones while the channel is free. Returns its reply, if any.
    fn take_turn(&mut self, at: usize) -> Option<String> {
        let mut reply = None;
        let mut line = std::mem::take(&mut self.line);
        while let Some(sent) = self.nodes.poll_transmit(self.now_us, at, &mut line) {
            match sent {
                Transmit::Reply => reply = Some(String::from_utf8_lossy(&line).trim_end().to_owned()),
                Transmit::Gossip(peer) => {
                    let name = self.nodes.get(at).and_then(|node| node.peer(peer, self.roster.ids().len()));
                    let to = match name {
                        Some(name) => self.roster.of_name(name),
                        None => Some(self.roster.of_rank(peer.at())),
                    };
                    match to {
                        Some(to) => self.send(at, to, &line),
                        // The destination is an invented member.
                        None => assert!(self.members_change, "{name:?} has no seat"),
                    }
                }
            }

            let is_free = self.request_channel(at);
            if !is_free {
                break;
            }
        }
        self.line = line;
        reply
    }

    fn send(&mut self, from: usize, to: usize, line: &[u8]) {
        let bytes = line.len();
        let limit = self.node(from).max_message_bytes();
        assert!(bytes <= limit, "{bytes} bytes, {limit} are allowed: {}", String::from_utf8_lossy(line));

        self.longest = self.longest.max(bytes);
        self.last_sent_us = self.now_us;
        self.fingerprint = mix2(self.fingerprint ^ from as u64, hash_bytes(line));
        if let Some(log) = &mut self.log {
            log.push(Sent { at_us: self.now_us, from, to, bytes });
        }

        let sent_us = self.channel.transmit(self.now_us, bytes);
        let payload = (to, Arc::from(line.trim_ascii_end()));
        if self.overhears {
            for listener in (0..self.len()).filter(|at| *at != from && *at != to) {
                if !self.network.cuts().is_cut(from, listener) {
                    self.network.carry(sent_us, from, listener, bytes, payload.clone());
                }
            }
        }
        self.network.send(sent_us, from, to, bytes, payload);
    }
}

/// Pairs each node of `side` with each of the other nodes.
fn links_leaving(side: &[usize], nodes: usize) -> impl Iterator<Item = (usize, usize)> {
    let others = (0..nodes).filter(|at| !side.contains(at));
    others.flat_map(|outside| side.iter().map(move |inside| (*inside, outside)))
}

#[cfg(test)]
mod tests;
