//! After its warm-up the whole runner process does not call its allocator, whatever options it has.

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
fn deadlines_deletions_and_check_ins_allocate_nothing_at_feature_level_1() {
    runs(&["--feature-level", "1"]);
}

#[test]
fn deadlines_deletions_and_check_ins_allocate_nothing_at_feature_level_2() {
    runs(&["--feature-level", "2"]);
}

#[test]
fn mixed_lines_allocate_nothing_if_one_peer_is_known_in_detail() {
    runs(&["--max-known-peers", "1"]);
}
