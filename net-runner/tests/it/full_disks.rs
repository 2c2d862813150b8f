//! Full disks in a cluster. While no majority can store a write, the primary keeps its role, serves reads and refuses
//! writes.

use std::io::{BufRead as _, Write as _};
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use crate::support::{Folder, Node, until};

/// Three voters. The first starts alone, and is therefore the primary.
fn start(folder: &Folder) -> Vec<Node> {
    start_with(folder, 3, "--redis-primary=majority")
}

fn start_with(folder: &Folder, size: usize, mode: &str) -> Vec<Node> {
    let mut nodes: Vec<Node> = Vec::new();
    for name in &["n1", "n2", "n3", "n4", "n5"][..size] {
        let data = folder.at(name);
        let join = nodes.first().map(|first| first.join("n1"));
        let options = [mode, "--data-dir", &data].into_iter().chain(join.as_deref());
        nodes.push(Node::with_redis(name, &options.collect::<Vec<_>>()));
    }

    until("all are ready", || nodes.iter().all(Node::is_ready));
    let others = size - 1;
    nodes[0].resp().expect(&[("SET session ada", "+OK"), (&format!("WAIT {others} 0"), &format!(":{others}"))]);
    nodes
}

/// Returns the reply, or an empty string if the connection closes because the result is unknown.
fn write(node: &Node, bytes: usize) -> String {
    let mut stream = node.resp().0;
    let mut reply = String::new();
    let sent = stream.get_mut().write_all(format!("SETRANGE page {bytes} x\r\n").as_bytes());
    let _ = sent.and_then(|()| stream.read_line(&mut reply));
    reply
}

/// Writes until full disks prevent that. One connection must then outlast the timeout of a term.
fn assert_read_only(node: &Node, bytes: usize) {
    until("writes are refused", || write(node, bytes).starts_with("-MISCONF no majority"));

    // The pauses add up to 5 s.
    let mut client = node.resp();
    for _ in 0..25 {
        assert!(write(node, bytes).starts_with("-MISCONF"));
        client.expect(&[("DEL session", "-MISCONF ..."), ("GET session", "ada")]);
        sleep(Duration::from_millis(200));
    }
}

/// Makes the node's disk appear full. The limit leaves space for a vote, which is saved in place.
fn fill_disk(node: &Node) {
    node.limit_file_bytes(1_024);
}

#[test]
#[ignore = "slow"]
fn a_primary_keeps_its_readers_whichever_majority_cannot_write() {
    let folder = Folder::new("full-disks");
    let mut nodes = start(&folder);
    let mut reader = nodes[0].resp();

    // One full disk leaves a majority.
    fill_disk(&nodes[1]);
    assert_eq!(write(&nodes[0], 0), ":1\r\n");

    let mut check = |primary: &Node, names: &str| {
        assert_read_only(primary, 0);

        let cause = format!("the disk is full on {names};");
        let (status, health) = primary.ask("GET", "/health", "");
        assert!(status == 503 && health.contains(&cause), "{health}");
        assert!(primary.log.lock().unwrap().try_iter().any(|line| line.contains(&cause)));
        assert_eq!(reader.ask("GET session"), "ada");
    };

    // The second full disk is that of the other follower, and then the primary's own.
    for (second, names) in [(2, "n2, n3"), (0, "n1, n2")] {
        fill_disk(&nodes[second]);
        check(&nodes[0], names);
        assert_eq!(nodes[0].status("GET", "/ready?redis", "") == 200, second != 0);

        nodes[second].lift_file_limit();
        until("writes resume", || write(&nodes[0], 0) == ":1\r\n");
        assert_eq!(nodes[0].status("GET", "/health", ""), 200);
    }

    // A full disk and a crash leave no majority either.
    nodes.pop().unwrap().crash();
    check(&nodes[0], "n2");
}

