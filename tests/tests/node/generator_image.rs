//! Where an experiment gets its load generator.

use std::{fs, io::Write, path::Path};

use roster_tests::{
    cluster::{Cluster, bin},
    drive::{Output, Rctl},
};

/// Starts a cluster with a copy of the agent in `node`, and of rctl alone in `client`. Neither has a generator.
fn start() -> Cluster {
    let mut cluster = Cluster::empty();
    for (directory, program) in [("client", "rctl"), ("node", "roster-agent"), ("node", "roster-shim")] {
        fs::create_dir_all(cluster.path(directory)).unwrap();
        fs::copy(bin(program), cluster.path(directory).join(program)).unwrap();
    }
    cluster.agent_program = cluster.path("node/roster-agent");
    let cluster = cluster.up();
    let spec = "services: {web: {image: roster-hello, init: true, stop_grace_period: 1s}}";
    let experiment = "spec: shop.yaml\nload: {url: 'http://web:8080/', users: 1, think: 50ms, timeout: 60s}\n\
                      repetitions: 1\nwarm_up: 1s\nstep: 1s\n";
    fs::write(cluster.path("shop.yaml"), spec).unwrap();
    fs::write(cluster.path("shop.experiment.yaml"), experiment).unwrap();
    cluster
}

fn run(cluster: &Cluster, results: &str, generator: Option<&Path>) -> Output {
    let mut command = cluster.netns.command(cluster.path("client/rctl"));
    command.args(["experiment", "run", "shop.experiment.yaml", "-o", results]).current_dir(cluster.path(""));
    command.env("ROSTER_ENDPOINT", cluster.endpoint()).env_remove("ROSTER_LOAD");
    command.envs(generator.map(|path| ("ROSTER_LOAD", path))).output().expect("rctl starts").into()
}

/// Runs the experiment, and checks how many images of generators the node has afterwards.
#[track_caller]
fn assert_runs(cluster: &Cluster, results: &str, generator: Option<&Path>, images: usize) {
    let output = run(cluster, results, generator);
    assert_eq!(output.code, 0, "{output:?}");
    let listed = cluster.ok(&["image", "ls"]);
    assert_eq!(listed.matches("roster-load:").count(), images, "{listed}");
}

#[test]
#[ignore = "needs root"]
fn a_node_supplies_its_current_generator_unless_the_user_names_one() {
    let cluster = start();
    let program = cluster.path("node/roster-load");
    fs::copy(bin("roster-load"), &program).unwrap();
    assert_runs(&cluster, "first", None, 1);
    assert_runs(&cluster, "unchanged", None, 1);
    fs::File::options().append(true).open(&program).unwrap().write_all(b"another release").unwrap();
    assert_runs(&cluster, "upgraded", None, 2);
    assert_runs(&cluster, "named", Some(&bin("roster-load")), 3);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn rctl_uploads_its_generator_if_a_node_has_none() {
    let cluster = start();
    let refused = run(&cluster, "refused", None);
    assert_eq!(refused.code, 1, "{refused:?}");
    for part in ["node/roster-load", "client/roster-load", "ROSTER_LOAD"] {
        assert!(refused.stderr.contains(part), "{part}: {refused:?}");
    }
    fs::copy(bin("roster-load"), cluster.path("client/roster-load")).unwrap();
    assert_runs(&cluster, "uploaded", None, 1);
    cluster.down();
}
