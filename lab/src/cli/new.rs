//! `rumormill-lab new`: generates a starter node.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};

use super::output::print;
use super::{End, quoted};

#[derive(Clone, Debug, Args)]
pub(super) struct Options {
    /// The language of the node
    #[arg(value_enum)]
    language: Language,

    /// The destination folder, which is created if necessary
    #[arg(default_value = ".")]
    folder: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Language {
    Python,
    Go,
    Rust,
    #[value(alias = "js", alias = "node")]
    Javascript,
    Java,
}

/// A starter node in one language.
struct Template {
    /// The names and contents of its files.
    files: &'static [(&'static str, &'static str)],
    /// The build command, if it needs one.
    build: Option<&'static str>,
    /// The value for `--bin`, followed by any arguments.
    bin: &'static str,
}

const CARGO: &str = "[package]\nname = \"node\"\nversion = \"0.1.0\"\nedition = \"2024\"\n\n[dependencies]\nserde_json = \
                     \"1\"\n\n[workspace]\n";

impl Language {
    fn template(self) -> Template {
        match self {
            Self::Python => {
                Template { files: &[("node.py", include_str!("../../templates/node.py"))], build: None, bin: "node.py" }
            }
            Self::Go => Template {
                files: &[("main.go", include_str!("../../templates/main.go"))],
                build: Some("go build -o node main.go"),
                bin: "node",
            },
            Self::Rust => Template {
                files: &[("Cargo.toml", CARGO), ("src/main.rs", include_str!("../../templates/main.rs"))],
                build: Some("cargo build"),
                bin: "target/debug/node",
            },
            Self::Javascript => {
                Template { files: &[("node.js", include_str!("../../templates/node.js"))], build: None, bin: "node.js" }
            }
            Self::Java => Template {
                files: &[("Node.java", include_str!("../../templates/Node.java"))],
                build: Some("javac Node.java"),
                bin: "java -- Node",
            },
        }
    }
}

pub(super) fn run(options: &Options) -> Result<End, String> {
    let Template { files, build, bin } = options.language.template();
    let path = |name: &str| options.folder.join(name);
    if let Some((name, _)) = files.iter().find(|(name, _)| path(name).exists()) {
        return Err(format!(
            "{} already exists; choose another folder: rumormill-lab new LANGUAGE FOLDER",
            path(name).display()
        ));
    }

    for (name, text) in files {
        let path = path(name);
        write(&path, text).map_err(|error| format!("{}: {error}", path.display()))?;
        print(&format!("Wrote {}\n", path.display()))?;
    }

    print("\nIt passes the first challenge. Test it:\n\n")?;
    if options.folder != Path::new(".") {
        print(&format!("  cd {}\n", quoted(&options.folder.display().to_string())))?;
    }
    if let Some(build) = build {
        print(&format!("  {build}\n"))?;
    }
    print(&format!("  rumormill-lab challenge 1 --bin {bin}\n"))?;
    Ok(End::Valid)
}

fn write(path: &Path, text: &str) -> std::io::Result<()> {
    fs::create_dir_all(path.parent().unwrap_or(Path::new(".")))?;
    fs::write(path, text)?;
    let mode = if text.starts_with("#!") { 0o755 } else { 0o644 };
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
}
