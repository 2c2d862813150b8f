//! Enforces the module layers of the lab by checking every `crate::` path against the table below, and forbids import
//! cycles in the lab and the fuzz targets.
//!
//! Unit tests are exempt.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Each module, with the modules listed above it that it may import. `main` and `lib` are exempt.
const ALLOWED_IMPORTS: &[(&str, &[&str])] = &[
    ("settings", &[]),
    ("trace", &["settings"]),
    ("history", &["settings"]),
    ("diagnostic", &["settings", "history", "trace"]),
    ("judgement", &["settings", "diagnostic"]),
    ("net", &["settings", "trace"]),
    ("fault", &["settings"]),
    ("explore", &[]),
    ("saved", &[]),
    ("samples", &["saved"]),
    ("recording", &["settings", "history", "trace", "fault"]),
    ("check", &["settings", "history", "trace", "judgement", "diagnostic"]),
    ("workload", &["settings", "history", "trace", "judgement", "diagnostic", "check"]),
    ("judge", &["settings", "history", "trace", "judgement", "diagnostic", "check", "workload"]),
    ("bench", &["settings", "history", "trace", "net", "fault", "recording", "workload"]),
    ("process", &["settings", "history", "trace", "bench", "samples"]),
    ("sim", &["settings", "history", "trace", "recording", "bench", "workload"]),
    ("shrink", &["settings", "judgement", "diagnostic", "fault", "recording"]),
    ("report", &["settings", "history", "trace", "judgement", "diagnostic"]),
    (
        "studies",
        &[
            "settings",
            "history",
            "trace",
            "judgement",
            "diagnostic",
            "net",
            "recording",
            "check",
            "judge",
            "bench",
            "sim",
            "report",
        ],
    ),
    (
        "cli",
        &[
            "saved",
            "settings",
            "history",
            "trace",
            "judgement",
            "diagnostic",
            "fault",
            "explore",
            "recording",
            "check",
            "judge",
            "bench",
            "process",
            "sim",
            "shrink",
            "report",
            "studies",
            "samples",
        ],
    ),
];

#[test]
fn modules_import_only_what_the_table_allows() {
    let mut wrong = Vec::new();
    for (path, modules) in sources("src") {
        let module = &modules[0];
        let (_, allowed) = ALLOWED_IMPORTS.iter().find(|row| row.0 == *module).expect("the module needs a row");
        for imported in top_level_imports(&path) {
            if imported != *module && !allowed.contains(&&*imported) {
                wrong.push(format!("{}: `{module}` may not import `{imported}`", path.display()));
            }
        }
    }
    assert!(wrong.is_empty(), "\n{}\nThe table above lists the allowed imports", wrong.join("\n"));
}

#[test]
fn table_is_complete_and_acyclic() {
    let modules: BTreeSet<String> = sources("src").into_iter().map(|(_, modules)| modules[0].clone()).collect();
    assert_eq!(modules, ALLOWED_IMPORTS.iter().map(|row| row.0.to_owned()).collect());
    for (at, (module, allowed)) in ALLOWED_IMPORTS.iter().enumerate() {
        for imported in *allowed {
            assert!(
                ALLOWED_IMPORTS[..at].iter().any(|above| above.0 == *imported),
                "`{module}` and `{imported}` could import each other"
            );
        }
    }
}

#[test]
fn sibling_modules_have_no_import_cycle() {
    let mut cycles = Vec::new();
    for root in ["src", "../fuzz/src"] {
        let mut imports = sibling_imports(root);
        assert!(!imports.is_empty(), "no imports were found in {root}");

        // Only cycles remain after repeatedly removing the modules that import nothing or that nothing imports.
        loop {
            let before = imports.clone();
            imports.retain(|from, to| {
                to.retain(|to| before.contains_key(to));
                !to.is_empty() && before.values().any(|to| to.contains(from))
            });
            if imports == before {
                break;
            }
        }

        cycles.extend(imports.iter().map(|(from, to)| format!("{root}: {from} imports {to:?}")));
    }

    assert!(cycles.is_empty(), "import cycles:\n{}", cycles.join("\n"));
}

/// Maps each module to the siblings that it or one of its submodules imports.
fn sibling_imports(root: &str) -> BTreeMap<String, BTreeSet<String>> {
    let mut imports: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (path, from) in sources(root) {
        for to in imported_by(&path, &from) {
            if let Some(depth) = from.iter().zip(&to).position(|(from, to)| from != to) {
                imports.entry(from[..=depth].join("::")).or_default().insert(to[..=depth].join("::"));
            }
        }
    }
    imports
}

/// The absolute paths that the file of `module` names through `crate::` or `super::`. Groups are expanded one level.
fn imported_by(path: &Path, module: &[String]) -> Vec<Vec<String>> {
    let code = code_of(path);
    let starts = code.match_indices("crate::").chain(code.match_indices("super::"));

    let mut paths = Vec::new();
    for (start, _) in starts.filter(|(start, _)| !code[..*start].ends_with("::")) {
        let mut absolute = module.to_vec();
        let mut rest = &code[start..];
        loop {
            let word = first_word(rest);
            match &*word {
                "crate" => absolute.clear(),
                "super" => drop(absolute.pop()),
                "" => break,
                _ => absolute.push(word.clone()),
            }
            let Some(next) = rest[word.len()..].strip_prefix("::") else { break };
            rest = next;
        }

        // A group in braces imports one path for each of its items.
        match rest.strip_prefix('{').and_then(|rest| rest.split_once('}')) {
            Some((group, _)) => {
                paths.extend(group.split(',').map(|item| [&absolute[..], &[first_word(item)]].concat()));
            }
            None => paths.push(absolute),
        }
    }
    paths
}

/// The source files below `root`, except tests, each with its module path.
fn sources(root: &str) -> Vec<(PathBuf, Vec<String>)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(root);
    let mut folders = vec![root.clone()];
    let mut found = Vec::new();

    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("the sources are readable") {
            let path = entry.expect("the sources are readable").path();
            let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
            if path.is_dir() {
                folders.extend((name != "tests").then_some(path));
            } else if !(name.ends_with("tests") || ["testing", "model", "lib", "main"].contains(&&*name)) {
                let relative = path.strip_prefix(&root).expect("the path is below the root").with_extension("");
                let module = relative.iter().map(|part| part.to_string_lossy().into_owned());
                found.push((path, module.filter(|part| part != "mod").collect()));
            }
        }
    }
    found
}

/// The text of a file without its comments and unit tests.
fn code_of(path: &Path) -> String {
    let text = fs::read_to_string(path).expect("the sources are readable");
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
    lines.collect::<Vec<_>>().join("\n")
}

/// The top-level modules that a file names after `crate::`.
fn top_level_imports(path: &Path) -> BTreeSet<String> {
    let code = code_of(path);
    assert!(!code.contains("crate::{"), "{}: write a separate `use` for each module", path.display());
    let names = code.split("crate::").skip(1).map(first_word);
    let modules: Vec<&str> = ALLOWED_IMPORTS.iter().map(|row| row.0).collect();
    names.filter(|name| modules.contains(&&**name)).collect()
}

fn first_word(text: &str) -> String {
    text.trim_start().chars().take_while(|char| char.is_alphanumeric() || *char == '_').collect()
}
