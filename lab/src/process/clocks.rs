//! Controls the wall clocks of real processes. libfaketime, preloaded into each process, reads a clock offset from a
//! file that the lab writes. Monotonic clocks are unaffected.
//!
//! A program that does not get the time from the C library keeps the correct time.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use rumormill_sim::WallClock;

use crate::settings::{ClockChange, Micros, SECOND, Settings};

/// The prefixes under which Debian, Fedora and a manual build install the library.
const FOLDERS: [&str; 3] = ["/usr/lib", "/usr/lib64", "/usr/local/lib"];
const LIBRARY: &str = "faketime/libfaketimeMT.so.1";

/// The path of libfaketime, if it is installed.
#[must_use]
pub fn library() -> Option<PathBuf> {
    let below = |folder: &str| {
        let inner = fs::read_dir(folder).into_iter().flatten().filter_map(Result::ok).map(|entry| entry.path());
        let folders = std::iter::once(PathBuf::from(folder)).chain(inner.filter(|path| path.is_dir()));
        folders.map(|folder| folder.join(LIBRARY)).find(|path| path.is_file())
    };
    FOLDERS.into_iter().find_map(below)
}

/// The clocks of all nodes, each backed by a file.
#[derive(Debug)]
pub(super) struct Clocks {
    library: PathBuf,
    folder: PathBuf,
    clocks: Vec<WallClock>,
}

impl Clocks {
    /// Writes each node's initial offset to a file in `folder`.
    pub(super) fn new(settings: &Settings, library: &Path, folder: PathBuf) -> io::Result<Self> {
        let mut clocks = vec![WallClock::new(0); settings.seats()];
        settings.clocks_us.iter().for_each(|&(node, us)| clocks[node] = WallClock::new(us));
        fs::create_dir_all(&folder)?;
        let clocks = Self { library: library.to_owned(), folder, clocks };
        (0..settings.seats()).try_for_each(|node| clocks.write(node, 0))?;
        Ok(clocks)
    }

    /// Makes a process read its time from its node's file.
    pub(super) fn configure(&self, node: usize, command: &mut Command) {
        command
            .env("LD_PRELOAD", &self.library)
            .env("FAKETIME_TIMESTAMP_FILE", self.file(node))
            .env("FAKETIME_NO_CACHE", "1")
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    }

    pub(super) fn change(&mut self, node: usize, now: Micros, change: ClockChange) -> io::Result<()> {
        change.apply(&mut self.clocks[node], now);
        self.write(node, now)
    }

    /// Updates the offsets of drifting clocks. Between calls, such a clock runs at the normal rate.
    pub(super) fn update_drift(&self, now: Micros) -> io::Result<()> {
        let drifting = self.clocks.iter().enumerate().filter(|(_, clock)| clock.drifts());
        drifting.map(|(node, _)| node).try_for_each(|node| self.write(node, now))
    }

    fn file(&self, node: usize) -> PathBuf {
        self.folder.join(format!("n{node}.clock"))
    }

    fn write(&self, node: usize, now: Micros) -> io::Result<()> {
        let seconds = self.clocks[node].ahead_us(now) as f64 / SECOND as f64;
        let (file, new) = (self.file(node), self.folder.join("new.clock"));
        // Write and rename, so that a process never sees a partial file.
        fs::write(&new, format!("{seconds:+.6}\n"))?;
        fs::rename(new, file)
    }
}
