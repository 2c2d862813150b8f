//! The data directory on a real file system.

use std::assert_matches;
use std::fs::{self, OpenOptions};
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use rumormill_core::storage::Heap;
use rumormill_core::{Config, Node, Now};
use rumormill_store::node::Disk;
use rumormill_store::{AppendError, Directory, LogFile, OpenError, ReadError};
use tempfile::TempDir;

fn temp_dir() -> TempDir {
    TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

fn records(directory: &Directory) -> Vec<(u64, Vec<u8>)> {
    let mut records = Vec::new();
    let each = |number, bytes: &[u8]| {
        records.push((number, bytes.to_vec()));
        Ok::<(), ReadError<String>>(())
    };
    directory.read(each).unwrap();
    records
}

#[test]
fn every_node_id_gets_its_own_directory() {
    let root = temp_dir();
    let parent = root.path().join("missing");
    let ids = ["n1", "N1", "", "..", "a/b", "a%2fb", "ä", "n1\0"];

    for (id, bytes) in ids.iter().zip(1_u8..) {
        let mut directory = Directory::open(&parent, id).unwrap();
        assert_eq!(directory.next_number(), 1, "{id:?}");
        assert_eq!(directory.path().parent(), Some(&*parent), "{id:?}");
        directory.append(1, &[bytes], 0).unwrap();
    }

    for (id, bytes) in ids.iter().zip(1_u8..) {
        assert_eq!(records(&Directory::open(&parent, id).unwrap()), [(1, vec![bytes])], "{id:?}");
    }
}

#[test]
fn a_directory_stays_locked_after_its_lock_file_was_deleted() {
    let parent = temp_dir();
    let mut directory = Directory::open(parent.path(), "n1").unwrap();
    directory.append(1, b"kept", 0).unwrap();

    fs::remove_file(directory.path().join("lock")).unwrap();

    assert_matches!(Directory::open(parent.path(), "n1"), Err(OpenError::InUse(_)));
    drop(directory);
    assert_eq!(records(&Directory::open(parent.path(), "n1").unwrap()), [(1, b"kept".to_vec())]);
}

#[test]
fn a_next_log_is_locked_while_it_is_written_and_deleted_by_a_restart() {
    let parent = temp_dir();
    let mut disk = Disk::new(Some(parent.path().into()));
    let mut node = Node::<Heap>::new(Config { durable: true, ..Config::default() }).unwrap();
    drop(node.recover("n1", ["n1"]).unwrap());
    disk.recover(&mut node, || Now::monotonic_ms(0)).unwrap();
    let folder = disk.folder().unwrap().to_owned();

    disk.switch_to(LogFile::Next, "n1").unwrap();
    fs::remove_file(folder.join("lock")).unwrap();
    assert_matches!(Directory::open(parent.path(), "n1"), Err(OpenError::InUse(_)));
    assert!(LogFile::Next.path(&folder).exists());

    drop(disk);
    Directory::open(parent.path(), "n1").unwrap();
    assert!(!LogFile::Next.path(&folder).exists());
}

#[test]
fn a_second_process_is_rejected_with_the_path() {
    // The test runs itself as the second process.
    if let Some(parent) = std::env::var_os("RUMORMILL_STORE_SECOND") {
        match Directory::open(Path::new(&parent), "n1") {
            Ok(_) => println!("opened"),
            Err(refusal) => println!("{refusal}"),
        }
        return;
    }

    let parent = temp_dir();
    let second = || {
        let name = "directory::a_second_process_is_rejected_with_the_path";
        let output = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", name, "--nocapture"])
            .env("RUMORMILL_STORE_SECOND", parent.path())
            .output()
            .unwrap();
        String::from_utf8(output.stdout).unwrap()
    };

    let directory = Directory::open(parent.path(), "n1").unwrap();
    let refusal = format!("another process uses the data directory {}/n1", parent.path().display());
    let output_text = second();
    assert!(output_text.contains(&refusal), "{output_text}");

    drop(directory);
    let output_text = second();
    assert!(output_text.contains("opened"), "{output_text}");
}

#[test]
fn durable_records_survive_a_kill() {
    let record = |number: u64| vec![number as u8; (number * 37 % 3_000) as usize];
    // The test runs itself as the process to kill.
    if let Some(parent) = std::env::var_os("RUMORMILL_STORE_KILLED") {
        let mut directory = Directory::open(Path::new(&parent), "n1").unwrap();
        loop {
            let number = directory.next_number();
            directory.append(number, &record(number), number.saturating_sub(20)).unwrap();
            println!("{number}");
        }
    }

    let parent = temp_dir();
    let mut durable = 0;
    for round in 0..10 {
        let mut process = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "directory::durable_records_survive_a_kill", "--nocapture"])
            .env("RUMORMILL_STORE_KILLED", parent.path())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();

        // The kill comes at another record in each round. The loop also reads what was printed until it took effect.
        let lines = BufReader::new(process.stdout.take().unwrap()).lines();
        for number in lines.filter_map(|line| line.unwrap().parse::<u64>().ok()) {
            durable = number;
            if number % 20 == round {
                process.kill().unwrap();
            }
        }
        process.wait().unwrap();

        let directory = Directory::open(parent.path(), "n1").unwrap();
        let last = directory.next_number() - 1;
        // One more record may have become durable before its number was printed.
        assert!(durable > 0 && (durable..=durable + 1).contains(&last), "{durable} was durable, {last} was recovered");

        let expected = (last.saturating_sub(20).max(1)..=last).map(|number| (number, record(number)));
        assert!(records(&directory).into_iter().eq(expected), "wrong records after {last}");
    }
}

