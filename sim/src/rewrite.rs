//! Re-encodes a decoded peer message, for tools that convert or compare encodings.

use rumormill_core::causality::{Arg, Entry};
use rumormill_core::storage::{Storage as _, Tiny};
use rumormill_core::wire::gossip::{Form, Lists, Name, ReadChunks as _, Received, RowName, SizeLimit, Writer};
use rumormill_core::wire::{Item, Kind, Out, Scratch};

/// Encodes a message from `from` to `to` in the form `F`. `name` maps each row to its id and the rest of its [`Name`].
/// Entries that this version cannot read are omitted.
#[must_use]
pub fn rewrite<'a, F: Form, L: Lists<'a>>(
    kind: Kind,
    received: &Received<'a, L>,
    [from, to]: [&str; 2],
    name: impl Fn(RowName<'_>) -> (String, Name<'static>),
) -> Vec<u8> {
    let mut message = Vec::new();
    let mut out = Out::new(&mut message);
    let head = format!("{{\"src\": \"{from}\", \"dest\": \"");
    // The size limit is effectively infinite, so nothing is truncated.
    let size_limit = SizeLimit::<F>::new(usize::MAX / 2, &Tiny::LIMITS, true);
    let mut writer = Writer::new(&mut out, size_limit, head.as_bytes(), to, kind);
    writer.header(&received.header, received.relay);

    let mut list = writer.incarnations();
    for (id, incarnation) in received.lists.incarnations() {
        assert!(list.incarnation(&id.chars().collect::<String>(), incarnation));
    }
    list.end();

    let mut list = writer.digest();
    for (row, frontier) in received.lists.rows() {
        let (node, rest) = name(row);
        assert!(list.row(Name { node: &node, ..rest }, frontier));
    }
    list.end();
    if received.header.control.is_some_and(|control| control.random) {
        writer.random();
    }

    if let Some(mut chunks) = received.lists.data() {
        while let Some((row, first)) = chunks.chunk() {
            let (node, rest) = name(row);
            let mut data = writer.data();
            data.begin(Name { node: &node, ..rest }, first);
            while let Some(item) = chunks.item() {
                let fits = match item {
                    Item::Int(int) => data.entry(0, &Entry::bare(Arg::Int(int))),
                    Item::Skip(dots) => data.skip(dots),
                    Item::Entry(raw) => match raw.resolve(&mut Scratch::default()) {
                        Some(entry) => data.entry(0, &entry),
                        None => continue,
                    },
                };
                assert!(fits);
            }
            data.end();
        }
    }

    writer.finish(&received.header);
    out.finish().expect("a Vec is never full");
    message
}
