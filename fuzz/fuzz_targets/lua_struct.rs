//! Fuzzes the formats of the Lua library `struct`.
//!
//! ```text
//! cargo fuzz run -s none lua_struct -- -max_total_time=240
//! ```
//!
//! [`rumormill_fuzz::lua::check_struct`] describes the invariants.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| rumormill_fuzz::lua::check_struct(data));
