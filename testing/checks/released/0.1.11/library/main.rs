//! A program against the API that release 0.1.11 added. A later version must compile it unchanged and print the same.
//!
//! It prints only documented behaviour: no error texts.

use std::convert::Infallible;
use std::error::Error;

use embedded_storage::nor_flash::{ErrorType, NorFlash, ReadNorFlash};
use rumormill_core::storage::{Heap, Limits, Storage};
use rumormill_core::{Applied, Change, Config, Event, Member, Now, SliceSink, Value, fixed_storage};
use rumormill_device::{Device, buffer_bytes};

const IDS: [&str; 2] = ["a", "b"];
const MESSAGE_BYTES: usize = 2_048;
const BUFFER: usize = buffer_bytes(&Valve::LIMITS);

fixed_storage! {
    struct Valve { nodes: 2, rows: 4, keys: 2, events: 4, id_bytes: 8, rumors: 4, staged_bytes: 64, ..Limits::LEAST }
}

type Board<F> = Device<'static, Valve, F, 1, BUFFER>;

#[derive(Debug)]
struct Flash([u8; 8_192]);

impl ErrorType for Flash {
    type Error = Infallible;
}

impl ReadNorFlash for Flash {
    const READ_SIZE: usize = 1;

    fn read(&mut self, at: u32, to: &mut [u8]) -> Result<(), Infallible> {
        Ok(to.copy_from_slice(&self.0[at as usize..][..to.len()]))
    }

    fn capacity(&self) -> usize {
        self.0.len()
    }
}

impl NorFlash for Flash {
    const WRITE_SIZE: usize = 4;
    const ERASE_SIZE: usize = 256;

    fn erase(&mut self, from: u32, to: u32) -> Result<(), Infallible> {
        Ok(self.0[from as usize..to as usize].fill(0xff))
    }

    fn write(&mut self, at: u32, from: &[u8]) -> Result<(), Infallible> {
        Ok(self.0[at as usize..][..from.len()].copy_from_slice(from))
    }
}

fn deliver(from: &mut Member<Heap>, to: &mut Member<Heap>, now: Now) {
    from.handle_timeout(now);
    let mut buffer = [0; MESSAGE_BYTES];
    let mut datagram = SliceSink::new(&mut buffer);
    while let Ok(Some(_)) = from.poll_transmit(now, &mut datagram) {
        let _ = to.handle_gossip(now, datagram.written());
        datagram.clear();
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let config = Config { incarnation: 1, events: true, max_message_bytes: MESSAGE_BYTES, ..Config::default() };
    let mut a = Box::new(Member::<Heap>::join(config, "a", IDS, Now::monotonic_ms(0))?);
    let mut b = Box::new(Member::<Heap>::join(config, "b", IDS, Now::monotonic_ms(0))?);
    b.report_all_deletions();

    let key = Value::Int(7);
    for (start_ms, change) in [(0, Change::Write { key, value: Value::Int(1) }), (60_000, Change::Delete { key })] {
        a.update(Now::monotonic_ms(start_ms), change)?;
        for ms in (start_ms..start_ms + 60_000).step_by(100) {
            deliver(&mut a, &mut b, Now::monotonic_ms(ms));
            deliver(&mut b, &mut a, Now::monotonic_ms(ms));
        }

        while let Some(event) = b.poll_event() {
            if let Event::Changed { by, change } = event {
                println!("a change by {by} is a deletion: {}", matches!(change, Applied::Deleted { .. }));
            }
        }
    }
    println!("tombstones after the deletion: {}", a.store().map.tombstones());

    let place = Box::leak(Box::new(None));
    let flash = Flash([0xff; 8_192]);
    let mut board = Board::open(place, Config::default(), "a", IDS, b"what only the valves know", flash, 222, Now::monotonic_ms(0))?;
    let free_bytes: usize = board.free_flash_bytes();
    board.update(Now::monotonic_ms(60_000), Change::Write { key, value: Value::Text("open") })?;
    println!("a key takes flash: {}", board.free_flash_bytes() < free_bytes);
    Ok(())
}
