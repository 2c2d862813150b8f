//! What `rumormill-redis` may import.

use std::sync::LazyLock;

use crate::rules::{forbid_code, forbid_cycles_within};
use crate::source::{Source, read_crate};

static SOURCES: LazyLock<Vec<Source>> = LazyLock::new(|| read_crate("redis"));

#[test]
fn the_library_is_reached_only_through_its_list_for_the_front_end() {
    forbid_code(&*SOURCES, |code| code[0] == "rumormill_cluster" && !code[1..].starts_with(&[":", ":", "front_end"]));
}

#[test]
fn the_files_have_no_import_cycles() {
    let folders = SOURCES.iter().rev().filter(|source| !source.children.is_empty());
    forbid_cycles_within(&SOURCES, &Vec::from_iter(folders.map(|source| &*source.module)));
}

#[test]
fn reserved_keys_and_ttl_prefixes_are_left_to_the_library() {
    forbid_code(&*SOURCES, |code| matches!(code[0], "ReservedKey" | "Expiring"));
}
