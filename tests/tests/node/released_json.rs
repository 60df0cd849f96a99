//! Every JSON field that the latest release printed is still printed, because scripts may read it.
//!
//! `rctl-json.txt` in `tests/released` lists the fields that this test found when it ran with that release's
//! binaries (`ROSTER_RECORD=DIRECTORY`).

use std::{collections::BTreeSet, fs, path::Path};

use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use roster_tests::{
    cluster::{Cluster, repository},
    drive::{Output, Rctl},
    wait,
};
use serde_json::Value;

use crate::contracts;

const SPEC: &str = r#"
name: a
services:
  web:
    image: roster-hello
    init: true
    command: sleep inf
    ports: ["18080:80"]
    environment: {MODE: test}
    stop_grace_period: 1s
    healthcheck: {test: ["CMD", "true"], interval: 1s}
    deploy: {replicas: 2, resources: {limits: {memory: 64m, cpus: "0.5"}}}
  ends:
    image: roster-hello
    network_mode: none
    command: ["sh", "-c", "exit 3"]
    deploy: {restart_policy: {condition: none}}
"#;

/// A service with a route. With `REPLICAS=0`, its version is new and has no replica, so requests fail.
const UNSERVED_SPEC: &str = r#"
name: unserved
services:
  web:
    image: roster-hello
    init: true
    environment: {REPLICAS: "${REPLICAS}"}
    x-route: {url: "http://unserved.example", port: 8080}
    deploy: {replicas: "${REPLICAS}"}
"#;

/// Collects the path of every field in a document, such as `ps[].cause.message`.
fn fields(path: &str, value: &Value, found: &mut BTreeSet<String>) {
    found.insert(path.to_owned());
    match value {
        Value::Object(fields_) => {
            fields_.iter().for_each(|(name, value)| fields(&format!("{path}.{name}"), value, found))
        }
        Value::Array(values) => values.iter().for_each(|value| fields(&format!("{path}[]"), value, found)),
        _ => {}
    }
}

/// Copies the stack `site`, with an expired certificate so that rctl prints a warning. Returns the file's path.
fn write_site(cluster: &Cluster) -> String {
    let key = KeyPair::generate().expect("a key");
    let mut parameters = CertificateParams::new(["site.example".to_owned()]).expect("a valid name");
    parameters.not_after = date_time_ymd(2000, 1, 1);
    let certificate = parameters.self_signed(&key).expect("a certificate");
    fs::write(cluster.path("site.pem"), certificate.pem() + &key.serialize_pem()).expect("the directory is ours");
    let file = cluster.path("site.yaml");
    fs::copy(repository().join("tests/released/stacks/site/compose.yaml"), &file).expect("the directory is ours");
    file.to_string_lossy().into_owned()
}

/// Deploys [`UNSERVED_SPEC`] without replicas, and waits until `rctl why` shows a failed request.
fn fail_a_request(cluster: &Cluster) {
    let file = cluster.path("unserved.yaml");
    fs::write(&file, UNSERVED_SPEC).expect("the directory is ours");
    for replicas in ["1", "0"] {
        let mut apply = cluster.rctl_command(&["apply", "--settle=1s", &file.to_string_lossy()]);
        let applied = Output::from(apply.env("REPLICAS", replicas).output().expect("rctl starts"));
        assert_eq!(applied.code, 0, "{applied:?}");
    }
    wait::until("a failed request to be listed", || {
        let mut curl = cluster.netns.command("curl");
        curl.args([
            "-sS",
            "--noproxy",
            "*",
            "--max-time",
            "5",
            "--connect-to",
            "::127.0.0.1:",
            "http://unserved.example/",
        ]);
        let response = Output::from(curl.output().expect("curl starts"));
        let why = cluster.ok(&["why", "unserved/web", "-o", "json"]);
        let document: Value = serde_json::from_str(&why).expect("JSON");
        if document["failed_requests"]["causes"][0].is_object() { Ok(()) } else { Err((response, why)) }
    });
}

