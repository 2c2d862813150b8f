//! Runs a removal that is too large for one transaction in bounded steps, between which the node does other work.
//!
//! A command gets here only after its handler has failed without a change, so its arguments are valid. A step takes
//! about as much memory as a write of 1 MiB, which the workspace always has, so it is never refused for memory.
//!
//! A range is removed by scanning its sorted set once. Unlike taking the lowest members from the index, that needs no
//! memory, and ends even while other clients keep adding members to the range.
//!
//! A removal ends when its collection is deleted or replaced. It counts as having run before that.

use rumormill_cluster::front_end::{Budget, JobContext};
use rumormill_core::storage::Heap;
use rumormill_core::typed::{Found, Key, Kind, Transaction, TypeError};
use rumormill_core::{Receipt, ServiceApi as _};

use super::ranges::{RankSpan, Span};
use super::rank_bounds::RankBounds;
use super::ranking::{Member, scan_members};
use crate::context::find;
use crate::error::{Error, Result};
use crate::parser::Args;
use crate::spec::Removal;

/// The memory of a selected name besides its bytes: its place in a growing list, and the allocator's header.
const NAME_OVERHEAD_BYTES: usize = 48;

/// The command, as each step sees it.
#[derive(Clone, Copy)]
pub(crate) struct Request<'a> {
    pub(crate) removal: Removal,
    pub(crate) args: Args<'a>,
    pub(crate) database: u8,
}

/// The state of a removal between its steps.
#[derive(Debug, Default)]
pub(crate) struct RemovalProgress {
    removed: usize,
    is_finished: bool,
    /// The number of listed names that earlier steps have handled.
    listed: usize,
    /// `None` before the first step, and for a removal of keys.
    target: Option<Target>,
    /// Only for a range of ranks.
    bounds: RankBounds,
    selection: Selection,
}

/// The collection in which a removal has started.
#[derive(Clone, Copy, Debug)]
struct Target {
    kind: Kind,
    created_us: u64,
}

impl Target {
    /// A collection that several nodes have created concurrently has several timestamps, and loses each with the last
    /// member that belongs to it. A replacement has only later ones.
    fn is(self, found: &Found<'_, '_, Heap>) -> bool {
        found.kind() == self.kind && found.earliest_stamp_us() <= self.created_us
    }
}

/// The members that the scan has found in the range, and that are not removed yet.
#[derive(Debug, Default)]
struct Selection {
    names: Vec<Box<[u8]>>,
    bytes: usize,
    cursor: u64,
    is_scan_complete: bool,
}

impl Selection {
    fn scan_page(&mut self, set: &Found<'_, '_, Heap>, is_in_range: impl Fn(&Member<'_>) -> bool) {
        let (page, next_cursor) = scan_members(set, self.cursor);
        self.cursor = next_cursor;
        self.is_scan_complete = next_cursor == 0;

        for member in page.filter(is_in_range) {
            self.bytes += NAME_OVERHEAD_BYTES + member.name.len();
            self.names.push(member.name.into());
        }
    }

    /// The names that the next transaction removes. They are the last ones.
    fn next_names(&self, key_bytes: usize) -> &[Box<[u8]>] {
        let count = names_in_step(self.names.iter().rev().map(|name| key_bytes + name.len()));
        &self.names[self.names.len() - count..]
    }

    fn drop_last(&mut self, count: usize) {
        for name in self.names.drain(self.names.len() - count..) {
            self.bytes -= NAME_OVERHEAD_BYTES + name.len();
        }
        if self.names.is_empty() {
            self.names = Vec::new();
        }
    }
}

/// How many entries of these sizes one step removes. That is at least one, if there is any.
fn names_in_step(entry_bytes: impl Iterator<Item = usize>) -> usize {
    let mut budget = Budget::default();
    let mut count = 0;
    for bytes in entry_bytes {
        if budget.is_spent() {
            break;
        }
        budget.spend(1, bytes);
        count += 1;
    }
    count
}

impl RemovalProgress {
    pub(crate) fn memory(&self) -> usize {
        self.selection.bytes + self.bounds.memory()
    }

    /// The number of removed keys or members, once no step is left.
    pub(crate) fn result(&self) -> Option<usize> {
        self.is_finished.then_some(self.removed)
    }

