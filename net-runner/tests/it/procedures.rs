//! The procedures of `docs/operating`. Each is followed by a restart of every node with unchanged options.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::{fs, process};

use crate::support::ctl::{ctl, ctl_with};
use crate::support::resp::REDIS;
use crate::support::{Folder, Node, output, until};

fn new_secret() -> String {
    String::from_utf8(output(&["new-secret"]).stdout).unwrap().trim().into()
}

/// Machines with fixed addresses, options and directories. They are numbered from 1.
struct Site {
    folder: Folder,
    network: u8,
    options: BTreeMap<u8, Vec<String>>,
    running: BTreeMap<u8, Node>,
    writes: u32,
}

impl Site {
    fn new() -> Self {
        static NETWORKS: AtomicU8 = AtomicU8::new(0);
        let site = Self {
            folder: Folder::new("procedure"),
            network: NETWORKS.fetch_add(1, Relaxed),
            options: BTreeMap::new(),
            running: BTreeMap::new(),
            writes: 0,
        };
        site.write_secrets(&[&new_secret()]);
        site
    }

    /// Three voters with one list of seeds, and a first key.
    fn with_three() -> Self {
        let mut site = Self::new();
        site.install(&[1, 2, 3], &[1, 2, 3]);
        site.check();
        site
    }

    /// The port is below those that the system assigns, and differs between test processes.
    fn address(&self, machine: u8) -> String {
        format!("127.77.{}.{machine}:{}", self.network, 10_000 + process::id() % 20_000)
    }

    fn write_secrets(&self, secrets: &[&str]) {
        fs::write(self.folder.at("secret"), secrets.join("\n")).unwrap();
    }

    fn directory(&self, machine: u8) -> String {
        self.folder.at(&format!("n{machine}"))
    }

    fn install(&mut self, machines: &[u8], seeds: &[u8]) {
        let seeds: Vec<_> = seeds.iter().map(|seed| format!("n{seed}@{}", self.address(*seed))).collect();
        for &machine in machines {
            let mut options = vec![
                REDIS.into(),
                format!("--listen={}", self.address(machine)),
                format!("--secret-file={}", self.folder.at("secret")),
                format!("--data-dir={}", self.folder.at("")),
            ];
            options.extend(seeds.iter().map(|seed| format!("--join={seed}")));
            self.options.insert(machine, options);
            self.start(machine);
        }
    }

    fn start(&mut self, machine: u8) {
        let options: Vec<_> = self.options[&machine].iter().map(String::as_str).collect();
        let node = Node::start_with_variables(&format!("n{machine}"), &options, &[("RUMORMILL_EXPECT_MEMBERS", "")]);
        self.running.insert(machine, node);
    }

    fn stop(&mut self, machine: u8) {
        assert!(self.running.remove(&machine).unwrap().stop().success());
    }

    fn crash(&mut self, machine: u8) {
        self.running.remove(&machine).unwrap().crash();
    }

    #[track_caller]
    fn ctl(&self, machine: u8, args: &[&str]) {
        let done = self.running[&machine].ctl_output(args);
        assert!(done.status.success(), "{args:?}: {}", String::from_utf8_lossy(&done.stderr));
    }

    fn retire(&mut self, machine: u8) {
        self.ctl(machine, &["leave", "--wait", "60"]);
        self.stop(machine);
    }

    /// Waits until exactly the running nodes are members and voters. Then writes a key, and reads all keys everywhere.
    fn check(&mut self) {
        let names: Vec<_> = self.running.keys().map(|machine| format!("n{machine}")).collect();
        for node in self.running.values() {
            until("the running nodes are the cluster", || {
                let cluster = node.json("/members");
                let has_members = cluster["members"].as_object().is_some_and(|members| members.keys().eq(&names));
                let has_voters = names.len() == 1 || cluster["redis_voters"] == serde_json::json!(names);
                has_members && has_voters && node.status("GET", "/ready?redis", "") == 200
            });
        }

        let writer = self.running.values().next().unwrap();
        until("a write succeeds", || writer.status("PUT", &format!("/keys/write{}", self.writes), "1") == 200);
        self.writes += 1;
        (0..self.writes).for_each(|write| self.check_key(&format!("write{write}"), 200));
    }

