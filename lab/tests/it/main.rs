//! Integration tests of the lab, in one binary with a module for each subject.
#![allow(clippy::unwrap_used)]

mod campaigns;
mod challenges;
mod checkers;
mod cli;
mod clocks;
mod deletion;
mod disks;
mod experiments;
mod explore;
mod kafka;
mod layering;
mod members;
mod replay;
mod samples;
mod scale;
mod sim;
mod templates;
