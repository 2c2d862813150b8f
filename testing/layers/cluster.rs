//! The layers of `rumormill-cluster`. Its table is the order of the declarations in `lib.rs`.

use std::sync::LazyLock;

use crate::rules::{forbid_code, forbid_later_modules, forbid_sibling_cycles};
use crate::source::{Source, is_in, read_crate};

static SOURCES: LazyLock<Vec<Source>> = LazyLock::new(|| read_crate("cluster"));

#[test]
fn a_module_uses_only_modules_declared_before_it() {
    forbid_later_modules(&SOURCES);
}

#[test]
fn sibling_modules_have_no_import_cycle() {
    forbid_sibling_cycles(&SOURCES);
}

#[test]
fn only_the_keyspace_decodes_reserved_keys_and_ttl_prefixes() {
    let others = SOURCES.iter().filter(|source| !is_in(&source.module, "keyspace"));
    forbid_code(others, |code| matches!(code[0], "ReservedKey" | "Expiring"));
}
