//! The Docker Engine API with several controllers.

use roster_tests::{docker_api::DockerApi, lab::cluster::TestCluster, wait};

#[test]
#[ignore = "needs root"]
fn the_list_of_nodes_shows_the_leader() {
    let cluster = TestCluster::up(3, 3);
    let api = DockerApi::start(&cluster);
    wait::until("the leader's node", || {
        let leader = cluster.leader();
        let status = |name| format!("{name} {}\n", if name == leader { "Leader" } else { "Reachable" });
        let listed = api.shell("docker node ls --format '{{.Hostname}} {{.ManagerStatus}}'");
        if listed.stdout == ["h1", "h2", "h3"].map(status).concat() { Ok(()) } else { Err(listed) }
    });
    drop(api);
    cluster.down();
}
