//! Writes the `defmt` log to the UART that QEMU emulates. A board with a debug probe uses `defmt-rtt` instead.

use core::cell::RefCell;

use critical_section::Mutex;
use defmt::Encoder;

const UART_DATA: usize = 0x4000_c000;

static ENCODER: Mutex<RefCell<Encoder>> = Mutex::new(RefCell::new(Encoder::new()));

#[defmt::global_logger]
struct Uart;

// SAFETY: frames cannot interleave, because no interrupt handler logs and tasks do not preempt each other.
unsafe impl defmt::Logger for Uart {
    fn acquire() {
        critical_section::with(|section| ENCODER.borrow_ref_mut(section).start_frame(send));
    }

    unsafe fn write(bytes: &[u8]) {
        critical_section::with(|section| ENCODER.borrow_ref_mut(section).write(bytes, send));
    }

    unsafe fn flush() {}

    unsafe fn release() {
        critical_section::with(|section| ENCODER.borrow_ref_mut(section).end_frame(send));
    }
}

fn send(bytes: &[u8]) {
    for byte in bytes {
        // SAFETY: this is a register, and writing it does not touch memory.
        unsafe { (UART_DATA as *mut u32).write_volatile((*byte).into()) }
    }
}
