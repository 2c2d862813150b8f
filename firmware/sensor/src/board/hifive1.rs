//! SiFive HiFive1: an FE310 (RV32IMAC).

use super::{get, set};

const SEND: usize = 0x1001_3000;
const RECEIVE: usize = SEND + 0x04;
const SEND_CONTROL: usize = SEND + 0x08;
const RECEIVE_CONTROL: usize = SEND + 0x0c;
/// The sign bit: the transmit FIFO is full, or the receive FIFO is empty.
const NOT_READY: u32 = 1 << 31;
const TIME: usize = 0x0200_bff8;
const TICKS_PER_SECOND: u64 = 32_768;

pub(super) fn start() {
    set(SEND_CONTROL, 1);
    set(RECEIVE_CONTROL, 1);
}

pub(super) fn receive() -> Option<u8> {
    let word = get(RECEIVE);
    (word & NOT_READY == 0).then_some(word as u8)
}

pub(super) fn send(byte: u8) {
    while get(SEND) & NOT_READY != 0 {}
    set(SEND, byte.into());
}

pub(super) fn millis() -> u64 {
    loop {
        let high = get(TIME + 4);
        let low = get(TIME);
        // Otherwise the low half has wrapped between the two reads.
        if get(TIME + 4) == high {
            return (u64::from(high) << 32 | u64::from(low)) * 1_000 / TICKS_PER_SECOND;
        }
    }
}

/// Does not sleep, because the UART must be polled continuously.
pub(crate) fn sleep() {
    core::hint::spin_loop();
}
