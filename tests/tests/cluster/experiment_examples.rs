//! The example experiments, each run with the command in its file.

use std::process::Command;

use roster_tests::{
    cluster::repository,
    drive::Output,
    experiment::{Results, number, number_after},
    lab::cluster::programs,
};

fn with_results(example: &str, check: impl FnOnce(&Results)) {
    let directory = tempfile::tempdir().unwrap();
    let results = Results(directory.path().join("results"));
    let mut command = Command::new(repository().join("deploy/examples/run-in-lab"));
    command.args([example, "--quick", "-o"]).arg(&results.0).env("ROSTER_BIN", programs());
    let output = Output::from(command.output().unwrap());
    eprintln!("{}{}", output.stderr, output.stdout);
    assert_eq!(output.code, 0);
    check(&results);
}

#[test]
#[ignore = "needs root"]
fn pgbench_is_limited_by_the_cpu_limit_of_the_database() {
    with_results("pgbench", |results| {
        for run in results.table("runs.csv") {
            assert_eq!(number(&run["tps"]), number_after(&results.log(&run, "bench.1"), "tps = "));
        }
        assert!(results.mean("tps", "CPUS", "0.2") > 2.0 * results.mean("tps", "CPUS", "0.05"));
        let report = results.text("report.html");
        assert!(report.contains(", db uses ") || report.contains("db is throttled by its CPU limit"));

        let script = "import pandas; print(pandas.read_csv('runs.csv').tps.dtype)";
        let pandas = Command::new("/usr/bin/python3").args(["-c", script]).current_dir(&results.0).output().unwrap();
        assert_eq!(pandas.stdout, b"float64\n", "{pandas:?}");
    });
}

#[test]
#[ignore = "needs root"]
fn the_batch_job_is_faster_with_more_workers() {
    with_results("batch", |results| {
        for run in results.table("runs.csv") {
            let log = results.log(&run, "job.1");
            assert!(log.lines().count() == 16 && log.contains(&format!("worker.{}", run["vary.worker"])), "{log}");
        }
        assert!(results.mean("seconds", "worker", "1") > 2.0 * results.mean("seconds", "worker", "8"));
        let report = results.text("report.html").to_lowercase();
        assert!(report.contains("speed-up") && report.contains("efficiency"));
    });
}

#[test]
#[ignore = "needs root"]
fn the_custom_autoscaler_follows_the_load() {
    with_results("custom-autoscaler", |results| {
        let mut counts = results.table("counts.csv");
        counts.retain(|row| row["run"] == "1" && row["service"] == "web" && !row["replicas"].is_empty());
        let counts: Vec<f64> = counts.iter().map(|row| number(&row["replicas"])).collect();
        assert!(counts.iter().any(|count| *count > counts[0] && *count > counts[counts.len() - 1]), "{counts:?}");
        assert!(results.text("report.html").to_lowercase().contains("replica-seconds"));
    });
}

#[test]
#[ignore = "needs root"]
fn autoscaling_lowers_the_response_time_of_changing_users() {
    with_results("changing-users", |results| {
        let steps = results.table("steps.csv");
        assert!(steps.iter().all(|step| step["users"] == "25" && step["errors"] == "0"), "{steps:?}");
        let latency = |max: &str| number(&steps.iter().find(|step| step["vary.MAX"] == max).unwrap()["mean_ms"]);
        assert!(latency("1") > 2.0 * latency("8"), "{steps:?}");
        assert!(results.text("report.html").contains("At up to 25 users with MAX 8, web went from "));
    });
}

#[test]
#[ignore = "needs root"]
fn added_replicas_help_keep_alive_clients_only_if_requests_are_balanced() {
    with_results("balancing", |results| {
        let steps = results.table("steps.csv");
        // The best repetition, because a quick warm-up may end before the autoscaler has added the replicas.
        let throughput = |balance: &str| {
            let runs = steps.iter().filter(|step| step["vary.REPLICAS"] == "4" && step["vary.BALANCE"] == balance);
            runs.map(|step| number(&step["throughput"])).reduce(f64::max).unwrap()
        };
        assert!(throughput("requests") > 2.0 * throughput("connections"), "{steps:?}");
        assert!(results.text("report.html").contains("add `x-balance: requests` to the service"));
    });
}

#[test]
#[ignore = "needs root"]
fn a_policy_scales_queue_workers_from_zero_and_back() {
    with_results("queue-workers", |results| {
        let mut rows = results.table("counts.csv");
        rows.retain(|row| row["run"] == "1" && row["service"] == "worker" && !row["wanted"].is_empty());
        let counts = String::from_iter(rows.iter().map(|row| row["wanted"].as_str()));
        assert!(
            counts.split_once('6').is_some_and(|(before, after)| before.contains('0') && after.ends_with('0')),
            "{counts}"
        );
        assert!(results.table("steps.csv").iter().all(|step| step["errors"] == "0"));
        assert!(results.text("report.html").contains("queue of redis in each second"));
    });
}
