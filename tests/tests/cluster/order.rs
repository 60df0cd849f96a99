//! `depends_on`: a migration that runs once, a database with a healthcheck, and a web service that waits for both;
//! also a file with fifty services on several hosts.

use std::{collections::BTreeSet, fmt::Write, fs, path::Path};

use nix::sys::signal::Signal;
use roster_tests::{
    cluster::{Cluster, signal},
    drive::{Rctl, is_running, pid},
    lab::cluster::TestCluster,
    ui, wait,
};
use serde_json::{Value, json};

/// The test makes the database healthy by creating a file.
const SPEC: &str = "name: shop
services:
  web:
    image: roster-hello
    network_mode: none
    stop_grace_period: 1s
    command: ['sh', '-c', 'test -s /shared/migrated && exec sleep 1000']
    volumes: ['SHARED:/shared']
    depends_on:
      db: {condition: service_healthy}
      migrate: {condition: service_completed_successfully}
  migrate:
    image: roster-hello
    network_mode: none
    command: ['sh', '-c', 'MIGRATION']
    volumes: ['SHARED:/shared']
    depends_on: {db: {condition: service_healthy}}
  db:
    image: roster-hello
    network_mode: none
    stop_grace_period: 1s
    command: ['sleep', '2000']
    volumes: ['SHARED:/shared']
    healthcheck: {test: 'test -e /shared/answers', interval: 100ms, retries: 1000}
";

const WAITS_FOR_DB: &str = "waits for db to be healthy";

fn task(cluster: &Cluster, name: &str) -> Value {
    let tasks = cluster.tasks();
    tasks.iter().find(|task| task["name"] == name).unwrap_or_else(|| panic!("no {name}: {tasks:#?}")).clone()
}

#[track_caller]
fn until(cluster: &Cluster, name: &str, what: &str, is: impl Fn(&Value) -> bool) -> Value {
    wait::until(&format!("{name} {what}"), || Some(task(cluster, name)).filter(&is).ok_or_else(|| cluster.tasks()))
}

#[track_caller]
fn until_waits(cluster: &Cluster, name: &str, why: &str) {
    until(cluster, name, why, |task| task["state"] == "Pending" && task["cause"]["message"] == why);
}

fn runs(task: &Value) -> bool {
    task["state"] == "Running"
}

fn migrations(shared: &Path) -> usize {
    fs::read_to_string(shared.join("migrated")).unwrap_or_default().lines().count()
}

#[test]
#[ignore = "needs root"]
fn services_start_in_order_at_first_after_a_failure_and_in_an_update() {
    let mut cluster = Cluster::start();
    let shared = cluster.path("shared");
    fs::create_dir(&shared).expect("the directory is ours");
    let answers = shared.join("answers");
    let spec = |migration: &str| SPEC.replace("SHARED", &shared.to_string_lossy()).replace("MIGRATION", migration);

    let first = spec("echo once >> /shared/migrated");
    let file = cluster.spec(&first);
    let plan = cluster.rctl(&["plan", &file.to_string_lossy()]).stdout;
    let whole = format!("{WAITS_FOR_DB} and migrate to complete");
    assert!(plan.contains(&format!("start web.1 on vm1 ({whole})")), "{plan}");
    cluster.ok(&["apply", "--detach", &file.to_string_lossy()]);
    until(&cluster, "db.1", "to run", runs);
    until_waits(&cluster, "migrate.1", WAITS_FOR_DB);
    until_waits(&cluster, "web.1", &whole);
    fs::write(&answers, "").expect("the directory is ours");
    until(&cluster, "web.1", "to run", runs);
    let done = cluster.apply(&first);
    assert!(done.contains("2 up, 1 finished"), "{done}");

    // All containers exit while the agent is down, as after a reboot of the host.
    let before = ["db.1", "web.1"].map(|name| pid(&task(&cluster, name)));
    fs::remove_file(&answers).expect("it is there");
    cluster.kill_agent();
    before.iter().for_each(|pid| signal(*pid, Signal::SIGKILL));
    cluster.start_agent();
    until(&cluster, "db.1", "to run again", |task| runs(task) && pid(task) != before[0]);
    until_waits(&cluster, "web.1", WAITS_FOR_DB);
    fs::write(&answers, "").expect("the directory is ours");
    let web = until(&cluster, "web.1", "to run again", |task| runs(task) && pid(task) != before[1]);
    assert_eq!(migrations(&shared), 1, "what has completed is not run again");

    // A migration that fails permanently ends the wait immediately, and the running web service is not touched.
    let update = spec("echo no such table; exit 3").replace("sleep 1000", "sleep 1001");
    let update = update.replace("  migrate:\n", "  migrate:\n    restart: 'no'\n");
    let file = cluster.spec(&update);
    let failed = cluster.rctl(&["apply", "--timeout=0", &file.to_string_lossy()]);
    assert_eq!(failed.code, 3, "{failed:?}");
    for words in [
        "0 of 1 updated, waits for migrate to complete (it will not be restarted: exited with code 3)",
        "| no such table",
    ] {
        assert!(failed.stderr.contains(words), "{words:?} is missing in {failed:#?}");
    }
    assert_eq!(pid(&task(&cluster, "web.1")), pid(&web));

    let repaired = cluster.apply(&update.replace("echo no such table; exit 3", "echo twice >> /shared/migrated"));
    assert!(repaired.contains("2 up, 1 finished"), "{repaired}");
    assert_eq!(migrations(&shared), 2);
    assert_ne!(pid(&task(&cluster, "web.1")), pid(&web));
    cluster.down();
}

