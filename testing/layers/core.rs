//! The layers of `rumormill-core`, which `ARCHITECTURE.md` describes.

use std::sync::LazyLock;

use crate::rules::{Layers, forbid_code, forbid_cycles_within, forbid_imports};
use crate::source::{Source, is_in, read_crate};

const MAY_IMPORT: &[(&str, &str)] = &[
    ("time", ""),
    ("storage", ""),
    ("stats", ""),
    ("rare", ""),
    ("id", "storage"),
    ("causality", "time storage id"),
    ("header", "id causality"),
    ("output", "time storage id causality"),
    ("replicated", "time storage id causality"),
    ("typed", "storage id causality replicated"),
    ("journal", "time storage id causality output replicated"),
    ("gossip", "time storage id causality header output replicated rare"),
    ("wire", "time storage id causality header output"),
    ("config", "storage gossip wire"),
    ("engine", "time storage id causality header output config stats rare replicated wire journal gossip typed"),
    ("client", "time storage id causality output config stats replicated wire engine"),
    ("data_type", "time storage id causality output config stats replicated wire client"),
    ("node", "time storage id causality output config stats replicated wire journal gossip engine client typed"),
];

/// Each part of the two deletion protocols, and the layer that it belongs to.
const PROTOCOL_PARTS: &[(&str, &str)] = &[
    ("keyspace::typed_entry", "replicated"),
    ("keyspace::name_set", "replicated"),
    ("keyspace::map", "replicated"),
    ("keyspace::typed", "typed"),
    ("keyspace::journal", "journal"),
    ("keyspace::engine", "engine"),
    ("keyspace::node", "node"),
    ("plain::map", "replicated"),
    ("plain::deadlines", "replicated"),
    ("plain::engine", "engine"),
];

const LAYERS: Layers<'_> = Layers { may_import: MAY_IMPORT, parts: PROTOCOL_PARTS };

/// Groups of modules whose children must have no import cycles. `wire` is missing, because its folder `fast` has parts
/// both below and above the scanner.
const ACYCLIC: &[&[&str]] = &[
    &["causality"],
    &["engine", "keyspace::engine", "plain::engine"],
    &["gossip"],
    &["journal"],
    &["client"],
    &["storage"],
    &["replicated::map", "keyspace::map"],
    &["keyspace::map::heap"],
    &["keyspace::typed"],
];

/// Names that only the client protocol needs: lines, requests and replies.
const CLIENT_NAMES: &[&str] =
    &["Message", "Key", "Json", "Request", "Answer", "Problem", "ClientProtocol", "client", "in_reply_to"];

static SOURCES: LazyLock<Vec<Source>> = LazyLock::new(|| read_crate("core"));

fn sources_in(layers: &[&str]) -> impl Iterator<Item = &'static Source> {
    SOURCES.iter().filter(|source| LAYERS.layer_of(&source.module).is_some_and(|layer| layers.contains(&layer)))
}

fn words_of(module: &str) -> Vec<&'static str> {
    SOURCES.iter().find(|source| source.module == module).expect("the module exists").words()
}

#[test]
fn modules_import_only_what_the_table_allows() {
    LAYERS.check(&SOURCES);
}

#[test]
fn files_of_a_module_have_no_import_cycles() {
    for group in ACYCLIC {
        forbid_cycles_within(&SOURCES, group);
    }
}

/// The map's files and fields are open to the crate only because both protocols add methods to the map.
#[test]
fn only_its_own_layer_reaches_into_the_map() {
    let is_outside = |source: &Source| LAYERS.layer_of(&source.module).is_some_and(|layer| layer != "replicated");
    forbid_imports(&SOURCES, |source, path| is_outside(source) && is_in(path, "replicated::map"));

    let words = words_of("replicated::map");
    let start = words.array_windows().position(|pair| *pair == ["struct", "LwwMap"]).expect("`LwwMap` exists");
    let declaration = words[start..].array_windows().take_while(|[word, _]| *word != "}");
    let fields: Vec<&str> = declaration.filter(|[_, next]| *next == ":").map(|[name, _]| *name).collect();
    assert!(fields.contains(&"slots"), "found only {fields:?}");
    forbid_code(
        SOURCES.iter().filter(|source| is_outside(source)),
        |code| matches!(code, ["map", ".", field, next, ..] if fields.contains(field) && *next != "("),
    );
}

#[test]
fn lower_layers_name_no_data_type_and_the_node_no_workload() {
    // The data types are the lines `name: Type<S> = place` of `product!`.
    let words = words_of("replicated::store");
    let lines = words.array_windows().filter_map(|line| match *line {
        [":", name, "<", "S", ">", "=", place] if place.parse::<usize>().is_ok() => Some(name),
        _ => None,
    });
    let types: Vec<&str> = lines.collect();
    assert!(types.len() >= 3, "found only {types:?}");

    forbid_code(sources_in(&["gossip", "causality", "wire"]), |code| types.contains(&code[0]));
    forbid_code(sources_in(&["node"]), |code| code[0] == "Workload");
}

#[test]
fn the_engine_does_not_mention_lines_requests_or_replies() {
    forbid_code(sources_in(&["engine"]), |code| CLIENT_NAMES.contains(&code[0]));
}

/// The sizes of messages are in `wire/gossip/size.rs`.
#[test]
fn only_wire_defines_peer_message_encodings_and_sizes() {
    // Code that measures part of a message depends on its encoding.
    forbid_code(sources_in(&["node", "engine", "gossip", "config"]), |code| {
        let has_json_key = code[0].contains("\": ");
        has_json_key || matches!(code[0], "length" | "Count")
    });

    // The size functions in `config` take all their numbers from `wire`.
    let is_number = |word: &&str| word.parse::<usize>().is_ok_and(|number| number > 0);
    forbid_code(sources_in(&["config"]), |code| match code {
        ["fn", name, rest @ ..] if name.ends_with("_bytes") => {
            rest.iter().take_while(|word| **word != "fn").any(is_number)
        }
        _ => false,
    });
}
