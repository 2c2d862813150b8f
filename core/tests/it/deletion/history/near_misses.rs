//! Each limit excuses the history of its cause, and no history that misses one of its conditions.

use super::{Circumstances, Finding, Item, Kind, Limit, Mark, Origin, Reading, Source, Span, Version, Witness};
use crate::deletion::plan::Data;
use crate::support::Protocol;

const WRITER: usize = 0;
const READER: usize = 1;
const THIRD: usize = 2;

// Timestamps.
const SLOW: u64 = 5;
const VALUE: u64 = 10;
const NEWER: u64 = 15;
const DELETION: u64 = 20;

/// An item whose history a test writes by hand.
struct Story {
    item: Item,
    circumstances: Circumstances,
}

/// A process that has every change in its frontier, and knows of no purge.
fn process(seat: usize) -> Witness<'static> {
    Witness::without_input(seat, 0, &|_| Mark::InFrontier)
}

/// A process that has purged the deletion.
fn purger(seat: usize) -> Witness<'static> {
    Witness { watermark_us: DELETION, ..process(seat) }
}

impl Story {
    /// With the plain map, the writer and the reader show a value. Some node has purged up to [`DELETION`].
    fn written(data: Data) -> Self {
        let mut story = Self {
            item: Item::new(data),
            circumstances: Circumstances { protocol: Protocol::PlainMap, watermark_us: DELETION },
        };
        story.change(WRITER, Kind::Write, VALUE);
        story.read(process(READER), Some(VALUE));
        story
    }

    /// Then the writer deletes it, and both show that.
    fn deleted() -> Self {
        let mut story = Self::written(Data::Keys);
        story.change(WRITER, Kind::Deletion, DELETION);
        story.read(process(READER), None);
        story
    }

    fn change(&mut self, author: usize, kind: Kind, stamp_us: u64) {
        let seq = self.item.changes.len() as u64 + 1;
        self.item.record_change(Version { stamp_us, kind }, Origin { author, epoch: 1, seq, is_on_disk: false });
        self.read(process(author), (kind == Kind::Write).then_some(stamp_us));
    }

    fn read(&mut self, witness: Witness<'_>, stamp_us: Option<u64>) -> Reading {
        self.item.record_reading(&witness, stamp_us, self.circumstances)
    }

    fn lose(&mut self, witness: Witness<'_>) {
        self.item.record_exit(&witness);
        self.item.record_data_loss(witness.seat);
    }

    /// The excuse for what the reader shows, or `None` for a failure.
    fn excuse(&self, span: Span) -> Option<Limit> {
        assert!(!self.item.is_right_on(READER));
        match self.item.judge(READER, span, self.circumstances) {
            Finding::Limit(limit) => Some(limit),
            Finding::Failure(_) => None,
        }
    }

    /// Asserts that this limit applies for `span`, but not for longer, without a purge, or outside `protocols`.
    fn assert_excused(mut self, limit: Limit, span: Span, protocols: &[Protocol]) {
        assert_eq!(self.excuse(span), Some(limit));

        for longer in [Span::UntilPause, Span::Permanent].into_iter().filter(|longer| *longer > span) {
            assert_eq!(self.excuse(longer), None, "{longer:?}");
        }
        for protocol in Protocol::ALL {
            self.circumstances.protocol = protocol;
            assert_eq!(self.excuse(span) == Some(limit), protocols.contains(&protocol), "{protocol:?}");
        }
        self.circumstances = Circumstances { protocol: Protocol::PlainMap, watermark_us: VALUE - 1 };
        assert_eq!(self.excuse(span), None, "without a purge");
    }
}

#[test]
fn a_brief_return_without_a_cause_fails() {
    let mut story = Story::deleted();

    assert_eq!(story.read(purger(READER), Some(VALUE)), Reading::Backwards);

    assert_eq!(story.excuse(Span::Brief), None);
}

