//! An unending stream of messages over a fixed number of keys. Copy this file: it needs neither `std` nor an allocator.
//!
//! Each sender owns `WINDOW` integer keys, and writes its message number n to the key n % `WINDOW`. Nothing is deleted,
//! so a dead member blocks nothing. The store needs `SENDERS * WINDOW` keys. `WINDOW` is a power of two, so that the
//! order of the keys survives when the numbers wrap around. It determines which sender owns a key, so it cannot change
//! while any member stores messages.
//!
//! A sender that finds none of its messages begins a new *series*. Its numbers start again, and without a wall clock so
//! do its timestamps, so only messages of one series can be compared.
//!
//! | bits of a value, from the highest | field |
//! |---|---|
//! | 12 | series |
//! | 20 | number |
//! | 32 | payload |
//!
//! For a larger payload, put the id and the payload into a string in `Sender::send` and `Stored::read`. With a
//! `Device`, pass its `member()` to `Sender::resume`.
//!
//! A receiver returns each message once, including those of its own member. It returns the oldest stored message first,
//! but a message that the network has delayed comes after later ones. `Message::missed` is exact while the receiver is
//! fewer than 524,288 messages behind.
//!
//! # The size of the window
//!
//! Multiply a sender's highest rate by the longest time for which a receiver may be behind, add the largest burst, and
//! round up to a power of two. That time is the receiver's absence plus the delay of delivery. For example, one message
//! a minute, sleep of ten minutes and two minutes for delivery need a window of 16. These keys need no reserve.
//!
//! To change `WINDOW`, update all members together, and erase their data and their saved receivers.
//!
//! # Restarts
//!
//! To continue after a restart, save `Receiver::as_bytes` in memory that survives, such as an EEPROM, after you have
//! acted on its messages. Restore it with `Receiver::from_bytes`. It takes 24 bytes per key. Bytes of all zeros stand
//! for a new receiver, so clear that memory when you first program the board.
//!
//! | restart of | what it gets again or loses |
//! |---|---|
//! | a receiver that was saved | It gets again what it has returned since then, even if the node has no disk. |
//! | a receiver that was not | It gets the current window again, and counts all earlier messages as missed. |
//! | a sender, after `may_power_down` | Nothing is lost. |
//! | a sender with a disk | It loses only messages that were not durable yet, which `Device::is_waiting` reports. |
//! | all members, if none has a disk | Unread messages are lost uncounted. Later ones are returned or counted. |
//!
//! A diskless sender that restarts before `may_power_down` loses the messages that the members in its list did not
//! have. It uses their numbers again, so no receiver counts them. If one of them has reached another member, and the
//! sender has no wall clock, it can displace the new message with the same number.
//!
//! A series is named after its sender's incarnation. These cases remain, and a gateway with a disk prevents all of
//! them:
//!
//! - A member returns with messages of an earlier series. Without wall clocks, they displace newer ones, and a receiver
//!   that has not read those may not count them. **A message is returned twice** only if the receiver has read two
//!   other series under its key since.
//! - Without wall clocks, receivers skip new messages until their timestamps have caught up, if the sender continues
//!   from an outdated copy of its series, or reuses the name of one of the last two. Two incarnations give the same
//!   name if they differ by a multiple of `SERIES_COUNT`.

use rumormill_core::data_type::Application;
use rumormill_core::storage::Storage;
use rumormill_core::{Change, LwwMap, Member, Value};

const NUMBER_BITS: u32 = 20;
/// The largest prime that fits into the bits of a series. With a power of two, incarnations that are multiples of a
/// large number, such as seconds in microseconds, would share a few series.
const SERIES_COUNT: u64 = 4_093;

/// The sending side of one member.
#[derive(Debug)]
pub(crate) struct Sender<const WINDOW: usize> {
    index: usize,
    next: Id,
}

impl<const WINDOW: usize> Sender<WINDOW> {
    /// Continues after the latest stored message of the sender with this index. Wait for `may_overwrite` first.
    pub(crate) fn resume<S: Application>(index: usize, member: &Member<S>) -> Self {
        const { assert!(WINDOW.is_power_of_two()) }
        let stored = || (0..WINDOW).filter_map(|slot| Stored::read(&member.store().map, key::<WINDOW>(index, slot)));

        // A timestamp selects only the series, because a wrong clock can leave an old message with the highest one.
        let series = stored().max_by_key(|message| message.stamp_us).map(|message| message.id.series());
        let ids = stored().map(|message| message.id).filter(|id| Some(id.series()) == series);
        let latest = ids.reduce(|one, other| if other.distance_from(one) > 0 { other } else { one });

        let new_series = (member.incarnation() % SERIES_COUNT) as u32;
        Self { index, next: latest.map_or(Id::new(new_series, 0), |latest| latest.plus(1)) }
    }

