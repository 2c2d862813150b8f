//! How a member is made, and how it joins its cluster.
//!
//! A member with fixed storage is one large value. Without optimization each function that passes a part of it on keeps a copy on the
//! stack. So the engine is made first, and its frames are gone before a second function puts the member around it. For the same
//! reason the large constructors are not inlined in a debug build.
//!
//! This test stands here because examples are compiled without optimization:
//!
//! ```
//! use rumormill_core::{Config, Member, Node, Now, storage::Small};
//!
//! fn node() {
//!     let mut node = Node::<Small>::new(Config::default()).unwrap();
//!     assert!(node.join("a", ["a", "b"], Now::monotonic_ms(0)).is_ok());
//! }
//! fn member() {
//!     let member = Member::<Small>::join(Config::default(), "a", ["a", "b"], Now::monotonic_ms(0)).unwrap();
//!     assert_eq!(member.members().count(), 2);
//! }
//! for make in [node, member] {
//!     std::thread::Builder::new().stack_size(2 << 20).spawn(make).unwrap().join().unwrap();
//! }
//! ```

use super::{JoinError, Member, Node, waiting};
use crate::config::{Config, ConfigError, Options};
use crate::engine::Engine;
use crate::service::{Application, Head, Reply, Service};
use crate::storage::{Limits, Part as _};
use crate::time::Now;
use crate::wire::{Out, Serial};

/// A member with these fields that has handled no line yet. A function would take one more copy of the engine.
macro_rules! member {
    ($($fields:tt)+) => {
        Member {
            $($fields)+,
            predictor: Default::default(),
            reply: Reply::default(),
            reply_waits: false,
            init_waits: false,
            next_msg_id: Serial::default(),
        }
    };
}

impl<S: Application> Node<S> {
    /// The second half of [`Node::with_options`]. It cannot fail, but an `Ok` in the caller would take one more copy.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn around(mut engine: Engine<S>, options: Options) -> Result<Self, ConfigError> {
        let mut service = S::Clients::new(Service::unfilled(&engine.limits));
        fill(&mut engine, service.as_deref_mut(), options);
        Ok(Self { member: member! { engine, service, head: Head::default(), joined: false } })
    }
}

impl<S: Application> Member<S> {
    /// Joins the cluster of `ids` as `me`, with the capacities the storage comes with, and speaks to peers from then on.
    ///
    /// A member with fixed storage is one value, and [`fixed_storage!`](crate::fixed_storage) says what stack it needs. On a server take
    /// `Heap`, and for static memory [`Node::new_in`](crate::Node::new_in).
    ///
    /// # Errors
    /// A choice outside of its bounds, or what is wrong with the list.
    pub fn join<'a>(
        config: Config,
        me: &str,
        ids: impl IntoIterator<Item = &'a str>,
        now: Now,
    ) -> Result<Self, JoinError> {
        Self::join_with_limits(config, S::LIMITS, me, ids, now)
    }

    /// As [`Member::join`], with capacities of choice. Only the storage on the heap takes other capacities than its own.
    ///
    /// # Errors
    /// As [`Member::join`], or capacities that the storage cannot have.
    pub fn join_with_limits<'a>(
        config: Config,
        limits: Limits,
        me: &str,
        ids: impl IntoIterator<Item = &'a str>,
        now: Now,
    ) -> Result<Self, JoinError> {
        Self::join_with_options(Options { limits: Some(limits), ..Options::new(config) }, me, ids, now)
    }

    /// As [`Member::join`], with any [`Options`].
    ///
    /// # Errors
    /// As [`Member::join_with_limits`].
    pub fn join_with_options<'a>(
        options: Options,
        me: &str,
        ids: impl IntoIterator<Item = &'a str>,
        now: Now,
    ) -> Result<Self, JoinError> {
        let limits = waiting::check_options::<S>(&options)?;
        Self::join_around(Engine::unfilled(&limits), options, me, ids, now)
    }

    /// The second half of [`Member::join_with_options`].
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn join_around<'a>(
        mut engine: Engine<S>,
        options: Options,
        me: &str,
        ids: impl IntoIterator<Item = &'a str>,
        now: Now,
    ) -> Result<Self, JoinError> {
        let mut service = S::Clients::new(Service::unfilled(&engine.limits));
        fill(&mut engine, service.as_deref_mut(), options);
        let members = &mut engine.replica.causality.members;
        members.set(me, ids.into_iter()).map_err(|why| JoinError::new(why, &engine.limits))?;
        let head = head_of(&engine);
        engine.begin(now, None);
        engine.start_if_first(now);
        Ok(member! { engine, service, head, joined: true })
    }

    /// Joins the cluster of another member as `me`, with the same capacities. It is the same as [`Member::join_with_limits`]
    /// with the ids of that member, but they are copied, and not read and sorted again: for simulations of many nodes.
    ///
    /// # Errors
    /// As [`Member::join_with_limits`].
    #[doc(hidden)]
    pub fn join_beside(config: Config, other: &Self, me: &str, now: Now) -> Result<Self, JoinError> {
        waiting::check::<S>(&config, &other.engine.limits)?;
        let mut member = Self::unfilled(&other.engine.limits);
        member.fill(Options::new(config));
        let members = &mut member.engine.replica.causality.members;
        *members = other.engine.replica.causality.members.clone();
        members.set_me(me).map_err(|why| JoinError::new(why, &other.engine.limits))?;
        member.begin(now, None);
        member.engine.start_if_first(now);
        Ok(member)
    }

    /// One of no cluster, whose tables are empty: nothing of them goes over the stack.
    #[inline(always)]
    pub(super) fn unfilled(limits: &Limits) -> Self {
        member! {
            engine: Engine::unfilled(limits),
            service: S::Clients::new(Service::unfilled(limits)),
            head: Head::default(),
            joined: false
        }
    }

    /// Fills the tables that are never empty, in place.
    pub(super) fn fill(&mut self, options: Options) {
        fill(&mut self.engine, self.service.as_deref_mut(), options);
    }

    /// Sets the members of the cluster, and begins.
    pub(super) fn join_as<'a>(
        &mut self,
        me: &str,
        ids: impl IntoIterator<Item = &'a str>,
        now: Now,
    ) -> Result<(), JoinError> {
        let members = &mut self.engine.replica.causality.members;
        members.set(me, ids.into_iter()).map_err(|why| JoinError::new(why, &self.engine.limits))?;
        self.begin(now, None);
        self.engine.start_if_first(now);
        Ok(())
    }

    /// The cluster is known: a session begins, in an `epoch` that goes on or in a new one.
    #[cold]
    #[inline(never)]
    pub(super) fn begin(&mut self, now: Now, epoch: Option<u64>) {
        self.head = head_of(&self.engine);
        self.engine.begin(now, epoch);
        self.joined = true;
    }
}

fn fill<S: Application>(engine: &mut Engine<S>, service: Option<&mut Service<S>>, options: Options) {
    engine.fill(options);
    if let Some(service) = service {
        service.fill(&engine.limits, options.config.durable);
    }
}

/// The beginning of every line of this node.
fn head_of<S: Application>(engine: &Engine<S>) -> Head {
    let mut head = Head::default();
    let mut out = Out::new(&mut head);
    out.head(engine.replica.causality.members.id(engine.me()));
    let fits = out.finish();
    debug_assert!(fits.is_ok(), "an id is at most half as long as the room for the head");
    head
}
