//! Enforces the module layers: checks every cross-module path in the sources against `MAY_IMPORT`.
//!
//! Unit tests inside the sources are exempt.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::LazyLock;

/// Each module, and the modules that it may import. All modules listed after `time`, `storage` and `id` may also import
/// those three.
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

/// The crate root, which only re-exports.
const CRATE_ROOT: &str = "lib";

#[test]
fn modules_import_only_what_the_table_allows() {
    let mut wrong = Vec::new();
    for source in sources() {
        let module = source.module();
        if module == CRATE_ROOT {
            continue;
        }
        let (_, allowed) = row(module).unwrap_or_else(|| panic!("`{module}` has no row in the table"));
        for (name, line) in source.paths_out() {
            if name != module && !allowed.contains(&&*name) {
                let how = if row(&name).is_some() { "must not import" } else { "imports from the crate root" };
                wrong.push(format!("{}:{line}: `{module}` {how} `{name}`", source.path));
            }
        }
    }

    assert!(wrong.is_empty(), "\n{}\n`MAY_IMPORT` in this test lists the allowed imports", wrong.join("\n"));
}

#[test]
fn the_table_covers_every_module_and_has_no_cycles() {
    let modules: BTreeSet<String> = sources().iter().map(|source| source.module().to_owned()).collect();
    let rows: BTreeSet<String> = MAY_IMPORT.iter().map(|row| row.0.to_owned()).chain([CRATE_ROOT.to_owned()]).collect();
    assert_eq!(modules, rows);

    for (at, (module, allowed)) in MAY_IMPORT.iter().enumerate() {
        let above: Vec<&str> = MAY_IMPORT[..at].iter().map(|row| row.0).collect();
        for known in *allowed {
            assert!(above.contains(known), "`{module}` should be listed after `{known}`, which it imports");
        }
    }
}

#[test]
fn lower_layers_name_no_data_type_and_the_node_no_workload() {
    let types = data_types();
    let mut wrong = Vec::new();
    for source in sources() {
        let forbidden = |word: &str| match source.module() {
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
    for source in sources().iter().filter(|source| source.module() == "engine") {
        let found = source.tokens.iter().filter(|token| CLIENT_NAMES.contains(&&*token.text));
        wrong.extend(found.map(|token| format!("{}:{}: names `{}`", source.path, token.line, token.text)));
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

#[test]
fn only_wire_defines_peer_message_encodings_and_sizes() {
    let mut wrong = Vec::new();
    for source in sources() {
        let module = source.module();
        if !matches!(module, "node" | "engine" | "gossip" | "config") {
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
                module == "config" && window[0].text == "fn" && window[1].text.ends_with("_bytes")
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

/// Modules whose files must have no import cycles. A folder counts as one file, and the module's root file is exempt.
/// In `wire`, the folder `fast` has parts both below and above the scanner.
const ACYCLIC: &[&str] = &[
    "causality",
    "engine",
    "gossip",
    "journal",
    "client",
    "storage",
    "typed",
    "engine/keyspace",
    "replicated/map",
    "replicated/map/heap",
];

#[test]
fn files_of_a_module_have_no_import_cycles() {
    let sources: Vec<Source> = sources().iter().cloned().filter_map(Source::with_flat_map).collect();
    for module in ACYCLIC {
        let is_of_it = |source: &&Source| source.path.starts_with(module) && !source.path.ends_with("tests.rs");
        let files: Vec<&Source> = sources.iter().filter(is_of_it).collect();
        let parts: BTreeSet<&str> = files.iter().filter_map(|source| source.part(module)).collect();
        let front = files.iter().find(|source| source.part(module).is_none()).expect("the module has a root file");
        let exported = front.exported(&parts);

        let mut known: BTreeMap<&str, BTreeSet<&str>> = parts.iter().map(|part| (*part, BTreeSet::new())).collect();
        for source in &files {
            let Some(part) = source.part(module) else { continue };
            for (name, _) in source.paths_in(module) {
                let other = parts.get(&*name).copied().or_else(|| exported.get(&*name).copied());
                known.entry(part).or_default().extend(other.filter(|other| *other != part));
            }
        }

        // Remove files without remaining dependencies until only cycles are left.
        while let Some(free) = known.iter().find(|(_, others)| others.is_empty()).map(|(part, _)| *part) {
            known.remove(free);
            for others in known.values_mut() {
                others.remove(free);
            }
        }

        assert!(known.is_empty(), "`{module}` should have no import cycle: {known:?}");
    }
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

#[derive(Clone)]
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
#[derive(Clone)]
struct Source {
    path: String,
    tokens: Vec<Token>,
}

impl Source {
    fn new(path: &str, text: &str) -> Self {
        Self { path: path.to_owned(), tokens: without_tests(tokens(text)) }
    }

    /// Treats the files of `replicated/map/keyspace` as files of the map, because they lie both below and above its
    /// other files. Returns `None` for the root of that folder.
    fn with_flat_map(mut self) -> Option<Self> {
        if self.path.starts_with("replicated/map") {
            self.path = self.path.replace("keyspace/", "");
            while let Some(at) =
                self.tokens.windows(2).position(|pair| pair[0].text == "keyspace" && pair[1].text == "::")
            {
                self.tokens.drain(at..at + 2);
            }
        }
        (self.path != "replicated/map/mod.rs").then_some(self)
    }

    /// The module directly below the root that the file belongs to.
    fn module(&self) -> &str {
        self.path.split(['/', '.']).next().expect("a split yields at least one part")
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

    /// The first segments of all paths that start at this file's module.
    fn paths_in(&self, module: &str) -> Vec<(String, usize)> {
        let depth = module.split('/').count();
        let mut found = self.paths(depth);
        for at in 0..self.tokens.len() {
            if self.text(at) == "crate" && (1..=depth).map(|n| self.text(at + 2 * n)).eq(module.split('/')) {
                self.heads(at + 2 * depth, 0, &mut found);
            }
        }
        found
    }

    /// The first segments of all paths that start at the crate root, through `crate` or repeated `super`.
    fn paths_out(&self) -> Vec<(String, usize)> {
        self.paths(0)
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
            name if climb == 0 => found.push((name.to_owned(), self.tokens[at].line)),
            _ => {}
        }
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
