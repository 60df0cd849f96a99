//! Secrets and configs with the real binaries on the real kernel: where they are visible, and where they are not.

use std::{fs, path::Path, process::Command};

use roster_tests::{
    cluster::Cluster,
    drive::{Rctl, is_running, pid},
    lab::{Daemon, cluster::TestCluster},
    wait,
};
use serde_json::Value;

const SPEC: &str = "name: shop
services:
  web:
    image: roster-hello
    network_mode: none
    init: true
    command: sleep inf
    stop_grace_period: 1s
    secrets:
    - password
    - {source: token, target: /etc/app/token, uid: '33', gid: '33', mode: 0400}
    configs: [motd]
    deploy: {restart_policy: {delay: 0s}}
secrets:
  password: {file: ./password.txt}
  token: {environment: TOKEN}
configs:
  motd: {content: 'hello, friends'}
";

/// These values must appear nowhere but in the containers.
const PASSWORD: &str = "correct-horse-battery-staple";
const CHANGED: &str = "another-horse-battery-staple";

fn read(cluster: &impl Rctl, path: &str) -> String {
    cluster.ok(&["exec", "web.1", "cat", path])
}

fn write_password(cluster: &impl Rctl, password: &str) {
    fs::write(cluster.spec_file().with_file_name("password.txt"), password).expect("the directory is ours");
}

/// The files under `below` that contain the text, except its source files.
fn found(text: &str, below: &Path) -> String {
    let mut search = Command::new("grep");
    search
        .args(["-r", "-l", "-a", "-F", "--exclude=password.txt", "--exclude=.env", "--devices=skip", "-e", text])
        .arg(below);
    String::from_utf8_lossy(&search.output().expect("grep is there").stdout).into_owned()
}

