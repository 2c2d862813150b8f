//! Fuzzes the parser of Redis requests.
//!
//! ```text
//! cargo fuzz run resp -- -max_total_time=240
//! ```
//!
//! [`harness::resp`] describes the invariants.

#![no_main]

#[path = "../src"]
pub mod harness {
    pub mod resp;
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| harness::resp::check(data));
