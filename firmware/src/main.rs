//! The node on a microcontroller. Lines go through a UART, time comes from SysTick, and all data is in static memory.
//!
//! This file is the whole driver around [`Node`]; board-specific code is in [`board`]. See `docs/guides/embedding.md`.

#![no_std]
#![no_main]

mod board;
#[cfg(feature = "footprint")]
mod footprint;
mod lines;
mod options;
mod report;
mod sizes;

use cortex_m::singleton;
use cortex_m_rt::entry;
#[cfg(feature = "small")]
use rumormill_core::storage::Small as Capacities;
#[cfg(not(feature = "small"))]
use rumormill_core::storage::Tiny as Capacities;
use rumormill_core::{Config, Node, Now, Skipped};

use board::{Uart, host};
use lines::{Lines, Next};
use report::Report;

/// The maximum size of an input line and of a message to a peer. Must be at least `Config::min_message_bytes`.
const LINE_BYTES: usize = 1_024;

#[entry]
fn main() -> ! {
    let Some((mut uart, mut clock)) = board::start() else { host::fail("started twice") };
    let config = Config { max_message_bytes: LINE_BYTES, ..Config::default() };
    let config = options::read(config).unwrap_or_else(|error| host::refuse(error));
    let node = start(config).unwrap_or_else(|| host::refuse("an option is out of range"));

    let Some(lines) = singleton!(: Lines<LINE_BYTES> = Lines::new()) else { host::fail("started twice") };
    let mut report = Report::default();
    loop {
        let now = clock.now();
        match lines.next(&mut uart) {
            Next::Line(line) => {
                if let Err(why) = node.handle_line(now, line) {
                    report.rejected(why, now);
                }
            }
            Next::TooLong => {
                node.skipped(Skipped::TooLong, 1);
                report.too_long(now);
            }
            Next::Nothing => node.handle_timeout(now),
            Next::End => break,
        }

        transmit(node, now, &mut uart);
        uart.sleep();
    }

    let now = clock.now();
    node.finish(now);
    transmit(node, now, &mut uart);
    #[cfg(feature = "footprint")]
    footprint::log();
    host::succeed()
}

/// Creates the node in static memory. Not inlined, so that its large stack frame is released on return.
#[inline(never)]
fn start(config: Config) -> Option<&'static mut Node<Capacities>> {
    Node::new_in(singleton!(: Option<Node<Capacities>> = None)?, config).ok()
}

/// Sends all pending messages. UART writes block, so none is lost here.
fn transmit(node: &mut Node<Capacities>, now: Now, uart: &mut Uart) {
    while let Ok(Some(_)) = node.poll_transmit(now, uart) {}
}