#[test]
fn a_brief_return_is_excused_after_a_purge_behind_a_gap() {
    let returns_to = |witness| {
        let mut story = Story::deleted();
        story.read(Witness { mark_of: &|_| Mark::BehindGap, ..witness }, Some(VALUE));
        story
    };

    returns_to(purger(READER)).assert_excused(Limit::PurgeBehindGap, Span::Brief, &[Protocol::PlainMap]);
    assert_eq!(returns_to(process(READER)).excuse(Span::Brief), None, "another node has purged");
}

/// The reader restarts without data, and receives the deleted value.
fn late_message(mut story: Story, source: Source, watermark_us: u64) -> Story {
    story.lose(process(READER));
    story.read(Witness { watermark_us, has_started_empty: true, source: Some(source), ..process(READER) }, Some(VALUE));
    story
}

#[test]
fn a_dead_process_is_excused_only_before_the_receiver_has_the_watermark() {
    let before = late_message(Story::deleted(), Source::DeadProcess, 0);
    let after = late_message(Story::deleted(), Source::DeadProcess, DELETION);

    before.assert_excused(Limit::LateMessageOfDeadProcess, Span::Permanent, &[Protocol::PlainMap]);
    assert_eq!(after.excuse(Span::Brief), None);
}

#[test]
fn a_late_message_is_not_excused_while_the_tombstone_waits_for_its_receiver() {
    let mut story = Story::deleted();
    story.circumstances.watermark_us = 0;
    story.lose(Witness { mark_of: &|_| Mark::Missing, ..process(READER) });

    story.read(Witness { has_started_empty: true, source: Some(Source::DeadProcess), ..process(READER) }, Some(VALUE));
    story.circumstances.watermark_us = DELETION;

    assert_eq!(story.excuse(Span::Brief), None);
}

#[test]
fn a_live_peer_is_excused_only_if_it_has_deleted_the_value_since() {
    let late = late_message(Story::deleted(), Source::LivePeer { seat: WRITER }, 0);
    let mut with_stale_peer = Story::deleted();
    with_stale_peer.read(process(THIRD), Some(VALUE));
    let current = late_message(with_stale_peer, Source::LivePeer { seat: THIRD }, 0);

    late.assert_excused(Limit::LateMessageOfLivePeer, Span::UntilPause, &[Protocol::PlainMap]);
    assert_eq!(current.excuse(Span::Brief), None);
}

/// In the keyspace, the writer crashes with a write that no other node has received, and the third node deletes the
/// key.
fn deleted_after_crash(data: Data) -> Story {
    let mut story = Story {
        item: Item::new(data),
        circumstances: Circumstances { protocol: Protocol::Keyspace, watermark_us: DELETION },
    };
    story.change(WRITER, Kind::Write, VALUE);
    story.item.record_marks(&process(WRITER));
    story.lose(process(WRITER));
    story.change(THIRD, Kind::Deletion, DELETION);
    story
}

/// The reader has purged the deletion, and receives a message of a dead process.
fn late_receiver() -> Witness<'static> {
    Witness { source: Some(Source::DeadProcess), ..purger(READER) }
}

fn excuse_for_arrival(mut story: Story, witness: Witness<'_>) -> Option<Limit> {
    story.read(witness, Some(VALUE));
    story.excuse(Span::Brief)
}

#[test]
fn an_unknown_write_may_survive_its_purged_deletion_only_in_the_keyspace() {
    let mut story = deleted_after_crash(Data::Keys);

    story.read(late_receiver(), Some(VALUE));

    for protocol in Protocol::ALL {
        story.circumstances.protocol = protocol;
        let expected = (protocol == Protocol::Keyspace).then_some(Limit::UnknownWriteAfterPurge);
        assert_eq!(story.excuse(Span::Permanent), expected, "{protocol:?}");
    }
}

#[test]
fn an_unknown_write_is_excused_only_for_a_key_from_a_dead_process_and_after_the_purge() {
    let from_live_peer = Witness { source: Some(Source::LivePeer { seat: THIRD }), ..late_receiver() };
    let before_purge = Witness { watermark_us: DELETION - 1, ..late_receiver() };

    assert_eq!(excuse_for_arrival(deleted_after_crash(Data::Keys), from_live_peer), None);
    assert_eq!(excuse_for_arrival(deleted_after_crash(Data::Keys), before_purge), None);
    assert_eq!(excuse_for_arrival(deleted_after_crash(Data::Elements), late_receiver()), None);
}

