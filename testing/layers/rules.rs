//! The kinds of rules. Each function panics with the places that break its rule. It knows no crate.

use std::collections::{BTreeMap, BTreeSet};

use crate::source::{Source, child_of, is_in, join};

/// The layers of a crate. A layer is a module directly below the root, together with its `parts`.
pub(crate) struct Layers<'t> {
    /// Each layer, with the layers listed before it that it may import, separated by spaces.
    pub(crate) may_import: &'t [(&'t str, &'t str)],
    /// Modules that belong to another layer than their parent, each with that layer. The parent belongs to no layer.
    pub(crate) parts: &'t [(&'t str, &'t str)],
}

impl Layers<'_> {
    /// Returns the layer of a module or item, or `None` for the crate root and the parents of parts.
    pub(crate) fn layer_of<'a>(&'a self, path: &'a str) -> Option<&'a str> {
        match self.parts.iter().find(|(part, _)| is_in(path, part)) {
            Some((_, layer)) => Some(layer),
            None if self.parts.iter().any(|(part, _)| is_in(part, path)) => None,
            None => child_of("", path),
        }
    }

    /// Checks that the table is complete and has no cycles, and that it allows every import.
    pub(crate) fn check(&self, sources: &[Source]) {
        let mut rows = BTreeMap::new();
        for (layer, allowed) in self.may_import {
            let allowed: Vec<&str> = allowed.split_whitespace().collect();
            for imported in &allowed {
                assert!(rows.contains_key(imported), "`{layer}` should be listed after `{imported}`, which it imports");
            }
            rows.insert(*layer, allowed);
        }
        let layers: BTreeSet<&str> = sources.iter().filter_map(|source| self.layer_of(&source.module)).collect();
        assert_eq!(layers, rows.keys().copied().collect(), "the table should have one row for each layer");

        forbid_imports(sources, |source, path| {
            let Some(layer) = self.layer_of(&source.module) else { return false };
            !self.layer_of(path).is_some_and(|imported| imported == layer || rows[layer].contains(&imported))
        });
    }
}

/// Checks that no file imports a path for which `is_forbidden` returns true.
pub(crate) fn forbid_imports(sources: &[Source], is_forbidden: impl Fn(&Source, &str) -> bool) {
    let mut wrong = Vec::new();
    for source in sources {
        for import in source.imports.iter().filter(|import| is_forbidden(source, &import.path)) {
            wrong.push(format!("{}:{}: must not import `crate::{}`", source.file, import.line, import.path));
        }
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

/// Checks that each module below the root imports only those that the root declares before it.
pub(crate) fn forbid_later_modules(sources: &[Source]) {
    // A module precedes its submodules, so the first match is directly below the root.
    let modules = &sources[1..];
    let layer = |path: &str| modules.iter().position(|source| is_in(path, &source.module));

    forbid_imports(modules, |source, path| layer(path).is_none() || layer(path) > layer(&source.module));
}

/// Checks that no code starts with forbidden tokens. `is_forbidden` receives each suffix of a file's tokens.
pub(crate) fn forbid_code<'s>(sources: impl IntoIterator<Item = &'s Source>, is_forbidden: impl Fn(&[&str]) -> bool) {
    let mut wrong = Vec::new();
    for source in sources {
        let words = source.words();
        for (_, token) in source.tokens.iter().enumerate().filter(|(at, _)| is_forbidden(&words[*at..])) {
            wrong.push(format!("{}:{}: this use of `{}` is not allowed here", source.file, token.line, token.text));
        }
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

/// Each module, with the modules that it or one of its submodules imports.
type Graph<'s> = BTreeMap<&'s str, BTreeSet<&'s str>>;

/// Checks that no modules with the same parent import each other in a cycle. Names that the parent re-exports do not
/// count.
pub(crate) fn forbid_sibling_cycles(sources: &[Source]) {
    let mut graph = Graph::new();
    for parent in sources {
        for source in sources {
            let Some(from) = child_of(&parent.module, &source.module) else { continue };
            let siblings = source.imports.iter().filter_map(|import| child_of(&parent.module, &import.path));
            graph.entry(from).or_default().extend(siblings.filter(|to| *to != from));
        }
    }
    forbid_cycles(graph);
}

/// Checks that the children of the modules in `group` do not import each other in a cycle, either directly or through a
/// name that their parent re-exports. If the modules are nested, the inner one must come first.
pub(crate) fn forbid_cycles_within(sources: &[Source], group: &[&str]) {
    let part_of = |path| group.iter().find_map(|module| child_of(module, path));

    let mut exported = BTreeMap::new();
    for module in group {
        let parent = sources.iter().find(|source| source.module == *module).expect("the module exists");
        let own = parent.imports.iter().filter_map(|import| Some((import, child_of(module, &import.path)?)));
        exported.extend(own.map(|(import, part)| (join(module, &import.name), part)));
    }

    let mut graph = Graph::new();
    for source in sources {
        let Some(from) = part_of(&source.module) else { continue };
        let named = source.imports.iter().filter_map(|import| part_of(&import.path));
        let parts = named.map(|name| exported.get(name).copied().unwrap_or(name));
        graph.entry(from).or_default().extend(parts.filter(|to| *to != from));
    }
    forbid_cycles(graph);
}

fn forbid_cycles(mut graph: Graph<'_>) {
    assert!(graph.values().flatten().any(|to| graph.contains_key(to)), "found no imports among {:?}", graph.keys());

    // Only cycles remain after repeatedly removing the modules that import nothing or that nothing imports.
    loop {
        let before = graph.clone();
        graph.retain(|from, to| {
            to.retain(|to| before.contains_key(to));
            !to.is_empty() && before.values().any(|to| to.contains(from))
        });
        if graph == before {
            break;
        }
    }

    let cycles: Vec<_> = graph.iter().map(|(from, to)| format!("{from} imports {to:?}")).collect();
    assert!(cycles.is_empty(), "import cycles:\n{}", cycles.join("\n"));
}
