//! Agrees on the feature level.
//!
//! A node announces the higher levels that it allows in its digests. It switches when every member has announced a
//! level, or when it receives a message of that level. From then on it ignores messages of lower levels. There is no
//! way back.

use super::{Context, Engine, NEVER};
use crate::causality::Dot;
use crate::header::{Header, Probe, ProbeKind};
use crate::id::NodeIndex;
use crate::journal::{Clock, Clocks};
use crate::replicated::{GcWatermark, Product};
use crate::storage::Limits;
use crate::time::{Instant, Now};
use crate::wire::gossip::{Lists, Name, Received, RowName};

/// The node of the digest rows that announce a level as their epoch. Their frontier is 0, so earlier versions skip them
/// in both encodings.
const ANNOUNCEMENT: &str = "~level";

/// The limits of the pause between surveys, which grows by a quarter each time.
const MIN_SURVEY_PAUSE_MS: u64 = 1_000;
const MAX_SURVEY_PAUSE_MS: u64 = 30_000;
const HELLO_INTERVAL_MS: u64 = 250;

/// What to do with a member's message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::engine) enum Disposition {
    /// Read it as gossip.
    Gossip,
    /// Do nothing more: it was a probe, or belongs to another feature level.
    Done,
}

/// The digest rows of a node at one level that allows another.
pub(in crate::engine) fn announcements((level, allowed): (u8, u8)) -> impl Iterator<Item = Name<'static>> {
    (level..allowed).map(|below| Name::full(ANNOUNCEMENT, u64::from(below) + 1))
}

/// The highest level that the sender of a message is known to support. The digest is not searched for levels above
/// `enough`.
pub(in crate::engine) fn announced_level<'m, L: Lists<'m>>(message: &Received<'m, L>, enough: u8) -> u8 {
    let level_of = |(name, _)| {
        let RowName::Text(text) = name else { return None };
        let [b'@', digit @ b'1'..=b'9'] = text.raw().strip_prefix(ANNOUNCEMENT.as_bytes())? else { return None };
        Some(digit - b'0')
    };
    let level = message.header.level.map_or(0, |header| header.level);
    if level >= enough { level } else { message.lists.rows().filter_map(level_of).fold(level, u8::max) }
}

impl<S: Product> Context<'_, S> {
    /// Asks the members whose support for a higher level is undecided. Only the member of rank 0 does this. It is
    /// needed because members can converge without ever talking to each other directly.
    pub(super) fn survey(&mut self) {
        let due = self.next_survey();
        if self.now < due {
            return;
        }

        let pause_ms = (self.state.survey_pause_ms * 5 / 4).clamp(MIN_SURVEY_PAUSE_MS, MAX_SURVEY_PAUSE_MS);
        self.state.survey_at = self.now.plus_ms(pause_ms);
        self.state.survey_pause_ms = pause_ms;

        for peer in self.state.peers.all() {
            if self.is_undecided(peer.node, peer.level) {
                self.gossip.copy_to_one(peer.node);
            }
        }
    }

    /// Returns to the shortest pause, because a member has joined, departed or restarted.
    pub(super) fn restart_survey(&mut self) {
        self.state.survey_at = self.state.survey_at.min(self.now.plus_ms(MIN_SURVEY_PAUSE_MS));
        self.state.survey_pause_ms = 0;
    }

    /// Whether a peer has not been heard, or supports a higher level and may store membership changes missing here.
    fn is_undecided(&self, node: NodeIndex, level: Option<u8>) -> bool {
        level.is_none_or(|level| level > self.level() && !self.gossip.has_caught_up(node) && !self.agrees(node))
    }

    fn level(&self) -> u8 {
        self.replica.store.map.feature_level()
    }

    /// When the next survey is due. Refreshes the peers if the result depends on them.
    pub(super) fn next_survey(&mut self) -> Instant {
        if self.level() == self.state.allowed_level {
            return NEVER;
        }
        let members = &self.replica.causality.members;
        if members.ranks().rank(members.me()) != Some(0) || !self.gossip.is_started() || self.state.is_held {
            return NEVER;
        }

        self.refresh_peers();
        let is_useful = self.common_level() > self.level()
            && self.state.peers.all().iter().any(|peer| self.is_undecided(peer.node, peer.level));
        if is_useful { self.state.survey_at } else { NEVER }
    }

    /// The highest level that this node and all members that were heard allow.
    fn common_level(&self) -> u8 {
        self.state.peers.all().iter().filter_map(|peer| peer.level).fold(self.state.allowed_level, u8::min)
    }

    /// Whether the members can switch to their common level.
    fn can_switch(&self) -> bool {
        let peers = self.state.peers.all();
        if peers.is_empty() {
            // An empty node that is alone waits, so that nodes of earlier versions can still join it.
            let map = &self.replica.store.map;
            let (entries, _) = map.used();
            return (map.slots() > 0 || entries > 0) && !self.replica.is_retired();
        }
        self.common_level() > self.level() && !peers.iter().any(|peer| self.is_undecided(peer.node, peer.level))
    }

    /// Notifies a peer that this node has switched.
    fn greet(&mut self, node: NodeIndex) {
        let Some(peer) = self.state.peers.get_mut(node) else { return };
        if peer.greeted_at.is_none_or(|at| self.now.ms_since(at) >= HELLO_INTERVAL_MS) {
            peer.greeted_at = Some(self.now);
            self.state.outbox.push(node, ProbeKind::Hello, 0);
        }
    }

    /// Raises all horizons and schedules a resync pass, because earlier deletions may have left no tombstone, either
    /// here or on a peer.
    fn distrust_history(&mut self) {
        for (row, state) in self.replica.causality.rows.iter() {
            self.replica.store.map.raise_horizon(Dot { row, seq: state.highest() });
        }
        self.state.resync.add_task_for_any_peer(self.now);
    }
}

