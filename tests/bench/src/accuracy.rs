//! Compares what experiments report with known answers. Other work on the machine changes the results.

use std::{process::Command, thread};

use roster_queue::Model;
use roster_tests::{
    cluster::Cluster,
    drive::Rctl,
    experiment::{Experiment, number, number_after},
    processes,
};
use serde_json::json;

use crate::report::{Aim, Row};

/// Shell commands that handle a request: one uses the CPU, one waits for a lock, and one does nothing.
const WORK: &str = "i=0; while [ $$i -lt 3000 ]; do i=$$((i+1)); done";
const LOCK: &str = "exec 3<>/tmp/lock; read -r _ <&3; sleep 0.1; echo >&3";
const IDLE: &str = ":";

/// The handlers of `web` and of the `db` that it calls, and the bottleneck that the report must name.
const BOTTLENECKS: [(&str, &str, &str); 3] =
    [(WORK, IDLE, "web uses"), (IDLE, WORK, "db uses"), (IDLE, LOCK, "nothing that Roster measures is saturated")];

/// A queue's maximum throughput, its servers, whether their times are exponential, and the limit's percentile and seconds.
type Case = (f64, usize, bool, f64, f64);

const CASES: [Case; 6] = [
    (4.0, 1, false, 50.0, 1.0),
    (20.0, 1, false, 50.0, 0.4),
    (20.0, 1, false, 95.0, 2.0),
    (80.0, 4, true, 95.0, 0.3),
    (200.0, 16, true, 99.0, 0.5),
    (1000.0, 8, false, 99.0, 0.2),
];
/// The fixed rate, at which the one server is busy for 60 % of the time.
const FIXED: Case = (100.0, 1, false, 50.0, 0.0);
const FIXED_RATE: u32 = 60;
const FIXED_SECONDS: u32 = 120;

pub fn has_peer() -> bool {
    Command::new("httperf").arg("--help").output().is_ok()
}

pub fn measure(with_peer: bool) -> Result<Vec<Row>, String> {
    // The servers only sleep, so the cases can run at the same time.
    let mut rows = thread::scope(|scope| {
        let searches = CASES.map(|case| scope.spawn(move || capacity_error(case)));
        let fixed = fixed_rate(with_peer)?;
        Ok::<Vec<Row>, String>(
            searches.into_iter().map(|search| search.join().expect("the experiment runs")).chain(fixed).collect(),
        )
    })?;
    let cluster = Cluster::start();
    let missed =
        BOTTLENECKS.iter().filter(|(web, db, expected)| !names_bottleneck(&cluster, web, db, expected)).count();
    cluster.down();
    rows.push(Row::new("accuracy", "wrong bottlenecks", (missed as f64, "of 3"), None, Aim::AtMost(0.0)));
    Ok(rows)
}

fn cluster_with_queue((maximum, servers, is_exponential, ..): Case) -> Cluster {
    let (cluster, times) = (Cluster::start(), if is_exponential { "exponential" } else { "" });
    cluster.build_limited_server();
    let web = json!({"image": "limited", "command": format!("{maximum} {servers} {times}"), "stop_grace_period": "0s", "ports": ["8080:8080"]});
    cluster.spec(&json!({"name": "queue", "services": {"web": web}}).to_string());
    cluster
}

/// One run with default settings.
fn capacity_error(case @ (maximum, servers, is_exponential, percentile, seconds): Case) -> Row {
    let cluster = cluster_with_queue(case);
    let experiment = Experiment::new(&cluster, "capacity");
    experiment.run(
        &format!("spec: spec.yaml\nload: {{url: 'http://web:8080/', limit: {{p{percentile}: {seconds}s}}}}"),
        0,
        &[],
    );
    let found = number(&experiment.results.table("runs.csv")[0]["capacity"]);
    cluster.down();
    let truth = Model { is_exponential, ..Model::new(maximum, servers) }.capacity(percentile, seconds, 0.0);
    let metric = format!("at most {maximum}/s, p{percentile}: {found:.2} for {truth:.2}");
    Row::new("accuracy", &metric, ((found / truth - 1.0).abs() * 100.0, "%"), None, Aim::AtMost(10.0))
}

/// httperf is the peer because it sends Poisson arrivals too.
fn fixed_rate(with_peer: bool) -> Result<Vec<Row>, String> {
    let cluster = cluster_with_queue(FIXED);
    let experiment = Experiment::new(&cluster, "fixed");
    experiment.run(
        &format!("spec: spec.yaml\nload: {{url: 'http://web:8080/', rate: {FIXED_RATE}}}\nstep: {FIXED_SECONDS}s"),
        0,
        &[],
    );
    let step = experiment.results.table("steps.csv").remove(0);
    let httperf = || {
        cluster.ok(&["apply", &cluster.spec_file().to_string_lossy()]);
        let mut command = cluster.netns.command("httperf");
        command.args(["--server=127.0.0.1", "--port=8080", &format!("--period=e{}", 1.0 / f64::from(FIXED_RATE))]);
        processes::run(command.arg(format!("--num-conns={}", FIXED_RATE * FIXED_SECONDS)))
    };
    let output = with_peer.then(httperf).transpose()?;
    cluster.down();
    let row = |(metric, column, unit, label)| {
        let peer = output.as_ref().map(|output| ("httperf", number_after(output, label)));
        Row::new("accuracy", metric, (number(&step[column]), unit), peer, Aim::Stated)
    };
    let metrics: [(&str, &str, _, _); 2] = [
        ("a fixed rate: throughput", "throughput", "/s", "Request rate:"),
        ("a fixed rate: mean latency", "mean_ms", "ms", "Reply time [ms]: response"),
    ];
    Ok(metrics.map(row).into())
}

fn names_bottleneck(cluster: &Cluster, web: &str, db: &str, expected: &str) -> bool {
    let server = |script: &str| {
        json!({
            "image": "roster-hello",
            "init": true,
            "cpus": 0.3,
            "stop_grace_period": "0s",
            "x-readiness": {"x-tcp": {"port": 8080}, "interval": "1s"},
            "command": ["sh", "-c", "mkfifo /tmp/lock; exec 3<>/tmp/lock; echo >&3; exec httpd -f -p 8080 -h /www"],
            "configs": [{"source": script, "target": "/www/cgi-bin/page", "mode": "0755"}],
        })
    };
    let script =
        |body: &str| json!({"content": format!("#!/bin/sh\n{body}\nprintf 'Content-Type: text/plain\\r\\n\\r\\nok'")});
    let spec = json!({
        "services": {"web": server("web"), "db": server("db")},
        "configs": {"web": script(&format!("{web}; wget -qO /dev/null db:8080/cgi-bin/page")), "db": script(db)},
    });
    cluster.spec(&format!("{spec:#}"));
    let load = "load: {url: 'http://web:8080/cgi-bin/page', users: 8, limit: {p50: 10ms}}";
    let file = format!("spec: spec.yaml\n{load}\nwarm_up: 500ms\nstep: 3s");
    let summary = Experiment::new(cluster, expected).run(&file, 3, &[]).stdout;
    summary.contains(&format!("At the highest load, {expected}"))
        && summary.contains("of its CPU limit") == expected.ends_with("uses")
}
