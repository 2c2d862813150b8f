//! Embassy clock and network drivers for the LM3S6965 (Cortex-M3) of QEMU's `lm3s6965evb`. This chip has no HAL crate
//! like `embassy-stm32`, `embassy-rp` or `embassy-nrf`.

use core::cell::RefCell;
use core::task::{Context, Waker};

use cortex_m::peripheral::NVIC;
use cortex_m::peripheral::syst::SystClkSource;
use cortex_m_rt::exception;
use critical_section::Mutex;
use embassy_net_driver::{Capabilities, Driver, HardwareAddress, LinkState, RxToken, TxToken};
use embassy_sync::waitqueue::AtomicWaker;
use embassy_time_queue_utils::Queue;
use lm3s6965::{Interrupt, interrupt};
use rumormill_semihosting as host;

pub(crate) use host::Flash;

const CORE_HZ: u32 = 12_000_000;
/// The run-mode clock gating register, and its bits for the Ethernet controller and its PHY.
const CLOCK_GATING_2: usize = 0x400f_e108;
const ETHERNET: u32 = 1 << 28 | 1 << 30;
const INTERRUPTS: usize = 0x4004_8000;
const INTERRUPT_MASK: usize = INTERRUPTS + 0x04;
const RECEIVE_CONTROL: usize = INTERRUPTS + 0x08;
const TRANSMIT_CONTROL: usize = INTERRUPTS + 0x0c;
const DATA: usize = INTERRUPTS + 0x10;
/// The MAC address registers: the first four bytes, and the last two.
const ADDRESS: [usize; 2] = [INTERRUPTS + 0x14, INTERRUPTS + 0x18];
const RECEIVED: usize = INTERRUPTS + 0x34;
const TRANSMIT: usize = INTERRUPTS + 0x38;
/// The longest frame, without its checksum.
const FRAME: usize = 1_514;
const MAC: [u8; 6] = [2, 0, 0, 0, 0, 1];
/// The bytes that the controller adds to a received frame: a two-byte length and the checksum.
const RX_OVERHEAD: usize = 6;
/// The controller's length field excludes the two addresses and the type.
const HEADER: usize = 14;

struct Clock(Mutex<RefCell<ClockState>>);

struct ClockState {
    /// Milliseconds since the start.
    millis: u64,
    /// The sleeping tasks.
    queue: Queue,
}

embassy_time_driver::time_driver_impl!(
    static CLOCK: Clock = Clock(Mutex::new(RefCell::new(ClockState { millis: 0, queue: Queue::new() })))
);

impl embassy_time_driver::Driver for Clock {
    fn now(&self) -> u64 {
        critical_section::with(|section| self.0.borrow_ref(section).millis)
    }

    fn schedule_wake(&self, at: u64, waker: &Waker) {
        critical_section::with(|section| self.0.borrow_ref_mut(section).queue.schedule_wake(at, waker));
    }
}

#[exception]
fn SysTick() {
    critical_section::with(|section| {
        let ClockState { millis, queue } = &mut *CLOCK.0.borrow_ref_mut(section);
        *millis += 1;
        // Wake the tasks that are due.
        queue.next_expiration(*millis);
    });
}

/// Woken when a frame is received.
static WAKER: AtomicWaker = AtomicWaker::new();

#[interrupt]
fn ETHERNET() {
    set(INTERRUPTS, get(INTERRUPTS));
    WAKER.wake();
}

