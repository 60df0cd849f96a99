//! A context whose controllers are reachable only over SSH. `tests/release` covers this with a real sshd.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::PathBuf,
    process::{Command, Stdio},
};

use roster_tests::{drive::Rctl, lab::cluster::TestCluster, netns::Netns, wait};

/// Does what `ssh -W` does, with the host's network namespace. The configuration file lists those namespaces.
const SSH: &str = r#"#!/bin/sh
while [ "$1" != -- ]; do
    case $1 in -G) exit ;; -F) config=$2 ;; -W) address=$2 ;; esac
    shift
done
netns=$(sed -n "s/^$2 //p" "$config")
[ -e "$netns" ] || { echo "ssh: connect to host $2 port 22: No route to host" >&2; exit 255; }
exec nsenter --net="$netns" busybox nc "${address%:*}" "${address#*:}"
"#;

/// It has no network.
struct Laptop<'a> {
    cluster: &'a TestCluster,
    netns: Netns,
    directory: tempfile::TempDir,
}

impl Rctl for Laptop<'_> {
    fn rctl_command(&self, arguments: &[&str]) -> Command {
        let mut command = self.netns.command(self.cluster.lab.place.bin.join("rctl"));
        let directory = self.directory.path();
        command.env_clear().env("PATH", format!("{}:/usr/bin:/bin", directory.display()));
        command.env("ROSTER_CONFIG", directory.join("config.yaml")).args(arguments).stdin(Stdio::null());
        command
    }

    fn spec_file(&self) -> PathBuf {
        self.directory.path().join("compose.yaml")
    }

    fn logs(&self) -> String {
        self.cluster.logs()
    }
}

#[test]
#[ignore = "needs root"]
fn commands_work_over_ssh_and_fail_over_to_another_host() {
    let cluster = TestCluster::up_with_short_heartbeat(3, 3);
    let laptop = Laptop { cluster: &cluster, netns: Netns::new().unwrap(), directory: tempfile::tempdir().unwrap() };
    let path = |name: &str| laptop.directory.path().join(name).display().to_string();
    fs::write(path("ssh"), SSH).unwrap();
    fs::set_permissions(path("ssh"), fs::Permissions::from_mode(0o755)).unwrap();
    let hosts = ["h1", "h2"].map(|name| format!("lab@{name} {}\n", cluster.host(name).netns_file().display()));
    fs::write(path("config"), hosts.concat()).unwrap();
    cluster.ok(&["user", "add", "ann", "--role", "admin", "--out", &path("ann.json")]);

    // A file that cannot be written revokes nothing, so the steps below still work.
    let refused = cluster.rctl(&["user", "add", "ann", "--role", "admin", "--out", &path("config/ann.json")]);
    assert!(refused.code == 1 && refused.stderr.contains("nothing was changed"), "{refused:?}");

    let (credentials, config) = (path("ann.json"), path("config"));
    laptop.ok(&[
        "context",
        "set",
        "lab",
        "--from",
        &credentials,
        "--use",
        "--ssh-config",
        &config,
        "--at=ssh://lab@h9",
    ]);
    let refused = laptop.rctl(&["ps"]);
    let hint = format!("No route to host; `ssh -F {config} lab@h9` must log in");
    assert!(refused.code == 1 && refused.stderr.contains(&hint), "{refused:?}");

    // h2 is a jump host for the controller on h3.
    let route = format!("--at=ssh://lab@h9,ssh://lab@h1,ssh://lab@h2/{}", cluster.host("h3").address());
    laptop.ok(&["context", "set", "lab", &route]);
    laptop.apply("name: s\nservices:\n  web: {image: roster-hello, init: true}\n");
    assert_eq!(laptop.ok(&["exec", "web", "echo", "through"]), "through\n");

    let before = fs::read(path("lab.json")).unwrap();
    assert!(laptop.ok(&["context", "set", "lab", "--refresh"]).contains("ssh://lab@h1"));
    assert_ne!(fs::read(path("lab.json")).unwrap(), before, "the certificate is renewed");

    cluster.kill("h1");
    wait::until("a change through h2", || {
        let output = laptop.rctl(&["node", "label", "h3", "route=ssh"]);
        if output.code == 0 { Ok(()) } else { Err(output) }
    });
    drop(laptop);
    cluster.down();
}