#[test]
fn a_leave_names_the_members_whose_full_disks_delay_it() {
    let folder = Folder::new("full-peers");
    let nodes = start_with(&folder, 3, "--redis-primary=off");
    let leave = |wait| nodes[0].ctl_output(&["leave", "--wait", wait]);

    for node in &nodes[1..] {
        fill_disk(node);
    }
    until("the error names both members", || {
        let refused = leave("1");
        assert!(!refused.status.success(), "no other disk stores the data");
        String::from_utf8(refused.stderr).unwrap().contains("members: n2 is not ready, n3 is not ready")
    });

    nodes[1].lift_file_limit();
    assert!(leave("60").status.success(), "one full disk should not prevent the leave");
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_voter_leaves_beside_a_full_disk_only_if_writes_continue() {
    for size in 2..=5 {
        let folder = Folder::new("full-voter");
        let mut nodes = start_with(&folder, size, "--redis-primary=majority");
        let leaver = nodes.pop().unwrap();
        let leave = |wait| leaver.ctl_output(&["leave", "--wait", wait]);
        let full = &nodes[size - 2];
        fill_disk(full);
        until("the disk rejects a write", || {
            full.status("PUT", "/keys/a", "1");
            !full.is_ready()
        });

        // With fewer than five members, the leave is refused for as long as the disk is full.
        if size < 5 {
            let expected = format!("n{} has a full disk (free some space there", size - 1);
            until("the error names the member", || {
                let refused = leave("1");
                assert!(!refused.status.success(), "{size} members");
                String::from_utf8(refused.stderr).unwrap().contains(&expected)
            });
            until("writes continue", || size == 2 || write(&leaver, 0) == ":1\r\n");
            full.lift_file_limit();
        }

        let left = leave("60");
        assert!(left.status.success(), "{size} members: {left:?}");
        drop(leaver);
        until("writes continue without the node", || write(&nodes[0], 0) == ":1\r\n");
    }
}

/// A small file system, until it is dropped.
struct Mount(String);

impl Mount {
    fn remove_filler(&self) {
        std::fs::remove_file(format!("{}/filler", self.0)).unwrap();
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = Command::new("umount").args(["-l", &self.0]).status();
    }
}

/// Three disks of 32 MiB, on each of which a file `filler` leaves this much space.
fn small_disks(folder: &Folder, free_bytes: usize) -> [Mount; 3] {
    ["n1", "n2", "n3"].map(|name| {
        let path = folder.at(name);
        std::fs::create_dir(&path).unwrap();
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", "size=32m", "disk", &path]).status();
        assert!(mounted.unwrap().success());
        std::fs::write(format!("{path}/filler"), vec![0; (32 << 20) - free_bytes]).unwrap();
        Mount(path)
    })
}

#[test]
#[ignore = "needs permission to mount a file system"]
fn equal_disks_that_fit_only_small_batches_keep_one_primary_until_space_is_freed() {
    let folder = Folder::new("equal-disks");
    let mounts = small_disks(&folder, 1 << 19);
    let nodes = start(&folder);

    assert_read_only(&nodes[2], 700_000);

    for mount in &mounts {
        mount.remove_filler();
    }
    until("writes resume", || write(&nodes[2], 700_000) == ":700001\r\n");
}

#[test]
#[ignore = "needs permission to mount a file system"]
fn only_a_write_that_exceeds_the_disks_fails_until_space_is_freed() {
    let folder = Folder::new("large-write");
    let mounts = small_disks(&folder, 3 << 20);
    let nodes = start(&folder);

    // Each rejection can move the role, so three of them can reach every disk.
    for _ in 0..3 {
        until("the large write is refused", || write(&nodes[2], 3_500_000).starts_with("-MISCONF"));
        until("a small write succeeds", || write(&nodes[2], 0) == ":1\r\n");
    }

    for mount in &mounts {
        mount.remove_filler();
    }
    until("the large write fits", || write(&nodes[2], 3_500_000) == ":3500001\r\n");
}
