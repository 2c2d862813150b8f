//! Runs `rumormill-net ctl` against a node.

use std::io::Write as _;
use std::process::{Command, Output, Stdio};

use super::{Node, binary};

impl Node {
    /// The command `ctl` for this node, with further arguments.
    pub(crate) fn ctl_command(&self, args: &[&str]) -> Command {
        let mut command = binary(&["ctl", "--node", &self.http.to_string()]);
        command.args(args);
        command
    }

    /// Runs `ctl` to completion.
    pub(crate) fn ctl_output(&self, args: &[&str]) -> Output {
        self.ctl_command(args).output().unwrap()
    }
}

/// Runs `ctl`. Returns its stdout, or its stderr if it fails.
pub(crate) fn ctl(node: &Node, args: &[&str]) -> String {
    stdout_or_error(node.ctl_output(args))
}

/// Like [`ctl`], with a text on its stdin.
pub(crate) fn ctl_with(node: &Node, args: &[&str], input: &str) -> String {
    let mut command = node.ctl_command(args);
    let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();

    process.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    stdout_or_error(process.wait_with_output().unwrap())
}

fn stdout_or_error(done: Output) -> String {
    String::from_utf8(if done.status.success() { done.stdout } else { done.stderr }).unwrap()
}
