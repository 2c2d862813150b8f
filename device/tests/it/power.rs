//! A meter under repeated power cuts.

use rumormill_core::storage::{Limits, Storage};
use rumormill_core::{Change, Config, Now, RecoveryError, Value, fixed_storage};
use rumormill_device::{Device, StartError, buffer_bytes};

use crate::support::{Flash, config};

fixed_storage! {
    /// A meter, which has only the counter.
    struct Meter { nodes: 4, rows: 8, id_bytes: 8, rumors: 8, staged_bytes: 64, ..Limits::LEAST }
}

const SECRET: &[u8] = b"sixteen or more bytes";
const FRAME_BYTES: usize = 222;
const IDS: [&str; 2] = ["house", "meter"];

type Node<'n> = Device<'n, Meter, Flash, 3, { buffer_bytes(&Meter::LIMITS) }>;

fn start_meter<'n>(flash: &Flash, place: &'n mut Option<rumormill_core::Node<Meter>>) -> Result<Node<'n>, StartError> {
    Node::open(place, config(), "meter", IDS, SECRET, flash.clone(), FRAME_BYTES, Now::monotonic_ms(0))
}

fn count(node: &Node<'_>) -> i128 {
    node.member().store().counter.value()
}

#[test]
fn power_cuts_keep_the_count_and_reuse_no_incarnation() {
    const STARTS: usize = 5_000;
    let flash = Flash::new(4);
    let mut known_count = 0;
    let mut last_incarnation = 0;

    for start in 1..=STARTS {
        // The first start is not interrupted, so that the meter records its first epoch. The factor is coprime to the
        // range, so the cut visits each of the next 700 bytes.
        flash.cut_after((start > 1).then_some(1 + start * 37 % 700));
        let mut place = None;
        let mut node = match start_meter(&flash, &mut place) {
            Err(StartError::Flash) if flash.is_off() => continue,
            started => started.unwrap(),
        };

        // The last addition may have reached flash even though power failed before it was acknowledged.
        let found = count(&node);
        assert!((known_count..=known_count + 1).contains(&found), "start {start}: {found} instead of {known_count}");
        known_count = found;

        if !flash.is_off() {
            assert!(node.member().incarnation() > last_incarnation, "start {start}");
            assert_eq!(node.member().gossip().epoch(), 1, "start {start}");
            last_incarnation = node.member().incarnation();
        }

        for second in 1..=20 {
            let now = Now::monotonic_ms(1_000 * second);
            node.handle_timeout(now);
            let _ = node.update(now, Change::Add(1));
            if flash.is_off() {
                break;
            }
            known_count = count(&node);
        }
    }

    assert!(known_count > STARTS as i128, "a start should save more than one addition on average: {known_count}");
}

#[test]
fn small_or_worn_flash_is_rejected_and_nothing_is_sent() {
    assert_eq!(start_meter(&Flash::new(1), &mut None).map(drop), Err(StartError::Flash));

    let flash = Flash::new(4);
    let mut place = None;
    let mut node = start_meter(&flash, &mut place).unwrap();
    node.update(Now::monotonic_ms(0), Change::Add(5)).unwrap();

    // From here on, every write and erase fails.
    flash.cut_after(Some(0));
    let refused = node.update(Now::monotonic_ms(1), Change::Add(1)).unwrap_err();
    assert!(refused.to_string().starts_with("the flash is too small"), "{refused}");
    assert_eq!(count(&node), 5);
    assert!(node.has_failed());
    assert!(node.poll_timeout().is_none());
    assert!(!node.may_power_down(Now::monotonic_ms(1), &[]));

    node.handle_timeout(Now::monotonic_ms(60_000));
    assert_eq!(node.poll(Now::monotonic_ms(60_000), &mut [0; FRAME_BYTES]), None);

    flash.cut_after(None);
    let retried = node.update(Now::monotonic_ms(60_001), Change::Add(1));
    assert!(retried.is_err(), "writes should fail until a restart");

    let mut place = None;
    let mut node = start_meter(&flash, &mut place).unwrap();
    assert_eq!(count(&node), 5);

    node.handle_timeout(Now::monotonic_ms(2_000));
    node.update(Now::monotonic_ms(2_000), Change::Add(1)).unwrap();
    assert_eq!(count(&node), 6);
}

