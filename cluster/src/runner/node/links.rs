//! Gossip between the node and its links, and what is kept for a peer without one.

use std::sync::Arc;

use rumormill_core::{NodeIndex, Rejected};
use tokio::sync::mpsc;

use super::{Input, Task};
use crate::runner::counts::Count;
use crate::runner::protocol::is_compact;
use crate::runner::transport::Bytes;

/// The last message for a peer without a link is kept if it is not longer than this.
const KEPT_BYTES: usize = 64 << 10;

impl Task {
    pub(super) fn handle_input(&mut self, input: Input) {
        match input {
            Input::Up { peer, id, queue } => {
                self.links.insert(Arc::clone(&peer), (id, queue));
                self.send_kept(&peer);
            }
            Input::Down { peer, id } => {
                if self.links.get(&peer).is_some_and(|(present, _)| *present == id) {
                    self.links.remove(&peer);
                }
            }
            Input::Gossip { peer, message } => {
                let (now, node) = (self.parts.clock.now(), &mut self.parts.node);
                let handled = match is_compact(&message) {
                    true => node.handle_compact(now, &peer, &message),
                    false => node.handle_gossip(now, message.trim_ascii_end()),
                };
                match handled {
                    Ok(()) => {}
                    // A node that has just joined or left: one of the two does not know that yet.
                    Err(Rejected::Stranger) => tracing::debug!("a message of {peer} was not read: it is no member"),
                    Err(why) => self.limit.rejected(&why, &message),
                }
            }
        }
    }

    /// Gives the gossip in `out` to the link of its peer. Without one it is kept in place of an earlier one.
    pub(super) fn send(&mut self, to: NodeIndex) {
        let Some(member) = self.parts.node.member() else { return };
        let peer = member.id(to);
        let message = Bytes::copy_from_slice(&self.out);
        match self.links.get(peer).map(|(_, queue)| queue.try_send(message.clone())) {
            Some(Ok(())) => {}
            // The core sends what was lost again, as if the network had lost it.
            Some(Err(mpsc::error::TrySendError::Full(_))) => self.parts.counts.one(Count::QueueFull),
            Some(Err(mpsc::error::TrySendError::Closed(_))) | None => {
                self.parts.counts.one(Count::NoLink);
                if message.len() <= KEPT_BYTES {
                    self.kept.insert(peer.into(), (message, member.digest()));
                }
            }
        }
    }

    /// Sends the message that was kept for a peer. If the state has changed since, a new one goes first: a restarted peer would take the old one
    /// for all there is, and be ready.
    fn send_kept(&mut self, peer: &str) {
        let Some((message, digest)) = self.kept.remove(peer) else { return };
        if let Some(member) = self.parts.node.member_mut().filter(|member| member.digest() != digest)
            && let Some(to) = member.replica().causality.members.find(peer)
        {
            member.copy_now_to(to);
            self.transmit(self.parts.clock.now(), None);
        }
        if let Some((_, queue)) = self.links.get(peer) {
            // The core sends what was lost again.
            let _ = queue.try_send(message);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rumormill_core::{Change, Config, Node, Strategy, Value};
    use rumormill_store::node::Disk;
    use tokio::sync::{broadcast, watch};

    use super::*;
    use crate::runner::clients::Outside;
    use crate::runner::hub::Peers;
    use crate::runner::node::{Parts, RealTime};
    use crate::runner::protocol::Form;
    use crate::runner::ready::Watch;

    fn task(name: &str, members: &[&str], config: Config, clock: RealTime) -> Task {
        let mut node = Node::new(config).unwrap();
        node.join(name, members.iter().copied(), clock.now()).unwrap();
        Task::new(Parts {
            name: name.into(),
            node,
            disk: Disk::new(None),
            clock,
            mark: "mark.".into(),
            ready: Watch::new(1, watch::channel(Peers::default()).1),
            hand_over: Duration::ZERO,
            form: Form::Json,
            view: watch::Sender::default(),
            changes: broadcast::Sender::new(1),
            outside: watch::channel(Outside::default()).1,
            tables: None,
            counts: Arc::default(),
        })
    }

    #[tokio::test]
    async fn a_member_that_comes_back_without_its_data_is_told_by_whoever_admits_it() {
        let clock = RealTime::start();
        // n1 is the relay.
        let mut task =
            task("n2", &["n1", "n2", "n3"], Config { strategy: Strategy::Relay, ..Config::default() }, clock);
        let earlier =
            format!(r#"{{"src":"n3","dest":"n2","body":{{"type":"gossip","inc":5,"sum":"{:032}","digest":{{}}}}}}"#, 0);
        task.handle_input(Input::Gossip { peer: "n3".into(), message: earlier.into() });
        task.follow().unwrap();
        let (queue, mut sent) = mpsc::channel(4);
        task.handle_input(Input::Up { peer: "n3".into(), id: 1, queue });
        while sent.try_recv().is_ok() {}

        task.admit(&"n3".into(), 6, clock.now()).unwrap();
        assert_eq!(task.returning.len(), 1);
        task.follow().unwrap();
        let told = sent.try_recv().expect("it does not wait for the relay");
        assert!(str::from_utf8(&told).unwrap().contains(r#"["@", "n3", "#), "{told:?}");
        assert!(task.returning.is_empty());
    }

    #[tokio::test]
    async fn the_last_message_for_a_peer_without_a_link_goes_first_when_there_is_one() {
        let clock = RealTime::start();
        let mut task = task("n1", &["n1", "n2"], Config::default(), clock);
        let write = |task: &mut Task, value| {
            task.parts.node.member_mut().unwrap().update(clock.now(), Change::Broadcast(Value::Int(value))).unwrap();
        };
        // Gives how many changes each message on a new link shows.
        let link = |task: &mut Task| {
            let (queue, mut sent) = mpsc::channel(4);
            task.handle_input(Input::Up { peer: "n2".into(), id: 1, queue });
            task.handle_input(Input::Down { peer: "n2".into(), id: 1 });
            let messages = std::iter::from_fn(|| sent.try_recv().ok());
            let shown = messages.map(|message| serde_json::from_slice::<serde_json::Value>(&message).unwrap());
            shown.map(|message| message["body"]["digest"]["n1"].as_u64().unwrap()).collect::<Vec<_>>()
        };
        for value in 1..3 {
            write(&mut task, value);
            task.run_round(clock.now());
        }
        assert_eq!(task.parts.counts.get(Count::NoLink), 2);
        assert_eq!(link(&mut task), [2], "the one before was superseded");
        assert_eq!(link(&mut task), [0_u64; 0], "nothing was kept");
        write(&mut task, 3);
        task.run_round(clock.now());
        write(&mut task, 4);
        assert_eq!(link(&mut task), [4, 3], "the last change waited for its round");
    }
}