#[test]
#[ignore = "needs root"]
fn json_has_every_field_that_it_had() {
    let mut cluster = Cluster::start();
    cluster.stop_agent();
    cluster.start_agent_with(&["--usage-interval=1s".to_owned()]);
    let file = cluster.spec(SPEC);
    let file = file.to_string_lossy();
    let config = cluster.path("config.yaml");
    let attempt = |arguments: &[&str]| -> Output {
        cluster.rctl_command(arguments).env("ROSTER_CONFIG", &config).output().expect("rctl starts").into()
    };
    let run = |arguments: &[&str]| {
        let output = attempt(arguments);
        assert!(matches!(output.code, 0 | 2), "{arguments:?}: {output:?}");
        output.stdout
    };
    let mut found = BTreeSet::new();
    let mut look = |arguments: &[&str]| {
        let text = run(&[arguments, &["-o", "json"]].concat());
        // Events are printed as one document per line.
        let documents = serde_json::Deserializer::from_str(&text).into_iter::<Value>();
        for document in documents {
            fields(&arguments.join(" "), &document.unwrap_or_else(|error| panic!("{error}: {text}")), &mut found);
        }
    };
    look(&["plan", &file]);
    cluster.rctl(&["apply", &file]);
    wait::until("both to be up and the other to have ended", || {
        let tasks = cluster.tasks();
        let count = |state: &str| tasks.iter().filter(|task| task["state"] == state).count();
        if (count("Running"), count("Failed")) == (2, 1) { Ok(()) } else { Err(tasks) }
    });
    run(&["cluster", "init", "--no-agent", "--advertise", "127.0.0.1:7640"]);
    wait::until("the controller to lead its cluster", || {
        let answer = attempt(&["user", "add", "ann", "--role", "viewer", "--until=2099-01-01", "--save-as", "lab"]);
        if answer.code == 0 { Ok(()) } else { Err(answer) }
    });
    wait::until("the warning that nothing listens on the published port", || {
        let services = run(&["services", "-o", "json"]);
        if services.contains("health_warnings") { Ok(()) } else { Err(services) }
    });
    run(&["cluster", "set", "trusted-proxies=192.0.2.0/24"]);
    run(&["context", "set", "lab", "--at", "127.0.0.1:7640"]);
    for arguments in [
        &["ps"][..],
        &["services"],
        &["inspect", "web"],
        &["inspect", "web.1"],
        &["inspect", "vm1"],
        &["node", "ls"],
        &["node", "inspect", "vm1"],
        &["events"],
        &["image", "ls"],
        &["cluster", "status"],
        &["token", "ls"],
        &["user", "ls"],
        &["context", "ls"],
        &["context", "show", "lab"],
        &["version"],
        &["top", "web.1"],
        &["stats", "--no-stream", "web.1"],
        &["diff", "web.1"],
        &["debug", "--info", "ends.1"],
    ] {
        look(arguments);
    }

    // Features added after the first release: networks, volumes, secrets, jobs, builds, history and faults.
    let store = repository().join("tests/released/stacks/store/compose.yaml");
    let store = store.to_string_lossy();
    let (keys, secret) = (store.replace("/store/compose", "/keys/compose"), store.replace("compose.yaml", "page"));
    run(&["network", "create", "outside"]);
    run(&["volume", "create", "outside"]);
    run(&["secret", "create", "outside", &secret]);
    look(&["plan", &store]);
    for version in ["1", "2"] {
        let applied = cluster.rctl_command(&["apply", "--settle=1s", &store]).env("VERSION", version).output();
        let applied = Output::from(applied.expect("rctl starts"));
        assert_eq!(applied.code, 0, "{applied:?}");
    }
    run(&["fault", "kill", "web.1"]);
    wait::until("the incident to be over", || {
        let incidents = run(&["incidents"]);
        if incidents.contains("web.1") { Ok(()) } else { Err(incidents) }
    });
    run(&["fault", "squeeze", "store/db", "--cpus", "0.5", "--for", "5m"]);
    for arguments in [
        &["ps", "store"][..],
        &["services", "store"],
        &["inspect", "store/db"],
        &["inspect", "store/db.1"],
        &["inspect", "store/report"],
        &["why", "store"],
        &["why", "a"],
        &["why", "vm1"],
        &["history", "store"],
        &["history", "store", "2"],
        &["diff", "store", "1..2"],
        &["rollout", "status", "store/app"],
        &["rebalance", "--dry-run"],
        &["network", "ls"],
        &["network", "inspect", "store_back"],
        &["network", "why", "store/app", "database"],
        &["volume", "ls"],
        &["volume", "inspect", "store_data"],
        &["secret", "ls"],
        &["config", "ls"],
        &["fault", "ls"],
        &["incidents"],
        &["simulate", "--lose", "1", &file],
        &["config", &keys],
    ] {
        look(arguments);
    }

    // Features added after 89596bf: plain containers, a volume for each replica, sent files, probes and checks.
    let shards = store.replace("/store/compose", "/shards/compose");
    look(&["plan", &shards]);
    run(&["apply", &shards]);
    run(&["run", "-d", "--init", "--name", "plain", "-p", "18081:8080", "-v", "/own", "roster-hello"]);
    for arguments in [
        &["ps", "shards"][..],
        &["services", "shards"],
        &["inspect", "shards/shard"],
        &["inspect", "shards/shard.1"],
        &["volume", "inspect", "shard-1"],
        &["ps", "plain"],
        &["inspect", "plain"],
        &["system", "df"],
    ] {
        look(arguments);
    }
    // Features added after 5a6555ba: the usage of nodes, and past usage.
    look(&["stats", "--no-stream", "--nodes"]);
    look(&["stats", "--since=1h", "--nodes"]);
    look(&["stats", "--since=1h", "a/web"]);
    // Features added after ec0fe438: snapshots.
    let snapshots = store.replace("/store/compose", "/snapshots/compose");
    look(&["plan", &snapshots]);
    run(&["volume", "snapshot", "shard-1", "named"]);
    look(&["volume", "inspect", "shard-1.snapshot-named"]);
    run(&["volume", "rm", "shard-1.snapshot-named"]);
    // Features added after f296b782: routes, metrics, autoscaling on them, and the snapshots of a whole stack.
    let site = write_site(&cluster);
    look(&["plan", &site]);
    look(&["config", &site]);
    run(&["apply", "--settle=1s", &site]);
    wait::until("the metric to be listed", || {
        let why = run(&["why", "site/db", "-o", "json"]);
        let document: Value = serde_json::from_str(&why).expect("JSON");
        if document["metrics"][0]["value"].is_number() { Ok(()) } else { Err(why) }
    });
    look(&["services", "site"]);
    look(&["why", "site/db"]);
    for service in ["site/db", "site/web", "site/worker"] {
        look(&["inspect", service]);
    }
    // Features added after e9b911cf: steps before a start, redirects, health warnings and failed requests.
    let restored = store.replace("/store/compose", "/restored/compose");
    look(&["plan", &restored]);
    look(&["config", &restored]);
    fail_a_request(&cluster);
    look(&["services", "unserved"]);
    look(&["why", "unserved/web"]);
    // The exit code depends on the host.
    let check = attempt(&["cluster", "check", "-o", "json", "--skip=disk-sync"]);
    fields("cluster check", &serde_json::from_str(&check.stdout).expect("JSON"), &mut found);
    let image = run(&["image", "inspect", "store-app:1"]);
    fields("image inspect", &serde_json::from_str(&image).expect("JSON"), &mut found);

    // The file paths differ between runs.
    let paths = [
        (&*file, "FILE"),
        (&*store, "STORE"),
        (&keys, "KEYS"),
        (&shards, "SHARDS"),
        (&snapshots, "SNAPSHOTS"),
        (&site, "SITE"),
        (&restored, "RESTORED"),
    ];
    let unnamed = |field: String| paths.iter().fold(field, |field, (path, name)| field.replace(path, name));
    let found: BTreeSet<String> = found.into_iter().map(unnamed).collect();
    if let Some(record) = std::env::var_os("ROSTER_RECORD") {
        // `why` prints only the last events, so the kinds of causes among them depend on timing.
        let is_certain = |field: &&String| {
            field.split_once(".events[].cause.").is_none_or(|(_, key)| ["kind", "message"].contains(&key))
        };
        let lines: String = found.iter().filter(is_certain).map(|field| format!("{field}\n")).collect();
        fs::write(Path::new(&record).join("rctl-json.txt"), lines).expect("the directory is ours");
    }
    let known = contracts::of_latest_release("rctl-json.txt");
    let missing: Vec<&str> = known.lines().filter(|field| !found.contains(*field)).collect();
    assert!(known.lines().count() > 200 && missing.is_empty(), "missing: {missing:#?}");
    cluster.ok(&["rm", "a", "unserved"]);
    cluster.ok(&["rm", "--volumes", "--force", "store", "shards", "plain", "site"]);
    cluster.ok(&["volume", "rm", "outside"]);
    cluster.down();
}
