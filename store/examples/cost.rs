//! Measures the cost of a durable record against a baseline on the same disk.
//!
//! `cargo run --release -p rumormill-store --example cost -- DIR` uses a temporary directory in DIR. The baseline
//! appends 4 KiB to a file and calls `fdatasync`. The two alternate, so that background load affects both equally.

use std::error::Error;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rumormill_store::{Directory, ReadError};

const SMALL_ROUNDS: usize = 2_000;

fn main() -> Result<(), Box<dyn Error>> {
    let parent = PathBuf::from(std::env::args().nth(1).unwrap_or_else(|| ".".into()));
    let folder = parent.join(format!("rumormill-cost-{}", std::process::id()));
    fs::create_dir_all(&folder)?;
    let result = measure(&folder);
    fs::remove_dir_all(&folder)?;
    result
}

fn measure(folder: &Path) -> Result<(), Box<dyn Error>> {
    let mut floor_file = File::create(folder.join("floor"))?;
    let mut directory = Directory::open(folder, "n1")?;
    println!("resident memory with an open directory: {} KiB", resident_kib()?);
    let mut number = 0;
    for (name, len, keep) in [
        ("100 bytes", 100, u64::MAX),
        ("100 bytes, the last 1,000 kept", 100, 1_000),
        ("100 bytes, the last one kept", 100, 1),
        ("4,000 bytes, the last 100 kept", 4_000, 100),
    ] {
        let bytes = vec![b'x'; len];
        let (mut floor, mut ours) = (Vec::new(), Vec::new());
        for _ in 0..SMALL_ROUNDS {
            let begin = Instant::now();
            floor_file.write_all(&[0; 4096])?;
            floor_file.sync_data()?;
            floor.push(begin.elapsed());
            number += 1;
            let begin = Instant::now();
            directory.append(number, &bytes, (number + 1).saturating_sub(keep))?;
            ours.push(begin.elapsed());
        }
        let (floor, ours) = (spread(floor), spread(ours));
        println!(
            "{name}: floor {:.2?} (p99 {:.2?}), append {:.2?} (p99 {:.2?}), ratio of medians {:.2}",
            floor.0,
            floor.1,
            ours.0,
            ours.1,
            ours.0.as_secs_f64() / floor.0.as_secs_f64()
        );
    }
    for (len, rounds) in [(50_000, 2_000_u32), (1 << 20, 200)] {
        let bytes = vec![b'x'; len];
        let begin = Instant::now();
        for _ in 0..rounds {
            number += 1;
            directory.append(number, &bytes, number.saturating_sub(10))?;
        }
        let mb = len as f64 * f64::from(rounds) / 1e6;
        println!("{len} bytes back to back: {:.0} MB/s", mb / begin.elapsed().as_secs_f64());
    }
    println!("resident memory after that: {} KiB", resident_kib()?);
    println!("file after that: {:.1} MB", fs::metadata(directory.path().join("records"))?.len() as f64 / 1e6);
    number += 1;
    directory.append(number, b"", number)?;
    for mb in [10, 100] {
        for _ in 0..mb * 20 {
            number += 1;
            directory.append(number, &[b'x'; 50_000], 0)?;
        }
        // The store has no clean shutdown, so a drop is equivalent to a kill.
        drop(directory);
        let begin = Instant::now();
        directory = Directory::open(folder, "n1")?;
        let open = begin.elapsed();
        let mut count = 0_u64;
        let begin = Instant::now();
        directory.read(|_, _| {
            count += 1;
            Ok::<(), ReadError<String>>(())
        })?;
        let read = begin.elapsed();
        let begin = Instant::now();
        number += 1;
        directory.append(number, b"", number)?;
        let forget = begin.elapsed();
        println!("{mb} MB in {count} records: open in {open:.2?}, read in {read:.2?}, forget in {forget:.2?}");
    }
    println!("resident memory after that: {} KiB", resident_kib()?);
    Ok(())
}

/// The median and the 99th percentile.
fn spread(mut times: Vec<Duration>) -> (Duration, Duration) {
    times.sort_unstable();
    (times[times.len() / 2], times[times.len() * 99 / 100])
}

fn resident_kib() -> Result<u64, Box<dyn Error>> {
    let ps = std::process::Command::new("ps").args(["-o", "rss=", "-p", &std::process::id().to_string()]).output()?;
    Ok(String::from_utf8(ps.stdout)?.trim().parse()?)
}