#[test]
fn a_foreign_directory_or_version_is_rejected_unchanged() {
    let parent = temp_dir();
    drop(Directory::open(parent.path(), "n1").unwrap());
    fs::rename(parent.path().join("n1"), parent.path().join("n2")).unwrap();
    let file = parent.path().join("n2/records");
    let before = fs::read(&file).unwrap();

    let refusal = Directory::open(parent.path(), "n2").unwrap_err();
    assert_matches!(&refusal, OpenError::Foreign(_, node) if node == "n1", "{refusal}");
    assert!(fs::read(&file).unwrap() == before);

    // The format version is at offset 16.
    OpenOptions::new().write(true).open(&file).unwrap().write_all_at(&[1], 16).unwrap();
    let refusal = Directory::open(parent.path(), "n2").unwrap_err();
    assert_matches!(refusal, OpenError::Version(_, 1), "{refusal}");
}

#[test]
fn creation_is_retried_but_an_empty_log_is_corrupt() {
    let parent = temp_dir();
    let folder = parent.path().join("n1");
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("records.new"), b"the beginning of a file").unwrap();

    let mut directory = Directory::open(parent.path(), "n1").unwrap();
    directory.append(1, b"one", 0).unwrap();
    drop(directory);

    // `records` only ever names a complete file, so an empty one is corrupt.
    fs::write(folder.join("records"), b"").unwrap();
    let refusal = Directory::open(parent.path(), "n1").unwrap_err();
    assert_matches!(refusal, OpenError::Damaged(..), "{refusal}");
    assert_eq!(fs::metadata(folder.join("records")).unwrap().len(), 0);
}

/// Uses a small tmpfs. `full.rs` has the same test on a simulated disk.
///
/// A process that another test is starting holds copies of our file descriptors until its `exec`. This test therefore
/// frees space by truncating a file, and unmounts lazily.
#[test]
#[ignore = "needs permission to mount a file system; the gate runs it"]
fn a_full_file_system_rejects_records_until_space_is_freed() {
    let parent = temp_dir();
    let mount = Command::new("mount").args(["-t", "tmpfs", "-o", "size=4m", "tmpfs"]).arg(parent.path()).output();
    assert!(mount.as_ref().is_ok_and(|output| output.status.success()), "{mount:?}");

    // A failure must not leave the file system mounted.
    let result = std::panic::catch_unwind(|| {
        fs::write(parent.path().join("other"), vec![1; 2 << 20]).unwrap();
        let mut directory = Directory::open(parent.path(), "n1").unwrap();
        let bytes = vec![7; 50_000];

        let refusal = loop {
            match directory.append(directory.next_number(), &bytes, 0) {
                Ok(()) => assert!(directory.next_number() < 100, "the disk should have filled up"),
                Err(refusal) => break refusal,
            }
        };
        assert_matches!(refusal, AppendError::NoRoom, "{refusal}");
        let number = directory.next_number();
        assert!(number > 10, "the disk filled up after only {number} records");
        assert_matches!(directory.append(number, &bytes, 0), Err(AppendError::NoRoom));

        fs::write(parent.path().join("other"), []).unwrap();
        directory.append(number, &bytes, 0).unwrap();
        drop(directory);
        assert_eq!(records(&Directory::open(parent.path(), "n1").unwrap()).len() as u64, number);
    });

    assert!(Command::new("umount").arg("-l").arg(parent.path()).status().unwrap().success());
    result.unwrap();
}
