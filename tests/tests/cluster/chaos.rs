//! Injects random faults for a while, with a client that writes continuously. At the end, every acknowledged apply is
//! present, every service has its replica count, no task runs twice, every host routes to exactly the running tasks,
//! and nothing is left on any host. A singleton never runs twice at any time.

use std::{
    collections::BTreeSet,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use nix::sys::signal::Signal;
use roster_tests::{
    drive::Rctl,
    lab::{Cut, Daemon, Slowness, cluster::TestCluster, is_alive},
    processes::sleepers as processes_of,
    rng::Rng,
    wait,
};
use serde_json::Value;

use super::{id, sleepers};

const HOSTS: u8 = 5;
const CONTROLLERS: u8 = 3;
const REPLICAS: usize = 10;
const SINGLETON: &str = "880003";
/// `ROSTER_CHAOS_SECONDS` overrides this. Manual runs use half an hour.
const SECONDS: u64 = 30;
/// Time to recover after the last fault.
const AFTERWARDS: Duration = Duration::from_secs(120);

#[derive(Debug)]
enum Fault {
    PowerCut(String),
    Killed(String, Daemon),
    Stopped(String, Daemon),
    Cut(Cut),
    Lossy(String),
    ContainerKilled,
}

impl Fault {
    fn roll(rng: &mut Rng, cluster: &TestCluster) -> Self {
        let names: Vec<&str> = cluster.lab.hosts.iter().map(|host| host.name.as_str()).collect();
        let host = (*rng.pick(&names)).to_owned();
        let controller = (*rng.pick(&names[..usize::from(CONTROLLERS)])).to_owned();
        match rng.roll(9) {
            0 => Self::PowerCut(host),
            1 => Self::Killed(host, Daemon::Agent),
            2 | 3 => Self::Killed(controller, Daemon::Controller),
            4 => Self::Stopped(controller, Daemon::Controller),
            5 => Self::Cut(Cut::FromAll(host)),
            6 => {
                let others: Vec<&str> = names.into_iter().filter(|name| *name != host).collect();
                Self::Cut(Cut::Between(host, (*rng.pick(&others)).to_owned()))
            }
            7 => Self::Lossy(host),
            _ => Self::ContainerKilled,
        }
    }

    fn begin(&self, cluster: &TestCluster, rng: &mut Rng) {
        match self {
            Self::PowerCut(host) => cluster.kill(host),
            Self::Killed(host, daemon) => cluster.signal(host, *daemon, Signal::SIGKILL),
            Self::Stopped(host, daemon) => cluster.signal(host, *daemon, Signal::SIGSTOP),
            Self::Cut(cut) => cluster.done(cluster.lab.cut(cut)),
            Self::Lossy(host) => {
                let slowness = Slowness { delay: None, rate: None, loss: Some(20) };
                cluster.done(cluster.lab.slow(cluster.host(host), &slowness));
            }
            Self::ContainerKilled => {
                let contained = cluster.lab.hosts.iter().flat_map(|host| cluster.done(host.contained()));
                let contained: Vec<u32> = contained.map(|process| process.pid).collect();
                if !contained.is_empty() {
                    let pid = *rng.pick(&contained);
                    // The process may exit on its own right now.
                    if is_alive(pid) {
                        let _ = nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid.cast_signed()), Signal::SIGKILL);
                    }
                }
            }
        }
    }

    fn end(&self, cluster: &TestCluster) {
        match self {
            Self::PowerCut(host) => cluster.start(host),
            Self::Killed(host, daemon) => cluster.start_daemon(host, *daemon),
            Self::Stopped(host, daemon) => cluster.signal(host, *daemon, Signal::SIGCONT),
            Self::Cut(_) | Self::Lossy(_) => cluster.heal(),
            Self::ContainerKilled => {}
        }
    }
}

