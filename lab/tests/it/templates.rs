//! The nodes that `rumormill-lab new` generates. `testing/checks/guide/templates.sh` builds and runs all of them.

use crate::cli::lab;

#[test]
fn templates_overwrite_nothing_and_the_python_one_echoes() {
    let _ = std::fs::remove_dir_all(concat!(env!("CARGO_TARGET_TMPDIR"), "/new"));

    for language in ["python", "go", "javascript", "java", "rust"] {
        let command = ["new", language, &format!("new/{language}")];
        let (status, out, err) = lab(&command);
        assert!(status == Some(0) && out.contains("rumormill-lab challenge 1 --bin "), "{language}: {out}{err}");
        assert_eq!(lab(&command).0, Some(2), "{language}: existing files must not be overwritten");
    }

    // The error for an empty page has the example. Its timeout would make this test depend on how fast Python starts.
    let page = lab(&["check"]).2.replace("2000ms", "60 s");
    std::fs::write(concat!(env!("CARGO_TARGET_TMPDIR"), "/new/page.txt"), page).unwrap();
    let (status, out, err) = lab(&["check", "new/page.txt", "--bin", "new/python/node.py"]);
    assert!(status == Some(0) && !out.contains("Warning"), "{out}{err}");

    let command =
        "test -w echo --node-count 1 --time-limit 0.3 --timeout 600 --bin new/python/node.py --results new/results";
    let (status, out, err) = lab(&command.split(' ').collect::<Vec<_>>());
    assert_eq!(status, Some(0), "{out}{err}");
}
