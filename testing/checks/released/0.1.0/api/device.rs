//! The crates for devices: sealed datagrams, and a member with a flash.

use embedded_storage::nor_flash::{ErrorType, NorFlash, NorFlashErrorKind, ReadNorFlash};
use rumormill_core::storage::{Limits, Storage as _};
use rumormill_core::{Change, Config};
use rumormill_device::{Device, Refused, StartError, buffer_bytes};
use rumormill_seal::{Address, CELL_BYTES, Cells, Dropped, LongTag, Seal, ShortTag, next_session};

use super::{Any, Meter, at};

struct Flash(Vec<u8>);
impl ErrorType for Flash {
    type Error = NorFlashErrorKind;
}
impl ReadNorFlash for Flash {
    const READ_SIZE: usize = 4;
    fn read(&mut self, from: u32, bytes: &mut [u8]) -> Result<(), Self::Error> {
        bytes.copy_from_slice(&self.0[from as usize..][..bytes.len()]);
        Ok(())
    }
    fn capacity(&self) -> usize {
        self.0.len()
    }
}
impl NorFlash for Flash {
    const WRITE_SIZE: usize = 4;
    const ERASE_SIZE: usize = 512;
    fn erase(&mut self, from: u32, to: u32) -> Result<(), Self::Error> {
        self.0[from as usize..to as usize].fill(0xff);
        Ok(())
    }
    fn write(&mut self, at: u32, bytes: &[u8]) -> Result<(), Self::Error> {
        self.0[at as usize..][..bytes.len()].copy_from_slice(bytes);
        Ok(())
    }
}
struct Two([[u8; CELL_BYTES]; 2]);
impl Cells for Two {
    fn read(&mut self, at: usize) -> [u8; CELL_BYTES] {
        self.0[at]
    }
    fn write(&mut self, at: usize, cell: &[u8; CELL_BYTES]) {
        self.0[at] = *cell;
    }
}

pub(super) fn run() -> Result<(), Any> {
    println!("-- seal and device");
    let secret = b"sixteen bytes or more";
    let mut cells = Two([[0xff; CELL_BYTES]; 2]);
    println!("{:?} {:?}", next_session(&mut cells), next_session(&mut cells));
    let (mut one, mut two) = (Seal::<ShortTag, 4>::new(secret, 1, 7)?, Seal::<ShortTag, 4>::new(secret, 2, 3)?);
    let mut datagram = [0; 64];
    let len = one.seal(2, b"hello", &mut datagram)?;
    // The bytes of a datagram are a format: devices in the field read them.
    println!("{}", datagram[..len].iter().map(|byte| format!("{byte:02x}")).collect::<String>());
    let mut again = datagram;
    let (from, text): (Address, _) = two.open(&mut datagram[..len]).map_err(|why| format!("{why:?}"))?;
    println!("{from} {:?} {:?}", std::str::from_utf8(text)?, two.open(&mut again[..len]) == Err(Dropped::Repeated));
    println!("{} {}", Seal::<LongTag, 1>::OVERHEAD_MAX, Seal::<ShortTag, 1>::new(b"short", 1, 1).err().ok_or("taken")?);
    type Two2<'n> = Device<'n, Meter, Flash, 1, { buffer_bytes(&Meter::LIMITS) }>;
    let mut places = (None, None);
    let config = Config { incarnation: 1, ..Config::default() };
    let mut roof =
        Two2::start(&mut places.0, config.clone(), "roof", ["cellar", "roof"], secret, Flash(vec![0xff; 8192]), at(0))?;
    let mut cellar =
        Two2::start(&mut places.1, config, "cellar", ["cellar", "roof"], secret, Flash(vec![0xff; 8192]), at(0))?;
    cellar.update(at(0), Change::Add(7))?;
    let mut ms = 0;
    while roof.member().store().counter.value() != 7 && ms < 60_000 {
        let mut datagram = [0; 200];
        while let Some((_, len)) = cellar.poll(at(ms), &mut datagram) {
            if let Err(Refused::Rejected(why)) = roof.receive(at(ms), &mut datagram[..len]) {
                println!("{why}")
            }
        }
        while let Some((_, len)) = roof.poll(at(ms), &mut datagram) {
            if let Err(Refused::Rejected(why)) = cellar.receive(at(ms), &mut datagram[..len]) {
                println!("{why}")
            }
        }
        ms += 10;
        (cellar.handle_timeout(at(ms)), roof.handle_timeout(at(ms)));
    }
    println!("{} {}", roof.member().store().counter.value(), Limits::LEAST.nodes);
    let mut place = None;
    println!(
        "{}",
        matches!(
            Two2::start(&mut place, Config::default(), "x", ["x"], b"s", Flash(vec![0xff; 8192]), at(0)),
            Err(StartError::Seal(_))
        )
    );
    Ok(())
}
