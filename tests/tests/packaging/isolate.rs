//! `tests/isolate`, which cleans up after an interrupted `tests/run`.

use std::{
    env,
    fs::{self, File},
    path::Path,
    process::{Child, Command},
};

use nix::sys::signal::Signal;
use roster_tests::{
    cluster::{Cluster, repository, signal},
    drive::Rctl,
    lab::cluster::TestCluster,
    leftovers, wait,
};

const TEST: &str = "isolate::an_interrupted_run_leaves_nothing_and_spares_others";
/// Set when the test runs itself inside `tests/isolate`: the file for the report on what it has created.
const REPORT: &str = "ISOLATED_TEST_REPORT";

/// A run that is also stopped if the test fails.
struct Run(Child);

impl Drop for Run {
    fn drop(&mut self) {
        if matches!(self.0.try_wait(), Ok(None)) {
            signal(self.0.id(), Signal::SIGTERM);
            self.0.wait().unwrap();
        }
    }
}

fn isolate() -> Command {
    // The test may have inherited ignored signals, as under nohup, and a shell cannot trap those.
    let mut command = Command::new("env");
    command.arg("--default-signal").arg(repository().join("tests/isolate"));
    command
}

fn start_container(cluster: &Cluster, name: &str) {
    cluster.ok(&["run", "--detach", "--name", name, "roster-hello"]);
}

/// Creates daemons, a running and a paused container, and a lab, and never drops them.
fn run_until_killed(report: &Path) -> ! {
    let (cluster, _lab) = (Cluster::start(), TestCluster::hosts(1, 1));
    start_container(&cluster, "running");
    start_container(&cluster, "paused");
    cluster.ok(&["pause", "paused"]);
    let namespace = fs::read_link("/proc/self/ns/pid").unwrap();
    fs::write(report, format!("{}\n{}\n{}\n", cluster.name, env::temp_dir().display(), namespace.display())).unwrap();
    loop {
        std::thread::park();
    }
}

fn processes_in(namespace: &str) -> usize {
    let links = fs::read_dir("/proc").unwrap().flatten().flat_map(|entry| fs::read_link(entry.path().join("ns/pid")));
    links.filter(|link| link == Path::new(namespace)).count()
}

#[test]
#[ignore = "needs root"]
fn an_interrupted_run_leaves_nothing_and_spares_others() {
    if let Some(report) = env::var_os(REPORT) {
        run_until_killed(report.as_ref());
    }
    let other = Cluster::start();
    start_container(&other, "spared");
    for interruption in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP] {
        let report = other.path(interruption.as_str());
        File::create(&report).unwrap();
        let mut command = isolate();
        command.arg(env::current_exe().unwrap()).args(["--ignored", "--exact", TEST]).env(REPORT, &report);
        let mut run = Run(command.spawn().unwrap());
        let [name, directory, namespace] = wait::until("the run to create everything", || {
            assert_eq!(run.0.try_wait().unwrap(), None, "the run has ended early");
            <[String; 3]>::try_from(fs::read_to_string(&report).unwrap().lines().map(str::to_owned).collect::<Vec<_>>())
        });
        let directory = Path::new(&directory);
        // The kernel may give the number of a PID namespace that has ended to a new one, unless it is held open.
        let links = fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.path().join("ns/pid"));
        let mut links = links.filter(|link| fs::read_link(link).is_ok_and(|found| found == Path::new(&namespace)));
        let _held = links.find_map(|link| File::open(link).ok()).expect("the run has processes");
        assert!(directory.exists() && !leftovers::cgroups(&name).is_empty());

        signal(run.0.id(), interruption);
        assert_eq!(run.0.wait().unwrap().code(), Some(128 + interruption as i32));

        assert_eq!(processes_in(&namespace), 0, "{interruption}");
        assert_eq!([leftovers::cgroups(&name), leftovers::mounts(directory)].concat(), [""; 0], "{interruption}");
        assert!(!directory.exists(), "{interruption}");
    }
    assert_eq!(other.ok(&["exec", "spared", "echo", "alive"]), "alive\n");
    other.down();
}

#[test]
#[ignore = "needs root"]
fn the_exit_code_is_that_of_the_command() {
    for code in [0, 3] {
        assert_eq!(isolate().args(["sh", "-c", &format!("exit {code}")]).status().unwrap().code(), Some(code));
    }
}
