//! Autoscaling, with the real programs.

use std::{
    process::{Child, Command, Stdio},
    time::Instant,
};

use nix::sys::signal::Signal;
use roster_tests::{
    cluster::{Cluster, bin},
    drive::Rctl,
    lab::{Daemon, cluster::TestCluster},
    wait,
};

const SHOP: &str = "
name: shop
services:
  web:
    image: roster-hello
    init: true
    stop_grace_period: 0s
    ports: ['8080:8080']
    x-autoscale: {min: 2, max: 20, requests: 40, down_after: 5s}
";

/// Requests per second: a base rate and five times that. A tenth more or less still needs five replicas, because a
/// generator on a busy machine does not keep an even pace.
const RATES: [u32; 2] = [38, 190];

/// A load generator that exits on its own, or is killed on drop.
struct Load(Child);

impl Load {
    /// Sends load from the operator's namespace on the hosts' network.
    fn on(cluster: &TestCluster, host: &str, rate: u32, seconds: u32) -> Self {
        let mut command = cluster.done(cluster.lab.operator()).command(bin("roster-load"));
        command.arg(format!("http://{}:8080/", cluster.host(host).address()));
        command.args(["--rate", &rate.to_string(), "--for", &format!("{seconds}s")]);
        Self::begin(command)
    }

    fn begin(mut command: Command) -> Self {
        Self(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it is built"))
    }

    fn ends(mut self) {
        let ended = wait::until("the generator to end", || self.0.try_wait().expect("it is ours").ok_or("it runs"));
        assert!(ended.success(), "{ended}");
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        if !matches!(self.0.try_wait(), Ok(Some(_))) {
            self.0.kill().expect("it is ours");
            self.0.wait().expect("it was killed");
        }
    }
}

/// The desired number of replicas, and the number that are up.
#[track_caller]
fn replicas(on: &impl Rctl) -> (u64, u64) {
    let services = on.json(&["services", "-o", "json"]);
    let count = |key: &str| services[0][key].as_u64().expect("a number");
    (count("wanted"), count("up"))
}

#[track_caller]
fn until_there_are(on: &impl Rctl, count: u64) {
    wait::until(&format!("{count} replicas"), || match replicas(on) {
        found if found == (count, count) => Ok(()),
        found => Err((found, decisions(on))),
    });
}

/// The autoscaler's decisions, from the events.
#[track_caller]
fn decisions(on: &impl Rctl) -> Vec<String> {
    on.ok(&["events"]).lines().filter(|line| line.contains('→')).map(str::to_owned).collect()
}

#[test]
#[ignore = "needs root"]
fn five_times_the_load_gets_its_replicas() {
    let cluster = TestCluster::up(3, 3);
    cluster.apply(SHOP);
    assert_eq!(replicas(&cluster).0, 2, "the file asks for one, and for two at least");
    let before = Load::on(&cluster, "h1", RATES[0], 300);
    // After this, the replicas have been up long enough to be measured.
    Load::on(&cluster, "h2", 1, 10).ends();
    assert_eq!((replicas(&cluster), decisions(&cluster)), ((2, 2), Vec::new()));
    let step = Instant::now();
    let load = Load::on(&cluster, "h1", RATES[1] - RATES[0], 300);
    until_there_are(&cluster, 5);
    eprintln!("right after {:?}: {:#?}", step.elapsed(), decisions(&cluster));

    let why = cluster.ok(&["why", "web"]);
    assert!(why.contains("requests per second, target 40 per replica"), "{why}");
    let plan = cluster.rctl(&["plan", &cluster.spec_file().to_string_lossy()]);
    assert!(plan.code == 0 && plan.stdout.contains("x-autoscale decides how many"), "{plan:?}");
    cluster.apply(SHOP);
    assert_eq!(replicas(&cluster).0, 5, "applied again");
    let refused = cluster.rctl(&["scale", "web=3"]);
    assert!(refused.code != 0 && refused.stderr.contains("change `min` and `max` in its file"), "{refused:?}");

    // A new leader has no measurements yet, and leaves the replica count unchanged.
    let reported = decisions(&cluster);
    let leader = cluster.leader();
    cluster.signal(&leader, Daemon::Controller, Signal::SIGKILL);
    wait::until("another leader", || match cluster.leader() {
        next if next == leader => Err(next),
        _ => Ok(()),
    });
    Load::on(&cluster, "h2", 1, 12).ends();
    assert_eq!((replicas(&cluster).0, decisions(&cluster)), (5, reported));
    cluster.start_daemon(&leader, Daemon::Controller);

    drop((before, load));
    until_there_are(&cluster, 2);
    let why = cluster.ok(&["why", "web"]);
    assert!(why.contains("to 2 ") && why.contains("for 5s, target"), "{why}");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn cpu_is_measured_and_a_missing_metric_is_reported() {
    let cluster = Cluster::start();
    let spec = |autoscale: &str| {
        format!(
            "name: shop\nservices:\n  web:\n    image: roster-hello\n    command: [sh, -c, 'while :; do :; done']\n    \
             stop_grace_period: 0s\n    cpus: 0.1\n    x-autoscale: {autoscale}\n"
        )
    };
    cluster.apply(&spec("{max: 3, cpu: 40, down_after: 5s}"));
    // Each replica uses its full CPU limit, however many there are.
    until_there_are(&cluster, 3);
    let why = cluster.ok(&["why", "web"]);
    assert!(why.contains("% CPU in total, target 40 % per replica"), "{why}");

    // A kernel without PSI reports no CPU pressure, and then no scaling happens.
    cluster.apply(&spec("{max: 6, pressure: 1, down_after: 1s}"));
    if cluster.json(&["stats", "web", "--no-stream", "-o", "json"])[0]["pressure"].is_null() {
        wait::until("the reason to be told", || {
            let why = cluster.ok(&["why", "web"]);
            if why.contains("does not report CPU pressure (PSI)") { Ok(()) } else { Err(why) }
        });
        assert_eq!(replicas(&cluster).0, 3);
    } else {
        until_there_are(&cluster, 6);
        let why = cluster.ok(&["why", "web"]);
        assert!(why.contains("% CPU pressure in total, target 1 % per replica"), "{why}");
    }
    cluster.apply(&spec("{max: 2, cpu: 40}"));
    until_there_are(&cluster, 2);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn refused_connections_count_as_demand() {
    let cluster = TestCluster::up(1, 1);
    let file = "
name: shop
services:
  web:
    image: roster-hello
    init: true
    ports: ['8080:8080']
    x-readiness: {test: 'false'}
    x-autoscale: {max: 3, requests: 5, down_after: 3s}
";
    cluster.ok(&["apply", "--detach", &cluster.spec(file).to_string_lossy()]);
    let until_wanted =
        |count| wait::until("the autoscaler", || Some(replicas(&cluster)).filter(|it| it.0 == count).ok_or(()));
    let load = Load::on(&cluster, "h1", 40, 120);
    until_wanted(3);
    drop(load);

    // Without measured replicas, the count does not fall.
    cluster.ok(&["rm", "shop"]);
    cluster.ok(&["apply", "--detach", &cluster.spec(file).to_string_lossy()]);
    until_wanted(1);
    let client = "while :; do nc -w 1 web 8080; usleep 20000; done";
    cluster.ok(&["run", "-d", "--name=client", "--init", "--network=shop_default", "roster-hello", "sh", "-c", client]);
    until_wanted(3);
    cluster.ok(&["container", "rm", "-f", "client"]);
    cluster.down();
}
