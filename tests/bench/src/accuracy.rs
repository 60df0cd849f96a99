//! Compares what experiments report with known answers. Other work on the machine changes the results.

use roster_tests::{
    cluster::Cluster,
    drive::Rctl,
    experiment::{Experiment, number},
};
use serde_json::json;

use crate::report::{Aim, Row};

/// Shell commands that handle a request: one uses the CPU, one waits for a lock, and one does nothing.
const WORK: &str = "i=0; while [ $$i -lt 3000 ]; do i=$$((i+1)); done";
const LOCK: &str = "exec 3<>/tmp/lock; read -r _ <&3; sleep 0.1; echo >&3";
const IDLE: &str = ":";

/// The handlers of `web` and of the `db` that it calls, and the bottleneck that the report must name.
const BOTTLENECKS: [(&str, &str, &str); 3] =
    [(WORK, IDLE, "web uses"), (IDLE, WORK, "db uses"), (IDLE, LOCK, "nothing is saturated")];

pub fn measure() -> Vec<Row> {
    let cluster = Cluster::start();
    let error = capacity_error(&cluster);
    let missed =
        BOTTLENECKS.iter().filter(|(web, db, expected)| !names_bottleneck(&cluster, web, db, expected)).count();
    cluster.down();
    vec![
        Row::new("accuracy", "error of the capacity", (error * 100.0, "%"), None, Aim::AtMost(10.0)),
        Row::new("accuracy", "wrong bottlenecks", (missed as f64, "of 3"), None, Aim::AtMost(0.0)),
    ]
}

/// The relative error for two replicas that each serve 400 requests per second.
fn capacity_error(cluster: &Cluster) -> f64 {
    cluster.build_limited_server();
    cluster.spec("services: {web: {image: limited, command: ['400'], stop_grace_period: 1s}}");
    let experiment = Experiment::new(cluster, "capacity");
    let load = "load: {url: 'http://web:8080/', limit: {p99: 320ms}}";
    experiment.run(&format!("spec: spec.yaml\nvary: {{web: [2]}}\n{load}\nwarm_up: 1s\nstep: 3s"), 0, &[]);
    (number(&experiment.results.table("runs.csv")[0]["capacity"]) / 800.0 - 1.0).abs()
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
