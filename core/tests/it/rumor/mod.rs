//! The default strategy, `rumor`.

mod catch_up;
mod counter;
mod large_clusters;
mod missing;
mod rare_changes;
mod trees;
