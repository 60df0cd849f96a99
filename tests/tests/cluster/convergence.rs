//! A correct file converges, as the clients of its services see it.

use nix::sys::signal::Signal;
use roster_tests::{
    clients::{self, ExternalClients},
    drive::{Output, Rctl},
    lab::{Daemon, cluster::TestCluster},
    wait,
};
use serde_json::{Value, json};

use super::pids;

/// The stack `shop`. Each service's `command` is a shell script.
pub(super) fn shop(mut services: Value) -> String {
    for service in services.as_object_mut().unwrap().values_mut() {
        (service["image"], service["init"]) = (json!("roster-hello"), json!(true));
        service["command"] = json!(["sh", "-c", service["command"].as_str().unwrap_or("exec serve")]);
        service["deploy"]["update_config"]["monitor"] = json!("2s");
    }
    json!({"name": "shop", "services": services, "volumes": {"data": {}, "other": {}}}).to_string()
}

#[track_caller]
pub(super) fn apply(cluster: &TestCluster, file: &str, flag: &str, code: i32) -> Output {
    let output = cluster.rctl(&["apply", flag, &cluster.spec(file).to_string_lossy()]);
    assert_eq!(output.code, code, "{output:?}");
    output
}

pub(super) fn get(cluster: &TestCluster, port: u16, path: &str) -> std::io::Result<String> {
    cluster.done(cluster.lab.operator()).within(|| clients::get(cluster.host("h1").address(), port, path))
}