#[test]
fn a_late_write_is_not_excused_if_it_exists_outside_its_message() {
    let [mut marked_here, mut marked_elsewhere, mut shown, mut on_disk] = [Data::Keys; 4].map(deleted_after_crash);
    marked_here.item.record_marks(&Witness { mark_of: &|_| Mark::BehindGap, ..process(READER) });
    marked_elsewhere.item.record_marks(&process(THIRD));
    shown.read(process(WRITER), Some(VALUE));
    on_disk.item.changes[0].origin.is_on_disk = true;
    on_disk.item.changes[0].is_orphaned = false;

    assert_eq!(excuse_for_arrival(marked_here, late_receiver()), None, "the receiver has marked it");
    assert_eq!(excuse_for_arrival(marked_elsewhere, late_receiver()), None, "another node has marked it");
    assert_eq!(excuse_for_arrival(shown, late_receiver()), None, "another node shows it");
    assert_eq!(excuse_for_arrival(on_disk, late_receiver()), None, "its author's disk has it");
}

#[test]
fn an_old_disk_is_excused_only_if_its_node_had_shown_the_deletion() {
    let restart = |mut story: Story| {
        story.item.record_exit(&process(READER));
        story.read(process(READER), Some(VALUE));
        story
    };
    let mut unseen = Story::written(Data::Keys);
    unseen.change(WRITER, Kind::Deletion, DELETION);

    restart(Story::deleted()).assert_excused(Limit::UnsavedDeletion, Span::UntilPause, &[Protocol::PlainMap]);
    assert_eq!(restart(unseen).excuse(Span::UntilPause), None);
}

#[test]
fn a_forgotten_newcomer_excuses_only_its_own_writes_so_far() {
    let returns = |mut story: Story| {
        story.change(THIRD, Kind::Deletion, DELETION);
        story.read(process(READER), Some(NEWER));
        story
    };
    let [mut earlier, mut foreign, mut later] = [(); 3].map(|()| Story::written(Data::Keys));
    earlier.change(WRITER, Kind::Write, NEWER);
    earlier.item.record_forgotten_newcomer(WRITER);
    foreign.change(THIRD, Kind::Write, NEWER);
    foreign.item.record_forgotten_newcomer(WRITER);
    later.item.record_forgotten_newcomer(WRITER);
    later.change(WRITER, Kind::Write, NEWER);

    returns(earlier).assert_excused(Limit::ForgottenNewcomer, Span::Permanent, &[Protocol::PlainMap]);
    assert_eq!(returns(foreign).excuse(Span::Permanent), None);
    assert_eq!(returns(later).excuse(Span::Permanent), None);
}

#[test]
fn a_former_member_is_excused_only_if_it_has_missed_a_purged_deletion() {
    let returns = |stored_us, outsider_mark| {
        let mut story = Story::deleted();
        story.item.record_purges_without(&purger(WRITER), stored_us, &|_| outsider_mark);
        story.read(purger(READER), Some(VALUE));
        story
    };

    returns(None, Mark::Missing).assert_excused(Limit::StaleFormerMember, Span::UntilPause, &[Protocol::PlainMap]);
    assert_eq!(returns(None, Mark::InFrontier).excuse(Span::Brief), None, "it has received the deletion");
    assert_eq!(returns(Some(DELETION), Mark::Missing).excuse(Span::Brief), None, "the tombstone is still stored");
}

#[test]
fn a_write_of_a_former_member_may_stay_if_the_purging_node_had_not_applied_it() {
    let mut story = Story::deleted();
    story.change(THIRD, Kind::Write, NEWER);
    let mark_of = &|origin: Origin| if origin.author == THIRD { Mark::Missing } else { Mark::InFrontier };

    story.item.record_purges_without(&Witness { mark_of, ..purger(WRITER) }, None, &|_| Mark::Missing);
    story.read(process(READER), Some(NEWER));

    story.assert_excused(Limit::WriteOfFormerMember, Span::Permanent, &[Protocol::PlainMap]);
}

