//! Troubleshooting commands: why something does not run, since when, and how long the recovery took.

use std::time::{Duration, Instant};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use roster_tests::{
    drive::{Rctl, is_running, pid},
    lab::{
        Daemon,
        cluster::{TestCluster, programs},
    },
    wait,
};
use serde_json::Value;

/// The service becomes healthy two seconds after it starts, and is restarted one second after it fails.
const SLOW: &str = "name: shop
services:
  web:
    image: roster-hello
    init: true
    network_mode: none
    command: ['sh', '-c', 'sleep 2; touch /tmp/well; sleep inf']
    stop_grace_period: 1s
    healthcheck: {test: 'test -e /tmp/well', interval: 100ms, retries: 2, start_period: 30s, start_interval: 100ms}
    deploy: {replicas: 2, restart_policy: {delay: 1s}}
";

fn sleepers(stack: &str, deploy: &str) -> String {
    format!(
        "name: {stack}\nservices:\n  s:\n    image: roster-hello\n    init: true\n    command: sleep inf\n    \
         network_mode: none\n    stop_grace_period: 1s\n    deploy: {{{deploy}}}\n"
    )
}

fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().unwrap_or_else(|| panic!("no {field} in {value:#}"))
}

/// Waits until another task of the same replica is up, and returns it.
#[track_caller]
fn until_replaced(cluster: &TestCluster, task: &Value) -> Value {
    wait::until(&format!("{} to be replaced", task["name"]), || {
        let tasks = cluster.tasks();
        let is_new = |now: &&Value| now["name"] == task["name"] && now["id"] != task["id"] && is_running(now);
        tasks.iter().find(is_new).cloned().ok_or(tasks)
    })
}

/// Waits until the incident for this task's failure is resolved, and returns it.
#[track_caller]
fn incident_of(cluster: &TestCluster, task: &Value) -> Value {
    wait::until("the incident", || {
        let document: Value = serde_json::from_str(&cluster.ok(&["incidents", "-o", "json"])).expect("JSON");
        let incidents = document["incidents"].as_array().expect("a list");
        let own = incidents.iter().find(|it| it["id"] == task["id"] && it["successor"].is_object());
        own.cloned().ok_or(document)
    })
}

fn took(incident: &Value, step: &str) -> Duration {
    let took = incident["milliseconds"][step].as_f64();
    Duration::from_secs_f64(took.unwrap_or_else(|| panic!("no {step} in {incident:#}")) / 1_000.0)
}

fn steps(incident: &Value) -> Duration {
    ["detect", "decide", "assign", "pull", "start", "ready"].iter().map(|step| took(incident, step)).sum()
}

