//! Enforces the module layers: checks every cross-module path in the sources against `MAY_IMPORT`, and every use of
//! the keyspace against `KEYSPACE_ITEMS` and `KEYSPACE_METHODS`.
//!
//! Unit tests inside the sources are exempt.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;
use std::sync::LazyLock;

/// Each layer, and the layers that it may import. A layer is a module, together with its `PROTOCOL_PARTS`.
const MAY_IMPORT: &[(&str, &[&str])] = &[
    ("time", &[]),
    ("storage", &[]),
    ("stats", &[]),
    ("rare", &[]),
    ("id", &["storage"]),
    ("causality", &["time", "storage", "id"]),
    ("header", &["id", "causality"]),
    ("output", &["time", "storage", "id", "causality"]),
    ("replicated", &["time", "storage", "id", "causality"]),
    ("typed", &["storage", "id", "causality", "replicated"]),
    ("journal", &["time", "storage", "id", "causality", "output", "replicated"]),
    ("gossip", &["time", "storage", "id", "causality", "header", "output", "replicated", "rare"]),
    ("wire", &["time", "storage", "id", "causality", "header", "output"]),
    ("config", &["storage", "gossip", "wire"]),
    (
        "engine",
        &[
            "time",
            "storage",
            "id",
            "causality",
            "header",
            "output",
            "config",
            "stats",
            "rare",
            "replicated",
            "wire",
            "journal",
            "gossip",
            "typed",
        ],
    ),
    ("client", &["time", "storage", "id", "causality", "output", "config", "stats", "replicated", "wire", "engine"]),
    ("data_type", &["time", "storage", "id", "causality", "output", "config", "stats", "replicated", "wire", "client"]),
    (
        "node",
        &[
            "time",
            "storage",
            "id",
            "causality",
            "output",
            "config",
            "stats",
            "replicated",
            "wire",
            "journal",
            "gossip",
            "engine",
            "client",
            "typed",
        ],
    ),
];

/// The folders of the two deletion protocols.
const PROTOCOLS: [&str; 2] = ["keyspace", "plain"];

/// Each part of a protocol's folder, and the layer that it belongs to.
const PROTOCOL_PARTS: &[(&str, &str)] = &[
    ("keyspace/typed_entry", "replicated"),
    ("keyspace/name_set", "replicated"),
    ("keyspace/map", "replicated"),
    ("keyspace/typed", "typed"),
    ("keyspace/journal", "journal"),
    ("keyspace/engine", "engine"),
    ("keyspace/node", "node"),
    ("plain/map", "replicated"),
    ("plain/rounds", "gossip"),
    ("plain/engine", "engine"),
];

/// The files that only declare and re-export modules, and belong to no layer.
const ROOTS: [&str; 3] = ["lib.rs", "keyspace/mod.rs", "plain/mod.rs"];

/// The types, functions and constants of the keyspace that code outside its folder may name. An entry for a type or
/// trait covers its methods. A reader of the gossip node has to step over each entry, so avoid adding any.
const KEYSPACE_ITEMS: &[&str] = &[
    "AllOwners",
    "BASE64_PREFIX",
    "ChunkSize",
    "DATABASES",
    "Disposition",
    "HEADER_BYTES",
    "HEAD_PREFIX",
    "Holes",
    "KeyspaceState",
    "Lifetimes",
    "Overlay",
    "Record",
    "STAMP_DIGITS",
    "SkipNotes",
    "Stage",
    "Untyped",
    "WRITER_DIGITS",
    "Walk",
    "database_in",
    "opening",
    "put_digits",
    "replay",
    "supports_keyspace",
    "text_bytes",
    "text_len",
    "transaction",
];

