//! The writes of an exploration and the data that a node stores. No other module of the exploration depends on a data
//! type.

use rumormill_core::causality::{Causality, RowId};
use rumormill_core::data_type::Application;
use rumormill_core::replicated::Sign;
use rumormill_core::{Node, Store, Value};

use super::observe;

/// The key that clients write to.
const KEY: &str = "k";

/// A data type that clients write to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, clap::ValueEnum)]
pub enum Kind {
    /// `broadcast`: the set.
    Set,
    /// `add`: the counter.
    Counter,
    /// `write`: the store, always the same key.
    Store,
    /// `kv_delete`: deletes that key.
    Delete,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Self; 4] = [Self::Set, Self::Counter, Self::Store, Self::Delete];

    /// The name in trails and on the command line.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Set => "set",
            Self::Counter => "counter",
            Self::Store => "store",
            Self::Delete => "delete",
        }
    }

    /// The body of a request that writes this number, without braces and `msg_id`.
    pub(super) fn request(self, number: u64) -> String {
        match self {
            Self::Set => format!("\"type\":\"broadcast\",\"message\":{number}"),
            Self::Counter => format!("\"type\":\"add\",\"delta\":{number}"),
            Self::Store => format!("\"type\":\"write\",\"key\":\"{KEY}\",\"value\":{number}"),
            Self::Delete => format!("\"type\":\"kv_delete\",\"key\":\"{KEY}\""),
        }
    }

    /// The stamp of a write, if this is the latest one that its node gave out; 0 for kinds without stamps.
    pub(super) fn stamp_us(self, latest_us: u64) -> u64 {
        match self {
            Self::Set | Self::Counter => 0,
            Self::Store | Self::Delete => latest_us,
        }
    }

    /// Whether a node that holds a write holds it for good. In the store a later write takes the place of an earlier one.
    pub(super) fn is_lasting(self) -> bool {
        match self {
            Self::Set | Self::Counter | Self::Delete => true,
            Self::Store => false,
        }
    }
}

/// A write that a client made.
#[derive(Clone, Copy)]
pub(super) struct Write {
    pub(super) kind: Kind,
    pub(super) node: usize,
    pub(super) life: u64,
    pub(super) seq: u64,
    /// The number that was written. For the counter it is what the cell has held since then.
    pub(super) number: u64,
    /// The stamp of a write of the store or a deletion; 0 for the other kinds.
    pub(super) stamp_us: u64,
}

/// What a node holds.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Contents {
    /// The values of the set.
    values: Vec<u64>,
    /// The increments of the counter: node, life, number.
    cells: Vec<(usize, u64, u64)>,
    /// The value of the key, and its stamp.
    stored: Option<(u64, u64)>,
    /// Something that no client can have written, in words.
    strange: Option<String>,
    aside: Aside,
}

/// What does not count when contents are compared.
#[derive(Debug, Default)]
struct Aside {
    /// The stamp of the tombstone of the key.
    deleted_us: Option<u64>,
    /// Node, life and frontier of each row.
    frontiers: Vec<(usize, u64, u64)>,
}

impl PartialEq for Aside {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Aside {}

impl Contents {
    pub(super) fn of<S: Application>(node: &Node<S>) -> Self {
        // All data types are named here, so a new one does not compile without its part of the contents.
        let Store { set, counter, map, members: _, own: _ } = observe::member(node).store();
        let Causality { members, rows, .. } = &observe::member(node).replica().causality;
        let mut contents = Self::default();
        for value in set.values() {
            match value {
                Value::Int(value) if value > 0 => contents.values.push(value.unsigned_abs()),
                Value::Int(_) | Value::Text(_) => contents.strange = Some(format!("{value:?} in the set")),
            }
        }
        contents.values.sort_unstable();
        let mut total = 0;
        for (id, row) in (0..rows.len() as u32).map(RowId).map(|id| (id, rows.get(id))) {
            let maker = observe::number(members, row.node);
            contents.aside.frontiers.push((maker, row.epoch, row.frontier));
            let number = counter.cell(id, Sign::P);
            if number > 0 {
                contents.cells.push((maker, row.epoch, number));
                total += i128::from(number);
            }
        }
        contents.cells.sort_unstable();
        if counter.value() != total {
            contents.strange = Some(format!("a counter of {}", counter.value()));
        }
        if map.get(Value::Text(KEY)).is_none() {
            contents.aside.deleted_us = map.stamp_us(Value::Text(KEY));
        }
        for (key, value, stamp_us) in map.iter() {
            match (key, value) {
                (Value::Text(KEY), Value::Int(value)) if value > 0 => {
                    contents.stored = Some((value.unsigned_abs(), stamp_us));
                }
                (Value::Text(_) | Value::Int(_), _) => contents.strange = Some(format!("{value:?} under {key:?}")),
            }
        }
        contents
    }

