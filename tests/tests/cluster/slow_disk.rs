//! A controller whose disk is slow.

use std::{
    fs,
    process::{Child, Command},
};

use roster_tests::{
    drive::Rctl,
    lab::{Daemon, cluster::TestCluster},
    wait,
};

use super::{pids, sleepers, until_running_elsewhere};

/// Delays every fdatasync(2) of a controller's journal by 4 s, longer than a node may be silent, until it is dropped.
struct SlowFlushes(Child);

impl SlowFlushes {
    fn start(controller: u32) -> Self {
        // Only the journal's thread is traced, because tracing slows down all system calls.
        let threads = fs::read_dir(format!("/proc/{controller}/task")).expect("the controller runs");
        let journal = threads
            .flatten()
            .find(|thread| fs::read_to_string(thread.path().join("comm")).is_ok_and(|name| name == "raft-journal\n"))
            .expect("the journal has a thread");
        let strace = Command::new("strace")
            .args(["-e", "trace=fdatasync", "-e", "inject=fdatasync:delay_enter=4000000", "-p"])
            .arg(journal.file_name())
            .spawn();
        let strace = Self(strace.expect("strace is installed"));
        wait::until("strace to attach", || {
            let status = fs::read_to_string(journal.path().join("status")).expect("the controller runs");
            if status.contains("TracerPid:\t0\n") { Err(status) } else { Ok(()) }
        });
        strace
    }
}

impl Drop for SlowFlushes {
    fn drop(&mut self) {
        // The kernel detaches and resumes the traced thread.
        if let Err(error) = self.0.kill().and_then(|()| self.0.wait()) {
            eprintln!("cannot stop strace: {error}");
        }
    }
}

#[test]
#[ignore = "needs root"]
fn a_controller_with_a_slow_disk_marks_only_a_dead_node_down() {
    let cluster = TestCluster::up_with_short_heartbeat(3, 1);
    cluster.apply(&sleepers("a", 3));
    let mut surviving = cluster.until_running(3);
    surviving.retain(|task| task["node"] != "h3");
    let sessions = || cluster.host("h2").log(Daemon::Agent).matches("session with the controller").count();
    let times_down = |node: &str| cluster.ok(&["events"]).matches(&format!("node {node} is Down")).count();
    let (sessions_before, down_before) = (sessions(), ["h1", "h2"].map(times_down));

    let controller = cluster.done(cluster.host("h1").pid(Daemon::Controller)).expect("the controller runs");
    let slow = SlowFlushes::start(controller);
    cluster.kill("h3");
    wait::until("h3 to be Down while the disk is slow", || {
        let events = cluster.rctl(&["events"]);
        if events.stdout.contains("node h3 is Down") { Ok(()) } else { Err(events) }
    });
    // Recording that takes a flush, during which the other agents' heartbeats time out.
    wait::until("h2 to have a new session", || (sessions() > sessions_before).then_some(()).ok_or("none"));
    drop(slow);

    let tasks = until_running_elsewhere(&cluster, 3, &["h3"]);
    assert_eq!(["h1", "h2"].map(times_down), down_before, "{}", cluster.logs());
    assert!(pids(&surviving).is_subset(&pids(&tasks)), "only the replica of h3 is replaced: {tasks:#?}");
    cluster.down();
}
