//! The log on flash that is damaged, resized, shared with the firmware, or written by a released version.

use embedded_storage::nor_flash::NorFlash;
use rumormill_core::storage::{Limits, Storage};
use rumormill_core::{Change, Node, Now, RecoveryError, fixed_storage};
use rumormill_device::{Device, Partition, StartError, buffer_bytes};

use crate::support::{Flash, PagedFlash, config};

fixed_storage! {
    struct Meter { nodes: 2, rows: 4, id_bytes: 8, rumors: 4, staged_bytes: 32, ..Limits::LEAST }
}

type Board<'n, F> = Device<'n, Meter, F, 1, { buffer_bytes(&Meter::LIMITS) }>;

const IDS: [&str; 2] = ["house", "meter"];
const SECRET: &[u8] = b"sixteen or more bytes";
const PAGE: usize = 512;
const START: Now = Now::monotonic_ms(0);
/// By this time, a board has stopped waiting for its peer.
const LATER: Now = Now::monotonic_ms(60_000);
const DAMAGED: StartError = StartError::Recovery(RecoveryError::Damaged);
/// Four pages, after version 0.1.6 has started 20 times and added 1 each time.
const RELEASED: &[u8] = include_bytes!("flash-0.1.6.bin");

fn open<F: NorFlash>(flash: F, place: &mut Option<Node<Meter>>) -> Result<Board<'_, F>, StartError> {
    Board::open(place, config(), "meter", IDS, SECRET, flash, 222, START)
}

/// Starts with the constructor that refuses less, and adds to the counter. Returns the incarnation and the count.
fn run(flash: &Flash, additions: usize) -> Result<(u64, i128), StartError> {
    let mut place = None;
    #[expect(deprecated, reason = "released programs call it")]
    let mut board = Board::new(&mut place, config(), "meter", IDS, SECRET, flash.clone(), 222, START)?;
    (0..additions).for_each(|_| board.update_all(LATER, &[Change::Add(1)]).unwrap());
    Ok((board.member().incarnation(), board.member().store().counter.value()))
}

/// Starts a board 40 times, with two power cuts. After each start, checks each of the damaged copies of its flash.
fn never_repeats(damage: impl Fn(&Flash, usize) -> Vec<Flash>, lost_max: i128) {
    let flash = Flash::new(6);
    for turn in 0..40 {
        if turn % 32 == 3 {
            flash.cut_after(Some(9));
            run(&flash, 0).unwrap_err();
            flash.cut_after(None);
        }
        let (used, count) = run(&flash, turn % 3).unwrap();
        for (case, copy) in damage(&flash, turn).iter().enumerate() {
            let before = copy.bytes();
            match run(copy, 0) {
                Ok((next, kept)) => {
                    assert!(next > used && count - kept <= lost_max, "turn {turn}, case {case}: {next}, {kept}");
                }
                Err(_) => assert!(copy.bytes() == before, "turn {turn}, case {case}: a refusal should write nothing"),
            }
        }
    }
}

#[test]
fn a_bad_bit_or_word_repeats_no_incarnation_and_loses_at_most_the_last_batch() {
    for damage in [Flash::damage, Flash::fail_ecc] {
        let copies = |flash: &Flash, turn| {
            let last = flash
                .bytes()
                .chunks(3 * PAGE)
                .map(|bank| bank.iter().rposition(|byte| *byte != 0xff).unwrap_or(0))
                .collect::<Vec<_>>();
            let places = (turn * 4..6 * PAGE).step_by(157).chain([0, last[0], 3 * PAGE, 3 * PAGE + last[1]]);
            places.map(|at| (flash.copy(), at)).inspect(|(copy, at)| damage(copy, *at)).map(|(copy, _)| copy).collect()
        };
        never_repeats(copies, 1);
    }
}

#[test]
fn a_lost_page_or_bank_repeats_no_incarnation() {
    let copies = |flash: &Flash, _| {
        let spans = (0..6).map(|page| page..page + 1).chain([0..3, 3..6]);
        let filled = spans.flat_map(|pages| {
            [0, 0xff].map(|byte| {
                let mut bytes = flash.bytes();
                bytes[pages.start * PAGE..pages.end * PAGE].fill(byte);
                bytes
            })
        });
        // Blank flash is a new board.
        filled.filter(|bytes| bytes.iter().any(|byte| *byte != 0xff)).map(Flash::of).collect()
    };
    never_repeats(copies, i128::MAX);
}

fn resized(bytes: &[u8], pages: usize) -> Flash {
    Flash::of(bytes.iter().copied().chain(std::iter::repeat(0xff)).take(pages * PAGE).collect())
}

#[test]
fn a_resized_or_moved_area_is_refused() {
    let flash = Flash::new(4);
    for _ in 0..40 {
        run(&flash, 1).unwrap();
        for pages in [2, 6, 8] {
            assert_eq!(run(&resized(&flash.bytes(), pages), 0), Err(StartError::Resized));
        }
        assert_eq!(run(&resized(&[vec![0xff; PAGE], flash.bytes()].concat(), 4), 0), Err(DAMAGED));
    }
}

