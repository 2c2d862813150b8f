//! The command `explore`: its output, its trail files and its usage errors.

use std::path::Path;
use std::process::Command;

use crate::cli::lab;

#[test]
fn a_search_counts_a_documented_limit_and_goes_on() {
    let command =
        "explore --nodes 2 --writes store,delete --removals 1 --crashes 0 --detours 3 --greeted --clocks shared";

    let (status, out, err) = lab(&command.split(' ').collect::<Vec<_>>());

    assert_eq!(status, Some(0), "{out}{err}");
    assert!(out.contains("Documented limit: a removed node's write"), "{out}");
    assert!(out.contains("No violation within 3 detours"), "{out}");
}

#[test]
#[ignore = "slow; the gate runs it"]
fn command_reports_and_replays_a_trail() {
    let lab = |args: &[&str]| {
        let done = Command::new(env!("CARGO_BIN_EXE_rumormill-lab")).arg("explore").args(args).output().unwrap();
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        (done.status.code(), text(done.stdout), text(done.stderr))
    };
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join("crash.trail").display().to_string();
    let calm = ["--greeted", "--depth", "4"];

    let (status, out, err) = lab(&[&calm[..], &["--crashes", "0"]].concat());
    assert_eq!(status, Some(0), "{out}{err}");
    assert!(out.contains("No violation within depth 4") && out.contains("per second"), "{out}");

    let (status, out, err) = lab(&[&calm[..], &["--without", "views", "--trail-out", &file]].concat());
    assert_eq!(status, Some(1), "{out}{err}");
    assert!(out.contains("reports agreement") && out.contains("\ncrash n"), "{out}");

    let (status, out, err) = lab(&["--trail", &file]);
    assert_eq!(status, Some(1), "{out}{err}");
    assert!(
        out.contains("reports agreement") && out.contains("On the heap the nodes produce the same output"),
        "{out}"
    );

    let (status, out, err) = lab(&["--from", &file, "--crashes", "0", "--writes", "none", "--depth", "1"]);
    assert_eq!(status, Some(1), "{out}{err}");

    let (status, out, err) = lab(&["--small", "n1", "--depth", "2", "--crashes", "0", "--cuts", "1", "--deaths", "1"]);
    assert_eq!(status, Some(0), "{out}{err}");

    for (args, expected) in [
        (&["--nodes", "5"][..], "from 2 to 4"),
        (&["--small", "n3"], "no n3"),
        (&["--small", "3"], "n0, n1"),
        (&["--from", "/there/is/no/such/file"], "/there/is/no/such/file"),
        (&["--writes", "set,map"], "set, counter, store or delete"),
        (&["--max-message-bytes", "10"], "max_message_bytes"),
        (&["--without", "nothing"], "Probes"),
        (&["--trail", "/there/is/no/such/file"], "/there/is/no/such/file"),
    ] {
        let (status, out, err) = lab(args);
        assert_eq!((status, out.as_str()), (Some(2), ""), "{args:?}: {err}");
        assert!(err.contains(expected), "the error for {args:?} should contain {expected:?}: {err}");
    }
}