    /// What the cell of this node and life holds before a write of the counter, with writes that wait for a disk; 0 for the
    /// other kinds.
    pub(super) fn counted_before(&self, kind: Kind, node: usize, life: u64, writes: &[Write]) -> u64 {
        let of_cell = |write: &&Write| (write.kind, write.node, write.life) == (Kind::Counter, node, life);
        match kind {
            Kind::Counter => {
                let waiting = writes.iter().filter(of_cell).map(|write| write.number).max();
                self.cell(node, life).max(waiting).unwrap_or(0)
            }
            Kind::Set | Kind::Store | Kind::Delete => 0,
        }
    }

    /// The stamp of the key, or of its deletion; 0 for the other kinds.
    fn stamp_us(&self, kind: Kind) -> u64 {
        match kind {
            Kind::Store => self.stored.map_or(0, |(_, stamp_us)| stamp_us),
            Kind::Delete => self.aside.deleted_us.unwrap_or(0),
            Kind::Set | Kind::Counter => 0,
        }
    }

    /// Whether a write is held; `writes` are all of them, in their order. A cell of the counter also holds all earlier
    /// writes of the same cell. A deletion is held as long as no value shows that was written before it.
    pub(super) fn holds(&self, write: &Write, writes: &[Write]) -> bool {
        match write.kind {
            Kind::Delete => {
                let Write { node, life, seq, stamp_us, .. } = *write;
                let is_before = |other: &&Write| (other.node, other.life, other.seq) != (node, life, seq);
                let older = writes.iter().take_while(is_before).filter(|older| older.stamp_us <= stamp_us);
                let is_known = |row: &(usize, u64, u64)| (row.0, row.1) == (node, life) && row.2 >= seq;
                self.aside.frontiers.iter().any(is_known)
                    && !older.into_iter().any(|older| older.kind == Kind::Store && self.holds(older, writes))
            }
            Kind::Set => self.values.contains(&write.number),
            Kind::Counter => self.cell(write.node, write.life).is_some_and(|number| number >= write.number),
            Kind::Store => self.stored.is_some_and(|(number, _)| number == write.number),
        }
    }

    /// Whether a write that is not held may be missing, because a later one has taken its place, or deleted it.
    pub(super) fn supersedes(&self, write: &Write, writes: &[Write]) -> bool {
        !write.kind.is_lasting() && (write.stamp_us <= self.stamp_us(write.kind) || is_deleted(write.stamp_us, writes))
    }

    /// Whether the key had a value before and has none now, although nobody has deleted it.
    pub(super) fn has_lost_the_key(&self, before: &Self, writes: &[Write]) -> bool {
        let lost = before.stored.filter(|_| self.stored.is_none());
        lost.is_some_and(|(_, stamp_us)| !is_deleted(stamp_us, writes))
    }

    /// Something that is held and that nobody wrote, in words.
    pub(super) fn invented(&self, writes: &[Write]) -> Option<String> {
        let Self { values, cells, stored, strange, aside: _ } = self;
        let is_written =
            |kind: Kind, number: u64| writes.iter().any(|write| (write.kind, write.number) == (kind, number));
        let is_counted = |cell: &(usize, u64, u64)| {
            writes.iter().any(|write| write.kind == Kind::Counter && (write.node, write.life, write.number) == *cell)
        };
        match () {
            () if strange.is_some() => strange.clone(),
            () if values.iter().any(|value| !is_written(Kind::Set, *value)) => Some(format!("{values:?} in the set")),
            () if !cells.iter().all(is_counted) => Some(format!("{cells:?} in the cells of the counter")),
            () if stored.is_some_and(|(value, _)| !is_written(Kind::Store, value)) => {
                Some(format!("{stored:?} in the store"))
            }
            () => None,
        }
    }

    fn cell(&self, node: usize, life: u64) -> Option<u64> {
        self.cells.iter().find(|cell| (cell.0, cell.1) == (node, life)).map(|cell| cell.2)
    }
}

/// Whether a deletion is not older than a write with this stamp.
fn is_deleted(stamp_us: u64, writes: &[Write]) -> bool {
    writes.iter().any(|write| write.kind == Kind::Delete && write.stamp_us >= stamp_us)
}
