//! Three nodes broadcast far more messages than their storage could hold, over links that lose every fifth datagram.
//! One of them is out of range for a while, and learns how many messages it has missed.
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
const READINGS: u32 = 300;
/// The last node is out of range during these readings.
const ABSENCE: std::ops::Range<u32> = 100..120;

struct Board {
    member: Member<Tiny>,
    sender: Sender<WINDOW>,
    receiver: Receiver<{ IDS.len() }, WINDOW>,
    received: u32,
    missed: u32,
}

impl Board {
    fn start(index: usize, now: Now) -> Result<Self, Box<dyn Error>> {
        let config = Config { incarnation: 1, max_message_bytes: 1_024, ..Config::default() };
        let member = Member::join(config, IDS[index], IDS, now)?;

        // This is the cluster's first start. After a later one, a board waits for `may_overwrite` before this call.
        let sender = Sender::resume(index, &member.store().map);
        Ok(Self { member, sender, receiver: Receiver::new(), received: 0, missed: 0 })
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

fn main() -> Result<(), Box<dyn Error>> {
    let mut radio = Radio { now: Now::monotonic_ms(0), datagrams: 0, out_of_range: None };
    let mut boards = [Board::start(0, radio.now)?, Board::start(1, radio.now)?, Board::start(2, radio.now)?];

    for reading in 1..=READINGS {
        for board in &mut boards {
            board.send(reading, radio.now)?;
        }
        radio.out_of_range = ABSENCE.contains(&reading).then_some(IDS.len() - 1);
        radio.run(&mut boards, READING_MS)?;
    }
    radio.run(&mut boards, 60_000)?;

    let sent = READINGS * IDS.len() as u32;
    for (id, board) in IDS.iter().zip(&boards) {
        println!("of {sent} messages, {id} has received {} and missed {}", board.received, board.missed);
        assert_eq!(board.received + board.missed, sent);
    }
    Ok(())
}
