//! The default strategy, `rumor`.

mod missing;
mod rare_changes;
