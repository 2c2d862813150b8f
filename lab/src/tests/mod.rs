//! Tests of whole runs and searches in virtual time. Those that start the program are in `tests/it`.

mod clocks;
mod deletion;
mod disks;
mod explore;
mod kafka;
mod members;
mod replay;
mod scale;
mod sim;
