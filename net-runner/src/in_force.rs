//! Records each option's value and source.

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};
use rumormill_cluster::runner::http::in_force::InForce;

use crate::config_file::ConfigFile;

/// Lists all options.
pub(crate) fn list(command: &Command, matches: &ArgMatches, file: &ConfigFile) -> Vec<InForce> {
    let option = |arg: &clap::Arg| {
        let name = arg.get_long().filter(|name| !["help", "version"].contains(name))?;
        let id = arg.get_id().as_str();
        let raw = matches.get_raw(id).map(|values| values.map(|value| value.to_string_lossy()).collect::<Vec<_>>());
        let from = match matches.value_source(id) {
            Some(ValueSource::CommandLine) => format!("--{name}"),
            Some(ValueSource::EnvVariable) => arg.get_env().unwrap_or_default().to_string_lossy().into_owned(),
            _ if file.sets(name) => "--config".into(),
            _ => "default".into(),
        };
        let value = match id {
            // `/options` compares this value with the core's, which has no unit.
            "gossip_interval_ms" => matches.get_one::<u32>(id).map(u32::to_string),
            _ => raw.map(|values| values.join(",")),
        };
        Some(InForce { name: name.into(), value, from })
    };
    command.get_arguments().filter_map(option).collect()
}
