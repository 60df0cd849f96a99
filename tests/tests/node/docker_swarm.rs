//! The services, configs and networks of the Docker Engine API, and changes of a container's grant.

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
};

use roster_tests::{
    cluster::Cluster,
    docker_api::{DockerApi, get, request},
    drive::{Rctl, pid},
    wait,
};
use serde_json::{Value, json};

use crate::images::registry::{REGISTRY, Registry};

const CREATE: &str = "docker service create -d --init --no-resolve-image --update-monitor 1ms";

/// Waits until the script prints exactly this.
#[track_caller]
fn until_printed(api: &DockerApi, script: &str, expected: &str) {
    wait::until(script, || {
        let output = api.shell(script);
        if output.stdout == expected { Ok(()) } else { Err(output) }
    });
}

fn apply_grant(cluster: &Cluster, access: &str) -> PathBuf {
    let spec = format!(
        "name: a
services:
  proxy:
    image: roster-hello
    stop_grace_period: 100ms
    volumes: ['/run/roster/docker.sock:/docker.sock']
    x-docker-api: {access}
"
    );
    cluster.ok(&["apply", "--settle=0s", &cluster.spec(&spec).to_string_lossy()]);
    format!("/proc/{}/root/docker.sock", pid(&cluster.until_running(1)[0])).into()
}

/// Sends a request, whose response is then read as a stream.
fn open(socket: &Path, line: &str) -> BufReader<UnixStream> {
    let mut stream = UnixStream::connect(socket).unwrap();
    stream.set_read_timeout(Some(wait::TIMEOUT)).unwrap();
    write!(stream, "{line} HTTP/1.0\r\n\r\n").unwrap();
    BufReader::new(stream)
}

/// Reads up to and including the line that has this text.
#[track_caller]
fn read_until(stream: &mut BufReader<UnixStream>, text: &str) {
    let mut lines = stream.split(b'\n').map(Result::unwrap);
    assert!(lines.any(|line| String::from_utf8_lossy(&line).contains(text)), "the stream ended before {text:?}");
}

/// What a stream sends until it ends.
#[track_caller]
fn rest(mut stream: BufReader<UnixStream>) -> String {
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).expect("the stream ends");
    String::from_utf8_lossy(&bytes).into_owned()
}

