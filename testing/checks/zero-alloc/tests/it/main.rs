//! After its warm-up, the runner process does not allocate, with any of these options.

mod counter;

use std::process::Command;

fn runs(options: &[&str]) {
    let done = Command::new(env!("CARGO_BIN_EXE_rumormill-zero-alloc")).args(options).output().unwrap();
    assert!(
        done.status.success(),
        "{}{}",
        String::from_utf8_lossy(&done.stdout),
        String::from_utf8_lossy(&done.stderr)
    );
}

#[test]
fn mixed_lines_allocate_nothing() {
    runs(&[]);
}

#[test]
#[ignore = "slow; the gate runs it"]
fn ttls_and_deletions_allocate_nothing_in_the_keyspace() {
    runs(&["--feature-level", "2"]);
}

#[test]
#[ignore = "slow; the gate runs it"]
fn mixed_lines_allocate_nothing_with_relay() {
    runs(&["--strategy", "relay"]);
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_disk_allocates_only_for_segments_and_buffer_growth() {
    let directory = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("zero-alloc");
    let _ = std::fs::remove_dir_all(&directory);
    runs(&["--data-dir", directory.to_str().unwrap()]);
    std::fs::remove_dir_all(&directory).unwrap();
}

#[test]
#[ignore = "slow; the gate runs it"]
fn mixed_lines_allocate_nothing_with_one_known_peer() {
    runs(&["--max-known-peers", "1"]);
}
