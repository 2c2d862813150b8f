//! The unit and the manual's drop-ins, as the oldest supported systemd reads them.

use std::fs;

use rumormill_cluster::runner::identity::new_secret;

use crate::support::{Folder, Node, secret};

const UNIT: &str = include_str!("../../rumormill-net.service");
const UNIT_NAME: &str = "rumormill-net.service";

/// The directives that version 247 knows. An older systemd only warns of an unknown one, so check a new directive in the
/// source or with `systemd-analyze verify` of that version before you add it.
const KNOWN_TO_247: &str = "After AssertPathExists CapabilityBoundingSet Description DynamicUser Environment ExecStart \
    LimitNOFILE LoadCredential LockPersonality MemoryDenyWriteExecute NoNewPrivileges PrivateDevices PrivateTmp \
    ProcSubset ProtectClock ProtectControlGroups ProtectHome ProtectHostname ProtectKernelLogs ProtectKernelModules \
    ProtectKernelTunables ProtectProc ProtectSystem Restart RestartPreventExitStatus RestartSec \
    RestrictAddressFamilies RestrictNamespaces RestrictRealtime RestrictSUIDSGID StartLimitIntervalSec StateDirectory \
    StateDirectoryMode SystemCallArchitectures SystemCallFilter TimeoutStartSec TimeoutStopSec Type UMask WantedBy \
    Wants WatchdogSec";

/// The directives of the unit and of the drop-ins, each with its value.
fn directives() -> Vec<(String, String)> {
    let page = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/operating/configuration.md")).unwrap();
    let drop_ins = page.split("```ini\n").skip(1).map(|rest| rest.split_once("```").unwrap().0);

    let lines = [UNIT].into_iter().chain(drop_ins).flat_map(str::lines);
    let assignments = lines.filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once('='));
    assignments.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// Expands those specifiers of version 247 that the unit uses, with `root` in place of `/run` and `/var/lib`.
fn expand(value: &str, root: &str) -> String {
    value.replace("%t", root).replace("%S", root).replace("%n", UNIT_NAME)
}

/// Writes the secret and a token where systemd puts the credentials. Returns that directory.
fn load_credentials(root: &Folder) -> String {
    let credentials = root.at(&format!("credentials/{UNIT_NAME}"));
    fs::create_dir_all(&credentials).unwrap();
    fs::write(format!("{credentials}/secret"), secret()).unwrap();
    fs::write(format!("{credentials}/tokens"), format!("admin {}", new_secret())).unwrap();
    credentials
}

#[test]
fn systemd_247_knows_every_directive_and_specifier() {
    for (name, value) in directives() {
        assert!(KNOWN_TO_247.split(' ').any(|known| known == name), "{name}");
        assert!(!expand(&value, "/run").contains('%'), "{name}={value}");
    }
}

#[test]
fn the_unit_allows_as_long_for_a_start_as_the_stateful_set() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/statefulset/statefulset.yaml");
    let manifest = fs::read_to_string(path).unwrap();
    let (_, probe) = manifest.split_once("startupProbe:").unwrap();
    let field = |name| probe.lines().find_map(|line| line.trim().strip_prefix(name)).unwrap().parse::<u32>().unwrap();
    let probe_limit_s = field("periodSeconds: ") * field("failureThreshold: ");

    assert!(directives().contains(&("TimeoutStartSec".into(), probe_limit_s.to_string())));
}

#[test]
fn the_unit_and_its_drop_in_pass_the_secret_and_the_tokens() {
    let root = Folder::new("credentials");
    let credentials = load_credentials(&root);
    let assignments = directives().into_iter().filter(|(name, _)| name == "Environment");
    let assignments: Vec<_> = assignments.map(|(_, value)| expand(&value, root.path().to_str().unwrap())).collect();
    let mut variables: Vec<_> = assignments.iter().map(|assignment| assignment.split_once('=').unwrap()).collect();
    variables.push(("CREDENTIALS_DIRECTORY", &credentials));

    // The node has a peer port, so it would not start without its secret.
    let node = Node::start_with_variables("n1", &[], &variables);

    assert_eq!(node.status("PUT", "/keys/a", "b"), 401);
}

#[test]
fn the_option_overrides_the_credential() {
    let root = Folder::new("unused-credential");
    let credentials = load_credentials(&root);

    let node = Node::start_with_variables(
        "n1",
        &["--tokens-file=off"],
        &[("RUMORMILL_SECRET", secret()), ("CREDENTIALS_DIRECTORY", &credentials)],
    );

    assert_eq!(node.status("PUT", "/keys/a", "b"), 200);
}