/// The methods that the keyspace adds to other types, and that code outside its folder may call.
const KEYSPACE_METHODS: &[(&str, &[&str])] = &[
    (
        "Engine",
        &[
            "add_to_keyspace_window",
            "advance_keyspace_clock",
            "compare_keyspace_with_peer",
            "convert_log_to_keyspace",
            "count_keyspace_write",
            "distrust_keyspace_confirmation",
            "end_keyspace_chunk",
            "end_keyspace_input",
            "end_keyspace_message",
            "end_keyspace_skips",
            "end_keyspace_transaction",
            "end_keyspace_windows",
            "evict_from_keyspace",
            "is_keyspace_synced_with",
            "keep_keyspace_range_together",
            "keyspace_clock_records",
            "keyspace_created_us",
            "keyspace_header",
            "keyspace_window_total",
            "merge_keyspace_skip",
            "merge_with_keyspace",
            "must_hand_over_keyspace_deletions",
            "next_keyspace_probe",
            "next_keyspace_timer",
            "recover_keyspace_clock",
            "restore_keyspace_deadline",
            "restrict_plan_for_keyspace",
            "resume_keyspace",
            "run_keyspace_timers",
            "run_keyspace_upkeep",
            "screen_for_keyspace",
            "stop_adopting_keyspace_parts",
            "stop_keyspace_timers",
            "trust_keyspace_skips",
            "try_adopt_keyspace_parts",
            "untyped_keyspace_value",
            "violates_keyspace_order",
            "write_keyspace_key",
            "write_keyspace_probe",
        ],
    ),
    ("EntryId", &["encoded_len", "of_part", "typed_key"]),
    (
        "EntryWriter",
        &["begin_keyspace_chunk", "reserve_keyspace_transaction", "write_keyspace_skip", "write_with_keyspace_notes"],
    ),
    (
        "LwwMap",
        &[
            "clear_keyspace_text_cache",
            "close_keyspace_holes",
            "count_keyspace_part",
            "enable_keyspace",
            "first_keyspace_entry",
            "follow_commit_in_keyspace",
            "hidden",
            "invalidate_keyspace_cursors",
            "is_gone_in_keyspace",
            "is_hidden_in_keyspace",
            "key_text_form",
            "keyspace_deadline_of",
            "keyspace_hidden_slots",
            "keyspace_hole_bytes",
            "keyspace_holes",
            "keyspace_holes_mut",
            "keyspace_holes_within",
            "keyspace_now_us",
            "keyspace_packed_mut",
            "keyspace_part_position",
            "keyspace_position",
            "keyspace_reader",
            "keyspace_record_at",
            "keyspace_record_of",
            "keyspace_text_form",
            "move_packed",
            "next_keyspace_position",
            "packed_slot",
            "put_keyspace_part",
            "record",
            "remove_packed",
            "reserve_keyspace_texts",
            "restart_keyspace_lifetime",
            "set_keyspace_deadline",
            "set_keyspace_stage",
            "settle_keyspace_after_removal",
            "settle_keyspace_after_write",
            "stored_in_keyspace",
            "uses_keyspace",
            "walk_keyspace",
        ],
    ),
    ("Reading", &["keyspace_note", "record_keyspace_note"]),
];

#[test]
fn modules_import_only_what_the_table_allows() {
    let mut wrong = Vec::new();
    for source in layered_sources() {
        let layer = source.layer();
        let (_, allowed) = row(layer).unwrap_or_else(|| panic!("`{layer}` has no row in the table"));
        for (name, line) in source.paths_out() {
            let imported = layer_of(&name);
            let is_own_folder = name == source.folder();
            if !is_own_folder && imported != layer && !allowed.contains(&imported) {
                let how = if row(imported).is_some() { "must not import" } else { "imports from a root module" };
                wrong.push(format!("{}:{line}: `{layer}` {how} `{name}`", source.path));
            }
        }
    }

    assert!(wrong.is_empty(), "\n{}\n`MAY_IMPORT` in this test lists the allowed imports", wrong.join("\n"));
}

#[test]
fn the_table_covers_every_module_and_has_no_cycles() {
    let layers: BTreeSet<&str> = layered_sources().map(Source::layer).collect();
    let rows: BTreeSet<&str> = MAY_IMPORT.iter().map(|row| row.0).collect();
    assert_eq!(layers, rows);

    for (at, (module, allowed)) in MAY_IMPORT.iter().enumerate() {
        let above: Vec<&str> = MAY_IMPORT[..at].iter().map(|row| row.0).collect();
        for known in *allowed {
            assert!(above.contains(known), "`{module}` should be listed after `{known}`, which it imports");
        }
    }
}

#[test]
fn other_code_names_exactly_the_listed_items_of_the_keyspace() {
    let declared: BTreeSet<&str> = keyspace_sources().flat_map(Source::declared_items).collect();

    let mut used = BTreeMap::new();
    for source in sources_outside_keyspace() {
        for token in source.names_after("keyspace").filter(|token| declared.contains(&*token.text)) {
            used.insert(token.text.clone(), format!("{}:{}", source.path, token.line));
        }
    }

    let listed = KEYSPACE_ITEMS.iter().map(|item| (*item).to_owned()).collect();
    assert_uses_are_listed(&used, &listed, "KEYSPACE_ITEMS");
}

