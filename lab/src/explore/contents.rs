//! The writes of an exploration and the data that a node stores. No other module of the exploration depends on a data
//! type.

use rumormill_core::causality::{Causality, RowId};
use rumormill_core::data_type::Application;
use rumormill_core::replicated::Sign;
use rumormill_core::{Node, Store, Value};

use super::limit::Fate;
use super::observe;

/// The key that clients write to.
const KEY: &str = "k";

/// A data type that clients write to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, clap::ValueEnum)]
pub(crate) enum Kind {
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
    pub(crate) const ALL: [Self; 4] = [Self::Set, Self::Counter, Self::Store, Self::Delete];

    /// The name in trails and on the command line.
    #[must_use]
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Set => "set",
            Self::Counter => "counter",
            Self::Store => "store",
            Self::Delete => "delete",
        }
    }

    /// The body of a request that writes `number`, without braces and `msg_id`.
    pub(super) fn request(self, number: u64) -> String {
        match self {
            Self::Set => format!("\"type\":\"broadcast\",\"message\":{number}"),
            Self::Counter => format!("\"type\":\"add\",\"delta\":{number}"),
            Self::Store => format!("\"type\":\"write\",\"key\":\"{KEY}\",\"value\":{number}"),
            Self::Delete => format!("\"type\":\"kv_delete\",\"key\":\"{KEY}\""),
        }
    }

    /// A write's timestamp, given the latest one that its node issued; 0 for kinds without timestamps.
    pub(super) fn stamp_us(self, latest_us: u64) -> u64 {
        match self {
            Self::Set | Self::Counter => 0,
            Self::Store | Self::Delete => latest_us,
        }
    }

    /// Whether a node keeps a write permanently. In the map, a later write replaces an earlier one.
    pub(super) fn is_permanent(self) -> bool {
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
    pub(super) epoch: u64,
    pub(super) seq: u64,
    /// The written number. For the counter, the cell's total after the write.
    pub(super) number: u64,
    /// The timestamp of a map write or deletion; 0 for other kinds.
    pub(super) stamp_us: u64,
    pub(super) fate: Fate,
}

impl Write {
    /// Whether this is a deletion that wins over `value`.
    pub(super) fn deletes(&self, value: &Self) -> bool {
        self.kind == Kind::Delete && self.stamp_us >= value.stamp_us
    }

    /// Whether this is a deletion, and a message contains its entry.
    pub(super) fn is_deletion_in(&self, line: &[u8]) -> bool {
        let entry = || format!(r#"["d", "{KEY}", {}]"#, self.stamp_us);
        self.kind == Kind::Delete && memchr::memmem::find(line, entry().as_bytes()).is_some()
    }
    pub(super) fn is_in_row(&self, node: usize, epoch: u64) -> bool {
        self.node == node && self.epoch == epoch
    }
}

/// The data that a node stores.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Contents {
    /// The values of the set.
    values: Vec<u64>,
    /// The counter's increments: node, epoch and total.
    cells: Vec<(usize, u64, u64)>,
    /// The key's value and timestamp.
    stored: Option<(u64, u64)>,
    /// A description of data that no client can have written.
    unexpected: Option<String>,
    ignored: Ignored,
}

/// State that is ignored when contents are compared.
#[derive(Debug, Default)]
struct Ignored {
    /// The timestamp of the key's tombstone.
    deleted_us: Option<u64>,
    frontiers: Vec<Frontier>,
}

/// The sequence number up to which a node has applied a row.
#[derive(Debug)]
struct Frontier {
    node: usize,
    epoch: u64,
    seq: u64,
}

impl PartialEq for Ignored {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Ignored {}

impl Contents {
    pub(super) fn of<S: Application>(node: &Node<S>) -> Self {
        // Destructured exhaustively, so that a new data type does not compile until it is handled here.
        let Store { set, counter, map, members: _, own: _ } = observe::member(node).store();
        let Causality { members, rows, .. } = &observe::member(node).replica().causality;
        let mut contents = Self::default();

        for value in set.values() {
            match value {
                Value::Int(value) if value > 0 => contents.values.push(value.unsigned_abs()),
                Value::Int(_) | Value::Text(_) => contents.unexpected = Some(format!("{value:?} in the set")),
            }
        }
        contents.values.sort_unstable();

        let mut total = 0;
        for id in (0..rows.len() as u32).map(RowId) {
            let row = rows.get(id);
            let maker = observe::number(members, row.node);
            contents.ignored.frontiers.push(Frontier { node: maker, epoch: row.epoch, seq: row.frontier });
            let number = counter.cell(id, Sign::P);
            if number > 0 {
                contents.cells.push((maker, row.epoch, number));
                total += i128::from(number);
            }
        }
        contents.cells.sort_unstable();
        if counter.value() != total {
            contents.unexpected = Some(format!("a counter of {}", counter.value()));
        }

        if map.get(Value::Text(KEY)).is_none() {
            contents.ignored.deleted_us = map.stamp_us(Value::Text(KEY));
        }
        for (key, value, stamp_us) in map.iter() {
            match (key, value) {
                (Value::Text(KEY), Value::Int(value)) if value > 0 => {
                    contents.stored = Some((value.unsigned_abs(), stamp_us));
                }
                (Value::Text(_) | Value::Int(_), _) => contents.unexpected = Some(format!("{value:?} under {key:?}")),
            }
        }
        contents
    }

