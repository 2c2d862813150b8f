//! The last known addresses of other nodes.
//!
//! Addresses are not replicated state, because a node has to be found before it can be sent anything. Each node announces
//! its own, and peers pass them on. The book also keeps the addresses from which this node has seen each peer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use sha2::{Digest as _, Sha256};

use super::state_file;
use crate::protocol::{ADDRESSES_MAX, AddressEntry};

/// In a larger cluster, the remaining members are found through these.
const NODES_MAX: usize = 4_096;
/// The file in the node's data directory.
const FILE: &str = "addresses.json";

#[derive(Clone, Debug, Default)]
struct Record {
    /// What the node has announced.
    entry: Option<AddressEntry>,
    /// Addresses of past connections, most recent first.
    seen: Vec<SocketAddr>,
}

/// See the module.
#[derive(Debug)]
pub(super) struct AddressBook {
    own: AddressEntry,
    others: BTreeMap<Arc<str>, Record>,
    /// The data directory, if there is one.
    folder: Option<PathBuf>,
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
    /// Loads the book of a process that started at `born`.
    pub(super) fn open(name: Arc<str>, born: u64, addresses: Vec<SocketAddr>, folder: Option<PathBuf>) -> Self {
        let mut own = AddressEntry { name, born, revision: 0, addresses };
        own.addresses.truncate(ADDRESSES_MAX);
        let mut book = Self { own, others: BTreeMap::new(), folder, is_saved: true };
        if let Some(folder) = &book.folder {
            // Without the file, the node still dials its seeds, and other members dial the node.
            for entry in state_file::read::<Vec<AddressEntry>>(&folder.join(FILE)) {
                book.merge(entry);
            }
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

    /// Stores an entry if it is newer than the known one, and returns whether it was.
    pub(super) fn merge(&mut self, mut entry: AddressEntry) -> bool {
        let has_room = self.others.len() < NODES_MAX || self.others.contains_key(&entry.name);
        if entry.name == self.own.name || !has_room || crate::identity::check_name(&entry.name).is_err() {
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
        if self.others.len() < NODES_MAX || self.others.contains_key(name) {
            self.is_saved &= !put_first(&mut self.others.entry(Arc::clone(name)).or_default().seen, address);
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
        self.is_saved &= self.others.len() == before;
    }

    /// The entries of these nodes for a peer, including addresses that only this node has observed.
    pub(super) fn entries(&self, members: &BTreeSet<Arc<str>>) -> Vec<AddressEntry> {
        let entry = |(name, known): (&Arc<str>, &Record)| {
            let mut entry = known.entry.clone().filter(|_| members.contains(name))?;
            entry.addresses = self.addresses(name);
            entry.addresses.truncate(ADDRESSES_MAX);
            Some(entry)
        };
        self.others.iter().filter_map(entry).chain([self.own.clone()]).collect()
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

    /// A snapshot to save, if the book has changed.
    pub(super) fn unsaved(&mut self) -> Option<Unsaved> {
        let folder = self.folder.clone().filter(|_| !self.is_saved)?;
        self.is_saved = true;
        let all = self.others.keys().cloned().collect();
        Some(Unsaved { folder, entries: self.entries(&all) })
    }
}

#[derive(Debug)]
pub(super) struct Unsaved {
    folder: PathBuf,
    entries: Vec<AddressEntry>,
}

impl Unsaved {
    /// Replaces the file atomically. Blocks.
    pub(super) fn write(self) {
        state_file::write(&self.folder.join(FILE), &self.entries);
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn address(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    fn entry(name: &str, born: u64, revision: u64, port: u16) -> AddressEntry {
        AddressEntry { name: name.into(), born, revision, addresses: vec![address(port)] }
    }

    fn book() -> AddressBook {
        AddressBook::open("n1".into(), 1, vec![address(1)], None)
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
        (0..100).for_each(|port| book.observe(&"m1".into(), address(port)));
        let long = AddressEntry { addresses: (0..100).map(address).collect(), ..entry("m1", 2, 0, 0) };
        assert!(book.merge(long));
        assert!(book.addresses("m1").len() <= 2 * ADDRESSES_MAX);
    }

    #[test]
    fn books_with_the_same_members_have_the_same_hash() {
        let members: BTreeSet<Arc<str>> = ["n1".into(), "n2".into()].into();
        let (mut one, mut other) = (book(), AddressBook::open("n2".into(), 7, vec![address(2)], None));
        assert_ne!(one.hash(&members), other.hash(&members));
        one.merge(other.own().clone());
        other.merge(one.own().clone());
        one.merge(entry("no member", 1, 0, 3));
        assert_eq!(one.hash(&members), other.hash(&members));
    }

    #[test]
    fn the_book_survives_a_restart_and_tolerates_a_damaged_file() {
        let folder = std::env::temp_dir().join(format!("rumormill-book-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        let open = || AddressBook::open("n1".into(), 1, Vec::new(), Some(folder.clone()));
        let mut book = open();
        book.merge(entry("n2", 1, 0, 2));
        book.observe(&"n2".into(), address(5));
        book.unsaved().unwrap().write();
        assert!(book.unsaved().is_none());
        assert_eq!(open().addresses("n2"), [address(5), address(2)]);
        fs::write(folder.join(FILE), "[{").unwrap();
        assert_eq!(open().addresses("n2"), []);
        fs::remove_dir_all(folder).unwrap();
    }
}
