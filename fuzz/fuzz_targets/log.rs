//! Fuzzes recovery with the keyspace from a damaged log.
//!
//! ```text
//! cargo fuzz run log -- -max_total_time=240
//! ```
//!
//! [`harness::log`] describes the invariants.

#![no_main]

#[path = "../src"]
pub mod harness {
    pub mod edit;
    pub mod log;
}

use harness::edit;

libfuzzer_sys::fuzz_target!(|data: &[u8]| harness::log::check(data));
