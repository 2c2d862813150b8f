//! Reads the modules of a crate, and the paths that each of them names. It knows no rules.

use std::fs;
use std::path::Path;

use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// A source file without its comments and test modules.
#[derive(Default)]
pub(crate) struct Source {
    /// The path below the repository's root.
    pub(crate) file: String,
    /// The module's path, such as `gossip::rumor`. It is empty for the crate root.
    pub(crate) module: String,
    pub(crate) imports: Vec<Import>,
    /// All tokens, including delimiters. Each punctuation character is a token, so `::` is two.
    pub(crate) tokens: Vec<Token>,
    /// The modules that the file declares, and that have their own files.
    pub(crate) children: Vec<String>,
}

/// A path in a `use` item, or any other path that starts with `crate` or `super`.
pub(crate) struct Import {
    /// The path from the crate root. A path into another crate appears to be below the importing module.
    pub(crate) path: String,
    /// The name after `as`, or else the last segment.
    pub(crate) name: String,
    pub(crate) line: usize,
}

pub(crate) struct Token {
    pub(crate) text: String,
    pub(crate) line: usize,
}

/// Reads the library in `folder`. The root comes first, and the modules follow in the order of their declarations.
pub(crate) fn read_crate(folder: &str) -> Vec<Source> {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut sources = Vec::new();
    let mut pending = vec![String::new()];
    while let Some(module) = pending.pop() {
        let stem = if module.is_empty() { "lib".to_owned() } else { module.replace("::", "/") };
        let files = [format!("{folder}/src/{stem}.rs"), format!("{folder}/src/{stem}/mod.rs")];
        let file = files.into_iter().find(|file| repository.join(file).exists());
        let file = file.unwrap_or_else(|| panic!("`{module}` has no file in {folder}/src"));
        let text = fs::read_to_string(repository.join(&file)).expect("the source file is readable");

        let source = Source::parse(file, &module, &text);
        pending.extend(source.children.iter().rev().cloned());
        sources.push(source);
    }

    assert!(sources.len() > 1, "found no modules in {folder}/src");
    sources
}

/// Whether `path` is `module` or below it.
pub(crate) fn is_in(path: &str, module: &str) -> bool {
    module.is_empty() || path.strip_prefix(module).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// The module or item directly below `module` that contains `path`.
pub(crate) fn child_of<'p>(module: &str, path: &'p str) -> Option<&'p str> {
    let rest = if module.is_empty() { path } else { path.strip_prefix(module)?.strip_prefix("::")? };
    let name = rest.split("::").next().filter(|name| !name.is_empty())?;
    Some(&path[..path.len() - rest.len() + name.len()])
}

pub(crate) fn join(module: &str, name: &str) -> String {
    if module.is_empty() { name.to_owned() } else { format!("{module}::{name}") }
}

impl Source {
    pub(crate) fn words(&self) -> Vec<&str> {
        self.tokens.iter().map(|token| &*token.text).collect()
    }

    fn parse(file: String, module: &str, text: &str) -> Self {
        let stream = text.parse().unwrap_or_else(|error| panic!("{file}: {error}"));
        let mut source = Self { file, module: module.to_owned(), ..Self::default() };
        source.scan(module, stream);
        source
    }