#[test]
#[ignore = "needs root"]
fn a_lowered_grant_ends_the_streams_that_it_no_longer_allows() {
    let cluster = Cluster::start();
    let socket = apply_grant(&cluster, "operate");
    let log = |text: &str| cluster.ok(&["exec", "proxy", "sh", "-c", &format!("echo {text} > /proc/1/fd/1")]);
    let exec = json!({"Cmd": ["sh", "-c", "echo begun; exec sleep inf"], "AttachStdout": true});
    let (_, exec) = request(&socket, "POST", "/containers/a_proxy.1/exec", &exec.to_string());
    let exec: Value = serde_json::from_str(&exec).unwrap();
    let mut session = open(&socket, &format!("POST /exec/{}/start", exec["Id"].as_str().unwrap()));
    let mut logs = open(&socket, "GET /containers/a_proxy.1/logs?stdout=1&follow=1");
    read_until(&mut session, "begun");
    read_until(&mut logs, "200 OK");

    apply_grant(&cluster, "view");
    rest(session);
    log("allowed");
    read_until(&mut logs, "allowed");

    apply_grant(&cluster, "discover");
    log("confidential");
    let last = rest(logs);
    assert!(last.contains("that takes `x-docker-api: view`") && !last.contains("confidential"), "{last}");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_deployment_replaces_the_tasks_whose_config_has_changed() {
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    let stack = "version: '3.8'
services:
  web: {image: roster-hello, init: true, configs: [site], secrets: [key]}
configs: {site: {file: ./site}}
secrets: {key: {file: ./key}}
";
    fs::write(api.directory().join("stack.yaml"), stack).unwrap();
    for (site, key) in [("one", "a"), ("two", "a"), ("two", "b")] {
        api.ok(&format!("echo {site} > site; echo {key} > key; docker stack deploy -c stack.yaml shop"));
        until_printed(&api, "docker exec shop_web.1 cat /site /run/secrets/key", &format!("{site}\n{key}\n"));
    }
    assert_eq!(api.ok("docker config inspect -f '{{printf \"%s\" .Spec.Data}}' shop_site"), "two\n\n");
    assert_eq!(get(&api.socket(), "/secrets/shop_key")["Spec"].get("Data"), None);
    api.ok("docker service rm shop_web");
    let viewer = apply_grant(&cluster, "view");
    assert_eq!(get(&viewer, "/configs/shop_site")["Spec"].get("Data"), None);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_rollback_restores_the_spec_before_the_last_change() {
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    let spec =
        |name| format!("{{{{.{name}.TaskTemplate.ContainerSpec.Env}}}} {{{{.{name}.Mode.Replicated.Replicas}}}}");
    let inspect = format!(
        "docker service inspect -f '{}, {}, {{{{.UpdateStatus.State}}}}' s",
        spec("Spec"),
        spec("PreviousSpec")
    );
    api.ok(&format!("{CREATE} --name s -e V=1 --replicas 2 roster-hello"));
    let refused = api.shell("docker service rollback -d s");
    assert!(refused.code == 1 && refused.stderr.contains("does not have a previous spec"), "{refused:?}");

    for (command, replicas, expected) in [
        ("update -d --env-add V=3 s", 2, "[V=3] 2, [V=1] 2, completed"),
        ("scale -d s=1", 1, "[V=3] 1, [V=3] 2, completed"),
        ("rollback -d s", 2, "[V=3] 2, [V=3] 1, rollback_completed"),
        ("update -d --env-add V=4 s", 2, "[V=4] 2, [V=3] 2, completed"),
        ("rollback -d s", 2, "[V=3] 2, [V=4] 2, rollback_completed"),
    ] {
        api.ok(&format!("docker service {command}"));
        until_printed(&api, &inspect, &format!("{expected}\n"));
        // A new replica would get another number while s.2 is still stopping.
        cluster.until_running(replicas);
    }
    until_printed(&api, "docker exec s.2 sh -c 'echo $V'", "3\n");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_service_accepts_the_ids_that_the_api_shows() {
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    let constraint = format!("node.id=={}", api.ok("docker node ls -q").trim());
    api.ok(&format!("{CREATE} --name s --network host --constraint {constraint} roster-hello"));
    wait::until("the port on the host", || cluster.netns.get("http://127.0.0.1:8080/"));
    let template = &get(&api.socket(), "/services/s")["Spec"]["TaskTemplate"];
    assert_eq!(template["Placement"], json!({"Constraints": [constraint]}));
    let inspect = "docker network inspect -f '{{.Id}}' $(docker network ls -q -f name=host)";
    assert_eq!(template["Networks"], json!([{"Target": api.ok(inspect).trim()}]));
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn the_docker_cli_pins_the_image_of_a_service_unless_it_is_local() {
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    let _registry = Registry::start(&cluster, api.directory());
    let image = format!("{REGISTRY}/app:1");
    cluster.ok(&["image", "tag", "roster-hello", &image]);
    wait::until("the registry to take the image", || {
        let pushed = cluster.rctl(&["push", &image]);
        if pushed.code == 0 { Ok(()) } else { Err(pushed) }
    });
    assert_eq!(request(&api.socket(), "GET", &format!("/distribution/{image}/json"), "").0, 404);

    cluster.ok(&["image", "rm", &image]);
    let found = get(&api.socket(), &format!("/distribution/{image}/json"));
    assert_eq!(found["Platforms"][0]["os"], "linux");
    let created = api.shell(&format!("docker service create -d --init --name s {image}"));
    assert_eq!((created.code, created.stderr.as_str()), (0, ""));
    let pinned = format!("{image}@{}\n", found["Descriptor"]["digest"].as_str().unwrap());
    assert_eq!(api.ok("docker service inspect -f '{{.Spec.TaskTemplate.ContainerSpec.Image}}' s"), pinned);
    cluster.until_running(1);

    // A client that does not pin gets the same image on all nodes too, and reads back what it wrote.
    api.ok(&format!("docker service rm s; {CREATE} --name t {image}"));
    assert_eq!(
        api.ok("docker service inspect -f '{{.Spec.TaskTemplate.ContainerSpec.Image}}' t"),
        format!("{image}\n")
    );
    assert!(cluster.ok(&["inspect", "t"]).contains(pinned.trim_end()));

    // It stays on that image when the tag moves, until an update is forced.
    api.ok(&format!("printf 'FROM roster-hello\\nENV V=2\\n' | docker build -q -t {image} -; docker push {image}"));
    api.ok("docker service scale -d t=2");
    assert!(cluster.ok(&["inspect", "t"]).contains(pinned.trim_end()));
    api.ok("docker service update -d --force t");
    assert!(!cluster.ok(&["inspect", "t"]).contains(pinned.trim_end()));
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn deploying_an_unpinned_service_again_keeps_its_tasks() {
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    let registry = Registry::start(&cluster, api.directory());
    let image = format!("{REGISTRY}/app:1");
    cluster.ok(&["image", "tag", "roster-hello", &image]);
    wait::until("the registry to take the image", || {
        let pushed = cluster.rctl(&["push", &image]);
        if pushed.code == 0 { Ok(()) } else { Err(pushed) }
    });
    let file = format!("version: '3.8'\nservices: {{web: {{image: '{image}', init: true}}}}\n");
    fs::write(api.directory().join("stack.yaml"), file).unwrap();
    // A loaded image is not pinned, which leaves the service as release 0.2.0 stored every one.
    api.ok("docker stack deploy -d -c stack.yaml shop");
    let before = cluster.until_running(1).remove(0);
    cluster.ok(&["pull", &image]);
    assert_eq!(request(&api.socket(), "GET", &format!("/distribution/{image}/json"), "").0, 200);

    api.ok("docker stack deploy -d -c stack.yaml shop");
    assert!(!cluster.ok(&["inspect", "shop/web"]).contains(&format!("{image}@")));
    assert_eq!(cluster.until_running(1)[0]["id"], before["id"]);
    drop(registry);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_service_gets_the_warnings_of_an_apply() {
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    api.ok("printf 'FROM roster-hello\\nVOLUME /var/db\\n' | docker build -q -t with-volume -");
    let created = api.shell(&format!("{CREATE} --name db --replicas 2 --mount src=data,dst=/var with-volume"));
    assert!(created.stderr.contains("the image's VOLUME /var/db hides that part of volume data"), "{created:?}");
    let updated = api.shell("docker service update -d --log-driver local --log-opt max-file=2 db");
    assert_eq!(updated.code, 0, "{updated:?}");
    assert!(updated.stderr.contains("running replicas keep their log settings until"), "{updated:?}");
    cluster.ok(&["rm", "docker-services"]);
    cluster.ok(&["volume", "prune", "--all", "--yes"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_second_run_of_an_ansible_playbook_changes_nothing() {
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    fs::write(api.directory().join("playbook.yaml"), include_str!("docker_playbook.yaml")).unwrap();
    let play =
        "HOME=$PWD LC_ALL=C.UTF-8 ansible-playbook -v -e ansible_python_interpreter=/usr/bin/python3 playbook.yaml";
    let first = api.ok(play);
    assert!(first.contains("changed=4 "), "{first}");
    cluster.until_running(1);
    let second = api.ok(play);
    assert!(second.contains("ok=4 ") && second.contains("changed=0 "), "{second}");
    cluster.ok(&["rm", "--volumes", "docker-services"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn tasks_and_their_containers_show_the_spec_that_they_run() {
    let cluster = Cluster::start();
    let (api, discover) = (DockerApi::start(&cluster), apply_grant(&cluster, "discover"));
    api.ok("docker tag roster-hello app:1; docker tag roster-hello app:2");
    api.ok(&format!("{CREATE} --name s -e V=1 --container-label v=1 --replicas 2 --update-delay 1h app:1"));
    cluster.until_running(3);
    api.ok("docker service update -d --no-resolve-image --image app:2 --env-add V=2 --container-label-add v=2 s");
    // The first server has followed the update, and the second starts after it.
    for api in [&api, &DockerApi::start(&cluster)] {
        let containers = "docker ps -f label=v --format '{{.Image}} {{.Label \"v\"}}' | sort";
        until_printed(api, containers, "app:1 1\napp:2 2\n");
        let tasks = "$(docker service ps -q -f desired-state=running s)";
        let environments = format!("docker inspect -f '{{{{.Spec.ContainerSpec.Env}}}}' {tasks} | sort");
        assert_eq!(api.ok(&environments), "[V=1]\n[V=2]\n");
    }
    let tasks = get(&discover, "/tasks").to_string();
    assert!(tasks.contains("app:1") && !tasks.contains("V=1"), "{tasks}");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn an_update_keeps_the_environment_variable_of_a_secret() {
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    api.ok("for name in old new other; do printf $name-value | docker secret create $name -; done");
    cluster.apply(
        "name: a
services:
  web:
    image: roster-hello
    init: true
    secrets: [{source: old, target: token, x-env: TOKEN}]
    deploy: {update_config: {monitor: 0s}}
secrets: {old: {external: true}}
",
    );
    for (step, options, token) in [
        (1, "", "old-value"),
        (2, "--secret-add other", "old-value"),
        (3, "--secret-rm old --secret-add source=new,target=token", "new-value"),
    ] {
        api.ok(&format!("docker service update -d --env-add STEP={step} {options} a_web"));
        until_printed(&api, "docker exec a_web.1 sh -c 'echo $STEP $TOKEN'", &format!("{step} {token}\n"));
        assert!(!api.ok("docker inspect a_web a_web.1").contains(token));
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn only_operators_see_the_password_in_a_container_s_mount() {
    let cluster = Cluster::start();
    let (api, viewer) = (DockerApi::start(&cluster), apply_grant(&cluster, "view"));
    let options = "volume-opt=type=cifs,volume-opt=device=//127.0.0.1/share,volume-opt=o=password=hunter2";
    api.ok(&format!("docker create --name c --mount src=share,dst=/share,{options} roster-hello"));
    assert!(api.ok("docker inspect c").contains("password=hunter2"));
    let shown = get(&viewer, "/containers/c/json").to_string();
    assert!(shown.contains("password=********") && !shown.contains("hunter2"), "{shown}");
    cluster.ok(&["rm", "c"]);
    cluster.ok(&["volume", "rm", "share"]);
    cluster.down();
}
