//! The last known addresses of other nodes.
//!
//! Addresses are not replicated state, because a node has to be found before it can be sent anything. Each node
//! announces its own, and peers pass them on. The book also keeps the addresses from which this node has seen each
//! peer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use sha2::{Digest as _, Sha256};

use crate::protocol::{ADDRESSES_MAX, AddressEntry};

/// In a larger cluster, the remaining members are found through these.
const NODES_MAX: usize = 4_096;

#[derive(Clone, Debug, Default)]
struct Record {
    /// What the node has announced.
    entry: Option<AddressEntry>,
    /// Addresses of past connections, most recent first.
    seen: Vec<SocketAddr>,
}

/// See the [module](self).
#[derive(Debug)]
pub(super) struct AddressBook {
    own: AddressEntry,
    others: BTreeMap<Arc<str>, Record>,
    is_saved: bool,
}

/// Moves an address to the front. Returns whether it is new.
fn put_first(addresses: &mut Vec<SocketAddr>, address: SocketAddr) -> bool {
    let is_new = !addresses.contains(&address);
    addresses.retain(|known| *known != address);
    addresses.insert(0, address);
    addresses.truncate(ADDRESSES_MAX);
    is_new
}

impl AddressBook {
    /// The book of a process that started at `born`, with the entries that the previous one has saved.
    pub(super) fn new(name: Arc<str>, born: u64, addresses: Vec<SocketAddr>, saved: Vec<AddressEntry>) -> Self {
        let mut own = AddressEntry { name, born, revision: 0, addresses };
        own.addresses.truncate(ADDRESSES_MAX);

        let mut book = Self { own, others: BTreeMap::new(), is_saved: true };
        for entry in saved {
            book.merge(entry);
        }
        book.is_saved = true;
        book
    }

    pub(super) fn own(&self) -> &AddressEntry {
        &self.own
    }

    /// Corrects the start time when the clock was behind that of the previous process.
    pub(super) fn advance_birth(&mut self, by: Duration) {
        self.own.born = self.own.born.saturating_add(by.as_micros() as u64);
    }

    /// Records an address at which a peer sees this node.
    pub(super) fn add_own(&mut self, address: SocketAddr) {
        if !self.own.addresses.contains(&address) && self.own.addresses.len() < ADDRESSES_MAX {
            self.own.addresses.push(address);
            self.own.revision += 1;
        }
    }

    fn has_capacity_for(&self, name: &str) -> bool {
        self.others.len() < NODES_MAX || self.others.contains_key(name)
    }

    /// Stores an entry if it is newer than the known one, and returns whether it was.
    pub(super) fn merge(&mut self, mut entry: AddressEntry) -> bool {
        if entry.name == self.own.name
            || !self.has_capacity_for(&entry.name)
            || crate::identity::check_name(&entry.name).is_err()
        {
            return false;
        }

        entry.addresses.truncate(ADDRESSES_MAX);
        let known = self.others.entry(Arc::clone(&entry.name)).or_default();
        if known.entry.as_ref().is_some_and(|known| (known.born, known.revision) >= (entry.born, entry.revision)) {
            return false;
        }

        known.entry = Some(entry);
        self.is_saved = false;
        true
    }

    /// Records the address of a connection to a node.
    pub(super) fn observe(&mut self, name: &Arc<str>, address: SocketAddr) {
        if !self.has_capacity_for(name) {
            return;
        }

        let known = self.others.entry(Arc::clone(name)).or_default();
        let is_new = put_first(&mut known.seen, address);
        if is_new {
            self.is_saved = false;
        }
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.others.keys()
    }

    /// The start time of a node's process.
    pub(super) fn born(&self, name: &str) -> Option<u64> {
        Some(self.others.get(name)?.entry.as_ref()?.born)
    }

    /// A node's addresses, the most likely first.
    pub(super) fn addresses(&self, name: &str) -> Vec<SocketAddr> {
        let Some(known) = self.others.get(name) else { return Vec::new() };
        let announced = known.entry.iter().flat_map(|entry| &entry.addresses);

        let mut all = Vec::new();
        for address in known.seen.iter().chain(announced) {
            if !all.contains(address) {
                all.push(*address);
            }
        }
        all
    }

