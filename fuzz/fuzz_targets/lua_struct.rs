//! Fuzzes the formats of the Lua library `struct`.
//!
//! ```text
//! cargo fuzz run lua_struct -- -max_total_time=240
//! ```
//!
//! [`harness::lua_struct`] describes the invariants.

#![no_main]

#[path = "../src"]
pub mod harness {
    pub mod lua_struct;
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| harness::lua_struct::check(data));
