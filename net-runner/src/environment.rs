//! Reads the environment as people and orchestrators write it.
//!
//! An empty variable counts as unset, because Compose and Helm templates set variables that have no value.

use std::ffi::OsStr;

use clap::Arg;

/// Two typing errors turn a shorter name into another word, as `RUMORMILL_PEER` into `RUMORMILL_USER`.
const LONG_NAME_BYTES: usize = "RUMORMILL".len() + 6;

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

/// Refuses a variable that nearly has a `known` name, because the node would silently run without that option.
///
/// Other unknown variables with the prefix belong to someone else. Kubernetes sets several for each Service that is
/// named after this program, such as `RUMORMILL_PORT` and `RUMORMILL_REDIS_SERVICE_HOST`.
pub(crate) fn check_spelling(known: &[String]) -> Result<(), String> {
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy();
        if !is_empty(&value)
            && let Some(intended) = intended_name(&name, known)
        {
            return Err(format!("the variable {name} names no option. Rename it to {intended}, or unset it"));
        }
    }
    Ok(())
}

/// The known name of which `name` is a misspelling.
fn intended_name<'a>(name: &str, known: &'a [String]) -> Option<&'a str> {
    // This is also Kubernetes' variable for the Service `rumormill-tls`, for example, and no option ends like it.
    if name.ends_with("_PORT") || known.iter().any(|known| known == name) {
        return None;
    }

    let letters = |name: &str| name.replace(['_', '-'], "").to_ascii_uppercase();
    let written = letters(name);
    let errors_from = |known: &str| {
        let known = letters(known);
        if known.strip_suffix("FILE") == Some(&written) {
            return Some(0);
        }
        let errors_max = if known.len() >= LONG_NAME_BYTES { 2 } else { 1 };
        Some(strsim::osa_distance(&written, &known)).filter(|errors| *errors <= errors_max)
    };
    known.iter().filter_map(|known| Some((errors_from(known)?, known.as_str()))).min().map(|(_, known)| known)
}
