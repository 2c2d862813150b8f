//! The board: a clock, a UART that emulates the radio, and flash. `build.rs` selects the board by target.

mod radio;

#[cfg_attr(board = "lm3s6965", path = "lm3s6965.rs")]
#[cfg_attr(board = "microbit", path = "microbit.rs")]
#[cfg_attr(board = "hifive1", path = "hifive1.rs")]
mod chip;

#[cfg(target_arch = "arm")]
pub(crate) use cortex_m_rt::entry;
#[cfg(target_arch = "riscv32")]
pub(crate) use riscv_rt::entry;

pub(crate) use chip::sleep;
pub(crate) use radio::Radio;
pub(crate) use rumormill_semihosting as host;

/// Returns the time since the start. These boards have no wall clock.
pub(crate) fn now() -> rumormill_core::Now {
    rumormill_core::Now::monotonic_ms(chip::millis())
}

/// Logs the peak stack usage, which includes the node.
#[cfg(feature = "footprint")]
pub(crate) fn log_stack() {
    host::log("stack ");
    host::log_number(host::stack_used() as u32);
    host::log("\n");
}

fn get(register: usize) -> u32 {
    // SAFETY: all addresses in the board modules are registers, which can be read at any time.
    unsafe { (register as *const u32).read_volatile() }
}

fn set(register: usize, value: u32) {
    // SAFETY: as for `get`; none of them makes the hardware touch memory.
    unsafe { (register as *mut u32).write_volatile(value) }
}
