//! The layers of `rumormill-quorum`, and what keeps its runs repeatable.

use std::sync::LazyLock;

use crate::rules::{forbid_code, forbid_later_modules};
use crate::source::{Source, read_crate};

static SOURCES: LazyLock<Vec<Source>> = LazyLock::new(|| read_crate("quorum"));

#[test]
fn a_module_uses_only_modules_declared_before_it() {
    forbid_later_modules(&SOURCES);
}

#[test]
fn nothing_reads_a_clock_a_file_or_random_numbers() {
    // The standard hash tables draw their keys from the system.
    let is_impure = |word: &str| {
        matches!(word, "fs" | "io" | "net" | "env" | "thread" | "tokio" | "SystemTime" | "elapsed")
            || matches!(word, "RandomState" | "HashMap" | "HashSet")
    };
    forbid_code(&*SOURCES, |code| is_impure(code[0]) || code.starts_with(&["Instant", ":", ":", "now"]));
}
