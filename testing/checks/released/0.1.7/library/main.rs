//! A program against the API that release 0.1.7 added. A later version must compile it unchanged and print the same.
//!
//! It prints only documented behaviour: no error texts.

use std::convert::Infallible;
use std::error::Error;
use std::fmt::Debug;

use embedded_storage::nor_flash::{ErrorType, NorFlash, NorFlashErrorKind, ReadNorFlash};
use rumormill_core::storage::{Heap, Limits, Storage};
use rumormill_core::{Change, Config, Member, Now, fixed_storage};
use rumormill_device::{Device, Partition, StartError, buffer_bytes};
use rumormill_sim::{Cluster, Links, Machine, Micros};

const _: fn(&mut Member<Heap>, Now) = Member::save_before_sending;
const _: fn(&mut Member<Heap>, Now, usize, &[u8]) = Machine::overhear_line;
const _: fn(&mut Cluster<Member<Heap>>, fn(usize) -> Micros) = Cluster::set_airtime;
const _: [StartError; 2] = [StartError::OtherData, StartError::Resized];

const SECRET: &[u8] = b"what only the meters know";
const NOW: Now = Now::monotonic_ms(0);

fixed_storage! {
    struct Meter { nodes: 2, rows: 4, id_bytes: 8, rumors: 4, staged_bytes: 32, ..Limits::LEAST }
}

type Sensor<F> = Device<'static, Meter, F, 1, { buffer_bytes(&Meter::LIMITS) }>;

#[derive(Debug)]
struct Flash([u8; 2_048]);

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

fn open<F: NorFlash>(flash: F) -> Result<Sensor<F>, StartError> {
    Sensor::open(Box::leak(Box::new(None)), Config::default(), "a", ["a", "b"], SECRET, flash, 222, NOW)
}

fn describe(flash: &(impl NorFlash<Error = NorFlashErrorKind> + Debug + Send + Sync)) {
    println!("a partition of {} bytes", flash.capacity());
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut chip = Flash([0xff; 2_048]);
    chip.0[..1_024].fill(7);
    println!("the whole chip is other data: {}", open(&mut chip).err() == Some(StartError::OtherData));
    for range in [1..1_024, 1_024..4_096] {
        let refused: Option<NorFlashErrorKind> = Partition::new(&mut chip, range.clone()).err();
        println!("{range:?} is refused: {}", refused.is_some());
    }
    for _ in 0..2 {
        let partition = Partition::new(&mut chip, 1_024..2_048).unwrap();
        describe(&partition);
        let mut sensor = open(partition)?;
        sensor.update(Now::monotonic_ms(60_000), Change::Add(5))?;
        println!("total: {}, has failed: {}", sensor.member().store().counter.value(), sensor.has_failed());
    }
    println!("the firmware is intact: {}", chip.0[..1_024] == [7; 1_024]);
    let smaller = Partition::new(&mut chip, 1_024..1_536).unwrap();
    println!("a smaller area is resized: {}", open(smaller).err() == Some(StartError::Resized));

    let mut cluster = Cluster::new(3, Links::default(), 1, |seat| seat.member::<Heap>(Config::default()));
    cluster.let_nodes_overhear();
    cluster.set_airtime(|bytes| 2_000 + 32 * bytes as Micros);
    cluster.with(0, |node, now| node.update(now, Change::Add(3)))?;
    cluster.run_for_ms(60_000);
    println!("totals on a shared channel: {:?}", cluster.nodes().map(|node| node.store().counter.value()).collect::<Vec<_>>());
    Ok(())
}