    /// Runs the next step. Returns its receipt, if it was a transaction.
    pub(crate) fn step(&mut self, request: Request<'_>, node: &mut JobContext<'_>) -> Result<Option<Receipt>> {
        let Request { removal, args, database } = request;
        let key = Key::new(database, args.get(1));
        match (removal, self.target) {
            (Removal::Keys, _) => {
                let delete = |tx: &mut Transaction<'_, Heap>, name: &[u8]| {
                    let existed = tx.delete(&Key::new(database, name));
                    Ok(usize::from(existed))
                };
                self.remove_listed(args.tail(1), 0, node, delete).map(Some)
            }
            (Removal::Members(kind), None) => self.start(&key, kind, None, node).map(Some),
            (Removal::Members(kind), Some(target)) => {
                let remove = |tx: &mut Transaction<'_, Heap>, name: &[u8]| {
                    let is_target = tx.get(&key).is_some_and(|found| target.is(&found));
                    if is_target { tx.remove(&key, kind, [name]) } else { Ok(0) }
                };
                self.remove_listed(args.tail(2), key.as_str().len(), node, remove).map(Some)
            }
            (Removal::Range(by), target) => {
                let span = Span::parse(by, args.get(2), args.get(3))?;
                match target {
                    None => self.start(&key, Kind::SortedSet, span.as_ranks(), node).map(Some),
                    Some(target) => self.step_through_range(&key, target, &span, node),
                }
            }
        }
    }

    /// Finds the collection, and the members with these `ranks` if that is quick. This changes no data, but may read
    /// staged writes, so the next step has to wait for the receipt.
    fn start(
        &mut self,
        key: &Key<'_>,
        kind: Kind,
        ranks: Option<RankSpan>,
        node: &mut JobContext<'_>,
    ) -> Result<Receipt> {
        let (started, receipt) = node.member.transact(node.now, |tx| -> Result {
            self.target = find(tx, key, kind)?.map(|found| Target { kind, created_us: found.stamp_us() });
            if let Some(ranks) = ranks {
                self.bounds = RankBounds::start(tx, key, ranks)?;
            }
            Ok(())
        });
        started?;

        self.is_finished = self.target.is_none();
        receipt.map_err(|error| Error::rejected(error, node.status))
    }

    /// Removes the next of `names`. The entry of each repeats a key of `key_bytes`.
    fn remove_listed(
        &mut self,
        names: Args<'_>,
        key_bytes: usize,
        node: &mut JobContext<'_>,
        remove: impl Fn(&mut Transaction<'_, Heap>, &[u8]) -> std::result::Result<usize, TypeError>,
    ) -> Result<Receipt> {
        let left = names.skip(self.listed);
        let count = names_in_step(left.clone().map(|name| key_bytes + name.len()));

        let (removed, receipt) = node.member.transact(node.now, |tx| -> Result<usize> {
            let mut removed = 0;
            for name in left.take(count) {
                removed += remove(tx, name)?;
            }
            Ok(removed)
        });
        let receipt = receipt.map_err(|error| Error::rejected(error, node.status))?;

        self.removed += removed?;
        self.listed += count;
        self.is_finished = self.listed == names.len();
        Ok(receipt)
    }

    fn step_through_range(
        &mut self,
        key: &Key<'_>,
        target: Target,
        span: &Span<'_>,
        node: &mut JobContext<'_>,
    ) -> Result<Option<Receipt>> {
        // A write that still waits for the disk is concurrent with the command, so the scans need not see it.
        let Some(set) = node.member.keys(node.now).get(key).filter(|set| target.is(set)) else {
            self.is_finished = true;
            return Ok(None);
        };

        let mut receipt = None;
        if let Some(ranks) = span.as_ranks()
            && !self.bounds.are_known()
        {
            self.bounds.search(&set, ranks)?;
        } else if self.selection.names.is_empty() {
            self.selection.scan_page(&set, |member| is_in_range(member, span, &self.bounds));
        } else {
            receipt = Some(self.remove_selected(key, target, span, node)?);
        }

        self.is_finished = self.selection.is_scan_complete && self.selection.names.is_empty();
        Ok(receipt)
    }

    fn remove_selected(
        &mut self,
        key: &Key<'_>,
        target: Target,
        span: &Span<'_>,
        node: &mut JobContext<'_>,
    ) -> Result<Receipt> {
        let names = self.selection.next_names(key.as_str().len());

        let (removed, receipt) = node.member.transact(node.now, |tx| {
            let Some(set) = tx.get(key).filter(|set| target.is(set)) else { return Ok(0) };

            // Another client may have changed a score since the scan. Such a member must not be lost.
            let is_still_in_range = |name: &&[u8]| {
                set.score(name)
                    .is_some_and(|score| is_in_range(&Member::new(score, (*name).into()), span, &self.bounds))
            };
            let names: Vec<_> = names.iter().map(|name| &name[..]).filter(is_still_in_range).collect();
            tx.remove(key, Kind::SortedSet, names)
        });
        let receipt = receipt.map_err(|error| Error::rejected(error, node.status))?;

        self.removed += removed?;
        self.selection.drop_last(names.len());
        Ok(receipt)
    }
}

fn is_in_range(member: &Member<'_>, span: &Span<'_>, bounds: &RankBounds) -> bool {
    match span {
        Span::Ranks(_) => bounds.contain(member),
        Span::Scores { .. } | Span::Names { .. } => span.admits(member.score, &member.name),
    }
}