#[test]
fn a_value_may_outlive_an_evicted_deletion_only_if_no_evicting_node_has_applied_that_write() {
    let evicts = |story: &mut Story, seat, mark_of| {
        story.item.record_evictions(&Witness { mark_of, ..purger(seat) }, false, &|_| false);
    };
    let has_applied_all = process(WRITER).mark_of;
    let has_missed_third = |origin: Origin| if origin.author == THIRD { Mark::Missing } else { Mark::InFrontier };
    // The first write is the writer's. The third node's one has the same timestamp, and is what the reader shows.
    let [mut applied, unseen] = [(); 2].map(|()| {
        let mut story = Story::written(Data::Keys);
        story.change(THIRD, Kind::Write, VALUE);
        story.change(WRITER, Kind::Deletion, DELETION);
        story.read(process(THIRD), None);
        evicts(&mut story, WRITER, &has_missed_third);
        story
    });

    evicts(&mut applied, THIRD, has_applied_all);

    assert_eq!(unseen.excuse(Span::Permanent), Some(Limit::UnseenWriteAfterEviction));
    applied.assert_excused(Limit::MissedEviction, Span::UntilPause, &[Protocol::PlainMap]);
}

#[test]
fn a_slow_write_is_excused_only_after_a_deletion_and_its_purge() {
    let arrives_at = |mut story: Story, witness| {
        story.change(THIRD, Kind::Write, SLOW);
        story.read(witness, Some(SLOW));
        story
    };
    let mut deleted_later = arrives_at(Story::written(Data::Keys), purger(READER));
    deleted_later.change(WRITER, Kind::Deletion, DELETION);

    arrives_at(Story::deleted(), purger(READER)).assert_excused(
        Limit::SlowWriteAfterPurge,
        Span::Permanent,
        &Protocol::ALL,
    );
    assert_eq!(arrives_at(Story::deleted(), process(READER)).excuse(Span::Brief), None, "before the purge");
    assert_eq!(arrives_at(Story::written(Data::Keys), purger(READER)).excuse(Span::Brief), None, "no deletion");
    assert_eq!(deleted_later.excuse(Span::Brief), None);
}

#[test]
fn a_deleted_value_may_beat_only_a_slow_write_that_follows_its_deletion_and_purge() {
    let replaces_slow_write = |mut story: Story, witness| {
        story.read(purger(READER), Some(SLOW));
        story.read(witness, Some(VALUE));
        story
    };
    let [mut after_deletion, mut before_purge] = [(); 2].map(|()| Story::deleted());
    after_deletion.change(THIRD, Kind::Write, SLOW);
    before_purge.change(THIRD, Kind::Write, SLOW);
    let mut before_deletion = Story::written(Data::Keys);
    before_deletion.change(THIRD, Kind::Write, SLOW);
    before_deletion.change(WRITER, Kind::Deletion, DELETION);

    let story = replaces_slow_write(after_deletion, purger(READER));
    story.assert_excused(Limit::DeletedValueBeatsOlderOne, Span::Permanent, &[Protocol::PlainMap]);
    assert_eq!(replaces_slow_write(before_purge, process(READER)).excuse(Span::Brief), None);
    assert_eq!(replaces_slow_write(before_deletion, purger(READER)).excuse(Span::Brief), None);
}

#[test]
fn a_deleted_value_may_beat_an_older_one_only_if_that_was_new_to_the_purging_node() {
    let replaces_older_value = |mark_of| {
        let mut story = Story::written(Data::Keys);
        story.change(THIRD, Kind::Write, SLOW);
        story.change(WRITER, Kind::Deletion, DELETION);
        story.item.record_purges_without(&Witness { mark_of, ..purger(WRITER) }, None, &|_| Mark::Missing);

        story.read(purger(READER), Some(SLOW));
        story.read(purger(READER), Some(VALUE));
        story.excuse(Span::Permanent)
    };
    let all_but_the_older = |origin: Origin| if origin.author == THIRD { Mark::Missing } else { Mark::InFrontier };

    assert_eq!(replaces_older_value(&all_but_the_older), Some(Limit::DeletedValueBeatsOlderOne));
    assert_eq!(replaces_older_value(process(WRITER).mark_of), None);
}

