//! The board: the LM3S6965 (Cortex-M3, 256 KiB of flash, 64 KiB of RAM) of QEMU's `lm3s6965evb`.

mod clock;
pub(crate) mod host;
mod uart;

pub(crate) use clock::Clock;
pub(crate) use uart::{Byte, Uart};

/// Starts the UART and the clock. Returns `None` if called again.
pub(crate) fn start() -> Option<(Uart, Clock)> {
    let core = cortex_m::Peripherals::take()?;
    Some((Uart::start(core.NVIC), Clock::start(core.SYST)))
}

/// Returns the boot count that the loader keeps in the last flash page, or `None` if it keeps none.
pub(crate) fn boot_count() -> Option<u64> {
    unsafe extern "C" {
        static _starts: [u32; 2];
    }
    // SAFETY: two aligned words of flash, reserved in the memory map and never written by this program.
    let [low, high] = unsafe { core::ptr::read_volatile(&raw const _starts) };
    // Flash that was never written is all ones, or under QEMU all zeros.
    let count = u64::from(high) << 32 | u64::from(low);
    (count != 0 && count != u64::MAX).then_some(count)
}

/// Returns a number unique to this board: its factory-programmed MAC address.
pub(crate) fn id() -> u64 {
    const USER_REGISTERS: *const [u32; 2] = 0x400f_e1e0 as *const [u32; 2];
    // SAFETY: both are registers that can be read without effect.
    let [low, high] = unsafe { core::ptr::read_volatile(USER_REGISTERS) };
    u64::from(high) << 24 | u64::from(low & 0x00ff_ffff)
}
