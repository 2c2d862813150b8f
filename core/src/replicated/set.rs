//! The broadcast set: a grow-only set that keeps values in order of arrival.
//!
//! An entry is a bare value, and is never superseded. A value that arrives under several dots is stored once, and all
//! its dots count as applied.
//!
//! Values mostly arrive in dot order, so one dot is stored per run of values and each value takes only eight bytes.
//! This matters because the cost of a set with a million values is dominated by touching new memory.

use super::chain::{Ends, Link, Linked};
use super::seen::SeenSet;
use super::{Applied, At, Bound, Lane, Merged, Refused, Replicated, Waiting};
use crate::causality::{Arg, Causality, Dot, Entry, RowId, Tag};
use crate::id::{Value, json_len, mix};
use crate::storage::{Buf, Limits, Storage, TEXT_BYTES_MAX};

/// Values of one row and one kind (integer or string) that arrived consecutively with consecutive dots. A run ends
/// where the next run starts. The link has the dot of the first value.
#[derive(Clone, Copy, Debug)]
struct Run {
    /// `link.note` is the [`Place`] of the first value in the log.
    link: Link,
}

impl Run {
    fn start(&self) -> Place {
        Place(self.link.note)
    }
}

impl Linked for Run {
    fn link(&self) -> &Link {
        &self.link
    }

    fn link_mut(&mut self) -> &mut Link {
        &mut self.link
    }
}

/// A value's index in the log, with the lowest bit set for strings. The limits keep the log below 2^30 values.
#[derive(Clone, Copy, Debug)]
struct Place(u32);

impl Place {
    fn new(at: usize, is_text: bool) -> Self {
        Self((at as u32) << 1 | u32::from(is_text))
    }

    fn at(self) -> usize {
        (self.0 >> 1) as usize
    }

    fn is_text(self) -> bool {
        self.0 & 1 == 1
    }
}

/// Bits that hold the length of a string.
const LEN_BITS: u32 = TEXT_BYTES_MAX.ilog2() + 1;

/// The dot that would extend the last run.
#[derive(Clone, Copy, Debug)]
struct OpenRun {
    /// `None` if the run cannot be extended.
    row: Option<RowId>,
    seq: u64,
    is_text: bool,
}

/// A set of values that only grows. Dense non-negative integers are looked up in a bitmap, all others in a hash table.
#[derive(Clone)]
pub struct BroadcastSet<S: Storage> {
    /// One word per value: the integer itself, or a string's offset with its length in the lowest [`LEN_BITS`] bits.
    log: S::PerValue<i64>,
    runs: S::PerValue<Run>,
    open: OpenRun,
    text: S::SetText,
    seen: SeenSet<S>,
    /// For each row, its runs in dot order.
    ends: S::PerRow<Ends>,
    fingerprint: u64,
    text_bytes: usize,
}

impl<S: Storage> core::fmt::Debug for BroadcastSet<S> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("BroadcastSet").field("values", &self.len()).finish_non_exhaustive()
    }
}

impl<S: Storage> BroadcastSet<S> {
    /// The number of values.
    #[must_use]
    pub fn len(&self) -> usize {
        self.log.len()
    }

    /// The maximum length of a string in bytes, measured as JSON.
    pub(crate) fn text_bytes(&self) -> usize {
        self.text_bytes
    }

