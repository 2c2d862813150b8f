//! Reads the `--config` file, whose values become the defaults of the options.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use rumormill_cluster::runner::text;
use rumormill_store::path::expand_home;
use toml::{Table, Value};

/// The contents of the file; empty without `--config`.
#[derive(Debug, Default)]
pub(crate) struct ConfigFile {
    /// The values of each option, by its long name.
    values: BTreeMap<String, Vec<String>>,
    /// Values that the node ignores.
    pub(crate) warnings: Vec<String>,
}

impl ConfigFile {
    /// Reads the file that the arguments or the environment name, and checks its keys against the command's options.
    pub(crate) fn read(command: &Command, args: &[OsString]) -> Result<Self, String> {
        let mut file = Self::default();
        let Some(path) = config_path(args) else { return Ok(file) };
        let path = expand_home(&path)?;
        let shown = path.display();
        let text = text::read(&path).map_err(|error| format!("{shown}: {error}"))?;
        // TOML does not allow CR as a line end.
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        let table: Table =
            text.parse().map_err(|error| format!("{shown}: {}", describe_syntax_error(&error, &text)))?;

        for (key, value) in table {
            let long = key.replace('_', "-");
            let option = command.get_arguments().find(|arg| arg.get_long() == Some(&long));
            if option.is_none() || ["config", "help", "version"].contains(&&*long) {
                return Err(format!("{shown}: unknown option {key}. --help lists all options"));
            }

            let is_switch = option.is_some_and(is_switch);
            let values = match value {
                Value::Boolean(is_on) if is_switch => Some(vec![is_on.to_string()]),
                _ => texts(&value),
            };
            let values =
                values.ok_or_else(|| format!("{shown}: {key} must be a string, an integer or a list of them"))?;

            let replaced = file.values.insert(long.clone(), values);
            if replaced.is_some() {
                return Err(format!("{shown} sets {long} twice, in different spellings; remove one of them"));
            }
        }
        Ok(file)
    }

    pub(crate) fn sets(&self, long: &str) -> bool {
        self.values.contains_key(long)
    }

    /// The values of all options.
    pub(crate) fn values(&self) -> impl Iterator<Item = OsString> {
        self.values.values().flatten().map(OsString::from)
    }

    /// Makes the file's values the command's defaults.
    pub(crate) fn apply(&self, command: Command) -> Command {
        command.mut_args(|arg| match arg.get_long().and_then(|long| self.values.get(long)) {
            Some(values) => arg.required(false).default_values(values.clone()),
            None => arg,
        })
    }

    /// The file's data directory, if it takes precedence over the environment: the systemd unit sets the variable to its
    /// state directory, which is only meant as a default. A state directory that already has data is kept.
    pub(crate) fn data_dir_over_unit(&mut self, matches: &ArgMatches) -> Option<String> {
        let in_file = self.values.get("data-dir")?.first()?;
        let state = PathBuf::from(std::env::var_os("STATE_DIRECTORY")?);
        let is_from_unit = matches.value_source("data_dir") == Some(ValueSource::EnvVariable)
            && matches.get_one::<PathBuf>("data_dir") == Some(&state);
        if !is_from_unit || state == std::path::Path::new(in_file) {
            return None;
        }

        let has_data = state.read_dir().is_ok_and(|mut entries| entries.next().is_some());
        if has_data {
            self.warnings.push(format!(
                "ignoring data-dir = {in_file:?}, because {} already has data; stop the node and move its contents",
                state.display()
            ));
            return None;
        }
        Some(in_file.clone())
    }
}

/// Whether an option is true when it is given without a value.
fn is_switch(option: &Arg) -> bool {
    !option.get_action().takes_values() || option.get_num_args().is_some_and(|count| count.min_values() == 0)
}

/// Locates an error without quoting its line, which may contain a secret.
fn describe_syntax_error(error: &toml::de::Error, text: &str) -> String {
    let Some(before) = error.span().and_then(|span| text.get(..span.start)) else {
        return format!("TOML parse error: {}", error.message());
    };
    let line = before.matches('\n').count() + 1;
    let column = before.chars().rev().take_while(|char| *char != '\n').count() + 1;
    format!("TOML parse error at line {line}, column {column}: {}", error.message())
}

/// Finds `--config`, which has to be known before the other options are parsed.
fn config_path(args: &[OsString]) -> Option<PathBuf> {
    let finder = Command::new("")
        .disable_help_flag(true)
        .disable_version_flag(true)
        .ignore_errors(true)
        .arg(Arg::new("config").long("config").env("RUMORMILL_CONFIG").value_parser(clap::value_parser!(PathBuf)))
        .mut_args(crate::environment::ignore_empty);
    // This parser knows no other flag, so it only gets this flag and its value.
    let at =
        args.iter().position(|arg| arg.to_string_lossy().split('=').next() == Some("--config")).unwrap_or(args.len());
    let found = args.iter().skip(at).take(2);
    let matches: ArgMatches = finder.get_matches_from([OsString::new()].iter().chain(found));
    matches.get_one::<PathBuf>("config").cloned()
}

/// Converts a TOML value to flag values.
fn texts(value: &Value) -> Option<Vec<String>> {
    match value {
        Value::String(text) => Some(vec![text.clone()]),
        Value::Integer(number) => Some(vec![number.to_string()]),
        Value::Array(values) => values.iter().map(texts).collect::<Option<Vec<_>>>().map(|texts| texts.concat()),
        Value::Boolean(_) | Value::Float(_) | Value::Datetime(_) | Value::Table(_) => None,
    }
}
