//! Output on stdout.

use std::borrow::Cow;
use std::io::{self, IsTerminal as _, Write as _};

/// Prints to stdout. If stdout is closed, the process exits quietly.
///
/// # Errors
/// Writing to stdout failed.
pub fn print(text: &str) -> Result<(), String> {
    let mut text = Cow::Borrowed(text);
    // Stored data must not send control codes to a terminal.
    let is_harmful = |one: char| one.is_control() && !matches!(one, '\n' | '\t');
    if text.contains(is_harmful) && io::stdout().is_terminal() {
        let show = |one: char| if is_harmful(one) { one.escape_default().to_string() } else { one.to_string() };
        text = text.chars().map(show).collect::<String>().into();
    }
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(format!("standard output: {error}")),
        _ => Ok(()),
    }
}
