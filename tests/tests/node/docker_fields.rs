//! Compares the responses of Roster's Docker API with those of a real dockerd.

use std::{collections::BTreeSet, mem::discriminant};

use roster_tests::{
    cluster::Cluster,
    docker_api::{DockerApi, get, request},
    dockerd::Dockerd,
    wait,
};
use serde_json::Value;

/// Creates the same objects on both. The service names its image by ID, because Swarm would look a tag up in a registry.
const OBJECTS: &str = "
docker volume create --label a=b data
docker network create --driver overlay --label a=b front
echo x | docker secret create --label a=b key -
echo x | docker config create --label a=b file -
docker run -d --init --name plain -p 8000:8080 -v data:/data -e A=1 -l a=b --health-cmd true roster-hello
docker service create -d --init --name web --no-resolve-image --network front --secret key --config file -e A=1 -l a=b \\
    --limit-memory 64m $(docker image inspect -f '{{.Id}}' roster-hello)
";

const PATHS: [&str; 16] = [
    "/version",
    "/info",
    "/containers/json?filters=%7B%22name%22:%5B%22plain%22%5D%7D",
    "/containers/plain/json",
    "/containers/plain/top",
    "/containers/plain/stats?stream=0",
    "/images/json",
    "/images/roster-hello/json",
    "/images/roster-hello/history",
    "/volumes/data",
    "/networks/front",
    "/services",
    "/tasks",
    "/nodes",
    "/secrets",
    "/configs",
];

const EXCEPTIONS: &str = include_str!("docker_fields.txt");

/// Collects the fields of `theirs` that `ours` lacks, or has with another JSON type. Arrays are compared by their first
/// items.
fn differences(at: &str, theirs: &Value, ours: &Value, found: &mut BTreeSet<String>) {
    match (theirs, ours) {
        (Value::Null, _) => {}
        (Value::Object(fields), Value::Object(_)) => {
            fields.iter().for_each(|(name, field)| differences(&format!("{at}.{name}"), field, &ours[name], found));
        }
        (Value::Array(items), Value::Array(_)) => {
            items.iter().take(1).for_each(|item| differences(&format!("{at}[]"), item, &ours[0], found));
        }
        _ if discriminant(theirs) == discriminant(ours) => {}
        _ => drop(found.insert(at.to_owned())),
    }
}

#[test]
#[ignore = "needs root"]
fn responses_have_the_fields_of_dockerds() {
    let dockerd = Dockerd::start_with_bridge().unwrap();
    dockerd.call(&["swarm", "init", "--advertise-addr=127.0.0.1", "--listen-addr=127.0.0.1:2377"]).unwrap();
    dockerd.load_hello().unwrap();
    roster_tests::processes::run(dockerd.command("sh").args(["-ec", OBJECTS])).unwrap();
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    api.ok(OBJECTS);

    let sockets = [dockerd.socket(), api.socket()];
    for socket in &sockets {
        wait::until("the service's task", || match request(socket, "GET", "/tasks", "") {
            (200, tasks) if tasks.contains(r#""State":"running""#) => Ok(()),
            other => Err(other),
        });
    }
    let mut found = BTreeSet::new();
    for path in PATHS {
        let [theirs, ours] = sockets.each_ref().map(|socket| get(socket, path));
        differences(&format!("{} ", path.split('?').next().unwrap()), &theirs, &ours, &mut found);
    }
    found.retain(|field| !EXCEPTIONS.lines().any(|line| line.starts_with('/') && field.starts_with(line)));

    dockerd.call(&["swarm", "leave", "--force"]).unwrap();
    dockerd.call(&["rm", "--force", "plain"]).unwrap();
    api.ok("docker rm -f plain; docker service rm web; docker volume rm data");
    cluster.down();
    assert!(found.is_empty(), "missing, or of another type:\n{}", Vec::from_iter(found).join("\n"));
}
