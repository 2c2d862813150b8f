//! Fleets that fill their flash. `run` builds and starts this program.

use std::cell::RefCell;
use std::process::ExitCode;
use std::rc::Rc;

use embedded_storage::nor_flash::{ErrorType, NorFlash, ReadNorFlash};
use rumormill_core::data_type::Application;
use rumormill_core::storage::{Limits, Storage as _};
use rumormill_core::{Change, Config, Now, Value, fixed_storage};
use rumormill_device::{Device, buffer_bytes};

const KEYS_MAX: usize = 1_024;
const FRAME_BYTES: usize = 255;
const ROUNDS: usize = 6;

fixed_storage! {
    struct Eight { nodes: 8, rows: 16, keys: KEYS_MAX, text_bytes: 24, id_bytes: 4, rumors: 8, staged_bytes: 64, ..Limits::LEAST }
}
fixed_storage! {
    struct TwentyFour { nodes: 24, rows: 48, ..Eight::LIMITS }
}

#[derive(Clone)]
struct Flash(Rc<RefCell<Vec<u8>>>);

impl ErrorType for Flash {
    type Error = !;
}

impl ReadNorFlash for Flash {
    const READ_SIZE: usize = 4;

    fn read(&mut self, at: u32, bytes: &mut [u8]) -> Result<(), !> {
        bytes.copy_from_slice(&self.0.borrow()[at as usize..][..bytes.len()]);
        Ok(())
    }

    fn capacity(&self) -> usize {
        self.0.borrow().len()
    }
}

impl NorFlash for Flash {
    const WRITE_SIZE: usize = 4;
    const ERASE_SIZE: usize = 1_024;

    fn erase(&mut self, from: u32, to: u32) -> Result<(), !> {
        self.0.borrow_mut()[from as usize..to as usize].fill(0xff);
        Ok(())
    }

    fn write(&mut self, at: u32, bytes: &[u8]) -> Result<(), !> {
        self.0.borrow_mut()[at as usize..][..bytes.len()].copy_from_slice(bytes);
        Ok(())
    }
}

#[derive(Clone, Copy, Debug)]
enum Values {
    Integers,
    StatusWords,
    LongStrings,
}

#[derive(Clone, Copy)]
struct Case {
    boards: usize,
    area_bytes: usize,
    values: Values,
}

struct Fleet<S: Application + 'static, const BUFFER: usize> {
    values: Values,
    flash: Vec<Flash>,
    boards: Vec<Device<'static, S, Flash, 23, BUFFER>>,
    now: Now,
}