#[test]
fn other_code_calls_exactly_the_listed_methods_of_the_keyspace() {
    let own_types: BTreeSet<&str> = keyspace_sources().flat_map(Source::declared_items).collect();
    let added = keyspace_sources().flat_map(Source::open_methods).filter(|(owner, _)| !own_types.contains(owner));

    // Calls are recognized by name. If another type has a method of the same name, rename one or narrow its visibility.
    let mut calls = BTreeMap::new();
    for source in sources_outside_keyspace() {
        calls.extend(source.calls().map(|token| (&*token.text, format!("{}:{}", source.path, token.line))));
    }
    let used = added.filter_map(|(owner, name)| Some((format!("{owner}::{name}"), calls.get(name)?.clone()))).collect();

    let listed =
        KEYSPACE_METHODS.iter().flat_map(|(owner, names)| names.iter().map(move |name| format!("{owner}::{name}")));
    assert_uses_are_listed(&used, &listed.collect(), "KEYSPACE_METHODS");
}

/// Fails for a use that is not listed, and for an entry that is not used. `used` has one place for each name.
fn assert_uses_are_listed(used: &BTreeMap<String, String>, listed: &BTreeSet<String>, list: &str) {
    let unlisted = used.iter().filter(|(name, _)| !listed.contains(*name));
    let unused = listed.iter().filter(|name| !used.contains_key(*name));

    let mut wrong: Vec<String> =
        unlisted.map(|(name, place)| format!("{place}: `{name}` is not in `{list}`")).collect();
    wrong.extend(unused.map(|name| format!("`{name}` is no longer used; remove it from `{list}`")));
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

/// The map's files and fields are open to the crate only because both protocols add methods to the map.
#[test]
fn only_its_own_layer_reaches_into_the_map() {
    let map = sources().iter().find(|source| source.path == "replicated/map.rs").expect("replicated/map.rs exists");
    let fields = map.fields_of("LwwMap");
    assert!(fields.contains("slots"), "found only {fields:?}");

    let mut wrong = Vec::new();
    for source in layered_sources().filter(|source| source.layer() != "replicated") {
        let imports = source.names_after("replicated").filter(|token| token.text == "map");
        wrong.extend(imports.map(|token| format!("{}:{}: imports from `replicated::map`", source.path, token.line)));

        let accesses = source.tokens.windows(4).filter(|window| {
            let [owner, dot, field, next] = [0, 1, 2, 3].map(|at| &*window[at].text);
            owner == "map" && dot == "." && fields.contains(field) && next != "("
        });
        wrong.extend(
            accesses.map(|window| format!("{}:{}: uses `map.{}`", source.path, window[2].line, window[2].text)),
        );
    }

    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

#[test]
fn lower_layers_name_no_data_type_and_the_node_no_workload() {
    let types = data_types();
    let mut wrong = Vec::new();
    for source in sources() {
        let forbidden = |word: &str| match source.layer() {
            "gossip" | "causality" | "wire" => types.contains(word),
            "node" => word == "Workload",
            _ => false,
        };
        let found = source.tokens.iter().filter(|token| forbidden(&token.text));
        wrong.extend(found.map(|token| format!("{}:{}: names `{}`", source.path, token.line, token.text)));
    }

    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

/// Names that only the client protocol needs: lines, requests and replies.
const CLIENT_NAMES: &[&str] =
    &["Message", "Key", "Json", "Request", "Answer", "Problem", "ClientProtocol", "client", "in_reply_to"];

#[test]
fn the_engine_does_not_mention_lines_requests_or_replies() {
    let mut wrong = Vec::new();
    for source in sources().iter().filter(|source| source.layer() == "engine") {
        let found = source.tokens.iter().filter(|token| CLIENT_NAMES.contains(&&*token.text));
        wrong.extend(found.map(|token| format!("{}:{}: names `{}`", source.path, token.line, token.text)));
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

#[test]
fn only_wire_defines_peer_message_encodings_and_sizes() {
    let mut wrong = Vec::new();
    for source in sources() {
        let layer = source.layer();
        if !matches!(layer, "node" | "engine" | "gossip" | "config") {
            continue;
        }

        // Code that measures part of a message depends on its encoding.
        let measures = source.tokens.iter().filter(|token| matches!(&*token.text, "length" | "Count"));
        wrong.extend(measures.map(|token| format!("{}:{}: measures by `{}`", source.path, token.line, token.text)));
        let texts = source.tokens.iter().filter(|token| token.is_text_of_json());
        wrong.extend(texts.map(|token| format!("{}:{}: has {}", source.path, token.line, token.text)));

        // The size functions in `config` take all their numbers from `wire`.
        let functions =
            source.tokens.windows(2).enumerate().filter(|(_, window)| {
                layer == "config" && window[0].text == "fn" && window[1].text.ends_with("_bytes")
            });
        for (at, _) in functions {
            let body = source.tokens[at..]
                .iter()
                .take_while(|token| token.text != "fn" || token.line == source.tokens[at].line);
            let numbers = body.filter(|token| token.text.parse::<usize>().is_ok_and(|number| number > 0));
            wrong.extend(numbers.map(|token| format!("{}:{}: adds {}", source.path, token.line, token.text)));
        }
    }

    assert!(wrong.is_empty(), "\n{}\nSizes of messages are in wire/gossip/size.rs", wrong.join("\n"));
}

#[test]
fn gossip_exposes_no_internals() {
    let sources = sources();
    let front = sources.iter().find(|source| source.path == "gossip/mod.rs").expect("gossip/mod.rs exists");
    let at = |words: &[&str]| {
        let place = front
            .tokens
            .windows(words.len())
            .position(|window| window.iter().map(|token| &*token.text).eq(words.iter().copied()));
        place.map(|at| &front.tokens[at..])
    };

    assert!(
        at(&["pub", "mod"]).is_none() && at(&["pub", ")", "mod"]).is_none(),
        "gossip's submodules should be private"
    );

    let body = at(&["struct", "Gossip"]).expect("`Gossip` exists").iter().take_while(|token| token.text != "}");
    let open: Vec<usize> = body.filter(|token| token.text == "pub").map(|token| token.line).collect();
    assert!(open.is_empty(), "gossip/mod.rs:{open:?}: the fields of `Gossip` should be private");
}

/// Groups of modules whose files must have no import cycles. A folder counts as one file, and the root file of each
/// module is exempt. In `wire`, the folder `fast` has parts both below and above the scanner.
const ACYCLIC: &[&[&str]] = &[
    &["causality"],
    &["engine", "keyspace/engine", "plain/engine"],
    &["gossip"],
    &["journal"],
    &["client"],
    &["storage"],
    &["replicated/map", "keyspace/map"],
    &["keyspace/map/heap"],
    &["keyspace/typed"],
];

#[test]
fn files_of_a_module_have_no_import_cycles() {
    for group in ACYCLIC {
        let mut known = imports_within(group);
        assert!(known.values().any(|others| !others.is_empty()), "found no import within {group:?}");

        // Remove files without remaining dependencies until only cycles are left.
        while let Some(free) = known.iter().find(|(_, others)| others.is_empty()).map(|(part, _)| *part) {
            known.remove(&free);
            for others in known.values_mut() {
                others.remove(&free);
            }
        }

        assert!(known.is_empty(), "{group:?} should have no import cycle: {known:?}");
    }
}

/// A module, and the name of a file or folder directly below it.
type Part = (&'static str, &'static str);

/// Each part of a group's modules, with the other parts that it imports.
fn imports_within(group: &[&'static str]) -> BTreeMap<Part, BTreeSet<Part>> {
    let mut files: Vec<(Part, &Source)> = Vec::new();
    let mut exported: BTreeMap<String, Part> = BTreeMap::new();
    for &module in group {
        let members = || sources().iter().filter(move |source| source.is_in(module) && !source.is_unit_test());
        files.extend(members().filter_map(|source| Some(((module, source.part(module)?), source))));

        let parts = members().filter_map(|source| source.part(module)).collect();
        let root = members().find(|source| source.part(module).is_none()).expect("the module has a root file");
        exported.extend(root.exported(&parts).into_iter().map(|(name, part)| (name, (module, part))));
    }

    let mut imports: BTreeMap<Part, BTreeSet<Part>> = BTreeMap::new();
    for (part, source) in &files {
        let others = imports.entry(*part).or_default();
        for &module in group {
            for (name, _) in source.paths_in(module) {
                let named = files.iter().map(|file| file.0).find(|other| *other == (module, &*name));
                let other = named.or_else(|| exported.get(&name).copied());
                others.extend(other.filter(|other| other != part));
            }
        }
    }
    imports
}

#[test]
fn paths_are_found_in_any_syntax() {
    let source = Source::new(
        "gossip/sample.rs",
        r##"
        //! crate::comment
        use crate::wire;
        use crate::{
            id::{NodeIndex, mix}, node as other, /* crate::hidden */ client::{self, reply::{Problem}},
        };
        use super::{Peers, super::config};
        fn f<'a>(_: super::super::stats::Stats, _: &'a str) -> char {
            let _ = ("crate::quoted \" {", r#"crate::raw " {"#, b'{', '\'', '{', super::peers::x());
            crate::output::f(); pub(crate) fn g() {}
        }
        mod inner {
            use super::Local;
            use super::super::super::replicated;
        }
        #[cfg(test)]
        mod tests {
            use crate::tests_may;
        }
        use crate::causality::Dot;
        "##,
    );

    let names: Vec<String> = source.paths_out().into_iter().map(|path| path.0).collect();
    let expected = ["wire", "id", "node", "client", "config", "stats", "output", "replicated", "causality"];
    assert_eq!(names, expected);
    assert_eq!(source.paths_out()[1].1, 5);
}

#[test]
fn paths_into_a_protocol_name_its_part() {
    let source = Source::new(
        "keyspace/map/sample.rs",
        "
        use super::{Stage, super::engine::Context};
        use crate::{id, plain::{map::Purge, rounds}};
        use crate::keyspace::typed::View;
        ",
    );

    let names: Vec<String> = source.paths_out().into_iter().map(|path| path.0).collect();
    assert_eq!(names, ["id", "plain/map", "plain/rounds", "keyspace/typed", "keyspace/engine"]);
}

/// The layer of a module below the crate root, or of a part of a protocol.
fn layer_of(module: &str) -> &str {
    PROTOCOL_PARTS.iter().find(|(part, _)| *part == module).map_or(module, |(_, layer)| layer)
}

fn row(module: &str) -> Option<&'static (&'static str, &'static [&'static str])> {
    MAY_IMPORT.iter().find(|row| row.0 == module)
}

/// The data types that the product is made of: the lines `name: Type<S> = place` of `product!`.
fn data_types() -> BTreeSet<String> {
    let sources = sources();
    let store = sources.iter().find(|source| source.path == "replicated/store.rs").expect("replicated/store.rs exists");
    let lines = store.tokens.windows(8).filter(|window| {
        let text = |at: usize| &*window[at].text;
        let is_line = [(1, ":"), (3, "<"), (4, "S"), (5, ">"), (6, "=")].iter().all(|(at, word)| text(*at) == *word);
        is_line && text(7).parse::<usize>().is_ok()
    });
    let types: BTreeSet<String> = lines.map(|window| window[2].text.clone()).collect();
    assert!(types.len() >= 3, "found only {types:?}");
    types
}

fn sources() -> &'static [Source] {
    static SOURCES: LazyLock<Vec<Source>> = LazyLock::new(read_sources);
    &SOURCES
}

fn layered_sources() -> impl Iterator<Item = &'static Source> {
    sources().iter().filter(|source| !ROOTS.contains(&&*source.path))
}

fn keyspace_sources() -> impl Iterator<Item = &'static Source> {
    layered_sources().filter(|source| source.is_in("keyspace") && !source.is_unit_test())
}

fn sources_outside_keyspace() -> impl Iterator<Item = &'static Source> {
    layered_sources().filter(|source| !source.is_in("keyspace") && !source.is_unit_test())
}

