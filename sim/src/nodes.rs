//! Node lifecycles in virtual time: running, suspended or crashed, with clocks, disks and timers. This module does not
//! route messages.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use rumormill_core::{Instant, Now, RecoveryError, Rejected, Transmit};

use crate::disk::{Disk, Written};
use crate::machine::Machine;
use crate::{EPOCH_US, Micros, WallClock};

/// The result of delivering a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The node accepted the line. Poll its messages next.
    Taken,
    /// The node rejected the line, with no other effect.
    Refused(Rejected),
    /// The node accepted the line, but cannot recover from its disk.
    NotRecovered(RecoveryError),
    /// The node is suspended, so the line was queued.
    Waits,
    /// The node is down.
    Lost,
}

/// The duration of a suspension, and the input queued during it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Suspension {
    /// The duration.
    pub for_us: Micros,
    /// The queued lines, in order. The caller decides whether to deliver them.
    pub lines: Vec<Vec<u8>>,
}

#[derive(Clone, Debug)]
struct Process<N> {
    node: N,
    /// When the node was suspended.
    paused_us: Option<Micros>,
    /// Lines queued during the suspension.
    inbox: Vec<Vec<u8>>,
    /// The timer deadline; `None` while suspended.
    timer: Option<Micros>,
}

/// A set of nodes that can start, pause and crash.
///
/// After each input ([`Nodes::start`], [`Nodes::handle_line`], [`Nodes::handle_timeout`] or [`Nodes::with`]), call
/// [`Nodes::poll_transmit`] until it returns `None`, which also arms the node's timer. [`Nodes::poll_timeout`] returns
/// the next timer.
#[derive(Clone, Debug)]
pub struct Nodes<N> {
    processes: Vec<Option<Process<N>>>,
    /// Each node's wall clock, if it has one.
    clocks: Vec<Option<WallClock>>,
    /// Each node's disk, if it has one. A disk outlives its node.
    disks: Vec<Option<Disk>>,
    /// The buffer for batches.
    batch: Vec<u8>,
    /// Timer deadlines with their nodes. Stale entries are removed lazily.
    timers: BinaryHeap<Reverse<(Micros, usize)>>,
}

impl<N: Machine> Nodes<N> {
    /// Creates `count` empty seats.
    #[must_use]
    pub fn new(count: usize) -> Self {
        Self {
            processes: (0..count).map(|_| None).collect(),
            clocks: vec![Some(WallClock::new(0)); count],
            disks: vec![None; count],
            batch: Vec::new(),
            timers: BinaryHeap::new(),
        }
    }

    /// Returns the number of seats.
    #[must_use]
    pub fn len(&self) -> usize {
        self.processes.len()
    }

