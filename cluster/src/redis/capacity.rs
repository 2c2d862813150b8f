//! Keeps Redis clients from filling the store, so that the entries of other nodes still fit.

use std::sync::PoisonError;

use rumormill_core::storage::Heap;
use rumormill_core::typed::{Bytes, Found, Key};
use rumormill_core::{LwwMap, Member, Now, Receipt};

use super::context::Shared;
use crate::counts::Count;

/// The share of the capacity from which writes that add data are refused.
const FULL: f64 = 0.95;
/// The share of the capacity from which keys are evicted, if that is enabled.
const EVICTING: f64 = 0.90;
/// Maximum number of keys that one step evicts.
const EVICTION_BATCH_SIZE: usize = 1_024;

/// Whether a write that adds data may run.
pub(super) enum Capacity {
    Available,
    Full,
    /// Ask again when this write is committed.
    After(Receipt),
}

/// An amount of data.
#[derive(Clone, Copy, Default)]
struct Size {
    entries: usize,
    bytes: usize,
}

impl Size {
    fn add_key(&mut self, key: &Key<'_>, found: &Found<'_, '_, Heap>) {
        let len = |bytes| if let Bytes::Text(text) | Bytes::Base64(text) = bytes { text.len() } else { 0 };
        // The size of a large collection is estimated from its first page.
        let ((sample, _), members, key_bytes) = (found.scan(0, 16), found.len_at_most(), key.as_str().len());
        let sample_bytes: usize = sample.iter().map(|(name, value)| key_bytes + len(*name) + len(*value)).sum();
        self.entries += 1 + members;
        self.bytes += key_bytes + found.string().map_or(0, len);
        self.bytes += (sample_bytes / sample.len().max(1)).saturating_mul(members);
    }
}

/// The share of the capacity that live data would use after adding (`sign` 1) or removing (-1) some.
#[inline]
fn usage_with(map: &LwwMap<Heap>, sign: f64, Size { entries, bytes }: Size) -> f64 {
    let memory = map.budget().map_or(0, |(budget, _)| budget.cost(entries, 0, bytes));
    let share = |((used, limit), change): ((usize, usize), usize)| (used as f64 + sign * change as f64) / limit as f64;
    let tables = map.live_use().into_iter().zip([entries, bytes, memory]);
    tables.filter_map(|(table, change)| Some(share((table?, change)))).fold(0.0, f64::max)
}

/// Evicts keys if necessary. `uncommitted` is the connection's latest write that waits for the disk.
#[inline]
pub(super) fn make_space(
    shared: &Shared,
    member: &mut Member<Heap>,
    uncommitted: Option<&Receipt>,
    now: Now,
) -> Capacity {
    let map = &member.store().map;
    let usage = map.live_fraction();
    // The usage is about to drop by an unknown amount. Until then only the store's own limit applies.
    if usage >= EVICTING && map.is_hiding() {
        return Capacity::Available;
    }
    if let Some(receipt) = uncommitted {
        // Staged changes are not counted as live yet, and may as well be overwrites or deletions.
        let staged = Size { entries: member.replica().staged() as usize, bytes: member.replica().staged_bytes().len() };
        if usage_with(map, 1.0, staged) >= FULL {
            return Capacity::After(*receipt);
        }
    }
    let eviction = (usage >= EVICTING && shared.config.evicts_volatile_keys).then(|| evict(shared, member, now));
    match eviction.flatten() {
        _ if usage < FULL => Capacity::Available,
        Some(receipt) => Capacity::After(receipt),
        None => Capacity::Full,
    }
}

/// Deletes the keys nearest their deadlines. Returns the receipt of an eviction that frees space, if there is one.
#[cold]
fn evict(shared: &Shared, member: &mut Member<Heap>, now: Now) -> Option<Receipt> {
    let mut last_eviction = shared.last_eviction.lock().unwrap_or_else(PoisonError::into_inner);
    if last_eviction.is_some_and(|receipt| member.is_committed(&receipt) == Ok(false)) {
        return *last_eviction;
    }
    let (view, mut victims, mut freed) = (member.keys(now), Vec::new(), Size::default());
    for key in view.expiring_keys().take(EVICTION_BATCH_SIZE) {
        if usage_with(&member.store().map, -1.0, freed) < EVICTING {
            break;
        }
        view.get(&key).inspect(|found| freed.add_key(&key, found));
        victims.push(key.into_owned());
    }
    if victims.is_empty() {
        return None;
    }
    let (evicted, receipt) = member.transact(now, |tx| {
        let evict = |key: &Key<'_>| {
            let existed = tx.get(key).is_some();
            tx.discard(key);
            u64::from(existed)
        };
        victims.iter().map(evict).sum::<u64>()
    });
    // Without progress, waiting for the receipt would repeat forever.
    *last_eviction = receipt.ok().filter(|receipt| evicted > 0 || member.is_committed(receipt) == Ok(false));
    shared.handle.counts().add(Count::RedisEvicted, last_eviction.map_or(0, |_| evicted));
    *last_eviction
}
