//! The nRF51822 (Cortex-M0) of QEMU's `microbit`. Its only atomic operations are load and store.

use core::sync::atomic::{AtomicU32, Ordering};

use super::{get, set};

const UART: usize = 0x4000_2000;
const START_RECEIVER: usize = UART;
const START_TRANSMITTER: usize = UART + 0x008;
const RECEIVED: usize = UART + 0x108;
const SENT: usize = UART + 0x11c;
const ENABLE: usize = UART + 0x500;
const TRANSMIT_PIN: usize = UART + 0x50c;
const RECEIVE_PIN: usize = UART + 0x514;
const RECEIVE_DATA: usize = UART + 0x518;
const TRANSMIT_DATA: usize = UART + 0x51c;
const BAUD_RATE: usize = UART + 0x524;
const BAUD_115_200: u32 = 0x01d7_e000;

const TIMER: usize = 0x4000_8000;
const START_TIMER: usize = TIMER;
const CAPTURE: usize = TIMER + 0x040;
const BIT_MODE: usize = TIMER + 0x508;
const PRESCALER: usize = TIMER + 0x510;
const CAPTURED: usize = TIMER + 0x540;

/// The number of timer wraps, and the timer's last value.
static WRAPS: AtomicU32 = AtomicU32::new(0);
static LAST: AtomicU32 = AtomicU32::new(0);

pub(super) fn start() {
    set(TRANSMIT_PIN, 24);
    set(RECEIVE_PIN, 25);
    set(BAUD_RATE, BAUD_115_200);
    set(ENABLE, 4);
    set(START_RECEIVER, 1);
    set(START_TRANSMITTER, 1);

    // 32 bits at 1 MHz.
    set(BIT_MODE, 3);
    set(PRESCALER, 4);
    set(START_TIMER, 1);
}

pub(super) fn receive() -> Option<u8> {
    if get(RECEIVED) == 0 {
        return None;
    }
    set(RECEIVED, 0);
    Some(get(RECEIVE_DATA) as u8)
}

pub(super) fn send(byte: u8) {
    set(SENT, 0);
    set(TRANSMIT_DATA, byte.into());
    while get(SENT) == 0 {}
}

/// Must be called at least every 71 minutes to notice each wrap.
pub(super) fn millis() -> u64 {
    set(CAPTURE, 1);
    let micros = get(CAPTURED);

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
