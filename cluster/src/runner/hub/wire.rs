//! The two tasks of a link: one writes what waits, the other reads and sorts.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::{Event, Hub};
use crate::runner::counts::{Count, Counts};
use crate::runner::node::Input;
use crate::runner::protocol::{decode, is_compact, is_ours};
use crate::runner::transport::{Bytes, Inbox, Link, Transport};

/// Gossip that waits for one peer. The core makes a message when it is asked for one, and has at most 16 under way to a peer.
const QUEUE: usize = 16;
/// Other messages that wait for one peer.
const SAYS: usize = 8;

/// A number from 0 to 1 by chance.
pub(super) fn chance() -> f64 {
    f64::from(RandomState::new().hash_one(0) as u32) / f64::from(u32::MAX)
}

/// Starts the task that writes: first `hello`, then what the two queues get. It ends with the link, or when both queues have ended.
pub(super) fn write<L: Link>(
    link: Arc<L>,
    hello: Option<Vec<u8>>,
) -> (mpsc::Sender<Bytes>, mpsc::Sender<Vec<u8>>, JoinHandle<()>) {
    let (queue, mut gossip) = mpsc::channel(QUEUE);
    let (says, mut said) = mpsc::channel::<Vec<u8>>(SAYS);
    let writer = tokio::spawn(async move {
        if let Some(hello) = hello
            && link.say(hello.into()).await.is_err()
        {
            return;
        }
        loop {
            let sent = tokio::select! {
                biased;
                Some(say) = said.recv() => link.say(say.into()).await,
                Some(message) = gossip.recv() => link.send(message).await,
                else => return,
            };
            // The reader says why.
            if sent.is_err() {
                return;
            }
        }
    });
    (queue, says, writer)
}

/// Gives the gossip of a peer to the node, and the rest to the hub.
struct Reader<L> {
    peer: Arc<str>,
    /// How each line of the peer begins.
    head: String,
    node: mpsc::Sender<Input>,
    events: mpsc::Sender<Event<L>>,
    counts: Arc<Counts>,
}

impl<T: Transport> Hub<T> {
    /// Starts the task that reads until the link ends.
    pub(super) fn read(&self, peer: &Arc<str>, id: u64, link: Arc<T::Link>) {
        let me = &self.parts.settings.name;
        let reader = Arc::new(Reader {
            peer: Arc::clone(peer),
            head: format!("{{\"src\": \"{peer}\", \"dest\": \"{me}\", \"body\": {{\"type\": \""),
            node: self.parts.node.clone(),
            events: self.events.clone(),
            counts: Arc::clone(&self.parts.counts),
        });
        tokio::spawn(async move {
            let why = link.receive(Arc::clone(&reader)).await;
            // The hub is gone when the process ends.
            let _ = reader.events.send(Event::Ended { name: Arc::clone(&reader.peer), id, why }).await;
        });
    }
}

impl<L: Link> Inbox for Reader<L> {
    /// A peer speaks for itself only, and asks nothing like a client.
    async fn take(&self, message: Bytes) -> bool {
        let kind = message.strip_prefix(self.head.as_bytes());
        let is_line = kind.is_some_and(|kind| kind.starts_with(b"gossip\"") || kind.starts_with(b"replicate\""));
        if is_line || is_compact(&message) {
            self.node.send(Input::Gossip { peer: Arc::clone(&self.peer), message }).await.is_ok()
        } else if let Some(say) = is_ours(&message).then(|| decode(&message)).flatten() {
            self.events.send(Event::Said { name: Arc::clone(&self.peer), say }).await.is_ok()
        } else {
            self.counts.one(Count::Foreign);
            true
        }
    }
}
