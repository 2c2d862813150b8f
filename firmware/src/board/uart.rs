//! UART0 (a PL011). Received bytes are buffered in a ring; sent bytes are not buffered.
//!
//! The input is framed as in IBM's BSC: DLE EOT ends the transmission, SYN is ignored, and DLE escapes a following DLE
//! or SYN.

use core::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering};

use cortex_m::peripheral::NVIC;
use lm3s6965::{Interrupt, interrupt};
use rumormill_core::{Sink, SinkFull};

/// The size of the receive ring.
const RING: usize = 256;

static BYTES: [AtomicU8; RING] = [const { AtomicU8::new(0) }; RING];
/// The number of bytes received. Only the interrupt handler writes this.
static RECEIVED: AtomicUsize = AtomicUsize::new(0);
/// The number of bytes read. Only the main program writes this.
static READ: AtomicUsize = AtomicUsize::new(0);
/// Whether the interrupt is disabled because the ring was full.
static STOPPED: AtomicBool = AtomicBool::new(false);
const BASE: usize = 0x4000_c000;
/// The data register, which also has status flags for the received byte.
const DATA: *mut u32 = BASE as *mut u32;
const FLAGS: *mut u32 = (BASE + 0x18) as *mut u32;
const LINE_CONTROL: *mut u32 = (BASE + 0x2c) as *mut u32;
const CONTROL: *mut u32 = (BASE + 0x30) as *mut u32;
const INTERRUPT_MASK: *mut u32 = (BASE + 0x38) as *mut u32;
/// The run-mode clock gating register, and its bit for UART0.
const CLOCK_GATING_1: *mut u32 = 0x400f_e104 as *mut u32;
const UART0: u32 = 1;

const RECEIVE_EMPTY: u32 = 1 << 4;
const TRANSMIT_EMPTY: u32 = 1 << 7;
/// Eight bits, FIFOs on. Enabling them discards a byte that arrived earlier, so a sender that does not wait starts with
/// a SYN.
const EIGHT_BITS: u32 = 0b11 << 5 | 1 << 4;
/// The capacity of the transmit FIFO in bytes.
const FIFO: usize = 16;
/// The bits that enable UART, transmitter and receiver.
const ENABLED: u32 = 1 | 1 << 8 | 1 << 9;
/// The interrupts for received bytes, and for bytes that have waited in the FIFO for some time.
const RECEIVE: u32 = 1 << 4 | 1 << 6;

fn get(register: *const u32) -> u32 {
    // SAFETY: all addresses above are registers of this UART, or of the clock gating.
    unsafe { register.read_volatile() }
}

fn set(register: *mut u32, value: u32) {
    // SAFETY: as for `get`; none of them makes the hardware touch memory.
    unsafe { register.write_volatile(value) }
}

#[interrupt]
fn UART0() {
    let mut received = RECEIVED.load(Ordering::Relaxed);
    while get(FLAGS) & RECEIVE_EMPTY == 0 {
        if received.wrapping_sub(READ.load(Ordering::Acquire)) == RING {
            // `Uart::pop_received` re-enables the interrupt.
            set(INTERRUPT_MASK, 0);
            STOPPED.store(true, Ordering::Release);
            break;
        }

        BYTES[received % RING].store(get(DATA) as u8, Ordering::Relaxed);
        received = received.wrapping_add(1);
        RECEIVED.store(received, Ordering::Release);
    }
}

/// The result of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Byte {
    Data(u8),
    /// No byte is available yet.
    NoneYet,
    /// The end of the transmission.
    End,
}

/// Data link escape: changes the meaning of the next byte.
const DLE: u8 = 0x10;
/// After a DLE, the end of the transmission.
const EOT: u8 = 0x04;
/// Synchronous idle, which is ignored.
const SYN: u8 = 0x16;

pub(crate) struct Uart {
    escaped: bool,
    ended: bool,
}

impl Uart {
    pub(super) fn start(_: NVIC) -> Self {
        set(CLOCK_GATING_1, get(CLOCK_GATING_1) | UART0);
        set(LINE_CONTROL, EIGHT_BITS);
        set(CONTROL, ENABLED);
        set(INTERRUPT_MASK, RECEIVE);
        // SAFETY: the handler above shares nothing but atomics with the program.
        unsafe { NVIC::unmask(Interrupt::UART0) };
        Self { escaped: false, ended: false }
    }

    /// Returns the next byte without blocking.
    pub(crate) fn read(&mut self) -> Byte {
        loop {
            if self.ended {
                return Byte::End;
            }

            let Some(byte) = self.pop_received() else { return Byte::NoneYet };
            let is_escaped = core::mem::take(&mut self.escaped);
            match byte {
                DLE if !is_escaped => self.escaped = true,
                SYN if !is_escaped => {}
                EOT if is_escaped => {
                    // Later reads keep returning the end.
                    self.ended = true;
                    return Byte::End;
                }
                byte => return Byte::Data(byte),
            }
        }
    }

    fn pop_received(&mut self) -> Option<u8> {
        let read = READ.load(Ordering::Relaxed);
        if RECEIVED.load(Ordering::Acquire) == read {
            return None;
        }

        let byte = BYTES[read % RING].load(Ordering::Relaxed);
        READ.store(read.wrapping_add(1), Ordering::Release);

        let was_stopped = STOPPED.swap(false, Ordering::AcqRel);
        if was_stopped {
            set(INTERRUPT_MASK, RECEIVE);
        }
        Some(byte)
    }

    /// Waits for any interrupt, if no byte was received.
    pub(crate) fn sleep(&self) {
        // An interrupt that arrives after this check still wakes the core, and is handled afterwards.
        cortex_m::interrupt::free(|_| {
            if RECEIVED.load(Ordering::Relaxed) == READ.load(Ordering::Relaxed) {
                cortex_m::asm::wfi();
            }
        });
    }
}

impl Sink for Uart {
    fn put(&mut self, bytes: &[u8]) -> Result<(), SinkFull> {
        for chunk in bytes.chunks(FIFO) {
            while get(FLAGS) & TRANSMIT_EMPTY == 0 {}
            for byte in chunk {
                set(DATA, u32::from(*byte));
            }
        }
        Ok(())
    }
}
