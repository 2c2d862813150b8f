//! Checks the compact form: every decodable message survives a round trip through either form, and no message makes a
//! node panic.

use rumormill_core::causality::Entry;
use rumormill_core::data_type::Application;
use rumormill_core::storage::{Heap, Limits, Storage as _, Tiny};
use rumormill_core::wire::gossip::{
    Compact, Form, Header, Holders, Inbound, Json, Lists, Name, Note, ReadChunks, Received, RowName,
};
use rumormill_core::wire::{Item, Kind, Message, Scratch};
use rumormill_core::{Change, Config, Member, Now, Options, Protocol};
use rumormill_sim::rewrite;

/// Checks the bytes both as a whole message and as the lists of a message that a node receives from a peer. A node with
/// the keyspace receives the whole message.
///
/// # Panics
/// If an invariant is violated.
pub fn check(bytes: &[u8]) {
    if let Some((kind, received)) = Compact::decode(bytes) {
        check_round_trip(kind, &received);
    }

    let mut node = InView::<Tiny>::new(shared_options());
    for flags in [0_u8, 0x38] {
        node.receive(flags, bytes);
    }
    node.converge();

    let mut options = shared_options();
    options.limits = Some(Limits { changing_members: 1, ..Tiny::LIMITS });
    options.protocol = Protocol::Keyspace;
    let mut node = InView::<Heap>::new(options);
    let _ = node.node.handle_compact(node.now, "b", bytes);
    node.converge();
}

fn shared_options() -> Options {
    Options::new(Config { incarnation: 7, ..Config::default() })
}

/// Returns the whole contents of a message as text.
fn contents<'a, L: Lists<'a>>(received: &Received<'a, L>) -> Vec<String> {
    let header = &received.header;
    // The same set has several representations.
    let members = |holders: &Holders<'_>| match holders {
        Holders::Listed(digits) => format!("{:?}", digits.iter().collect::<Vec<_>>()),
        Holders::Sender | Holders::All => format!("{holders:?}"),
    };
    let holders = members(&header.holders);
    let text = |name: &RowName<'_>| match name {
        RowName::Text(text) => text.chars().collect(),
        RowName::Own(epoch) => format!("own {epoch}"),
        RowName::Rank(rank, epoch) => format!("{rank} {epoch:?}"),
    };
    let relay = received.relay.map(|relay| text(&relay));
    let header = Header { holders: Holders::Sender, ..*header };
    let mut all = vec![format!("{header:?} {relay:?} {holders}")];

    all.extend(
        received
            .lists
            .incarnations()
            .map(|(name, incarnation)| format!("{} {incarnation}", name.chars().collect::<String>())),
    );
    all.extend(received.lists.digest().map(|(name, frontier)| format!("{} {frontier}", text(&name))));

    let Some(mut data) = received.lists.data() else { return all };
    while let Some((name, from)) = data.chunk() {
        let mut items = Vec::new();
        while let Some(item) = data.item() {
            items.push(describe_item(&item));
        }
        if !items.is_empty() {
            all.push(format!("{} {from} {items:?}", text(&name)));
        }
    }
    all
}

/// An integer has the same text in both of its representations.
fn describe_item(item: &Item<'_>) -> String {
    match item {
        Item::Int(int) => format!("{int}"),
        Item::Skip(dots) => format!("skip {dots}"),
        Item::Entry(raw) => match raw.resolve(&mut Scratch::default()) {
            Some(entry) if entry == Entry::bare(entry.args()[0]) => match entry.args() {
                [rumormill_core::causality::Arg::Int(int)] => format!("{int}"),
                _ => format!("{entry:?}"),
            },
            entry => format!("{entry:?}"),
        },
    }
}

/// Whether this version can decode and encode every entry.
fn can_be_written<'a, L: Lists<'a>>(received: &Received<'a, L>) -> bool {
    let Some(mut data) = received.lists.data() else { return true };
    while data.chunk().is_some() {
        while let Some(item) = data.item() {
            if let Item::Entry(raw) = item {
                let mut scratch = Scratch::default();
                let Some(entry) = raw.resolve(&mut scratch) else { return false };
                let is_known = entry.tag.0.is_ascii_alphanumeric() || entry.tag.0 == 0 || Note::of(&raw).is_some();
                if !is_known || entry.args().is_empty() {
                    return false;
                }
            }
        }
    }
    true
}

