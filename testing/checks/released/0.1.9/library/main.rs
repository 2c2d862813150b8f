//! A program against the API that release 0.1.9 added. A later version must compile it unchanged and print the same.
//!
//! It prints only documented behaviour: no error texts.

use std::convert::Infallible;
use std::error::Error;

use embedded_storage::nor_flash::{ErrorType, NorFlash, ReadNorFlash};
use rumormill_core::storage::{Limits, Storage};
use rumormill_core::{Bound, Change, Config, Event, Now, Value, fixed_storage};
use rumormill_device::{Device, Partition, StartError, area_bytes, buffer_bytes};

const _: fn(String) -> rumormill_cluster::Error = rumormill_cluster::Error::LeaveRefused;

const SECRET: &[u8] = b"what only the valves know";
const BUFFER: usize = buffer_bytes(&Valve::LIMITS);
// Firmware may size its area with this, and a log of another size does not open.
const AREA_BYTES: usize = area_bytes::<Flash>(&Valve::LIMITS, BUFFER);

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

fn open<F: NorFlash>(flash: F) -> Result<Board<F>, StartError> {
    let config = Config { events: true, ..Config::default() };
    Board::open(Box::leak(Box::new(None)), config, "a", ["a", "b"], SECRET, flash, 222, Now::monotonic_ms(0))
}

fn main() -> Result<(), Box<dyn Error>> {
    println!("area: {AREA_BYTES} bytes");
    for (nodes, keys, text_bytes) in [(2, 32, 8), (8, 80, 16), (24, 500, 64)] {
        let limits = Limits { nodes, rows: 2 * nodes, keys, text_bytes, staged_bytes: 256, ..Valve::LIMITS };
        println!("area for {nodes} nodes and {keys} keys: {} bytes", area_bytes::<Flash>(&limits, 1_024));
    }

    let mut chip = Flash([0xff; 8_192]);
    let mut board = open(Partition::new(&mut chip, 0..4_096).unwrap())?;
    for key in 0..3 {
        let write = Change::Write { key: Value::Int(key), value: Value::Text("open") };
        println!("key {key} is stored: {}", board.update(Now::monotonic_ms(60_000), write).is_ok());

        let event: Option<Event<'_>> = board.poll_event();
        println!("it has an event: {}", event.is_some());
    }
    println!("the keys are full: {}", board.poll_refusal() == Some(Bound::Keys(2)));
    println!("that is reported once: {}", board.poll_refusal().is_none());
    drop(board);

    println!("a larger area is resized: {}", open(&mut chip).err() == Some(StartError::Resized));
    Board::enlarge_log(&mut chip, 0..4_096)?;
    println!("keys in the enlarged log: {}", open(&mut chip)?.member().store().map.len());
    Ok(())
}
