//! An experiment with delays, which needs a kernel with netem.

use roster_tests::{
    drive::Rctl,
    experiment::{Experiment, number},
};

use crate::with_machines;

const SPEC: &str = "
services:
  peer: {image: roster-hello, init: true, hostname: 'peer-{{.Node.ID}}', deploy: {mode: global}}
  ping:
    image: roster-hello
    cap_add: [NET_RAW]
    command: [sh, -c, 'for node in h2 h3; do echo $$node $$(ping -q -c 20 -i 0.2 peer-$$node); done']
    deploy: {placement: {constraints: [node.id == h1]}}
";

/// The metrics are the shortest round trips, which the emulation disturbs least.
const EXPERIMENT: &str = "
spec: spec.yaml
load: {service: ping, timeout: 2m}
links: [{between: [h1, h2], delay: 20ms}, {between: [h1, h3], delay: 60ms}]
metrics:
  h2: {match: '^h2 .* = ([0-9.]+)/', unit: ms, best: low}
  h3: {match: '^h3 .* = ([0-9.]+)/', unit: ms, best: low}
";

#[test]
fn each_link_of_a_host_adds_its_delay_in_both_directions() {
    with_machines(|cluster| {
        cluster.spec(SPEC);
        let experiment = Experiment::new(cluster, "results");
        experiment.run(EXPERIMENT, 0, &[]);
        let run = experiment.results.table("runs.csv").remove(0);
        assert!((40.0..60.0).contains(&number(&run["h2"])) && (120.0..140.0).contains(&number(&run["h3"])), "{run:?}");
        experiment.assert_cleaned_up();
    });
}
