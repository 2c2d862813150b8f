//! Locates the `--bin` program, and explains why it cannot be started if so.

use std::fs;
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use super::quoted;

/// The maximum length of a shebang line.
const SHEBANG_MAX: u64 = 256;

/// Locates an executable program. A bare name is looked up in the current directory first, then on the `PATH`. Symbolic
/// links are not resolved, because Python uses them to find its virtual environment.
pub(super) fn find(path: &Path) -> Result<PathBuf, String> {
    let found = locate(path)?;
    let shown = path.display();
    if let Some(advice) = build_advice(path) {
        return Err(format!("{shown} is not an executable program: {advice}"));
    }

    let is_executable = fs::metadata(&found).is_ok_and(|data| data.is_file() && data.permissions().mode() & 0o111 != 0);
    if !is_executable {
        let advice = usual_interpreter(path)
            .map_or_default(|interpreter| format!(", or --bin {interpreter} -- {}", quoted(&path.to_string_lossy())));
        return Err(format!("{shown} cannot be executed; chmod +x may help{advice}"));
    }

    check_shebang(&found).map_err(|why| format!("{shown} cannot be started: {why}"))?;
    Ok(found)
}

fn locate(path: &Path) -> Result<PathBuf, String> {
    if path.exists() {
        return std::path::absolute(path).map_err(|error| format!("{}: {error}", path.display()));
    }
    let is_bare = path.components().count() == 1;
    if is_bare && let Some(found) = in_path(path) {
        return Ok(found);
    }

    let text = path.to_string_lossy();
    Err(match text.split_once(' ') {
        Some((program, args)) => format!(
            "cannot find the program \"{text}\"; arguments of a program follow \"--\": --bin {program} -- {args}"
        ),
        None => format!("cannot find the program {text}; build it first, or give its path"),
    })
}

fn in_path(name: &Path) -> Option<PathBuf> {
    let folders = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&folders).map(|folder| folder.join(name)).find(|found| found.is_file())
}

fn ending(path: &Path) -> &str {
    path.extension().and_then(|ending| ending.to_str()).unwrap_or_default()
}

/// Advice for a source file that must be compiled first.
fn build_advice(path: &Path) -> Option<&'static str> {
    match ending(path) {
        "go" => Some("build it with go build -o node . and use --bin ./node"),
        "rs" => Some("build it with cargo build and use --bin target/debug/NAME"),
        "java" => Some("compile it with javac and use --bin java -- CLASS"),
        "class" | "jar" => Some("run it with --bin java -- CLASS, or --bin java -- -jar FILE"),
        _ => None,
    }
}

/// The usual interpreter of a script.
fn usual_interpreter(path: &Path) -> Option<&'static str> {
    match ending(path) {
        "py" => Some("python3"),
        "js" | "mjs" | "cjs" => Some("node"),
        "rb" => Some("ruby"),
        "sh" => Some("sh"),
        _ => None,
    }
}

/// Checks the interpreter that the first line of a script names.
fn check_shebang(path: &Path) -> Result<(), String> {
    let mut first = Vec::new();
    let read = fs::File::open(path).and_then(|file| file.take(SHEBANG_MAX).read_to_end(&mut first));
    let text = first.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let Some(line) = text.strip_prefix(b"#!") else {
        // A program that is executable but not readable is not a script.
        if read.is_ok()
            && let Some(name) = usual_interpreter(path)
        {
            return Err(format!("its first line must be \"#!/usr/bin/env {name}\", without anything before it"));
        }
        return Ok(());
    };

    let line = String::from_utf8_lossy(line);
    if line.ends_with('\r') {
        return Err(format!(
            "its first line names the interpreter \"{}\\r\", which ends in a carriage return: save the file with \
             Unix line endings, or run sed -i 's/\\r$//' {}",
            line.trim(),
            quoted(&path.to_string_lossy())
        ));
    }

    let mut words = line.split_whitespace();
    let Some(program) = words.next() else { return Err("its first line names no interpreter".to_owned()) };
    if !Path::new(program).exists() {
        return Err(format!("its first line names the interpreter \"{program}\", which does not exist"));
    }

    // `env` searches the PATH for its first argument, unless that is an option or a variable.
    match words.next().filter(|name| program.ends_with("/env") && !name.starts_with('-') && !name.contains('=')) {
        Some(name) if in_path(Path::new(name)).is_none() => {
            Err(format!("its first line names the interpreter \"{name}\", which is not installed, or not on the PATH"))
        }
        Some(_) | None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn refused(name: &str, text: &str, mode: u32, words: &str) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        let why = find(&path).expect_err("the file should be rejected as not runnable");
        assert!(why.contains(words), "{why}");
    }

    #[test]
    fn unstartable_program_is_explained() {
        refused(
            "a.py",
            "#!/usr/local/bin/no-such-python\n",
            0o755,
            "\"/usr/local/bin/no-such-python\", which does not exist",
        );
        refused("b.py", "#!/usr/bin/env no-such-python\n", 0o755, "\"no-such-python\", which is not installed");
        refused("c.py", "#!/bin/sh\r\n", 0o755, "/bin/sh\\r\", which ends in a carriage return");
        refused("d.py", "import sys\n", 0o755, "#!/usr/bin/env python3");
        refused("e.py", "#!/bin/sh\n", 0o644, "chmod +x may help, or --bin python3 -- ");
        refused("f.go", "package main\n", 0o644, "go build");
    }

    #[test]
    fn a_suggested_command_quotes_its_path() {
        refused("my node.sh", "#!/bin/sh\r\n", 0o755, "s/\\r$//' '/");
        refused("my node.sh", "#!/bin/sh\n", 0o644, "--bin sh -- '/");
    }

    #[test]
    fn scripts_and_programs_on_the_path_are_found() {
        assert_eq!(find(Path::new("sh")).map(|found| found.is_absolute()), Ok(true));
        assert_eq!(check_shebang(Path::new("/bin/sh")), Ok(()));
    }
}
