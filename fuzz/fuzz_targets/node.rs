//! Drives nodes with arbitrary lines, gossip and times.
//!
//! ```text
//! cargo fuzz run node -- -dict=fuzz/dict -max_total_time=240
//! ```
//!
//! The input is a script with one step per line. [`harness::script`] describes the syntax and
//! [`harness::node`] the invariants. `corpus/node` has human-readable scripts. To replay the corpus with the
//! stable compiler and without `libFuzzer`:
//!
//! ```text
//! cargo test --manifest-path fuzz/Cargo.toml --no-default-features --lib
//! ```

#![no_main]

#[path = "../src"]
pub mod harness {
    pub mod node;
    pub mod script;
}

use harness::script;

libfuzzer_sys::fuzz_target!(|data: &[u8]| harness::node::check(data));