impl<S: Application + 'static, const BUFFER: usize> Fleet<S, BUFFER> {
    /// `image` has the areas of all boards.
    fn start(case: Case, image: &[u8]) -> Result<Self, String> {
        let flash: Vec<_> =
            image.chunks(case.area_bytes).map(|area| Flash(Rc::new(RefCell::new(area.into())))).collect();
        let ids: Vec<_> = (0..case.boards).map(|at| format!("s{at:02}")).collect();
        let now = Now::monotonic_ms(0);

        let mut boards = Vec::new();
        for (id, flash) in ids.iter().zip(&flash) {
            let place = Box::leak(Box::new(None));
            let ids = ids.iter().map(String::as_str);
            let board = Device::open(place, Config::default(), id, ids, &[7; 16], flash.clone(), FRAME_BYTES, now);
            boards.push(board.map_err(|error| format!("{id} does not start: {error}"))?);
        }

        let mut fleet = Self { values: case.values, flash, boards, now };
        fleet.converge()?;
        Ok(fleet)
    }

    fn image(&self) -> Vec<u8> {
        self.flash.iter().flat_map(|flash| flash.0.borrow().clone()).collect()
    }

    /// Runs until all boards have converged, and skips a minute.
    fn converge(&mut self) -> Result<(), String> {
        for _ in 0..10_000 {
            self.now.at = self.now.at.plus_ms(50);
            for from in 0..self.boards.len() {
                self.boards[from].handle_timeout(self.now);
                let mut frame = [0; FRAME_BYTES];
                while let Some((to, len)) = self.boards[from].poll(self.now, &mut frame) {
                    let _ = self.boards[to.at()].receive(self.now, &mut frame[..len]);
                }
            }

            if self.boards.iter().any(Device::has_failed) {
                return Err("a board has failed".into());
            }
            if self.boards.iter().all(|board| board.member().is_settled()) {
                self.now.at = self.now.at.plus_ms(60_000);
                return Ok(());
            }
        }
        Err("the fleet does not converge".into())
    }

    /// Lets the owner of a key write its value of a round, or delete the key.
    fn update(&mut self, number: usize, round: Option<usize>) -> Result<(), String> {
        let name = format!("room/valve{number:014}");
        let key = match self.values {
            Values::Integers => Value::Int(number as i64),
            Values::StatusWords => Value::Text(&name[12..]),
            Values::LongStrings => Value::Text(&name),
        };
        let value = round.map(|round| match self.values {
            Values::Integers => Value::Int(1_000 * round as i64),
            Values::StatusWords => Value::Text(["open", "closed"][round % 2]),
            Values::LongStrings => key,
        });

        let change = value.map_or(Change::Delete { key }, |value| Change::Write { key, value });
        let owner = number % self.boards.len();
        self.boards[owner].update(self.now, change).map(drop).map_err(|error| format!("key {number}: {error}"))
    }

    /// Writes all keys in each round, and restarts the fleet.
    fn write_rounds(case: Case, image: &[u8], keys: usize) -> Result<(), String> {
        let mut fleet = Self::start(case, image)?;
        for round in 0..ROUNDS {
            for key in 0..keys {
                fleet.update(key, Some(round))?;
                if key % 64 == 63 {
                    fleet.converge()?;
                }
            }
            fleet.converge()?;
        }
        Self::start(case, &fleet.image()).map(drop)
    }

    /// Searches for the most keys that stay writable.
    fn most_keys(case: Case, blank: &[u8]) -> usize {
        let mut fitting = 0;
        let mut too_many = case.area_bytes / 16;
        while fitting + 1 < too_many {
            let keys = (fitting + too_many) / 2;
            match Self::write_rounds(case, blank, keys) {
                Ok(()) => fitting = keys,
                Err(_) => too_many = keys,
            }
        }
        fitting
    }

    /// Adds keys on all boards at the same time until one is refused, and overwrites them. The fleet must then restart,
    /// delete three quarters of the keys, and accept a new one.
    fn fill(case: Case, blank: &[u8]) -> Result<usize, String> {
        let mut fleet = Self::start(case, blank)?;
        let writers = case.boards;

        let mut keys = 0;
        while fleet.update(keys, Some(0)).is_ok() {
            keys += 1;
            if keys % writers == 0 {
                fleet.converge()?;
            }
        }
        for key in 0..keys {
            if key % writers == 0 {
                fleet.converge()?;
            }
            let _ = fleet.update(key, Some(1));
        }
        fleet.converge()?;

        let mut fleet = Self::start(case, &fleet.image())?;
        for key in 0..keys - keys / 4 {
            fleet.update(key, None)?;
            if key % writers == 0 {
                fleet.converge()?;
            }
        }
        fleet.converge()?;

        fleet.update(keys, Some(0))?;
        fleet.converge()?;
        Ok(keys)
    }

    fn run(case: Case, command: &str) -> Result<usize, String> {
        let blank = vec![0xff; case.boards * case.area_bytes];
        match command {
            "most" => Ok(Self::most_keys(case, &blank)),
            "fill" => Self::fill(case, &blank),
            _ => Err("the argument is `most` or `fill`".into()),
        }
    }
}

fn main() -> ExitCode {
    let command = std::env::args().nth(1).unwrap_or_default();
    let sizes: &[usize] = if command == "most" { &[8] } else { &[2, 4, 8, 16, 24] };

    let mut status = ExitCode::SUCCESS;
    for &boards in sizes {
        let run = match boards {
            ..=8 => Fleet::<Eight, { buffer_bytes(&Eight::LIMITS) }>::run,
            _ => Fleet::<TwentyFour, { buffer_bytes(&TwentyFour::LIMITS) }>::run,
        };
        for kib in [4, 8, 16] {
            for values in [Values::Integers, Values::StatusWords, Values::LongStrings] {
                let name = format!("{boards} boards, {kib} KiB, {values:?}");
                match run(Case { boards, area_bytes: kib << 10, values }, &command) {
                    Ok(keys) => println!("{name}: {keys} keys"),
                    Err(error) => {
                        println!("{name}: FAILED: {error}");
                        status = ExitCode::FAILURE;
                    }
                }
            }
        }
    }
    status
}
