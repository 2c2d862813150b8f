//! A meter under repeated power cuts.

use rumormill_core::storage::{Limits, Storage};
use rumormill_core::{Change, Config, Now, RecoveryError, fixed_storage};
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

#[test]
fn power_cuts_keep_the_count_and_reuse_no_incarnation() {
    let flash = Flash::new(4);
    let (mut known, mut incarnation) = (0, 0);
    for start in 1_usize..=5_000 {
        // The first start is not interrupted, so that the meter records its first epoch.
        flash.cut_after((start > 1).then_some(1 + start * 37 % 700));
        let mut place = None;
        let mut now = Now::monotonic_ms(0);
        let mut node = match start_meter(&flash, &mut place) {
            Err(StartError::Flash) if flash.is_off() => continue,
            started => started.unwrap(),
        };
        let value = node.member().store().counter.value();
        // The last addition may have reached flash even though power failed before it was acknowledged.
        assert!((known..=known + 1).contains(&value), "start {start}: {value} instead of {known}");
        known = value;
        if !flash.is_off() {
            assert!(node.member().incarnation() > incarnation, "start {start}");
            incarnation = node.member().incarnation();
            assert_eq!(node.member().gossip().epoch(), 1, "start {start}");
        }
        for _ in 0..20 {
            now.at = now.at.plus_ms(1_000);
            node.handle_timeout(now);
            let _ = node.update(now, Change::Add(1));
            if flash.is_off() {
                break;
            }
            known = node.member().store().counter.value();
        }
    }
    assert!(known > 5_000, "{known}");
}

fn start_meter<'n>(flash: &Flash, place: &'n mut Option<rumormill_core::Node<Meter>>) -> Result<Node<'n>, StartError> {
    Node::open(place, config(), "meter", IDS, SECRET, flash.clone(), FRAME_BYTES, Now::monotonic_ms(0))
}

#[test]
fn small_or_worn_flash_is_rejected_and_nothing_is_sent() {
    assert_eq!(start_meter(&Flash::new(1), &mut None).map(drop), Err(StartError::Flash));
    let flash = Flash::new(4);
    let mut place = None;
    let mut node = start_meter(&flash, &mut place).unwrap();
    node.update(Now::monotonic_ms(0), Change::Add(5)).unwrap();
    flash.cut_after(Some(0));
    let refused = node.update(Now::monotonic_ms(1), Change::Add(1)).unwrap_err();
    assert!(refused.to_string().starts_with("the flash is too small"), "{refused}");
    assert_eq!(node.member().store().counter.value(), 5);
    assert!(node.has_failed() && node.poll_timeout().is_none() && !node.may_power_down(Now::monotonic_ms(1), &[]));
    node.handle_timeout(Now::monotonic_ms(60_000));
    assert_eq!(node.poll(Now::monotonic_ms(60_000), &mut [0; FRAME_BYTES]), None);
    flash.cut_after(None);
    assert!(node.update(Now::monotonic_ms(60_001), Change::Add(1)).is_err(), "writes should fail until a restart");
    let mut place = None;
    let mut node = start_meter(&flash, &mut place).unwrap();
    assert_eq!(node.member().store().counter.value(), 5);
    node.handle_timeout(Now::monotonic_ms(2_000));
    node.update(Now::monotonic_ms(2_000), Change::Add(1)).unwrap();
    assert_eq!(node.member().store().counter.value(), 6);
}

#[test]
fn a_frame_that_is_too_small_is_rejected_and_the_minimum_works() {
    let start = |me, flash: &Flash, frame_bytes| {
        let (place, now) = (Box::leak(Box::new(None)), Now::monotonic_ms(0));
        // The highest incarnations have the longest headers.
        let config = Config { incarnation: 1 << 40, ..config() };
        Node::open(place, config, me, IDS, SECRET, flash.clone(), frame_bytes, now)
    };
    let flash = Flash::new(4);
    let Err(StartError::FrameBytes { min }) = start("meter", &flash, 51) else { panic!("51 bytes should fail") };
    assert_eq!(min, config().min_compact_bytes(&Meter::LIMITS) + 32);
    let refused = start("meter", &flash, min - 1).unwrap_err();
    assert!(refused.to_string().starts_with(&format!("a frame must carry at least {min} bytes")), "{refused}");
    assert_eq!(flash.written(), 0);

    let mut nodes = IDS.map(|me| start(me, &Flash::new(4), min).unwrap());
    nodes[1].update(Now::monotonic_ms(0), Change::Add(i64::MAX)).unwrap();
    let mut datagram = vec![0; min];
    for (step, from) in (0..100).zip([0, 1].into_iter().cycle()) {
        let now = Now::monotonic_ms(100 * step);
        nodes[from].handle_timeout(now);
        while let Some((to, len)) = nodes[from].poll(now, &mut datagram) {
            nodes[to.at()].receive(now, &mut datagram[..len]).unwrap();
        }
    }
    assert_eq!(nodes[0].member().store().counter.value(), i64::MAX.into());
}

#[test]
fn corrupt_flash_is_an_error_rather_than_a_fresh_start() {
    // The mark and its batch are at the start of the first bank; later batches have the additions.
    for damaged in [20, 300] {
        let flash = Flash::new(16);
        let (mut place, mut now) = (None, Now::monotonic_ms(0));
        let mut node = start_meter(&flash, &mut place).unwrap();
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
    let (flash, mut place, mut now) = (Flash::new(8), None, Now::monotonic_ms(0));
    let started = Device::<Wide, Flash, 3, { buffer_bytes(&Wide::LIMITS) }>::open(
        &mut place,
        config(),
        "meter",
        IDS,
        SECRET,
        flash.clone(),
        FRAME_BYTES,
        now,
    );
    let mut node = started.unwrap();
    let mut kept = 0;
    while node.update(now, Change::Broadcast(rumormill_core::Value::Int(kept * 1_000_003))).is_ok() {
        now.at = now.at.plus_ms(1_000);
        kept += 1;
    }
    assert!((100..512).contains(&kept), "{kept} values in 2,048 bytes");
    assert!(!node.has_failed());
    let written = flash.written();
    node.handle_timeout(now);
    assert_eq!(flash.written(), written);
}

#[test]
fn flash_of_another_cluster_is_rejected_unchanged() {
    let flash = Flash::new(4);
    let start = |ids: [&'static str; 2], place: &mut Option<_>| {
        let started =
            Node::open(place, config(), "meter", ids, SECRET, flash.clone(), FRAME_BYTES, Now::monotonic_ms(0));
        started
            .map(|mut node| node.update(Now::monotonic_ms(0), Change::Add(3)).map(drop).unwrap())
            .map_err(check_message)
    };
    assert_eq!(start(IDS, &mut None), Ok(()));
    let written = flash.written();
    assert_eq!(start(["meter", "other"], &mut None), Err(StartError::Recovery(RecoveryError::OtherMembers)));
    assert_eq!(flash.written(), written);
    let mut place = None;
    let node = Node::open(&mut place, config(), "meter", IDS, SECRET, flash.clone(), FRAME_BYTES, Now::monotonic_ms(0));
    assert_eq!(node.unwrap().member().store().counter.value(), 3);
}

fn check_message(error: StartError) -> StartError {
    assert!(!error.to_string().is_empty());
    error
}
