//! The ordered names behind the HTTP API's lists.
//!
//! Keys have one section, and named counters and sets another. A section is built in bounded steps when a list first
//! needs it, follows the core's events, and is released when idle. Values are read from the store. The budget does not
//! cover a second copy of all fields, so those are listed through [`Windows`].

use std::time::Duration;

use rumormill_core::storage::Heap;
use rumormill_core::typed::COUNTER_DATABASE;
use rumormill_core::typed::NameSet;
use rumormill_core::{Member, Now};
use tokio::time::Instant;

use super::budget::{Budget, Reading, release, slot_count, steps_after};
use super::entry::{List, Name};
use super::subject::Subject;
use super::windows::Windows;

const IDLE_TIMEOUT: Duration = Duration::from_mins(2);

/// A zero byte in a name is escaped, so that the other two markers sort before every continuation of the name.
const END_OF_LIST: [u8; 2] = [0, 0];
const IS_INT: [u8; 2] = [0, 1];
const ZERO: [u8; 2] = [0, 2];

fn push_escaped(path: &mut Vec<u8>, name: &[u8]) {
    for (at, piece) in name.split(|byte| *byte == 0).enumerate() {
        if at > 0 {
            path.extend_from_slice(&ZERO);
        }
        path.extend_from_slice(piece);
    }
}

/// The position of a name in its section. It starts with the position of each prefix of the name.
fn path(list: &List, name: &[u8], is_int: bool) -> Vec<u8> {
    let mut path = text_path(list, name);
    if is_int {
        path.extend_from_slice(&IS_INT);
    }
    path
}

/// The [`path`] of a string or a prefix: the list's tag, the set or key that owns the list, and the name.
fn text_path(list: &List, name: &[u8]) -> Vec<u8> {
    let (tag, owner) = match list {
        List::Keys(database) => (*database, None),
        List::Counters => (COUNTER_DATABASE, None),
        List::Sets => (COUNTER_DATABASE + 1, None),
        List::Elements(set) => (COUNTER_DATABASE + 2, Some(&**set)),
        List::Fields(key) => (COUNTER_DATABASE + 3, Some(key.as_str())),
    };

    let mut path = Vec::with_capacity(name.len() + owner.map_or(0, str::len) + 5);
    path.push(tag);
    if let Some(owner) = owner {
        push_escaped(&mut path, owner.as_bytes());
        path.extend(END_OF_LIST);
    }
    push_escaped(&mut path, name);
    path
}

/// Decodes what follows the list in a path.
fn name_of(path: &[u8]) -> Name {
    let escaped = path.trim_suffix(&IS_INT);
    // The byte after a zero belongs to its escape.
    let unescaped = escaped.iter().enumerate().filter(|(at, _)| *at == 0 || escaped[at - 1] != 0);
    Name { bytes: unescaped.map(|(_, byte)| *byte).collect(), is_int: escaped.len() < path.len() }
}

struct Section {
    names: NameSet,
    /// The next slot to scan; `None` once the section is complete.
    next: Option<u32>,
    used_at: Instant,
}

impl Section {
    fn set(&mut self, subject: &Subject<'_>, exists: bool) {
        let (list, name) = subject.list_and_name();
        self.set_path(&path(&list, &name.bytes, name.is_int), exists);

        // A set exists for as long as it has an element.
        if let List::Elements(set) = &list {
            let exists = exists || self.names.count(&text_path(&list, &[])) > 0;
            self.set_path(&text_path(&List::Sets, set.as_bytes()), exists);
        }
    }

    fn set_path(&mut self, path: &[u8], exists: bool) {
        if exists {
            self.names.insert(path);
        } else {
            self.names.remove(path);
        }
    }
}

const KEYS: usize = 0;
const NAMED: usize = 1;

fn section_of(subject: &Subject<'_>) -> usize {
    if matches!(subject, Subject::IntKey(_) | Subject::Key(_)) { KEYS } else { NAMED }
}

/// See the module.
#[derive(Default)]
pub(crate) struct Lists {
    sections: [Option<Section>; 2],
    pub(crate) fields: Windows,
}

/// Omits the names, which may be confidential.
impl std::fmt::Debug for Lists {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        to.debug_struct("Lists").finish_non_exhaustive()
    }
}

/// A complete section.
#[derive(Clone, Copy)]
pub(crate) struct Listing<'a>(&'a NameSet);

