//! Plain containers and the Docker API on several hosts.

use std::{collections::BTreeSet, fs, path::PathBuf};

use nix::sys::signal::Signal;
use roster_tests::{
    cluster::repository,
    docker_api::{DockerApi, client, get, request},
    drive::{Output, Rctl, is_running, pid},
    lab::{Daemon, cluster::TestCluster},
    wait,
};

#[test]
#[ignore = "needs root"]
fn a_container_stays_on_its_node_through_a_drain_and_a_reboot() {
    let cluster = TestCluster::up_with_short_heartbeat(2, 1);
    let count = "echo run >> /runs; sync; wc -l < /runs; exec sleep inf";
    for (name, restart) in [("always", "always"), ("once", "no")] {
        let options = ["--init", "--node", "h2", "--name", name, "--restart", restart];
        cluster.ok(&[&["run", "-d"], &options[..], &["roster-hello", "sh", "-c", count]].concat());
    }
    let logged = |name: &str, expected: &str| {
        wait::until("its log", || {
            let output = cluster.rctl(&["logs", name]);
            if output.stdout == expected { Ok(()) } else { Err(output) }
        });
    };
    logged("always", "1\n");
    logged("once", "1\n");

    let drained = cluster.rctl(&["node", "drain", "h2"]);
    assert!(drained.code == 3 && drained.stderr.contains("`rctl stop once`"), "{drained:?}");
    cluster.ok(&["node", "activate", "h2"]);

    cluster.kill("h2");
    cluster.until_nodes("Down", &["h2"]);
    let removed = cluster.rctl(&["node", "rm", "h2"]);
    assert!(removed.code == 1 && removed.stderr.contains("container once"), "{removed:?}");
    cluster.start("h2");
    logged("always", "1\n2\n");
    assert_eq!(cluster.ok(&["wait", "once"]), "255\n");
    cluster.ok(&["start", "once"]);
    logged("once", "1\n2\n");
    assert!(cluster.until_running(2).iter().all(|task| task["node"] == "h2"));
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn the_replicas_of_a_global_service_see_each_container_once() {
    let cluster = TestCluster::up(2, 1);
    cluster.apply(
        "name: a
services:
  web: {image: roster-hello, init: true, deploy: {replicas: 3}}
  reader:
    image: roster-hello
    init: true
    volumes: ['/run/roster/docker.sock:/docker.sock']
    deploy: {mode: global}
",
    );
    let mut seen = Vec::new();
    for task in cluster.tasks().iter().filter(|task| task["service"] == "reader" && is_running(task)) {
        let socket = PathBuf::from(format!("/proc/{}/root/docker.sock", pid(task)));
        assert_eq!(get(&socket, "/tasks").as_array().unwrap().len(), 5);
        for container in get(&socket, "/containers/json").as_array().unwrap() {
            assert_eq!(container["Labels"]["roster.node"], task["node"]);
            seen.push(container["Id"].clone());
        }
    }
    assert_eq!(seen.len(), 5);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn traefik_routes_to_the_replicas_on_all_hosts() {
    let Some(traefik) = client("traefik") else { return };
    let cluster = TestCluster::up(2, 1);
    let example = fs::read_to_string(repository().join("deploy/examples/traefik.yaml")).unwrap();
    // The program and its linker come from this host. It runs on the worker, and also has its Docker provider.
    let program =
        "image: roster-hello\n    entrypoint: [/traefik, --providers.docker, --providers.docker.exposedByDefault=false]
    deploy: {placement: {constraints: [node.id == h2]}}";
    let spec = example.replace("image: traefik:v3.7", program);
    let spec = spec.replace(
        "volumes: [",
        &format!("volumes: ['{}:/traefik:ro', '/lib:/lib:ro', '/lib64:/lib64:ro', ", traefik.display()),
    );
    cluster.apply(&format!(
        "{spec}  wiki:
    image: roster-hello
    init: true
    expose: [8080]
    labels: [traefik.enable=true, 'traefik.http.routers.wiki.rule=Host(`wiki.test`)', traefik.http.services.wiki.loadbalancer.server.scheme=http]
    deploy: {{replicas: 2}}
"
    ));
    let proxy = pid(cluster.tasks().iter().find(|task| task["service"] == "proxy").unwrap());
    let (operator, address) = (cluster.lab.operator().unwrap(), cluster.host("h1").address());
    let until_all_respond = |service: &str, replicas: usize| {
        let mut seen = BTreeSet::new();
        wait::until("every replica to respond", || {
            let mut curl = operator.command("curl");
            curl.args([
                "-fsk",
                "-m",
                "5",
                "--resolve",
                &format!("{service}.test:8443:{address}"),
                &format!("https://{service}.test:8443/"),
            ]);
            let page = Output::from(curl.output().unwrap()).stdout;
            assert!(page.is_empty() || page.starts_with(service) && !page.starts_with("slow.3"), "{page}");
            seen.extend(page.lines().map(str::to_owned));
            if seen.len() == replicas { Ok(()) } else { Err(seen.clone()) }
        });
    };
    for (service, replicas) in [("shop", 3), ("blog", 2), ("wiki", 2)] {
        until_all_respond(service, replicas);
    }
    cluster.signal("h2", Daemon::Agent, Signal::SIGKILL);
    until_all_respond("shop", 3);
    cluster.start_daemon("h2", Daemon::Agent);
    cluster.ok(&["scale", "blog=3", "wiki=3", "--settle=0s"]);
    until_all_respond("blog", 3);
    until_all_respond("wiki", 3);

    // A third replica of `slow` responds, but never becomes healthy.
    let (check, rule) = ("test $$(hostname) != slow-3", "traefik.http.routers.slow.rule=Host(`slow.test`)");
    let slow = cluster.spec(&format!(
        "name: slow
services:
  slow:
    image: roster-hello
    init: true
    networks: [front]
    healthcheck: {{test: '{check}', start_period: 1h, start_interval: 200ms}}
    deploy: {{replicas: 3, labels: [traefik.enable=true, '{rule}', traefik.http.services.slow.loadbalancer.server.port=8080]}}
networks: {{front: {{external: true, name: edge_default}}}}
"
    ));
    cluster.ok(&["apply", "--detach", &slow.to_string_lossy()]);
    until_all_respond("slow", 2);

    cluster.signal("h1", Daemon::Controller, Signal::SIGKILL);
    let socket = format!("/proc/{proxy}/root/var/run/docker.sock");
    assert_eq!(request(socket.as_ref(), "GET", "/services", "").0, 503);
    until_all_respond("shop", 3);
    cluster.start_daemon("h1", Daemon::Controller);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn containers_with_a_bind_mount_run_where_its_data_is() {
    let cluster = TestCluster::up(3, 1);
    let directory = tempfile::TempDir::with_prefix_in(roster_util::testing::unique_id(), "/var/tmp").unwrap();
    let mount = format!("{}/db:/data", directory.path().display());
    let run = |name| ["run", "-d", "--init", "--name", name, "-v", &mount, "roster-hello", "sleep", "inf"];
    cluster.on("h1").ok(&run("db"));
    cluster.ok(&["exec", "db", "touch", "/data/row"]);
    cluster.ok(&run("reader"));
    assert!(cluster.until_running(2).iter().all(|task| task["node"] == "h1"));
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn the_docker_api_uses_the_same_node_in_every_session() {
    let cluster = TestCluster::up(2, 1);
    let docker_host = || {
        let api = DockerApi::start(&cluster);
        get(&api.socket(), "/info")["Name"].as_str().unwrap().to_owned()
    };
    let first = docker_host();
    for node in ["h1", "h2"] {
        cluster.ok(&["run", "-d", "--init", "--node", node, "roster-hello"]);
        assert_eq!(docker_host(), first);
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn the_docker_api_pushes_from_its_own_node() {
    let cluster = TestCluster::up(2, 1);
    let api = DockerApi::start(&cluster);
    let own = get(&api.socket(), "/info")["Name"].as_str().unwrap().to_owned();
    let other = if own == "h1" { "h2" } else { "h1" };
    let (archive, name) = (api.directory().join("files.tar"), "localhost:1/app:1");
    api.ok("echo x > file; tar -cf files.tar file");
    cluster.ok(&["image", "import", "--node", other, &archive.to_string_lossy(), name]);
    // Nothing listens there, and the error names the node that has tried.
    api.check(&[(&format!("docker push {name}"), 1, &format!("{own}: "))]);
    cluster.down();
}
