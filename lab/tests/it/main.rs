//! Tests that run the lab as a program or read its sources, in one binary with a module for each subject.
#![allow(clippy::unwrap_used)]

mod campaigns;
mod challenges;
mod checkers;
mod cli;
mod disks;
mod experiments;
mod explore;
mod kafka;
mod replay;
mod samples;
mod sim;
mod templates;
