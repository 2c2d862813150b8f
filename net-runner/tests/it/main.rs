//! Black-box tests of the service, in one binary with a module per subject.
#![allow(clippy::unwrap_used)]

mod access;
mod adversary;
mod backup;
mod configuration;
mod data_model;
mod defaults;
mod demo;
mod discovery;
#[cfg(target_os = "linux")]
mod full_disks;
mod keys;
mod large_values;
mod memory;
mod migration;
mod named;
mod one_server;
mod operations;
mod procedures;
mod proxies;
mod recovery;
mod redis_clients;
mod redis_limits;
mod requests;
mod secrets;
mod service;
mod status_page;
mod support;
mod systemd;
mod typed;
