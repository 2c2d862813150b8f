//! Fuzzes gossip messages in the compact form.
//!
//! ```text
//! cargo fuzz run -s none compact -- -max_total_time=240
//! ```
//!
//! [`rumormill_fuzz::compact`] describes the invariants.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| rumormill_fuzz::compact::check(data));