    /// Whether the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.log.is_empty()
    }

    /// How many more values fit.
    #[must_use]
    pub fn room(&self) -> usize {
        self.log.room()
    }

    /// Bytes left for strings.
    #[must_use]
    pub fn text_room(&self) -> usize {
        self.text.room()
    }

    /// Whether the value is in the set.
    #[must_use]
    #[cfg_attr(feature = "fast", inline(always))]
    pub fn contains(&self, value: Value<'_>) -> bool {
        self.seen.contains(value, |place| value_at(&self.log, &self.text, Place(place)))
    }

    /// All values in the order in which they arrived.
    pub fn values(&self) -> impl Iterator<Item = Value<'_>> {
        self.values_from(0)
    }

    /// Like [`BroadcastSet::values`], but skips the first `skipped` values in O(log values).
    pub fn values_from(&self, skipped: usize) -> impl Iterator<Item = Value<'_>> {
        let first = self.runs.partition_point(|run| run.start().at() <= skipped).saturating_sub(1);
        self.runs.iter().enumerate().skip(first).flat_map(move |(slot, run)| {
            let start = run.start();
            let from = start.at().max(skipped);
            let end = start.at() + self.run_len(slot);
            let words = self.log.get(from..end).unwrap_or(&[]);
            words.iter().map(move |word| decode_word(*word, start.is_text(), &self.text))
        })
    }

    /// A hash of the set: equal for equal sets, whatever the order of arrival.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.fingerprint
    }

    fn word(&self, at: usize) -> i64 {
        let word = self.log.get(at).copied();
        debug_assert!(word.is_some(), "a run must not extend past the end of the log");
        word.unwrap_or(0)
    }

    /// The number of values in a run, which is at least one.
    fn run_len(&self, slot: usize) -> usize {
        let end = self.runs.get(slot + 1).map_or(self.log.len(), |next| next.start().at());
        let start = self.runs.get(slot).map_or(end, |run| run.start().at());
        end - start
    }

    /// The first dot of a run.
    fn first_seq(&self, slot: u32) -> u64 {
        self.runs.get(slot as usize).map_or(0, |run| run.link.seq)
    }

    #[cfg_attr(feature = "fast", inline(always))]
    fn insert(&mut self, dot: Dot, value: Value<'_>) -> Result<Merged, Refused> {
        // Only the common case is inlined into the caller.
        if cfg!(feature = "fast") && self.seen.is_dense(value) {
            self.insert_if_unseen(dot, value)
        } else {
            self.insert_out_of_line(dot, value)
        }
    }

    #[cfg_attr(feature = "fast", inline(never))]
    fn insert_out_of_line(&mut self, dot: Dot, value: Value<'_>) -> Result<Merged, Refused> {
        self.insert_if_unseen(dot, value)
    }

    #[inline(always)]
    fn insert_if_unseen(&mut self, dot: Dot, value: Value<'_>) -> Result<Merged, Refused> {
        if self.contains(value) {
            return Ok(Merged::Superseded);
        }
        self.check_space(value, Waiting::default())?;

        let Self { log, text, seen, .. } = self;
        let place = Place::new(log.len(), matches!(value, Value::Text(_)));
        let is_inserted = seen.insert(value, place.0, |other| value_at(log, text, Place(other)));
        if !is_inserted {
            return Err(Refused::Full(Bound::Values(log.limit())));
        }

        let word = match value {
            Value::Int(int) => int,
            Value::Text(string) => {
                let start = text.len() as u64;
                text.extend_all(string.as_bytes());
                (start << LEN_BITS | string.len() as u64).cast_signed()
            }
        };
        self.append(dot, word, place.is_text());

        self.fingerprint = self.fingerprint.wrapping_add(value.hash());
        Ok(Merged::Applied)
    }

    /// Checks that a new value fits in addition to the staged changes.
    #[inline(always)]
    fn check_space(&self, value: Value<'_>, waiting: Waiting) -> Result<(), Refused> {
        if self.log.room() <= waiting.entries {
            return Err(Refused::Full(Bound::Values(self.log.limit())));
        }

        match value {
            Value::Text(text) if json_len(text) > self.text_bytes => Err(Refused::Unreadable),
            Value::Text(text) if text.len() + waiting.bytes > self.text.room() => {
                Err(Refused::Full(Bound::SetText(self.text.limit())))
            }
            Value::Text(_) | Value::Int(_) => Ok(()),
        }
    }

    /// Appends a value to the log, and extends the last run or starts a new one. The log must not be full.
    #[cfg_attr(feature = "fast", inline(always))]
    fn append(&mut self, dot: Dot, word: i64, is_text: bool) {
        let open = &mut self.open;
        let extends_last_run = dot.seq == open.seq && open.row == Some(dot.row) && open.is_text == is_text;
        if extends_last_run {
            open.seq = dot.seq.saturating_add(1);
        } else {
            self.begin_run(dot, is_text);
        }

        // The caller has checked the capacity.
        let _ = self.log.push(word);
    }

    /// Starts a run at the next value of the log.
    ///
    /// A dot inside an existing run is a duplicate with a different value, which no correct node sends. It is stored
    /// under the last dot of that run, so that runs never need splitting and a row's dots stay sorted.
    #[inline(never)]
    fn begin_run(&mut self, dot: Dot, is_text: bool) {
        let slot = self.runs.len() as u32;
        let before = self.ends.get(dot.row.at()).and_then(|ends| ends.floor(&self.runs, dot.seq));
        let seq = before.map_or(dot.seq, |before| dot.seq.max(self.last_seq(before)));
        let start = Place::new(self.log.len(), is_text);

        // The table has capacity for one run per value.
        let _ = self.runs.push(Run { link: Link::new(seq, start.0) });
        let Some(ends) = self.ends.grown_to(dot.row.at(), Ends::empty()) else { return };
        ends.insert_after(&mut self.runs, before, slot);

        // Only the last run of a row can be extended, because later runs may already have the following dots.
        let row = ends.is_tail(slot).then_some(dot.row);
        self.open = OpenRun { row, seq: seq.saturating_add(1), is_text };
    }

    /// Moves the values of `from` behind the dot `last`.
    pub(super) fn move_row(&mut self, from: RowId, last: Dot) {
        /// Marks a run that is about to move.
        const MOVED: u64 = 1 << 63;

        self.open.row = None;
        if !Self::IS_THERE {
            return;
        }

        let Some(ends) = self.ends.get_mut(from.at()) else { return };
        let mut next = ends.head();
        *ends = Ends::empty();

        // Mark all runs first, because relinking one would break the traversal.
        while let Some(slot) = next
            && let Some(run) = self.runs.get_mut(slot as usize)
        {
            run.link.seq |= MOVED;
            next = Ends::next(&self.runs, slot);
        }

        let Some(ends) = self.ends.grown_to(last.row.at(), Ends::empty()) else { return };
        for slot in 0..self.runs.len() {
            if let Some(Run { link }) = self.runs.get_mut(slot)
                && link.seq >= MOVED
            {
                *link = Link::new(last.seq + (link.seq - MOVED), link.note);
                ends.insert(&mut self.runs, slot as u32);
            }
        }
    }

    /// The last dot of a run.
    fn last_seq(&self, slot: u32) -> u64 {
        self.first_seq(slot) + (self.run_len(slot as usize) as u64).saturating_sub(1)
    }
}