impl Listing<'_> {
    /// The number of names that start with `prefix`. O(log names).
    pub(crate) fn count(self, list: &List, prefix: &str) -> usize {
        self.0.count(&text_path(list, prefix.as_bytes()))
    }

    /// Visits the names that start with `prefix`, beginning at `from`, until `visit` returns false.
    pub(crate) fn visit(self, list: &List, prefix: &str, from: &Name, mut visit: impl FnMut(Name) -> bool) {
        let skipped = text_path(list, &[]).len();
        let prefix = text_path(list, prefix.as_bytes());
        let from = path(list, &from.bytes, from.is_int);
        self.0.visit_from((&from).max(&prefix), |path| path.starts_with(&prefix) && visit(name_of(&path[skipped..])));
    }
}

impl Lists {
    /// Returns the section of a list if it is complete. Otherwise continues to build it.
    pub(crate) fn prepare(&mut self, list: &List, member: &Member<Heap>, now: Now) -> Option<Listing<'_>> {
        let which = if matches!(list, List::Keys(_)) { KEYS } else { NAMED };
        let used_at = Instant::now();
        let section = self.sections[which].get_or_insert(Section { names: NameSet::default(), next: Some(0), used_at });
        let steps = steps_after(used_at - section.used_at);
        section.used_at = used_at;
        let Some(first) = section.next else { return Some(Listing(&section.names)) };

        let mut end = first;
        for _ in 0..steps {
            end = Budget::slots(member, end, Reading::Keys).end;
        }
        section.next = (end < slot_count(member)).then_some(end);

        for slot in first..end {
            if let Some(subject) = Subject::in_slot(member, now, slot)
                && section_of(&subject) == which
            {
                section.set(&subject, which == KEYS || subject.exists(member, now));
            }
        }
        None
    }

    /// An estimate of the allocated bytes.
    pub(crate) fn memory(&self) -> usize {
        self.sections.iter().flatten().map(|section| section.names.memory()).sum::<usize>() + self.fields.memory()
    }

    pub(super) fn is_active(&self) -> bool {
        self.sections.iter().any(Option::is_some) || self.fields.is_active()
    }

    /// Records that a subject may have appeared or disappeared.
    pub(super) fn update(&mut self, subject: &Subject<'_>, member: &Member<Heap>, now: Now) {
        if let Some(section) = &mut self.sections[section_of(subject)] {
            section.set(subject, subject.exists(member, now));
        }
    }

    pub(super) fn note_missed_events(&mut self) {
        self.fields.note_missed_events();
        self.release_if(|_| true);
    }

    /// Discards the sections that are still being built.
    pub(super) fn restart(&mut self) {
        self.release_if(|section| section.next.is_some());
    }

    pub(super) fn release_if_idle(&mut self) {
        self.fields.release_if_idle();
        self.release_if(|section| section.used_at.elapsed() >= IDLE_TIMEOUT);
    }

    fn release_if(&mut self, condition: impl Fn(&Section) -> bool) {
        for place in &mut self.sections {
            if let Some(section) = place.take_if(|section| condition(section)) {
                release(section.names.len(), section);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_listing_has_the_names_with_its_prefix_in_order(
            names in prop::collection::btree_set(("[\\x00-\\x02\u{10ffff}]{0,4}", any::<bool>()), 0..30),
            prefix in "[\\x00-\\x02\u{10ffff}]{0,2}",
            from in "[\\x00-\\x02\u{10ffff}]{0,3}",
        ) {
            let list = List::Elements("a".into());
            let neighbor = List::Elements("a\0".into());
            let to_name = |(text, is_int): &(String, bool)| Name { is_int: *is_int, ..text.as_str().into() };
            let mut names: Vec<_> = names.iter().map(to_name).collect();

            // The names of the neighboring list must not show.
            let mut set = NameSet::default();
            for name in &names {
                set.insert(&path(&list, &name.bytes, name.is_int));
                set.insert(&path(&neighbor, &name.bytes, false));
            }

            names.retain(|name| name.bytes.starts_with(prefix.as_bytes()));
            prop_assert_eq!(Listing(&set).count(&list, &prefix), names.len());

            names.retain(|name| *name.bytes >= *from.as_bytes());
            let mut found = Vec::new();
            Listing(&set).visit(&list, &prefix, &from.as_str().into(), |name| {
                found.push(name);
                true
            });
            prop_assert_eq!(found, names);
        }
    }
}
