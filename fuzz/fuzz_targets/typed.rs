//! Fuzzes typed keys against a model of their merge rules.
//!
//! ```text
//! cargo fuzz run -s none typed -- -max_total_time=240
//! ```
//!
//! [`rumormill_fuzz::typed`] describes the input.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let _ = rumormill_fuzz::typed::check(data);
});
