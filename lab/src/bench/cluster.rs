//! The externally visible state of the nodes: which are up, and which may send messages.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::history::Elements;
use crate::settings::{Micros, Settings};
use crate::trace::Death;

use super::holdings::{Carried, Holdings};

/// A process that was stopped for about four seconds drops what waited for it meanwhile. It drops nothing if it was
/// stopped for less than this.
const MAY_DROP_US: Micros = 3_750_000;
/// A node may speak by itself after this time, counted from `init`. By then every node of a run is up.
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
    /// The number of its present process, or of the last one.
    session: usize,
    /// Lines handed to this process.
    lines: u64,
    /// When the first of these lines was handed over.
    first_us: Micros,
    /// Whether an earlier process may have used its disk. Then the node may speak at once.
    has_used_disk: bool,
    /// Whether its disk fails with the next batch, after which the process has to end.
    is_disk_failing: bool,
    /// Whether the lab has stopped reading what this process prints.
    muted: bool,
    /// When the first of the requests was made that this process has not answered, if it has answered none since.
    unanswered_us: Option<Micros>,
    /// The longest list of values that this process has shown.
    listed: Option<Elements>,
    /// Since when the process is stopped, if it is.
    paused_us: Option<Micros>,
    /// What the messages carry that wait for a stopped process. It is not known yet whether the process will read them.
    waiting: Vec<Arc<Carried>>,
    /// When the process was last stopped or went on. `None` if it was never stopped.
    stopped_us: Option<Micros>,
}

/// All nodes.
#[derive(Debug)]
pub(super) struct Cluster {
    members: Vec<Member>,
    up: usize,
    has_disks: bool,
    /// What the messages carry that are handed over next, one for each of them.
    arriving: VecDeque<Option<Arc<Carried>>>,
    /// The node to which a message was handed over last, and what that carries. The node may still refuse it.
    latest: Option<(usize, Arc<Carried>)>,
    /// What they hold.
    pub(super) holdings: Holdings,
}

