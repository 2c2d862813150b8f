//! Fuzzes sealed datagrams.
//!
//! ```text
//! cargo fuzz run seal -- -max_total_time=240
//! ```
//!
//! [`harness::seal`] describes the invariants.

#![no_main]

#[path = "../src"]
pub mod harness {
    pub mod seal;
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| harness::seal::check(data));
