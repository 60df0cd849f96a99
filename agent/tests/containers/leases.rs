//! A singleton is stopped automatically when its node's lease expires, with or without an agent.

use std::{
    io::{BufRead, BufReader},
    path::PathBuf,
    process::{Command, Stdio},
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant},
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use roster_agent_containers::{
    Exit, Phase,
    linux::{
        bundle::Network,
        containers::{Containers, RootImage},
    },
};
use roster_model::spec::TaskSpec;
use roster_shim::clock::BootTime;

use crate::harness::{self, Host, sh, task};

/// Longer than a busy machine can delay the thread that renews the lease.
const LEASE: Duration = Duration::from_secs(2);
const RENEWAL: Duration = Duration::from_millis(50);
/// The controller's `FENCE_MARGIN`: how long after a lease and the grace period it starts the singleton elsewhere.
const FENCE_MARGIN: Duration = Duration::from_secs(1);
/// How late a test may see a singleton's end. This bound is a safety guarantee that only a clock can check. It is a
/// multiple of the margin because it includes the shim's cleanup and the test's own scheduling delay.
const LATE: Duration = FENCE_MARGIN.saturating_mul(5);
const DIR: &str = "ROSTER_TEST_DIR";
const CGROUP_PARENT: &str = "ROSTER_TEST_CGROUP_PARENT";

fn singleton(script: &str) -> TaskSpec {
    TaskSpec { singleton: true, ..sh(script) }
}

/// Renews the lease and returns the earliest time at which it can expire.
fn extend(containers: &Containers) -> Instant {
    let over = Instant::now() + LEASE;
    containers.extend_lease(BootTime::now().plus(LEASE)).expect("written");
    over
}

/// Renews the lease while `work` runs. Also returns the earliest time at which the lease then expires.
async fn with_lease<T>(containers: &Arc<Containers>, work: impl Future<Output = T>) -> (T, Instant) {
    let (working, done) = mpsc::channel::<()>();
    let (containers, mut over) = (containers.clone(), extend(containers));
    let renewing = thread::spawn(move || {
        while done.recv_timeout(RENEWAL) == Err(RecvTimeoutError::Timeout) {
            over = extend(&containers);
        }
        over
    });
    let result = work.await;
    drop(working);
    (result, renewing.join().expect("extended"))
}

