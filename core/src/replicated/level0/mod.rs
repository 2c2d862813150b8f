//! The replica's part of feature level 0. `docs/internals/level-0.md` has the rules.

pub(super) mod archive;
