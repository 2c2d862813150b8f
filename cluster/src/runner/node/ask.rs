//! What the task of the node is told and asked.

use std::sync::Arc;

use rumormill_core::storage::Heap;
use rumormill_core::{Member, Node, Now, UpdateError};
use tokio::sync::{mpsc, oneshot};

use crate::Error;
use crate::runner::feed::Feed;
use crate::runner::index::Index;
use crate::runner::transport::Bytes;

/// A message from the network.
#[derive(Debug)]
pub enum Input {
    /// There is a link to this peer. Messages for it go to `queue`.
    Up { peer: Arc<str>, id: u64, queue: mpsc::Sender<Bytes> },
    /// The link with this id has ended.
    Down { peer: Arc<str>, id: u64 },
    /// Gossip of a peer, in either form.
    Gossip { peer: Arc<str>, message: Bytes },
}

/// What somebody does with the node, in its task.
pub type Look = Box<dyn FnOnce(&mut Node<Heap>, &mut Feed, &mut Index, Now) + Send>;

/// Makes a change.
pub type Make = Box<dyn FnOnce(&mut Member<Heap>, Now) -> Result<(), UpdateError> + Send>;

/// A message from this side.
pub enum Ask {
    Line(Line),
    /// Somebody looks at the node, or changes it without a reply.
    Look(Look),
    /// A node that knows nobody wants to be a member, in this session.
    Admit {
        peer: Arc<str>,
        session: u64,
        refused: oneshot::Sender<String>,
    },
    /// This member does not take this node for one.
    Speak {
        peer: Arc<str>,
    },
    /// Nobody has reached this member for a long time.
    Forget {
        peer: Arc<str>,
    },
    /// The names and rows of nodes that have gone can be dropped: no member needs them, and no other one is asked to do it.
    Archive,
    /// A change waits until so many members have it: the latest one, or that with a number. If there are fewer members than that, a change
    /// with a number does not wait.
    Copies {
        change: Option<u64>,
        members: usize,
        reply: oneshot::Sender<usize>,
    },
    /// A change, and who waits until it is in the state, and on the disk if there is one.
    Change {
        make: Make,
        made: oneshot::Sender<Result<u64, Error>>,
    },
    /// The process is to end.
    Stop,
}

/// A request as a line for the core.
#[derive(Debug)]
pub struct Line {
    pub bytes: Vec<u8>,
    /// The number in its `src`, by which the reply is known. None for a line that was not understood: it can only be refused.
    pub key: Option<u64>,
    /// The longest string that all members take, if it may have a longer one.
    pub text_bytes: Option<usize>,
    /// Takes the body of the reply, or nothing if there is none. Without a key it takes the whole line.
    pub reply: oneshot::Sender<Option<Vec<u8>>>,
}
