//! Writes that skip staging are visible at once, and a crash keeps a prefix of them with all that were saved.

use rumormill_core::storage::{Heap, Limits, Storage as _};
use rumormill_core::typed::{Key, parse_integer};
use rumormill_core::{Batch, Node, Options, Protocol, ServiceApi as _};

use crate::support::disk::{DURABLE, Disk, at, sync};
use crate::support::{Rng, for_seeds};

/// Write number `n` sets the key `latest`, the key `n % KEYS`, and deletes the key after that.
const KEYS: i64 = 40;

/// `staged_bytes` also limits a batch, so a small value makes a checkpoint take several.
fn start(disk: &Disk, staged_bytes: usize) -> Node<Heap> {
    let mut options = Options::new(DURABLE);
    options.limits = Some(Limits { staged_bytes, keys: 1 << 16, store_text_bytes: 64 << 20, ..Heap::LIMITS });
    options.protocol = Protocol::Keyspace;
    options.saves_before_sending = false;
    options.large_entries = true;
    options.huge_values = true;

    let mut node = Node::with_options(options).unwrap();
    let mut recovery = node.recover("n1", ["n1", "n2"]).unwrap();
    for (number, bytes) in &disk.0 {
        recovery.read(*number, bytes).unwrap();
    }
    recovery.finish(at(0)).unwrap();
    node
}

fn key(number: i64) -> Key<'static> {
    Key::new(0, (number % KEYS).to_string().as_bytes()).into_owned()
}

/// Returns whether the write was accepted.
fn write(node: &mut Node<Heap>, number: i64) -> bool {
    let ((), receipt) = node.member_mut().unwrap().transact(at(1), |keys| {
        keys.set_integer(&key(number), number, None);
        keys.delete(&key(number + 1));
        keys.set_integer(&Key::new(0, b"latest"), number, None);
    });
    receipt.is_ok()
}

/// Returns the number of the latest write that is visible, and checks that all keys are as that write has left them.
fn latest(node: &Node<Heap>) -> i64 {
    let keys = node.member().unwrap().keys(at(1));
    let read = |key: &Key<'_>| parse_integer(&keys.get(key)?.string_bytes()?);
    let latest = read(&Key::new(0, b"latest")).unwrap_or(0);

    for number in (latest - KEYS + 2).max(1)..=latest {
        assert_eq!(read(&key(number)), Some(number), "after write {latest}");
    }
    assert_eq!(read(&key(latest + 1)), None, "after write {latest}");
    latest
}

#[test]
fn a_crash_keeps_whole_writes_and_all_that_were_saved() {
    for_seeds(6, |seed| {
        let mut rng = Rng::new(seed);
        let mut disk = Disk::default();
        let mut node = start(&disk, 200);
        sync(&mut node, &mut disk, at(0));
        let mut in_flight: Option<(Batch, Vec<u8>)> = None;
        // Each ticket comes with the latest write that it covers.
        let mut tickets = Vec::new();
        let (mut written, mut saved) = (0, 0);

        for _ in 0..400 {
            let member = node.member_mut().unwrap();
            match rng.below(20) {
                0..10 => {
                    member.skip_staging(rng.below(8) > 0);
                    written += i64::from(write(&mut node, written + 1));
                }
                10 => member.compact_log(),
                11..14 => tickets.push((member.save_now(at(1)), latest(&node))),
                14 if let Some((batch, _)) = in_flight.take() => {
                    node.handle_disk_full(at(0), batch.number);
                    written = latest(&node);
                }
                _ if let Some((batch, bytes)) = in_flight.take() => {
                    disk.keep(batch, bytes);
                    node.handle_persisted(at(1), batch.number);
                }
                _ => {
                    // This is after the pause that follows a full disk.
                    let mut bytes = Vec::new();
                    in_flight = node.poll_persist(at(10_000), &mut bytes).unwrap().map(|batch| (batch, bytes));
                }
            }

            let member = node.member().unwrap();
            let covered = tickets.iter().filter(|(ticket, _)| member.is_saved(*ticket)).map(|(_, write)| *write);
            saved = covered.fold(saved, i64::max);
            assert!(latest(&start(&disk, 200)) >= saved);
        }
        assert!(saved > 0);
    });
}

#[test]
fn writes_wait_for_a_disk_that_stands_once_their_backlog_is_large() {
    let mut disk = Disk::default();
    let mut node = start(&disk, 4 << 20);
    sync(&mut node, &mut disk, at(0));
    let member = node.member_mut().unwrap();
    member.skip_staging(true);
    let value = [b'x'; 32 << 10];

    let mut unstaged = 0;
    for _ in 0..100 {
        let ((), receipt) = member.transact(at(1), |keys| keys.set(&key(0), &value, None));
        unstaged += usize::from(member.is_committed(&receipt.unwrap()) == Ok(true));
    }

    // The backlog has 2 MiB, of which the keys take a little.
    assert!((62..=64).contains(&unstaged), "{unstaged}");
}
