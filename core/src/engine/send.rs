//! Writes the message that gossip has planned for a peer, from the current state.

use core::marker::PhantomData;

use super::Engine;
use super::level1::announcements;
use crate::causality::{Causality, Dot, Entry, Range, RowId};
use crate::gossip::{Ended, Named, Outgoing, Page, Plan, RESTARTING};
use crate::header::{Control, Digits, GcRound, Header, Holders, LevelHeader, Refuses};
use crate::id::NodeIndex;
use crate::output::{Sink, SinkFull};
use crate::replicated::{Lane, Product};
use crate::storage::{Limits, Part as _};
use crate::time::Now;
use crate::wire::gossip::{Data, Form, Name, Note, RowName, SizeLimit, Writer};
use crate::wire::{Kind, Out, Str};

/// Entry limit of a message with [`Options::fast_transfers`](crate::Options::fast_transfers), unless one transaction
/// has more.
pub(super) const MESSAGE_ENTRIES_MAX: usize = 4_096;

impl<S: Product> Engine<S> {
    /// Whether a message to a peer is ready to be sent.
    #[inline]
    pub(crate) fn has_message(&self) -> bool {
        (self.gossip.is_waiting() || self.next_probe().is_some()) && !self.withholds_gossip()
    }

    /// The receiver of the next message.
    pub(crate) fn next_peer(&self) -> Option<NodeIndex> {
        self.next_probe().or_else(|| self.gossip.next_peer())
    }

    /// Writes the next message to a peer from the current state, in at most `max` bytes. Returns the peer, or `None`
    /// if no message is pending. `head` is the prefix of this node's lines, and `number` is the message id.
    ///
    /// Gossip plans the message and selects its contents. Afterwards gossip records where the message was truncated.
    #[inline(never)]
    pub(crate) fn write<W: Sink, F: Form>(
        &mut self,
        now: Now,
        max: usize,
        head: &[u8],
        number: u64,
        sink: &mut W,
    ) -> Result<Option<NodeIndex>, SinkFull> {
        let level = self.level_header(None, now);
        let size_limit = self.size_limit::<F>(max, level.is_some());
        if self.next_probe().is_some() {
            return self.write_probe(now, size_limit, head, number, sink);
        }
        let Some(mut plan) = self.gossip.plan(&self.replica, max, now.at) else { return Ok(None) };
        let to = plan.to();
        if self.is_in_outage(to) {
            plan.withhold_entries();
        }
        let mut out = Out::new(sink);
        let (named, ended) = self.draft(&plan, level).write(&mut out, size_limit, head, number);
        let done = out.finish();
        self.stats.gossip_messages_sent += 1;
        self.gossip.written(plan, named, ended, *done.as_ref().unwrap_or(&0), &mut self.replica);
        done.map(|_| Some(to))
    }

    /// Divides `max` bytes among the parts of a message.
    #[inline(always)]
    fn size_limit<F: Form>(&self, max: usize, has_level_header: bool) -> SizeLimit<F> {
        // The state can contain longer strings than clients may currently write.
        let limits = Limits { text_bytes: self.configured_text_bytes(), ..*self.limits };
        let size_limit = SizeLimit::new(max, &limits, self.config.strategy.sends_control());
        if has_level_header { size_limit.with_level() } else { size_limit }
    }

    /// Selects the contents of a planned message.
    #[inline(always)]
    fn draft<'t, F: Form>(&'t self, plan: &'t Plan, level: Option<LevelHeader>) -> Draft<'t, S, F> {
        let outgoing = self.gossip.outgoing(plan, &self.replica);
        let is_unsaved = S::MEMBERS_CHANGE && self.journal.is_some() && self.replica.store.members.is_unsaved();
        Draft {
            // While a membership entry is not durable, the header advertises a different view, so ranks cannot be used.
            ranked: !F::IS_LINE && !is_unsaved && outgoing.shares_view(),
            engine: self,
            outgoing,
            to: plan.to(),
            lane: plan.lane(),
            level,
            is_unsaved,
            form: PhantomData,
        }
    }
}