fn value_at<'t>(log: &[i64], text: &'t [u8], place: Place) -> Value<'t> {
    let word = log.get(place.at()).copied().unwrap_or(0);
    decode_word(word, place.is_text(), text)
}

fn decode_word(word: i64, is_text: bool, text: &[u8]) -> Value<'_> {
    if !is_text {
        return Value::Int(word);
    }

    let start = (word >> LEN_BITS) as usize;
    let len = (word & ((1 << LEN_BITS) - 1)) as usize;
    let bytes = text.get(start..start + len);
    let text = bytes.and_then(|bytes| core::str::from_utf8(bytes).ok());
    debug_assert!(text.is_some(), "a string's offset and length must refer to valid UTF-8");
    Value::Text(text.unwrap_or(""))
}

impl<S: Storage> Replicated<S> for BroadcastSet<S> {
    const LANE: Lane = Lane::Push;
    const IS_THERE: bool = S::ADJUSTABLE || S::LIMITS.values > 0;

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn unfilled(limits: &Limits) -> Self {
        Self {
            log: S::PerValue::with_limit(limits.values),
            runs: S::PerValue::with_limit(limits.values),
            open: OpenRun { row: None, seq: 0, is_text: false },
            text: S::SetText::with_limit(limits.set_text_bytes),
            seen: SeenSet::uninit(limits),
            ends: S::PerRow::with_limit(limits.rows),
            fingerprint: 0,
            text_bytes: limits.text_bytes,
        }
    }

    fn fill(&mut self, limits: &Limits, key: u64) {
        self.seen.init(limits, key);
    }

    fn owns(tag: Tag) -> bool {
        tag == Tag::BARE
    }

    #[cfg_attr(feature = "fast", inline(always))]
    fn merge(&mut self, _: &mut Causality<S>, dot: Dot, entry: &Entry<'_>) -> Result<Merged, Refused> {
        let [arg] = entry.args() else {
            return Err(Refused::Unreadable);
        };
        let value = arg.as_value().ok_or(Refused::Unreadable)?;
        self.insert(dot, value)
    }

    fn covers(&self, _: &Causality<S>, _: Dot, entry: &Entry<'_>) -> bool {
        let [arg] = entry.args() else { return true };
        arg.as_value().is_none_or(|value| self.contains(value))
    }

    fn check(&self, _: &Causality<S>, _: Dot, entry: &Entry<'_>, waiting: Waiting) -> Result<Merged, Refused> {
        let [arg] = entry.args() else { return Err(Refused::Unreadable) };
        let value = arg.as_value().ok_or(Refused::Unreadable)?;
        if self.contains(value) {
            return Ok(Merged::Superseded);
        }

        self.check_space(value, waiting)?;
        Ok(Merged::Applied)
    }

