//! The web page in a browser, and the monitoring example.

use std::fs;

use nix::sys::signal::Signal;
use roster_tests::{
    cluster::{bin, repository},
    docker_api::prometheus,
    drive::Rctl,
    lab::{
        Daemon,
        cluster::{TestCluster, programs},
    },
    ui::{Server, Session, browse},
    wait,
};
use serde_json::{Value, json};

#[test]
#[ignore = "needs root"]
fn every_view_and_action_works_in_a_browser() {
    let cluster = TestCluster::up(3, 1);
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir(directory.path().join("first")).unwrap();
    fs::write(directory.path().join("first/report.html"), "<h1>A report</h1>").unwrap();
    let context = tempfile::tempdir().unwrap();
    fs::write(context.path().join("Dockerfile"), "FROM roster-hello\nVOLUME /var/db\n").unwrap();
    cluster.ok(&["build", "-t", "with-volume", &context.path().to_string_lossy()]);
    // This leaves an image with sent files, and a volume on h3.
    cluster.apply(&format!(
        "name: files
services:
  a:
    image: roster-hello
    init: true
    volumes: [{{type: bind, source: '{}', target: /sent, read_only: true, x-send: true}}, 'data:/data']
    deploy: {{placement: {{constraints: [node.id == h3]}}}}
volumes: {{data: {{}}}}
",
        context.path().display()
    ));
    cluster.ok(&["rm", "files"]);
    let viewer = directory.path().join("viewer");
    cluster.ok(&["user", "add", "viewer", "--role", "viewer", "--out", &viewer.to_string_lossy()]);
    let ann = directory.path().join("ann");
    cluster.ok(&["user", "add", "ann", "--role", "operator", "--out", &ann.to_string_lossy()]);

    let (operator, mut servers) = (cluster.lab.operator().unwrap(), Vec::new());
    let passed = browse(&operator, &["page.js"], |words| {
        let words: Vec<&str> = words.iter().map(|word| word.as_str().unwrap()).collect();
        let mut ui = operator.command(bin("rctl"));
        ui.args(["ui", "--no-open", "--experiments"]).arg(directory.path()).args(&words[1..]);
        match words[0] {
            "rctl" => return json!(cluster.ok(&words[1..])),
            "kill-controller" => {
                cluster.signal("h1", Daemon::Controller, Signal::SIGKILL);
                return Value::Null;
            }
            "start-controller" => {
                cluster.start_daemon("h1", Daemon::Controller);
                return Value::Null;
            }
            "ui-as-ann" => ui.arg("--credentials").arg(&ann),
            "ui-as-viewer" => ui.arg("--credentials").arg(&viewer),
            _ => ui.envs(cluster.lab.environment()),
        };
        servers.push(Server::start(&mut ui));
        json!(servers.last_mut().unwrap().line())
    });
    assert!(passed);
    cluster.ok(&["volume", "rm", "files_data"]);
    cluster.ok(&["rm", "--volumes", "shop"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn the_page_runs_what_was_confirmed_and_marks_old_state() {
    // As on a laptop, the hosts do not see the directory in which `rctl ui` runs.
    let laptop = tempfile::tempdir().unwrap();
    fs::create_dir(laptop.path().join("site")).unwrap();
    fs::write(laptop.path().join("site/index.html"), "hello").unwrap();
    let cluster = TestCluster::up_with(2, 1, &programs(), |cluster| cluster.lab.separate_files(laptop.path()).unwrap());
    let (operator, mut servers) = (cluster.lab.operator().unwrap(), Vec::new());
    let passed = browse(&operator, &["truth.js"], |words| {
        let words: Vec<&str> = words.iter().map(|word| word.as_str().unwrap()).collect();
        match words[0] {
            "rctl" => return json!(cluster.ok(&words[1..])),
            "apply" => _ = cluster.ok(&["apply", "--detach", &cluster.spec(words[1]).to_string_lossy()]),
            "suspend-controller" => cluster.signal("h1", Daemon::Controller, Signal::SIGSTOP),
            "resume-controller" => cluster.signal("h1", Daemon::Controller, Signal::SIGCONT),
            _ => {
                let mut ui = operator.command(bin("rctl"));
                ui.current_dir(laptop.path());
                servers.push(Server::start(ui.envs(cluster.lab.environment()).args(&words).arg("--no-open")));
                return json!(servers.last_mut().unwrap().line());
            }
        }
        Value::Null
    });
    assert!(passed);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn the_monitoring_example_finds_all_hosts_and_raises_its_alerts() {
    let cluster = TestCluster::up_with_short_heartbeat(3, 1);
    // The program and its linker come from this host, and the alerts wait less.
    let program =
        format!("'{}:/bin/prometheus:ro', '/lib:/lib:ro', '/lib64:/lib64:ro'", prometheus("prometheus").display());
    let changes = [
        ("image: prom/prometheus:v2.53.4", "image: roster-hello\n    entrypoint: [/bin/prometheus]".to_owned()),
        (
            "volumes: [\"data",
            format!("deploy: {{placement: {{constraints: [node.id == h2]}}}}\n    volumes: [{program}, \"data"),
        ),
        ("network_mode: host", format!("network_mode: host\n    volumes: [{program}]")),
        ("_interval: 5s", "_interval: 1s".to_owned()),
        ("for: 1m", "for: 3s".to_owned()),
        ("for: 10m", "for: 3s".to_owned()),
        ("delta=30s", "delta=10s".to_owned()),
        ("for: 30s", "for: 3s".to_owned()),
    ];
    let directory = tempfile::tempdir().unwrap();
    for file in fs::read_dir(repository().join("deploy/examples/monitoring")).unwrap().map(Result::unwrap) {
        let text =
            changes.iter().fold(fs::read_to_string(file.path()).unwrap(), |text, (old, new)| text.replace(old, new));
        fs::write(directory.path().join(file.file_name()), text).unwrap();
    }
    cluster.ok(&["apply", "--settle=0s", &directory.path().join("compose.yaml").to_string_lossy()]);

    let operator = cluster.lab.operator().unwrap();
    let mut command = operator.command(bin("rctl"));
    let mut forward =
        Server::start(command.envs(cluster.lab.environment()).args(["port-forward", "monitoring/prometheus", "9090"]));
    assert_eq!(forward.line(), "Forwarding from 127.0.0.1:9090 -> 9090");
    // Waits until the query's series have exactly these values of the label.
    let until = |query: &str, label: &str, expected: &[&str]| {
        let url = format!("http://127.0.0.1:9090/api/v1/query?query={query}");
        wait::until(query, || {
            let response: Value = serde_json::from_str(&operator.get(&url)?).unwrap();
            let series = response["data"]["result"].as_array().unwrap();
            let mut found: Vec<_> = series.iter().map(|series| series["metric"][label].as_str().unwrap()).collect();
            found.sort_unstable();
            if found == expected { Ok(()) } else { Err(format!("{found:?}")) }
        });
    };
    let firing = "ALERTS%7Balertstate=%22firing%22%7D";
    until("roster_agent_session_up", "host", &["h1", "h2", "h3"]);
    until("roster_replica_memory_bytes", "node", &["h1", "h2", "h2", "h3"]);
    until(firing, "alertname", &[]);

    let broken = "name: a
services:
  web: {image: roster-hello, deploy: {placement: {constraints: [node.id == absent]}}}
  job: {image: roster-hello, command: 'false', deploy: {mode: replicated-job, restart_policy: {condition: none}}}
";
    cluster.ok(&["apply", "--detach", &cluster.spec(broken).to_string_lossy()]);
    until(firing, "alertname", &["JobFailed", "ServiceBelowCount"]);
    until("roster_service_state%7Bstack=%22a%22%7D", "state", &["failed", "unschedulable"]);
    until("roster_service_restarts_total%7Bstack=%22a%22%7D", "replica", &["1"]);
    cluster.ok(&["rm", "a"]);
    until(firing, "alertname", &[]);
    cluster.apply(
        "name: b
services: {db: {image: roster-hello, init: true, volumes: ['data:/data']}}
volumes: {data: {x-snapshots: {every: 1s, max_pause: 1ms}}}
",
    );
    until(firing, "alertname", &["SnapshotsMissed"]);
    cluster.ok(&["rm", "--volumes", "b"]);
    until(firing, "alertname", &[]);
    cluster.signal("h3", Daemon::Agent, Signal::SIGKILL);
    // The collector on that node no longer counts as ready.
    until(firing, "alertname", &["NodeDown", "ServiceBelowCount"]);
    cluster.start_daemon("h3", Daemon::Agent);

    cluster.until_nodes("Ready", &["h1", "h2", "h3"]);
    cluster.ok(&["node", "drain", "h1"]);
    until(firing, "alertname", &["LeaderNotScraped"]);
    cluster.ok(&["node", "activate", "h1"]);
    until(firing, "alertname", &[]);

    let host = cluster.host("h2").here().unwrap();
    cluster.signal("h1", Daemon::Controller, Signal::SIGKILL);
    wait::until("the alert for the lost quorum", || {
        let alerts = host.get(&format!("http://127.0.0.1:9643/api/v1/query?query={firing}"))?;
        if alerts.contains("QuorumLost") { Ok(()) } else { Err(alerts) }
    });
    drop(host);
    cluster.start_daemon("h1", Daemon::Controller);
    cluster.until_nodes("Ready", &["h1", "h2", "h3"]);
    cluster.ok(&["rm", "--volumes", "monitoring"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn the_usage_of_a_stack_involves_only_its_own_nodes() {
    let cluster = TestCluster::up(2, 1);
    for (stack, service, node) in [("shop", "web", "h1"), ("other", "shop", "h2")] {
        cluster.apply(&format!(
            "name: {stack}\nservices:\n  {service}: {{image: roster-hello, network_mode: none, \
             stop_grace_period: 1s, deploy: {{placement: {{constraints: [node.hostname == {node}]}}}}}}\n"
        ));
    }
    let operator = cluster.lab.operator().unwrap();
    let mut server =
        Server::start(operator.command(bin("rctl")).envs(cluster.lab.environment()).args(["ui", "--no-open"]));
    let session = Session::login(&operator, &server.line()).unwrap();
    cluster.signal("h2", Daemon::Agent, Signal::SIGKILL);
    for (stack, samples) in [("shop", 1), ("removed", 0), ("shopp", 0)] {
        let usage = session.get(&format!("/api/stats?stack={stack}")).unwrap();
        assert_eq!((usage["samples"].as_array().unwrap().len(), &usage["failures"]), (samples, &json!([])), "{usage}");
    }
    drop(server);
    cluster.start_daemon("h2", Daemon::Agent);
    cluster.down();
}