#[test]
#[ignore = "needs root"]
fn a_slow_version_is_awaited_and_a_port_that_is_given_up_closes_no_other() {
    let cluster = TestCluster::up(1, 1);
    let file = |first_step: &str, debugger: &str| {
        let command = format!("{first_step}; exec serve");
        let healthcheck = json!({"x-http": {"port": 8080}, "interval": "1s"});
        shop(json!({
            "web": {"command": command, "ports": ["8080:8080"]},
            "probed": {"command": command, "ports": ["8081:8080"], "healthcheck": healthcheck},
            "debugged": {"command": format!("{debugger}; exec serve"), "ports": ["8082:8080", "9229:9229"]},
        }))
    };
    apply(&cluster, &file("true", "httpd -p 9229"), "--timeout=60s", 0);
    let next = file("echo migrating-$$((6 * 7)); sleep 33; echo 2 > /www/version", "true");
    let waited = apply(&cluster, &next, "--timeout=20s", 3);
    for part in ["migrating-42", "`rctl rollout undo shop/web`", "`rctl apply --force`"] {
        assert!(waited.stderr.contains(part), "{waited:?}");
    }
    let migrating = pids(&cluster.tasks());
    wait::until("the port that works", || get(&cluster, 8082, "/"));
    apply(&cluster, &next, "--detach", 0);
    for port in [8080, 8081] {
        assert_eq!(wait::until("the new version", || get(&cluster, port, "/version")), "2");
    }
    apply(&cluster, &next, "--force", 0);
    assert_eq!(pids(&cluster.tasks()), migrating);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn an_unchanged_file_repairs_servers_and_their_migration_but_runs_no_other_job() {
    let cluster = TestCluster::up(1, 1);
    let file = |volume: &str| {
        shop(json!({
            "db": {"volumes": [format!("{volume}:/www/data")], "expose": [8080]},
            "migrate": {"command": "wget -qO- db:8080/data/ready", "restart": "no", "depends_on": ["db"]},
            "seed": {"command": "true"},
            "web": {"ports": ["8080:8080"], "restart": "no", "depends_on": {"migrate": {"condition": "service_completed_successfully"}}},
        }))
    };
    apply(&cluster, &file("data"), "--timeout=60s", 3);
    cluster.ok(&["exec", "db", "touch", "/www/data/ready"]);
    apply(&cluster, &file("data"), "--timeout=60s", 0);
    for fault in ["kill", "pause"] {
        cluster.ok(&[fault, "web"]);
        wait::until("the fault to show", || {
            let services = cluster.json(&["services", "-o", "json"]);
            if services[3]["state"] == "ok" { Err(services) } else { Ok(()) }
        });
        apply(&cluster, &file("data"), "--timeout=60s", 0);
        wait::until("an answer", || get(&cluster, 8080, "/"));
    }
    let fresh = apply(&cluster, &file("other"), "--yes", 0);
    assert!(fresh.stderr.contains("`rctl restart shop/migrate`"), "{fresh:?}");
    let runs = ["migrate", "seed"].map(|job| cluster.json(&["ps", "-a", job, "-o", "json"]).len());
    assert_eq!(runs, [2, 1]);
    cluster.ok(&["rm", "--volumes", "shop/"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn an_unchanged_file_repairs_servers_after_an_interrupted_kill() {
    let cluster = TestCluster::up(2, 1);
    let command = "trap 'exit 0' TERM; serve & wait $$!";
    let file = shop(
        json!({"web": {"command": command, "ports": ["8080:8080"], "restart": "no", "deploy": {"mode": "global"}}}),
    );
    let until_state_on_h1 = |state: &str| {
        wait::until(&format!("a task on h1 to be {state}"), || {
            let tasks = cluster.json(&["ps", "-a", "-o", "json"]);
            if tasks.iter().any(|task| task["node"] == "h1" && task["state"] == state) { Ok(()) } else { Err(tasks) }
        });
    };
    apply(&cluster, &file, "--timeout=60s", 0);
    cluster.signal("h2", Daemon::Agent, Signal::SIGSTOP);
    let mut kill = cluster.rctl_command(&["kill", "-s", "TERM", "web"]).spawn().unwrap();
    until_state_on_h1("Complete");
    kill.kill().unwrap();
    kill.wait().unwrap();
    apply(&cluster, &file, "--detach", 0);
    until_state_on_h1("Running");
    cluster.signal("h2", Daemon::Agent, Signal::SIGCONT);
    wait::until("an answer", || get(&cluster, 8080, "/"));
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_probe_that_cannot_run_is_shown_before_its_first_interval() {
    let cluster = TestCluster::up(1, 1);
    apply(
        &cluster,
        &shop(json!({"web": {"healthcheck": {"test": "curl localhost", "interval": "1h"}}})),
        "--detach",
        0,
    );
    cluster.until_tasks("the probe's output", 1, |task| {
        task["health"] == "starting" && task["cause"]["kind"] == "unhealthy"
    });
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn services_that_need_each_others_new_version_converge_with_one_apply() {
    let cluster = TestCluster::up(1, 1);
    let file = |delay: u32, web: &str| {
        shop(json!({
            "api": {"command": format!("sleep {delay}; echo new > /www/{delay}; exec serve"), "expose": [8080], "deploy": {"replicas": 2}},
            "web": {"command": web, "ports": ["8080:8080"]},
        }))
    };
    apply(&cluster, &file(0, "exec serve"), "--timeout=60s", 0);
    apply(&cluster, &file(2, "wget -qO /www/version api:8080/2 && exec serve"), "--timeout=60s", 0);
    assert_eq!(get(&cluster, 8080, "/version").unwrap(), "new");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_server_keeps_serving_if_it_daemonizes_or_changes_its_mode() {
    let cluster = TestCluster::up(1, 1);
    let file = |command: &str, mode: &str| {
        shop(
            json!({"web": {"command": command, "restart": "on-failure", "ports": ["8080:8080"], "deploy": {"mode": mode}}}),
        )
    };
    apply(&cluster, &file("exec serve", "replicated"), "--timeout=60s", 0);
    apply(&cluster, &file("httpd -p 8080", "replicated"), "--timeout=60s", 3);
    let clients = ExternalClients { cluster: &cluster, hosts: &["h1"], service: "web", port: 8080 }.until_answered();
    clients.throughout("changes of the mode", || {
        apply(&cluster, &file("false", "global"), "--timeout=2s", 3);
        apply(&cluster, &file("sleep 1; exec serve", "global"), "--timeout=60s", 0);
    });
    assert_eq!(get(&cluster, 8080, "/").unwrap(), "web.h1");
    cluster.down();
}