    fn seek(&self, row: RowId, after: u64) -> Option<At> {
        let ends = self.ends.get(row.at())?;
        let Some(slot) = ends.floor(&self.runs, after) else {
            return ends.head().map(At::slot);
        };

        // The run begins at or before `after`, and may also end before it.
        let step = after.saturating_sub(self.first_seq(slot));
        let last_step = (self.run_len(slot as usize) as u64).saturating_sub(1);
        self.next(At { slot, step: step.min(last_step) as u32 })
    }

    fn next(&self, at: At) -> Option<At> {
        let At { slot, step } = at;
        if (step as usize) + 1 < self.run_len(slot as usize) {
            return Some(At { slot, step: step + 1 });
        }
        Ends::next(&self.runs, slot).map(At::slot)
    }

    fn seq(&self, at: At) -> u64 {
        self.first_seq(at.slot) + u64::from(at.step)
    }

    fn entry<'a>(&'a self, at: At, _: &'a Causality<S>) -> Entry<'a> {
        let run = self.runs.get(at.slot as usize);
        debug_assert!(run.is_some(), "a position from `seek` or `next` must refer to a run");
        let Some(run) = run else { return Entry::NOTHING };

        let start = run.start();
        let word = self.word(start.at() + at.step as usize);
        Entry::bare(decode_word(word, start.is_text(), &self.text).into())
    }

    fn applied<'a>(&self, entry: &Entry<'a>) -> Applied<'a> {
        entry.args().first().and_then(Arg::as_value).map_or(Applied::Other(*entry), Applied::Inserted)
    }

    fn fingerprint(&self) -> u64 {
        mix(self.fingerprint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::Tiny;
    use proptest::prelude::*;
    use std::collections::BTreeMap;
    use std::string::String;
    use std::vec::Vec;

    proptest! {
        #[test]
        fn entries_are_sorted_by_dot_for_any_arrival_order(
            arrivals in prop::collection::vec((0_u32..2, 1_u64..12, 1_u64..6, any::<bool>()), 0..20),
        ) {
            let limits = Tiny::LIMITS;
            let mut causality = Causality::<Tiny>::new(&limits, 0);
            let mut set = BroadcastSet::<Tiny>::new(&limits);
            let mut model = BTreeMap::new();
            let mut arrived = Vec::new();
            for (row, first, count, is_text) in arrivals {
                for seq in first..first + count {
                    let value = 100 * i64::from(row) + seq.cast_signed();
                    let text = std::format!("{value}");
                    let value = if is_text { Value::Text(&text) } else { Value::Int(value) };
                    let dot = Dot { row: RowId(row), seq };
                    let owned = std::format!("{value:?}");
                    // If a dot arrives again with a different value, the first value counts.
                    if set.merge(&mut causality, dot, &Entry::bare(value.into())) == Ok(Merged::Applied) {
                        model.entry((row, seq)).or_insert(owned.clone());
                        arrived.push(owned);
                    }
                }
            }
            for skipped in 0..arrived.len() + 2 {
                let rest: Vec<String> = set.values_from(skipped).map(|value| std::format!("{value:?}")).collect();
                prop_assert_eq!(rest, arrived.get(skipped..).unwrap_or(&[]));
            }
            let values: Vec<String> = set.values().map(|value| std::format!("{value:?}")).collect();
            prop_assert_eq!(values, arrived);
            for (row, after) in (0..2).flat_map(|row| (0..18).map(move |after| (row, after))) {
                let mut found = Vec::new();
                let mut at = set.seek(RowId(row), after);
                while let Some(here) = at {
                    let value = set.entry(here, &causality).args()[0].as_value();
                    found.push((set.seq(here), std::format!("{:?}", value.unwrap())));
                    at = set.next(here);
                }
                prop_assert!(found.iter().all(|(seq, _)| *seq > after));
                prop_assert!(found.is_sorted_by_key(|(seq, _)| *seq));
                found.dedup_by_key(|(seq, _)| *seq);
                let expected = model.range((row, after + 1)..(row + 1, 0));
                let expected: Vec<_> = expected.map(|((_, seq), value)| (*seq, value.clone())).collect();
                prop_assert_eq!(found, expected);
            }
        }
    }
}
