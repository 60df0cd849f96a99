//! The Docker Engine API, with Docker's CLI and from inside containers.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    os::unix::{fs::PermissionsExt, net::UnixStream},
    path::PathBuf,
};

use roster_tests::{
    cluster::Cluster,
    docker_api::{DockerApi, client, get, prometheus, request},
    drive::{Rctl, pid},
    wait,
};

#[test]
#[ignore = "needs root"]
fn the_docker_cli_manages_containers() {
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    assert_eq!(fs::metadata(api.socket()).unwrap().permissions().mode() & 0o777, 0o600);
    api.check(&[
            ("docker version; docker info; docker tag roster-hello app; docker images", 0, "app"),
            (
                "for i in $(seq 20); do docker run --rm app sh -c \"echo $i; exit $i\" || echo $?; done | uniq -d | wc -l",
                0,
                "20\n",
            ),
            ("docker run --rm app absent", 127, "absent"),
            ("echo piped | docker run --rm -i app cat", 0, "piped\n"),
            ("docker run --rm app sh -c 'echo error >&2' 2>&1 > /dev/null", 0, "error\n"),
            (
                "docker run -d --init --name web -p 8000:8080 -l a=b app; docker ps -f label=a=b",
                0,
                "0.0.0.0:8000->8080/tcp",
            ),
            ("docker run --name web app", 125, "is already in use"),
            ("echo x | docker exec -i web cat; docker exec web sh -c 'exit 3'", 3, "x\n"),
            ("docker logs web; docker top web; docker stats --no-stream web", 0, "serves on port 8080"),
            ("docker pause web; docker inspect -f '{{.State.Status}}' web; docker unpause web", 0, "paused\n"),
            (
                "docker stop web; echo in > f; docker cp f web:/tmp; docker start web; docker cp web:/tmp/f g; cat g",
                0,
                "in\n",
            ),
            ("docker restart web; docker diff web", 0, "A /tmp/f"),
            ("docker rm web", 1, "container is running"),
            ("docker kill web; docker wait web; docker rename web old; docker ps -a", 0, "Exited (137)"),
            ("docker events --since 10m --until $(date +%s.%N) -f container=old --format '{{.Action}}'", 0, "die\n"),
            ("docker commit old saved; docker rm old; docker run --rm saved cat /tmp/f; docker rmi saved", 0, "in\n"),
            (
                "docker network create n; docker run -d --init --name a --net n app; docker run --rm --net n app wget -SO- a:8080",
                0,
                "200 OK",
            ),
            ("docker rm -f a; docker network rm n; docker ps -aq | wc -l", 0, "n\n0\n"),
            ("docker run --rm -v vol:/v app touch /v/f; docker volume ls -q; docker volume rm vol", 0, "vol\nvol\n"),
            (
                "mkdir c; printf 'FROM app\\nRUN echo built > /b' > c/Dockerfile; docker build -t b c; docker run --rm b cat /b",
                0,
                "built\n",
            ),
            ("docker run --volumes-from x app", 125, "HostConfig.VolumesFrom: Roster does not support"),
            ("docker swarm leave", 1, "rctl cluster"),
        ],
    );
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn the_docker_cli_deploys_stacks() {
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    let stack = "version: '3.8'
services:
  web: {image: roster-hello, init: true, secrets: [key], ports: ['8000:8080'], deploy: {replicas: 2}}
secrets: {key: {file: ./key}}
";
    fs::write(api.directory().join("stack.yaml"), stack).unwrap();
    let deploy = "echo secret > key; docker stack deploy --resolve-image never -c stack.yaml shop";
    api.ok(deploy);
    let ids = |tasks: Vec<serde_json::Value>| tasks.iter().map(|task| task["id"].clone()).collect::<Vec<_>>();
    let before = ids(cluster.until_running(2));
    wait::until("the published port", || cluster.netns.get("http://127.0.0.1:8000/"));
    api.ok(deploy);
    assert_eq!(ids(cluster.all_tasks()), before);
    api.check(&[
            ("docker stack ls; docker stack ps shop; docker node ls; docker service ls", 0, "2/2"),
            ("docker service logs shop_web", 0, "shop_web.2."),
            ("docker exec shop_web.1 cat /run/secrets/key", 0, "secret\n"),
            (
                "docker stack rm shop; docker service ls -q; docker secret ls -q; docker network ls -q -f name=shop; echo end",
                0,
                "shop_default\nend\n",
            ),
        ],
    );

    // What Swarm cannot express survives an update.
    cluster.apply("name: a\nservices:\n  web: {image: roster-hello, init: true, x-affinity: client, cpu_shares: 99}\n");
    let before = cluster.ok(&["inspect", "--compose", "a"]);
    let service = get(&api.socket(), "/services/a_web");
    api.ok("docker service scale -d a_web=2");
    assert_eq!(cluster.ok(&["inspect", "--compose", "a"]), before.replace("replicas: 1", "replicas: 2"));
    let stale = format!("/services/a_web/update?version={}", service["Version"]["Index"]);
    assert_eq!(request(&api.socket(), "POST", &stale, &service["Spec"].to_string()).0, 409);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn docker_compose_replaces_a_container_and_keeps_its_data() {
    let Some(compose) = client("docker-compose") else { return };
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    let file = "name: shop
services:
  web:
    image: roster-hello
    init: true
    ports: ['8000:8080']
    environment: {A: '${A:-1}'}
    volumes: ['data:/data', /own]
    healthcheck: {test: 'true', interval: 200ms}
  client: {image: roster-hello, init: true, command: sleep inf, depends_on: {web: {condition: service_healthy}}}
volumes: {data: {}}
";
    fs::write(api.directory().join("compose.yaml"), file).unwrap();
    std::os::unix::fs::symlink(compose, api.directory().join("compose")).unwrap();
    api.check(&[
        ("./compose up -d; ./compose exec -T client wget -SO- web:8080", 0, "200 OK"),
        ("./compose exec -T web touch /data/a /own/b; A=2 ./compose up -d; ./compose ps", 0, "0.0.0.0:8000->8080/tcp"),
        ("./compose exec -T web sh -c 'echo $A /data/* /own/*'", 0, "2 /data/a /own/b\n"),
        ("docker volume prune -f; ./compose exec -T web ls /own; ./compose logs web", 0, "b\nweb-1 "),
        (
            "./compose down -v; docker volume prune -f > /dev/null; echo $(docker ps -aq; docker volume ls -q) end",
            0,
            "end\n",
        ),
    ]);
    assert_eq!(cluster.ok(&["ps", "-aq"]) + &cluster.ok(&["volume", "ls", "-q"]), "");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn no_output_or_exit_code_is_lost() {
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    let run = r#"out=$(docker run --rm roster-hello sh -c "echo $0; exit $0"); echo $out $?"#;
    let lines = api.ok(&format!("seq 200 | xargs -n1 -P4 sh -c '{run}' | sort -n"));
    assert_eq!(lines, (1..=200).map(|number| format!("{number} {number}\n")).collect::<String>());
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn docker_py_follows_three_hundred_logs_at_once() {
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    let script = "
import docker
client = docker.from_env(max_pool_size=300)
print(client.containers.run('roster-hello', 'echo once', remove=True).decode(), end='')
containers = [client.containers.run('roster-hello', 'sleep inf', detach=True) for _ in range(10)]
logs = [container.logs(stream=True, follow=True) for container in containers for _ in range(30)]
for container in containers:
    assert container.exec_run(['sh', '-c', 'echo line > /proc/1/fd/1; exit 3']).exit_code == 3
    container.stop(timeout=0)
print(sum(b''.join(log) == b'line\\n' for log in logs), len(client.containers.prune()['ContainersDeleted']))
";
    fs::write(api.directory().join("script.py"), script).unwrap();
    assert_eq!(api.ok("/usr/bin/python3 script.py"), "once\n300 10\n");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn buildx_is_told_what_to_use_instead() {
    let Some(buildx) = client("docker-buildx") else { return };
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    std::os::unix::fs::symlink(buildx, api.directory().join("docker-buildx")).unwrap();
    let build = "mkdir c; echo FROM roster-hello > c/Dockerfile; DOCKER_BUILDKIT=1 ./docker-buildx build c";
    api.check(&[(build, 1, "rctl build")]);
    assert_eq!(api.ok("docker ps -aq"), "");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn prometheus_discovers_containers_tasks_services_and_nodes() {
    let cluster = Cluster::start();
    cluster.apply("name: a\nservices:\n  web: {image: roster-hello, init: true, ports: ['8000:8080']}\n");
    let api = DockerApi::start(&cluster);
    let host = format!("host: 'unix://{}'", api.socket().display());
    let swarm = |role| format!("{{job_name: {role}, dockerswarm_sd_configs: [{{{host}, role: {role}}}]}}");
    let [tasks, services, nodes] = ["tasks", "services", "nodes"].map(swarm);
    let jobs = format!(
        "scrape_configs: [{{job_name: docker, docker_sd_configs: [{{{host}}}]}}, {tasks}, {services}, {nodes}]"
    );
    fs::write(api.directory().join("prometheus.yml"), jobs).unwrap();
    let address = |object: &serde_json::Value| object.as_str().unwrap().split('/').next().unwrap().to_owned();
    let replica = address(&get(&api.socket(), "/tasks")[0]["NetworksAttachments"][0]["Addresses"][0]);
    let service = address(&get(&api.socket(), "/services")[0]["Endpoint"]["VirtualIPs"][0]["Addr"]);
    let node = address(&get(&api.socket(), "/nodes")[0]["Status"]["Addr"]);
    for (job, target, label, value) in [
        ("docker", format!("{replica}:8080"), "__meta_docker_container_label_com_docker_stack_namespace", "a"),
        ("tasks", format!("{replica}:8000"), "__meta_dockerswarm_task_state", "running"),
        ("services", format!("{service}:8000"), "__meta_dockerswarm_service_name", "a_web"),
        ("nodes", format!("{node}:80"), "__meta_dockerswarm_node_status", "ready"),
    ] {
        let promtool = prometheus("promtool");
        let check = format!("{} check service-discovery --timeout=2s prometheus.yml {job}", promtool.display());
        wait::until(&format!("the target of {job}"), || {
            let found: serde_json::Value = serde_json::from_str(&api.ok(&check)).unwrap();
            let is_expected = |it: &serde_json::Value| it["__address__"] == target && it[label] == value;
            match found.as_array().map(Vec::as_slice) {
                Some([only]) if is_expected(&only["discoveredLabels"]) => Ok(()),
                _ => Err(found),
            }
        });
    }
    cluster.down();
}

fn granted(access: &str) -> String {
    format!(
        "name: a
services:
  db:
    image: roster-hello
    init: true
    environment: {{KEY: hunter2}}
    command: [sh, -c, 'echo hunter2; exec sleep inf']
    healthcheck: {{test: echo hunter2, interval: 200ms}}
    volumes: ['hunter2:/hunter2']
    expose: [5432]
    x-note: hunter2
  proxy:
    image: roster-hello
    init: true
    volumes: ['/run/roster/docker.sock:/docker.sock:ro']
    x-docker-api: {access}
volumes: {{hunter2: {{}}}}
"
    )
}

fn socket_of_proxy(cluster: &Cluster) -> PathBuf {
    let tasks = cluster.tasks();
    format!("/proc/{}/root/docker.sock", pid(tasks.iter().find(|task| task["service"] == "proxy").unwrap())).into()
}

#[test]
#[ignore = "needs root"]
fn a_container_may_do_what_it_was_granted() {
    let cluster = Cluster::start();
    let plan = cluster.rctl(&["plan", &cluster.spec(&granted("discover")).to_string_lossy()]);
    assert!(plan.stdout.contains("Docker API: discover"), "{plan:?}");
    // Each request, and the number of the first grant that allows it.
    let requests = [
        ("GET /containers/json?all=1", "", 0),
        ("GET /containers/a_db.1/json", "", 0),
        ("GET /containers/a_db.1/stats?stream=0&one-shot=1", "", 0),
        ("GET /events?since=1&until=0s", "", 0),
        ("GET /services", "", 0),
        ("GET /tasks", "", 0),
        ("GET /nodes", "", 0),
        ("GET /networks", "", 0),
        ("GET /images/roster-hello/json", "", 0),
        ("GET /secrets", "", 0),
        ("GET /info", "", 0),
        ("GET /containers/a_db.1/logs?stdout=1", "", 1),
        ("GET /containers/a_db.1/top", "", 1),
        ("GET /volumes", "", 1),
        ("GET /containers/a_db.1/archive?path=/etc/passwd", "", 2),
        ("POST /containers/a_db.1/exec", r#"{"Cmd": ["true"]}"#, 2),
        ("POST /containers/a_db.1/kill?signal=CONT", "", 2),
        ("POST /containers/create", r#"{"Image": "roster-hello"}"#, 2),
        ("POST /networks/create", r#"{"Name": "n"}"#, 2),
        ("POST /secrets/create", r#"{"Name": "s", "Data": "eA=="}"#, 2),
    ];
    let mut sockets = Vec::new();
    for (level, access) in ["discover", "view", "operate"].into_iter().enumerate() {
        cluster.apply(&granted(access));
        let socket = socket_of_proxy(&cluster);
        for (line, body, needed) in requests {
            let (method, path) = line.split_once(' ').unwrap();
            let (status, body) = request(&socket, method, path, body);
            assert!(
                if level < needed { status == 403 } else { (200..300).contains(&status) },
                "{access}, {line}: {status} {body}"
            );
            assert!(level > 0 || !body.contains("hunter2"), "{line}: {body}");
        }
        let db = get(&socket, "/containers/a_db.1/json");
        assert_eq!(db["Config"]["Env"].to_string().contains("hunter2"), level > 0);
        assert!(db["Config"]["ExposedPorts"]["5432/tcp"].is_object(), "{db}");
        sockets.push(socket);
    }
    assert!(sockets.iter().all(|socket| *socket == sockets[0]), "a new grant replaces no task");
    cluster.ok(&["rm", "-v", "a"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_grant_applies_to_old_logs_as_to_current_ones() {
    let cluster = Cluster::start();
    cluster.apply(&granted("discover"));
    // The controller then no longer has the first version's task.
    for version in 1..=6 {
        let spec = cluster.spec(&granted("discover").replace("'echo hunter2;", &format!("'echo version {version};")));
        cluster.ok(&["apply", "--settle=0s", &spec.to_string_lossy()]);
    }
    let logs = || request(&socket_of_proxy(&cluster), "GET", "/services/a_db/logs?stdout=1&details=1", "");
    assert_eq!(logs().0, 403);
    cluster.apply(&granted("view").replace("'echo hunter2;", "'echo version 6;"));
    let (status, body) = logs();
    assert!(status == 200 && body.contains("hunter2") && body.contains("version 5"), "{status} {body}");
    cluster.ok(&["rm", "-v", "a"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_reader_gets_the_events_since_it_listed_the_containers() {
    let cluster = Cluster::start();
    for (access, first_event) in [("discover", "a_db.2."), ("view", "a_db.2."), ("operate", "a_db.3.")] {
        cluster.apply(&granted(access));
        let mut connection = UnixStream::connect(socket_of_proxy(&cluster)).unwrap();
        connection.set_read_timeout(Some(wait::TIMEOUT)).unwrap();
        let mut lines = BufReader::new(connection.try_clone().unwrap()).lines().map(Result::unwrap);
        let mut ask = |path: &str| {
            write!(connection, "GET {path} HTTP/1.1\r\nHost: docker\r\n\r\n").unwrap();
            assert!(lines.any(|line| line.ends_with("HTTP/1.1 200 OK")), "{path}");
        };
        ask("/containers/json");
        cluster.ok(&["scale", "db=2", "--settle=0s"]);
        ask("/events?filters=%7B%22event%22:[%22start%22]%7D");
        cluster.ok(&["scale", "db=3", "--settle=0s"]);
        let event = lines.find(|line| line.contains("Actor")).unwrap();
        assert!(event.contains(first_event), "{access}: {event}");
        cluster.ok(&["rm", "-v", "a"]);
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_containers_socket_outlives_the_daemons() {
    let mut cluster = Cluster::start();
    cluster.apply(&granted("discover"));
    let socket = socket_of_proxy(&cluster);
    let until_listed = || {
        wait::until("both containers", || match request(&socket, "GET", "/containers/json", "") {
            (200, body) if body.contains("a_db.1") && body.contains("a_proxy.1") => Ok(()),
            other => Err(other),
        });
    };
    until_listed();
    cluster.kill_agent();
    cluster.start_agent();
    until_listed();
    cluster.kill_controller();
    assert_eq!(request(&socket, "GET", "/containers/json", "").0, 503);
    cluster.start_controller();
    until_listed();
    cluster.ok(&["rm", "-v", "a"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn an_image_stays_while_anything_that_is_stopped_needs_it() {
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    let used = "is used by container";
    api.check(&[
        ("docker run --name base roster-hello touch /base; docker commit base mine", 0, "sha256:"),
        ("docker run --name w mine sh -c 'echo work >> /work; cat /work'; docker rmi mine", 1, used),
        ("docker rmi -f $(docker images -q mine)", 1, used),
        ("docker tag mine other; docker rmi other; docker image prune -af; docker start -a w", 0, "work\nwork\n"),
        ("docker create --name unstarted mine; docker rm w; docker rmi mine", 1, "used by container unstarted:"),
        ("docker rm unstarted base; docker rmi mine", 0, "Deleted"),
    ]);

    let project = api.directory().join("shop");
    fs::create_dir(&project).unwrap();
    fs::write(project.join("Dockerfile"), "FROM roster-hello\nENV BUILT=yes\n").unwrap();
    let compose = "services: {web: {build: ., init: true, volumes: ['./Dockerfile:/sent:ro'], deploy: {replicas: 0}}}";
    fs::write(project.join("compose.yaml"), compose).unwrap();
    cluster.ok(&["apply", "--send-files", &project.join("compose.yaml").to_string_lossy()]);
    for image in ["shop-web", api.ok("docker images -q roster-files").trim()] {
        let refused = cluster.rctl(&["image", "rm", image]);
        assert!(refused.code == 1 && refused.stderr.contains("is needed by shop/web"), "{refused:?}");
    }
    cluster.ok(&["scale", "web=1"]);
    assert_eq!(cluster.ok(&["exec", "web", "head", "-1", "/sent"]), "FROM roster-hello\n");
    cluster.ok(&["rm", "shop"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_prune_filters_by_the_labels_that_inspect_shows() {
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    cluster.apply(
        "name: shop
services:
  db:
    image: roster-hello
    init: true
    volumes: ['data:/data', {type: volume, target: /own, volume: {labels: {keep: file}}}]
volumes: {data: {}}
",
    );
    cluster.ok(&["rm", "shop"]);
    fs::create_dir(api.directory().join("image")).unwrap();
    fs::write(api.directory().join("image/Dockerfile"), "FROM roster-hello\nLABEL keep=image\n").unwrap();
    cluster.ok(&["build", "-t", "labelled", &api.directory().join("image").to_string_lossy()]);
    api.ok("docker run --mount type=volume,dst=/z,volume-label=keep=cli -v /plain -v other:/other roster-hello true");
    api.ok("docker run --name kept labelled true; docker container prune -f --filter 'label!=keep'");
    assert_eq!(api.ok("docker ps -a --format '{{.Names}}'"), "kept\n");

    let left_by = |options: &str| {
        api.ok(&format!("docker volume prune -f {options} > /dev/null; docker volume ls --format '[{{{{.Labels}}}}]' | LC_ALL=C sort | xargs"))
    };
    api.check(&[
        ("docker volume prune -f --filter all=flase", 1, "invalid filter 'all=flase'"),
        ("docker create --mount dst=/z,volume-opt=type=tmpfs,volume-opt=device=tmpfs labelled", 1, "give it a name"),
    ]);
    assert_eq!(left_by("--filter 'label!=keep'"), "[] [com.docker.stack.namespace=shop] [keep=cli] [keep=file]\n");
    assert_eq!(
        left_by("-a --filter 'label!=com.docker.stack.namespace=shop'"),
        "[com.docker.stack.namespace=shop] [keep=file]\n"
    );
    assert_eq!(left_by("-a --filter label=com.docker.stack.namespace=shop"), "[keep=file]\n");
    assert_eq!(api.ok("docker system prune -f --volumes > /dev/null; docker ps -aq; docker volume ls -q"), "");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_failed_service_update_is_paused_and_a_corrected_one_completes() {
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    let update =
        |entrypoint| format!("timeout 60 docker service update --no-resolve-image --entrypoint '{entrypoint}' s");
    let until_completed = "for i in $(seq 300); do \
                           docker service inspect -f '{{.UpdateStatus.State}}' s | grep completed && break; sleep 0.1; done";
    api.check(&[
        ("docker service create -q --init --no-resolve-image --name s roster-hello", 0, ""),
        (&update("false"), 1, "update paused"),
        (&update("sleep inf"), 0, ""),
        (until_completed, 0, "completed"),
        ("docker service scale s=3", 0, ""),
        (&update("false"), 1, "update paused"),
    ]);
}