impl Cluster {
    pub(super) fn new(settings: &Settings) -> Self {
        let member = Member {
            state: State::Down,
            session: 0,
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

    /// The number of a node's present process.
    pub(super) fn session(&self, node: usize) -> usize {
        self.members[node].session
    }

    pub(super) fn up_count(&self) -> usize {
        self.up
    }

    /// A new process begins.
    pub(super) fn start(&mut self, node: usize) {
        self.holdings.start(node);
        let member = &mut self.members[node];
        // The first line of an earlier process was `init`, which is the first that a disk hears of.
        member.has_used_disk |= self.has_disks && member.lines > 0;
        member.state = State::Starting;
        member.session += 1;
        member.lines = 0;
        member.muted = false;
        member.unanswered_us = None;
        member.listed = None;
    }

    /// The node has been introduced.
    pub(super) fn set_up(&mut self, node: usize) {
        if self.members[node].state == State::Starting {
            self.members[node].state = State::Up;
            self.up += 1;
        }
    }

    /// The present process did not answer a request that was made at `since`.
    pub(super) fn leaves_unanswered(&mut self, node: usize, since: Micros) {
        self.members[node].unanswered_us.get_or_insert(since);
    }

    /// The present process answered something.
    pub(super) fn answers(&mut self, node: usize) {
        self.members[node].unanswered_us = None;
    }

    /// Since when the present process has answered nothing, although it was asked. `None` for a dead one.
    pub(super) fn silent_since(&self, node: usize) -> Option<Micros> {
        self.members[node].unanswered_us.filter(|_| !self.is_down(node) && !self.is_muted(node))
    }

    /// The lab stops reading what the present process prints.
    pub(super) fn mute(&mut self, node: usize) {
        self.members[node].muted = true;
    }

    /// Whether the lab has stopped reading what the present process prints.
    pub(super) fn is_muted(&self, node: usize) -> bool {
        self.members[node].muted
    }

    /// The node is stopped.
    pub(super) fn pause(&mut self, node: usize, now: Micros) {
        self.members[node].stopped_us = Some(now);
        self.members[node].paused_us = Some(now);
    }

    /// The node goes on. If it was stopped for long, it may have dropped what waited, so it does not count as having
    /// it.
    pub(super) fn resume(&mut self, node: usize, now: Micros) {
        let member = &mut self.members[node];
        member.stopped_us = Some(now);
        let since = member.paused_us.take().unwrap_or(now);
        let waiting = std::mem::take(&mut member.waiting);
        self.holdings.stood(node, since, now);
        if now - since < MAY_DROP_US {
            waiting.iter().for_each(|carried| self.holdings.takes(node, carried, now));
        }
    }

    /// Whether the node was stopped at some time since `since`, so that it cannot be blamed for being late.
    pub(super) fn was_stopped_since(&self, node: usize, since: Micros) -> bool {
        self.members[node].stopped_us.is_some_and(|at| at >= since)
    }

    /// Whether a node may speak to its peers. It may after its process was handed a line beyond `init`, or when enough time
    /// has passed since `init`. A node that finds a used disk may speak at once: then all others were up before.
    pub(super) fn may_talk(&self, node: usize, now: Micros) -> bool {
        let Member { lines, first_us, has_used_disk, .. } = self.members[node];
        lines >= 2 || (lines == 1 && (has_used_disk || now >= first_us + ALL_UP_US))
    }

    /// A message arrives at a node. It is false if the node cannot take it: its process is down, or the message is from
    /// a peer and the node has not answered `init` yet.
    pub(super) fn deliver(
        &mut self,
        to: usize,
        from: Option<usize>,
        carried: Option<&Arc<Carried>>,
        now: Micros,
    ) -> bool {
        let member = &mut self.members[to];
        if member.state == State::Down || from.is_some() && member.state == State::Starting {
            return false;
        }
        member.lines += 1;
        if member.lines == 1 {
            member.first_us = now;
        }
        let waits = member.paused_us.is_some();
        if waits && let Some(carried) = carried {
            member.waiting.push(Arc::clone(carried));
        }
        self.arriving.push_back(carried.filter(|_| !waits).map(Arc::clone));
        true
    }

    /// The next of the messages that have arrived is handed over.
    pub(super) fn hand_over(&mut self, to: usize) {
        self.latest = self.arriving.pop_front().flatten().map(|carried| (to, carried));
    }

    /// The node has taken the message that was handed over last, unless it has refused it.
    pub(super) fn settle(&mut self, now: Micros) {
        if let Some((to, carried)) = self.latest.take().filter(|(to, _)| !self.is_down(*to)) {
            self.holdings.takes(to, &carried, now);
        }
    }

    /// Of the message that was handed over last, the node has taken only these values, and changes of these lives.
    pub(super) fn takes_only(&mut self, values: impl Fn(i64) -> bool, frontier: impl Fn(usize, u64) -> u64) {
        let kept = |(to, carried): (usize, Arc<Carried>)| (to, Arc::new(carried.only(values, frontier)));
        self.latest = self.latest.take().map(kept);
    }

    /// A node listed its values. Returns the list, in shared memory with earlier lists of this process, and how many of
    /// its values those had.
    pub(super) fn listed(&mut self, node: usize, values: Elements) -> (Elements, usize) {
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

    /// The disk of a node fails with the next batch, or no longer.
    pub(super) fn set_disk_failing(&mut self, node: usize, is_failing: bool) {
        self.members[node].is_disk_failing = is_failing;
    }

    /// Whether the process of a node has to end by itself, because its disk fails.
    pub(super) fn is_disk_failing(&self, node: usize) -> bool {
        self.members[node].is_disk_failing
    }

    /// The process is gone. See [`Holdings::kill`].
    pub(super) fn kill(&mut self, node: usize, now: Micros) -> Death {
        self.end(node);
        self.holdings.kill(node, now)
    }

    /// The process of a node ends that was asked to leave at `since`. See [`Holdings::leave`].
    pub(super) fn leave(&mut self, node: usize, since: Micros, now: Micros) -> Death {
        self.end(node);
        self.holdings.leave(node, since, now)
    }

    fn end(&mut self, node: usize) {
        self.up -= usize::from(self.is_up(node));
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

    /// The disk of a dead node is lost. See [`Holdings::lose`].
    pub(super) fn lose_disk(&mut self, node: usize, now: Micros) -> Death {
        let member = &mut self.members[node];
        (member.lines, member.has_used_disk) = (0, false);
        self.holdings.lose(node, now)
    }
}
