//! A single host, before and during `rctl cluster init`.

use roster_tests::{cluster::Cluster, drive::Rctl};

#[test]
fn a_standalone_host_has_both_roles() {
    let cluster = Cluster::start();
    cluster.apply(
        "name: roles
services:
  manager: {image: roster-hello, init: true, deploy: {placement: {constraints: [node.role == manager]}}}
  worker: {image: roster-hello, init: true, deploy: {mode: global, placement: {constraints: [node.role == worker]}}}
",
    );
    cluster.until_running(2);
    cluster.down();
}
