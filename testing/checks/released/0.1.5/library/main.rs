//! A program against the API that release 0.1.5 added. A later version must compile it unchanged and print the same.
//!
//! It prints only documented behaviour: no error texts.

use std::convert::Infallible;
use std::error::Error;

use embedded_storage::nor_flash::{ErrorType, NorFlash, ReadNorFlash};
use rumormill_core::storage::{Limits, Storage};
use rumormill_core::{Change, Config, Member, Node, Now, Value, fixed_storage};
use rumormill_device::{Device, StartError, buffer_bytes};

const _: fn(&Node<Meter>) -> u64 = Node::incarnation;

fixed_storage! {
    struct Broadcast { nodes: 2, rows: 4, values: 8, ..Limits::LEAST }
    impl { const COUNTER: bool = false; }
}

fixed_storage! {
    struct Meter { nodes: 2, rows: 4, id_bytes: 8, rumors: 4, staged_bytes: 32, ..Limits::LEAST }
}

type Sensor<'n> = Device<'n, Meter, Flash, 1, { buffer_bytes(&Meter::LIMITS) }>;

struct Flash([u8; 1_024]);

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

fn main() -> Result<(), Box<dyn Error>> {
    let now = Now::monotonic_ms(0);
    let mut member = Member::<Broadcast>::join(Config { incarnation: 7, ..Config::default() }, "a", ["a"], now)?;
    println!("incarnation: {}", member.incarnation());
    println!("counters: {} {}", Broadcast::COUNTER, Meter::COUNTER);
    println!("broadcast accepted: {}", member.update(now, Change::Broadcast(Value::Int(1))).is_ok());
    println!("addition accepted: {}", member.update(now, Change::Add(1)).is_ok());

    for frame_bytes in [51, 222] {
        let (mut place, secret, flash) = (None, b"what only the meters know", Flash([0xff; 1_024]));
        match Sensor::new(&mut place, Config::default(), "a", ["a", "b"], secret, flash, frame_bytes, now) {
            Ok(_) => println!("frames of {frame_bytes} bytes: started"),
            Err(StartError::FrameBytes { min }) => println!("frames of {frame_bytes} bytes: too small: {}", min > frame_bytes),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}
