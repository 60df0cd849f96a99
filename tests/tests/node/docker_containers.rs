//! The Docker API's answers about containers, where a wrong one would go unnoticed.

use std::fs;

use roster_tests::{
    cluster::{Cluster, bin},
    docker_api::{DockerApi, client, dockerode_calls},
    drive::Rctl,
};

#[test]
#[ignore = "needs root"]
fn dockerode_manages_containers_images_services_and_nodes() {
    let Some(calls) = dockerode_calls() else { return };
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    assert_eq!(api.ok(&format!("node {}", calls.display())), "done\n");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn requests_are_answered_as_docker_answers_them() {
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    let curl = "curl -sSg --fail-with-body --unix-socket docker.sock";
    let put =
        |blocks| format!("head -c $(({blocks} * 512)) f.tar | {curl} -T - 'http://d/containers/c/archive?path=/tmp'");
    api.check(&[
        ("docker run --name c roster-hello printf abc > /dev/null; docker start -a c > /dev/null", 0, ""),
        ("echo \"[$(docker logs c; echo .)]\"", 0, "[abcabc.]"),
        ("echo \"[$(docker logs --tail 1 c; echo .)]\"", 0, "[abc.]"),
        ("docker inspect Typo_", 1, "such object"),
        ("docker inspect 'no name'", 1, "such object"),
        ("echo x | docker secret create KEY -; docker inspect -f '{{.Spec.Name}}' KEY", 0, "KEY\n"),
        ("docker create --pull never --platform linux/s390x roster-hello", 1, "does not match the specified platform"),
        (
            "docker run --platform linux/s390x roster-hello true",
            125,
            "does not support getting an image for linux/s390x",
        ),
        ("docker run --rm --platform linux/$(uname -m) roster-hello echo native", 0, "native\n"),
        (&format!(r#"{curl} 'http://d/containers/json?all=1&filters={{"name":["c"]}}'"#), 0, r#""Names":["/c"]"#),
        (&format!(r#"{curl} http://d/_ping 'http://d/containers/json?all=1&filters={{"name":["c"]}}'"#), 0, "/c"),
        ("seq 200 > f; tar -cf f.tar f", 0, ""),
        (&put(2), 22, ""),
        (&format!("{}; docker cp c:/tmp/f g; cmp f g", put(3)), 0, ""),
    ]);
    assert_eq!(cluster.ok(&["logs", "c"]), "abcabc");
    assert!(cluster.ok(&["logs", "c", "c"]).ends_with("abcabc\n"));

    // `script` provides the terminal.
    let rctl = format!("ROSTER_ENDPOINT={} {}", cluster.endpoint(), bin("rctl").display());
    api.check(&[
        (&format!("echo n | script -qec '{rctl} container prune' /dev/null; echo unreached"), 1, "nothing was done"),
        (&format!("echo y | script -qec '{rctl} container prune' /dev/null; echo $(docker ps -aq)end"), 0, "\nend\n"),
        (&format!("docker create roster-hello; echo y | script -qec '{rctl} system prune' /dev/null"), 0, ""),
    ]);
    assert_eq!(api.ok("docker ps -aq"), "");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_link_follows_its_container_through_restarts() {
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    let get = "docker exec app sh -c 'for i in $(seq 100); do timeout 1 wget -SO- alias:8080 && exit; sleep 0.1; done'";
    api.check(&[
        (
            "docker run -d --init --name db roster-hello; docker run -d --init --name app --link db:alias roster-hello",
            0,
            "",
        ),
        (get, 0, "200 OK"),
        (&format!("docker restart db; {get}; docker exec app wget -qO- db:8080"), 0, "200 OK"),
        ("docker stop db app; docker start app", 1, "is not running"),
        (&format!("docker start db app; {get}"), 0, "200 OK"),
        ("docker run --link absent roster-hello", 125, "cannot link to absent: No such container"),
        (
            "docker network create n; docker run --net n --link db roster-hello",
            125,
            "none of this container's networks",
        ),
        ("docker rm -f db app; docker run -d --init --net n --name db roster-hello", 0, ""),
        (&format!("docker run -d --init --net n --name app --link db:alias roster-hello; {get}"), 0, "200 OK"),
        (&format!("docker rm -f db; docker run -d --init --net n --name db roster-hello; {get}"), 0, "200 OK"),
    ]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn compose_scales_within_a_port_range_and_removes_inherited_volumes() {
    let Some(compose) = client("docker-compose") else { return };
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    let file = "name: shop
services:
  web: {image: roster-hello, init: true, scale: 3, ports: ['8100-8102:8080'], environment: [A], volumes: [/own]}
";
    fs::write(api.directory().join("compose.yaml"), file).unwrap();
    std::os::unix::fs::symlink(compose, api.directory().join("compose")).unwrap();
    let ports = "for i in 1 2 3; do docker port shop-web-$i 8080; done | cut -d: -f2 | sort | xargs";
    api.check(&[
        (&format!("./compose up -d; {ports}"), 0, "8100 8101 8102\n"),
        (&format!("A=2 ./compose up -d; {ports}"), 0, "8100 8101 8102\n"),
        (&format!("A=3 ./compose up -d; {ports}"), 0, "8100 8101 8102\n"),
        ("docker create -p 8100-8102:80 roster-hello", 1, "all ports of the range 8100-8102 are allocated"),
    ]);
    assert_eq!(api.ok("./compose down -v; docker ps -aq; docker volume ls -q"), "");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_container_that_names_an_anonymous_volume_only_borrows_it() {
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    api.ok("docker run --name c -v /own roster-hello sh -c 'echo data > /own/f'; docker rm c");
    let volume = api.ok("docker volume ls -q").trim().to_owned();
    api.ok(&format!("docker run --name c -v {volume}:/v roster-hello true; docker rm -v c"));
    let replacement = "--label com.docker.compose.replace=old";
    api.ok(&format!("docker run --name c {replacement} -v {volume}:/v roster-hello true; docker rm -v c"));
    for mount in [format!("--volume={volume}:/v:ro"), format!("--mount=src={volume},dst=/v")] {
        assert_eq!(cluster.ok(&["run", "--rm", &mount, "roster-hello", "cat", "/v/f"]), "data\n");
    }
    assert_eq!(api.ok(&format!("docker volume rm {volume}")).trim(), volume);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn inspect_shows_the_gateway_of_the_default_bridge() {
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    api.ok("docker run -d --init --name c roster-hello");
    let routes = api.ok("docker exec c ip route");
    for field in ["Gateway", "Networks.bridge.Gateway"] {
        let gateway = api.ok(&format!("docker inspect -f '{{{{.NetworkSettings.{field}}}}}' c"));
        assert!(routes.contains(&format!("default via {} ", gateway.trim())), "{gateway}: {routes}");
    }
    api.ok("docker rm -f c");
    cluster.down();
}
