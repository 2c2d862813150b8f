//! Fuzzes the order in which sensors receive and overhear frames.
//!
//! ```text
//! cargo fuzz run overheard -- -max_total_time=240
//! ```
//!
//! [`harness::overheard`] describes the input.

#![no_main]

#[path = "../src"]
pub mod harness {
    pub mod overheard;
}

use harness::overheard;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    overheard::check(data);
});
