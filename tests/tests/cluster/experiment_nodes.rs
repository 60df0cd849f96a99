//! What an experiment requires of its nodes, and in which state it leaves them.

use std::fs;

use nix::sys::signal::Signal;
use roster_tests::{drive::Rctl, experiment::Experiment, lab::cluster::TestCluster, wait};

const JOB: &str = "spec: spec.yaml\nload: {image: roster-hello, command: ['true']}";

#[test]
#[ignore = "needs root"]
fn unused_nodes_get_a_remark_and_delays_need_netem() {
    let cluster = TestCluster::up(2, 1);
    cluster.spec(
        "services: {web: {image: roster-hello, init: true, volumes: ['data:/data'], deploy: {replicas: 2}}}\n\
         volumes: {data: }",
    );
    let delayed = Experiment::new(&cluster, "delayed");
    let file = format!("{JOB}\nlinks: [{{between: [h1, h2], delay: 20ms}}]");
    let mut tc = cluster.done(cluster.host("h1").command("unshare"));
    if tc.args("--net tc qdisc add dev lo root netem".split(' ')).status().unwrap().success() {
        delayed.run(&file, 0, &[]);
    } else {
        delayed.run(&file, 1, &["netem"]);
        assert!(!cluster.ok(&["events"]).contains("test-experiment/web"));
    }
    delayed.assert_cleaned_up();

    // The shared volume keeps both replicas on one node.
    let (confined, remark) = (Experiment::new(&cluster, "confined"), "used only 1 of its 2 nodes");
    confined.run(&format!("{JOB}\nvary: {{nodes: [2]}}"), 0, &[remark]);
    assert!(confined.results.text("report.html").contains(remark));
    Experiment::new(&cluster, "shared").run(JOB, 0, &["all replicas of web ran on one node"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_killed_experiment_leaves_no_node_drained() {
    let cluster = TestCluster::up(3, 1);
    cluster.ok(&["node", "label", "h3", "role=load"]);
    cluster.spec("services: {web: {image: roster-hello, init: true}}");
    let running = Experiment::new(&cluster, "results").spawn(
        "spec: spec.yaml\nwarm_up: 500ms\nstep: 1s\nload: {url: 'http://web:8080/', rate: 5, from: role=load}\n\
         faults: [{at: 0s, for: 12s, drain: h2}]",
    );
    let until_h2_is = |availability: &str| {
        wait::within(wait::TIMEOUT * 2, &format!("h2 to have the availability {availability}"), || {
            let nodes = cluster.json(&["node", "ls", "-o", "json"]);
            let found = nodes.iter().any(|node| node["name"] == "h2" && node["availability"] == availability);
            if found { Ok(()) } else { Err(nodes) }
        });
    };
    until_h2_is("Drain");
    assert_eq!(running.stop(Signal::SIGKILL), None);
    until_h2_is("Active");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_foreign_fault_or_a_failed_node_excludes_a_run() {
    let cluster = TestCluster::up(3, 1);
    cluster.ok(&["node", "label", "h3", "role=load"]);
    cluster.spec("services: {web: {image: roster-hello, init: true, deploy: {replicas: 2}}}");
    cluster.ok(&["fault", "slow", "h1", "h2", "--rate=10mbit", "--for=5m"]);
    Experiment::new(&cluster, "slow").run(JOB, 3, &[" was active: ", "disturbed in every attempt"]);
    cluster.ok(&["fault", "end", "--all"]);

    let experiment = Experiment::new(&cluster, "lost");
    let running =
        experiment.spawn("spec: spec.yaml\nload: {image: roster-hello, command: [sleep, '8'], from: role=load}");
    cluster.until_running(3);
    cluster.kill("h2");
    assert_eq!(running.wait(), Some(0));
    let runs = experiment.results.table("runs.csv");
    assert!(runs.len() == 2 && runs[0]["doubts"].contains("node h2") && runs[1]["valid"] == "true", "{runs:?}");
    assert!(experiment.results.text("report.html").contains("In the only valid run, node h2 was no longer available."));
    cluster.start("h2");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn the_experiments_own_faults_and_links_exclude_no_run() {
    let cluster = TestCluster::up(3, 1);
    cluster.ok(&["node", "label", "h3", "role=load"]);
    cluster.spec("services: {web: {image: roster-hello, init: true, deploy: {replicas: 2}}}");
    let experiment = Experiment::new(&cluster, "results");
    experiment.run(
        "spec: spec.yaml\nload: {image: roster-hello, command: [sleep, '10'], from: role=load}\n\
         links: [{between: [h1, h3], rate: 100mbit}]\n\
         faults: [{at: 0s, for: 1s, freeze: web.1}, {at: 2s, for: 1s, drain: h2}, {at: 4s, for: 2s, cut: h2}]",
        0,
        &[],
    );
    let runs = experiment.results.table("runs.csv");
    assert!(runs.len() == 2 && runs.iter().all(|run| run["valid"] == "true"), "{runs:?}");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_replica_that_a_label_moves_excludes_a_run() {
    let cluster = TestCluster::up(2, 1);
    cluster.spec(
        "services:
  web: {image: roster-hello, init: true, deploy: {replicas: 2, placement: {constraints: [node.labels.web != off]}}}
  bench: {image: roster-hello, init: true, command: sh -c 'until test -e /finish; do sleep 0.1; done'}",
    );
    let experiment = Experiment::new(&cluster, "results");
    let running = experiment.spawn("spec: spec.yaml\nload: {service: bench}");
    cluster.until_running(3);
    cluster.ok(&["node", "label", "h2", "web=off"]);
    cluster.until_tasks("web to leave h2", 3, |task| task["name"] == "bench.1" || task["node"] == "h1");
    wait::within(wait::TIMEOUT * 2, "the run and its repetition", || {
        // This fails between the runs.
        let finished = cluster.rctl(&["exec", "bench.1", "touch", "/finish"]);
        let table = fs::read_to_string(experiment.results.0.join("runs.csv")).unwrap_or_default();
        if table.lines().count() > 2 { Ok(()) } else { Err((table, finished)) }
    });
    assert_eq!(running.wait(), Some(0));
    let runs = experiment.results.table("runs.csv");
    assert!(runs[0]["doubts"].contains("leaves its node") && runs[1]["valid"] == "true", "{runs:?}");
    cluster.down();
}
