//! Every kind of failure in every step of a snapshot.

use std::{
    fs,
    process::{Child, Stdio},
    thread,
    time::Duration,
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use roster_tests::{
    drive::Rctl,
    lab::{Daemon, cluster::TestCluster},
    wait,
};

use super::{
    VOLUME, apply_on_h2, assert_refused, copies_with_reason, directory, files, on_disk, snapshot, until_prints,
};
use crate::{
    id,
    volume_moves::{faults::Fault, writer::Writer},
};

const LARGE: usize = 64 << 20;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Copying,
    Frozen,
    /// The copy is on disk, but the log does not say so.
    Completing,
}

/// The writer runs on h2, and its snapshots go to h3. It keeps touching a large file, so that each pass takes a while.
fn start(cluster: &TestCluster, healthcheck: &str) -> Writer {
    let writer = Writer::new();
    let spec = writer.spec("db").replace("sleep 0.05", "touch /data/large; sleep 0.05");
    apply_on_h2(cluster, &spec.replace("network_mode: none", &format!("network_mode: none\n    {healthcheck}")));
    cluster.ok(&["node", "drain", "h1"]);
    fs::write(directory(cluster, "h2").join("shop_data/data/large"), vec![1; LARGE]).unwrap();
    writer
}

fn is_frozen(cluster: &TestCluster) -> bool {
    let tasks = fs::read_dir(cluster.host("h2").agent_run().join("tasks")).unwrap();
    tasks.flatten().any(|task| task.path().join("squeeze.json").exists())
}

/// Begins a snapshot, and holds it in the step by stopping a daemon. Returns the command and that daemon's process.
fn hold_in(cluster: &TestCluster, step: Step) -> (Child, Pid) {
    let (host, daemon) = if step == Step::Completing { ("h1", Daemon::Controller) } else { ("h2", Daemon::Agent) };
    let process = Pid::from_raw(cluster.done(cluster.host(host).pid(daemon)).unwrap().cast_signed());
    // A busy machine may miss the step, which is short.
    wait::until("a snapshot to reach the step", || {
        let before = on_disk(cluster);
        let new_copy =
            || on_disk(cluster).difference(&before).find_map(|path| Some(path.strip_prefix("h3/")?.to_owned()));
        let is_reached = || if step == Step::Copying { new_copy().is_some() } else { is_frozen(cluster) };
        let mut command = cluster.rctl_command(&["volume", "snapshot", VOLUME, "--max-pause=3s"]);
        let mut rctl = command.stdout(Stdio::null()).spawn().unwrap();
        while rctl.try_wait().unwrap().is_none() {
            if is_reached() {
                kill(process, Signal::SIGSTOP).unwrap();
                if step == Step::Completing {
                    let mark = directory(cluster, "h3").join(new_copy().unwrap()).join("mark");
                    wait::until("the copy to be marked", || fs::metadata(&mark));
                }
                return Ok((rctl, process));
            }
            thread::sleep(Duration::from_millis(1));
        }
        Err(step)
    })
}

#[track_caller]
fn assert_complete(cluster: &TestCluster, snapshot: &str, writes: usize) {
    let files = files(cluster, snapshot);
    let log = fs::read_to_string(files.join("log")).unwrap();
    assert!(
        log.lines().count() >= writes && log.lines().zip(1..).all(|(line, number)| line == number.to_string()),
        "{log}"
    );
    assert!(fs::read(files.join("large")).unwrap() == vec![1; LARGE], "{snapshot} is incomplete");
}

fn survives_every_fault(step: Step) {
    let cluster = TestCluster::up_with_short_heartbeat(3, 1);
    let writer = start(&cluster, "");
    let writes = writer.until_written(1).len();
    let first = snapshot(&cluster);
    for fault in [
        Fault::Kill("h1", Daemon::Controller),
        Fault::Kill("h2", Daemon::Agent),
        Fault::Kill("h3", Daemon::Agent),
        Fault::PowerCut("h2"),
        Fault::PowerCut("h3"),
        Fault::Partition("h2"),
        Fault::Partition("h3"),
    ] {
        eprintln!("{fault:?} while {step:?}");
        let (mut rctl, held) = hold_in(&cluster, step);
        fault.inject(&cluster);
        // The fault may have killed it.
        _ = kill(held, Signal::SIGCONT);
        if !matches!(fault, Fault::PowerCut("h2")) {
            writer.until_written(2);
        }
        fault.repair(&cluster);
        rctl.wait().unwrap();
        until_prints(&cluster, &["exec", "db", "true"], "");
        writer.assert_complete_on(&cluster, "h2");
        assert_complete(&cluster, &first, writes);
        for other in copies_with_reason(&cluster, "manual").iter().filter(|name| **name != first) {
            assert_complete(&cluster, other, writes);
            cluster.ok(&["volume", "rm", other]);
        }
        wait::until("the incomplete copy to be deleted", || {
            let found = on_disk(&cluster);
            if found.len() == 2 { Ok(()) } else { Err(found) }
        });
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn while_the_data_is_copied() {
    survives_every_fault(Step::Copying);
}

#[test]
#[ignore = "needs root"]
fn while_the_writer_is_frozen() {
    survives_every_fault(Step::Frozen);
}

#[test]
#[ignore = "needs root"]
fn before_the_snapshot_is_recorded() {
    survives_every_fault(Step::Completing);
}

#[test]
#[ignore = "needs root"]
fn a_pause_ends_without_the_agent_and_fails_no_probe() {
    let cluster = TestCluster::up(3, 1);
    let writer = start(&cluster, "healthcheck: {test: 'true', interval: 10ms, retries: 1, timeout: 5s}");
    let task = id(&cluster.tasks()[0]);
    assert_refused(&cluster, &["volume", "snapshot", VOLUME, "--max-pause=1ms"], "raise `max_pause`");
    assert_eq!(copies_with_reason(&cluster, "manual"), [""; 0]);
    let writes = writer.until_written(1).len();
    assert_complete(&cluster, &snapshot(&cluster), writes);

    let (mut rctl, agent) = hold_in(&cluster, Step::Frozen);
    writer.until_written(2);
    kill(agent, Signal::SIGCONT).unwrap();
    rctl.wait().unwrap();
    writer.assert_complete_on(&cluster, "h2");
    assert!(!cluster.ok(&["events"]).contains("unhealthy"));
    assert_eq!(id(&cluster.tasks()[0]), task);
    cluster.down();
}
