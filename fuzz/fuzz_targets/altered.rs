//! Corrupts the messages from one node to another, then lets both communicate normally.
//!
//! ```text
//! cargo fuzz run altered -- -dict=fuzz/dict -max_total_time=300
//! ```
//!
//! The input is a script with one step per line. `src/altered/script.rs` describes the syntax and
//! [`harness::altered`] the invariants. `corpus/altered` has one script for each kind of forgery. To replay the
//! corpus without `libFuzzer`:
//!
//! ```text
//! cargo test --manifest-path fuzz/Cargo.toml --no-default-features --lib
//! ```

#![no_main]

#[path = "../src"]
pub mod harness {
    pub mod altered;
    pub mod edit;
}

use harness::edit;

libfuzzer_sys::fuzz_target!(|data: &[u8]| harness::altered::check(data));