/// Applies one stack after another and records which were acknowledged.
fn write(cluster: &TestCluster, stop: &AtomicBool, acknowledged: &Mutex<Vec<String>>) {
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let stack = format!("written-{number}");
        let file = cluster.spec_file().with_file_name(format!("{stack}.yaml"));
        std::fs::write(&file, sleepers(&stack, 0)).expect("the directory is ours");
        let output = cluster.rctl(&["apply", "--detach", "--quiet", &file.to_string_lossy()]);
        if output.code == 0 {
            acknowledged.lock().expect("nobody panics with it").push(stack);
        }
        // Throttled, so that a long run does not only test a large Raft log.
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Polls continuously and returns the highest number of instances that it saw.
fn watch_singleton(stop: &AtomicBool) -> usize {
    let mut most = 0;
    while !stop.load(Ordering::Relaxed) {
        most = most.max(processes_of(SINGLETON).len());
        std::thread::sleep(Duration::from_millis(20));
    }
    most
}

fn inject_faults(cluster: &TestCluster, rng: &mut Rng, length: Duration) {
    let began = Instant::now();
    while began.elapsed() < length {
        let faults: Vec<Fault> = (0..=rng.roll(2)).map(|_| Fault::roll(rng, cluster)).collect();
        let pause = Duration::from_millis(500 + 500 * rng.roll(12) as u64);
        eprintln!("{:6.1} s  {faults:?} for {pause:?}", began.elapsed().as_secs_f64());
        for fault in &faults {
            fault.begin(cluster, rng);
        }
        std::thread::sleep(pause);
        for fault in &faults {
            fault.end(cluster);
        }
        // Sometimes the next fault starts before the cluster has recovered from this one.
        if rng.roll(3) > 0 {
            std::thread::sleep(Duration::from_millis(500 * rng.roll(8) as u64));
        }
    }
    cluster.heal();
    for host in &cluster.lab.hosts {
        for daemon in [Daemon::Controller, Daemon::Agent] {
            cluster.signal(&host.name, daemon, Signal::SIGCONT);
        }
        cluster.start(&host.name);
    }
}

#[test]
fn nothing_acknowledged_is_lost_and_nothing_is_left_over() {
    let seconds = std::env::var("ROSTER_CHAOS_SECONDS").ok().and_then(|text| text.parse().ok()).unwrap_or(SECONDS);
    let mut rng = Rng::seeded(0x5eed);
    let cluster = TestCluster::up(HOSTS, CONTROLLERS);
    cluster.apply(&sleepers("load", REPLICAS).replace("network_mode: none", "networks: [default]"));
    cluster.apply(&format!(
        "name: one\nservices:\n  s:\n    image: roster-hello\n    command: [sleep, '{SINGLETON}']\n    \
         network_mode: none\n    stop_grace_period: 1s\n    x-singleton: true\n    \
         deploy: {{replicas: 1, restart_policy: {{delay: 0s}}}}\n"
    ));
    let (stop, acknowledged) = (AtomicBool::new(false), Mutex::new(Vec::new()));
    let most = std::thread::scope(|scope| {
        let writer = scope.spawn(|| write(&cluster, &stop, &acknowledged));
        let watcher = scope.spawn(|| watch_singleton(&stop));
        let tormented = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            inject_faults(&cluster, &mut rng, Duration::from_secs(seconds));
        }));
        stop.store(true, Ordering::Relaxed);
        writer.join().expect("the writer does not panic");
        let most = watcher.join().expect("the watcher does not panic");
        tormented.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        most
    });
    let acknowledged = acknowledged.into_inner().expect("nobody panics with it");
    eprintln!("{} applies were acknowledged", acknowledged.len());
    assert!(most <= 1, "the singleton ran {most} times at once");
    assert!(!acknowledged.is_empty(), "nothing was ever acknowledged");

    wait::within(AFTERWARDS, "all hosts to be Ready", || {
        let nodes = cluster.rctl(&["node", "ls", "-o", "json"]);
        let ready = nodes.stdout.matches("\"Ready\"").count();
        if ready == usize::from(HOSTS) { Ok(()) } else { Err(nodes) }
    });
    wait::within(AFTERWARDS, "every task to run, once", || whole(&cluster));
    wait::until("every host to lead to all of them", || cluster.all_reach_all());
    let services = cluster.json(&["services", "-o", "json"]);
    let stacks: BTreeSet<&str> = services.iter().filter_map(|service| service["stack"].as_str()).collect();
    let lost: Vec<_> = acknowledged.iter().filter(|stack| !stacks.contains(stack.as_str())).collect();
    assert!(lost.is_empty(), "acknowledged and lost: {lost:?}");

    let all: Vec<&str> = stacks.into_iter().collect();
    cluster.ok(&[&["rm"], &all[..]].concat());
    cluster.until_no_traces();
    cluster.down();
}

/// Checks that the tasks that rctl reports match the kernel's processes, with each task on one host.
fn whole(cluster: &TestCluster) -> Result<(), (Vec<Value>, String)> {
    let tasks = cluster.tasks();
    let running = cluster.running();
    let printed: BTreeSet<String> = tasks.iter().map(id).collect();
    let really: BTreeSet<String> = running.keys().cloned().collect();
    let once = running.values().all(|hosts| hosts.len() == 1);
    let well = tasks.len() == REPLICAS + 1 && tasks.iter().all(roster_tests::drive::is_running);
    if well && once && printed == really { Ok(()) } else { Err((tasks, format!("{running:?}"))) }
}
