//! A pulse meter that shares a counter with two servers, which control its valve: a node in embassy's async tasks.
//!
//! `board.rs` stands in for your chip's HAL: network, flash and clock. The servers are in `device/examples/servers.rs`.

#![no_std]
#![no_main]

mod board;
mod logger;

use core::future::pending;
use core::net::{Ipv4Addr, SocketAddrV4};
use core::ops::Range;

use embassy_executor::Spawner;
use embassy_futures::select::{Either3, select3};
use embassy_net::udp::{PacketMetadata, UdpSocket};
use embassy_net::{Ipv4Cidr, Runner, Stack, StackResources, StaticConfigV4};
use embassy_sync::blocking_mutex::raw::CriticalSectionRawMutex;
use embassy_sync::channel::Channel;
use embassy_time::{Duration, Instant, Timer, with_timeout};
use rumormill_core::storage::{Limits, Storage as _};
use rumormill_core::{Applied, Change, Config, Event, Now, Value, fixed_storage};
use rumormill_device::{Device, Partition, area_bytes, buffer_bytes};
use static_cell::StaticCell;

use board::{Ethernet, Flash};

/// The longest string, as a key or as a value.
const TEXT_BYTES: usize = 8;

fixed_storage! {
    /// The counter and the settings of a cluster of four nodes.
    struct Meter {
        nodes: 4,
        rows: 8,
        keys: 4,
        text_bytes: TEXT_BYTES,
        events: 4,
        id_bytes: 8,
        rumors: 4,
        // One write with the longest key and value.
        staged_bytes: 2 * TEXT_BYTES + 16,
        ..Limits::LEAST
    }
}

/// All members, sorted and identical on each node, with their addresses as seen by this node.
const IDS: [&str; 3] = ["cellar", "office", "porch"];
const ADDRESSES: [SocketAddrV4; 3] = [
    SocketAddrV4::new(Ipv4Addr::new(10, 0, 2, 15), 7201),
    SocketAddrV4::new(Ipv4Addr::new(10, 0, 2, 2), 7202),
    SocketAddrV4::new(Ipv4Addr::new(10, 0, 2, 2), 7203),
];
/// This node's index in `IDS`.
const ME: usize = 0;
/// The members that never power down.
const STAY_ON: &[&str] = &["office"];
/// The key under which the servers write how far the valve should be open, in percent.
const VALVE: Value<'static> = Value::Text("valve");
/// The pages for the log. The driver exposes the whole chip, and the device would erase the firmware below them.
const LOG_AREA: Range<u32> = 0x1000..0x3000;
const BUFFER: usize = buffer_bytes(&Meter::LIMITS);
const _: () = assert!((LOG_AREA.end - LOG_AREA.start) as usize >= area_bytes::<Flash>(&Meter::LIMITS, BUFFER));
/// A real device gets its cluster's secret from its manufacturer.
const SECRET: &[u8] = b"a secret for the test bench";
const DATAGRAM: usize = 1_024;

/// Changes submitted by other tasks.
static CHANGES: Channel<CriticalSectionRawMutex, Change<'static>, 4> = Channel::new();

#[embassy_executor::main]
async fn main(spawner: Spawner) {
    let (ethernet, chip) = board::start();
    let flash = Partition::new(chip, LOG_AREA).expect("LOG_AREA must be whole pages of the chip");

    let address = Ipv4Cidr::new(*ADDRESSES[ME].ip(), 24);
    let config = StaticConfigV4 { address, gateway: None, dns_servers: Default::default() };
    static RESOURCES: StaticCell<StackResources<2>> = StaticCell::new();
    let resources = RESOURCES.init(StackResources::new());
    let (stack, runner) = embassy_net::new(ethernet, embassy_net::Config::ipv4_static(config), resources, 1);
    spawner.spawn(network(runner).expect("the task is spawned only once"));
    spawner.spawn(node(stack, flash).expect("the task is spawned only once"));

    loop {
        Timer::after_millis(300).await;
        CHANGES.send(Change::Add(1)).await;
    }
}

