//! The layers of the lab, and the import cycles of the lab and the fuzz targets.

use std::sync::LazyLock;

use crate::rules::{Layers, forbid_sibling_cycles};
use crate::source::{Source, read_crate};

const MAY_IMPORT: &[(&str, &str)] = &[
    ("settings", ""),
    ("trace", "settings"),
    ("history", "settings"),
    ("diagnostic", "settings history trace"),
    ("judgement", "settings diagnostic"),
    ("net", "settings trace"),
    ("fault", "settings"),
    ("explore", ""),
    ("saved", ""),
    ("samples", "saved"),
    ("recording", "settings history trace fault"),
    ("load", "settings history trace"),
    ("check", "settings history trace judgement diagnostic load"),
    ("workload", "settings history trace judgement diagnostic check"),
    ("judge", "settings history trace judgement diagnostic check workload"),
    ("bench", "settings history trace net fault recording workload"),
    ("process", "settings history trace bench samples"),
    ("sim", "settings history trace recording bench workload"),
    ("shrink", "settings history trace judgement diagnostic fault recording"),
    ("report", "settings history trace judgement diagnostic load"),
    ("studies", "settings history trace judgement diagnostic net recording check judge bench sim report"),
    (
        "cli",
        "saved settings history trace judgement diagnostic fault explore recording load check judge bench \
         process sim shrink report studies samples",
    ),
];

static SOURCES: LazyLock<Vec<Source>> = LazyLock::new(|| read_crate("lab"));

#[test]
fn modules_import_only_what_the_table_allows() {
    Layers { may_import: MAY_IMPORT, parts: &[] }.check(&SOURCES);
}

#[test]
fn sibling_modules_have_no_import_cycle() {
    forbid_sibling_cycles(&SOURCES);
    forbid_sibling_cycles(&read_crate("fuzz"));
}