/// Initializes the board. The program's argument names the file that emulates flash.
pub(crate) fn start() -> (Ethernet, Flash) {
    let mut core = cortex_m::Peripherals::take().expect("the peripherals are taken only once");
    core.SYST.set_clock_source(SystClkSource::Core);
    core.SYST.set_reload(CORE_HZ / 1_000 - 1);
    core.SYST.clear_current();
    core.SYST.enable_counter();
    core.SYST.enable_interrupt();

    set(CLOCK_GATING_2, get(CLOCK_GATING_2) | ETHERNET);
    set(ADDRESS[0], u32::from_le_bytes([MAC[0], MAC[1], MAC[2], MAC[3]]));
    set(ADDRESS[1], u32::from_le_bytes([MAC[4], MAC[5], 0, 0]));
    // Enable both directions. The transmitter pads frames, appends their checksum, and runs full duplex.
    set(RECEIVE_CONTROL, 1);
    set(TRANSMIT_CONTROL, 1 | 1 << 1 | 1 << 2 | 1 << 4);
    set(INTERRUPT_MASK, 1);
    // SAFETY: no critical section depends on this interrupt being masked.
    unsafe { NVIC::unmask(Interrupt::ETHERNET) };

    let mut memory = [0; 160];
    let name = host::command_line(&mut memory).and_then(|line| line.split_ascii_whitespace().nth(1));
    (Ethernet, name.and_then(Flash::open).expect("the first argument must name the flash file"))
}

/// Writes a number to the log.
pub(crate) fn show(what: &str, number: u32) {
    host::log(what);
    host::log_number(number);
    host::log("\n");
}

/// The Ethernet controller, and a token for one of its frames.
pub(crate) struct Ethernet;

impl Driver for Ethernet {
    type RxToken<'a> = Self;
    type TxToken<'a> = Self;

    fn receive(&mut self, cx: &mut Context<'_>) -> Option<(Self, Self)> {
        WAKER.register(cx.waker());
        (get(RECEIVED) != 0).then_some((Self, Self))
    }

    fn transmit(&mut self, _: &mut Context<'_>) -> Option<Self> {
        Some(Self)
    }

    fn link_state(&mut self, _: &mut Context<'_>) -> LinkState {
        LinkState::Up
    }

    fn capabilities(&self) -> Capabilities {
        let mut capabilities = Capabilities::default();
        capabilities.max_transmission_unit = FRAME;
        capabilities
    }

    fn hardware_address(&self) -> HardwareAddress {
        HardwareAddress::Ethernet(MAC)
    }
}

impl RxToken for Ethernet {
    fn consume<R, F: FnOnce(&mut [u8]) -> R>(self, f: F) -> R {
        let mut frame = [0; 2 + FRAME + 4];
        // The first word starts with the length.
        let first = get(DATA).to_le_bytes();
        let len = usize::from(u16::from_le_bytes([first[0], first[1]]));
        frame[..4].copy_from_slice(&first);

        for at in (4..len).step_by(4) {
            let word = get(DATA).to_le_bytes();
            let place = frame.get_mut(at..).unwrap_or_default();
            for (to, from) in place.iter_mut().zip(word) {
                *to = from;
            }
        }
        f(frame.get_mut(2..len.saturating_sub(RX_OVERHEAD) + 2).unwrap_or_default())
    }
}

impl TxToken for Ethernet {
    fn consume<R, F: FnOnce(&mut [u8]) -> R>(self, len: usize, f: F) -> R {
        while get(TRANSMIT) & 1 != 0 {}

        let mut frame = [0; 2 + FRAME];
        frame[..2].copy_from_slice(&(len.saturating_sub(HEADER) as u16).to_le_bytes());
        let result = f(&mut frame[2..2 + len]);

        for word in frame[..2 + len].chunks(4) {
            let mut bytes = [0; 4];
            bytes[..word.len()].copy_from_slice(word);
            set(DATA, u32::from_le_bytes(bytes));
        }
        set(TRANSMIT, 1);
        result
    }
}

fn get(register: usize) -> u32 {
    // SAFETY: all addresses in this file are registers, which can be read at any time.
    unsafe { (register as *const u32).read_volatile() }
}

fn set(register: usize, value: u32) {
    // SAFETY: as for `get`; none of them makes the hardware touch memory.
    unsafe { (register as *mut u32).write_volatile(value) }
}
