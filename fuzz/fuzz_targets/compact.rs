//! Fuzzes gossip messages in the compact form.
//!
//! ```text
//! cargo fuzz run compact -- -max_total_time=240
//! ```
//!
//! [`harness::compact`] describes the invariants.

#![no_main]

#[path = "../src"]
pub mod harness {
    pub mod compact;
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| harness::compact::check(data));
