//! Fuzzes recovery from a damaged log at feature level 1.
//!
//! ```text
//! cargo fuzz run -s none log -- -max_total_time=240
//! ```
//!
//! [`rumormill_fuzz::log`] describes the invariants.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| rumormill_fuzz::log::check(data));
