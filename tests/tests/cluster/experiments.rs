//! `rctl experiment` on several hosts.

use std::{collections::BTreeSet, fs};

use roster_tests::{drive::Rctl, lab::cluster::TestCluster};

#[test]
#[ignore = "needs root"]
fn the_number_of_nodes_is_varied_and_faults_are_summarized() {
    let cluster = TestCluster::up(3, 1);
    cluster.ok(&["node", "label", "h3", "role=load"]);
    let spec = cluster.spec(
        "services:\n  web:\n    image: roster-hello\n    init: true\n    stop_grace_period: 1s\n    deploy: {replicas: 2}\n    \
         x-readiness: {x-tcp: {port: 8080}, interval: 100ms}\n",
    );
    let (file, results) = (spec.with_file_name("shop.experiment.yaml"), spec.with_file_name("results"));
    let run = |rest: &str| {
        let load = "load: {url: 'http://web:8080/', rate: 20, timeout: 2s, from: role=load}";
        fs::write(&file, format!("spec: {}\n{load}\nrepetitions: 1\nwarm_up: 500ms\nstep: 2s\n{rest}", spec.display()))
            .expect("ours");
        _ = fs::remove_dir_all(&results);
        cluster.rctl(&["experiment", "run", &file.to_string_lossy(), "-o", &results.to_string_lossy()])
    };
    let result = |name: &str| fs::read_to_string(results.join(name)).expect("it is among the results");

    let refused = run("vary: {nodes: [1, 3]}");
    assert!(
        refused.code == 1 && refused.stderr.contains("write 1 to 2; the services can run on h1, h2"),
        "{refused:?}"
    );
    let measured = run("vary: {nodes: [1, 2]}");
    assert_eq!(measured.code, 0, "{measured:?}");
    let replicas = result("replicas.csv");
    let nodes_of = |run: &str| {
        let rows = replicas.lines().filter(|line| line.starts_with(run));
        rows.map(|line| line.split(',').nth(4).expect("the node")).collect::<Vec<_>>()
    };
    let spread = BTreeSet::from([nodes_of("1,"), nodes_of("2,")].map(BTreeSet::from_iter));
    assert_eq!(spread, [BTreeSet::from(["h1"]), BTreeSet::from(["h1", "h2"])].into(), "{replicas}");

    let faulted = run("faults: [{at: 1s, kill: web.1}, {at: 5s, for: 3s, drain: h2}]\nfault_run: 10s");
    assert!(faulted.code == 0 && faulted.stdout.contains("kill web.1: "), "{faulted:?}");
    assert!(faulted.stdout.contains("drain h2 for 3.0s: no request failed"), "{faulted:?}");
    assert!(result("report.html").contains("Recoveries in run 2"));
    assert!(cluster.json(&["node", "ls", "-o", "json"]).iter().all(|node| node["availability"] == "Active"));
    cluster.down();
}
