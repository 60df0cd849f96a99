//! Unhealthy services are repaired, and versions that fail only for a while converge.

use std::{collections::BTreeSet, thread};

use roster_tests::{
    drive::Rctl,
    lab::{cluster::TestCluster, is_alive},
    wait,
};
use serde_json::{Value, json};

use super::{
    convergence::{apply, get, shop},
    pids,
};

const TIMEOUT: &str = "--timeout=100s";

fn healthcheck(path: &str) -> Value {
    json!({"x-http": {"port": 8080, "path": path}, "interval": "1s"})
}

fn replicas(cluster: &TestCluster) -> Vec<Value> {
    cluster.json(&["ps", "web", "-o", "json"])
}

#[track_caller]
fn until_page(cluster: &TestCluster, path: &str, expected: &str) {
    wait::until(expected, || match get(cluster, 8080, path) {
        Ok(page) if page == expected => Ok(()),
        other => Err(other),
    });
}

/// `web` is unhealthy while `/data/locked` exists, and does not finish its start then. Its third replica removes that
/// file when it stops.
fn with_lock() -> String {
    let web = json!({
        "command": "while test -e /data/locked; do sleep 0.2; done; \
                    trap 'test -e /tmp/holder && rm /data/locked; exit' TERM; serve & wait",
        "healthcheck": {"test": "test -e /tmp/grace -o ! -e /data/locked", "interval": "1s"},
        "ports": ["8080:8080"], "volumes": ["data:/data"], "stop_grace_period": "6s",
        "deploy": {"replicas": 3},
    });
    shop(json!({"web": web}))
}

/// The holder's probes pass for a while, so that this many other replicas are restarted first.
fn take_lock(cluster: &TestCluster, restarted: usize) {
    cluster.ok(&["exec", "web.3", "touch", "/tmp/holder", "/tmp/grace", "/data/locked"]);
    wait::until("other replicas to restart", || {
        let tasks = replicas(cluster);
        let count = tasks.iter().filter(|task| task["restarts"].as_u64() >= Some(1)).count();
        if count >= restarted { Ok(()) } else { Err(tasks) }
    });
    cluster.ok(&["exec", "web.3", "rm", "/tmp/grace"]);
}

#[test]
#[ignore = "needs root"]
fn the_holder_of_a_lock_is_restarted_although_the_first_restart_waits_for_it() {
    let cluster = TestCluster::up(1, 1);
    apply(&cluster, &with_lock(), TIMEOUT, 0);
    let before = pids(&replicas(&cluster));
    take_lock(&cluster, 2);
    cluster.until_tasks("every replica to be replaced", 3, |task| {
        task["health"] == "healthy" && task["restarts"].as_u64() >= Some(1)
    });
    assert!(!before.into_iter().any(is_alive));
    assert!(get(&cluster, 8080, "/").unwrap().starts_with("web."));
    cluster.ok(&["rm", "--volumes", "shop"]);
    cluster.down();
}

#[track_caller]
fn until_why_says(cluster: &TestCluster, text: &str) {
    wait::until(text, || {
        let why = cluster.rctl(&["why", "web"]);
        let words = Vec::from_iter(why.stdout.split_whitespace().chain(why.stderr.split_whitespace())).join(" ");
        if words.contains(text) { Ok(()) } else { Err(why) }
    });
}

#[track_caller]
fn until_restarted_once(cluster: &TestCluster, count: usize) {
    wait::until("every replica to be replaced", || {
        let tasks = replicas(cluster);
        let replaced = tasks.iter().filter(|task| task["health"] == "healthy" && task["restarts"] == 1).count();
        if replaced == count { Ok(()) } else { Err(tasks) }
    });
}

/// `web` is unhealthy after [`break_replicas`], until it is restarted. Its start takes 8 s.
fn breakable(replicas: u32, volumes: &[&str]) -> String {
    let web = json!({
        "command": "sleep 8; cp /shared/generation /www/ok; exec serve", "ports": ["8080:8080"],
        "healthcheck": {"test": "cmp /shared/generation /www/ok", "interval": "1s"},
        "volumes": ([&["data:/shared:ro"], volumes].concat()), "depends_on": ["db"],
        "deploy": {"replicas": replicas, "restart_policy": {"window": "2m"}},
    });
    let db = json!({"command": "echo 1 > /data/generation; exec serve", "volumes": ["data:/data"]});
    shop(json!({"web": web, "db": db}))
}

fn break_replicas(cluster: &TestCluster, generation: u32) {
    cluster.ok(&["exec", "db", "sh", "-c", &format!("echo {generation} > /data/generation")]);
}

