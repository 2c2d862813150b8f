//! The nRF51822 (Cortex-M0) of QEMU's `microbit`. Its only atomic operations are load and store.

use core::sync::atomic::{AtomicU32, Ordering};

use super::{get, set};

const UART: usize = 0x4000_2000;
const TIMER: usize = 0x4000_8000;
const RECEIVED: usize = UART + 0x108;
const SENT: usize = UART + 0x11c;

/// The number of timer wraps, and the timer's last value.
static WRAPS: AtomicU32 = AtomicU32::new(0);
static LAST: AtomicU32 = AtomicU32::new(0);

pub(super) fn start() {
    // Select pins 24 and 25 and 115,200 baud, then enable the UART.
    let uart = [(0x50c, 24), (0x514, 25), (0x524, 0x01d7_e000), (0x500, 4), (0x000, 1), (0x008, 1)];
    uart.into_iter().for_each(|(register, value)| set(UART + register, value));
    // Select 32 bits at 1 MHz, then start the timer.
    [(0x508, 3), (0x510, 4), (0x000, 1)].into_iter().for_each(|(register, value)| set(TIMER + register, value));
}

pub(super) fn receive() -> Option<u8> {
    if get(RECEIVED) == 0 {
        return None;
    }
    set(RECEIVED, 0);
    Some(get(UART + 0x518) as u8)
}

pub(super) fn send(byte: u8) {
    set(SENT, 0);
    set(UART + 0x51c, byte.into());
    while get(SENT) == 0 {}
}

/// Must be called at least every 71 minutes to notice each wrap.
pub(super) fn millis() -> u64 {
    set(TIMER + 0x040, 1);
    let micros = get(TIMER + 0x540);
    if micros < LAST.load(Ordering::Relaxed) {
        WRAPS.store(WRAPS.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }
    LAST.store(micros, Ordering::Relaxed);
    (u64::from(WRAPS.load(Ordering::Relaxed)) << 32 | u64::from(micros)) / 1_000
}

/// Does not sleep, because the UART must be polled continuously.
pub(crate) fn sleep() {
    core::hint::spin_loop();
}
