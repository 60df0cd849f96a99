//! Health-driven restarts, and a restart policy's backoff, as a user sees them.

use std::{fs, net::TcpListener};

use nix::sys::signal::Signal;
use roster_tests::{
    cluster::{Cluster, signal},
    drive::{Rctl, pid},
    wait,
};

#[test]
#[ignore = "needs root"]
fn a_replica_that_turns_unhealthy_is_replaced_and_says_why() {
    let cluster = Cluster::start();
    cluster.apply(
        "name: h\nservices:\n  web:\n    image: roster-hello\n    init: true\n    ports: ['8080:8080']\n    \
         stop_grace_period: 2s\n    \
         healthcheck: {test: 'test ! -e /tmp/unhealthy || { echo I feel sick; exit 1; }', interval: 200ms, retries: 2}\n    \
         deploy: {replicas: 2}\n",
    );
    let before = cluster.until_running(2);
    let text = cluster.netns.get("http://127.0.0.1:8080/cgi-bin/unhealthy").expect("a replica answers");
    let victim = text.split_whitespace().next().expect("its name").to_owned();
    let old = pid(before.iter().find(|task| task["name"] == *victim).expect("the victim"));
    wait::until("its replacement", || {
        let tasks = cluster.tasks();
        let new = tasks.iter().find(|task| task["name"] == *victim).expect("the slot").clone();
        let there = new["state"] == "Running" && new["health"] == "healthy" && new["pid"] != old;
        if there { Ok(()) } else { Err(tasks) }
    });
    let failed = cluster.all_tasks().into_iter().find(|task| task["pid"] == old || task["state"] == "Failed");
    let failed = failed.expect("what ended is kept");
    assert_eq!(failed["cause"]["kind"], "unhealthy", "{failed:#}");
    assert!(failed["cause"]["message"].as_str().expect("words").contains("I feel sick"), "{failed:#}");
    let other = cluster.tasks().into_iter().find(|task| task["name"] != *victim).expect("the other");
    assert!(before.iter().any(|task| task["pid"] == other["pid"]), "the other replica was left alone");
    let history = cluster.ok(&["inspect", &victim]);
    assert!(history.contains("Earlier tasks in this slot:") && history.contains("unhealthy"), "{history}");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_crash_loop_backs_off_and_gives_up_as_told() {
    let cluster = Cluster::start();
    let file = cluster.spec(
        "name: c\nservices:\n  bad:\n    image: roster-hello\n    network_mode: none\n    \
         command: ['sh', '-c', 'echo I always fail; exit 3']\n    \
         deploy: {restart_policy: {condition: on-failure, delay: 50ms, max_attempts: 2}}\n",
    );
    let output = cluster.rctl(&["apply", "--timeout=60s", &file.to_string_lossy()]);
    assert_eq!(output.code, 3, "{output:?}");
    for words in [
        "its restart policy allows no more retries",
        "bad.1",
        "gave up after 2 restarts: exited with code 3",
        "| I always fail",
    ] {
        assert!(output.stderr.contains(words), "{words:?} is missing in {output:?}");
    }
    assert_eq!(cluster.all_tasks().len(), 3, "the first attempt and two restarts");

    // A new spec fixes the crash loop.
    cluster.apply(
        "name: c\nservices:\n  bad: {image: roster-hello, network_mode: none, init: true, command: sleep inf}\n",
    );
    cluster.until_running(1);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_task_that_ends_well_stays_ended_when_told_so() {
    let cluster = Cluster::start();
    let done = cluster.apply(
        "name: job\nservices:\n  once:\n    image: roster-hello\n    network_mode: none\n    command: ['true']\n    \
         restart: on-failure\n",
    );
    assert!(done.contains("finished"), "{done}");
    let task = cluster.tasks().remove(0);
    assert_eq!(task["state"], "Complete", "{task:#}");

    cluster.apply(
        "name: once\nservices:\n  it: {image: roster-hello, command: ['true'], deploy: {mode: replicated-job}}\n",
    );
    let listed = cluster.ok(&["services", "once"]);
    let row: Vec<_> = listed.lines().nth(1).expect("a row").split_whitespace().take(5).collect();
    assert_eq!(row, ["once", "it", "job", "-", "finished"], "{listed}");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn an_apply_that_waits_says_why() {
    let cluster = Cluster::start();
    let file = cluster.spec(
        "name: w\nservices:\n  s:\n    image: roster-hello\n    network_mode: none\n    \
         command: ['sh', '-c', 'echo no luck; exit 1']\n    deploy: {restart_policy: {delay: 60s}}\n",
    );
    // The container must have run and exited by the timeout, also on a busy machine.
    let output = cluster.rctl(&["apply", "--timeout=20s", &file.to_string_lossy()]);
    assert_eq!(output.code, 3, "{output:?}");
    for words in ["some replicas are not up after 20s", "w/s: 0/1 up", "s.1", "exited with code 1", "| no luck"] {
        assert!(output.stderr.contains(words), "{words:?} is missing in {output:?}");
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_program_that_soon_dies_fails_the_apply_also_when_nothing_has_changed() {
    let cluster = Cluster::start();
    let file = cluster.spec(
        "name: d\nservices:\n  soon:\n    image: roster-hello\n    network_mode: none\n    \
         command: ['sh', '-c', 'sleep 2; exit 7']\n    deploy: {restart_policy: {delay: 0s}}\n",
    );
    for _ in 0..2 {
        let output = cluster.rctl(&["apply", "--timeout=1s", &file.to_string_lossy()]);
        assert_eq!(output.code, 3, "{output:?}");
        assert!(output.stderr.contains("d/soon"), "{output:?}");
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn the_first_failed_probe_is_shown_by_ps_and_apply() {
    let cluster = Cluster::start();
    let spec = cluster.spec(
        "name: h\nservices:\n  web: {image: roster-hello, init: true, network_mode: none, \
         healthcheck: {test: 'curl -f localhost', start_period: 1h, start_interval: 100ms}}\n",
    );
    cluster.ok(&["apply", "--detach", &spec.to_string_lossy()]);
    wait::until("the probe's output", || {
        let text = cluster.ok(&["ps"]);
        if text.contains("Running (starting)") && text.contains("curl: not found") { Ok(()) } else { Err(text) }
    });
    let applied = cluster.rctl(&["apply", "--timeout=2s", &spec.to_string_lossy()]);
    assert!(applied.code == 3 && applied.stderr.contains("its last health probe failed: "), "{applied:?}");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn an_apply_that_times_out_says_how_the_previous_attempt_ended() {
    let cluster = Cluster::start();
    // The first attempt fails; the second finds the marker and never becomes healthy.
    let spec = cluster.spec(
        "name: h\nservices:\n  web: {image: roster-hello, init: true, network_mode: none, volumes: ['state:/state'], \
         command: [sh, -c, 'test -e /state/ran && exec sleep inf; touch /state/ran; exit 7'], \
         healthcheck: {test: 'false', start_period: 1h}}\nvolumes: {state: {}}\n",
    );
    cluster.ok(&["apply", "--detach", &spec.to_string_lossy()]);
    wait::until("the second attempt", || {
        let tasks = cluster.all_tasks();
        if tasks.len() == 2 && tasks.iter().any(|task| task["state"] == "Running") { Ok(()) } else { Err(tasks) }
    });
    let applied = cluster.rctl(&["apply", "--timeout=1s", &spec.to_string_lossy()]);
    assert!(applied.stderr.contains("the previous attempt failed: exited with code 7"), "{applied:?}");
    cluster.ok(&["rm", "--volumes", "h"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn an_image_without_a_shell_is_probed_and_replaced_when_it_hangs() {
    let cluster = Cluster::start();
    cluster.build_limited_server();
    cluster.apply(
        "name: h\nservices:\n  web:\n    image: limited\n    command: ['100']\n    stop_grace_period: 0s\n    \
         healthcheck: {x-http: {port: 8080, path: /healthz}, interval: 100ms, timeout: 2s, retries: 1, start_period: 1m, \
         start_interval: 100ms}\n",
    );
    let old = pid(&cluster.until_tasks("it to be healthy", 1, |task| task["health"] == "healthy")[0]);
    signal(old, Signal::SIGSTOP);
    cluster.until_tasks("its replacement", 1, |task| task["health"] == "healthy" && task["pid"] != old);
    let failed = cluster.all_tasks().into_iter().find(|task| task["state"] == "Failed").expect("it is kept");
    assert_eq!(
        failed["cause"]["message"],
        "unhealthy: a probe failed: GET /healthz on port 8080: no response within 2s"
    );
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_probe_reaches_its_own_container_on_any_address_and_nothing_else() {
    let cluster = Cluster::start();
    let _on_the_host = cluster.netns.within(|| TcpListener::bind("0.0.0.0:7070")).expect("the port is free");
    let service = |listen: &str, port: u16, more: &str| {
        format!(
            "{{image: roster-hello, init: true, command: [sh, -c, 'exec httpd -f -p {listen}:8080'], \
             x-readiness: {{x-tcp: {{port: {port}}}, interval: 100ms}}, {more}}}"
        )
    };
    let file = cluster.spec(&format!(
        "name: p\nservices:\n  loopback: {}\n  own: {}\n  other: {}\n",
        service("127.0.0.1", 8080, "network_mode: none"),
        service("$$(hostname -i)", 8080, ""),
        service("0.0.0.0", 7070, ""),
    ));
    cluster.ok(&["apply", "--detach", &file.to_string_lossy()]);
    cluster.until_tasks("the probes to decide", 3, |task| match task["service"].as_str() {
        Some("other") => task["cause"]["message"] == "its readiness probe failed: TCP port 7070: connection refused",
        _ => task["ready"] == true,
    });
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn hooks_run_in_the_container_with_their_own_settings() {
    let cluster = Cluster::start();
    let shared = cluster.path("shared");
    cluster.apply(&format!(
        "name: h\nservices:\n  web:\n    image: roster-hello\n    init: true\n    user: www\n    command: sleep inf\n    \
         volumes: ['{}:/shared']\n    \
         post_start:\n      - command: [sh, -c, 'echo $$(id -un) $$PWD $$A > log; chmod 666 log']\n        \
         user: root\n        working_dir: /shared\n        environment: {{A: b}}\n    \
         pre_stop:\n      - command: [sh, -c, 'echo $$(id -un) $$(pidof sleep | wc -w) >> /shared/log']\n",
        shared.display()
    ));
    let log = || fs::read_to_string(shared.join("log")).expect("apply waits for post_start");
    assert_eq!(log(), "root /shared b\n");
    cluster.ok(&["rm", "h"]);
    assert_eq!(log(), "root /shared b\nwww 1\n", "pre_stop runs before the stop signal");

    let file = cluster.spec(
        "name: h\nservices:\n  web: {image: roster-hello, init: true, restart: 'no', post_start: [command: nope]}\n",
    );
    let failed = cluster.rctl(&["apply", "--timeout=60s", &file.to_string_lossy()]);
    assert!(failed.code == 3 && failed.stderr.contains("run post_start: nope exited with code 127"), "{failed:?}");
    assert_eq!(cluster.tasks()[0]["state"], "Failed");
    cluster.down();
}
