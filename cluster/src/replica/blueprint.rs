//! Creates the core of a node: at its start, and whenever its replica is replaced.

use std::io;
use std::sync::Arc;

use rumormill_core::storage::Heap;
use rumormill_core::{Node, Options, ServiceApi as _};
use rumormill_store::node::Disk;

use crate::clock::Clock;
use crate::config::Config;
use crate::memory::Memory;

/// See the [module](self).
#[derive(Clone, Debug)]
pub(crate) struct Blueprint {
    pub(super) name: Arc<str>,
    pub(super) options: Options,
    memory: Option<Memory>,
    pub(super) clock: Clock,
}

impl Blueprint {
    pub(crate) fn new(config: &Config, options: Options) -> Self {
        Self { name: Arc::clone(&config.name), options, memory: config.memory, clock: config.clock }
    }

    /// Creates a cluster of one, and loads the log, which adds the other members. Blocks while it reads.
    ///
    /// # Errors
    /// An option is invalid, or the data directory is unusable.
    pub(crate) fn build(&self, disk: &mut Disk) -> io::Result<Node<Heap>> {
        let invalid = |why: &dyn std::fmt::Display| io::Error::other(why.to_string());
        let mut node = Node::with_options(self.options).map_err(|why| invalid(&why))?;

        let members = [&*self.name];
        if disk.is_on() {
            drop(node.recover(&self.name, members).map_err(|why| invalid(&why))?);
            disk.recover(&mut node, || self.clock.now())?;
        } else {
            node.join(&self.name, members, self.clock.now()).map_err(|why| invalid(&why))?;
        }

        if let Some(member) = node.member_mut() {
            member.report_all_deletions();
            if let Some(memory) = self.memory {
                member.set_store_budget(memory.store);
            }
        }
        Ok(node)
    }
}
