//! The message formats of `docs/internals/wire.md`.

mod compact;
mod json;
