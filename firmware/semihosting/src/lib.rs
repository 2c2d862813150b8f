//! Semihosting services from a debugger or emulator: command line, files, log and exit status.
//!
//! A real device has none of these: its configuration is constant, its log is discarded or sent to a second UART, and
//! it resets instead of exiting.

#![no_std]

mod flash;

use core::panic::PanicInfo;

pub use flash::Flash;

const OPEN: u32 = 0x01;
const WRITE0: u32 = 0x04;
const WRITE: u32 = 0x05;
const READ: u32 = 0x06;
const SEEK: u32 = 0x0a;
const GET_COMMAND_LINE: u32 = 0x15;
const EXIT_EXTENDED: u32 = 0x20;
/// The reason code for a normal exit.
const APPLICATION_EXIT: u32 = 0x20026;
/// The mode "r+b".
const READ_AND_WRITE: u32 = 3;

/// The exit status for an invalid command line.
const REFUSED: u32 = 2;
/// The exit status for a failure.
const FAILED: u32 = 1;

#[cfg(target_arch = "arm")]
fn call(operation: u32, argument: *const u32) -> u32 {
    let result;
    // SAFETY: the host reads and writes what the callers below pass, and nothing else.
    unsafe {
        core::arch::asm!("bkpt 0xab", inout("r0") operation => result, in("r1") argument, options(nostack, preserves_flags));
    }
    result
}

#[cfg(target_arch = "riscv32")]
fn call(operation: u32, argument: *const u32) -> u32 {
    let result;
    // SAFETY: as above. The instructions around `ebreak` mark it as a semihosting call.
    unsafe {
        core::arch::asm!(
            ".balign 16", ".option push", ".option norvc", "slli x0, x0, 0x1f", "ebreak", "srai x0, x0, 7", ".option pop",
            inout("a0") operation => result, in("a1") argument, options(nostack)
        );
    }
    result
}

/// Returns the command line, or `None` if it is longer than `memory` or not UTF-8.
pub fn command_line(memory: &mut [u8]) -> Option<&str> {
    let mut block = [memory.as_mut_ptr() as u32, memory.len() as u32];
    if call(GET_COMMAND_LINE, block.as_mut_ptr()) != 0 {
        return None;
    }
    core::str::from_utf8(memory.get(..block[1] as usize)?).ok()
}

/// A file on the host.
#[derive(Debug)]
pub struct File(u32);

impl File {
    /// Opens an existing file for reading and writing. The name may have up to 127 bytes.
    pub fn open(name: &str) -> Option<Self> {
        // The host expects a NUL-terminated string.
        let mut text = [0; 128];
        if name.len() >= text.len() {
            return None;
        }
        text.get_mut(..name.len())?.copy_from_slice(name.as_bytes());

        let handle = call(OPEN, [text.as_ptr() as u32, READ_AND_WRITE, name.len() as u32].as_ptr());
        (handle != u32::MAX).then_some(Self(handle))
    }

    /// Reads at offset `at`. Returns whether all bytes were read.
    pub fn read(&mut self, at: u32, bytes: &mut [u8]) -> bool {
        self.transfer(READ, at, bytes.as_mut_ptr() as u32, bytes.len())
    }

    /// Writes at offset `at`. Returns whether all bytes were written.
    pub fn write(&mut self, at: u32, bytes: &[u8]) -> bool {
        self.transfer(WRITE, at, bytes.as_ptr() as u32, bytes.len())
    }

    fn transfer(&mut self, operation: u32, at: u32, address: u32, len: usize) -> bool {
        let seek_status = call(SEEK, [self.0, at].as_ptr());
        if seek_status != 0 {
            return false;
        }

        let remaining = call(operation, [self.0, address, len as u32].as_ptr());
        remaining == 0
    }
}

/// Writes a string to the host's log.
pub fn log(what: &str) {
    const BYTES: usize = 63;
    for piece in what.as_bytes().chunks(BYTES) {
        // The host expects a NUL-terminated string.
        let mut text = [0; BYTES + 1];
        for (to, from) in text.iter_mut().zip(piece) {
            *to = *from;
        }
        call(WRITE0, text.as_ptr().cast());
    }
}

/// Writes a number to the host's log.
pub fn log_number(number: u32) {
    let mut rest = number;
    let mut text = [0; 10];
    let mut len = 0;
    for digit in text.iter_mut().rev() {
        *digit = b'0' + (rest % 10) as u8;
        rest /= 10;
        len += 1;
        if rest == 0 {
            break;
        }
    }

    for digit in text.iter().skip(text.len() - len) {
        log(core::str::from_utf8(&[*digit]).unwrap_or("?"));
    }
}

/// Returns the peak stack usage: the bytes that no longer have the pattern written by cortex-m-rt's `paint-stack`
/// feature.
#[cfg(target_arch = "arm")]
pub fn stack_used() -> usize {
    const COLOUR: u32 = 0xcccc_cccc;
    unsafe extern "C" {
        static _stack_start: u32;
        static _stack_end: u32;
    }
    let top = &raw const _stack_start as usize;
    let bottom = &raw const _stack_end as usize;

    // SAFETY: the words are within the stack and are only read.
    let is_painted = |at: &usize| unsafe { core::ptr::read_volatile(*at as *const u32) } == COLOUR;
    let clean = (bottom..top).step_by(4).take_while(is_painted).count();
    top - bottom - 4 * clean
}

/// Exits successfully.
pub fn succeed() -> ! {
    exit(0)
}

/// Exits because the command line is invalid.
pub fn refuse(why: &str) -> ! {
    end(why, REFUSED)
}

/// Exits with a failure.
pub fn fail(what: &str) -> ! {
    end(what, FAILED)
}

fn end(why: &str, status: u32) -> ! {
    log("error: ");
    log(why);
    log("\n");
    exit(status)
}

fn exit(status: u32) -> ! {
    let block = [APPLICATION_EXIT, status];
    loop {
        call(EXIT_EXTENDED, block.as_ptr());
    }
}

/// Exits with a failure, reporting a location in the program.
pub fn fail_at(what: &str, number: u32) -> ! {
    log(what);
    log_number(number);
    log("\n");
    exit(FAILED)
}

#[panic_handler]
fn panic(info: &PanicInfo<'_>) -> ! {
    log("panicked at ");
    log(info.location().map_or("an unknown place", |place| place.file()));
    fail_at(" line ", info.location().map_or(0, |place| place.line()))
}
