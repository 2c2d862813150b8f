//! Fuzzes sealed datagrams.
//!
//! ```text
//! cargo fuzz run -s none seal -- -max_total_time=240
//! ```
//!
//! [`rumormill_fuzz::seal`] describes the invariants.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| rumormill_fuzz::seal::check(data));
