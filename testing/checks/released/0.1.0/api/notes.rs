//! A data type of one's own: a table, trees over it, and requests.

use rumormill_core::data_type::{
    Arg, At, Causality, Ends, Entry, Lane, Link, Linked, Merged, Product, Refused, Replicated, Replied, Request,
    RequestContext, RequestError, Requests, RowId, Strings, Tag, Waiting, With, mix2,
};
use rumormill_core::storage::{Buf, Heap, Limits, Storage};
use rumormill_core::{Bound, Change, Dot, Value};

/// A log of numbers: each change is one item, and stays.
pub(super) struct Notes<S: Storage> {
    items: S::PerValue<Item>,
    rows: S::PerRow<Ends>,
    sum: u64,
}

impl<S: Storage> Clone for Notes<S> {
    fn clone(&self) -> Self {
        Self { items: self.items.clone(), rows: self.rows.clone(), sum: self.sum }
    }
}

#[derive(Clone)]
pub(super) struct Item {
    link: Link,
    number: i64,
}

impl Linked for Item {
    fn link(&self) -> &Link {
        &self.link
    }
    fn link_mut(&mut self) -> &mut Link {
        &mut self.link
    }
}

pub(super) const NOTE: Tag = Tag(b'z');
const NOTES_MAX: usize = 8;

impl<S: Storage> Notes<S> {
    fn find(&self, row: RowId, seq: u64) -> bool {
        self.rows
            .get(row.at())
            .and_then(|ends| ends.floor(&self.items, seq))
            .is_some_and(|at| self.items[at as usize].link.seq == seq)
    }
    pub(super) fn numbers(&self) -> Vec<i64> {
        let mut all: Vec<i64> = self.items.iter().map(|item| item.number).collect();
        all.sort_unstable();
        all
    }
}

// `S` has the containers of the table, and `N` is the storage of the node, which is `With<S, Notes<S>>`.
impl<N: Storage, S: Storage> Replicated<N> for Notes<S> {
    const LANE: Lane = Lane::Push;
    fn unfilled(limits: &Limits) -> Self {
        Self { items: Buf::with_limit(limits.values), rows: Buf::with_limit(limits.rows), sum: 0 }
    }
    fn fill(&mut self, limits: &Limits, _: u64) {
        self.rows.fill_to(limits.rows, Ends::empty());
    }
    fn owns(tag: Tag) -> bool {
        tag == NOTE
    }
    fn merge(&mut self, _: &mut Causality<N>, dot: Dot, entry: &Entry<'_>) -> Result<Merged, Refused> {
        let [Arg::Int(number)] = *entry.args() else { return Err(Refused::Unreadable) };
        if self.find(dot.row, dot.seq) {
            return Ok(Merged::Superseded);
        }
        if self.items.len() == NOTES_MAX {
            return Err(Refused::Full(Bound::Own(&"notes full")));
        }
        let at = self.items.len() as u32;
        self.items
            .push(Item { link: Link::new(dot.seq, dot.row.0), number })
            .map_err(|_| Refused::Full(Bound::Own(&"notes full")))?;
        self.rows[dot.row.at()].insert(&mut self.items, at);
        self.sum = self.sum.wrapping_add(mix2(u64::from(NOTE.0), number.cast_unsigned()));
        Ok(Merged::Applied)
    }
    fn covers(&self, _: &Causality<N>, dot: Dot, entry: &Entry<'_>) -> bool {
        !matches!(*entry.args(), [Arg::Int(_)]) || self.find(dot.row, dot.seq)
    }
    fn seek(&self, row: RowId, after: u64) -> Option<At> {
        self.rows.get(row.at())?.seek(&self.items, after).map(At::slot)
    }
    fn next(&self, at: At) -> Option<At> {
        Ends::next(&self.items, at.slot).map(At::slot)
    }
    fn seq(&self, at: At) -> u64 {
        self.items[at.slot as usize].link.seq
    }
    fn entry<'a>(&'a self, at: At, _: &'a Causality<N>) -> Entry<'a> {
        Entry::one(NOTE, Arg::Int(self.items[at.slot as usize].number))
    }
    fn fingerprint(&self) -> u64 {
        self.sum
    }
    fn check(
        &self,
        causality: &Causality<N>,
        dot: Dot,
        entry: &Entry<'_>,
        waiting: Waiting,
    ) -> Result<Merged, Refused> {
        if self.covers(causality, dot, entry) {
            return Ok(Merged::Superseded);
        }
        if self.items.len() + waiting.entries >= NOTES_MAX {
            return Err(Refused::Full(Bound::Own(&"notes full")));
        }
        Ok(Merged::Applied)
    }
}

impl<N: Product<Own = Self>, S: Storage> Requests<N> for Notes<S> {
    const NAMES: &'static [&'static str] = &["note", "notes"];
    fn handle(
        name: &'static str,
        request: &Request<'_>,
        texts: &mut Strings<N>,
        mut cx: RequestContext<'_, N>,
    ) -> Result<Replied, RequestError> {
        match name {
            "note" => {
                if request.has("as")? {
                    request.value("as", &mut texts[0])?;
                }
                let number = request.int("number", -100, 100)?;
                if number == 13 {
                    return Err(RequestError::new(14, "no thirteen"));
                }
                let new = cx.change(Change::Entry(Entry::one(NOTE, Arg::Int(number))))?;
                cx.reply("note_ok", |fields| {
                    fields.int("new", i64::from(new)).null("nothing");
                })
            }
            "notes" => {
                let all = cx.store().own.numbers();
                let me = cx.me().to_owned();
                cx.reply("notes_ok", |fields| {
                    fields.list("numbers", all.iter().map(|n| Value::Int(*n))).value("me", Value::Text(&me));
                })
            }
            _ => Err(RequestError::UNKNOWN_TYPE),
        }
    }
}

pub(super) type Noted = With<Heap, Notes<Heap>>;
