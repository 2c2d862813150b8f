//! Fuzzes the string patterns of Lua scripts.
//!
//! ```text
//! cargo fuzz run -s none lua_pattern -- -max_total_time=240
//! ```
//!
//! [`rumormill_fuzz::lua::check_pattern`] describes the invariants.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| rumormill_fuzz::lua::check_pattern(data));
