//! Integration tests of the core. They form one binary with a module per subject, because each binary would compile the
//! whole node again.
#![allow(clippy::unwrap_used)]

mod attacks;
mod bounds;
mod broken_links;
mod clocks;
mod clone;
mod compact;
mod deletion;
mod disk;
mod disk_schedules;
mod driver;
mod events;
mod execute;
mod faults;
mod faults_cluster;
mod floors;
mod handover;
mod late_messages;
mod latency;
mod laws;
mod layering;
mod layouts;
mod level1;
mod local;
mod long_texts;
mod membership;
mod memory;
mod named;
mod own_table;
mod parts;
mod radio;
mod rare_changes;
mod records;
mod relay;
mod relay_rules;
mod restarts;
mod rules;
mod same_bytes;
mod sim;
mod sites;
mod sizes;
mod storages;
mod support;
mod waits;
mod wire;
