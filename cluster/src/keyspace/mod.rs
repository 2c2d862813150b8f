//! The client's view of the store: keys, named counters and named sets, in order, and their changes.
//!
//! The core spreads a typed key, a counter or a set over several reserved keys. This module is the only one that
//! decodes them. Expiry is the core's job and arrives here as an ordinary deletion.
//!
//! [`Keyspace`] belongs to the replica task. For each event of the core it resolves the current value, and passes it to
//! the library's [`Index`] with its watches, to the [`Lists`], to the [`Changelog`], and to the subscribers of
//! `/changes`. While none of them is in use, events are discarded without being decoded.

mod budget;
mod census;
mod changelog;
mod entry;
pub(crate) mod export;
mod index;
pub(crate) mod json;
mod lists;
mod resync;
pub(crate) mod scan;
mod subject;
#[cfg(test)]
mod tests;
mod usage;
pub(crate) mod versions;
mod watch;
mod windows;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use rumormill_core::storage::Heap;
use rumormill_core::typed::{Found, Key};
use rumormill_core::{Applied, Event, Member, Node, Now, ServiceApi as _, Value};
use serde_json::Value as Json;
use tokio::sync::broadcast;
use tokio::time::Instant;

use crate::clock::Clock;
use census::Census;
use lists::Lists;
use resync::Resync;
use scan::ScanIndex;
use subject::Subject;
use versions::Versions;

pub use budget::Budget;
pub(crate) use budget::{Reading, STEP_BYTES, slot_count};
pub(crate) use census::Sizes;
pub(crate) use changelog::{Change, Changelog, Filter};
pub(crate) use entry::Stored;
pub(crate) use entry::{Cached, List, Name};
pub(crate) use index::Index;
pub use subject::type_name;
pub(crate) use subject::{Content, CounterInfo, KeyInfo, plain_entry, plain_name, written_ttl_ms};
pub(crate) use usage::{Group, Usage, UsageScan};
pub(crate) use watch::{MapWatch, Subscription};

/// Reserved keys and values start with this character.
pub(crate) const RESERVED: char = '\u{fdd0}';
/// The pause between two steps of a resync, during which the replica task serves requests.
const RESYNC_PAUSE: Duration = Duration::from_millis(1);
/// Maximum number of keys whose changes wait for renewals. Further ones are reported immediately.
const POSTPONED_KEYS_MAX: usize = 16_384;

/// What one call of [`Keyspace::apply_events`] has computed so far. Most calls need neither.
#[derive(Default)]
struct Batch {
    now: Option<Now>,
    /// The subjects that were applied because of a part.
    applied: Option<HashSet<(List, Name)>>,
}

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Keyspace {
    index: Arc<Index>,
    /// A resync of the index, and when its next step is due.
    resync: Option<(Resync, Instant)>,
    lists: Lists,
    scan_index: ScanIndex,
    versions: Versions,
    census: Census,
    changelog: Changelog,
    events: broadcast::Sender<Arc<str>>,
    clock: Clock,
    /// Reusable copies of an event's key and author. The event borrows the core, which resolving its key needs too.
    key_buffer: String,
    author_buffer: String,
    /// Keys that appeared to have expired when one of their parts reached a node that [awaits
    /// renewals](Member::awaits_renewals), with the author of that part.
    postponed: BTreeMap<Key<'static>, String>,
    /// See [`Keyspace::suspend`].
    is_suspended: bool,
}

impl Keyspace {
    /// An index that stores values is filled now, because the library reads it without asking the replica task.
    pub(crate) fn new(
        index: Arc<Index>,
        events: broadcast::Sender<Arc<str>>,
        member: &Member<Heap>,
        clock: Clock,
    ) -> Self {
        let mut resync = Resync::START;
        let mut is_complete = !index.stores_values();
        while !is_complete {
            is_complete = resync.step(&index, member, clock.now());
        }

        Self {
            index,
            resync: None,
            lists: Lists::default(),
            scan_index: ScanIndex::default(),
            versions: Versions::default(),
            census: Census::default(),
            changelog: Changelog::default(),
            events,
            clock,
            key_buffer: String::new(),
            author_buffer: String::new(),
            postponed: BTreeMap::new(),
            is_suspended: false,
        }
    }

    /// Ignores the store until [`Keyspace::resume`], because it is being replaced. Watches over HTTP start again. The
    /// library's index keeps its values, so that its readers never see an empty store.
    pub(crate) fn suspend(&mut self) {
        self.is_suspended = true;
        self.postponed.clear();
        self.restart_scans();
        self.note_missed_events();
    }