/// A message that is about to be written: its contents, and how it names members and rows.
pub(super) struct Draft<'t, S: Product, F: Form> {
    pub(super) engine: &'t Engine<S>,
    pub(super) outgoing: Outgoing<'t, S>,
    to: NodeIndex,
    pub(super) lane: Lane,
    /// Present from feature level 1 on.
    level: Option<LevelHeader>,
    /// Whether some membership entry is not durable yet.
    is_unsaved: bool,
    /// Whether members are named by their ranks.
    ranked: bool,
    form: PhantomData<F>,
}

impl<S: Product, F: Form> Draft<'_, S, F> {
    /// Writes the message, in the order of docs/internals/wire.md.
    fn write<W: Sink>(
        &self,
        out: &mut Out<'_, W>,
        size_limit: SizeLimit<F>,
        head: &[u8],
        number: u64,
    ) -> (Named, Ended) {
        let Self { engine, outgoing, .. } = self;
        let causality = &engine.replica.causality;
        let kind = match self.lane {
            Lane::Push => Kind::Gossip,
            Lane::Tick => Kind::Replicate,
        };
        let size_limit = match self.large_entry() {
            Some(huge_bytes) => size_limit.with_large_entry().with_entry_bytes(huge_bytes),
            None => size_limit,
        };
        let mut writer = Writer::new(out, size_limit, head, causality.members.id(self.to), kind);
        if F::IS_LINE && !engine.gossip.is_restarting() {
            self.for_other_implementations(&mut writer);
        }
        let mut header = self.header();
        writer.header(&header, outgoing.control().and_then(|control| self.relay(control.relay?)));
        let mut list = writer.incarnations();
        let named =
            outgoing.incarnations(|node, incarnation| list.incarnation(causality.members.id(node), incarnation));
        list.end();
        let mut list = writer.digest();
        let listed =
            outgoing.digest(|row, number| Some(row) == outgoing.tentative_row() || list.row(self.name(row), number));
        if S::ADJUSTABLE {
            announcements((engine.feature_level(), engine.allowed_level())).all(|name| list.row(name, 0));
        }
        list.end();
        if outgoing.control().is_some_and(|control| control.random) {
            writer.random();
        }
        let ended = outgoing.entries(listed, &mut EntryWriter::new(self, writer.data()));
        (header.full, header.want, header.number) = (ended.full, ended.want, Some(number.cast_signed()));
        writer.finish(&header);
        (named, ended)
    }

    /// Present if the message has extra space for a large entry: the bytes that it has beyond that for a huge value.
    fn large_entry(&self) -> Option<usize> {
        self.engine.has_large_entries().then(|| self.engine.huge_entry_bytes())
    }

    /// The encoded length of each entry in a range.
    fn lengths(&self, range: Range) -> impl Iterator<Item = usize> {
        let mut entries = self.engine.replica.entries(range);
        core::iter::from_fn(move || entries.next().map(|(_, entry, _)| F::entry_len(&entry)))
    }

    /// Whether entries and skips carry notes, and transactions stay together.
    const fn has_notes(&self) -> bool {
        S::ADJUSTABLE && self.level.is_some()
    }

    /// JSON lines always name nodes by id.
    const fn is_ranked(&self) -> bool {
        !F::IS_LINE && self.ranked
    }

    /// The name of a row in this message.
    #[inline]
    pub(super) fn name(&self, row: RowId) -> Name<'_> {
        let Causality { rows, members, .. } = &self.engine.replica.causality;
        let row = rows.get(row);
        let rank = if self.is_ranked() { self.outgoing.rank(row) } else { None };
        let is_own = self.is_ranked() && row.node == members.me();
        Name { node: members.id(row.node), epoch: row.epoch, rank, is_own }
    }

    /// Builds the header, except for the fields that depend on the lists written later.
    fn header(&self) -> Header<'_> {
        let agreement = self.outgoing.agreement();
        let holders = if agreement.is_complete() {
            Holders::All
        } else if agreement.count() > 1 {
            Holders::Listed(Digits::Bits { words: agreement.words(), count: agreement.digits() })
        } else {
            Holders::Sender
        };
        let refuses = if self.outgoing.has_no_row() {
            Refuses::Row
        } else if self.outgoing.refuses() {
            Refuses::Something
        } else {
            Refuses::Nothing
        };
        let gc_round = self.outgoing.gc_round().map(|(round, epoch, reached)| {
            let digits = Digits::Bits { words: reached.words(), count: reached.digits() };
            let reached = if reached.count() > 1 { Holders::Listed(digits) } else { Holders::Sender };
            GcRound { round, epoch, reached }
        });
        // An acknowledgement is only valid for a known incarnation of the peer.
        let receiver = self.outgoing.incarnation_of_peer();
        let acknowledged =
            |control: Control| Control { echoed: control.echoed.filter(|_| receiver.is_some()), ..control };
        Header {
            ranked: self.is_ranked(),
            incarnation: self.engine.gossip.incarnation(),
            level: self.level.filter(|_| S::ADJUSTABLE),
            control: self.outgoing.control().map(acknowledged),
            echoed_incarnation: receiver.unwrap_or(0),
            sum: Some(if self.outgoing.tentative_row().is_some() { RESTARTING } else { self.engine.replica.sum() }),
            // After a crash this node would lose unsaved membership entries, so it advertises a different view and does
            // not count as agreeing yet.
            view: Some(agreement.view() ^ u64::from(self.is_unsaved)),
            holders,
            refuses,
            floor_us: self.engine.replica.store.map.watermark().stamp_us,
            gc_round,
            ..Header::default()
        }
    }

    fn relay(&self, relay: NodeIndex) -> Option<RowName<'_>> {
        let members = &self.engine.replica.causality.members;
        if self.is_ranked() {
            return members.ranks().rank(relay).map(|rank| RowName::Rank(rank, None));
        }
        Some(RowName::Text(Str::literal(members.id(relay))))
    }
}