#[test]
#[ignore = "needs root"]
fn broken_replicas_restart_together_whatever_their_window_and_unwritten_volumes() {
    let cluster = TestCluster::up(1, 1);
    apply(&cluster, &breakable(4, &["/cache"]), TIMEOUT, 0);
    for restarts in 1..=2 {
        let before = pids(&replicas(&cluster));
        break_replicas(&cluster, restarts + 1);
        let mut states = BTreeSet::new();
        wait::until("every replica to be replaced", || {
            let tasks = replicas(&cluster);
            let is_repaired = |task: &&Value| task["health"] == "healthy" && task["restarts"] == restarts;
            let healthy = tasks.iter().filter(is_repaired).count();
            let old = before.iter().filter(|pid| is_alive(**pid)).count();
            states.insert((old, healthy));
            if healthy == 4 { Ok(()) } else { Err(tasks) }
        });
        // These are the numbers of old replicas, and of new ones that are healthy.
        assert!(states.contains(&(0, 0)), "{states:?}");
        until_page(&cluster, "/ok", &(restarts + 1).to_string());
    }
    cluster.ok(&["rm", "--volumes", "shop"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn replicas_with_their_own_data_take_turns_and_why_shows_the_deadline() {
    let cluster = TestCluster::up(1, 1);
    apply(&cluster, &breakable(3, &["/own"]).replace("sleep 8;", "touch /own/rows; sleep 8;"), TIMEOUT, 0);
    let before = pids(&replicas(&cluster));
    break_replicas(&cluster, 2);
    until_why_says(&cluster, "s: it waits for the start of another replica");
    assert!(before.iter().any(|pid| is_alive(*pid)));
    until_restarted_once(&cluster, 3);
    cluster.ok(&["rm", "--volumes", "shop"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn replicas_that_fail_three_probes_in_four_are_restarted() {
    let cluster = TestCluster::up(1, 1);
    let probe = "test ! -e /tmp/probes || { echo >> /tmp/probes; test $$(($$(wc -l < /tmp/probes) % 4)) = 0; }";
    let web = json!({"healthcheck": {"test": probe, "interval": "1s"}, "deploy": {"replicas": 2}});
    apply(&cluster, &shop(json!({"web": web})), TIMEOUT, 0);
    for replica in ["web.1", "web.2"] {
        cluster.ok(&["exec", replica, "touch", "/tmp/probes"]);
    }
    until_restarted_once(&cluster, 2);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn replicas_that_are_late_without_traffic_are_restarted() {
    let cluster = TestCluster::up(1, 1);
    let healthcheck = json!({"test": "test ! -e /tmp/late || sleep 3", "interval": "1s", "timeout": "2s"});
    let web = json!({"ports": ["8080:8080"], "healthcheck": healthcheck, "deploy": {"replicas": 3}});
    apply(&cluster, &shop(json!({"web": web})), TIMEOUT, 0);
    for replica in ["web.1", "web.2", "web.3"] {
        cluster.ok(&["exec", replica, "touch", "/tmp/late"]);
    }
    until_restarted_once(&cluster, 3);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn replicas_that_fail_only_under_load_recover_without_a_restart() {
    let cluster = TestCluster::up(1, 1);
    // A request takes 0.5 s, and the probe fails while one is in progress.
    let script = r#"#!/bin/sh\ntouch /tmp/busy.$$$$; sleep 0.5; rm /tmp/busy.$$$$; echo "Server: test\r\n\r\ndone"\n"#;
    let web = json!({
        "command": format!("printf '{script}' > /www/cgi-bin/work; chmod +x /www/cgi-bin/work; exec serve"),
        "healthcheck": {"test": "! ls /tmp/busy.*", "interval": "1s"},
        "ports": ["8080:8080"], "deploy": {"replicas": 2},
    });
    apply(&cluster, &shop(json!({"web": web})), TIMEOUT, 0);
    let before = pids(&replicas(&cluster));
    thread::scope(|scope| {
        let client = || (0..30).filter(|_| get(&cluster, 8080, "/cgi-bin/work").is_ok()).count();
        let clients = [(); 8].map(|()| scope.spawn(client));
        assert!(clients.into_iter().all(|client| client.join().unwrap() > 0));
    });
    cluster.until_tasks("both replicas to be healthy", 2, |task| task["health"] == "healthy");
    let events = cluster.rctl(&["events", "web"]);
    assert!(events.stdout.contains("is unhealthy"), "{events:?}");
    assert!(before.into_iter().all(is_alive), "{events:?}");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_server_with_a_volume_gets_a_short_start_after_a_health_restart() {
    let cluster = TestCluster::up(1, 1);
    let web = json!({
        "command": "test -e /data/outage || echo ok > /www/ok; rm -f /data/outage; exec serve", "ports": ["8080:8080"],
        "volumes": ["data:/data"], "healthcheck": healthcheck("/ok"),
    });
    apply(&cluster, &shop(json!({"web": web})), TIMEOUT, 0);
    cluster.ok(&["exec", "web", "sh", "-c", "touch /data/outage; rm /www/ok"]);
    until_why_says(&cluster, "it is restarted unless it is healthy 3");
    until_page(&cluster, "/ok", "ok");
    cluster.ok(&["rm", "--volumes", "shop"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn crashes_do_not_delay_the_next_health_restart() {
    let cluster = TestCluster::up(1, 1);
    // Five starts exit, and the sixth is unhealthy. Doubling for each would give that one 96 s.
    let count = "starts=$$(wget -qO- db:8080/cgi-bin/count)";
    let web = json!({
        "command": format!("{count}; test $$starts -gt 5 || exit 1; test $$starts = 6 || echo ok > /www/ok; exec serve"),
        "ports": ["8080:8080"], "healthcheck": healthcheck("/ok"), "depends_on": {"db": {"condition": "service_healthy"}},
    });
    let script = r"#!/bin/sh\necho >> /tmp/starts; echo; wc -l < /tmp/starts\n";
    let db = json!({
        "command": format!("printf '{script}' > /www/cgi-bin/count; chmod +x /www/cgi-bin/count; exec serve"),
        "healthcheck": healthcheck("/"),
    });
    apply(&cluster, &shop(json!({"web": web, "db": db})), "--timeout=70s", 0);
    assert_eq!(get(&cluster, 8080, "/ok").unwrap(), "ok");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_version_that_exits_until_a_lease_expires_converges() {
    let cluster = TestCluster::up(1, 1);
    let file = |command: &str| {
        let mut web = json!({"command": command, "ports": ["8080:8080"], "volumes": ["data:/data"]});
        web["deploy"]["update_config"]["failure_action"] = json!("rollback");
        shop(json!({"web": web}))
    };
    apply(
        &cluster,
        &file("while :; do date +%s > /data/next; mv /data/next /data/lease; sleep 1; done & exec serve"),
        TIMEOUT,
        0,
    );
    let waits = "test $$(($$(date +%s) - $$(cat /data/lease))) -gt 6 || exit 1; echo new > /www/version; exec serve";
    apply(&cluster, &file(waits), TIMEOUT, 0);
    assert_eq!(get(&cluster, 8080, "/version").unwrap(), "new");
    cluster.ok(&["rm", "--volumes", "shop"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn an_update_is_retried_after_a_new_database_has_initialized() {
    let cluster = TestCluster::up(1, 1);
    apply(&cluster, &shop(json!({"web": {"ports": ["8080:8080"]}})), TIMEOUT, 0);
    let web =
        json!({"command": "wget -qO /www/db db:8080 && exec serve", "ports": ["8080:8080"], "depends_on": ["db"]});
    apply(&cluster, &shop(json!({"web": web, "db": {"command": "sleep 22; exec serve"}})), TIMEOUT, 0);
    assert_eq!(get(&cluster, 8080, "/db").unwrap(), "db.1");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_management_port_does_not_end_the_time_for_a_migration() {
    let cluster = TestCluster::up(1, 1);
    let file = |seconds: u32| {
        let command = format!("httpd -p 9010; sleep {seconds}; echo {seconds} > /www/version; exec serve");
        shop(json!({"web": {"command": command, "ports": ["8080:8080"]}}))
    };
    apply(&cluster, &file(0), TIMEOUT, 0);
    apply(&cluster, &file(40), TIMEOUT, 0);
    assert_eq!(get(&cluster, 8080, "/version").unwrap(), "40");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_mistyped_probe_gets_no_time_for_a_migration() {
    let cluster = TestCluster::up(1, 1);
    let file = |path: &str| {
        shop(json!({"web": {"ports": ["8080:8080"], "volumes": ["data:/data"], "healthcheck": healthcheck(path)}}))
    };
    apply(&cluster, &file("/"), TIMEOUT, 0);
    let failed = apply(&cluster, &file("/helth"), TIMEOUT, 3);
    let probe = failed.stderr.find("404").unwrap();
    assert!(probe < failed.stderr.find("the earlier version runs").unwrap(), "{failed:?}");
    until_page(&cluster, "/", "web.1");
    cluster.ok(&["rm", "--volumes", "shop"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_version_that_was_applied_at_zero_replicas_is_on_trial_when_it_first_runs() {
    let cluster = TestCluster::up(1, 1);
    let file = |command: &str, replicas: u32| {
        shop(json!({"web": {"command": command, "ports": ["8080:8080"], "deploy": {"replicas": replicas}}}))
    };
    apply(&cluster, &file("exec serve", 1), TIMEOUT, 0);
    cluster.ok(&["scale", "web=0"]);
    let applied = apply(&cluster, &file("exec srve", 0), TIMEOUT, 0);
    assert!(applied.stderr.contains("its new version is untried"), "{applied:?}");
    cluster.ok(&["scale", "--detach", "web=1"]);
    until_page(&cluster, "/", "web.1");
    cluster.down();
}