/// The dependencies of a service in the large file: one or two earlier services, in a graph nine levels deep.
fn waited_for(service: usize) -> BTreeSet<usize> {
    [service / 2, service * 2 / 3].into_iter().filter(|earlier| *earlier < service).collect()
}

/// Every second service is a job. Each logs when it starts and when its dependents may start.
fn fifty(shared: &Path) -> String {
    let mut spec = "name: large\nservices:\n".to_owned();
    for service in 0..50 {
        let is_job = |service: usize| service % 2 == 1;
        let tell = |what: &str| format!("echo {service} {what} >> /shared/order");
        let then = if is_job(service) { "exit" } else { "touch /answers; exec sleep 1000" };
        let condition = |earlier: usize| match is_job(earlier) {
            true => "service_completed_successfully",
            false => "service_healthy",
        };
        let after: Vec<_> =
            waited_for(service).into_iter().map(|it| format!("s{it}: {{condition: {}}}", condition(it))).collect();
        write!(
            spec,
            "  s{service}:
    image: roster-hello
    init: true
    stop_grace_period: 0s
    command: ['sh', '-c', '{}; sleep 0.05; {}; {then}']
    volumes: ['{}:/shared']
    depends_on: {{{}}}
",
            tell("begins"),
            tell("is there"),
            shared.display(),
            after.join(", ")
        )
        .expect("a String takes every write");
        spec.push_str(match is_job(service) {
            true => "    restart: 'no'\n",
            false => "    healthcheck: {test: 'test -e /answers', start_period: 2m, start_interval: 100ms}\n",
        });
    }
    spec
}

#[test]
#[ignore = "needs root"]
fn fifty_services_on_three_hosts_come_up_in_their_order() {
    let test_cluster = TestCluster::up(3, 1);
    let shared = tempfile::tempdir().expect("a temporary directory");
    let done = test_cluster.apply(&fifty(shared.path()));
    assert!(done.contains("25 up, 25 finished"), "{done}");

    let order = fs::read_to_string(shared.path().join("order")).expect("the services wrote it");
    let reported: Vec<&str> = order.lines().collect();
    let at =
        |what: String| reported.iter().position(|line| *line == what).unwrap_or_else(|| panic!("{what}? {reported:?}"));
    assert_eq!(reported.len(), 100, "none began twice: {reported:?}");
    for service in 0..50 {
        let begins = at(format!("{service} begins"));
        for earlier in waited_for(service) {
            assert!(at(format!("{earlier} is there")) < begins, "{service} did not wait for {earlier}: {reported:?}");
        }
    }
    let hosts: BTreeSet<_> = test_cluster.tasks().iter().map(|task| task["node"].to_string()).collect();
    assert_eq!(hosts.len(), 3, "{hosts:?}");
    test_cluster.down();
}