fn read_sources() -> Vec<Source> {
    let root = crate::support::repository().join("core/src");
    let mut sources = Vec::new();
    let mut folders = vec![root.clone()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).expect("the source directory is readable") {
            let path = entry.expect("the directory entry is readable").path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = fs::read_to_string(&path).expect("the source file is readable UTF-8");
                let name =
                    path.strip_prefix(&root).expect("the path is under root").to_string_lossy().replace('\\', "/");
                sources.push(Source::new(&name, &text));
            }
        }
    }

    assert!(!sources.is_empty());
    sources
}

struct Token {
    text: String,
    line: usize,
}

impl Token {
    /// Whether this is a string literal that contains a JSON key and the colon after it.
    fn is_text_of_json(&self) -> bool {
        match self.text.as_bytes() {
            [b'"', ..] => self.text.contains("\\\": "),
            [b'r', b'"' | b'#', ..] => self.text.contains("\": "),
            _ => false,
        }
    }
}

/// A source file without comments and unit tests.
struct Source {
    path: String,
    tokens: Vec<Token>,
}

impl Source {
    fn new(path: &str, text: &str) -> Self {
        Self { path: path.to_owned(), tokens: without_tests(tokens(text)) }
    }

    /// The module directly below the root that the file belongs to.
    fn folder(&self) -> &str {
        self.path.split(['/', '.']).next().expect("a split yields at least one part")
    }

