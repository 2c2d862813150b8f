//! Drives nodes with arbitrary lines, gossip and times.
//!
//! ```text
//! cargo fuzz run -s none node -- -dict=fuzz/dict -max_total_time=240
//! ```
//!
//! The input is a script with one step per line. [`rumormill_fuzz::script`] describes the syntax and
//! [`rumormill_fuzz::node`] the invariants. `corpus/node` has human-readable scripts. To replay the corpus with the
//! stable compiler and without `libFuzzer`:
//!
//! ```text
//! cargo test --manifest-path fuzz/Cargo.toml --no-default-features --lib
//! ```

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| rumormill_fuzz::node::check(data));