#[test]
#[ignore = "needs root"]
fn incident_durations_match_the_measured_time() {
    let cluster = TestCluster::up_with_short_heartbeat(3, 1);
    cluster.apply(SLOW);
    let second = Duration::from_secs(1);

    // A container that is killed.
    let victim = cluster.until_running(2).remove(0);
    let begun = Instant::now();
    kill(Pid::from_raw(pid(&victim).cast_signed()), Signal::SIGKILL).expect("it runs");
    let next = until_replaced(&cluster, &victim);
    let at_most = begun.elapsed();
    let incident = incident_of(&cluster, &victim);
    let sum = took(&incident, "sum");
    assert!((3 * second..=at_most).contains(&sum), "{sum:?} of {at_most:?}: {incident:#}");
    assert!(took(&incident, "start") + took(&incident, "ready") >= 2 * second, "{incident:#}");
    // Each step is rounded to a microsecond.
    assert!(steps(&incident).abs_diff(sum) < Duration::from_micros(20), "{incident:#}");
    assert_eq!((&incident["successor"]["id"], &incident["cause"]["kind"]), (&next["id"], &"signaled".into()));

    // A container that becomes unhealthy.
    let begun = Instant::now();
    cluster.ok(&["exec", text(&next, "name"), "rm", "/tmp/well"]);
    until_replaced(&cluster, &next);
    let at_most = begun.elapsed();
    let incident = incident_of(&cluster, &next);
    let sum = took(&incident, "sum");
    assert!((3 * second..=at_most).contains(&sum), "{sum:?} of {at_most:?}: {incident:#}");
    assert_eq!(incident["cause"]["kind"], "unhealthy");

    // A container that is lost with its host; the incident starts at the last heartbeat.
    let lost =
        cluster.until_running(2).into_iter().find(|task| task["node"] != "h1").expect("one beside the controller");
    let begun = Instant::now();
    cluster.kill(text(&lost, "node"));
    until_replaced(&cluster, &lost);
    let at_most = begun.elapsed() + 3 * second;
    let incident = incident_of(&cluster, &lost);
    let (sum, detect) = (took(&incident, "sum"), took(&incident, "detect"));
    assert!(detect >= 3 * second && sum >= detect + 2 * second && sum <= at_most, "{at_most:?}: {incident:#}");
    assert_eq!(incident["cause"]["kind"], "node_lost");

    let table = cluster.ok(&["incidents", "--since", "1h", "web"]);
    let rows: Vec<&str> = table.lines().filter_map(|line| line.split_whitespace().next()).collect();
    assert!(rows.len() == 7 && rows.ends_with(&["p50", "p90", "p99"]), "{table}");
    assert!(cluster.rctl(&["incidents", "--since", "0s"]).stderr.contains("No replica has failed"));
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn why_explains_actual_and_planned_placement() {
    let cluster = TestCluster::up(3, 1);
    cluster.ok(&["node", "label", "h2", "disk=ssd"]);
    cluster.apply(&sleepers("even", "replicas: 3"));
    cluster.apply(&sleepers("picky", "placement: {constraints: [node.labels.disk == ssd]}"));
    let why = cluster.ok(&["why", "picky/s.1"]);
    assert!(why.contains("on h2: no other node can take it"), "{why}");
    assert!(why.contains("h1, h3: does not meet node.labels.disk == ssd"), "{why}");
    assert!(why.contains("applied revision 1 of picky"), "{why}");
    let document: Value = serde_json::from_str(&cluster.ok(&["why", "-o", "json", "even/s"])).expect("JSON");
    for task in document["tasks"].as_array().expect("a list") {
        assert_eq!(task["choice"]["node"], task["node"], "{task:#}");
    }

    // The output names the replaced task and why it exited.
    let victim = cluster.tasks().into_iter().find(|task| task["stack"] == "picky").expect("it runs");
    kill(Pid::from_raw(pid(&victim).cast_signed()), Signal::SIGKILL).expect("it runs");
    until_replaced(&cluster, &victim);
    let why = cluster.ok(&["why", "picky/s.1"]);
    let replaced = format!("it replaced {}, which terminated on h2", text(&victim, "id"));
    assert!(why.contains(&replaced) && why.contains("SIGKILL"), "{why}");

    let node = cluster.ok(&["why", "h3"]);
    assert!(node.starts_with("h3  Ready for") && node.contains("even/s."), "{node}");
    assert!(node.contains("picky/s  h3 does not meet node.labels.disk == ssd"), "{node}");
    cluster.ok(&["node", "pause", "h3"]);
    assert!(cluster.ok(&["why", "h3"]).contains("rctl node activate h3"));
    // A short name such as "h9" can be the prefix of a random task ID.
    assert_eq!(cluster.rctl(&["why", "no-such-host"]).code, 1);

    // A file that is not applied yet. The query has no side effects.
    let file = cluster.spec(&sleepers("new", "replicas: 3, placement: {max_replicas_per_node: 1}"));
    let before = cluster.ok(&["events", "-o", "json"]);
    let why = cluster.ok(&["why", "-f", &file.to_string_lossy()]);
    assert!(why.contains("2 of 3 replicas would find a node") && why.contains("h3  is paused"), "{why}");
    let document = cluster.ok(&["why", "-o", "json", "-f", &file.to_string_lossy(), "s"]);
    let document: Value = serde_json::from_str(&document).expect("JSON");
    assert_eq!((document["fits"].as_bool(), document["replicas"].as_array().map(Vec::len)), (Some(false), Some(3)));
    assert_eq!(cluster.ok(&["events", "-o", "json"]), before);
    assert_eq!(cluster.rctl(&["why", "new"]).code, 1, "there is no such stack");
    cluster.down();
}

fn events(cluster: &TestCluster, arguments: &[&str]) -> Vec<Value> {
    let lines = cluster.ok(&[&["events", "-o", "json"], arguments].concat());
    lines.lines().map(|line| serde_json::from_str(line).expect("one document a line")).collect()
}

#[test]
#[ignore = "needs root"]
fn a_script_resumes_events_from_a_cursor() {
    let cluster = TestCluster::up_with_short_heartbeat(4, 3);
    cluster.apply(&sleepers("gone", "replicas: 2"));
    cluster.ok(&["rm", "gone"]);
    cluster.kill("h4");
    cluster.until_nodes("Down", &["h4"]);
    cluster.ok(&["node", "rm", "h4"]);
    let whole = events(&cluster, &["--since", "0"]);
    assert_eq!(
        whole[0]["version"].as_u64().map(|version| version < 100),
        Some(true),
        "from the beginning: {}",
        whole[0]
    );

    // The events are the same through every controller, and after a restart of the leader.
    let leader = cluster.leader();
    cluster.signal(&leader, Daemon::Controller, Signal::SIGKILL);
    cluster.start_daemon(&leader, Daemon::Controller);
    for host in ["h1", "h2", "h3"] {
        wait::until(&format!("the controller of {host}"), || {
            let answer = cluster.on(host).rctl(&["events", "-o", "json", "--since", "0"]);
            let lines: Vec<Value> = answer.stdout.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
            if answer.code == 0 && lines.starts_with(&whole) { Ok(()) } else { Err(answer) }
        });
    }
    for place in (0..whole.len()).step_by(whole.len() / 8) {
        let rest = events(&cluster, &["--since", text(&whole[place], "cursor")]);
        assert!(rest.starts_with(&whole[place + 1..]), "behind {}", whole[place]);
    }
    let at = text(&whole[whole.len() / 2], "at");
    let later = events(&cluster, &["--since", at, "--until", text(&whole[whole.len() - 1], "at")]);
    assert!(!later.is_empty() && later.iter().all(|event| text(event, "at") >= at));

    // Removed objects can still be queried by name.
    let of_stack = events(&cluster, &["--since", "1h", "gone"]);
    assert!(of_stack.iter().any(|event| event["message"] == "gone/s is removed"), "{of_stack:#?}");
    let of_node = events(&cluster, &["h4"]);
    assert!(of_node.iter().any(|event| event["message"] == "node h4 is removed"), "{of_node:#?}");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_request_can_be_followed_through_the_logs_of_the_daemons() {
    let cluster = TestCluster::up_with(3, 3, &programs(), |cluster| {
        let filter = "info,roster_controller=debug,roster_agent=debug";
        cluster.lab.hosts.iter_mut().for_each(|host| host.settings.push(("ROSTER_LOG", filter.into())));
    });
    let leader = cluster.leader();
    let follower = if leader == "h1" { "h2" } else { "h1" };
    // The value of `field` in the last line of the log that has all the words.
    let find = |host: &str, daemon, words: &[&str], field: &str| {
        wait::until(&format!("{words:?} in the log of {host}"), || {
            let log = cluster.host(host).log(daemon);
            let line = log.lines().rfind(|line| words.iter().all(|word| line.contains(word)));
            let value = line.and_then(|line| line.split([' ', '{', '}']).find_map(|word| word.strip_prefix(field)));
            value.map(str::to_owned).ok_or(log)
        })
    };

    cluster.on(follower).apply(&sleepers("shop", ""));
    let id = find(follower, Daemon::Controller, &["Control/Apply", "responded code=Ok"], "id=");
    let version = find(&leader, Daemon::Controller, &[&id, "applied a change"], "version=");
    let task = find(&leader, Daemon::Controller, &["creating a task", &format!("version={version}")], "task=");
    let node = find(&leader, Daemon::Controller, &["assigning a task", &task], "node=");
    find(&node, Daemon::Agent, &[&format!("step{{task={task} verb=start}}"), "finished"], "took=");

    cluster.on(follower).ok(&["top", "shop/s"]);
    let id = find(follower, Daemon::Controller, &["/Top", "responded"], "id=");
    let request = find(&leader, Daemon::Controller, &[&id, "sending a request"], "request=");
    find(&node, Daemon::Agent, &[&format!("request{{id={request}}}"), "responded"], "id=");

    cluster.on(follower).ok(&["scale", "shop/s=0"]);
    let version = find(&leader, Daemon::Controller, &["Control/Scale", "applied a change"], "version=");
    assert_eq!(find(&leader, Daemon::Controller, &["stopping a task", &format!("version={version}")], "task="), task);
    cluster.ok(&["rm", "shop"]);
    cluster.down();
}