#[embassy_executor::task]
async fn network(mut runner: Runner<'static, Ethernet>) -> ! {
    runner.run().await
}

#[embassy_executor::task]
async fn node(stack: Stack<'static>, flash: Partition<Flash>) -> ! {
    let mut packets = [PacketMetadata::EMPTY; 4];
    let mut bytes = [0; 2 * DATAGRAM];
    let mut socket = UdpSocket::new(stack, &mut packets, &mut bytes, &mut [], &mut []);
    socket.bind(ADDRESSES[ME].port()).expect("no other socket uses the port");

    let mut place = None;
    let mut device = Device::<Meter, _, 3, BUFFER>::open(
        &mut place,
        Config { events: true, ..Config::default() },
        IDS[ME],
        IDS,
        SECRET,
        flash,
        DATAGRAM,
        now(),
    )
    .expect("the flash must be blank or hold this node's data");

    // The data in flash causes no events.
    set_valve(device.member().store().map.get(VALVE));

    let mut datagram = [0; DATAGRAM];
    let mut sum = 0;
    loop {
        while let Some(event) = device.poll_event() {
            match event {
                Event::Changed {
                    change: Applied::Written { key: VALVE, .. } | Applied::Deleted { key: VALVE },
                    ..
                }
                | Event::Lagged { .. } => set_valve(device.member().store().map.get(VALVE)),
                _ => {}
            }
        }
        while let Some(bound) = device.poll_refusal() {
            defmt::println!("out of capacity: {}", bound);
        }

        // Changes may stay pending during the first second after a start.
        let may_change = device.may_overwrite(now(), STAY_ON) && !device.is_waiting();
        while let Some((to, len)) = device.poll(now(), &mut datagram) {
            send(stack, &datagram[..len], ADDRESSES[to.at()]).await;
        }

        if device.member().store().counter.value() != sum {
            sum = device.member().store().counter.value();
            board::show("the cluster counts ", sum as u32);
        }

        let due = async {
            match device.poll_timeout() {
                Some(wakeup) => Timer::at(Instant::from_millis(wakeup.at.as_micros().div_ceil(1_000))).await,
                None => pending().await,
            }
        };
        let change = async { if may_change { CHANGES.receive().await } else { pending().await } };
        match select3(socket.recv_from(&mut datagram), change, due).await {
            Either3::First(Ok((len, _))) => {
                if let Err(why) = device.receive(now(), &mut datagram[..len]) {
                    defmt::println!("ignored a datagram: {}", why);
                }
            }
            Either3::Second(change) => match device.update(now(), change) {
                Ok(dot) => defmt::println!("made change {}; the next timer is {}", dot, device.poll_timeout()),
                Err(why) => defmt::println!("rejected a change: {}", why),
            },
            Either3::First(Err(_)) | Either3::Third(()) => {}
        }
        device.handle_timeout(now());
    }
}

/// Stands in for an actuator. The valve closes unless its key has a valid setting.
fn set_valve(setting: Option<(Value<'_>, u64)>) {
    let percent = if let Some((Value::Int(percent @ 0..=100), _)) = setting { percent as u32 } else { 0 };
    board::show("the valve is set to ", percent);
}

/// Sends a datagram, or drops it, since gossip retransmits. Each send uses a new socket, because a datagram for a
/// powered-off neighbour would block the socket's queue. Incoming datagrams go to the older socket.
async fn send(stack: Stack<'static>, datagram: &[u8], to: SocketAddrV4) {
    let mut packets = [PacketMetadata::EMPTY; 1];
    let mut bytes = [0; DATAGRAM];
    let mut socket = UdpSocket::new(stack, &mut [], &mut [], &mut packets, &mut bytes);

    let Ok(()) = socket.bind(ADDRESSES[ME].port()) else { return };
    let Ok(()) = socket.send_to(datagram, to).await else { return };
    let _ = with_timeout(Duration::from_millis(50), socket.flush()).await;
}

fn now() -> Now {
    Now::monotonic_ms(Instant::now().as_millis())
}
