//! The LM3S6965 (Cortex-M3) of QEMU's `lm3s6965evb`.

use core::sync::atomic::{AtomicU32, Ordering};

use cortex_m::peripheral::syst::SystClkSource;
use cortex_m_rt::exception;
// The vector table of this chip, which is 800 bytes shorter than the generic one.
use lm3s6965 as _;

use super::{get, set};

/// The run-mode clock gating register, and its bit for UART0.
const CLOCK_GATING_1: usize = 0x400f_e104;
const UART0: u32 = 1;
const DATA: usize = 0x4000_c000;
const FLAGS: usize = DATA + 0x18;
const LINE_CONTROL: usize = DATA + 0x2c;
const CONTROL: usize = DATA + 0x30;
const RECEIVE_EMPTY: u32 = 1 << 4;
const TRANSMIT_FULL: u32 = 1 << 5;
const CORE_HZ: u32 = 12_000_000;

/// The halves of the milliseconds since the start. The low half wraps after 49 days.
static HIGH: AtomicU32 = AtomicU32::new(0);
static LOW: AtomicU32 = AtomicU32::new(0);

#[exception]
fn SysTick() {
    let millis = millis() + 1;
    HIGH.store((millis >> 32) as u32, Ordering::Relaxed);
    LOW.store(millis as u32, Ordering::Relaxed);
}

pub(super) fn start() {
    set(CLOCK_GATING_1, get(CLOCK_GATING_1) | UART0);
    // Eight data bits with FIFOs; then enable the UART, transmitter and receiver.
    set(LINE_CONTROL, 0b11 << 5 | 1 << 4);
    set(CONTROL, 1 | 1 << 8 | 1 << 9);

    if let Some(mut core) = cortex_m::Peripherals::take() {
        core.SYST.set_clock_source(SystClkSource::Core);
        core.SYST.set_reload(CORE_HZ / 1_000 - 1);
        core.SYST.clear_current();
        core.SYST.enable_counter();
        core.SYST.enable_interrupt();
    }
}

pub(super) fn receive() -> Option<u8> {
    if get(FLAGS) & RECEIVE_EMPTY != 0 {
        return None;
    }
    Some(get(DATA) as u8)
}

pub(super) fn send(byte: u8) {
    while get(FLAGS) & TRANSMIT_FULL != 0 {}
    set(DATA, byte.into());
}

pub(super) fn millis() -> u64 {
    loop {
        let high = HIGH.load(Ordering::Acquire);
        let low = LOW.load(Ordering::Acquire);
        // Otherwise the interrupt has wrapped the low half between the two loads.
        if HIGH.load(Ordering::Relaxed) == high {
            return u64::from(high) << 32 | u64::from(low);
        }
    }
}

/// Waits for the next millisecond.
pub(crate) fn sleep() {
    cortex_m::asm::wfi();
}
