//! While no majority can store a write, the primary keeps its role, serves reads and refuses writes.

use std::io::{BufRead as _, Write as _};
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

use crate::support::{Folder, Node, until};

/// Three voters. The first starts alone, and is therefore the primary.
fn start(folder: &Folder) -> Vec<Node> {
    let mut nodes: Vec<Node> = Vec::new();
    for name in ["n1", "n2", "n3"] {
        let (data, join) = (folder.at(name), nodes.first().map(|first| first.join("n1")));
        let options = ["--redis-primary=majority", "--data-dir", &data].into_iter().chain(join.as_deref());
        nodes.push(Node::with_redis(name, &options.collect::<Vec<_>>()));
    }
    nodes[0].resp().expect(&[("SET session ada", "+OK"), ("WAIT 2 0", ":2")]);
    nodes
}

/// Returns the reply, or an empty string if the connection closes because the result is unknown.
fn write(node: &Node, bytes: usize) -> String {
    let (mut stream, mut reply) = (node.resp().0, String::new());
    let sent = stream.get_mut().write_all(format!("SETRANGE page {bytes} x\r\n").as_bytes());
    let _ = sent.and_then(|()| stream.read_line(&mut reply));
    reply
}

/// Writes until full disks prevent that. One connection must then outlast the timeout of a term.
fn assert_read_only(node: &Node, bytes: usize) {
    until("writes are refused", || write(node, bytes).starts_with("-MISCONF no majority"));
    let mut client = node.resp();
    for _ in 0..25 {
        assert!(write(node, bytes).starts_with("-MISCONF"));
        client.expect(&[("DEL session", "-MISCONF ..."), ("GET session", "ada")]);
        sleep(Duration::from_millis(200));
    }
}

/// The limit leaves space for a vote, which is saved in place.
fn set_full(node: &Node, is_full: bool) {
    let usual = getrlimit(Resource::Fsize);
    let current = if is_full { Some(1_024) } else { usual.current };
    prlimit(Some(Pid::from_child(&node.process)), Resource::Fsize, Rlimit { current, ..usual }).unwrap();
}

#[test]
#[ignore = "slow"]
fn a_primary_keeps_its_readers_whichever_majority_cannot_write() {
    let folder = Folder::new("full-disks");
    let mut nodes = start(&folder);
    let mut reader = nodes[0].resp();
    set_full(&nodes[1], true);
    assert_eq!(write(&nodes[0], 0), ":1\r\n");
    let mut check = |primary: &Node, names: &str| {
        assert_read_only(primary, 0);
        let ((status, health), names) = (primary.ask("GET", "/health", ""), format!("the disk is full on {names};"));
        assert!(status == 503 && health.contains(&names), "{health}");
        assert!(primary.log.lock().unwrap().try_iter().any(|line| line.contains(&names)));
        assert_eq!(reader.ask("GET session"), "ada");
    };
    for (second, names) in [(2, "n2, n3"), (0, "n1, n2")] {
        set_full(&nodes[second], true);
        check(&nodes[0], names);
        assert_eq!(nodes[0].ask("GET", "/ready?redis", "").0 == 200, second != 0);
        set_full(&nodes[second], false);
        until("writes resume", || write(&nodes[0], 0) == ":1\r\n");
        assert_eq!(nodes[0].ask("GET", "/health", "").0, 200);
    }
    drop(nodes.pop());
    check(&nodes[0], "n2");
}

/// A small file system, until it is dropped.
struct Mount(String);

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = Command::new("umount").args(["-l", &self.0]).status();
    }
}

#[test]
#[ignore = "needs permission to mount a file system"]
fn equal_disks_that_fit_only_small_batches_keep_one_primary_until_space_is_freed() {
    let folder = Folder::new("equal-disks");
    let mounts = ["n1", "n2", "n3"].map(|name| Mount(folder.at(name)));
    for Mount(path) in &mounts {
        std::fs::create_dir(path).unwrap();
        assert!(Command::new("mount").args(["-t", "tmpfs", "-o", "size=8m", "disk", path]).status().unwrap().success());
        std::fs::write(format!("{path}/filler"), vec![0; 15 << 19]).unwrap();
    }
    let nodes = start(&folder);
    assert_read_only(&nodes[2], 700_000);
    mounts.iter().for_each(|Mount(path)| std::fs::remove_file(format!("{path}/filler")).unwrap());
    until("writes resume", || write(&nodes[2], 700_000) == ":700001\r\n");
}