/// Writes the entries of a message row by row, with the rows' wire names.
struct EntryWriter<'o, 'w, 'n, S: Product, W: Sink, F: Form> {
    draft: &'n Draft<'n, S, F>,
    data: Data<'o, 'w, 'n, W, F>,
    /// `None` if only its size limits the message.
    entries_left: Option<S::Chosen<usize>>,
    row: RowId,
    /// The last dot that the current chunk covers so far.
    seq: u64,
    /// The end of the last transaction for which space was checked.
    reserved_to: u64,
    /// The horizon of the chunk's row; 0 once a note has stated it.
    horizon: u64,
}

impl<'o, 'w, 'n, S: Product, W: Sink, F: Form> EntryWriter<'o, 'w, 'n, S, W, F> {
    #[inline(always)]
    fn new(draft: &'n Draft<'n, S, F>, mut data: Data<'o, 'w, 'n, W, F>) -> Self {
        if let Some(huge_bytes) = draft.large_entry() {
            data.reserve_huge_entry(huge_bytes);
        }
        let entries_left = draft.engine.fast_transfers.as_ref().and_then(|_| S::Chosen::new(MESSAGE_ENTRIES_MAX));
        Self { draft, data, entries_left, row: RowId(0), seq: 0, horizon: 0, reserved_to: 0 }
    }

    /// Writes a skip and an entry with the notes of feature level 1.
    fn annotated(&mut self, superseded: u64, entry: Option<&Entry<'_>>, deadline_us: Option<u64>) -> bool {
        let map = &self.draft.engine.replica.store.map;
        let horizon = (superseded > 0 && self.seq < self.horizon).then_some(Note::Horizon(self.horizon));
        let note = match entry {
            Some(_) => deadline_us.map(|deadline_us| Note::Remaining(map.remaining_ms(deadline_us))),
            None => map.first_hole(Range::of(Dot { row: self.row, seq: self.seq + 1 })).map(|_| Note::Hole),
        };
        if horizon.is_some() {
            self.horizon = 0;
        }
        self.seq += superseded + u64::from(entry.is_some());
        self.data.annotated([horizon, note], superseded, entry)
    }