impl<S: Product> Engine<S> {
    /// See [`Member::supported_level`](crate::Member::supported_level).
    pub(crate) fn supported_level(&self, member: NodeIndex) -> Option<u8> {
        if member == self.me() {
            return Some(self.allowed_level());
        }
        self.keyspace.as_deref()?.peers.get(member)?.level
    }

    pub(crate) fn hold_feature_level(&mut self, is_held: bool, now: Now) {
        if let Some(state) = self.keyspace.as_deref_mut() {
            state.is_held = is_held;
            self.switch_if_all_support(now);
        }
    }

    /// Applies the rules of the feature level to a member's message before anything of it is merged.
    #[inline(never)]
    pub(in crate::engine) fn screen_for_keyspace<'m, L: Lists<'m>>(
        &mut self,
        from: NodeIndex,
        message: &Received<'m, L>,
        now: Now,
    ) -> Disposition {
        let Header { ranked, incarnation, level, floor_us, .. } = message.header;
        if !ranked && !self.is_impossible_incarnation(incarnation) {
            self.gossip.record_incarnation(from, incarnation, now.at);
        }

        // A late message of an earlier incarnation says nothing about the running process, which may be an older
        // version or have lost its data. Its entries are still merged, but its level, clock and probe do not count.
        let is_current = ranked || self.gossip.incarnation_of(from) == Some(incarnation);

        let is_incompatible = self.is_incompatible(message);
        let ours = self.feature_level();
        let theirs = level.map_or(0, |level| level.level);
        let Some(mut cx) = self.context(now.at) else { return Disposition::Gossip };
        cx.refresh_peers();
        if is_current && let Some(peer) = cx.state.peers.get_mut(from) {
            peer.level = peer.level.max(Some(announced_level(message, cx.state.allowed_level)));
        }

        // The sender may come from another cluster. Switching with it would cut off the members that cannot switch.
        let would_split = theirs > ours && theirs > cx.common_level() && !cx.gossip.has_caught_up(from);
        if is_incompatible || would_split {
            self.stats.refused_unreadable += 1;
            return Disposition::Done;
        }

        // A lower level does not mark the skips that hide deletions or holes, so this node would take them for
        // overwritten entries. Nothing is lost: the sender switches on the greeting, and sends its entries again.
        if theirs < ours {
            cx.greet(from);
            return Disposition::Done;
        }

        let Some(level) = level else { return Disposition::Gossip };

        // A stale message would extend its TTLs by the suspension. The sender treats it as lost.
        if cx.is_stale(from, level.wall_ms, now.wall_us) {
            return Disposition::Done;
        }
        if theirs > ours {
            self.switch(theirs, now);
        }

        // The floor is raised before the entries are merged, or a late copy of a deleted value would lie above it and
        // be accepted. A resync pass also frees only values at or below it.
        //
        // Ignore an impossibly high floor: new timestamps must exceed the floor, so it would block all writes.
        if self.replica.causality.clock.is_possible(floor_us) {
            self.replica.restore_watermark(GcWatermark { stamp_us: floor_us });
        }

        if is_current && let Some(mut cx) = self.context(now.at) {
            cx.note_wall_clock(from, level.wall_ms);
            cx.note_heard(from);

            // A deadline that is set now would move when the uptime is corrected, so the message counts as lost.
            let is_verified = cx.verify_downtime();
            if !is_verified {
                return Disposition::Done;
            }

            match level.probe {
                Some(Probe { kind: ProbeKind::Fates, id }) => self.handle_fates(from, id, &message.lists, now.at),
                Some(Probe { kind: ProbeKind::Holdings, id }) if message.header.full => {
                    self.handle_handover(from, id, &message.lists, now.at);
                }
                Some(probe) => cx.read_probe(from, probe, message),
                None => {}
            }
        }
        if level.probe.is_some() { Disposition::Done } else { Disposition::Gossip }
    }