#[test]
fn a_loss_is_excused_only_if_a_lost_node_had_replaced_the_value() {
    let lost_with = |mark_of| {
        let mut story = Story::written(Data::Keys);
        story.change(THIRD, Kind::Write, NEWER);
        story.lose(Witness { mark_of, ..process(THIRD) });
        story.read(process(READER), None);
        story
    };
    let only_its_own = |origin: Origin| if origin.author == THIRD { Mark::InFrontier } else { Mark::Missing };

    lost_with(process(THIRD).mark_of).assert_excused(Limit::NewerWriteLost, Span::Permanent, &[Protocol::PlainMap]);
    assert_eq!(lost_with(&only_its_own).excuse(Span::Permanent), None);
}

#[test]
fn a_tie_excuses_the_loss_of_a_key_but_not_of_an_element() {
    let lost_after_second_write = |data, stamp_us| {
        let mut story = Story::written(data);
        story.change(THIRD, Kind::Write, stamp_us);
        story.read(process(READER), None);
        story
    };

    lost_after_second_write(Data::Keys, VALUE).assert_excused(
        Limit::TiedWrites,
        Span::Permanent,
        &[Protocol::PlainMap],
    );
    assert_eq!(lost_after_second_write(Data::Keys, VALUE + 1).excuse(Span::Permanent), None);
    assert_eq!(lost_after_second_write(Data::Elements, VALUE).excuse(Span::Permanent), None);
}

#[test]
fn only_an_overwritten_value_may_be_missing_briefly() {
    let vanishes = |mut story: Story| {
        assert_eq!(story.read(process(READER), None), Reading::Backwards);
        story
    };
    let mut overwritten = Story::written(Data::Keys);
    overwritten.change(WRITER, Kind::Write, NEWER);

    vanishes(overwritten).assert_excused(Limit::NewerWriteOnItsWay, Span::Brief, &Protocol::ALL);
    assert_eq!(vanishes(Story::written(Data::Keys)).excuse(Span::Brief), None);
}

#[test]
fn an_element_may_be_missing_briefly_only_after_additions_in_two_other_epochs() {
    let vanishes_after = |data, authors: [usize; 2], protocol| {
        let mut story = Story::written(data);
        story.circumstances = Circumstances { protocol, watermark_us: 0 };
        story.change(authors[0], Kind::Write, NEWER);
        story.change(authors[1], Kind::Write, NEWER + 1);
        assert_eq!(story.read(process(READER), None), Reading::Backwards);
        story
    };
    let two_others = [THIRD, THIRD + 1];

    let story = vanishes_after(Data::Elements, two_others, Protocol::Keyspace);
    assert_eq!(story.excuse(Span::Brief), Some(Limit::LaterEntriesOnTheirWay));
    assert_eq!(story.excuse(Span::Permanent), None);
    for authors in [[THIRD, THIRD], [WRITER, THIRD]] {
        assert_eq!(vanishes_after(Data::Elements, authors, Protocol::Keyspace).excuse(Span::Brief), None);
    }
    assert_eq!(vanishes_after(Data::Keys, two_others, Protocol::Keyspace).excuse(Span::Brief), None);
    assert_eq!(vanishes_after(Data::Elements, two_others, Protocol::PlainMap).excuse(Span::Brief), None);
}

#[test]
fn a_missing_element_that_was_added_again_counts_as_deleted_only_if_the_deletion_has_arrived() {
    let may_return = |deletion_mark| {
        let mut story = Story::written(Data::Elements);
        story.change(WRITER, Kind::Write, VALUE);
        story.change(WRITER, Kind::Deletion, VALUE);
        story.lose(process(WRITER));

        story.read(Witness { mark_of: &|_| deletion_mark, ..process(READER) }, None);
        story.read(process(READER), Some(VALUE));
        story.item.is_right_on(READER)
    };

    assert!(may_return(Mark::Missing));
    assert!(!may_return(Mark::BehindGap));
}
