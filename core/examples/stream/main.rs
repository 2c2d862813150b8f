//! Three nodes broadcast far more messages than their storage could hold, over links that lose every fifth datagram.
//! One of them is out of range for a while, and learns how many messages it has missed. Later all lose power,
//! and continue with nothing but their boot counters and their saved receivers.
//!
//! `window.rs` is the reusable part. This file stands in for the clock and the radio.

mod window;

use std::error::Error;

use rumormill_core::storage::Tiny;
use rumormill_core::{Config, Member, Now, SliceSink};

use window::{Receiver, Sender};

const IDS: [&str; 3] = ["east", "north", "west"];
/// `Tiny` has 16 keys, and three senders take 12 of them.
const WINDOW: usize = 4;
const FRAME_BYTES: usize = 222;
const TICK_MS: u64 = 100;
/// Each node sends one reading in this time.
const READING_MS: u64 = 2_000;
/// The readings of each node between two power cuts.
const READINGS: u32 = 150;
const STARTS: u32 = 2;
/// The last node is out of range during these readings.
const ABSENCE: std::ops::Range<u32> = 100..120;

type Inbox = Receiver<{ IDS.len() }, WINDOW>;

/// What survives a power cut.
#[derive(Clone, Copy)]
struct Eeprom {
    boot_counter: u64,
    receiver: [u8; Inbox::BYTES],
}

struct Board {
    member: Member<Tiny>,
    sender: Sender<WINDOW>,
    receiver: Inbox,
    eeprom: Eeprom,
    received: u32,
    missed: u32,
}

impl Board {
    fn start(index: usize, mut eeprom: Eeprom, now: Now) -> Result<Self, Box<dyn Error>> {
        eeprom.boot_counter += 1;
        let config = Config { incarnation: eeprom.boot_counter, max_message_bytes: 1_024, ..Config::default() };
        let member = Member::join(config, IDS[index], IDS, now)?;
        let receiver = Inbox::from_bytes(&eeprom.receiver).unwrap_or(Inbox::new());

        // Here all boards start together, and none has data. Otherwise wait for `may_overwrite` before this call.
        let sender = Sender::resume(index, &member);
        Ok(Self { member, sender, receiver, eeprom, received: 0, missed: 0 })
    }

    fn save(&mut self) {
        self.eeprom.receiver.copy_from_slice(self.receiver.as_bytes());
    }

    fn send(&mut self, reading: u32, now: Now) -> Result<(), Box<dyn Error>> {
        self.sender.send(reading, |change| self.member.update(now, change))?;
        Ok(())
    }

    fn receive(&mut self) {
        while let Some(message) = self.receiver.poll(&self.member.store().map) {
            self.received += 1;
            self.missed += message.missed;

            if message.payload == READINGS {
                println!("{} has the last reading of {}", self.member.id(self.member.me()), IDS[message.sender]);
            }
        }
    }
}

struct Radio {
    now: Now,
    datagrams: u64,
    out_of_range: Option<usize>,
}

impl Radio {
    /// Runs the event loops of all boards.
    fn run(&mut self, boards: &mut [Board], ms: u64) -> Result<(), Box<dyn Error>> {
        for _ in 0..ms / TICK_MS {
            for from in 0..boards.len() {
                boards[from].member.handle_timeout(self.now);
                boards[from].receive();
                self.transmit(boards, from)?;
            }
            self.now.at = self.now.at.plus_ms(TICK_MS);
        }
        Ok(())
    }

    fn transmit(&mut self, boards: &mut [Board], from: usize) -> Result<(), Box<dyn Error>> {
        let mut buffer = [0; FRAME_BYTES];
        let mut datagram = SliceSink::new(&mut buffer);
        while let Some(to) = boards[from].member.poll_compact(self.now, FRAME_BYTES, &mut datagram)? {
            self.datagrams += 1;
            let is_in_range = self.out_of_range.is_none_or(|absent| absent != from && absent != to.at());
            if is_in_range && !self.datagrams.is_multiple_of(5) {
                boards[to.at()].member.handle_compact(self.now, IDS[from], datagram.written())?;
                boards[to.at()].receive();
            }
            datagram.clear();
        }
        Ok(())
    }
}

/// Starts all boards, lets them send their readings, and saves their receivers.
fn run_until_power_cut(radio: &mut Radio, eeproms: &mut [Eeprom]) -> Result<(), Box<dyn Error>> {
    let mut boards = Vec::new();
    for (index, eeprom) in eeproms.iter().enumerate() {
        boards.push(Board::start(index, *eeprom, radio.now)?);
    }

    for reading in 1..=READINGS {
        for board in &mut boards {
            board.send(reading, radio.now)?;
        }
        radio.out_of_range = ABSENCE.contains(&reading).then_some(IDS.len() - 1);
        radio.run(&mut boards, READING_MS)?;
    }
    radio.run(&mut boards, 60_000)?;

    let sent = READINGS * IDS.len() as u32;
    for (index, board) in boards.iter_mut().enumerate() {
        println!("of {sent} messages, {} has received {} and missed {}", IDS[index], board.received, board.missed);
        assert_eq!(board.received + board.missed, sent);

        board.save();
        eeproms[index] = board.eeprom;
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut radio = Radio { now: Now::monotonic_ms(0), datagrams: 0, out_of_range: None };
    // A receiver of all zeros is a new one.
    let mut eeproms = [Eeprom { boot_counter: 0, receiver: [0; Inbox::BYTES] }; IDS.len()];

    for _ in 0..STARTS {
        run_until_power_cut(&mut radio, &mut eeproms)?;
    }
    Ok(())
}