    fn layer(&self) -> &str {
        let part = PROTOCOL_PARTS.iter().find(|(part, _)| self.is_in(part));
        part.map_or(self.folder(), |(_, layer)| layer)
    }

    /// Whether this is the root file of a module, or a file below it.
    fn is_in(&self, module: &str) -> bool {
        self.path.strip_prefix(module).is_some_and(|rest| rest == ".rs" || rest.starts_with('/'))
    }

    fn is_unit_test(&self) -> bool {
        self.path.ends_with("/tests.rs") || self.path.contains("/tests/")
    }

    /// The nesting depth of the file's module.
    fn depth(&self) -> usize {
        let parts = self.path.trim_end_matches(".rs").split('/');
        parts.filter(|part| *part != "mod").count()
    }

    /// The file or folder directly below a module that contains this file, or `None` for the module's root file.
    fn part(&self, module: &str) -> Option<&str> {
        self.path.strip_prefix(module)?.strip_prefix('/')?.split(['/', '.']).next().filter(|part| *part != "mod")
    }

    /// The names that a module's root file imports from its parts, each with its part.
    fn exported<'s>(&self, parts: &BTreeSet<&'s str>) -> BTreeMap<String, &'s str> {
        let mut exported = BTreeMap::new();
        for at in 1..self.tokens.len() {
            let Some(part) =
                parts.get(self.text(at)).filter(|_| self.text(at - 1) == "use" && self.text(at + 1) == "::")
            else {
                continue;
            };
            let names = self.tokens[at + 2..].iter().take_while(|token| token.text != ";");
            exported.extend(names.map(|token| (token.text.clone(), *part)));
        }
        exported
    }

    /// The first segments of all paths that start at `module`.
    fn paths_in(&self, module: &str) -> Vec<(String, usize)> {
        let depth = module.split('/').count();
        let mut found = if self.is_in(module) { self.paths(depth) } else { Vec::new() };
        for at in 0..self.tokens.len() {
            if self.text(at) == "crate" && (1..=depth).map(|n| self.text(at + 2 * n)).eq(module.split('/')) {
                self.heads(at + 2 * depth, 0, &mut found);
            }
        }
        found
    }

    /// The first segments of all paths that start at the crate root, through `crate` or repeated `super`. A path into a
    /// protocol has two segments, such as `keyspace/map`.
    fn paths_out(&self) -> Vec<(String, usize)> {
        let mut found = self.paths(0);
        let folder = self.folder();
        if PROTOCOLS.contains(&folder) {
            found.extend(self.paths(1).into_iter().map(|(part, line)| (format!("{folder}/{part}"), line)));
        }
        found
    }

    /// The first segments of all paths that start `below` levels under the crate root, through repeated `super`, or for
    /// 0 also through `crate`.
    fn paths(&self, below: usize) -> Vec<(String, usize)> {
        let mut found = Vec::new();
        let mut braces = 0;
        let mut inner: Vec<usize> = Vec::new();
        for (at, token) in self.tokens.iter().enumerate() {
            match &*token.text {
                "{" => {
                    braces += 1;
                    if at >= 2 && self.text(at - 2) == "mod" {
                        inner.push(braces);
                    }
                }
                "}" => {
                    inner.pop_if(|depth| *depth == braces);
                    braces -= 1;
                }
                "crate" if below == 0 => self.heads(at, 0, &mut found),
                "super" if at == 0 || self.text(at - 1) != "::" => {
                    if let Some(climb) = (self.depth() + inner.len()).checked_sub(1 + below) {
                        self.heads(at, climb, &mut found);
                    }
                }
                _ => {}
            }
        }
        found
    }

    /// Adds the names that follow `crate` or `super` at `at`, if the path climbs exactly `climb` modules further.
    fn heads(&self, at: usize, climb: usize, found: &mut Vec<(String, usize)>) {
        if self.text(at + 1) != "::" {
            return;
        }
        let next = at + 2;
        match self.text(next) {
            "super" if climb > 0 => self.heads(next, climb - 1, found),
            "{" => {
                let mut depth = 0;
                for at in next.. {
                    match self.text(at) {
                        "{" => depth += 1,
                        "}" if depth == 1 => break,
                        "}" => depth -= 1,
                        _ => {}
                    }
                    if depth == 1 && matches!(self.text(at), "{" | ",") {
                        self.head(at + 1, climb, found);
                    }
                }
            }
            _ => self.head(next, climb, found),
        }
    }

    fn head(&self, at: usize, climb: usize, found: &mut Vec<(String, usize)>) {
        match self.text(at) {
            "super" if climb > 0 => self.heads(at, climb - 1, found),
            "}" => {}
            name if climb == 0 && PROTOCOLS.contains(&name) && self.text(at + 1) == "::" => {
                let mut parts = Vec::new();
                self.heads(at, 0, &mut parts);
                found.extend(parts.into_iter().map(|(part, line)| (format!("{name}/{part}"), line)));
            }
            name if climb == 0 => found.push((name.to_owned(), self.tokens[at].line)),
            _ => {}
        }
    }

    /// All later segments of the paths that pass through `module`, including those in braces.
    fn names_after(&self, module: &str) -> impl Iterator<Item = &Token> {
        let starts = (0..self.tokens.len()).filter(move |at| self.text(*at) == module && self.text(at + 1) == "::");
        starts.flat_map(|start| {
            let mut last = start;
            while self.text(last + 1) == "::" {
                last = if self.text(last + 2) == "{" { self.closing_brace(last + 2) } else { last + 2 };
            }
            &self.tokens[start + 1..=last]
        })
    }

    /// The names that are called as methods, or named through their type.
    fn calls(&self) -> impl Iterator<Item = &Token> {
        let is_call = |at: &usize| match self.text(at - 1) {
            "." => matches!(self.text(at + 1), "(" | "::"),
            "::" => self.text(at + 1) != "::" || self.text(at + 2) == "<",
            _ => false,
        };
        (1..self.tokens.len()).filter(is_call).map(|at| &self.tokens[at])
    }

    /// The types, functions and constants that the file declares outside any block.
    fn declared_items(&self) -> Vec<&str> {
        let is_keyword = |at: &usize| matches!(self.text(*at), "struct" | "enum" | "trait" | "type" | "fn" | "const");
        let names = self.outside_braces(0..self.tokens.len()).filter(is_keyword).map(|at| self.text(at + 1));
        names.filter(|name| *name != "fn").collect()
    }

    /// The inherent methods that the whole crate can call, each with its type.
    fn open_methods(&self) -> Vec<(&str, &str)> {
        let mut methods = Vec::new();
        let is_block = |at: &usize| self.text(*at) == "impl" && matches!(self.text(at - 1), "}" | ";" | "]");
        for start in self.outside_braces(1..self.tokens.len()).filter(is_block) {
            let open = (start..).find(|at| self.text(*at) == "{").expect("an `impl` has a body");
            let owner = self.implemented_type(start..open);

            let functions = self.outside_braces(open + 1..self.closing_brace(open)).filter(|at| self.text(*at) == "fn");
            methods.extend(functions.filter(|at| self.is_open(*at)).map(|at| (owner, self.text(at + 1))));
        }
        methods
    }

    /// The last name outside angle brackets in the head of an `impl` block.
    fn implemented_type(&self, head: Range<usize>) -> &str {
        let mut depth = 0;
        let mut name = "";
        for token in self.tokens[head].iter().take_while(|token| token.text != "where") {
            match &*token.text {
                "<" => depth += 1,
                ">" => depth -= 1,
                word if depth == 0 => name = word,
                _ => {}
            }
        }
        name
    }

    /// Whether the function whose `fn` is at `at` is `pub` or `pub(crate)`.
    fn is_open(&self, at: usize) -> bool {
        let last = if self.text(at - 1) == "const" { at - 2 } else { at - 1 };
        self.text(last) == "pub" || (self.text(last) == ")" && self.text(last - 1) == "crate")
    }

    /// The names in a struct's declaration that are followed by a colon.
    fn fields_of(&self, name: &str) -> BTreeSet<&str> {
        let start = (0..self.tokens.len()).find(|at| self.text(*at) == "struct" && self.text(at + 1) == name);
        let open = (start.expect("the struct exists")..).find(|at| self.text(*at) == "{").expect("it has fields");
        (open..self.closing_brace(open)).filter(|at| self.text(at + 1) == ":").map(|at| self.text(at)).collect()
    }

    /// The positions in `range`, except those within braces that open there.
    fn outside_braces(&self, range: Range<usize>) -> impl Iterator<Item = usize> {
        let next = |at: &usize| Some(if self.text(*at) == "{" { self.closing_brace(*at) } else { at + 1 });
        std::iter::successors(Some(range.start), next).take_while(move |at| *at < range.end)
    }

    fn closing_brace(&self, open: usize) -> usize {
        let mut depth = 0;
        for (at, token) in self.tokens.iter().enumerate().skip(open) {
            match &*token.text {
                "{" => depth += 1,
                "}" if depth == 1 => return at,
                "}" => depth -= 1,
                _ => {}
            }
        }
        panic!("{}:{}: this brace is never closed", self.path, self.tokens[open].line)
    }

    fn text(&self, at: usize) -> &str {
        self.tokens.get(at).map_or("", |token| &token.text)
    }
}

