//! The logs of containers that no longer exist, their retention, and the journal.

use std::{fs, os::unix::net::UnixDatagram, time::Duration};

use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, unshare},
};
use roster_tests::{cluster::Cluster, docker_api::DockerApi, drive::Rctl, wait};

/// A stack whose replicas print their name and this version.
fn web(version: u8, replicas: u8) -> String {
    format!(
        "name: a
services:
  web:
    image: roster-hello
    init: true
    command: [sh, -c, 'echo $$ROSTER_TASK_NAME v{version}; exec sleep inf']
    deploy: {{replicas: {replicas}, update_config: {{monitor: 0s}}}}
"
    )
}

/// Waits until `rctl logs` prints these lines, without their prefixes, in any order.
#[track_caller]
fn until_lines(cluster: &Cluster, arguments: &[&str], expected: &[&str]) {
    wait::until(&format!("{expected:?} from {arguments:?}"), || {
        let output = cluster.rctl(&[&["logs"], arguments].concat());
        let mut lines: Vec<&str> = output.stdout.lines().filter_map(|line| line.rsplit("| ").next()).collect();
        lines.sort_unstable();
        if lines == expected && output.code == 0 { Ok(()) } else { Err(format!("{output:?}")) }
    });
}

#[test]
#[ignore = "needs root"]
fn logs_outlive_updates_scaling_removal_and_the_agent() {
    let mut cluster = Cluster::start();
    cluster.apply(&web(1, 2));
    until_lines(&cluster, &["web"], &["web.1 v1", "web.2 v1"]);
    let first = cluster.tasks()[0]["id"].as_str().unwrap().to_owned();
    let refused = cluster.rctl(&["logs", "--previous", "web"]);
    assert!(refused.code == 1 && refused.stderr.contains("no log of a container that has ended"), "{refused:?}");

    cluster.apply(&web(2, 2));
    until_lines(&cluster, &["--previous", "web"], &["web.1 v1", "web.2 v1"]);
    until_lines(&cluster, &["--grep", "V2$", "-i", "a"], &["web.1 v2", "web.2 v2"]);
    cluster.ok(&["scale", "--settle=1s", "web=1"]);
    cluster.kill_agent();
    cluster.start_agent();
    until_lines(&cluster, &["web.2"], &["web.2 v1", "web.2 v2"]);
    until_lines(&cluster, &["--tail", "1", "web"], &["web.1 v2"]);

    // A stopped service still counts as existing, beside one that runs.
    cluster.apply(&format!("{}  idle: {{image: roster-hello, init: true, command: sleep inf}}\n", web(2, 1)));
    cluster.ok(&["stop", "a/web"]);
    until_lines(&cluster, &["--tail", "1", "a"], &["web.1 v2"]);
    until_lines(&cluster, &["--previous", "--since", "1h", "a"], &["web.1 v2"]);

    cluster.ok(&["rm", "a"]);
    let all = ["web.1 v1", "web.1 v2", "web.2 v1", "web.2 v2"];
    for target in ["a", "web", "a/web"] {
        until_lines(&cluster, &["--follow", target], &all);
    }
    until_lines(&cluster, &[&first], &["web.1 v1"]);
    until_lines(&cluster, &["--until", "1h", "web"], &[]);

    cluster.apply(&web(3, 1));
    until_lines(&cluster, &["web"], &["web.1 v3"]);
    assert!(cluster.rctl(&["logs", "web"]).stderr.contains("removed and created again need --since"));
    until_lines(&cluster, &["--since", "1h", "web.1"], &["web.1 v1", "web.1 v2", "web.1 v3"]);
    for (arguments, error) in [(&["absent"][..], "there is no service"), (&["--grep", "(", "web"], "unclosed group")] {
        let output = cluster.rctl(&[&["logs"], arguments].concat());
        assert!(output.code != 0 && output.stderr.contains(error), "{output:?}");
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_crash_loop_that_floods_keeps_its_first_failure_and_other_logs() {
    let mut cluster = Cluster::start();
    cluster.stop_agent();
    cluster.start_agent_with(&["--log-retention-size=1m".to_owned()]);
    cluster.apply(&web(1, 1));
    cluster.apply(&web(2, 1));
    let flood = "name: b
services:
  flood:
    image: roster-hello
    command: [sh, -c, 'echo x >> /data/n; echo attempt $$(wc -l < /data/n); seq 4000; exit 1']
    volumes: ['data:/data']
    deploy: {restart_policy: {delay: 0s, max_attempts: 19}}
volumes: {data: {}}
";
    cluster.ok(&["apply", "--detach", &cluster.spec(flood).to_string_lossy()]);
    let output = wait::until("the last attempt, and the deletion of earlier ones", || {
        let output = cluster.rctl(&["logs", "--grep", "attempt", "flood.1"]);
        let left = output.stdout.lines().count();
        let deleted = format!("node vm1 has deleted {} logs of b/flood from ", 20 - left);
        let is_pruned = output.stdout.ends_with("attempt 20\n") && left < 8 && output.stderr.contains(&deleted);
        if is_pruned { Ok(output) } else { Err(output) }
    });
    assert!(output.code == 0 && output.stdout.starts_with("attempt 1\n"), "{output:?}");
    assert!(output.stderr.contains("RETENTION_SIZE is 1 MiB"), "{output:?}");
    assert_eq!(output.stderr.lines().count(), 1, "{output:?}");
    assert_eq!(
        cluster.rctl(&["logs", "--tail", "1", "flood"]).stderr,
        "--- flood.1 on vm1: gave up after 19 restarts: exited with code 1\n"
    );
    until_lines(&cluster, &["--first-failure", "--grep", "attempt", "flood"], &["attempt 1"]);
    until_lines(&cluster, &["web"], &["web.1 v1", "web.1 v2"]);
    assert_eq!(cluster.rctl(&["logs", "web"]).stderr, "--- web.1 on vm1: stopped: replaced by a newer version\n");
    cluster.ok(&["rm", "--volumes", "b"]);
    cluster.down();
}

fn mock_journal() -> UnixDatagram {
    // The daemons inherit this thread's mount namespace, in which the test owns the journal's socket.
    unshare(CloneFlags::CLONE_NEWNS).unwrap();
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>).unwrap();
    mount(Some("tmpfs"), "/run", Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
    fs::create_dir_all("/run/systemd/journal").unwrap();
    let journal = UnixDatagram::bind("/run/systemd/journal/socket").unwrap();
    journal.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    journal
}

#[test]
#[ignore = "needs root"]
fn the_journald_driver_also_writes_to_the_journal() {
    let journal = mock_journal();
    let cluster = Cluster::start();
    cluster.apply(
        "name: a
services:
  web:
    image: roster-hello
    init: true
    command: [sh, -c, 'echo PRIORITY=0 >&2; seq 2000; exec sleep inf']
    logging: {driver: journald}
",
    );
    let task = cluster.tasks()[0]["id"].as_str().unwrap().to_owned();
    let fields = format!(
        "SYSLOG_IDENTIFIER=a/web.1\nCONTAINER_NAME=a/web.1\nCONTAINER_ID={task}\nROSTER_STACK=a\nROSTER_SERVICE=web\n\
         ROSTER_REPLICA=1\n"
    );
    // Nothing was read so far, as from a journal that hangs. That must not stop the container or its own log.
    until_lines(&cluster, &["--grep", "^2000$", "web"], &["2000"]);
    let mut buffer = [0; 1024];
    let length = journal.recv(&mut buffer).unwrap();
    let entry = String::from_utf8_lossy(&buffer[..length]);
    let expected =
        ["PRIORITY=3\nMESSAGE=PRIORITY=0\n", "PRIORITY=6\nMESSAGE=1\n"].map(|rest| format!("{fields}{rest}"));
    assert!(expected.contains(&entry.to_string()), "{entry}");
    assert!(cluster.ok(&["inspect", "--compose", "a"]).contains("driver: journald"));
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn plain_containers_write_to_the_journal_under_their_names() {
    let journal = mock_journal();
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    assert_eq!(cluster.ok(&["run", "--name=a", "--log-driver=journald", "roster-hello", "echo", "hi"]), "hi\n");
    assert_eq!(api.ok("docker run --name=b --log-driver=journald roster-hello echo hi"), "hi\n");
    for name in ["a", "b"] {
        let inspect = |field| api.ok(&format!("docker inspect -f '{{{{.{field}}}}}' {name}"));
        let fields = format!("SYSLOG_IDENTIFIER={name}\nCONTAINER_NAME={name}\nCONTAINER_ID={:.12}", inspect("Id"));
        let mut buffer = [0; 1024];
        let length = journal.recv(&mut buffer).unwrap();
        assert_eq!(String::from_utf8_lossy(&buffer[..length]), format!("{fields}\nPRIORITY=6\nMESSAGE=hi\n"));
        assert_eq!(inspect("HostConfig.LogConfig.Type"), "journald\n");
        assert_eq!(cluster.ok(&["logs", name]), "hi\n");
    }
    api.ok("docker rm a b");
    cluster.down();
}
