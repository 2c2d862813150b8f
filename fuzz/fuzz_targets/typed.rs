//! Fuzzes typed keys against a model of their merge rules.
//!
//! ```text
//! cargo fuzz run typed -- -max_total_time=240
//! ```
//!
//! [`typed`] describes the input.

#![no_main]

#[path = "../../core/tests/it/keyspace/typed/model.rs"]
pub mod typed;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let _ = typed::check(data);
});