    /// Sends a message through `update`, which is that of a `Member` or a `Device`. A rejected message takes no number.
    pub(crate) fn send<T, E>(&mut self, payload: u32, update: impl FnOnce(Change<'_>) -> Result<T, E>) -> Result<T, E> {
        let key = key::<WINDOW>(self.index, self.next.number() as usize % WINDOW);
        let value = Value::Int(i64::from(self.next.0) << 32 | i64::from(payload));
        let accepted = update(Change::Write { key, value })?;

        self.next = self.next.plus(1);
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
    /// For each key, the last message that was returned from each of its latest two series, the latest first. The other
    /// series comes back if a member that has kept it returns.
    returned: [[[PositionBytes; 2]; WINDOW]; SENDERS],
}

impl<const SENDERS: usize, const WINDOW: usize> Receiver<SENDERS, WINDOW> {
    /// The length of [`Receiver::as_bytes`].
    pub(crate) const BYTES: usize = size_of::<Self>();

    /// Starts before the first message of each stream.
    pub(crate) const fn new() -> Self {
        Self { returned: [[[Position::NONE; 2]; WINDOW]; SENDERS] }
    }

    /// The bytes to save. They have no checksum.
    pub(crate) fn as_bytes(&self) -> &[u8] {
        self.returned.as_flattened().as_flattened().as_flattened()
    }

    /// Restores a saved receiver. Returns `None` if the length is not [`Receiver::BYTES`].
    pub(crate) fn from_bytes(saved: &[u8]) -> Option<Self> {
        if saved.len() != Self::BYTES {
            return None;
        }

        let mut receiver = Self::new();
        receiver.returned.as_flattened_mut().as_flattened_mut().as_flattened_mut().copy_from_slice(saved);
        Some(receiver)
    }

    /// Returns the oldest stored message that it has not returned yet. Call it until `None` after each input.
    pub(crate) fn poll<S: Storage>(&mut self, map: &LwwMap<S>) -> Option<Message> {
        let oldest_of_each = (0..SENDERS).filter_map(|sender| self.oldest_unread(map, sender));
        let Unread { sender, slot, stored, missed } = oldest_of_each.min_by_key(|unread| unread.stored.stamp_us)?;

        let [latest, other] = &mut self.returned[sender][slot];
        let continues_series = Position::decode(latest).is_some_and(|last| last.id.series() == stored.id.series());
        if !continues_series {
            *other = *latest;
        }
        *latest = Position { id: stored.id, stamp_us: stored.stamp_us }.encode();

        Some(Message { sender, payload: stored.payload, missed })
    }

    fn oldest_unread<S: Storage>(&self, map: &LwwMap<S>, sender: usize) -> Option<Unread> {
        let unread = (0..WINDOW).filter_map(|slot| self.unread(map, sender, slot));
        unread.reduce(|one, other| if other.stored.precedes(&one.stored) { other } else { one })
    }

    /// The message under one key, unless it was returned already.
    fn unread<S: Storage>(&self, map: &LwwMap<S>, sender: usize, slot: usize) -> Option<Unread> {
        let stored = Stored::read(map, key::<WINDOW>(sender, slot))?;
        let mut positions = self.returned[sender][slot].iter().filter_map(Position::decode);
        let skipped = match positions.find(|last| last.id.series() == stored.id.series()) {
            None => stored.id.number(),
            // After a restart without a disk, the store can hold an older message than the one that was returned.
            Some(last) if stored.stamp_us <= last.stamp_us => return None,
            // The distance is negative if the sender has lost its latest messages, and uses their numbers again.
            Some(last) => stored.id.distance_from(last.id.plus(WINDOW as u32)).max(0).cast_unsigned(),
        };
        Some(Unread { sender, slot, stored, missed: skipped / WINDOW as u32 })
    }
}

/// A stored message that a receiver has not returned yet.
struct Unread {
    sender: usize,
    slot: usize,
    stored: Stored,
    missed: u32,
}

/// The series and the number of a message.
#[derive(Clone, Copy, Debug)]
struct Id(u32);

impl Id {
    /// The number wraps around.
    fn new(series: u32, number: u32) -> Self {
        Self((series << NUMBER_BITS) | (number % (1 << NUMBER_BITS)))
    }

    fn series(self) -> u32 {
        self.0 >> NUMBER_BITS
    }

    fn number(self) -> u32 {
        self.0 % (1 << NUMBER_BITS)
    }

    fn plus(self, messages: u32) -> Self {
        Self::new(self.series(), self.number() + messages)
    }

    /// By how many messages this one is ahead of another of its series. Exact up to half of the range of the numbers.
    fn distance_from(self, other: Self) -> i32 {
        // The shifts drop the series, and extend the sign.
        const SERIES_BITS: u32 = u32::BITS - NUMBER_BITS;
        (self.0.wrapping_sub(other.0) << SERIES_BITS).cast_signed() >> SERIES_BITS
    }
}

/// A message in the store.
#[derive(Clone, Copy, Debug)]
struct Stored {
    id: Id,
    payload: u32,
    stamp_us: u64,
}

impl Stored {
    fn read<S: Storage>(map: &LwwMap<S>, key: Value<'_>) -> Option<Self> {
        let (Value::Int(value), stamp_us) = map.get(key)? else { return None };
        Some(Self { id: Id((value >> 32) as u32), payload: value as u32, stamp_us })
    }

    /// Compares two messages of one sender. Numbers are preferred, because a wrong clock does not affect them.
    fn precedes(&self, other: &Self) -> bool {
        let is_same_series = self.id.series() == other.id.series();
        if is_same_series { other.id.distance_from(self.id) > 0 } else { self.stamp_us < other.stamp_us }
    }
}

/// What a receiver keeps of a message that it has returned.
struct Position {
    id: Id,
    stamp_us: u64,
}

/// The timestamp and the id, in little-endian order.
type PositionBytes = [u8; 12];

impl Position {
    /// No write has the timestamp 0.
    const NONE: PositionBytes = [0; 12];

    fn encode(&self) -> PositionBytes {
        let mut bytes = Self::NONE;
        bytes[..8].copy_from_slice(&self.stamp_us.to_le_bytes());
        bytes[8..].copy_from_slice(&self.id.0.to_le_bytes());
        bytes
    }

    fn decode(bytes: &PositionBytes) -> Option<Self> {
        let stamp_us = u64::from_le_bytes(*bytes.first_chunk()?);
        let id = Id(u32::from_le_bytes(*bytes.last_chunk()?));
        (stamp_us > 0).then_some(Self { id, stamp_us })
    }
}

fn key<const WINDOW: usize>(sender: usize, slot: usize) -> Value<'static> {
    Value::Int((sender * WINDOW + slot) as i64)
}
