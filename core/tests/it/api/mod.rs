//! The API, as a program that embeds a node uses it.

mod bench_stats;
mod bounds;
mod clone;
mod driver;
mod events;
mod execute;
mod local;
mod long_texts;
mod named;
mod own_table;
mod stale_reads;