#[tokio::test]
#[ignore = "needs root"]
async fn without_a_lease_no_singleton_starts() {
    let host = Host::new();
    let error = host.start("none", singleton("sleep 1000")).await.expect_err("there was never a lease");
    let words = "cannot start: check the node's lease: it has expired: this node has lost contact with the leader";
    assert_eq!(error.to_string(), words);
    host.containers.extend_lease(BootTime::now()).expect("written");
    let error = host.start("over", singleton("sleep 1000")).await.expect_err("it is over");
    assert_eq!(error.to_string(), words);
    assert_eq!(host.leftovers("over"), Vec::<PathBuf>::new());
    // Other containers need no lease.
    assert_eq!(host.script("other", sh("exit 3")).await.0, Exit::Code(3));
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_singleton_ends_with_its_lease_and_not_before() {
    let host = Host::new();
    let script = "trap 'echo told; exit 0' TERM; echo up; while :; do sleep 0.01; done";
    let (phase, over) = with_lease(&host.containers, async {
        host.start("one", singleton(script)).await.expect("runs");
        host.start("other", sh("sleep 1000")).await.expect("runs");
        tokio::time::sleep(2 * LEASE).await;
        host.phase("one")
    })
    .await;
    assert!(matches!(phase, Some(Phase::Running(_))), "{phase:?}");
    assert_eq!(host.ended("one").await.how, Exit::LeaseLost);
    assert!(Instant::now() >= over, "it ended too early");
    assert!(Instant::now() < over + LATE, "it ended too late");
    assert!(host.log("one").await.contains("told"), "the stop signal came first");
    assert!(matches!(host.phase("other"), Some(Phase::Running(_))));
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_singleton_that_ignores_its_stop_signal_is_killed_after_its_grace() {
    let host = Host::new();
    let grace = Duration::from_millis(500);
    let script = "trap 'echo ignored' USR1; echo up; while :; do sleep 0.01; done";
    let stop_signal = Some("USR1".to_owned());
    let spec = TaskSpec { stop_grace_period: grace, stop_signal, init: true, ..singleton(script) };
    let (_, over) = with_lease(&host.containers, async {
        host.start("one", spec).await.expect("runs");
        host.output("one", "up").await
    })
    .await;
    host.output("one", "ignored").await;
    // The renewal comes too late: a shutdown that has started is completed.
    extend(&host.containers);
    assert_eq!(host.ended("one").await.how, Exit::LeaseLost);
    assert!(Instant::now() >= over + grace && Instant::now() < over + grace + LATE);
}

/// The agent that the test below runs as a separate process.
#[tokio::test]
#[ignore = "another test runs it"]
async fn subprocess_agent_with_a_singleton() {
    let variable = |name| std::env::var(name).expect("set by the test");
    let dir = PathBuf::from(variable(DIR));
    let containers = Containers::open(harness::config(&dir, variable(CGROUP_PARENT)));
    let (containers, image) = (Arc::new(containers.expect("opens")), harness::image());
    let layers = [dir.join("layer")];
    let root = RootImage { config: &image, layers: &layers, sent_layers: &[] };
    let assignment = harness::assignment("one", TaskSpec { init: true, ..singleton("sleep 1000") });
    with_lease(&containers, async {
        containers.start(&assignment, root, Network::None).await.expect("starts");
        println!("runs");
        std::future::pending::<()>().await;
    })
    .await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_singleton_ends_also_when_its_agent_is_stopped_or_dead() {
    for signal in [Signal::SIGSTOP, Signal::SIGKILL] {
        let host = Host::new();
        let mut agent = Command::new(std::env::current_exe().expect("own path"))
            .args(["--ignored", "--exact", "leases::subprocess_agent_with_a_singleton", "--nocapture"])
            .env(DIR, host.dir.path())
            .env(CGROUP_PARENT, &host.config.cgroup_parent)
            .stdout(Stdio::piped())
            .spawn()
            .expect("started");
        let mut lines = BufReader::new(agent.stdout.take().expect("piped")).lines();
        let runs = lines.any(|line| line.is_ok_and(|line| line.ends_with("runs")));
        tokio::time::sleep(LEASE * 3 / 2).await;
        let before = host.phase("one");
        kill(Pid::from_raw(agent.id() as i32), signal).expect("signalled");
        let struck = Instant::now();
        let ended = host.ended("one").await;
        let took = struck.elapsed();
        agent.kill().expect("killed");
        agent.wait().expect("reaped");
        assert!(runs && matches!(before, Some(Phase::Running(_))), "{before:?}");
        assert_eq!(ended.how, Exit::LeaseLost, "{signal}");
        assert!(took < LEASE + LATE, "{signal}: it ran on for {took:?}");
        host.containers.remove(&task("one")).await.expect("removed");
    }
}

/// As on a host that was suspended: the grace period counts from the lease's expiry, not from when the shim notices it.
#[tokio::test]
#[ignore = "needs root"]
async fn a_shim_that_comes_late_kills_at_once() {
    let host = Host::new();
    let grace = Duration::from_millis(300);
    let spec =
        TaskSpec { stop_grace_period: grace, ..singleton("trap 'echo told' TERM; while :; do sleep 0.01; done") };
    let (started, over) = with_lease(&host.containers, async { host.start("one", spec).await.expect("runs") }).await;
    let status = std::fs::read_to_string(format!("/proc/{}/status", started.pid)).expect("status");
    let shim = status.lines().find_map(|line| line.strip_prefix("PPid:\t")).expect("parent").parse().expect("pid");
    kill(Pid::from_raw(shim), Signal::SIGSTOP).expect("stopped");
    tokio::time::sleep_until((over + 2 * grace).into()).await;
    assert!(matches!(host.phase("one"), Some(Phase::Running(_))), "nobody ends it meanwhile");
    kill(Pid::from_raw(shim), Signal::SIGCONT).expect("woken");
    let woken = Instant::now();
    assert_eq!(host.ended("one").await.how, Exit::LeaseLost);
    assert!(woken.elapsed() < LATE, "{:?}", woken.elapsed());
}
