//! Checks that a copy is a state that the source had.
//!
//! A scan is not a snapshot, so the source is read twice. If each key is the same both times, the source had all of
//! them at the moment between the readings. This misses only keys that were changed and then changed back.

use std::cmp::Ordering;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::io;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::line::{Key, Kind};
use crate::ctl::sorter::{Item, Sorter};

/// How far the source's clock may drift from ours between the readings.
const DRIFT_MS: u64 = 1_000;

/// Adds entries to a hash that does not depend on their order, which changes when the source resizes a table.
pub(super) fn checksum(earlier: u64, kind: Kind, strings: &[Vec<u8>]) -> u64 {
    let hash = |entry| BuildHasherDefault::<DefaultHasher>::new().hash_one((kind, entry));
    strings.chunks(kind.columns().len()).map(hash).fold(earlier, u64::wrapping_add)
}

/// The deadline of a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deadline {
    pub(super) earliest: Instant,
    /// The time in which the source has answered the request for the TTL.
    pub(super) uncertainty: Duration,
}

/// What a reading has seen of a key.
#[derive(Deserialize, Serialize)]
struct Fingerprint {
    /// `None` for a hash whose fields have TTLs. It changes and vanishes without a writer.
    checksum: Option<u64>,
    /// Bounds of the deadline, in milliseconds since [`Fingerprints::origin`].
    deadline_ms: Option<[u64; 2]>,
}

impl Fingerprint {
    fn of(item: &Item) -> io::Result<Self> {
        Ok(serde_json::from_slice(&item.value)?)
    }

    fn matches(&self, other: &Self) -> bool {
        let has_same_deadline = match (self.deadline_ms, other.deadline_ms) {
            (Some([earliest, latest]), Some([other_earliest, other_latest])) => {
                earliest.max(other_earliest) <= latest.min(other_latest) + DRIFT_MS
            }
            (one, other) => one == other,
        };
        self.checksum.is_none() || (has_same_deadline && self.checksum == other.checksum)
    }

    fn may_have_expired(&self, now_ms: u64) -> bool {
        self.checksum.is_none() || self.deadline_ms.is_some_and(|[earliest, _]| earliest <= now_ms + DRIFT_MS)
    }
}

/// Which time the source is being read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reading {
    /// Only the fingerprints are kept.
    First,
    Copy,
}

/// The keys of both readings, in temporary files if they are many.
pub(super) struct Fingerprints {
    origin: Instant,
    first: Sorter,
    copied: Sorter,
}

impl Fingerprints {
    pub(super) fn new() -> Self {
        Self { origin: Instant::now(), first: Sorter::default(), copied: Sorter::default() }
    }

    fn millis(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.origin).as_millis() as u64
    }

    pub(super) fn record(
        &mut self,
        reading: Reading,
        key: &Key,
        checksum: u64,
        deadline: Option<Deadline>,
    ) -> io::Result<()> {
        let bounds = |Deadline { earliest, uncertainty }| [earliest, earliest + uncertainty].map(|at| self.millis(at));
        let fingerprint = Fingerprint { checksum: Some(checksum), deadline_ms: deadline.map(bounds) };
        self.push(reading, key, &fingerprint)
    }

    /// Leaves a hash whose fields have TTLs out of the comparison.
    pub(super) fn record_field_ttls(&mut self, reading: Reading, key: &Key) -> io::Result<()> {
        match reading {
            Reading::First => self.push(reading, key, &Fingerprint { checksum: None, deadline_ms: None }),
            Reading::Copy => Ok(()),
        }
    }

    fn push(&mut self, reading: Reading, key: &Key, fingerprint: &Fingerprint) -> io::Result<()> {
        let sorter = if reading == Reading::First { &mut self.first } else { &mut self.copied };
        sorter.push(key.to_string().as_bytes(), &serde_json::to_vec(fingerprint)?)
    }

    /// Names a key that a client has created, changed or deleted between the readings. One may have expired.
    pub(super) fn find_change(mut self) -> io::Result<Option<String>> {
        let now_ms = self.millis(Instant::now());
        let mut first = self.first.sorted()?;
        let mut copied = self.copied.sorted()?;

        let mut next_copy = copied.next()?;
        while let Some(original) = first.next()? {
            let fingerprint = Fingerprint::of(&original)?;
            match next_copy.as_ref().map(|copy| (copy.id.cmp(&original.id), copy)) {
                Some((Ordering::Less, _)) => break,
                Some((Ordering::Equal, copy)) if fingerprint.matches(&Fingerprint::of(copy)?) => {
                    next_copy = copied.next()?;
                }
                Some((Ordering::Equal, _)) => break,
                _ if fingerprint.may_have_expired(now_ms) => {}
                _ => return Ok(Some(name(&original))),
            }
        }
        // This key is new or different.
        Ok(next_copy.as_ref().map(name))
    }
}

fn name(item: &Item) -> String {
    String::from_utf8_lossy(&item.id).into_owned()
}
