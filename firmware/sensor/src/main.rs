//! A sensor that counts events and replicates each of them despite radio loss and power cuts.
//!
//! Apart from the board support, this is the whole program. See `docs/guides/boards.md`.

#![no_std]
#![no_main]

mod board;

use core::ops::Range;

use rumormill_core::storage::{Limits, Storage};
use rumormill_core::{Change, Config, Value, fixed_storage};
use rumormill_device::{Device, Partition, area_bytes, buffer_bytes};
use rumormill_semihosting::Flash;

use board::{Radio, host};

fixed_storage! {
    /// A counter and a set, for a cluster of eight nodes. It has only two spare rows, to fit into 16 KiB of RAM.
    struct Sensor {
        nodes: 8,
        rows: 10,
        known_peers: 1,
        values: 54,
        id_bytes: 4,
        rumors: 2,
        // The two changes of an event. A write to a key needs twice `text_bytes`, plus 16.
        staged_bytes: 32,
        ..Limits::LEAST
    }
}

/// The member list, identical on every node.
const IDS: [&str; 8] = ["gate", "p1", "p2", "s1", "s2", "s3", "s4", "s5"];
/// The members that never power down.
const STAY_ON: &[&str] = &["gate"];
/// The pages for the log. The driver exposes the whole chip, and the device would erase the firmware below them.
const LOG_AREA: Range<u32> = 0x1000..0x5000;
const BUFFER: usize = buffer_bytes(&Sensor::LIMITS);
const _: () = assert!((LOG_AREA.end - LOG_AREA.start) as usize >= area_bytes::<Flash>(&Sensor::LIMITS, BUFFER));
/// A real device gets its cluster's secret from its manufacturer.
const SECRET: &[u8] = b"a secret for the test bench";
/// The radio's maximum datagram size.
const DATAGRAM: usize = 222;
/// The time between two events.
const EVENT_INTERVAL_MS: u64 = 500;
/// The number of events to count.
const EVENTS: i64 = 8;
/// The sensor powers down after each series of this many events.
const SERIES: i64 = 4;

#[board::entry]
fn main() -> ! {
    let mut radio = Radio::start();

    // A real device gets its id, and the number of boards that have had this id before, when it is programmed.
    let mut memory = [0; 160];
    let mut words = host::command_line(&mut memory).unwrap_or("").split_ascii_whitespace().skip(1);
    let id = words.next();
    let chip = words.next().and_then(Flash::open);
    let predecessors = words.next().map(str::as_bytes);
    let (Some(id), Some(chip), Some(&[predecessors @ b'0'..=b'9'])) = (id, chip, predecessors) else {
        host::fail("the arguments are an id, a file for the flash, and the number of predecessors")
    };

    let Ok(flash) = Partition::new(chip, LOG_AREA) else { host::fail("LOG_AREA must be whole pages of the chip") };
    let mut now = board::now();
    let mut node = None;
    let mut datagram = [0; DATAGRAM];
    let Ok(mut device) = Device::<Sensor, _, 7, BUFFER>::open(
        &mut node,
        Config { incarnation: u64::from(predecessors - b'0') << 32, ..Config::default() },
        id,
        IDS,
        SECRET,
        flash,
        DATAGRAM,
        now,
    ) else {
        host::fail("the frames are too small, or the flash is corrupt or of another cluster")
    };

    let mut next_event_at = now.at.plus_ms(EVENT_INTERVAL_MS);
    let mut is_series_over = false;
    loop {
        while let Some(len) = radio.receive(&mut datagram) {
            // Forged and replayed datagrams are ignored.
            let _ = device.receive(now, &mut datagram[..len]);
        }
        device.handle_timeout(now);

        if is_series_over {
            if device.may_power_down(now, STAY_ON) {
                // A real device sets an alarm and switches off.
                host::succeed();
            }
        } else if device.may_overwrite(now, STAY_ON) && now.at >= next_event_at && !device.is_waiting() {
            next_event_at = now.at.plus_ms(EVENT_INTERVAL_MS);
            #[cfg(feature = "footprint")]
            board::log_stack();

            // A replacement board now has the events of its predecessor, and continues after them.
            let base = i64::from(device.member().me().0) * 100;
            let is_counted = |event: &i64| device.member().store().set.contains(Value::Int(base + event));
            if let Some(event) = (1..=EVENTS).find(|event| !is_counted(event)) {
                let changes = [Change::Add(1), Change::Broadcast(Value::Int(base + event))];
                device.update_all(now, &changes).unwrap_or_else(|_| host::fail("an event was not counted"));
                is_series_over = event % SERIES == 0;
                // A wait must see each input before the next frame is polled.
                continue;
            }
        }

        // The radio is free here, because `send` blocks.
        match device.poll(now, &mut datagram) {
            Some((to, len)) => radio.send(to.0 as u8, &datagram[..len]),
            None => board::sleep(),
        }
        now = board::now();
    }
}
