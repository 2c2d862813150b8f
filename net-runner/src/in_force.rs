//! Records each option's value and source.

use std::collections::BTreeSet;

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};
use rumormill_cluster::runner::http::in_force::InForce;

/// Lists all options. `in_file` has the names of those that the `--config` file sets.
pub(crate) fn list(command: &Command, matches: &ArgMatches, in_file: &BTreeSet<String>) -> Vec<InForce> {
    let option = |arg: &clap::Arg| {
        let name = arg.get_long().filter(|name| !["help", "version"].contains(name))?;
        let id = arg.get_id().as_str();
        let raw = matches.get_raw(id).map(|values| values.map(|value| value.to_string_lossy()).collect::<Vec<_>>());
        let from = match matches.value_source(id) {
            Some(ValueSource::CommandLine) => format!("--{name}"),
            Some(ValueSource::EnvVariable) => arg.get_env().unwrap_or_default().to_string_lossy().into_owned(),
            _ if in_file.contains(name) => "--config".into(),
            _ => "default".into(),
        };
        Some(InForce { name: name.into(), value: raw.map(|values| values.join(",")), from })
    };
    command.get_arguments().filter_map(option).collect()
}
