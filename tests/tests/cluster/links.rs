//! `rctl fault` between two sides. Delays need netem, and are tested in the agent's network crate.

use std::time::{Duration, Instant};

use roster_tests::{drive::Rctl, lab::cluster::TestCluster, wait};

/// One server on each host, with a file of 20 Mbit.
fn cluster() -> TestCluster {
    let cluster = TestCluster::up(3, 1);
    let mut spec = "name: links\nservices:\n".to_owned();
    for (service, host, site) in [("one", "h1", "site=a"), ("two", "h2", "site=b"), ("three", "h3", "site=b")] {
        cluster.ok(&["node", "label", host, site]);
        spec += &format!(
            "  {service}:
    image: roster-hello
    init: true
    entrypoint: [sh, -c, 'cd /dev/shm; head -c 2500000 /dev/zero > large; echo > small; exec httpd -f -p 8080']
    healthcheck: {{disable: true}}
    deploy: {{placement: {{constraints: [node.id == {host}]}}}}
"
        );
    }
    cluster.apply(&spec);
    until_reachable(&cluster, "one", "two", true);
    until_reachable(&cluster, "one", "three", true);
    cluster
}

fn download(cluster: &TestCluster, client: &str, server: &str, file: &str, timeout: &str) -> bool {
    let url = format!("http://{server}:8080/{file}");
    cluster.rctl(&["exec", client, "timeout", timeout, "wget", "-q", "-O", "/dev/null", &url]).code == 0
}

fn until_reachable(cluster: &TestCluster, client: &str, server: &str, expected: bool) {
    wait::until(&format!("{client} reaching {server} to be {expected}"), || {
        (download(cluster, client, server, "small", "2") == expected).then_some(()).ok_or(!expected)
    });
}

#[test]
#[ignore = "needs root"]
fn a_link_affects_only_the_overlay_between_its_sides() {
    let cluster = cluster();
    for (sides, reason) in [(&["site=a"][..], "needs a second side"), (&["h1", "site=c"][..], "site=c is neither")] {
        let output = cluster.rctl(&[&["fault", "slow", "--loss", "1%", "--for", "1m"][..], sides].concat());
        assert!(output.code != 0 && output.stderr.contains(reason), "{output:?}");
    }
    cluster.ok(&["fault", "slow", "site=a", "site=b", "--loss", "100%", "--for", "10m"]);
    assert!(!download(&cluster, "one", "two", "small", "2") && !download(&cluster, "three", "one", "small", "2"));
    // This exec also needs the connection between h2's agent and the controller on h1.
    until_reachable(&cluster, "two", "three", true);
    let faults = cluster.json(&["fault", "ls", "-o", "json"]);
    assert_eq!(faults.len(), 1);
    assert_eq!(faults[0]["what"], "link between site=a and site=b slowed down (loss 100 %)");
    cluster.ok(&["fault", "end", "--all"]);
    until_reachable(&cluster, "one", "two", true);

    cluster.ok(&["fault", "cut", "site=b", "site=b", "--for", "10m"]);
    until_reachable(&cluster, "two", "three", false);
    until_reachable(&cluster, "one", "three", true);
    cluster.ok(&["fault", "end", "--all"]);
    until_reachable(&cluster, "two", "three", true);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn the_fast_path_does_not_bypass_a_rate_limit() {
    let cluster = cluster();
    cluster.ok(&["fault", "slow", "h1", "h2", "--rate", "5mbit", "--for", "10m"]);
    for (client, server) in [("one", "two"), ("two", "one")] {
        let begun = Instant::now();
        assert!(download(&cluster, client, server, "large", "90"));
        // The burst is 6 Mbit. A busy machine can only make the rest take longer.
        assert!(begun.elapsed() > Duration::from_millis(2500), "{:?}", begun.elapsed());
    }
    cluster.down();
}