    pub(super) fn retain(&mut self, is_needed: impl Fn(&str) -> bool) {
        let before = self.others.len();
        self.others.retain(|name, _| is_needed(name));
        if self.others.len() != before {
            self.is_saved = false;
        }
    }

    /// The entries of these nodes for a peer, including addresses that only this node has observed.
    pub(super) fn entries(&self, members: &BTreeSet<Arc<str>>) -> Vec<AddressEntry> {
        let entry = |(name, known): (&Arc<str>, &Record)| {
            let mut entry = known.entry.clone()?;
            entry.addresses = self.addresses(name);
            entry.addresses.truncate(ADDRESSES_MAX);
            Some(entry)
        };
        let others = self.others.iter().filter(|(name, _)| members.contains(*name));
        others.filter_map(entry).chain([self.own.clone()]).collect()
    }

    /// A hash of the members' entries, for comparison with a peer.
    pub(super) fn hash(&self, members: &BTreeSet<Arc<str>>) -> u64 {
        let others = self.others.values().filter_map(|known| known.entry.as_ref());
        let mut all: Vec<_> = others.filter(|entry| members.contains(&entry.name)).chain([&self.own]).collect();
        all.sort_unstable_by(|one, other| one.name.cmp(&other.name));

        let mut hash = Sha256::new();
        for entry in all {
            hash.update(format!("{} {} {}\n", entry.name, entry.born, entry.revision));
        }
        hash.finalize().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
    }

    /// All entries, if the book has changed since the previous call.
    pub(super) fn take_unsaved(&mut self) -> Option<Vec<AddressEntry>> {
        if self.is_saved {
            return None;
        }

        self.is_saved = true;
        Some(self.entries(&self.others.keys().cloned().collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    fn entry(name: &str, born: u64, revision: u64, port: u16) -> AddressEntry {
        AddressEntry { name: name.into(), born, revision, addresses: vec![address(port)] }
    }

    fn book() -> AddressBook {
        AddressBook::new("n1".into(), 1, vec![address(1)], Vec::new())
    }

    #[test]
    fn the_newer_entry_wins_in_any_order() {
        let entries = [entry("n2", 5, 0, 2), entry("n2", 5, 1, 3), entry("n2", 4, 9, 4)];
        for order in [[0, 1, 2], [2, 1, 0], [1, 2, 0]] {
            let mut book = book();
            for at in order {
                book.merge(entries[at].clone());
            }
            assert_eq!(book.addresses("n2"), [address(3)]);
        }

        // Only this node can change its own entry.
        assert!(!book().merge(entry("n1", 9, 9, 9)));
    }

    #[test]
    fn the_address_book_and_its_entries_are_bounded() {
        let mut book = book();
        for at in 0..NODES_MAX + 10 {
            book.merge(entry(&format!("m{at}"), 1, 0, 2));
        }
        assert_eq!(book.others.len(), NODES_MAX);

        for port in 0..100 {
            book.observe(&"m1".into(), address(port));
        }
        let long = AddressEntry { addresses: (0..100).map(address).collect(), ..entry("m1", 2, 0, 0) };
        assert!(book.merge(long));
        assert!(book.addresses("m1").len() <= 2 * ADDRESSES_MAX);
    }

    #[test]
    fn books_with_the_same_members_have_the_same_hash() {
        let members: BTreeSet<Arc<str>> = ["n1".into(), "n2".into()].into();
        let mut one = book();
        let mut other = AddressBook::new("n2".into(), 7, vec![address(2)], Vec::new());
        assert_ne!(one.hash(&members), other.hash(&members));

        one.merge(other.own().clone());
        other.merge(one.own().clone());
        one.merge(entry("no member", 1, 0, 3));
        assert_eq!(one.hash(&members), other.hash(&members));
    }
}
