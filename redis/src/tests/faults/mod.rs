//! Clusters with a primary under crashes, pauses, partitions and full disks, as their Redis clients see them.

mod disks;
mod election;
mod failover;
mod late_commands;
mod leaving;
mod slow_links;
mod transient;
mod world;
