//! The default strategy, `rumor`.

mod large_clusters;
mod missing;
mod rare_changes;