fn stop_from_the_page(cluster: &Cluster, stack: &str) {
    ui::act(&mut cluster.rctl_command(&[]), &json!({"kind": "stop", "target": {"stack": stack}}));
}

#[test]
#[ignore = "needs root"]
fn dependents_stop_first_and_still_reach_what_they_depend_on() {
    let cluster = Cluster::start();
    let out = cluster.path("out");
    cluster.apply(&format!(
        "name: s
services:
  db: {{image: roster-hello, init: true, hostname: 'db-{{{{.Task.Slot}}}}'}}
  app:
    image: roster-hello
    depends_on: [db]
    volumes: ['{}:/out']
    environment: {{WHO: '{{{{.Service.Name}}}} on {{{{.Node.ID}}}} {{{{.Other}}}}'}}
    command: [sh, -c, 'trap \"sleep 1; timeout 5 wget -qO /dev/null db:8080 && echo $$WHO > /out/saved; exit\" TERM; sleep inf & wait']
",
        out.display()
    ));
    assert_eq!(cluster.ok(&["exec", "db", "hostname"]), "db-1\n");
    stop_from_the_page(&cluster, "s");
    wait::until("db to answer", || fs::remove_file(out.join("saved")));
    cluster.ok(&["start", "--settle=1s", "s"]);
    cluster.ok(&["rm", "s/db", "s/app"]);
    assert_eq!(fs::read_to_string(out.join("saved")).expect("db answered"), "s_app on vm1 {{.Other}}\n");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn apply_waits_for_a_job_and_reports_its_result() {
    let cluster = Cluster::start();
    let apply = |code: u8| {
        let job = format!(
            "name: s\nservices:\n  job: {{image: roster-hello, network_mode: none, restart: 'no', \
             command: [sh, -c, 'sleep 1; exit {code}'], deploy: {{mode: replicated-job}}}}\n"
        );
        cluster.rctl(&["apply", "--settle=0s", &cluster.spec(&job).to_string_lossy()])
    };
    let failed = apply(7);
    assert!(failed.code == 3 && failed.stderr.contains("exited with code 7"), "{failed:?}");
    let done = apply(0);
    assert!(done.code == 0 && done.stdout.contains("1 finished"), "{done:?}");
    assert!(cluster.ok(&["restart", "--settle=0s", "job"]).contains("1 finished"));
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_shutdown_stops_containers_in_order_by_their_own_signal_and_grace_period() {
    let mut cluster = Cluster::start();
    let out = cluster.path("out");
    // Each needs longer than the two seconds that `clean` used to allow.
    let service = |name: &str, more: &str| {
        format!(
            "  {name}: {{image: roster-hello, network_mode: none, restart: on-failure, stop_signal: SIGUSR1, \
             stop_grace_period: 1m, volumes: ['{}:/out'], command: [sh, -c, 'trap \"echo {name} stops >> /out/log; \
             sleep 2.5; echo {name} saved >> /out/log; exit 0\" USR1; sleep inf & wait'], {more}}}\n",
            out.display()
        )
    };
    cluster.apply(&format!("name: s\nservices:\n{}{}", service("db", ""), service("web", "depends_on: [db]")));
    let before = cluster.until_running(2);
    cluster.kill_agent();
    cluster.clean(&["--stop-only"]).expect("the containers stop");
    assert_eq!(fs::read_to_string(out.join("log")).expect("written"), "web stops\nweb saved\ndb stops\ndb saved\n");
    // They have not completed their work, although they exited with code 0.
    cluster.start_agent();
    cluster
        .until_tasks("new containers", 2, |task| is_running(task) && before.iter().all(|old| old["id"] != task["id"]));
    cluster.down();
}
