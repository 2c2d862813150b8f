//! Checks the compact form: every decodable message survives a round trip through either form, and no message makes a
//! node panic.

use rumormill_core::causality::Entry;
use rumormill_core::data_type::Application;
use rumormill_core::storage::{Heap, Limits, Storage as _, Tiny};
use rumormill_core::wire::gossip::{
    Compact, Form, GcRound, Header, Holders, Json, Letter, Lists, Name, Note, ReadChunks, Received, RowName,
};
use rumormill_core::wire::{Item, Kind, Message, Scratch};
use rumormill_core::{Change, Config, Member, Now, Options};
use rumormill_sim::rewrite;

/// Checks the bytes both as a whole message and as the lists of a message that a node receives from a peer. A
/// node at feature level 1 receives the whole message.
///
/// # Panics
/// If an invariant is violated.
pub fn check(bytes: &[u8]) {
    if let Some((kind, received)) = Compact::decode(bytes) {
        same_again(kind, &received);
    }
    let mut node = Known::<Tiny>::new(options_of_both());
    for flags in [0_u8, 0x38] {
        node.takes(flags, bytes);
    }
    node.goes_on();

    for level in [1, 2] {
        let mut options = options_of_both();
        (options.limits, options.feature_level) = (Some(Limits { changing_members: 1, ..Tiny::LIMITS }), level);
        let mut node = Known::<Heap>::new(options);
        assert_eq!(node.node.feature_level(), level);
        let _ = node.node.handle_compact(node.now, "b", bytes);
        node.goes_on();
    }
}

fn options_of_both() -> Options {
    Options::new(Config { incarnation: 7, ..Config::default() })
}

/// Everything in a message, as text.
fn all<'a, L: Lists<'a>>(received: &Received<'a, L>) -> Vec<String> {
    let header = &received.header;
    // The same set may be kept in different ways.
    let members = |holders: &Holders<'_>| match holders {
        Holders::Listed(digits) => format!("{:?}", digits.iter().collect::<Vec<_>>()),
        Holders::Sender | Holders::All => format!("{holders:?}"),
    };
    let sets = [Some(members(&header.holders)), header.gc_round.map(|gc| members(&gc.reached))];
    let gc_round = header.gc_round.map(|gc| GcRound { reached: Holders::Sender, ..gc });
    let text = |name: &RowName<'_>| match name {
        RowName::Text(text) => text.chars().collect(),
        RowName::Own(life) => format!("own {life}"),
        RowName::Rank(rank, life) => format!("{rank} {life:?}"),
    };
    let relay = received.relay.map(|relay| text(&relay));
    let header = Header { holders: Holders::Sender, gc_round, ..*header };
    let mut all = vec![format!("{header:?} {relay:?} {sets:?}")];
    all.extend(
        received.lists.sessions().map(|(name, session)| format!("{} {session}", name.chars().collect::<String>())),
    );
    all.extend(received.lists.digest().map(|(name, frontier)| format!("{} {frontier}", text(&name))));
    let Some(mut data) = received.lists.data() else { return all };
    while let Some((name, from)) = data.chunk() {
        let mut items = Vec::new();
        while let Some(item) = data.item() {
            items.push(match item {
                Item::Int(int) => format!("{int}"),
                Item::Skip(dots) => format!("skip {dots}"),
                Item::Entry(raw) => match raw.resolve(&mut Scratch::default()) {
                    Some(entry) if entry == Entry::bare(entry.args()[0]) => match entry.args() {
                        [rumormill_core::causality::Arg::Int(int)] => format!("{int}"),
                        _ => format!("{entry:?}"),
                    },
                    entry => format!("{entry:?}"),
                },
            });
        }
        if !items.is_empty() {
            all.push(format!("{} {from} {items:?}", text(&name)));
        }
    }
    all
}