    pub(crate) fn is_suspended(&self) -> bool {
        self.is_suspended
    }

    /// Reports the differences between the old store and the new one like missed events.
    pub(crate) fn resume(&mut self, member: &Member<Heap>) {
        self.is_suspended = false;
        self.restart_scans();
        self.note_missed_events();
        self.publish(&Event::Lagged { missed: member.store().map.live_fill().entries.used as u64 });
    }

    pub(crate) fn changelog(&mut self) -> &mut Changelog {
        &mut self.changelog
    }

    pub(crate) fn lists(&mut self) -> &mut Lists {
        &mut self.lists
    }

    /// The parts that jobs use.
    pub(crate) fn for_job(&mut self) -> (&mut ScanIndex, &mut Versions) {
        (&mut self.scan_index, &mut self.versions)
    }

    pub(crate) fn census(&mut self) -> &mut Census {
        &mut self.census
    }

    /// Frees what no client has used for a while.
    pub(crate) fn release_if_idle(&mut self) {
        self.changelog.release_if_idle();
        self.lists.release_if_idle();
        self.scan_index.release_if_idle();
        self.versions.release_unwatched();
        self.census.release_if_idle();
    }

    /// Passes the core's next timer to the index. Call it after [`Keyspace::apply_events`].
    pub(crate) fn note_next_timer(&self, node: &Node<Heap>) {
        let is_current = self.resync.is_none() && !self.is_suspended;
        if self.index.stores_values() && is_current && !node.member().is_some_and(Member::awaits_renewals) {
            self.index.set_next_timer(node.poll_timeout().map(|wakeup| wakeup.at));
        }
    }

    /// While the index is missing changes: when to call [`Keyspace::apply_events`] again.
    pub(crate) fn resync_due(&self) -> Option<Instant> {
        self.resync.as_ref().map(|(_, due)| *due)
    }

    /// Whether anything depends on changes of the store.
    fn is_observed(&self) -> bool {
        self.index.stores_values()
            || self.lists.is_active()
            || self.scan_index.is_active()
            || self.versions.is_active()
            || self.changelog.exports.is_active()
            || self.is_watched()
    }

    /// Whether changes are sent to HTTP clients, or were recently.
    pub(crate) fn is_watched(&self) -> bool {
        self.changelog.records_keys() || self.events.receiver_count() > 0
    }

    /// Applies all pending events of the core, and returns whether some were missed. `on_membership` receives the node,
    /// whether it is now a member, and the author of each membership change.
    ///
    /// An event shows the current value, so call this between writes or subscribers miss intermediate values.
    pub(crate) fn apply_events(
        &mut self,
        node: &mut Node<Heap>,
        mut on_membership: impl FnMut(&str, bool, &str),
    ) -> bool {
        let is_observed = self.is_observed() && !self.is_suspended;
        let mut batch = Batch::default();
        let mut has_lagged = false;

        while let Some(member) = node.member_mut() {
            if !is_observed {
                member.skip_data_events();
            }
            let Some(event) = member.poll_event() else {
                member.extend_event_queue(self.changelog.exports.events_needed());
                break;
            };
            let Event::Changed { change: Applied::Written { key, .. } | Applied::Deleted { key }, by } = event else {
                if let Event::Changed { change: Applied::Member { node, is_in }, by } = event {
                    on_membership(node, is_in, by);
                } else if let Event::Lagged { .. } = event {
                    has_lagged = true;
                    self.note_missed_events();
                }
                if !self.is_suspended {
                    self.publish(&event);
                }
                continue;
            };

            let mut text = std::mem::take(&mut self.key_buffer);
            let mut author = std::mem::take(&mut self.author_buffer);
            by.clone_into(&mut author);
            let entry = match key {
                Value::Int(int) => Value::Int(int),
                Value::Text(key) => {
                    key.clone_into(&mut text);
                    Value::Text(&text)
                }
            };
            self.apply_entry(entry, &author, member, &mut batch);
            self.key_buffer = text;
            self.author_buffer = author;
        }

        if let Some(member) = node.member()
            && !self.postponed.is_empty()
            && !member.awaits_renewals()
        {
            for (key, author) in std::mem::take(&mut self.postponed) {
                self.apply_change(&Subject::Key(key), &author, member, self.clock.now());
            }
        }
        self.advance_resync(node);
        has_lagged
    }

