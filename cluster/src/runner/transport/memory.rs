//! Links inside one process, for tests: no sockets and no time. A test can cut a node off.

use std::collections::{HashMap, HashSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::{Mutex as AsyncMutex, mpsc, watch};

use super::{Bytes, Farewell, Inbox, Key, Link, Lost, Transport};

/// Messages under way on a link, in one direction.
const UNDER_WAY: usize = 64;

/// Why a link has ended, if it has. Both sides have it.
type End = Arc<watch::Sender<Option<Lost>>>;

#[derive(Debug, Default)]
struct Shared {
    /// Each process that was started last with a key: its number, its address, and where links to it go.
    nodes: HashMap<Key, (u64, SocketAddr, mpsc::Sender<MemoryLink>)>,
    /// The links between two processes, and their ends.
    links: Vec<([(Key, u64); 2], End)>,
    processes: u64,
    cut_off: HashSet<Key>,
}

/// A network in memory. Clones are the same one.
#[derive(Clone, Debug, Default)]
pub struct Network(Arc<Mutex<Shared>>);

impl Network {
    fn with<T>(&self, act: impl FnOnce(&mut Shared) -> T) -> T {
        act(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Puts a node on the network. Its port is its address.
    pub fn node(&self, key: Key, port: u16) -> Memory {
        let (sender, accepted) = mpsc::channel(UNDER_WAY);
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let id = self.with(|shared| {
            shared.processes += 1;
            shared.nodes.insert(key, (shared.processes, address, sender));
            shared.processes
        });
        Memory { id, key, address, network: self.clone(), accepted: AsyncMutex::new(accepted) }
    }

    /// Ends all links of a node, and lets it make none.
    pub fn cut_off(&self, key: Key) {
        self.with(|shared| {
            shared.cut_off.insert(key);
            shared.links.retain(|(ends, end)| {
                let is_cut = ends.iter().any(|(end, _)| *end == key);
                if is_cut {
                    end.send_replace(Some(Lost::Failed("the network is cut".into())));
                }
                !is_cut
            });
        });
    }

    /// Ends all links of a node whose process has ended.
    pub fn end(&self, key: Key) {
        self.cut_off(key);
        self.with(|shared| shared.nodes.remove(&key));
    }

    /// The node can make links again.
    pub fn heal(&self, key: Key) {
        self.with(|shared| shared.cut_off.remove(&key));
    }
}

/// A node on the network.
#[derive(Debug)]
pub struct Memory {
    id: u64,
    key: Key,
    address: SocketAddr,
    network: Network,
    accepted: AsyncMutex<mpsc::Receiver<MemoryLink>>,
}

impl Transport for Memory {
    type Link = MemoryLink;

    async fn dial(&self, keys: &[Key], addresses: &[SocketAddr]) -> Result<MemoryLink, Lost> {
        let failed = |why: &str| Lost::Failed(why.to_owned());
        let (there, back) = (mpsc::channel(UNDER_WAY), mpsc::channel(UNDER_WAY));
        let end = Arc::new(watch::Sender::new(None));
        let (key, address, peer) = self.network.with(|shared| {
            let key =
                *keys.iter().find(|key| shared.nodes.contains_key(*key)).ok_or_else(|| failed("nobody is there"))?;
            if shared.cut_off.contains(&key) || shared.cut_off.contains(&self.key) {
                return Err(failed("the network is cut"));
            }
            let found = shared.nodes.get(&key).filter(|(_, address, _)| addresses.contains(address));
            let (id, address, peer) = found.cloned().ok_or_else(|| failed("nobody is there"))?;
            shared.links.retain(|(_, end)| end.borrow().is_none());
            shared.links.push(([(self.key, self.id), (key, id)], Arc::clone(&end)));
            Ok((key, address, peer))
        })?;
        let link = |key, address, out, inbox, end| MemoryLink { key, address, out, inbox: AsyncMutex::new(inbox), end };
        let theirs = link(self.key, self.address, back.0, there.1, Arc::clone(&end));
        peer.send(theirs).await.map_err(|_| failed("the node has ended"))?;
        Ok(link(key, address, there.0, back.1, end))
    }

    fn set_key(&self, _: &Key) -> io::Result<()> {
        Err(io::Error::other("a node in memory keeps its key"))
    }

    async fn accept(&self) -> Option<MemoryLink> {
        self.accepted.lock().await.recv().await
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        vec![self.address]
    }

    async fn close(&self) {
        self.network.with(|shared| {
            if shared.nodes.get(&self.key).is_some_and(|(id, ..)| *id == self.id) {
                shared.nodes.remove(&self.key);
            }
            for (_, end) in shared.links.iter().filter(|(ends, _)| ends.iter().any(|(_, id)| *id == self.id)) {
                end.send_if_modified(|end| end.replace(Lost::Closed(Farewell::Stopping)).is_none());
            }
        });
    }
}

/// One end of a link.
#[derive(Debug)]
pub struct MemoryLink {
    key: Key,
    address: SocketAddr,
    out: mpsc::Sender<Bytes>,
    inbox: AsyncMutex<mpsc::Receiver<Bytes>>,
    end: End,
}

impl MemoryLink {
    async fn ended(&self) -> Lost {
        let mut end = self.end.subscribe();
        let ended = end.wait_for(Option::is_some).await.ok().and_then(|end| end.clone());
        ended.unwrap_or(Lost::Failed("the other end is gone".into()))
    }

    async fn next(&self) -> Result<Bytes, Lost> {
        let mut inbox = self.inbox.lock().await;
        tokio::select! {
            biased;
            why = self.ended() => Err(why),
            message = inbox.recv() => message.ok_or_else(|| Lost::Failed("the other end is gone".into())),
        }
    }
}

impl Link for MemoryLink {
    fn key(&self) -> Key {
        self.key
    }

    fn address(&self) -> Option<SocketAddr> {
        Some(self.address)
    }

    fn round_trip_us(&self) -> Option<u64> {
        Some(0)
    }

    async fn say(&self, message: Bytes) -> Result<(), Lost> {
        tokio::select! {
            biased;
            why = self.ended() => Err(why),
            sent = self.out.send(message) => sent.map_err(|_| Lost::Failed("the other end is gone".into())),
        }
    }

    async fn send(&self, message: Bytes) -> Result<(), Lost> {
        self.say(message).await
    }

    async fn first(&self, most: usize) -> Result<Bytes, Lost> {
        self.next().await.and_then(|message| {
            if message.len() <= most { Ok(message) } else { Err(Lost::Failed("the first message is too long".into())) }
        })
    }

    async fn receive(&self, inbox: Arc<impl Inbox>) -> Lost {
        loop {
            match self.next().await {
                Ok(message) => {
                    if !inbox.take(message).await {
                        return Lost::Failed("the node does not listen any more".into());
                    }
                }
                Err(why) => return why,
            }
        }
    }

    fn close(&self, why: Farewell) {
        self.end.send_if_modified(|end| {
            let is_first = end.is_none();
            end.get_or_insert(Lost::Closed(why));
            is_first
        });
    }
}