    /// Returns whether there are no seats.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.processes.is_empty()
    }

    /// Returns the running or suspended node in seat `at`.
    #[must_use]
    pub fn get(&self, at: usize) -> Option<&N> {
        self.processes.get(at)?.as_ref().map(|process| &process.node)
    }

    /// Iterates over all running and suspended nodes, with their indices.
    pub fn iter(&self) -> impl Iterator<Item = (usize, &N)> {
        self.processes.iter().enumerate().filter_map(|(at, process)| Some((at, &process.as_ref()?.node)))
    }

    /// Returns whether the node in seat `at` is suspended.
    #[must_use]
    pub fn is_paused(&self, at: usize) -> bool {
        self.processes.get(at).and_then(Option::as_ref).is_some_and(|process| process.paused_us.is_some())
    }

    /// Starts a node, replacing any previous one. It recovers from its disk after `init`.
    pub fn start(&mut self, at: usize, node: N) {
        self.crash(at);
        self.processes[at] = Some(Process { node, paused_us: None, inbox: Vec::new(), timer: None });
    }

    /// Crashes a node and returns it. Its queued input is lost; its disk survives.
    pub fn crash(&mut self, at: usize) -> Option<N> {
        if let Some(disk) = &mut self.disks[at] {
            disk.cut_power();
        }
        self.processes[at].take().map(|process| process.node)
    }

    /// Replaces a seat's disk. Call it only while the seat is empty.
    pub fn set_disk(&mut self, at: usize, disk: Option<Disk>) {
        self.disks[at] = disk;
    }

    /// Returns a seat's disk, if it has one.
    #[must_use]
    pub fn disk(&self, at: usize) -> Option<&Disk> {
        self.disks.get(at)?.as_ref()
    }

    /// Returns a seat's disk for modification. Call [`Nodes::handle_timeout`] afterwards.
    pub fn disk_mut(&mut self, at: usize) -> Option<&mut Disk> {
        self.disks.get_mut(at)?.as_mut()
    }

    /// Suspends a node. Its timer is rearmed when it resumes.
    pub fn pause(&mut self, now: Micros, at: usize) {
        if let Some(process) = &mut self.processes[at] {
            process.paused_us.get_or_insert(now);
            process.timer = None;
        }
    }

    /// Resumes a node. Deliver any of the returned lines, then call [`Nodes::handle_timeout`].
    pub fn resume(&mut self, now: Micros, at: usize) -> Suspension {
        let Some(process) = &mut self.processes[at] else { return Suspension::default() };
        let Some(since) = process.paused_us.take() else { return Suspension::default() };
        Suspension { for_us: now - since, lines: std::mem::take(&mut process.inbox) }
    }

    /// Returns a node's wall clock, if it has one, for injecting clock faults.
    pub fn wall_clock(&mut self, at: usize) -> Option<&mut WallClock> {
        self.clocks[at].as_mut()
    }

    /// Sets a node's wall clock offset from [`EPOCH_US`] plus the virtual time, or removes its wall clock with `None`.
    pub fn set_clock(&mut self, at: usize, ahead_us: Option<i64>) {
        self.clocks[at] = ahead_us.map(WallClock::new);
    }

    /// Returns the time as seen by a node.
    #[must_use]
    pub fn clock(&self, now: Micros, at: usize) -> Now {
        let wall_us = self.clocks[at].map(|clock| (EPOCH_US + now).saturating_add_signed(clock.ahead_us(now)));
        Now { at: Instant::from_micros(now), wall_us }
    }

    /// Delivers a line, without its newline, to a node.
    pub fn handle_line(&mut self, now: Micros, at: usize, line: &[u8]) -> Fate {
        let clock = self.clock(now, at);
        match &mut self.processes[at] {
            None => Fate::Lost,
            Some(process) if process.paused_us.is_some() => {
                process.inbox.push(line.to_vec());
                Fate::Waits
            }
            Some(process) => match process.node.handle_line(clock, line) {
                Ok(()) => self.recover(now, at).map_or_else(Fate::NotRecovered, |()| Fate::Taken),
                Err(why) => Fate::Refused(why),
            },
        }
    }

    /// Recovers a node from its disk, if it has one and is waiting for recovery. [`Nodes::handle_line`] does this
    /// automatically.
    ///
    /// # Errors
    /// The node cannot recover from the disk's contents.
    pub fn recover(&mut self, now: Micros, at: usize) -> Result<(), RecoveryError> {
        let clock = self.clock(now, at);
        match (&mut self.processes[at], &self.disks[at]) {
            (Some(process), Some(disk)) => process.node.recover(clock, &mut disk.batches()),
            (None, _) | (_, None) => Ok(()),
        }
    }

    /// Reports a completed disk write to a node or, if there is none, runs its due timers. Does nothing while the node
    /// is suspended. If the disk failed, the node crashes and is returned.
    pub fn handle_timeout(&mut self, now: Micros, at: usize) -> Option<N> {
        let clock = self.clock(now, at);
        let process = self.processes[at].as_mut().filter(|process| process.paused_us.is_none())?;
        match self.disks[at].as_mut().and_then(|disk| disk.poll(now)) {
            None => process.node.handle_timeout(clock),
            Some((number, Written::Durable)) => process.node.handle_persisted(clock, number),
            Some((number, Written::NoRoom)) => process.node.handle_disk_full(clock, number),
            Some((_, Written::Failed)) => return self.crash(at),
        }
        None
    }

    /// Calls `change` on a node, or returns `None` if the seat is empty. A suspended node can be changed too, but sends
    /// nothing until it resumes.
    pub fn with<R>(&mut self, now: Micros, at: usize, change: impl FnOnce(&mut N, Now) -> R) -> Option<R> {
        let clock = self.clock(now, at);
        let process = self.processes[at].as_mut()?;
        Some(change(&mut process.node, clock))
    }

    /// Replaces the contents of `line` with the next pending message, including its newline. If there is none, starts
    /// any due disk write and arms the node's timer.
    pub fn poll_transmit(&mut self, now: Micros, at: usize, line: &mut Vec<u8>) -> Option<Transmit> {
        line.clear();
        let clock = self.clock(now, at);
        let process = self.running(at)?;
        let sent = process.node.poll_transmit(clock, line);
        if sent.is_none() {
            self.end_input(now, at);
        }
        sent
    }

    /// Starts any due disk write and arms the node's timer.
    pub(crate) fn end_input(&mut self, now: Micros, at: usize) {
        if self.running(at).is_some() {
            self.persist(now, at);
            self.set_timer(now, at);
        }
    }

    /// Hands the next batch to the disk, if the disk is idle and a batch is due.
    fn persist(&mut self, now: Micros, at: usize) {
        let clock = self.clock(now, at);
        let Some(disk) = self.disks[at].as_mut().filter(|disk| !disk.is_busy()) else { return };
        let Some(process) = &mut self.processes[at] else { return };

        self.batch.clear();
        if let Some(batch) = process.node.poll_persist(clock, &mut self.batch) {
            disk.write(now, batch, &self.batch);
        }
    }

    /// Returns the earliest timer deadline and its node.
    pub fn poll_timeout(&mut self) -> Option<(Micros, usize)> {
        while let Some(Reverse((due, at))) = self.timers.peek().copied() {
            if self.processes[at].as_ref().is_some_and(|process| process.timer == Some(due)) {
                return Some((due, at));
            }
            self.timers.pop();
        }
        None
    }

    fn running(&mut self, at: usize) -> Option<&mut Process<N>> {
        self.processes[at].as_mut().filter(|process| process.paused_us.is_none())
    }

    fn set_timer(&mut self, now: Micros, at: usize) {
        let written = self.disks[at].as_ref().and_then(Disk::poll_timeout);
        let Some(process) = self.running(at) else { return };
        let due = process.node.poll_timeout().map(Instant::as_micros);

        // Schedule strictly in the future, or time would never advance.
        let timer = [due, written].into_iter().flatten().min().map(|due| due.max(now + 1));
        if timer != process.timer {
            process.timer = timer;
            if let Some(due) = timer {
                self.timers.push(Reverse((due, at)));
            }
        }
    }
}
