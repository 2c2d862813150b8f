//! The externally visible state of the nodes: which are up, and which may send messages.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::history::Elements;
use crate::settings::{Micros, Settings};
use crate::trace::Death;

use super::holdings::{Carried, Holdings};

/// A process that was suspended for about four seconds drops its queued input. After a suspension shorter than this, it
/// drops nothing.
const MAY_DROP_US: Micros = 3_750_000;
/// A node may send unprompted messages this long after `init`. By then every node of a run is up.
const ALL_UP_US: Micros = 12_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Down,
    Starting,
    Up,
}

#[derive(Clone, Debug)]
struct Member {
    state: State,
    /// The number of its current or most recent process.
    incarnation: usize,
    /// The number of lines delivered to this process.
    lines: u64,
    /// When the first line was delivered.
    first_us: Micros,
    /// Whether an earlier process may have used its disk. If so, the node may send immediately.
    has_used_disk: bool,
    /// Whether its disk will fail on the next batch, after which the process must exit.
    is_disk_failing: bool,
    /// Whether the lab ignores this process's output.
    muted: bool,
    /// The send time of the first request that timed out since the process last replied.
    unanswered_us: Option<Micros>,
    /// The longest list of values that this process has returned.
    listed: Option<Elements>,
    /// When the process was suspended, if it is suspended now.
    paused_us: Option<Micros>,
    /// The contents of the messages queued for a suspended process, which may still drop them.
    waiting: Vec<Arc<Carried>>,
    /// When the process was last suspended or resumed. `None` if it was never suspended.
    stopped_us: Option<Micros>,
}

#[derive(Debug)]
pub(super) struct Cluster {
    members: Vec<Member>,
    up: usize,
    has_disks: bool,
    /// The contents of each message that is about to be delivered.
    arriving: VecDeque<Option<Arc<Carried>>>,
    /// The receiver and contents of the last delivered message. The node may still reject it.
    latest: Option<(usize, Arc<Carried>)>,
    pub(super) holdings: Holdings,
}

impl Cluster {
    pub(super) fn new(settings: &Settings) -> Self {
        let member = Member {
            state: State::Down,
            incarnation: 0,
            lines: 0,
            first_us: 0,
            has_used_disk: false,
            is_disk_failing: false,
            muted: false,
            unanswered_us: None,
            listed: None,
            paused_us: None,
            waiting: Vec::new(),
            stopped_us: None,
        };
        Self {
            members: vec![member; settings.seats()],
            up: 0,
            has_disks: settings.has_disks,
            arriving: VecDeque::new(),
            latest: None,
            holdings: Holdings::new(settings),
        }
    }

    pub(super) fn is_up(&self, node: usize) -> bool {
        self.members[node].state == State::Up
    }

    pub(super) fn is_down(&self, node: usize) -> bool {
        self.members[node].state == State::Down
    }

    /// The number of a node's current process.
    pub(super) fn incarnation(&self, node: usize) -> usize {
        self.members[node].incarnation
    }

    pub(super) fn up_count(&self) -> usize {
        self.up
    }

    /// Records the start of a new process.
    pub(super) fn start(&mut self, node: usize) {
        self.holdings.start(node);

        let member = &mut self.members[node];
        // An earlier process may have written to the disk once it received its first line, `init`.
        member.has_used_disk |= self.has_disks && member.lines > 0;
        member.state = State::Starting;
        member.incarnation += 1;
        member.lines = 0;
        member.muted = false;
        member.unanswered_us = None;
        member.listed = None;
    }

    /// Records that the node has completed initialization.
    pub(super) fn set_up(&mut self, node: usize) {
        if self.members[node].state == State::Starting {
            self.members[node].state = State::Up;
            self.up += 1;
        }
    }

    /// Records that a request sent at `since` timed out.
    pub(super) fn note_timeout(&mut self, node: usize, since: Micros) {
        self.members[node].unanswered_us.get_or_insert(since);
    }

    /// Records that the process replied to a request.
    pub(super) fn note_reply(&mut self, node: usize) {
        self.members[node].unanswered_us = None;
    }

    /// Since when the process has left all requests unanswered. `None` if it is down.
    pub(super) fn silent_since(&self, node: usize) -> Option<Micros> {
        if self.is_down(node) || self.is_muted(node) {
            return None;
        }
        self.members[node].unanswered_us
    }

    /// Ignores all further output of the current process.
    pub(super) fn mute(&mut self, node: usize) {
        self.members[node].muted = true;
    }

    pub(super) fn is_muted(&self, node: usize) -> bool {
        self.members[node].muted
    }

    pub(super) fn pause(&mut self, node: usize, now: Micros) {
        self.members[node].stopped_us = Some(now);
        self.members[node].paused_us = Some(now);
    }