#[test]
fn a_frame_that_is_too_small_is_rejected_and_the_minimum_works() {
    const SEAL_BYTES: usize = 32;
    let start = |me, flash: &Flash, frame_bytes| {
        let place = Box::leak(Box::new(None));
        // The highest incarnations have the longest headers.
        let config = Config { incarnation: 1 << 40, ..config() };
        Node::open(place, config, me, IDS, SECRET, flash.clone(), frame_bytes, Now::monotonic_ms(0))
    };

    let flash = Flash::new(4);
    let Err(StartError::FrameBytes { min }) = start("meter", &flash, 51) else { panic!("51 bytes should fail") };
    assert_eq!(min, config().min_compact_bytes(&Meter::LIMITS) + SEAL_BYTES);

    let refused = start("meter", &flash, min - 1).unwrap_err();
    assert!(refused.to_string().starts_with(&format!("a frame must carry at least {min} bytes")), "{refused}");
    assert_eq!(flash.written(), 0);

    // The longest addition passes through frames of the minimum size. The boards take turns.
    let mut nodes = IDS.map(|me| start(me, &Flash::new(4), min).unwrap());
    nodes[1].update(Now::monotonic_ms(0), Change::Add(i64::MAX)).unwrap();
    let mut datagram = vec![0; min];
    for step in 0..100 {
        let from = step as usize % 2;
        let now = Now::monotonic_ms(100 * step);
        nodes[from].handle_timeout(now);
        while let Some((to, len)) = nodes[from].poll(now, &mut datagram) {
            nodes[to.at()].receive(now, &mut datagram[..len]).unwrap();
        }
    }

    assert_eq!(count(&nodes[0]), i64::MAX.into());
}

#[test]
fn corrupt_flash_is_an_error_rather_than_a_fresh_start() {
    // The mark and its batch are at the start of the first bank; later batches have the additions.
    for damaged in [20, 300] {
        let flash = Flash::new(16);
        let mut place = None;
        let mut node = start_meter(&flash, &mut place).unwrap();
        let mut now = Now::monotonic_ms(0);
        while flash.written() < 3_000 {
            now.at = now.at.plus_ms(1_000);
            node.update(now, Change::Add(1)).unwrap();
        }

        flash.damage(damaged);
        let why = start_meter(&flash, &mut None).map(drop).unwrap_err();
        assert_eq!(why, StartError::Recovery(RecoveryError::Damaged), "byte {damaged}");

        // Flipping the same bit again restores the flash.
        flash.damage(damaged);
        assert!(start_meter(&flash, &mut None).is_ok());
    }
}

#[test]
fn a_state_that_fills_its_bank_stops_growing_without_flash_wear() {
    fixed_storage! { struct Wide { nodes: 2, rows: 4, id_bytes: 8, rumors: 8, values: 512, staged_bytes: 64, ..Limits::LEAST } }
    type WideNode<'n> = Device<'n, Wide, Flash, 3, { buffer_bytes(&Wide::LIMITS) }>;
    let flash = Flash::new(8);
    let mut place = None;
    let mut now = Now::monotonic_ms(0);
    let mut node = WideNode::open(&mut place, config(), "meter", IDS, SECRET, flash.clone(), FRAME_BYTES, now).unwrap();

    // The values are far apart, so that each takes several bytes.
    let mut kept = 0;
    while node.update(now, Change::Broadcast(Value::Int(kept * 1_000_003))).is_ok() {
        now.at = now.at.plus_ms(1_000);
        kept += 1;
    }
    assert!((100..Wide::LIMITS.values as i64).contains(&kept), "{kept} values in 2,048 bytes");
    assert!(!node.has_failed());

    let written = flash.written();
    node.handle_timeout(now);
    assert_eq!(flash.written(), written);
}

#[test]
fn flash_of_another_cluster_is_rejected_unchanged() {
    let flash = Flash::new(4);
    let now = Now::monotonic_ms(0);
    start_meter(&flash, &mut None).unwrap().update(now, Change::Add(3)).unwrap();
    let written = flash.written();

    let other_ids = ["meter", "other"];
    let error =
        Node::open(&mut None, config(), "meter", other_ids, SECRET, flash.clone(), FRAME_BYTES, now).unwrap_err();

    assert_eq!(error, StartError::Recovery(RecoveryError::OtherMembers));
    assert!(!error.to_string().is_empty());
    assert_eq!(flash.written(), written);
    assert_eq!(count(&start_meter(&flash, &mut None).unwrap()), 3);
}
