//! Fuzzes the parser of Redis requests.
//!
//! ```text
//! cargo fuzz run -s none resp -- -max_total_time=240
//! ```
//!
//! [`rumormill_fuzz::resp`] describes the invariants.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| rumormill_fuzz::resp::check(data));
