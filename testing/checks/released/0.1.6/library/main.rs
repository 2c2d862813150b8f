//! A program against the API that release 0.1.6 added. A later version must compile it unchanged and print the same.
//!
//! It prints only documented behaviour: no error texts.

use std::convert::Infallible;
use std::error::Error;

use embedded_storage::nor_flash::{ErrorType, NorFlash, ReadNorFlash};
use rumormill_core::storage::{Heap, Limits, Storage};
use rumormill_core::{Change, Config, Member, Now, Rejected, Value, fixed_storage};
use rumormill_device::{Device, Overheard, buffer_bytes};
use rumormill_lab::explore::Parcel;
use rumormill_lab::judgement::Finding;
use rumormill_seal::{Seal, ShortTag};

const _: fn(&mut Member<Heap>, Now, &str, &[u8]) -> Result<(), Rejected> = Member::handle_overheard;
const _: [fn(&mut Member<Heap>, Now, &[&str]) -> bool; 2] = [Member::may_overwrite, Member::may_power_down];
const _: fn(&Finding) -> bool = Finding::is_checked_by_maelstrom;
const _: fn(Parcel, u8) -> Parcel = Parcel::overheard_by;

const IDS: [&str; 3] = ["a", "b", "c"];
const SECRET: &[u8] = b"what only the meters know";

fixed_storage! {
    struct Meter { nodes: 3, rows: 6, id_bytes: 8, rumors: 4, staged_bytes: 32, ..Limits::LEAST }
}

type Sensor = Device<'static, Meter, Flash, 2, { buffer_bytes(&Meter::LIMITS) }>;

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

/// Runs for a minute, in which every sensor hears every frame. Returns the time at the end.
fn run(sensors: &mut [(Sensor, Overheard<3>)], minute: u64) -> Now {
    for step in 0..6_000 {
        let (now, from, mut frame) = (Now::monotonic_ms(60_000 * minute + 10 * step), step as usize % 3, [0; 222]);
        sensors[from].0.handle_timeout(now);
        if let Some((to, len)) = sensors[from].0.poll(now, &mut frame) {
            for (sensor, overheard) in &mut *sensors {
                let _ = sensor.overhear(now, overheard, to, &mut frame.clone()[..len]);
            }
        }
    }
    Now::monotonic_ms(60_000 * (minute + 1))
}

fn main() -> Result<(), Box<dyn Error>> {
    let (now, mut sensors) = (Now::monotonic_ms(0), Vec::new());
    for id in IDS {
        let (place, config) = (Box::leak(Box::new(None)), Config { max_message_bytes: 222, ..Config::default() });
        sensors.push((Sensor::new(place, config, id, IDS, SECRET, Flash([0xff; 1_024]), 222, now)?, Overheard::new()));
    }
    println!("may overwrite at the start: {}", sensors[1].0.may_overwrite(now, &["a"]));
    let now = run(&mut sensors, 0);
    println!("may overwrite later: {}", sensors[1].0.may_overwrite(now, &["a"]));
    sensors[1].0.update(now, Change::Add(5))?;
    println!("may power down after a change: {}", sensors[1].0.may_power_down(now, &["a"]));
    let now = run(&mut sensors, 1);
    println!("may power down later: {}", sensors[1].0.may_power_down(now, &["a"]));
    println!("may power down with a stranger: {}", sensors[1].0.may_power_down(now, &["x"]));
    println!("total: {}", sensors[2].0.member().store().counter.value());

    let (mut datagram, mut overheard) = ([0; 64], rumormill_seal::Overheard::<3>::new());
    let len = Seal::<ShortTag, 2>::new(SECRET, 0, 1)?.seal(1, b"hi", &mut datagram)?;
    let listener = Seal::<ShortTag, 2>::new(SECRET, 2, 1)?;
    for _ in 0..2 {
        println!("overheard: {:?}", listener.overhear(&mut overheard, 1, &mut datagram.clone()[..len]).ok());
    }
    Ok(())
}
