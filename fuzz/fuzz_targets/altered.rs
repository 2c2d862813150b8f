//! Corrupts the messages from one node to another, then lets both communicate normally.
//!
//! ```text
//! cargo fuzz run -s none altered -- -dict=fuzz/dict -max_total_time=300
//! ```
//!
//! The input is a script with one step per line. `src/altered/script.rs` describes the syntax and
//! [`rumormill_fuzz::altered`] the invariants. `corpus/altered` has one script for each kind of forgery. To replay the
//! corpus without `libFuzzer`:
//!
//! ```text
//! cargo test --manifest-path fuzz/Cargo.toml --no-default-features --lib
//! ```

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| rumormill_fuzz::altered::check(data));
