//! Helpers for writing replies, and the plain acknowledgements.
//!
//! A reply's body is its type and its named fields. The macros here add the JSON punctuation at compile time, so that
//! all text between two values is written as one literal. Types and names must not need escaping.

use super::{Application, ClientProtocol};
use crate::engine::Engine;
use crate::output::Sink;
use crate::wire::Out;

/// The state that a reply is rendered from.
pub(crate) struct Source<'s, S: Application> {
    pub(crate) engine: &'s Engine<S>,
    pub(crate) protocol: &'s ClientProtocol<S>,
}

/// The text before the value of a field that follows another field: `, "name": `.
macro_rules! field {
    ($name:literal) => {
        concat!(", \"", $name, "\": ")
    };
}

/// Writes a reply's type and its fields. The expression after each name writes the field's value.
///
/// ```text
/// write_body!(out, "kv_merge_ok", { "updated" => out.unsigned(count) });
/// ```
macro_rules! write_body {
    ($out:ident, $type:literal, { $first:literal => $write_first:expr $(, $name:literal => $write:expr)* $(,)? }) => {{
        // The envelope has already written the opening quote of the type.
        $out.str(concat!($type, '"', $crate::client::answer::field!($first)));
        $write_first;
        $crate::client::answer::write_fields!($out, { $($name => $write),* });
    }};
}

/// Appends fields to a body whose type has been written.
macro_rules! write_fields {
    ($out:ident, { $($name:literal => $write:expr),* $(,)? }) => {{
        $(
            $out.str($crate::client::answer::field!($name));
            $write;
        )*
    }};
}

/// Writes a nested object with its braces.
#[cfg(feature = "serde")]
macro_rules! write_object {
    ($out:ident, { $first:literal => $write_first:expr $(, $name:literal => $write:expr)* $(,)? }) => {{
        $out.str(concat!("{\"", $first, "\": "));
        $write_first;
        $crate::client::answer::write_fields!($out, { $($name => $write),* });
        $out.str("}");
    }};
}

#[cfg(feature = "serde")]
pub(super) use write_object;
pub(super) use {field, write_body, write_fields};

/// Writes a reply's type that is chosen at run time. The envelope has already written its opening quote.
#[inline(always)]
pub(super) fn write_type<W: Sink>(out: &mut Out<'_, W>, name: &str) {
    out.str(name);
    out.raw(b"\"");
}

/// Writes a JSON string. `write_content` must escape what it writes.
#[inline(always)]
pub(super) fn write_string<'w, W: Sink>(out: &mut Out<'w, W>, write_content: impl FnOnce(&mut Out<'w, W>)) {
    out.raw(b"\"");
    write_content(out);
    out.raw(b"\"");
}

/// Replies that only acknowledge the request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Done {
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
    pub(crate) const fn name(self) -> &'static str {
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
        write_type(out, self.name());
    }
}
