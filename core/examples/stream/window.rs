//! An unending stream of messages over a fixed number of keys. Copy this file: it needs neither `std` nor an allocator.
//!
//! Each sender owns `WINDOW` integer keys, and writes its message number n to the key n % `WINDOW`. Nothing is deleted,
//! so a dead member blocks nothing. The store needs `SENDERS * WINDOW` keys. `WINDOW` is a power of two, so that the
//! order of the keys survives when the numbers wrap around.

use rumormill_core::storage::Storage;
use rumormill_core::{Change, LwwMap, Value};

/// The sending side of one member.
#[derive(Debug)]
pub(crate) struct Sender<const WINDOW: usize> {
    index: usize,
    next_number: u32,
}

impl<const WINDOW: usize> Sender<WINDOW> {
    /// Continues after the latest stored message of the sender with this index. Wait for `may_overwrite` first.
    pub(crate) fn resume<S: Storage>(index: usize, map: &LwwMap<S>) -> Self {
        const { assert!(WINDOW.is_power_of_two()) }
        let stored = (0..WINDOW).filter_map(|slot| Stored::read(map, key::<WINDOW>(index, slot)));
        let latest = stored.max_by_key(|message| message.stamp_us);
        Self { index, next_number: latest.map_or(0, |message| message.number.wrapping_add(1)) }
    }

    /// Sends a message through `update`, which is that of a `Member` or a `Device`. A rejected message takes no number.
    pub(crate) fn send<T, E>(&mut self, payload: u32, update: impl FnOnce(Change<'_>) -> Result<T, E>) -> Result<T, E> {
        let key = key::<WINDOW>(self.index, self.next_number as usize % WINDOW);
        let value = Value::Int(i64::from(self.next_number) << 32 | i64::from(payload));
        let accepted = update(Change::Write { key, value })?;

        self.next_number = self.next_number.wrapping_add(1);
        Ok(accepted)
    }
}

/// A message that a [`Receiver`] returns.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Message {
    /// The index of the sender.
    pub(crate) sender: usize,
    pub(crate) payload: u32,
    /// How many earlier messages under the same key were overwritten before the receiver could return them.
    pub(crate) missed: u32,
}

/// The position of one member in all streams. A program that saves it continues there after a restart.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Receiver<const SENDERS: usize, const WINDOW: usize> {
    /// The last message that was returned from each key.
    returned: [[Option<Stored>; WINDOW]; SENDERS],
}

impl<const SENDERS: usize, const WINDOW: usize> Receiver<SENDERS, WINDOW> {
    /// Starts before the first message of each stream.
    pub(crate) const fn new() -> Self {
        Self { returned: [[None; WINDOW]; SENDERS] }
    }

    /// Returns the oldest stored message that it has not returned yet. Call it until `None` after each input.
    pub(crate) fn poll<S: Storage>(&mut self, map: &LwwMap<S>) -> Option<Message> {
        let slots = (0..SENDERS).flat_map(|sender| (0..WINDOW).map(move |slot| (sender, slot)));
        let unread = slots.filter_map(|(sender, slot)| {
            let stored = Stored::read(map, key::<WINDOW>(sender, slot))?;
            // After a restart without a disk, the store can hold an older message than the one that was returned.
            let is_new = self.returned[sender][slot].is_none_or(|last| stored.stamp_us > last.stamp_us);
            is_new.then_some((sender, slot, stored))
        });
        let (sender, slot, stored) = unread.min_by_key(|(.., stored)| stored.stamp_us)?;

        let last = self.returned[sender][slot].replace(stored);
        let expected = last.map_or(slot as u32, |last| last.number.wrapping_add(WINDOW as u32));
        // This is negative if the sender has lost its latest messages in a restart, and uses their numbers again.
        let skipped = stored.number.wrapping_sub(expected).cast_signed();
        let missed = skipped.max(0).cast_unsigned() / WINDOW as u32;
        Some(Message { sender, payload: stored.payload, missed })
    }
}

/// A message in the store. Its value has the number in the upper 32 bits, and the payload in the lower ones.
#[derive(Clone, Copy, Debug)]
struct Stored {
    number: u32,
    payload: u32,
    stamp_us: u64,
}

impl Stored {
    fn read<S: Storage>(map: &LwwMap<S>, key: Value<'_>) -> Option<Self> {
        let (Value::Int(value), stamp_us) = map.get(key)? else { return None };
        Some(Self { number: (value >> 32) as u32, payload: value as u32, stamp_us })
    }
}

fn key<const WINDOW: usize>(sender: usize, slot: usize) -> Value<'static> {
    Value::Int((sender * WINDOW + slot) as i64)
}