    /// Works on tokens instead of a syntax tree, which would hide the paths in macros.
    fn scan(&mut self, module: &str, stream: TokenStream) {
        let trees = Vec::from_iter(stream);
        let words: Vec<String> = trees.iter().map(word).collect();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        // Whether an attribute of the current item exempts it, should it be a module.
        let mut is_exempt = false;

        for (at, tree) in trees.iter().enumerate() {
            match (&words[..at], words[at], tree) {
                ([.., "#"] | [.., "#", "!"], "[", TokenTree::Group(attribute)) => {
                    // A file that `path` includes belongs to another module or crate.
                    let text = attribute.stream().to_string().replace(' ', "");
                    let exempts = ["cfg(test)", "cfg(all(test,", "path="].iter().any(|start| text.starts_with(start));
                    is_exempt |= exempts && words[at - 1] == "#";
                    if text.starts_with("doc=") {
                        continue;
                    }
                }
                ([.., "mod", name], ";", _) if !is_exempt => self.children.push(join(module, name)),
                ([.., "use"], name, TokenTree::Ident(_)) if !matches!(name, "crate" | "super") => {
                    self.add_imports(module, &trees[at..]);
                }
                // Neither a later segment nor the path in `pub(in …)` starts an import.
                ([.., ":", ":"] | ["in"], _, _) => {}
                (_, "crate" | "super", _) if words.get(at + 1) == Some(&":") => self.add_imports(module, &trees[at..]),
                _ => {}
            }
            self.tokens.push(Token { text: words[at].to_owned(), line: tree.span().start().line });

            match (&words[..at], tree) {
                ([.., "mod", _], TokenTree::Group(_)) if is_exempt => {}
                ([.., "mod", name], TokenTree::Group(body)) => self.scan(&join(module, name), body.stream()),
                // `add_imports` has read the paths in this group.
                ([.., ":", ":"], TokenTree::Group(group)) => {
                    let count = self.imports.len();
                    self.scan(module, group.stream());
                    self.imports.truncate(count);
                }
                (_, TokenTree::Group(group)) => self.scan(module, group.stream()),
                _ => {}
            }
            if let TokenTree::Group(group) = tree {
                let [_, close] = delimiters(group.delimiter());
                self.tokens.push(Token { text: close.to_owned(), line: group.span_close().start().line });
            }
            if matches!(words[at], ";" | "{") {
                is_exempt = false;
            }
        }
    }

    /// Adds the path at the start of `trees`, which is relative to `base`, or each path of its group.
    fn add_imports(&mut self, base: &str, trees: &[TokenTree]) {
        let [first, rest @ ..] = trees else { return };
        if let TokenTree::Group(group) = first {
            let items = Vec::from_iter(group.stream());
            items.split(|tree| word(tree) == ",").for_each(|item| self.add_imports(base, item));
            return;
        }

        let path = match &*word(first) {
            "crate" => String::new(),
            "super" => base.rsplit_once("::").map_or("", |(parent, _)| parent).to_owned(),
            "self" | "<" => base.to_owned(),
            name => join(base, name),
        };
        let name = match rest {
            [one, two, rest @ ..] if word(one) == ":" && word(two) == ":" => return self.add_imports(&path, rest),
            [keyword, alias, ..] if word(keyword) == "as" => word(alias),
            _ => path.rsplit("::").next().unwrap_or_default().to_owned(),
        };
        self.imports.push(Import { path, name, line: first.span().start().line });
    }
}

/// The text of a token, or the opening delimiter of a group.
fn word(tree: &TokenTree) -> String {
    match tree {
        TokenTree::Group(group) => delimiters(group.delimiter())[0].to_owned(),
        _ => tree.to_string(),
    }
}

fn delimiters(delimiter: Delimiter) -> [&'static str; 2] {
    match delimiter {
        Delimiter::Brace => ["{", "}"],
        Delimiter::Bracket => ["[", "]"],
        Delimiter::Parenthesis | Delimiter::None => ["(", ")"],
    }
}

#[test]
fn paths_are_found_in_any_syntax() {
    let text = r#"//! crate::comment
        use crate::{id::{Index, mix as hash}, /* crate::hidden */ client::{self}};
        use super::{Peers, super::config};
        pub(in crate::scope) fn f(_: super::super::stats::Stats) {
            assert!(crate::output::f::<u8>("crate::quoted {"), $crate::time::NOW);
        }
        mod inner { use super::super::super::replicated; }
        #[cfg(test)]
        mod tests { use crate::exempt; }
        mod child;
        use child::Item;
    "#;

    let source = Source::parse(String::new(), "gossip::sample", text);

    let found: Vec<_> = source.imports.iter().map(|import| format!("{} {}", import.line, import.path)).collect();
    let expected = "2 id::Index, 2 id::mix, 2 client, 3 gossip::Peers, 3 config, 4 stats::Stats, 5 output::f, \
        5 time::NOW, 7 replicated, 11 gossip::sample::child::Item";
    assert_eq!(found.join(", "), expected);
    assert_eq!(source.imports[1].name, "hash");
    assert_eq!(source.children, ["gossip::sample::child"]);
}
