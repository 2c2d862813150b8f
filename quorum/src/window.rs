//! Keeps the primary's unconfirmed changes few enough for one message (rule *Window*).

use std::collections::VecDeque;

/// A member merges a message in one step, and its queue of events has twice this capacity. The other half is for the
/// batch that exceeds the window: after an overflow, the member would have to rebuild its index.
const CHANGES_MAX: u64 = 8_192;
/// A window is all that the primary can write per round trip, so it is at least as large as an ordinary message.
const BYTES_MIN: usize = 1 << 20;
/// Every member holds a window in memory as one message, and confirms none of it until the last byte has arrived.
const BYTES_MAX: usize = 4 << 20;

/// A sequence number of this node, and [`Member::written_bytes`](rumormill_core::Member::written_bytes) at that change.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Mark {
    pub(crate) seq: u64,
    pub(crate) bytes: usize,
}

/// See the [module](self). The batch of commands that fills the window may exceed it.
#[derive(Debug, Default)]
pub(crate) struct Window {
    bytes_max: usize,
    /// The latest change that a quorum stores. Its bytes are those of the last mark up to that change.
    confirmed: Mark,
    /// The later marks, oldest first.
    marks: VecDeque<Mark>,
}

impl Window {
    pub(crate) fn new(value_bytes_max: usize) -> Self {
        // The largest value is a share of the memory budget, so the window shrinks with a small budget too.
        Self { bytes_max: (value_bytes_max / 4).clamp(BYTES_MIN, BYTES_MAX), ..Self::default() }
    }

    pub(crate) fn confirmed(&self) -> u64 {
        self.confirmed.seq
    }

    pub(crate) fn record(&mut self, latest: Mark) {
        // Sequence numbers go back when a full disk rolls changes back, and in a new epoch.
        while self.marks.back().is_some_and(|mark| mark.seq >= latest.seq) {
            self.marks.pop_back();
        }

        if latest.seq <= self.confirmed.seq {
            self.confirmed = latest;
        } else {
            // When the queue is full, `latest` replaces the last mark. Without that mark, `confirm` keeps the bytes of
            // an earlier one, so the window counts too many bytes, never too few.
            self.marks.truncate(CHANGES_MAX as usize);
            self.marks.push_back(latest);
        }
    }

    pub(crate) fn confirm(&mut self, seq: u64) {
        self.confirmed.seq = self.confirmed.seq.max(seq);
        while let Some(mark) = self.marks.pop_front_if(|mark| mark.seq <= seq) {
            self.confirmed.bytes = mark.bytes;
        }
    }

    pub(crate) fn bytes(&self, latest: Mark) -> usize {
        // The count of written bytes wraps around, so only the difference has a meaning.
        latest.bytes.wrapping_sub(self.confirmed.bytes)
    }

    pub(crate) fn percent_used(&self, latest: Mark) -> u64 {
        let changes = latest.seq.saturating_sub(self.confirmed.seq);
        let percent_of_changes = 100 * changes / CHANGES_MAX;
        let percent_of_bytes = 100 * self.bytes(latest) as u64 / self.bytes_max.max(1) as u64;
        percent_of_changes.max(percent_of_bytes)
    }
}