    /// The total in the cell of this node and epoch before a counter write, including writes that are waiting for the
    /// disk; 0 for other kinds.
    pub(super) fn counted_before(&self, kind: Kind, node: usize, epoch: u64, writes: &[Write]) -> u64 {
        let of_cell = |write: &&Write| write.kind == Kind::Counter && write.is_in_row(node, epoch);
        match kind {
            Kind::Counter => {
                let waiting = writes.iter().filter(of_cell).map(|write| write.number).max();
                self.cell(node, epoch).max(waiting).unwrap_or(0)
            }
            Kind::Set | Kind::Store | Kind::Delete => 0,
        }
    }

    /// The timestamp of the key or of its deletion; 0 for other kinds.
    fn stamp_us(&self, kind: Kind) -> u64 {
        match kind {
            Kind::Store => self.stored.map_or(0, |(_, stamp_us)| stamp_us),
            Kind::Delete => self.ignored.deleted_us.unwrap_or(0),
            Kind::Set | Kind::Counter => 0,
        }
    }

    /// Whether the node stores a tombstone that is at least as new as a deletion.
    pub(super) fn has_tombstone_of(&self, deletion: &Write) -> bool {
        self.stamp_us(Kind::Delete) >= deletion.stamp_us
    }

    /// Whether the node's frontier covers a write.
    pub(super) fn has_applied(&self, write: &Write) -> bool {
        self.ignored.frontiers.iter().any(|row| write.is_in_row(row.node, row.epoch) && row.seq >= write.seq)
    }

    /// Whether the node stores a write; `writes` lists all writes in order. A counter cell includes all earlier writes
    /// to that cell. A deletion counts as stored as long as no older value is visible, except one that has
    /// escaped it by a documented limit.
    pub(super) fn holds(&self, write: &Write, writes: &[Write]) -> bool {
        match write.kind {
            Kind::Delete => {
                let Write { node, epoch, seq, stamp_us, .. } = *write;
                if !self.has_applied(write) {
                    return false;
                }

                let is_this = |other: &Write| other.is_in_row(node, epoch) && other.seq == seq;
                let mut older =
                    writes.iter().take_while(|other| !is_this(other)).filter(|older| older.stamp_us <= stamp_us);
                !older
                    .any(|older| older.kind == Kind::Store && older.fate.escape.is_none() && self.holds(older, writes))
            }
            Kind::Set => self.values.contains(&write.number),
            Kind::Counter => self.cell(write.node, write.epoch).is_some_and(|number| number >= write.number),
            Kind::Store => self.stored.is_some_and(|(number, _)| number == write.number),
        }
    }

    /// Whether a write may be missing because a later one replaced or deleted it.
    pub(super) fn supersedes(&self, write: &Write, writes: &[Write]) -> bool {
        !write.kind.is_permanent()
            && (write.stamp_us <= self.stamp_us(write.kind) || is_deleted(write.stamp_us, writes))
    }

    /// Whether the key has lost its value without being deleted.
    pub(super) fn has_lost_the_key(&self, before: &Self, writes: &[Write]) -> bool {
        self.stored.is_none() && before.stored.is_some_and(|(_, stamp_us)| !is_deleted(stamp_us, writes))
    }

    /// Describes any stored data that no client wrote.
    pub(super) fn invented(&self, writes: &[Write]) -> Option<String> {
        let Self { values, cells, stored, unexpected, ignored: _ } = self;
        let is_written =
            |kind: Kind, number: u64| writes.iter().any(|write| write.kind == kind && write.number == number);
        let is_counted = |&(node, epoch, total): &(usize, u64, u64)| {
            writes
                .iter()
                .any(|write| write.kind == Kind::Counter && write.is_in_row(node, epoch) && write.number == total)
        };

        if unexpected.is_some() {
            unexpected.clone()
        } else if values.iter().any(|value| !is_written(Kind::Set, *value)) {
            Some(format!("{values:?} in the set"))
        } else if !cells.iter().all(is_counted) {
            Some(format!("{cells:?} in the cells of the counter"))
        } else if stored.is_some_and(|(value, _)| !is_written(Kind::Store, value)) {
            Some(format!("{stored:?} in the store"))
        } else {
            None
        }
    }

    fn cell(&self, node: usize, epoch: u64) -> Option<u64> {
        let (.., total) = self.cells.iter().find(|(maker, made_in, _)| *maker == node && *made_in == epoch)?;
        Some(*total)
    }
}

/// Whether some deletion is at least as new as this timestamp.
fn is_deleted(stamp_us: u64, writes: &[Write]) -> bool {
    writes.iter().any(|write| write.kind == Kind::Delete && write.stamp_us >= stamp_us)
}