/// Removes the body of every `mod tests`.
fn without_tests(tokens: Vec<Token>) -> Vec<Token> {
    let mut kept: Vec<Token> = Vec::new();
    let mut depth = 0;
    for token in tokens {
        let is_tests = matches!(&kept[..], [.., a, b] if a.text == "mod" && b.text == "tests");
        match &*token.text {
            "{" if depth > 0 || is_tests => depth += 1,
            "}" if depth > 0 => depth -= 1,
            _ if depth == 0 => kept.push(token),
            _ => {}
        }
    }
    kept
}

/// Splits source into words, `::`, whole strings and single punctuation marks, omitting comments and character
/// literals.
fn tokens(text: &str) -> Vec<Token> {
    let mut tokens = Vec::new();
    let mut rest = text;
    let mut line = 1;
    while let Some(first) = rest.chars().next() {
        let len = match first {
            '/' if rest.starts_with("//") => rest.find('\n').unwrap_or(rest.len()),
            '/' if rest.starts_with("/*") => rest.find("*/").map_or(rest.len(), |end| end + 2),
            '"' => string_len(rest),
            '\'' => char_len(rest),
            'r' if raw_string_len(rest) > 0 => raw_string_len(rest),
            _ => {
                let word = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
                let len = if rest.starts_with("::") { 2 } else { word.max(first.len_utf8()) };
                if !first.is_whitespace() {
                    tokens.push(Token { text: rest[..len].to_owned(), line });
                }
                len
            }
        };

        if matches!(first, '"' | 'r') && rest[..len].ends_with(['"', '#']) {
            tokens.push(Token { text: rest[..len].to_owned(), line });
        }
        line += rest[..len].matches('\n').count();
        rest = &rest[len..];
    }
    tokens
}

fn string_len(rest: &str) -> usize {
    let mut escaped = false;
    for (at, c) in rest.char_indices().skip(1) {
        match c {
            '"' if !escaped => return at + 1,
            '\\' => escaped = !escaped,
            _ => escaped = false,
        }
    }
    rest.len()
}

/// The length of a character literal, or of the quote of a lifetime.
fn char_len(rest: &str) -> usize {
    let mut chars = rest.char_indices().skip(1);
    match (chars.next(), chars.next()) {
        (Some((_, '\\')), Some((escaped, _))) => rest[escaped + 1..].find('\'').map_or(1, |end| escaped + end + 2),
        (Some(_), Some((end, '\''))) => end + 1,
        _ => 1,
    }
}

fn raw_string_len(rest: &str) -> usize {
    let hashes = rest[1..].chars().take_while(|c| *c == '#').count();
    if !rest[1 + hashes..].starts_with('"') {
        return 0;
    }
    let end = format!("\"{}", "#".repeat(hashes));
    rest[2 + hashes..].find(&end).map_or(rest.len(), |at| 2 + hashes + at + end.len())
}