    pub(super) fn switch_if_all_support(&mut self, now: Now) {
        if self.feature_level() >= self.allowed_level() {
            return;
        }
        let Some(mut cx) = self.context(now.at).filter(|cx| !cx.state.is_held) else { return };
        cx.refresh_peers();
        if !cx.can_switch() {
            return;
        }

        let level = cx.common_level();
        self.switch(level, now);

        let Some(mut cx) = self.context(now.at) else { return };
        for at in 0..cx.state.peers.all().len() {
            cx.greet(cx.state.peers.all()[at].node);
        }
    }

    /// See [`Member::require_level_1`](crate::Member::require_level_1).
    #[cfg(feature = "alloc")]
    #[cold]
    pub(crate) fn switch_if_alone(&mut self, level: u8, now: Now) -> bool {
        let is_allowed = self.feature_level() < level && level <= self.allowed_level();
        if is_allowed && !self.gossip.has_peers() && !self.replica.is_retired() {
            self.switch(level, now);
        }
        self.feature_level() >= level
    }

    #[cold]
    fn switch(&mut self, level: u8, now: Now) {
        if !self.uses_keyspace() {
            self.enable_level_1(now.at.as_micros());
            self.start_migration(now.at);
            if let Some(mut cx) = self.context(now.at) {
                cx.distrust_history();
            }
        }
        self.enable_level(level);

        if let Some(journal) = self.journal.as_deref_mut() {
            // The checkpoint starts with the new record version, which earlier programs refuse.
            journal.restart();
        }
        self.begin_input(now);

        // A hello can be lost, and messages of lower levels are dropped from now on. So gossip continues until every
        // member has agreed at the new level.
        self.gossip.restart_agreement(now.at);
    }

    fn enable_level_1(&mut self, uptime_us: u64) {
        if let Some(state) = self.keyspace.as_deref() {
            let tables = Limits { text_bytes: state.level_1_text_bytes, ..self.table_limits() };
            self.replica.store.map.enable_level_1(&tables, uptime_us);
        }
    }

    /// Enables what a level adds to level 1.
    fn enable_level(&mut self, level: u8) {
        if level >= 2 && self.uses_keyspace() && !self.uses_keyspace_level_2() {
            let text_bytes = self.keyspace.as_deref().map_or(0, |state| state.level_2_text_bytes);
            let tables = Limits { text_bytes, ..self.table_limits() };
            self.replica.store.map.enable_level_2(&tables);
            self.replica.store.map.recompute_fingerprint(&self.replica.causality);
            self.replica.store.map.prepare_to_trim();
        }
    }

    /// Applies a clock record during recovery, which implies at least level 1. `level` is that of the log. Returns
    /// false if this node is limited to level 0.
    pub(crate) fn recover_keyspace_clock(&mut self, clock: Clock, level: u8) -> bool {
        if self.keyspace.is_some() && !self.uses_keyspace() {
            self.enable_level_1(clock.uptime_us);
            self.level0.drop_expiry();
            let map = &mut self.replica.store.map;
            for at in 0..map.slots() {
                map.start_keyspace_lifetime(at);
            }
        }

        self.enable_level(level);
        // Values that have reached their deadline stay visible for now.
        self.replica.store.map.set_time(clock.uptime_us, false);
        self.uses_keyspace()
    }

    /// Resumes the uptime clock and schedules a resync pass. Called after recovery from a level 1 log, once the new
    /// incarnation has started and the members are restored.
    pub(crate) fn resume_keyspace(&mut self, clocks: Clocks, now: Now) {
        if let Some(mut cx) = self.context(now.at) {
            cx.resume_uptime(clocks, now.wall_us);
            cx.distrust_history();
        }
    }
}
