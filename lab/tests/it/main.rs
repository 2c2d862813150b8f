//! Integration tests of the lab, in one binary with a module for each subject.
#![allow(clippy::unwrap_used)]

mod checkers;
mod cli;
mod clocks;
mod deletion;
mod diagnostics;
mod disks;
mod experiments;
mod explore;
mod kafka;
mod layering;
mod learners;
mod maelstrom;
mod members;
mod replay;
mod scale;
mod sim;
mod templates;
mod unfinished;