/// Whether each entry is one that this version can read and write.
fn can_be_written<'a, L: Lists<'a>>(received: &Received<'a, L>) -> bool {
    let mut data = received.lists.data();
    while let Some((_, _)) = data.as_mut().and_then(ReadChunks::chunk) {
        while let Some(item) = data.as_mut().and_then(ReadChunks::item) {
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

/// Writes what was read.
fn write<'a, F: Form, L: Lists<'a>>(kind: Kind, received: &Received<'a, L>) -> Vec<u8> {
    rewrite::<F, L>(kind, received, ["a", "b"], |name| match name {
        // All of a text counts as the id, so a life stays in it.
        RowName::Text(text) => (text.chars().collect(), Name::full("", 0)),
        RowName::Own(life) => (String::new(), Name { rank: Some((0, false)), is_own: true, ..Name::full("", life) }),
        RowName::Rank(rank, life) => {
            (String::new(), Name { rank: Some((rank, life.is_none())), ..Name::full("", life.unwrap_or(0)) })
        }
    })
}

fn same_again<'a>(kind: Kind, received: &Received<'a, impl Lists<'a>>) {
    if !can_be_written(received) {
        return;
    }
    let before = all(received);
    let message = write::<Compact, _>(kind, received);
    let (again, compact) = Compact::decode(&message).expect("what was written is read");
    assert_eq!((again, all(&compact)), (kind, before.clone()));
    // A line names all rows by text.
    let mut data = received.lists.data();
    let mut names = std::iter::from_fn(|| {
        let chunks = data.as_mut()?;
        let (name, _) = chunks.chunk()?;
        while chunks.item().is_some() {}
        Some(name)
    });
    if received.header.ranked || names.any(|name| !matches!(name, RowName::Text(_))) {
        return;
    }
    let line = write::<Json, _>(kind, received);
    let mut message = Message::new();
    message.decode(line.trim_ascii_end()).expect("what was written is a line");
    let Letter::Ours(line) = Letter::decode(kind, &message) else { panic!("it has a session") };
    assert_eq!(all(&line), before);
}

/// A node that shares the view of its peers, so that it reads names by rank.
struct Known<S: Application> {
    node: Member<S>,
    peer: Member<S>,
    now: Now,
}

impl<S: Application> Known<S> {
    fn new(options: Options) -> Self {
        let now = Now::monotonic_ms(0);
        let join = |id| Member::join_with_options(options, id, ["a", "b"], now).expect("a cluster of two");
        let mut known = Self { node: join("a"), peer: join("b"), now };
        known.node.update(now, Change::Add(1)).expect("there is room");
        known.goes_on();
        known
    }

    /// Both talk until they agree. They have to, whatever one of them was told.
    fn goes_on(&mut self) {
        for _ in 0..200 {
            let Self { node, peer, now } = self;
            hand_over(node, "a", peer, *now);
            hand_over(peer, "b", node, *now);
            if node.is_settled() && peer.is_settled() {
                return;
            }
            let due = [node.poll_timeout(), peer.poll_timeout()].into_iter().flatten().map(|wakeup| wakeup.at).min();
            now.at = due.unwrap_or(now.at).max(now.at);
            node.handle_timeout(*now);
            peer.handle_timeout(*now);
        }
    }

    /// The peer seems to say these lists, in the present view.
    fn takes(&mut self, flags: u8, lists: &[u8]) {
        let mut message = vec![0x10, flags];
        if flags != 0 {
            // `ord`, `echoed` and `relay`.
            message.extend([9, 1, 1, 0]);
        }
        message.extend([0; 16]);
        message.extend(self.node.gossip().view_name().to_le_bytes());
        message.extend(lists);
        let _ = self.node.handle_compact(self.now, "b", &message);
    }
}

fn hand_over<S: Application>(from: &mut Member<S>, id: &str, to: &mut Member<S>, now: Now) {
    for _ in 0..64 {
        let mut message = Vec::new();
        if from.poll_compact(now, 1 << 12, &mut message).expect("there is room").is_none() {
            return;
        }
        to.handle_compact(now, id, &message).expect("it is a message of a member");
    }
}
