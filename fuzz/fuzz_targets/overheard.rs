//! Fuzzes the order in which sensors receive and overhear frames.
//!
//! ```text
//! cargo fuzz run -s none overheard -- -max_total_time=240
//! ```
//!
//! [`rumormill_fuzz::overheard`] describes the input.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    rumormill_fuzz::overheard::check(data);
});
