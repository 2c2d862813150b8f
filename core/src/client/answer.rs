//! Helpers for writing replies, and the plain acknowledgements.

use super::{Application, ClientProtocol};
use crate::engine::Engine;
use crate::output::Sink;
use crate::wire::Out;

/// The state that a reply is rendered from.
pub(crate) struct Source<'s, S: Application> {
    pub(crate) engine: &'s Engine<S>,
    pub(crate) protocol: &'s ClientProtocol<S>,
}

/// Writes each integer after its literal prefix.
pub(super) fn fields<W: Sink>(out: &mut Out<'_, W>, fields: &[(&str, u64)]) {
    for (before, number) in fields {
        out.str(before);
        out.unsigned(*number);
    }
}

/// Replies that only acknowledge the request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Done {
    /// `init_ok`
    #[default]
    Init,
    /// `topology_ok`
    Topology,
    /// `broadcast_ok`
    Broadcast,
    /// `add_ok`
    Add,
    /// `configure_ok`
    Configure,
    /// `join_ok`
    Join,
    /// `leave_ok`
    Leave,
    /// `remove_ok`
    Remove,
}

impl Done {
    /// The type of the reply.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Init => "init_ok",
            Self::Topology => "topology_ok",
            Self::Broadcast => "broadcast_ok",
            Self::Add => "add_ok",
            Self::Configure => "configure_ok",
            Self::Join => "join_ok",
            Self::Leave => "leave_ok",
            Self::Remove => "remove_ok",
        }
    }

    pub(super) fn write<S: Application, W: Sink>(self, out: &mut Out<'_, W>, _: &Source<'_, S>) {
        out.str(self.name());
        out.raw(b"\"");
    }
}