#[test]
#[ignore = "needs root"]
fn only_the_container_sees_what_is_in_a_secret() {
    let mut cluster = Cluster::start();
    write_password(&cluster, PASSWORD);
    fs::write(cluster.spec_file().with_file_name(".env"), "TOKEN=t0k3n-of-the-test\n").expect("the directory is ours");
    let spec = cluster.spec(SPEC).to_string_lossy().into_owned();
    let plan = cluster.rctl(&["plan", &spec]);
    assert!(plan.code == 2 && plan.stdout.contains("+ secret shop_password  create\n"), "{plan:?}");
    cluster.apply(SPEC);
    assert_eq!(read(&cluster, "/run/secrets/password"), PASSWORD);
    assert_eq!(read(&cluster, "/etc/app/token"), "t0k3n-of-the-test");
    assert_eq!(read(&cluster, "/motd"), "hello, friends");
    let rights = cluster.ok(&["exec", "web.1", "stat", "-c", "%a %u:%g", "/run/secrets/password", "/etc/app/token"]);
    assert_eq!(rights, "444 0:0\n400 33:33\n");
    let refused = cluster.rctl(&["exec", "web.1", "sh", "-c", "echo x > /run/secrets/password"]);
    assert!(refused.code != 0 && refused.stderr.contains("Read-only file system"), "{refused:?}");
    let motd = cluster.spec_file().to_string_lossy().into_owned();
    let refused = cluster.rctl(&["cp", &motd, "web.1:/run/secrets/password"]);
    assert!(refused.code == 1 && refused.stderr.contains("is a mount point"), "{refused:?}");
    assert_eq!(read(&cluster, "/run/secrets/password"), PASSWORD);
    let mounts = cluster.ok(&["exec", "web.1", "cat", "/proc/self/mountinfo"]);
    let secret = mounts.lines().find(|line| line.contains(" /run/secrets/password ")).unwrap_or_default();
    assert!(secret.contains(" - tmpfs "), "{mounts}");

    // New content changes the spec, even under the same name.
    assert!(cluster.rctl(&["plan", &spec]).stdout.starts_with("= shop/web  unchanged\n"));
    let before = pid(&cluster.until_running(1)[0]);
    write_password(&cluster, CHANGED);
    let plan = cluster.rctl(&["plan", &spec]).stdout;
    assert!(plan.starts_with("~ secret shop_password  changed\n~ shop/web  update\n"), "{plan}");
    cluster.apply(SPEC);
    assert_eq!(read(&cluster, "/run/secrets/password"), CHANGED);
    assert_ne!(pid(&cluster.until_running(1)[0]), before);

    // The secret is still available after the agent, the controller or the container dies.
    for round in 0..3 {
        let pid = pid(&cluster.until_running(1)[0]);
        match round {
            0 => {
                cluster.kill_agent();
                cluster.start_agent();
            }
            1 => {
                cluster.kill_controller();
                cluster.start_controller();
            }
            _ => {}
        }
        roster_tests::cluster::signal(pid, nix::sys::signal::Signal::SIGKILL);
        wait::until("another container", || {
            let tasks = cluster.tasks();
            let is_new = |task: &Value| is_running(task) && roster_tests::drive::pid(task) != pid;
            if tasks.iter().any(is_new) { Ok(()) } else { Err(tasks) }
        });
        assert_eq!(read(&cluster, "/run/secrets/password"), CHANGED);
    }

    // The content appears neither in command output nor on disk.
    let mut output = String::new();
    for command in [
        &["secret", "ls", "-o", "json"][..],
        &["events", "-o", "json"],
        &["inspect", "web", "-o", "json"],
        &["inspect", "--compose", "shop"],
        &["inspect", "web.1", "-o", "json"],
    ] {
        output += &cluster.ok(command);
    }
    assert!(output.contains("shop_password"), "{output}");
    for text in [PASSWORD, CHANGED, "t0k3n-of-the-test"] {
        assert!(!output.contains(text), "{output}");
        assert_eq!(found(text, &cluster.path("")), "");
    }
    cluster.ok(&["rm", "shop"]);
    assert_eq!(cluster.ok(&["secret", "ls", "-q"]) + &cluster.ok(&["config", "ls", "-q"]), "");
    wait::until("the agent to forget them", || {
        let left = found(CHANGED, &cluster.path("run"));
        if left.is_empty() { Ok(()) } else { Err(left) }
    });
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_manually_created_secret_can_be_used_by_compose_files() {
    let cluster = Cluster::start();
    let file = |text: &str| {
        let path = cluster.path("secret.txt");
        fs::write(&path, text).expect("the directory is ours");
        path.to_string_lossy().into_owned()
    };
    let external = "name: shop\nservices: {web: {image: roster-hello, network_mode: none, init: true, command: sleep inf, \
                    secrets: [key]}}\nsecrets: {key: {external: true}}\n";
    let missing = cluster.rctl(&["apply", &cluster.spec(external).to_string_lossy()]);
    assert!(missing.code == 1 && missing.stderr.contains("`rctl secret create key FILE` creates it"), "{missing:?}");
    assert_eq!(cluster.ok(&["secret", "create", "key", &file("one")]), "key\n");
    let twice = cluster.rctl(&["secret", "create", "key", &file("two")]);
    assert!(twice.code == 1 && twice.stderr.contains("`--replace` replaces its content"), "{twice:?}");
    cluster.apply(external);
    assert_eq!(read(&cluster, "/run/secrets/key"), "one");

    cluster.ok(&["secret", "create", "--replace", "key", &file("two")]);
    assert_eq!(read(&cluster, "/run/secrets/key"), "one");
    cluster.apply(external);
    assert_eq!(read(&cluster, "/run/secrets/key"), "two");
    let listed = cluster.ok(&["secret", "ls"]);
    assert!(listed.contains("key") && listed.contains("3 B") && listed.contains("shop/web"), "{listed}");
    let used = cluster.rctl(&["secret", "rm", "key"]);
    assert!(used.code == 1 && used.stderr.contains("is used by service shop/web"), "{used:?}");
    let large = cluster.rctl(&["config", "create", "large", &file(&"x".repeat((1 << 20) + 1))]);
    assert!(large.code == 1 && large.stderr.contains("larger than 1 MiB"), "{large:?}");
    // The output of `inspect --compose` can be applied again although it omits the secrets' content.
    let again = cluster.ok(&["inspect", "--compose", "shop"]);
    assert!(cluster.rctl(&["plan", &cluster.spec(&again).to_string_lossy()]).stdout.contains("unchanged"), "{again}");
    cluster.ok(&["rm", "shop"]);
    assert_eq!(cluster.ok(&["secret", "rm", "key"]), "removed key\n");
    cluster.down();
}

/// Reads the secret in a container on each host.
fn until_read_everywhere(cluster: &TestCluster, count: usize) {
    cluster.until_running(count);
    for task in cluster.tasks() {
        let name = task["name"].as_str().unwrap_or_default();
        assert_eq!(cluster.ok(&["exec", name, "cat", "/run/secrets/password"]), PASSWORD, "{name}");
    }
}

#[test]
#[ignore = "needs root"]
fn a_secret_outlives_the_hosts_that_have_its_key() {
    let cluster = TestCluster::up(3, 3);
    write_password(&cluster, PASSWORD);
    let spec = SPEC.replace("    - {source: token, target: /etc/app/token, uid: '33', gid: '33', mode: 0400}\n", "");
    let spec = spec.replace("  token: {environment: TOKEN}\n", "");
    let with = |replicas: usize| spec.replace("deploy: {", &format!("deploy: {{replicas: {replicas}, "));
    cluster.apply(&with(3));
    until_read_everywhere(&cluster, 3);

    let leader = cluster.leader();
    cluster.signal(&leader, Daemon::Controller, nix::sys::signal::Signal::SIGKILL);
    // The next leader encrypts and decrypts with its own copy of the key.
    cluster.apply(&with(6));
    until_read_everywhere(&cluster, 6);

    // A controller that lacks the key receives a copy, as one that joins does. A backup also contains the key.
    let keys = |name: &str| cluster.host(name).data.join("controller/keys");
    fs::remove_dir_all(keys(&leader)).expect("it had the key");
    cluster.start_daemon(&leader, Daemon::Controller);
    wait::until("every controller to have the same key", || {
        let names = |host: &str| -> Vec<_> {
            let entries = fs::read_dir(keys(host)).into_iter().flatten().flatten();
            entries.map(|entry| entry.file_name()).collect()
        };
        let all = ["h1", "h2", "h3"].map(names);
        if all[0].len() == 1 && all.iter().all(|names| *names == all[0]) { Ok(()) } else { Err(all) }
    });
    let backup = cluster.spec_file().with_file_name("cluster.backup").to_string_lossy().into_owned();
    cluster.ok(&["cluster", "backup", &backup]);
    for name in ["h1", "h2", "h3"] {
        cluster.signal(name, Daemon::Controller, nix::sys::signal::Signal::SIGKILL);
        fs::remove_dir_all(cluster.host(name).data.join("controller")).expect("it was there");
    }
    cluster.start_daemon("h1", Daemon::Controller);
    wait::until("h1 to take the backup", || {
        let restored = cluster.on("h1").rctl(&["cluster", "restore", &backup]);
        if restored.code == 0 { Ok(()) } else { Err(restored) }
    });
    cluster.until_nodes("Ready", &["h1", "h2", "h3"]);
    let on_first = cluster.on("h1");
    on_first.ok(&["scale", "--settle=1s", "web=7"]);
    assert_eq!(on_first.ok(&["exec", "web.7", "cat", "/run/secrets/password"]), PASSWORD);
    cluster.down();
}
