//! Runs `KEYS`, `SCAN`, `FLUSHDB`, `FLUSHALL` and large removals in bounded steps, between which the node does other
//! work.
//!
//! Scans read committed keys only. The session has waited for its own writes before the first step.

use rumormill_cluster::front_end::JobContext;
use rumormill_core::storage::Heap;
use rumormill_core::typed::{Key, View};
use rumormill_core::{Receipt, ServiceApi as _};

use super::commands::listing::{STEP_WORK, ScanOptions, append_if_matching, flushed_databases, scan_page};
use super::commands::removal::{RemovalProgress, Request};
use super::context::Client;
use super::error::{Error, Result};
use super::glob::Pattern;
use super::parser::Args;
use super::reply::Replies;
use super::spec::Stepwise;

/// The number of slots whose keys one step deletes.
const FLUSH_BATCH_SIZE: u32 = 1_024;

/// The state of a command between its steps.
#[derive(Debug, Default)]
pub(super) struct Progress {
    next_slot: u32,
    /// The scan starts again when this count of the store changes.
    moved_keys: u64,
    /// The names that `KEYS` has found, already encoded, and their number.
    names: Replies,
    count: usize,
    removal: Option<Box<RemovalProgress>>,
    /// The deletions of the previous step. The next step waits for them.
    pub(super) receipt: Option<Receipt>,
}

impl Progress {
    pub(super) fn memory(&self) -> usize {
        self.names.bytes.capacity() + self.removal.as_deref().map_or(0, RemovalProgress::memory)
    }

    /// Runs the next step. Returns whether it was the last, and has appended the reply.
    pub(super) fn step(
        &mut self,
        command: Stepwise,
        args: Args<'_>,
        client: &Client,
        out: &mut Replies,
        node: &mut JobContext<'_>,
    ) -> Result<bool> {
        // The command fails if the deletions of the previous step were rolled back.
        if let Some(receipt) = self.receipt.take() {
            node.member.is_committed(&receipt).map_err(|error| Error::rejected(error, node.status))?;
        }

        let moved_keys = node.member.store().map.moved_keys();
        if self.moved_keys != moved_keys {
            // A removal does not depend on slots.
            *self = Self { moved_keys, removal: self.removal.take(), ..Self::default() };
        }

        match command {
            Stepwise::Keys => self.keys(args, client, out, node.member.keys(node.now)),
            Stepwise::Scan => scan(args, client, out, node),
            Stepwise::Flush => self.flush(args, client, out, node),
            Stepwise::Remove(removal) => {
                let request = Request { removal, args, database: client.database };
                self.remove(request, out, node)
            }
        }
    }

    /// The reply is a step of its own, so that it follows the commit of the last deletions.
    fn remove(&mut self, request: Request<'_>, out: &mut Replies, node: &mut JobContext<'_>) -> Result<bool> {
        let removal = self.removal.get_or_insert_default();
        if let Some(removed) = removal.result() {
            out.count(removed);
            return Ok(true);
        }

        self.receipt = removal.step(request, node)?;
        Ok(false)
    }

    fn keys(&mut self, args: Args<'_>, client: &Client, out: &mut Replies, view: View<'_, Heap>) -> Result<bool> {
        let options = ScanOptions::matching(Pattern(args.get(1)));
        let mut work = 0;
        self.names.limit = out.limit;
        while self.next_slot < view.slots() && work < STEP_WORK {
            let key = view.key_in(self.next_slot).filter(|key| key.database() == client.database);
            let cost = match key {
                Some(key) => append_if_matching(view, &key, &options, &mut self.names, &mut self.count)?,
                None => 1,
            };
            work += cost;
            self.next_slot += 1;
        }
        self.names.check_size()?;
        if self.next_slot < view.slots() {
            return Ok(false);
        }

        let start = out.len();
        if start == 0 {
            // This saves a copy of all names.
            std::mem::swap(&mut out.bytes, &mut self.names.bytes);
        }
        out.bytes.append(&mut self.names.bytes);
        out.wrap_in_array(start, self.count);
        Ok(true)
    }

    fn flush(&mut self, args: Args<'_>, client: &Client, out: &mut Replies, node: &mut JobContext<'_>) -> Result<bool> {
        let databases = flushed_databases(client, args)?;
        let view = node.member.keys(node.now);
        if self.next_slot >= view.slots() {
            out.ok();
            return Ok(true);
        }

        let slots = self.next_slot..self.next_slot.saturating_add(FLUSH_BATCH_SIZE).min(view.slots());
        self.next_slot = slots.end;
        let keys = slots.filter_map(|slot| view.key_in(slot)).filter(|key| databases.contains(&key.database()));
        let keys: Vec<_> = keys.map(Key::into_owned).collect();

        let ((), receipt) = node.member.transact(node.now, |tx| {
            for key in &keys {
                tx.discard(key);
            }
        });
        self.receipt = Some(receipt.map_err(|error| Error::rejected(error, node.status))?);
        Ok(false)
    }
}

/// Extends the index by one step until it is complete, and then replies with a page.
fn scan(args: Args<'_>, client: &Client, out: &mut Replies, node: &mut JobContext<'_>) -> Result<bool> {
    let view = node.member.keys(node.now);
    let is_complete = node.scan_index.build(view);
    if is_complete {
        scan_page(view, node.scan_index, &[], client.database, args, out)?;
    }
    Ok(is_complete)
}
