//! The fast path: hand-tuned optimizations for [`crate::wire`] that never change a result.
//!
//! This module contains layout prediction, the integer cache, block writes, the preformatted message counter, and
//! word-at-a-time helpers. It is independent of request semantics and node state. Lines are decoded and replies are
//! encoded identically without it.
//!
//! Other code uses only the items listed below. Without the feature `fast`, `absent.rs` provides the same items as
//! plain implementations or no-ops, so other code checks the feature only in inlining attributes.
//!
//! | name | how it saves time |
//! |---|---|
//! | [`Layouts`] | a line that looks like an earlier one is compared with it, not scanned |
//! | [`Tape`], [`Kept`] | integers among the entries of a gossip message are parsed once instead of twice |
//! | [`Block`] | a plain acknowledgement is written with a few fixed-size moves |
//! | [`Serial`] | the message id is stored preformatted, because the next id usually differs in one digit |
//! | [`short_integer`], [`digits`] | integers are read and written eight digits at a time |
//! | [`same`], [`copy`] | short byte slices are compared and copied without a call |

#[cfg(not(feature = "fast"))]
mod absent;
#[cfg(feature = "fast")]
mod block;
#[cfg(feature = "fast")]
mod bytes;
#[cfg(feature = "fast")]
mod integer;
#[cfg(feature = "fast")]
mod predict;
#[cfg(feature = "fast")]
mod serial;
#[cfg(feature = "fast")]
mod shape;
#[cfg(feature = "fast")]
mod tape;

#[cfg(not(feature = "fast"))]
pub(crate) use absent::{Block, Kept, Layouts, Serial, Tape, copy, digits, same, short_integer};

#[cfg(feature = "fast")]
pub(crate) use {
    block::Block,
    bytes::{copy, same},
    integer::{digits, short_integer},
    predict::Layouts,
    serial::Serial,
    tape::{Kept, Tape},
};