#[test]
fn a_released_log_opens_whole_and_repeats_no_incarnation_after_a_resize() {
    let flash = Flash::of(RELEASED.into());
    (21..80).for_each(|start| assert_eq!(run(&flash, 1), Ok((start, start.into()))));
    assert!(run(&resized(RELEASED, 2), 0).unwrap().0 > 20);
    assert_eq!(run(&resized(RELEASED, 8), 0), Err(DAMAGED));
}

#[test]
fn the_firmware_is_refused_and_a_partition_leaves_it_alone() {
    let firmware: Vec<_> = (0..3 * PAGE).map(|at| (at % 251) as u8).collect();
    let chip = resized(&firmware, 8);
    assert_eq!(open(chip.clone(), &mut None).unwrap_err(), StartError::OtherData);
    let upper_half = Flash::of([vec![0xff; 4 * PAGE], firmware.clone(), vec![0xff; PAGE]].concat());
    assert_eq!(count(upper_half), Err(StartError::OtherData));
    for range in [1..1_024, 2_048..8_192] {
        assert!(Partition::new(chip.clone(), range).is_err());
    }
    for start in 1..100 {
        let partition = Partition::new(chip.clone(), 1_536..3_584).unwrap();
        assert_eq!(open(partition, &mut None).unwrap().member().incarnation(), start);
    }
    assert!(chip.bytes().starts_with(&firmware) && chip.bytes().ends_with(&[0xff; PAGE]));
    assert!(run(&resized(&firmware, 8), 1).is_ok(), "the released constructor should still take any area");
}

#[test]
fn a_board_starts_after_power_cuts_have_torn_ecc_words() {
    for (additions, first, second) in (1..150).flat_map(|bytes| [(0, bytes, bytes * 7 % 200), (7, bytes % 20, bytes)]) {
        let flash = Flash::new(4).with_ecc();
        (0..additions).for_each(|_| _ = run(&flash, 1).unwrap());
        for bytes in [first, second] {
            flash.cut_after(Some(bytes));
            let _ = open(flash.clone(), &mut None);
        }
        flash.cut_after(None);
        assert_eq!(count(flash), Ok(additions), "cuts after {first} and {second} bytes");
    }
}

/// Adds 1 until the power fails. Returns the number of additions that were saved.
fn add_until_off(flash: &(impl NorFlash + Clone)) -> i128 {
    let mut place = None;
    let Ok(mut board) = open(flash.clone(), &mut place) else { return 0 };
    (0..100).take_while(|_| board.update(LATER, Change::Add(1)).is_ok()).count() as i128
}

fn count(flash: impl NorFlash) -> Result<i128, StartError> {
    open(flash, &mut None).map(|board| board.member().store().counter.value())
}

#[test]
fn a_board_has_its_changes_after_several_power_cuts_in_a_row() {
    // The first cut moves through the first start, the first bank and the copy to the second. Erasing a bank takes 16.
    for first in 1..500 {
        let flash = Flash::new(2);
        flash.cut_after(Some(first));
        let saved = add_until_off(&flash);
        for later in [&[1][..], &[2], &[3], &[4], &[30, 1], &[30, 30, 2]] {
            let flash = flash.copy();
            for bytes in later {
                flash.cut_after(Some(*bytes));
                let _ = count(flash.clone());
            }
            let found = count(flash.copy());
            assert!(found == Ok(saved) || found == Ok(saved + 1), "cuts after {first} and {later:?}: {found:?}");
        }
    }
}

#[test]
fn a_board_has_its_changes_after_a_failed_write_and_a_power_cut_during_the_retry() {
    for (calls, case) in (0..16).flat_map(|calls| (0..60).map(move |case| (calls, case))) {
        // Half of such a word is a whole mark.
        let flash = PagedFlash::<PAGE, 16>::new(2);
        // This power never runs out, but selects the damage of the erase.
        flash.cut_after(Some(10_000 + case));
        flash.fail_after(calls);
        flash.cut_after_calls(calls + 1);
        let saved = add_until_off(&flash);
        let found = count(flash.copy());
        assert!(found == Ok(saved) || found == Ok(saved + 1), "after {calls} calls, case {case}: {found:?}");
    }
}

#[test]
fn a_board_carries_on_after_any_one_failed_write_or_erase() {
    for calls in 0..70 {
        let (flash, mut place) = (Flash::new(4).with_ecc(), None);
        flash.fail_after(calls);
        let mut board = open(flash.clone(), &mut place).unwrap();
        (0..60).for_each(|_| board.update_all(LATER, &[Change::Add(1)]).unwrap());
        board.handle_timeout(Now::monotonic_ms(120_000));
        assert!(!board.has_failed() && board.poll(Now::monotonic_ms(120_000), &mut [0; 222]).is_some());
        assert_eq!(run(&flash, 0), Ok((2, 60)), "after {calls} calls");
    }
}

#[test]
fn a_start_reads_in_blocks() {
    let (flash, mut place) = (PagedFlash::<4_096>::new(86), None);
    let mut board = open(flash.clone(), &mut place).unwrap();
    (0..3_000).for_each(|_| board.update_all(LATER, &[Change::Add(1)]).unwrap());
    let before = flash.reads();
    open(flash.clone(), &mut None).unwrap();
    let reads = flash.reads() - before;
    println!("a start on 344 KiB makes {reads} reads");
    assert!(reads < 2_000);
}
