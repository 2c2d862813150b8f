//! Fuzzes the string patterns of Lua scripts.
//!
//! ```text
//! cargo fuzz run lua_pattern -- -max_total_time=240
//! ```
//!
//! [`harness::lua_pattern`] describes the invariants.

#![no_main]

#[path = "../src"]
pub mod harness {
    pub mod lua_pattern;
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| harness::lua_pattern::check(data));
