//! Checks that the modules of the crate have no import cycles, and that only `keyspace` decodes the stored format.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The code of each source file by its path below `src`, without comments and unit tests.
fn sources() -> BTreeMap<PathBuf, String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut sources = BTreeMap::new();
    let mut folders = vec![root.clone()];
    while let Some(folder) = folders.pop() {
        for path in std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = std::fs::read_to_string(&path).unwrap();
                let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap().lines();
                let code: Vec<_> = code.filter(|line| !line.trim_start().starts_with("//")).collect();
                sources.insert(path.strip_prefix(&root).unwrap().to_owned(), code.join("\n"));
            }
        }
    }
    sources
}

/// The first path segment after each occurrence of `root`, including each segment of a `{...}` group.
fn imports<'c>(code: &'c str, root: &str) -> BTreeSet<&'c str> {
    let first_word =
        |text: &'c str| text.trim_start().split(|char: char| !char.is_alphanumeric() && char != '_').next();
    let paths = code.split(root).skip(1).flat_map(|rest| match rest.strip_prefix('{') {
        Some(group) => group.split(';').next().unwrap().split(',').collect(),
        None => vec![rest],
    });
    paths.filter_map(first_word).filter(|word| !word.is_empty()).collect()
}

fn top_module(path: &Path) -> &str {
    path.iter().next().unwrap().to_str().unwrap().trim_end_matches(".rs")
}

#[test]
fn a_module_uses_only_modules_declared_before_it() {
    let sources = sources();
    let declarations = sources[Path::new("lib.rs")].lines().map(|line| line.trim_start_matches("pub "));
    let layers: Vec<_> = declarations.filter_map(|line| line.strip_prefix("mod ")?.strip_suffix(';')).collect();
    assert!(layers.len() > 10, "{layers:?}");

    let layer = |module: &str| layers.iter().position(|layer| *layer == module);
    for (path, code) in sources.iter().filter(|(path, _)| top_module(path) != "lib") {
        let own = layer(top_module(path)).unwrap();
        for import in imports(code, "crate::") {
            assert!(layer(import).is_some_and(|used| used <= own), "{} must not use `crate::{import}`", path.display());
        }
    }
}

#[test]
fn files_of_a_module_have_no_import_cycles() {
    let sources = sources();
    let siblings = |path: &Path, code| -> BTreeSet<PathBuf> {
        let top = top_module(path);
        let relative = imports(code, "super::").into_iter();
        let absolute = imports(code, &format!("crate::{top}::")).into_iter().map(|name| Path::new(top).join(name));
        relative.map(|name| path.with_file_name(name)).chain(absolute).map(|file| file.with_extension("rs")).collect()
    };

    let mut remaining: BTreeMap<_, _> = sources.iter().map(|(path, code)| (path, siblings(path, code))).collect();
    // Remove files without remaining dependencies until only cycles are left.
    while let Some(leaf) = remaining.iter().find(|(_, used)| used.iter().all(|file| !remaining.contains_key(file))) {
        let leaf = *leaf.0;
        remaining.remove(leaf);
    }

    assert!(remaining.is_empty(), "these files are in a cycle or depend on one: {:?}", remaining.keys());
}

#[test]
fn only_the_keyspace_decodes_reserved_keys_and_ttl_prefixes() {
    for (path, code) in sources().iter().filter(|(path, _)| top_module(path) != "keyspace") {
        assert!(!code.contains("ReservedKey") && !code.contains("Expiring"), "{}", path.display());
    }
}