    /// Handles the write or deletion of the store's entry with this key.
    fn apply_entry(&mut self, entry: Value<'_>, author: &str, member: &Member<Heap>, batch: &mut Batch) {
        if self.is_suspended {
            return;
        }
        self.versions.update(entry);
        self.changelog.exports.note_change(entry, member);
        let Some(subject) = Subject::of(entry) else { return };
        self.lists.fields.update(entry);
        self.scan_index.update(member, entry);

        let is_plain = subject.plain_key() == Some(entry);
        if !is_plain {
            // The key may only appear to have expired, because its renewal has not arrived yet.
            if let Subject::Key(key) = &subject
                && member.awaits_renewals()
                && self.postponed.len() < POSTPONED_KEYS_MAX
                && !subject.exists(member, self.clock.now())
            {
                self.postponed.insert(key.clone().into_owned(), author.to_owned());
                return;
            }

            // The state does not change during a batch, so all parts of a subject resolve to the same value.
            let is_first_part = batch.applied.get_or_insert_default().insert(subject.list_and_name());
            if !is_first_part {
                return;
            }
        }

        let now = *batch.now.get_or_insert_with(|| self.clock.now());
        self.apply_change(&subject, author, member, now);
    }

    /// Takes the next step of a resync, if one is due.
    fn advance_resync(&mut self, node: &Node<Heap>) {
        let Some((resync, due)) = &mut self.resync else { return };
        if Instant::now() < *due {
            return;
        }

        let is_complete = match node.member() {
            Some(member) => resync.step(&self.index, member, self.clock.now()),
            None => true,
        };
        *due = Instant::now() + RESYNC_PAUSE;
        if is_complete {
            self.resync = None;
        }
    }

    /// Called when keys have moved to slots that a scan may have passed.
    pub(crate) fn restart_scans(&mut self) {
        self.lists.restart();
        self.scan_index.clear();
        self.census.restart();
        if let Some((Resync::Copying { next_slot }, _)) = &mut self.resync {
            *next_slot = 0;
        }
    }

    fn note_missed_events(&mut self) {
        self.changelog.reset();
        self.lists.note_missed_events();
        self.scan_index.clear();
        self.versions.update_all();
        self.index.notify_key_watches();
        let needs_resync = self.index.stores_values() && !self.is_suspended;
        self.resync = needs_resync.then(|| (Resync::START, Instant::now()));
    }

    /// Passes the current value of a subject to everything that depends on it.
    fn apply_change(&mut self, subject: &Subject<'_>, by: &str, member: &Member<Heap>, now: Now) {
        if self.index.stores_values() {
            self.index.update(subject, member, now);
        }
        self.lists.update(subject, member, now);

        // Of a large string, the changelog records only the timestamp.
        let found = match subject {
            Subject::Key(key) if self.is_watched() => member.keys(now).get(key),
            _ => None,
        };
        let large = found.filter(|found| found.string_len() > STEP_BYTES);
        let recorded = match subject {
            _ if large.is_some() => Some(Json::Null),
            Subject::IntKey(_) | Subject::Key(_) if self.changelog.records_keys() => {
                Some(subject.key_info(member, now).map_or(Json::Null, |info| json::content(&info.content)))
            }
            Subject::Counter(name) if self.changelog.records_named() => {
                Some(member.counter(name).map_or(Json::Null, json::total))
            }
            Subject::Element { .. } if self.changelog.records_named() => Some(subject.exists(member, now).into()),
            _ => None,
        };
        if let Some(value) = recorded {
            self.changelog.record(subject.list_and_name(), value, large.as_ref().map(Found::stamp_us));
        }

        // Binary values are not published, and reading them as text would copy them.
        let is_binary = large.is_some_and(|found| found.is_binary());
        if let Some(key) = subject.plain_key()
            && self.events.receiver_count() > 0
            && !is_binary
        {
            let change = match subject.key_info(member, now) {
                Some(info) => info.content.plain().map(|value| Applied::Written { key, value }),
                None => Some(Applied::Deleted { key }),
            };
            if let Some(change) = change {
                self.publish(&Event::Changed { by, change });
            }
        }
    }

    fn publish(&self, event: &Event<'_>) {
        if self.events.receiver_count() > 0 {
            // The last subscriber may have just left.
            let _ = self.events.send(json::event(event).into());
        }
    }
}
