//! Removes the credentials of URLs from errors, which often end up in logs.

use std::ffi::OsString;

/// Hides the credentials of every argument wherever `text` quotes them, because a URL can be passed to any option.
pub(crate) fn redact(mut text: String, args: &[OsString]) -> String {
    // `--from` needs no scheme. For other commands, such an argument is more likely a key.
    let imports = args.iter().any(|arg| arg == "import");
    for arg in args.iter().map(|arg| arg.to_string_lossy()) {
        let value = arg.strip_prefix('-').and_then(|option| option.split_once('=')).map_or(&*arg, |(_, value)| value);
        let Some(rest) = arg.split_once("://").map(|(_, rest)| rest).or(imports.then_some(value)) else { continue };
        let in_query = rest.find("password=").map(|at| (rest[at..].trim_end().trim_end_matches('/'), "password=***"));
        let before_host = rest.rfind('@').filter(|at| *at > 0).map(|at| (&rest[..=at], "***@"));
        for (secret, mask) in in_query.into_iter().chain(before_host) {
            let quoted = format!("{secret:?}");
            text = text.replace(secret, mask).replace(&quoted[1..quoted.len() - 1], mask);
        }
    }
    text
}
