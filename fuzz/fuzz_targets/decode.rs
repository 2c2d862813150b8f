//! Compares the line decoder with `serde_json`, and the predictor with the decoder.
//!
//! ```text
//! cargo fuzz run decode -- -dict=fuzz/dict -max_total_time=240
//! ```
//!
//! The target decodes each line of the input, and then the whole input as one line. `corpus/decode` has lines of every
//! kind. To replay the corpus without `libFuzzer`:
//!
//! ```text
//! cargo test --manifest-path fuzz/Cargo.toml --no-default-features --lib
//! ```

#![no_main]

#[path = "../src"]
pub mod harness {
    pub mod decode;
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| harness::decode::check(data));
