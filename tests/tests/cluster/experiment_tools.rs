//! Experiments with Debian's wrk, Dask, Open MPI, Redis and iperf3, which `tests/run --all` installs.

use nix::sys::signal::Signal;
use roster_tests::{
    cluster::repository,
    drive::Rctl,
    experiment::{Experiment, number, number_after},
    lab::cluster::TestCluster,
    wait,
};

use crate::stand_in_images;

/// An experiment file for one of the Compose files in `experiment_tools/`.
fn file(tool: &str, rest: &str) -> String {
    format!("spec: '{}/tests/tests/cluster/experiment_tools/{tool}.yaml'\n{rest}", repository().display())
}

#[test]
#[ignore = "needs root"]
fn two_replicas_of_wrk_run_a_script_and_are_added() {
    let cluster = TestCluster::up(3, 1);
    let experiment = Experiment::new(&cluster, "results");
    let load = "load: {service: wrk, collect: [/out]}\nmetrics: {rps: {match: 'Requests/sec: +([0-9.]+)'}}";
    experiment.run(&file("wrk", load), 0, &[]);
    let run = experiment.results.table("runs.csv").remove(0);
    let rates = ["wrk.1", "wrk.2"].map(|replica| {
        let collected = experiment.results.text(&format!("runs/1/{replica}/out/requests"));
        assert!(number_after(&collected, &format!("{replica} sent")) > 0.0);
        number_after(&experiment.results.log(&run, replica), "Requests/sec:")
    });
    assert!((number(&run["rps"]) - rates[0] - rates[1]).abs() < 0.001, "{rates:?} and {run:?}");
    cluster.down();
}

/// The time with one worker, divided by that with four. `sleeps` is a Python expression.
fn dask_time_ratio(scaling: &str, workers: &str, sleeps: &str, heading: &str) -> f64 {
    let cluster = TestCluster::up(3, 1);
    let experiment = Experiment::new(&cluster, "results");
    let rest = format!(
        "vary: {{worker: {workers}, SLEEPS: ['{sleeps}']}}\nload: {{service: job, timeout: 3m}}\nscaling: {scaling}\n\
         metrics: {{time: {{match: '^time (.+)', unit: s, best: low}}}}"
    );
    experiment.run(&file("dask", &rest), 0, &[]);
    assert!(experiment.results.text("report.html").contains(heading));
    let ratio = experiment.results.mean("time", "worker", "1") / experiment.results.mean("time", "worker", "4");
    cluster.down();
    ratio
}

#[test]
#[ignore = "needs root"]
fn dask_shows_strong_scaling() {
    let speed_up = dask_time_ratio("strong", "[1, 2, 4]", "48", "Speed-up");
    assert!((3.0..4.1).contains(&speed_up), "{speed_up}");
}

#[test]
#[ignore = "needs root"]
fn dask_shows_weak_scaling() {
    let efficiency = dask_time_ratio("weak", "[1, 4]", "12 * workers", "Efficiency");
    assert!(efficiency > 0.8, "{efficiency}");
}

#[test]
#[ignore = "needs root"]
fn mpirun_has_one_rank_on_each_worker() {
    let cluster = TestCluster::up(3, 1);
    let experiment = Experiment::new(&cluster, "results");
    let rest =
        "vary: {worker: [1, 3]}\nload: {service: job, timeout: 1m}\nmetrics: {ranks: {match: 'of ([0-9]+) ranks'}}";
    experiment.run(&file("mpi", rest), 0, &[]);
    assert_eq!(["1", "3"].map(|workers| experiment.results.mean("ranks", "worker", workers)), [1.0, 3.0]);
    for run in experiment.results.table("runs.csv") {
        let log = experiment.results.log(&run, "job.1");
        assert!(log.contains(&format!("worker.{} is one of", run["vary.worker"])), "{log}");
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_job_creates_a_redis_cluster_of_each_size() {
    let cluster = TestCluster::up(3, 1);
    stand_in_images::load(&cluster, &["redis"]);
    let experiment = Experiment::new(&cluster, "results");
    let rest = "vary: {redis: [3, 4]}\nload: {service: bench, timeout: 1m}\n\
                metrics: {set: {match: '^SET: ([0-9.]+) requests'}, members: {match: 'has ([0-9]+) master nodes'}}";
    experiment.run(&file("redis", rest), 0, &[]);
    for size in ["3", "4"] {
        assert_eq!(experiment.results.mean("members", "redis", size), number(size));
        assert!(experiment.results.mean("set", "redis", size) > 0.0);
    }
    experiment.assert_cleaned_up();
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_link_limits_only_its_nodes_and_expires_if_rctl_is_killed() {
    let cluster = TestCluster::up(3, 1);
    let unlimited = file(
        "iperf",
        "load: {service: client, timeout: 2m}\nmetrics:\n  h2: {match: '^h2:.* ([0-9.]+) Mbits/sec +receiver'}\n  \
         h3: {match: '^h3:.* ([0-9.]+) Mbits/sec +receiver'}",
    );
    let limited = format!("{unlimited}\nlinks: [{{between: [h1, h2], rate: 5mbit}}]");
    let measure = |results: &str, file: &str| {
        let experiment = Experiment::new(&cluster, results);
        experiment.run(file, 0, &[]);
        experiment.assert_cleaned_up();
        let run = experiment.results.table("runs.csv").remove(0);
        (number(&run["h2"]), number(&run["h3"]))
    };
    let (h2, h3) = measure("limited", &limited);
    assert!(h2 > 0.0 && h2 <= 6.0 && h3 > 50.0, "{h2} and {h3} Mbit/s");

    let running = Experiment::new(&cluster, "killed").spawn(&limited);
    // The client starts after the three servers, once the link is in effect.
    cluster.until_running(4);
    assert_eq!(running.stop(Signal::SIGKILL), None);
    assert_ne!(cluster.ok(&["fault", "ls", "-q"]), "");
    wait::until("the link to expire", || {
        let faults = cluster.ok(&["fault", "ls", "-q"]);
        if faults.is_empty() { Ok(()) } else { Err(faults) }
    });
    let (h2, _) = measure("unlimited", &unlimited);
    assert!(h2 > 50.0, "{h2} Mbit/s");
    cluster.down();
}
