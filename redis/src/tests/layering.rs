//! Checks that the crate reaches the library only through `front_end`, and has no import cycles.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The code of each source file by its path below `src`, without comments and tests.
fn sources() -> BTreeMap<PathBuf, String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut sources = BTreeMap::new();
    let mut folders = vec![root.clone()];
    while let Some(folder) = folders.pop() {
        for path in std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() && !path.ends_with("tests") {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = std::fs::read_to_string(&path).unwrap();
                let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap().lines();
                let code: Vec<_> = code.filter(|line| !line.trim_start().starts_with("//")).collect();
                sources.insert(path.strip_prefix(&root).unwrap().to_owned(), code.join("\n"));
            }
        }
    }
    assert!(sources.contains_key(Path::new("commands/strings.rs")), "{:?}", sources.keys());
    sources
}

/// The first path segment after each occurrence of `root`, including each segment of a `{...}` group.
fn imports<'c>(code: &'c str, root: &str) -> impl Iterator<Item = &'c str> {
    let paths = code.split(root).skip(1).flat_map(|rest| match rest.strip_prefix('{') {
        Some(group) => group.split(';').next().unwrap().split(',').collect(),
        None => vec![rest],
    });
    paths.filter_map(|path| path.trim_start().split(|char: char| !char.is_alphanumeric() && char != '_').next())
}

#[test]
fn the_library_is_reached_only_through_its_list_for_the_front_end() {
    for (path, code) in sources() {
        for rest in code.split("rumormill_cluster").skip(1) {
            let line = rest.lines().next().unwrap_or_default();
            assert!(line.starts_with("::front_end::"), "{} must not use `rumormill_cluster{line}`", path.display());
        }
    }
}

#[test]
fn the_files_have_no_import_cycles() {
    let sources = sources();
    let used_files = |path: &Path, code| -> BTreeSet<PathBuf> {
        let relative = imports(code, "super::").map(|name| path.with_file_name(name));
        let absolute = imports(code, "crate::").map(PathBuf::from);
        relative.chain(absolute).map(|file| file.with_extension("rs")).collect()
    };

    let mut remaining: BTreeMap<_, _> = sources.iter().map(|(path, code)| (path, used_files(path, code))).collect();
    // Remove files without remaining dependencies until only cycles are left.
    while let Some(leaf) = remaining.iter().find(|(_, used)| used.iter().all(|file| !remaining.contains_key(file))) {
        let leaf = *leaf.0;
        remaining.remove(leaf);
    }

    assert!(remaining.is_empty(), "these files are in a cycle or depend on one: {:?}", remaining.keys());
}

#[test]
fn reserved_keys_and_ttl_prefixes_are_left_to_the_library() {
    for (path, code) in sources() {
        assert!(!code.contains("ReservedKey") && !code.contains("Expiring"), "{}", path.display());
    }
}
