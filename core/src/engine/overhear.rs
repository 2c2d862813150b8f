//! Handles a message that was addressed to another member, using only the parts that are true for any member.
//! `docs/internals/wire.md` lists them, with the reasons.

use super::Engine;
use super::merge::seq_after;
use super::receive::{Reading, Stranger};
use crate::causality::{Arg, Dot, Entry};
use crate::replicated::{Product, is_archive};
use crate::time::Now;
use crate::wire::Item;
use crate::wire::gossip::{Lists, ReadChunks as _, Received};

impl<S: Product> Engine<S> {
    /// Like [`Engine::receive`], but queues no answer. O(length of the message).
    pub(crate) fn overhear<'m, L: Lists<'m>>(
        &mut self,
        now: Now,
        src: &str,
        mut message: Received<'m, L>,
    ) -> Result<(), Stranger> {
        let Some(from) = self.peer(src) else {
            self.stats.strangers += 1;
            return Err(Stranger);
        };

        // With the keyspace, the entries that a node may receive depend on its check-in with the sender. Notes are
        // meant for the recipient.
        let uses_keyspace = self.uses_keyspace() || message.header.level.is_some();
        if uses_keyspace || message.header.has_notes {
            return Ok(());
        }

        let Some(view) = self.resolve_view(from, &mut message.header) else { return Ok(()) };
        if self.is_impossible_incarnation(message.header.incarnation) {
            return Ok(());
        }
        let Some(incoming) = self.gossip.begin_overheard(from, message.header.incarnation, now.at) else {
            return Ok(());
        };
        self.ensure_gossip_started(now);

        let mut reading = Reading::new(now, &message, Some(view), incoming, uses_keyspace);
        self.merge_next_entries(&mut reading);
        if !self.is_outdated_by_entries(&reading) {
            self.record_incarnations(&mut reading);
            self.record_digest(&mut reading);
            self.gossip.end_overheard(&reading.incoming, &message.header, &self.replica);
        }

        self.advance_departure(now.at);
        self.check_convergence();
        self.free_reset_parts_of_board(now.at);
        Ok(())
    }

    /// Merges each entry that directly follows this node's frontier. The sender has chosen gaps and skips by what the
    /// recipient stores, which this node may be missing.
    fn merge_next_entries<'m, L: Lists<'m>>(&mut self, reading: &mut Reading<'_, 'm, L>) {
        self.begin_plain_merge(reading);
        let Some(mut chunks) = reading.message.lists.data() else { return };

        while let Some((name, mut seq)) = chunks.chunk() {
            let row = self.open_row(reading, name);
            while let Some(item) = chunks.item() {
                let previous_seq = seq;
                seq = seq_after(previous_seq, &item);

                let Some(row) = row else { continue };
                let causality = &self.replica.causality;
                let follows_frontier = causality.rows.get(row).frontier == previous_seq;
                if !follows_frontier || is_archive(causality, row) {
                    continue;
                }

                let dot = Dot { row, seq };
                match item {
                    Item::Int(int) => _ = self.merge(reading, dot, &Entry::bare(Arg::Int(int))),
                    Item::Entry(raw) => _ = self.merge_raw(reading, dot, &raw),
                    Item::Skip(_) => {}
                }
            }

            if let Some(row) = row {
                self.replica.close(row);
            }
        }

        self.sync_membership(reading.now.at);
        self.schedule_expiry_scan(reading.now.at);
    }
}