    fn check_key(&self, key: &str, status: u16) {
        for node in self.running.values() {
            assert_eq!(node.status("GET", &format!("/keys/{key}"), ""), status, "{key}");
        }
    }

    /// Restarts one node at a time, each with these additional options.
    fn roll(&mut self, more: &[&str]) {
        for machine in self.running.keys().copied().collect::<Vec<_>>() {
            self.stop(machine);
            self.options.get_mut(&machine).unwrap().extend(more.iter().map(|option| (*option).to_owned()));
            self.start(machine);
            self.check();
        }
    }

    /// Checks the cluster now, through a rolling restart, and after a crash of all nodes.
    fn outlast_restarts(&mut self) {
        self.check();
        self.roll(&[]);

        let machines: Vec<_> = self.running.keys().copied().collect();
        machines.iter().for_each(|machine| self.crash(*machine));
        machines.iter().for_each(|machine| self.start(*machine));
        self.check();
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn the_first_seed_is_replaced_by_a_new_machine_and_returns_later() {
    let mut site = Site::with_three();

    site.install(&[4], &[1, 2, 3]);
    site.check();
    site.retire(1);
    site.outlast_restarts();

    site.start(1);
    site.outlast_restarts();
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_cluster_shrinks_to_one_node_and_grows_again() {
    let mut site = Site::with_three();

    site.crash(1);
    site.ctl(3, &["remove", "n1"]);
    site.outlast_restarts();

    site.retire(2);
    site.outlast_restarts();

    site.install(&[4, 5], &[3]);
    site.outlast_restarts();
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_majority_that_is_permanently_gone_is_removed() {
    let mut site = Site::with_three();

    for machine in [1, 2] {
        site.crash(machine);
    }
    site.ctl(3, &["remove", "n1"]);
    site.ctl(3, &["remove", "n2"]);

    until("the last node is the primary", || site.running[&3].json("/members")["redis_primary"] == "n3");
    // The latest writes may be missing.
    site.writes = 0;
    site.outlast_restarts();
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_node_recovers_from_the_loss_of_its_directory_and_from_an_old_copy() {
    let mut site = Site::with_three();
    let copy = site.folder.path().join("copy");

    site.stop(1);
    fs::rename(site.directory(1), &copy).unwrap();
    site.start(1);
    site.outlast_restarts();

    site.stop(1);
    fs::remove_dir_all(site.directory(1)).unwrap();
    fs::create_dir(site.directory(1)).unwrap();
    for file in fs::read_dir(&copy).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), site.folder.path().join("n1").join(file.file_name())).unwrap();
    }
    site.start(1);
    site.outlast_restarts();
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_backup_is_restored_into_a_new_cluster() {
    let old = Site::with_three();
    assert_eq!(old.running[&1].status("PUT", "/keys/saved", "1"), 200);
    let backup = ctl(&old.running[&2], &["export"]);
    drop(old);

    let mut new = Site::with_three();
    ctl_with(&new.running[&3], &["import"], &backup);

    new.outlast_restarts();
    new.check_key("saved", 200);
}

#[test]
#[ignore = "slow; the gate runs it"]
fn two_clusters_with_one_secret_stay_apart_until_they_are_merged() {
    let mut site = Site::with_three();
    assert_eq!(site.running[&1].status("PUT", "/keys/first", "1"), 200);
    site.retire(3);
    let first = std::mem::take(&mut site.running);
    site.writes = 0;

    site.install(&[4, 5], &[4, 5]);
    site.outlast_restarts();
    site.check_key("first", 404);

    site.ctl(4, &["join", &format!("n1@{}", site.address(1))]);
    site.running.extend(first);
    site.outlast_restarts();
    site.check_key("first", 200);
}

#[test]
#[ignore = "slow; the gate runs it"]
fn the_secret_the_cluster_name_and_the_capacities_change_in_a_running_cluster() {
    let mut site = Site::with_three();
    let (old, new) = (&*fs::read_to_string(site.folder.at("secret")).unwrap(), &*new_secret());

    site.write_secrets(&[old, new]);
    site.roll(&["--cluster-name=shop"]);
    site.write_secrets(&[new, old]);
    site.roll(&["--max-memory=2GiB"]);
    site.write_secrets(&[new]);

    site.outlast_restarts();
}
