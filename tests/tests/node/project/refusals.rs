//! A script's apply is refused instead of removing a protection, or replacing data or another project's stack.

use std::{fs, process::Command};

use roster_tests::{cluster::Cluster, drive::Rctl, wait};

use super::{IDLE, Project};

const FILE: &str = "
name: site
x-snapshots: 1h
services:
  web:
    image: roster-hello
    init: true
    volumes: ['data:/data']
    ports: ['8080']
    x-route: http://shop.example
  cleanup:
    image: roster-hello
    command: 'true'
    x-schedule: '0 3 1 1 *'
volumes: {data: {}}
networks: {back: {internal: true}}
";

#[track_caller]
fn assert_refused(project: &Project<'_>, line: &str, reason: &str) -> String {
    let refused = project.rctl(line);
    assert!(refused.code == 1 && refused.stderr.contains(reason), "{line}: {reason}: {refused:?}");
    refused.stderr
}

#[test]
#[ignore = "needs root"]
fn a_mistake_removes_no_route_port_snapshots_or_schedule() {
    let cluster = Cluster::start();
    let project = Project::new(&cluster, FILE);
    project.ok("apply --settle=0s");

    let route = "x-route: http://shop.example";
    for (correct, mistaken, reason) in [
        (route, "x-route: [shop.example, www.shop.example]", "has no HTTP URL"),
        (route, "x-route: {host: shop.example, port: 8080}", "has no HTTP URL"),
        (route, "x-routes: [http://shop.example]", "did you mean `x-route`"),
        (route, "deploy: {x-route: http://shop.example}", "cannot be used in `deploy`"),
        (route, "x-route:", "has no value"),
        (route, "environment: {x-route: http://shop.example}", "an entry of `environment`"),
        ("ports: ['8080']", "ports: ['8080']\n    networks: [back]", "port 8080 of site/web would become unreachable"),
        ("x-snapshots", "x-snapshot", "did you mean `x-snapshots`"),
        ("x-schedule", "x-shedule", "did you mean `x-schedule`"),
    ] {
        project.write("compose.yaml", &FILE.replace(correct, mistaken));
        assert_refused(&project, "apply --yes", reason);
    }
    project.write("compose.yaml", FILE);
    assert_eq!(project.rctl("plan").code, 0, "nothing has changed");

    let without_ports = FILE.replace("ports: ['8080']", "");
    project.write("compose.yaml", &without_ports);
    project.ok("apply --settle=0s");
    project.write("compose.yaml", &without_ports.replace(route, &format!("{route}\n    expose: [80]")));
    assert_refused(&project, "apply", "a route would stop working");

    // A new service may have another tool's key and unused ports, and an empty default removes the route.
    let worker =
        format!("  worker: {{image: roster-hello, {IDLE}, x-scheduler: fifo, ports: ['81'], networks: [back]}}");
    let edited = without_ports.replace(route, "x-route: ${UNSET_SITE_URL:-}");
    project.write("compose.yaml", &edited.replace("volumes: {data", &format!("{worker}\nvolumes: {{data")));
    let applied = project.rctl("apply --settle=0s");
    assert!(applied.code == 0 && applied.stderr.contains("`ports` has no effect"), "{applied:?}");
    assert!(!applied.stderr.contains("\n  worker: ") && !applied.stderr.contains("worker.1 is up: "), "{applied:?}");
    assert!(!project.ok("services").contains("shop.example"));
    project.ok("down -v");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn an_apply_without_the_env_file_keeps_the_deployed_values() {
    let cluster = Cluster::start();
    let compose = |password: &str| {
        format!(
            "name: shop\nservices:\n  db: {{image: roster-hello, {IDLE}, environment: {{PASSWORD: '{password}'}}}}\n  \
             web: {{image: roster-hello, {IDLE}, environment: {{MAIL: '${{SHOP_MAIL}}'}}}}\n"
        )
    };
    let project = Project::new(&cluster, &compose("s3cret"));
    project.ok("apply --settle=0s");
    let (tasks, history) = (project.ok("ps -q"), project.ok("history -o json"));

    // Storing the names is no change.
    project.write("compose.yaml", &compose("${SHOP_PASSWORD}"));
    project.write(".env", "SHOP_PASSWORD=s3cret");
    assert_eq!(project.rctl("plan").code, 0);
    project.ok("apply --settle=0s");
    assert_eq!((project.ok("ps -q"), project.ok("history -o json")), (tasks, history));

    fs::remove_file(project.directory.path().join(".env")).unwrap();
    for line in ["plan", "apply --yes", "up -d db"] {
        let refusal = assert_refused(&project, line, "`SHOP_PASSWORD` is not set, and the deployed stack had a value");
        assert!(refusal.contains(".env does not exist") && refusal.contains("1 error;"), "{refusal}");
    }
    for line in ["apply web --settle=0s", "config -q", "ps", "logs", "stop web"] {
        project.ok(line);
    }
    assert_refused(&project, "apply", "`SHOP_PASSWORD` is not set");
    assert!(project.ok("exec db env").contains("PASSWORD=s3cret\n"));

    project.write(".env", "SHOP_PASSWORD=");
    project.ok("apply --settle=0s");
    fs::remove_file(project.directory.path().join(".env")).unwrap();
    assert_eq!(project.rctl("plan").code, 0);
    project.ok("down");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_script_needs_yes_to_replace_data_with_an_empty_volume() {
    let cluster = Cluster::start();
    let compose = |key: &str, name: &str| {
        format!(
            "name: shop\nservices:\n  db: {{image: roster-hello, {IDLE}, volumes: ['{key}:/data']}}\n  \
             {name}: {{image: roster-hello, {IDLE}, volumes: [/data]}}\nvolumes: {{{key}: {{}}}}\n"
        )
    };
    let project = Project::new(&cluster, &compose("data", "queue"));
    project.ok("apply --settle=0s");
    project.ok("exec db touch /data/rows");
    project.ok("exec queue touch /data/jobs");

    project.write("compose.yaml", &compose("data", "jobs"));
    wait::until("the node to report the write", || {
        let plan = project.rctl("plan");
        if plan.stderr.contains("keep the name queue") { Ok(()) } else { Err(plan) }
    });
    assert_refused(&project, "apply", "an empty volume would replace the data of shop/jobs");
    assert_refused(&project, "apply --prune", "pruning shop/queue");

    project.write("compose.yaml", &compose("renamed", "queue"));
    let refusal = assert_refused(&project, "apply --quiet", "an empty volume would replace the data of shop/db");
    assert!(refusal.contains("add --yes") && refusal.contains("its data stays in shop_data"), "{refusal}");
    let mut asked = project.on_terminal("apply");
    asked.until("Continue, although an empty volume");
    asked.type_in(b"\n");
    assert_eq!(asked.rctl.code(), Some(1));
    assert_eq!(project.ok("exec db ls /data"), "rows\n");

    project.ok("apply --yes --settle=0s");
    assert_eq!(project.ok("exec db ls /data"), "");
    // The earlier volume still has its data, so a return to it needs no flag.
    project.ok("rollback --settle=0s");
    assert_eq!(project.ok("exec db ls /data"), "rows\n");
    project.ok("down -v");
    project.ok("volume prune --all --yes");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_script_needs_yes_for_the_stack_of_another_project() {
    let cluster = Cluster::start();
    let compose = format!("name: shop\nservices: {{db: {{image: roster-hello, {IDLE}}}}}\n");
    let [own, clone, other] = [(); 3].map(|()| Project::new(&cluster, &compose));
    own.ok("apply --settle=0s");
    for line in ["apply", "down -v"] {
        assert!(assert_refused(&other, line, "from another project").contains("add --yes"));
    }

    // The checkout gets a remote after its first apply.
    for project in [&own, &clone] {
        for arguments in [&["init", "-q"][..], &["remote", "add", "origin", "https://git.example/shop"]] {
            assert!(Command::new("git").args(arguments).current_dir(&project.directory).status().unwrap().success());
        }
        project.ok("apply --settle=0s");
    }
    assert_refused(&other, "apply", "from another project");
    other.ok("down --yes");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn an_image_is_never_pulled_and_no_output_is_kept_on_request() {
    let cluster = Cluster::start();
    let compose = |image: &str| {
        format!(
            "name: shop\nservices: {{db: {{image: '{image}', pull_policy: never, logging: {{driver: none}}, init: true, \
             command: [sh, -c, 'echo s3cret; touch /tmp/printed; exec sleep inf']}}}}\n"
        )
    };
    let project = Project::new(&cluster, &compose("localhost/missing:1"));
    assert_refused(&project, "apply", "`pull_policy: never`, and no node that responds has localhost/missing:1");
    assert!(cluster.tasks().is_empty());

    project.write("compose.yaml", &compose("roster-hello"));
    project.ok("apply --settle=1s");
    wait::until("the output", || {
        Some(project.rctl("exec db ls /tmp/printed").code).filter(|code| *code == 0).ok_or("none")
    });
    let logs = project.rctl("logs db");
    let logs = logs.stdout + &logs.stderr;
    assert!(!logs.contains("s3cret") && logs.contains("the log driver is none"), "{logs}");
    assert!(project.ok("inspect --compose shop").contains("driver: none"));
    assert_eq!(project.ok("run --rm db echo attached"), "attached\n");
    project.ok("down");
    cluster.down();
}
