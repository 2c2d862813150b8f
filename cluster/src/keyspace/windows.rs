//! Lists the fields of a collection in order, in bounded memory.
//!
//! The store orders fields by a hash. A *window* has the smallest names from some name on, as many as fit. It is filled
//! by one pass over its collection, in steps, and then follows the core's events. No event reports the fields of a
//! deleted collection, so readers skip what no longer exists.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound::{Included, Unbounded};
use std::time::Duration;

use rumormill_core::Value;
use rumormill_core::storage::Heap;
use rumormill_core::typed::{Found, Key};
use tokio::time::Instant;

use super::budget::{release, steps_after};
use super::entry::Name;

const WINDOWS_MAX: usize = 64;
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The memory of a name besides its bytes.
const NAME_BYTES: usize = 48;
/// The work of one page of a scan.
const STEPS_PER_PAGE: usize = 4;

struct Window {
    key: Key<'static>,
    start: Box<[u8]>,
    /// The first name that did not fit.
    end: Option<Box<[u8]>>,
    names: BTreeSet<Box<[u8]>>,
    bytes: usize,
    /// Where the pass continues; `None` once it is complete.
    cursor: Option<u64>,
    /// Fields may have appeared without an event. A listing in progress need not include them.
    is_stale: bool,
    used_at: Instant,
}

impl Window {
    fn new(key: Key<'static>, start: &[u8]) -> Self {
        Self {
            key,
            start: start.into(),
            end: None,
            names: BTreeSet::new(),
            bytes: 0,
            cursor: Some(0),
            is_stale: false,
            used_at: Instant::now(),
        }
    }

    /// Continues the pass over the collection by up to this many pages.
    fn fill(&mut self, found: &Found<'_, '_, Heap>, pages: usize, limit: usize) {
        for _ in 0..pages {
            let Some(cursor) = self.cursor else { break };
            let (page, next) = found.scan_bytes(cursor, usize::MAX);
            for [name, _] in &page {
                self.insert(name, limit);
            }
            self.cursor = (next > 0).then_some(next);
        }
    }

    /// Visits the names from `from` on. Returns false as soon as `visit` does.
    fn visit_from(&self, from: &[u8], mut visit: impl FnMut(Name) -> bool) -> bool {
        for name in self.names.range::<[u8], _>((Included(from), Unbounded)) {
            if !visit(Name::of_bytes(name)) {
                return false;
            }
        }
        true
    }

    fn covers(&self, name: &[u8]) -> bool {
        *self.start <= *name && self.end.as_deref().is_none_or(|end| name < end)
    }

    fn insert(&mut self, name: &[u8], limit: usize) {
        if !self.covers(name) {
            return;
        }

        let is_new = self.names.insert(name.into());
        if is_new {
            self.bytes += name.len() + NAME_BYTES;
            self.shrink_to(limit);
        }
    }

    fn shrink_to(&mut self, limit: usize) {
        while self.bytes > limit && self.names.len() > 1 {
            let Some(last) = self.names.pop_last() else { break };
            self.bytes -= last.len() + NAME_BYTES;
            self.end = Some(last);
        }
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        release(self.names.len(), std::mem::take(&mut self.names));
    }
}

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Windows {
    /// Least recently used first.
    all: VecDeque<Window>,
    /// The memory for each.
    limit: usize,
}

impl Windows {
    /// Called when a client lists a key from its start.
    pub(crate) fn refresh(&mut self, key: &Key<'_>) {
        self.all.retain(|window| !window.is_stale || window.key != *key);
    }

    /// Does one step of visiting the names from `from` on, until `visit` returns false. Returns the name at which to
    /// continue, unless `visit` has ended the step or no name is left. All windows together take about `bytes_max`.
    pub(crate) fn visit(
        &mut self,
        (key, found): (&Key<'static>, &Found<'_, '_, Heap>),
        from: Name,
        bytes_max: usize,
        visit: impl FnMut(Name) -> bool,
    ) -> Option<Name> {
        let place = self.all.iter().position(|window| window.key == *key && window.covers(&from.bytes));
        let existing = if let Some(place) = place { self.all.remove(place) } else { None };
        let mut window = existing.unwrap_or_else(|| Window::new(key.clone(), &from.bytes));

        let pages = steps_after(window.used_at.elapsed()).div_ceil(STEPS_PER_PAGE);
        self.limit = bytes_max / (self.all.len() + 1);
        window.used_at = Instant::now();
        window.fill(found, pages, self.limit);

        // The pass may have shrunk the window, so that it ends before `from`.
        let is_ready = window.cursor.is_none() && window.covers(&from.bytes);
        if is_ready {
            let is_exhausted = window.visit_from(&from.bytes, visit);
            if is_exhausted {
                return window.end.as_deref().map(Name::of_bytes);
            }
        }

        // Keep the window for the next step.
        for other in &mut self.all {
            other.shrink_to(self.limit);
        }
        if self.all.len() == WINDOWS_MAX {
            self.all.pop_front();
        }
        self.all.push_back(window);
        (!is_ready).then_some(from)
    }

    /// Records that the entry with this key has changed.
    pub(super) fn update(&mut self, entry: Value<'_>) {
        if !self.is_active() {
            return;
        }

        let Some(key) = Key::of_entry(entry) else { return };
        for window in self.all.iter_mut().filter(|window| window.key == key) {
            match Key::field_of_entry(entry) {
                Some(field) => window.insert(&field.to_bytes(), self.limit),
                // A renewal can make hidden fields reappear.
                None => window.is_stale = true,
            }
        }
    }

    pub(super) fn note_missed_events(&mut self) {
        for window in &mut self.all {
            window.is_stale = true;
        }
    }

    pub(super) fn is_active(&self) -> bool {
        !self.all.is_empty()
    }

    pub(super) fn memory(&self) -> usize {
        self.all.iter().map(|window| window.bytes).sum()
    }

    pub(super) fn release_if_idle(&mut self) {
        self.all.retain(|window| window.used_at.elapsed() < IDLE_TIMEOUT);
    }
}