fn names_all_chunks_by_string<'a, L: Lists<'a>>(received: &Received<'a, L>) -> bool {
    let Some(mut data) = received.lists.data() else { return true };
    while let Some((name, _)) = data.chunk() {
        if !matches!(name, RowName::Text(_)) {
            return false;
        }
        while data.item().is_some() {}
    }
    true
}

/// Encodes a decoded message again.
fn write<'a, F: Form, L: Lists<'a>>(kind: Kind, received: &Received<'a, L>) -> Vec<u8> {
    rewrite::<F, L>(kind, received, ["a", "b"], |name| match name {
        // The whole string is used as the id, so it keeps any epoch suffix.
        RowName::Text(text) => (text.chars().collect(), Name::full("", 0)),
        RowName::Own(epoch) => (String::new(), Name { rank: Some((0, false)), is_own: true, ..Name::full("", epoch) }),
        RowName::Rank(rank, epoch) => {
            (String::new(), Name { rank: Some((rank, epoch.is_none())), ..Name::full("", epoch.unwrap_or(0)) })
        }
    })
}

fn check_round_trip<'a>(kind: Kind, received: &Received<'a, impl Lists<'a>>) {
    if !can_be_written(received) {
        return;
    }

    let before = contents(received);
    let message = write::<Compact, _>(kind, received);
    let (decoded_kind, compact) = Compact::decode(&message).expect("an encoded message decodes");
    assert_eq!(decoded_kind, kind);
    assert_eq!(contents(&compact), before);

    // JSON can only name rows by string.
    if received.header.ranked || !names_all_chunks_by_string(received) {
        return;
    }

    let line = write::<Json, _>(kind, received);
    let mut message = Message::new();
    message.decode(line.trim_ascii_end()).expect("an encoded line decodes");
    let Inbound::Ours(mut line) = Inbound::decode(kind, &message) else {
        panic!("the line should have an incarnation")
    };
    // This flag is for listeners that overhear a message, so only the compact form has it.
    line.header.has_notes = received.header.has_notes;
    assert_eq!(contents(&line), before);
}

/// A node that shares the view of its peers, so that it reads names by rank.
struct InView<S: Application> {
    node: Member<S>,
    peer: Member<S>,
    now: Now,
}

impl<S: Application> InView<S> {
    fn new(options: Options) -> Self {
        let now = Now::monotonic_ms(0);
        let join = |id| Member::join_with_options(options, id, ["a", "b"], now).expect("a two-node cluster is valid");
        let mut known = Self { node: join("a"), peer: join("b"), now };
        known.node.update(now, Change::Add(1)).expect("there is enough capacity");
        known.converge();
        known
    }

    /// Exchanges messages until both nodes converge, for at most 200 timeouts.
    fn converge(&mut self) {
        for _ in 0..200 {
            let Self { node, peer, now } = self;
            deliver(node, "a", peer, *now);
            deliver(peer, "b", node, *now);
            if node.is_settled() && peer.is_settled() {
                return;
            }

            let due = [node.poll_timeout(), peer.poll_timeout()].into_iter().flatten().map(|wakeup| wakeup.at).min();
            now.at = due.unwrap_or(now.at).max(now.at);
            node.handle_timeout(*now);
            peer.handle_timeout(*now);
        }
    }

    /// Delivers `lists` as a message from the peer, in the current view.
    fn receive(&mut self, flags: u8, lists: &[u8]) {
        let mut message = vec![0x10, flags];
        if flags != 0 {
            // `ord`, `echoed` and `relay`.
            message.extend([9, 1, 1, 0]);
        }
        message.extend([0; 16]);
        message.extend(self.node.gossip().view_name().to_le_bytes());
        message.extend(lists);

        let _ = self.node.clone().handle_overheard(self.now, "b", &message);
        let _ = self.node.handle_compact(self.now, "b", &message);
    }
}

fn deliver<S: Application>(from: &mut Member<S>, id: &str, to: &mut Member<S>, now: Now) {
    for _ in 0..64 {
        let mut message = Vec::new();
        if from.poll_compact(now, 1 << 12, &mut message).expect("there is enough capacity").is_none() {
            return;
        }
        to.handle_compact(now, id, &message).expect("the sender is a member");
    }
}
