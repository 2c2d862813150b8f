//! Removes secrets from errors, which often end up in logs.

use std::ffi::OsString;

use rumormill_cluster::runner::identity::resembles_secret;

/// The arguments, and the values of this program's environment variables.
fn inputs(args: &[OsString]) -> impl Iterator<Item = String> {
    let variables = std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"RUMORMILL_"));
    let values = variables.map(|(_, value)| value);
    args.iter().cloned().chain(values).map(|input| input.to_string_lossy().into_owned())
}

/// Replaces a secret, both verbatim and as `{:?}` escapes it.
fn mask(text: &str, secret: &str, replacement: &str) -> String {
    let quoted = format!("{secret:?}");
    text.replace(secret, replacement).replace(&quoted[1..quoted.len() - 1], replacement)
}

/// Hides the credentials of every input wherever `text` quotes them, because a URL can be passed to any option.
pub(crate) fn redact(mut text: String, args: &[OsString]) -> String {
    let is_import = args.iter().any(|arg| arg == "import");
    for input in inputs(args) {
        let after_scheme = match input.split_once("://") {
            Some((_, rest)) => rest,
            // `--from` needs no scheme. For other commands, such an argument is more likely a key.
            None if is_import => without_flag(&input),
            None => continue,
        };

        if let Some(at) = after_scheme.to_ascii_lowercase().find("password=") {
            text = mask(&text, after_scheme[at..].trim_end().trim_end_matches('/'), "password=***");
        }
        if let Some(at @ 1..) = after_scheme.rfind('@') {
            text = mask(&text, &after_scheme[..=at], "***@");
        }
    }
    text
}

/// The value of `--flag=value`, or else the whole argument.
fn without_flag(arg: &str) -> &str {
    arg.strip_prefix('-').and_then(|option| option.split_once('=')).map_or(arg, |(_, value)| value)
}

/// Prints a usage error or the help, and exits. Clap quotes misplaced arguments and the values of variables, so those
/// that resemble secrets are hidden too.
pub(crate) fn exit_with(error: &clap::Error, args: &[OsString]) -> ! {
    let original = error.to_string();
    let mut text = redact(original.clone(), args);
    for input in inputs(args) {
        // Clap quotes only one side of an equals sign.
        for part in input.split_inclusive('=').filter(|part| resembles_secret(part)) {
            text = mask(&text, part.trim_end_matches('='), "***");
        }
    }

    if text == original {
        error.exit()
    }
    if error.use_stderr() {
        clap::Error::raw(error.kind(), text.trim_start_matches("error: ")).exit()
    }
    // Like clap, ignore a closed output.
    let _ = std::io::Write::write_all(&mut std::io::stdout(), text.as_bytes());
    std::process::exit(error.exit_code())
}
