//! Faults that every strategy has to survive: bad links, wrong clocks, malicious members, restarts and full nodes.

mod attacks;
mod broken_links;
mod clocks;
mod cluster;
mod gaps;
mod network;
mod one_node;
mod overtaking_deletions;
