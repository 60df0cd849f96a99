//! A replica that is not ready leaves load balancing on every host, and returns.

use std::collections::BTreeSet;

use roster_tests::{
    clients::{ExternalClients, get},
    drive::Rctl,
    lab::cluster::TestCluster,
    wait,
};

use super::pids;

const SHOP: &str = "
name: shop
services:
  web:
    image: roster-hello
    init: true
    stop_grace_period: 1s
    ports: ['8080:8080']
    post_start: [command: touch /www/ready]
    x-readiness: {x-http: {port: 8080, path: /ready}, interval: 100ms, retries: 1}
    deploy: {replicas: 2}
";
const HOSTS: [&str; 3] = ["h1", "h2", "h3"];

/// Waits until exactly these replicas respond, at the published port of every host and at the service's virtual IP.
#[track_caller]
fn until_served_by(cluster: &TestCluster, replicas: &[&str]) {
    let client = cluster.done(cluster.lab.operator());
    let expected: BTreeSet<String> = replicas.iter().map(ToString::to_string).collect();
    let is_expected = |seen: BTreeSet<String>| if seen == expected { Ok(()) } else { Err(seen) };
    for host in HOSTS {
        let ask = || get(cluster.host(host).address(), 8080, "/").ok();
        wait::until(host, || is_expected(client.within(|| (0..12).filter_map(|_| ask()).collect())));
    }
    for from in ["web.1", "web.2"] {
        let ask = "for i in $(seq 12); do wget -q -O - http://web:8080/; done";
        let seen = || cluster.rctl(&["exec", from, "sh", "-c", ask]).stdout.lines().map(str::to_owned).collect();
        wait::until(from, || is_expected(seen()));
    }
}

#[test]
#[ignore = "needs root"]
fn a_replica_turns_unready_and_ready_again_and_no_request_fails() {
    let cluster = TestCluster::up(3, 1);
    cluster.apply(SHOP);
    let before = pids(&cluster.tasks());
    let clients = ExternalClients { cluster: &cluster, hosts: &HOSTS, service: "web", port: 8080 };
    clients.until_answered().throughout("a change of readiness", || {
        cluster.ok(&["exec", "web.1", "rm", "/www/ready"]);
        until_served_by(&cluster, &["web.2"]);
        let probe = "its readiness probe failed: GET /ready on port 8080: 404 Not Found";
        for command in [&["ps"][..], &["why", "web"], &["events"]] {
            wait::until("the probe's result", || {
                let shown = cluster.ok(command);
                if shown.contains("not ready") && shown.contains(probe) { Ok(()) } else { Err(shown) }
            });
        }
        let by_name = cluster.ok(&["exec", "web.2", "wget", "-q", "-O", "-", "http://web.1:8080/"]);
        assert_eq!(by_name, "web.1\n", "it can still be reached by its own name");
        cluster.ok(&["exec", "web.1", "touch", "/www/ready"]);
        until_served_by(&cluster, &["web.1", "web.2"]);
    });

    for replica in ["web.1", "web.2"] {
        cluster.ok(&["exec", replica, "rm", "/www/ready"]);
    }
    until_served_by(&cluster, &[]);
    assert_eq!(pids(&cluster.all_tasks()), before, "nothing was restarted");
    cluster.down();
}
