//! A single host, before and during `rctl cluster init`.

use roster_tests::{cluster::Cluster, drive::Rctl};

#[test]
#[ignore = "needs root"]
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

#[test]
#[ignore = "needs root"]
fn init_warns_if_the_controller_does_not_listen() {
    for arguments in [vec![], vec!["--listen=127.0.0.1:7640".to_owned()]] {
        let mut cluster = Cluster::empty();
        cluster.start_controller_with(&arguments);
        let output = cluster.ok(&["cluster", "init", "--no-agent", "--advertise", "127.0.0.1:7640"]);
        assert_eq!(output.contains("--listen ADDR:PORT"), arguments.is_empty(), "{output}");
        assert_eq!(output.contains("Other hosts reach it"), !arguments.is_empty(), "{output}");
        cluster.kill_controller();
    }
}
