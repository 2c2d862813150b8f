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
pub(crate) fn library() -> Option<PathBuf> {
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
        for &(node, offset_us) in &settings.clocks_us {
            clocks[node] = WallClock::new(offset_us);
        }

        fs::create_dir_all(&folder)?;
        let clocks = Self { library: library.to_owned(), folder, clocks };
        for node in 0..settings.seats() {
            clocks.write(node, 0)?;
        }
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
        for (node, clock) in self.clocks.iter().enumerate() {
            if clock.drifts() {
                self.write(node, now)?;
            }
        }
        Ok(())
    }

    fn file(&self, node: usize) -> PathBuf {
        self.folder.join(format!("n{node}.clock"))
    }

    fn write(&self, node: usize, now: Micros) -> io::Result<()> {
        let seconds = self.clocks[node].ahead_us(now) as f64 / SECOND as f64;

        // Write and rename, so that a process never sees a partial file.
        let temporary = self.folder.join("new.clock");
        fs::write(&temporary, format!("{seconds:+.6}\n"))?;
        fs::rename(temporary, self.file(node))
    }
}
