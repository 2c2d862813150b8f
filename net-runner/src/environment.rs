//! Treats an empty environment variable as unset, because Compose and Helm templates set variables that have no value.

use std::ffi::OsStr;

use clap::Arg;

/// Makes an option ignore its variable if that is empty.
pub(crate) fn ignore_empty(arg: Arg) -> Arg {
    if arg.get_env().and_then(std::env::var_os).is_some_and(|value| is_empty(&value)) { arg.env(None) } else { arg }
}

/// The value of a variable that belongs to no option.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !is_empty(value.as_ref()))
}

fn is_empty(value: &OsStr) -> bool {
    value.as_encoded_bytes().trim_ascii().is_empty()
}
