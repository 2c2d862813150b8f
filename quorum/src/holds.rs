//! Holds back the replies to writes that no Redis primary has executed, until a quorum stores them (rule *Hold*).
//!
//! The member sends the primary an *ask* with its version vector. Once the primary stores that, it has a round
//! confirmed. The whole vector is needed, because a write can depend on another node's change, or change nothing
//! because of it.

use std::time::Duration;

use rumormill_core::storage::Heap;
use rumormill_core::{Instant, Member, ServiceApi as _};

use crate::random::Random;
use crate::time::InstantExt as _;
use crate::wire::{Ask, Rows, frontiers};

const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Replies are dropped after this long, and a node that has heard no primary for this long refuses writes. It covers an
/// ordinary failover.
pub(crate) const HOLD_TIMEOUT: Duration = Duration::from_secs(5);
/// Writers pause while this many replies are held.
const HELD_MAX: usize = 65_536;

/// The ask in flight.
struct Asked<R> {
    ask: Ask,
    replies: Vec<R>,
    started: Instant,
    due: Instant,
}

/// See the [module](self).
pub(crate) struct Holds<R> {
    asked: Option<Asked<R>>,
    /// The replies that the next ask covers.
    next: Vec<R>,
    /// The latest own change that they wait for, if it may not be durable yet.
    staged_seq: Option<u64>,
}

impl<R> Holds<R> {
    pub(crate) fn new() -> Self {
        Self { asked: None, next: Vec::new(), staged_seq: None }
    }

    fn len(&self) -> usize {
        self.next.len() + self.asked.as_ref().map_or(0, |asked| asked.replies.len())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn is_full(&self) -> bool {
        self.len() >= HELD_MAX
    }

    /// Whether an ask would start now.
    pub(crate) fn is_ask_due(&self) -> bool {
        self.asked.is_none() && !self.next.is_empty()
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        if self.is_ask_due() { Some(Instant::ZERO) } else { Some(self.asked.as_ref()?.due) }
    }

    /// Holds a reply until a quorum stores what this node has committed, and its own changes up to `staged_seq`.
    pub(crate) fn push(&mut self, staged_seq: Option<u64>, reply: R) {
        self.staged_seq = self.staged_seq.max(staged_seq);
        self.next.push(reply);
    }

    /// Returns all replies, because the cluster has no voters any more.
    pub(crate) fn release_all(&mut self) -> impl Iterator<Item = R> + use<R> {
        let Self { asked, next, .. } = std::mem::replace(self, Self::new());
        asked.into_iter().flat_map(|asked| asked.replies).chain(next)
    }

    /// Returns the ask to send now, if any. Rule *Cover*: a node that `needs_cover` asks about all that it has, even if
    /// no reply waits.
    pub(crate) fn poll_ask(
        &mut self,
        member: &Member<Heap>,
        needs_cover: bool,
        random: &mut Random,
        now: Instant,
    ) -> Option<Ask> {
        self.asked.take_if(|asked| now.since(asked.started) >= HOLD_TIMEOUT);
        if self.asked.is_none() && (needs_cover || !self.next.is_empty()) {
            let staged_seq = self.staged_seq.take();
            let ask = if needs_cover {
                build_ask(random.id(), member, Rows::All, Some(member.latest_change()))
            } else {
                build_ask(random.id(), member, Rows::Awake, staged_seq)
            };
            self.asked = Some(Asked { ask, replies: std::mem::take(&mut self.next), started: now, due: now });
        }

        let asked = self.asked.as_mut().filter(|asked| asked.due <= now)?;
        asked.due = now.after(RETRY_INTERVAL);
        Some(asked.ask.clone())
    }

    /// Returns the ask with this id and its replies, if that is the one in flight.
    pub(crate) fn confirm(&mut self, id: u64) -> Option<(Ask, Vec<R>)> {
        self.asked.take_if(|asked| asked.ask.id == id).map(|asked| (asked.ask, asked.replies))
    }
}

/// Asks about the committed changes in `rows`, and about this node's staged ones up to `staged_seq`.
fn build_ask(id: u64, member: &Member<Heap>, rows: Rows, staged_seq: Option<u64>) -> Ask {
    let mut frontiers = frontiers(member, rows);

    // A full disk may have rolled changes back.
    if let Some(seq) = staged_seq.map(|seq| seq.min(member.latest_change()))
        && let Some(own) = member.own_row().filter(|own| own.frontier < seq)
    {
        frontiers.retain(|(row, _)| *row != own.hash);
        frontiers.push((own.hash, seq));
    }
    Ask { id, frontiers, is_cover: rows == Rows::All }
}
