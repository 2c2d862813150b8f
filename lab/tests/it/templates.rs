//! The nodes that `rumormill-lab new` generates pass the first challenge, if their interpreter or compiler is
//! installed.

use std::path::Path;
use std::process::Command;

fn lab() -> Command {
    Command::new(env!("CARGO_BIN_EXE_rumormill-lab"))
}

/// Whether a command succeeds, for example because a compiler is installed.
fn succeeds(command: &str, folder: &Path) -> bool {
    let mut words = command.split(' ');
    let program = words.next().unwrap();
    Command::new(program).args(words).current_dir(folder).output().is_ok_and(|done| done.status.success())
}

#[test]
fn every_template_passes_the_first_challenge() {
    for (language, tool) in [
        ("python", "python3 --version"),
        ("go", "go version"),
        ("javascript", "node --version"),
        ("java", "javac -version"),
        ("rust", "cargo --version"),
    ] {
        let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("new").join(language);
        let _ = std::fs::remove_dir_all(&folder);
        let made = lab().args(["new", language]).arg(&folder).output().unwrap();
        let output = String::from_utf8(made.stdout).unwrap();
        assert!(made.status.success(), "{language}: {output}");
        let again = lab().args(["new", language]).arg(&folder).output().unwrap();
        assert_eq!(again.status.code(), Some(2), "{language}: existing files must not be overwritten");
        if !succeeds(tool, &folder) {
            continue;
        }
        // The printed commands, as a user would type them. The last one runs the test.
        let commands: Vec<&str> = output.lines().filter_map(|line| line.strip_prefix("  ")).skip(1).collect();
        let (test, builds) = commands.split_last().unwrap();
        for build in builds {
            let build = build.replace("cargo build", "cargo build --offline");
            assert!(succeeds(&build, &folder), "{language}: {build}");
        }
        let args = test.strip_prefix("rumormill-lab ").unwrap().replace("--time-limit 10", "--time-limit 1");
        let done = lab().args(args.split(' ')).current_dir(&folder).output().unwrap();
        let output = String::from_utf8(done.stdout).unwrap();
        assert_eq!(done.status.code(), Some(0), "{language}: {output}");
    }
}