    /// Resumes the node. After a long suspension it may drop its queued messages, so they do not count as received.
    pub(super) fn resume(&mut self, node: usize, now: Micros) {
        let member = &mut self.members[node];
        member.stopped_us = Some(now);
        let since = member.paused_us.take().unwrap_or(now);
        let waiting = std::mem::take(&mut member.waiting);
        self.holdings.note_pause(node, since, now);

        if now - since < MAY_DROP_US {
            for carried in &waiting {
                self.holdings.note_received(node, carried, now);
            }
        }
    }

    /// Whether the node was suspended at any time since `since`, which excuses late replies.
    pub(super) fn was_suspended_since(&self, node: usize, since: Micros) -> bool {
        self.members[node].stopped_us.is_some_and(|at| at >= since)
    }

    /// Whether a node may send to its peers: once it has received a line after `init`, or long enough after `init`. A
    /// node that finds a used disk may send immediately, because all other nodes were up before.
    pub(super) fn may_talk(&self, node: usize, now: Micros) -> bool {
        let Member { lines, first_us, has_used_disk, .. } = self.members[node];
        lines >= 2 || (lines == 1 && (has_used_disk || now >= first_us + ALL_UP_US))
    }

    /// Whether `init` has been delivered to the node's running process.
    pub(super) fn has_received_init(&self, node: usize) -> bool {
        !self.is_down(node) && self.members[node].lines > 0
    }

    /// Queues a message for a running node.
    pub(super) fn deliver(&mut self, to: usize, carried: Option<&Arc<Carried>>, now: Micros) {
        let member = &mut self.members[to];
        member.lines += 1;
        if member.lines == 1 {
            member.first_us = now;
        }

        if let Some(carried) = carried {
            self.holdings.note_writes(to, carried);
        }
        if member.paused_us.is_some() {
            member.waiting.extend(carried.cloned());
            self.arriving.push_back(None);
        } else {
            self.arriving.push_back(carried.cloned());
        }
    }

    /// Records that the next queued message is being delivered.
    pub(super) fn pop_delivery(&mut self, to: usize) {
        self.latest = self.arriving.pop_front().flatten().map(|carried| (to, carried));
    }

    /// Credits the receiver with whatever it did not reject of the last delivered message.
    pub(super) fn settle(&mut self, now: Micros) {
        let Some((to, carried)) = self.latest.take() else { return };
        if !self.is_down(to) {
            self.holdings.note_received(to, &carried, now);
        }
    }

    /// Restricts the last delivered message to the values and frontiers that the node accepted.
    pub(super) fn restrict_delivery(&mut self, values: impl Fn(i64) -> bool, frontier: impl Fn(usize, u64) -> u64) {
        if let Some((_, carried)) = &mut self.latest {
            *carried = Arc::new(carried.only(values, frontier));
        }
    }

    /// Records the values that a node returned. Returns the list, sharing memory with this process's earlier lists, and
    /// the length of the shared prefix.
    pub(super) fn note_listed(&mut self, node: usize, values: Elements) -> (Elements, usize) {
        let member = &mut self.members[node];
        let Some(before) = &member.listed else {
            member.listed = Some(values.clone());
            return (values, 0);
        };

        let values = values.after(before);
        let known = if values.shares_with(before) { before.len().min(values.len()) } else { 0 };
        if known == 0 || values.len() > before.len() {
            member.listed = Some(values.clone());
        }
        (values, known)
    }

    /// Sets whether a node's disk will fail on the next batch.
    pub(super) fn set_disk_failing(&mut self, node: usize, is_failing: bool) {
        self.members[node].is_disk_failing = is_failing;
    }

    /// Whether a node's process is expected to exit because its disk fails.
    pub(super) fn is_disk_failing(&self, node: usize) -> bool {
        self.members[node].is_disk_failing
    }

    /// Records that the process died. See [`Holdings::kill`].
    pub(super) fn kill(&mut self, node: usize, now: Micros) -> Death {
        self.end(node);
        self.holdings.kill(node, now)
    }

    /// Records the exit of a node that was asked to leave at `since`. See [`Holdings::leave`].
    pub(super) fn leave(&mut self, node: usize, since: Micros, now: Micros) -> Death {
        self.end(node);
        self.holdings.leave(node, since, now)
    }

    fn end(&mut self, node: usize) {
        if self.is_up(node) {
            self.up -= 1;
        }

        let member = &mut self.members[node];
        member.state = State::Down;
        member.paused_us = None;
        member.is_disk_failing = false;
        member.waiting.clear();
    }

    /// The disk of a dead node is replaced by an older copy. Changes that no other node stores may be lost.
    pub(super) fn restore_disk(&mut self, node: usize, now: Micros) -> Death {
        self.members[node].has_used_disk = true;
        self.holdings.lose(node, now)
    }

    /// Records the loss of a dead node's disk. See [`Holdings::lose`].
    pub(super) fn lose_disk(&mut self, node: usize, now: Micros) -> Death {
        let member = &mut self.members[node];
        member.lines = 0;
        member.has_used_disk = false;
        self.holdings.lose(node, now)
    }
}
