//! A node that remembers who has sent its latest input, so that the search can tell where a value came from.

use rumormill_core::storage::Heap;
use rumormill_core::{Member, Node, Now, Options, Rejected};
use rumormill_sim::{Machine, Seat};
use serde_json::{Value as Json, json};

use crate::support::wrapped::{Wrapped, Wrapper};

pub(super) struct Process {
    node: Node<Heap>,
    /// Empty if the latest input was not a message.
    latest_line: Vec<u8>,
}

/// The process that has sent a message.
pub(super) struct Sender {
    pub(super) seat: usize,
    pub(super) incarnation: u64,
}

impl Process {
    /// Starts a node whose `init` lists these members.
    pub(super) fn start(seat: Seat<'_>, mut options: Options, members: &[String]) -> Wrapped<Self> {
        options.config = seat.config(options.config);
        let mut node = Node::with_options(options).unwrap();

        let body = json!({"type": "init", "msg_id": 1, "node_id": seat.id, "node_ids": members});
        let init = json!({"src": "c0", "dest": seat.id, "body": body});
        node.handle_line(seat.now, init.to_string().as_bytes()).unwrap();
        Wrapped(Self { node, latest_line: Vec::new() })
    }

    pub(super) fn member(&self) -> &Member<Heap> {
        self.node.member().unwrap()
    }

    /// The member, for a client's call.
    pub(super) fn member_mut(&mut self) -> &mut Member<Heap> {
        self.latest_line.clear();
        self.node.member_mut().unwrap()
    }

    pub(super) fn latest_sender(&self) -> Option<Sender> {
        let message: Json = serde_json::from_slice(&self.latest_line).ok()?;
        let seat = message["src"].as_str()?.strip_prefix('n')?.parse().ok()?;

        // In the keyspace, the incarnation is the first of several numbers.
        let inc = &message["body"]["inc"];
        let incarnation = inc.as_u64().or(inc[0].as_u64())?;
        Some(Sender { seat, incarnation })
    }
}

impl Wrapper for Process {
    type Inner = Node<Heap>;

    fn inner(&self) -> &Node<Heap> {
        &self.node
    }

    fn inner_mut(&mut self) -> &mut Node<Heap> {
        &mut self.node
    }

    fn handle_line(&mut self, now: Now, line: &[u8]) -> Result<(), Rejected> {
        self.latest_line.clear();
        self.latest_line.extend_from_slice(line);
        Machine::handle_line(&mut self.node, now, line)
    }
}
