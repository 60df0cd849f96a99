//! A controller that starts before its nodes.

use roster_proto::wire::node::State;

use crate::harness::{self, Agent, Controller};

#[tokio::test]
async fn a_rebooted_controller_waits_for_its_last_node() {
    let controller = Controller::start().await;
    for name in ["vm1", "vm2"] {
        Agent::join(&controller, name).await;
    }
    let controller = Controller::start_in(controller.stop().await, &["--heartbeat", "50ms"]).await;
    controller.node_becomes("vm1", State::Down).await;
    controller.node_becomes("vm2", State::Down).await;

    let brake = harness::nodes(&controller.control()).await.expect("a list").brake.expect("both failed at once");
    assert!(!brake.cold_start, "only the daemon has restarted");

    let directory = controller.stop().await;
    std::fs::remove_file(directory.path().join("c.started")).expect("the marker, which a reboot removes");
    // The mock agent sends no heartbeats, so it needs the default period.
    let controller = Controller::start_in(directory, &[]).await;
    let _agent = Agent::join(&controller, "vm1").await;
    let brake = harness::nodes(&controller.control()).await.expect("a list").brake.expect("vm2 is awaited");
    assert_eq!((brake.cold_start, brake.nodes), (true, vec!["vm2".to_owned()]));
    controller.stop().await;
}