    /// Whether the entry after `superseded` dots may be written. A transaction that does not fit waits for the next
    /// message, unless it starts this one.
    fn may_start(&mut self, superseded: u64) -> bool {
        let (row, seq) = (self.row, self.seq + superseded + 1);
        let Some(transactions) = self.draft.engine.transactions().filter(|_| seq > self.reserved_to) else {
            return true;
        };
        self.reserved_to = transactions.end_of(Dot { row, seq });
        if self.reserved_to == seq {
            return true;
        }
        let last = self.reserved_to;
        let has_count = self.entries_left.as_deref().is_none_or(|left| last - seq < *left as u64);
        let has_space = |bytes| self.data.has_space((last - seq) as usize + 1, bytes);
        if has_count && transactions.bytes_max(Dot { row, seq }).is_some_and(has_space) {
            return true;
        }
        let range = Range { row, after: seq - 1, last };
        if self.data.has_data() {
            return has_count && self.data.reserve(self.draft.lengths(range));
        }
        if let Some((entries, bytes)) = self.enlarge(range)
            && entries < superseded + last - range.after
        {
            // Later changes have superseded a part of the transaction, which is incomplete without them.
            let frontier = self.draft.engine.replica.causality.rows.get(row).frontier.max(last);
            let mut later = self.draft.lengths(Range { row, after: last, last: frontier });
            if later.try_fold(2 * bytes, usize::checked_sub).is_some() {
                self.enlarge(Range { last: frontier, ..range });
            }
        }
        true
    }

    /// Makes an empty message large enough for a range, if the peer accepts that size. Returns its entries and bytes.
    fn enlarge(&mut self, range: Range) -> Option<(u64, usize)> {
        let (mut entries, mut bytes) = (0, 0);
        let lengths = self.draft.lengths(range).inspect(|len| (entries, bytes) = (entries + 1, bytes + len));
        self.data.reserve(lengths).then_some(())?;
        self.entries_left.as_deref_mut().into_iter().for_each(|left| *left = entries.max(*left));
        self.reserved_to = range.last;
        Some((entries as u64, bytes))
    }
}

impl<S: Product, W: Sink, F: Form> Page for EntryWriter<'_, '_, '_, S, W, F> {
    fn bound(&mut self, bytes: usize) {
        self.data.bound(bytes);
    }

    fn begin(&mut self, row: RowId, from: u64) {
        (self.row, self.reserved_to) = (row, 0);
        (self.seq, self.horizon) = (from, self.draft.engine.replica.store.map.horizon(row));
        self.data.begin(self.draft.name(row), from);
    }

    fn entry(&mut self, superseded: u64, entry: &Entry<'_>) -> bool {
        self.entry_until(superseded, entry, None)
    }

    #[inline]
    fn entry_until(&mut self, superseded: u64, entry: &Entry<'_>, deadline_us: Option<u64>) -> bool {
        if self.draft.has_notes() && !self.may_start(superseded) {
            return false;
        }
        match self.entries_left.as_deref_mut() {
            Some(0) => return false,
            Some(left) => *left -= 1,
            None => {}
        }
        if self.draft.has_notes() {
            self.annotated(superseded, Some(entry), deadline_us)
        } else {
            self.data.entry(superseded, entry)
        }
    }

    fn skip(&mut self, superseded: u64) -> bool {
        if self.draft.has_notes() { self.annotated(superseded, None, None) } else { self.data.skip(superseded) }
    }

    fn end(&mut self) -> bool {
        self.data.end()
    }
}
