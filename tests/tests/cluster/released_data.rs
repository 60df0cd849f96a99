//! The current daemons start on the data that a release left on a host, as after an upgrade and a reboot, and run its
//! stacks. `tests/released/make` defines what that data contains.

use std::{fs, process::Command, thread};

use roster_tests::{
    cluster::{Cluster, repository},
    drive::Rctl,
    lab::run,
    wait,
};

use crate::records;

/// The releases before e9b911cf, which added routes, metrics, creators, and the snapshots and backups of stacks.
const BEFORE_ROUTES: [&str; 6] = ["fbd0efa", "89596bf", "5a6555b", "d792608", "ec0fe43", "f296b78"];

/// Runs the test on one host for each release that stored volumes, networks, secrets, history, jobs and built images.
/// The daemons are not started yet.
fn on_host_of_each_release(test: fn(&str, Cluster)) {
    let later = |file| records::of_each_release(file).into_iter().filter(|(release, _)| release != "fbd0efa");
    let archives: Vec<_> = later("controller.tar.gz").zip(later("agent.tar.gz")).collect();
    assert!(!archives.is_empty(), "no such release is recorded");
    // The hosts mostly wait, so two run at a time. With more, a controller that replays its log can miss a request's
    // timeout on busy CPUs. A failure names the release as that of its thread.
    for pair in archives.chunks(2) {
        thread::scope(|scope| {
            for ((release, controller), (_, agent)) in pair {
                let thread = thread::Builder::new().name(format!("the data of {release}"));
                thread.spawn_scoped(scope, move || test(release, unpack_host(controller, agent))).expect("a thread");
            }
        });
    }
}

/// The projects get other directories than they were applied from, so an apply needs `--yes`.
fn unpack_host(controller: &[u8], agent: &[u8]) -> Cluster {
    let cluster = Cluster::empty();
    fs::write(cluster.path("controller.tar.gz"), controller).expect("ours");
    fs::write(cluster.path("agent.tar.gz"), agent).expect("ours");
    // The recorded data has the links to busybox, but not the binary.
    let unpack = r#"tar -xzf controller.tar.gz && mkdir agent
        tar -xzf agent.tar.gz -C agent --numeric-owner --xattrs --xattrs-include='*'
        cp "$(command -v busybox)" agent/images/layers/*/bin"#;
    let unpacked = run(Command::new("sh").args(["-ec", unpack]).current_dir(cluster.path("")));
    unpacked.unwrap_or_else(|error| panic!("{error}"));
    cluster
}

fn sh(cluster: &Cluster, service: &str, script: &str) -> String {
    wait::until(&format!("{service} to run: {script}"), || {
        let output = cluster.rctl(&["exec", service, "sh", "-c", script]);
        if output.code == 0 { Ok(output.stdout) } else { Err(output) }
    })
}

/// Checks what releases after 89596bf store: plain containers, sent files, and volumes of replicas, one of them moved.
fn runs_the_shards_and_containers(cluster: &Cluster) {
    for slot in 1..=2 {
        let files = sh(cluster, &format!("shards/shard.{slot}"), "cat /data/rows /site/page /page /started");
        assert_eq!(files, format!("shard {slot}\nsent\nsent\n"));
    }
    let text = cluster.ok(&["apply", "--yes", &cluster.path("stacks/shards/compose.yaml").to_string_lossy()]);
    assert!(text.contains("Nothing to do"), "{text}");
    let volumes = cluster.ok(&["volume", "ls", "-q"]);
    assert_eq!(volumes.matches("shard-2.copy-").count(), 2, "{volumes}");

    // Each run adds a line to the container's own files and to two volumes, and prints all three.
    assert_eq!(cluster.ok(&["logs", "exited"]).matches("run\n").count(), 3);
    assert_eq!(cluster.ok(&["start", "--attach", "exited"]), "run\n".repeat(6));
    assert_eq!(cluster.ok(&["start", "--attach", "created"]), "created\n");
    assert_eq!(sh(cluster, "running", "echo restarted"), "restarted\n");
    assert_eq!(cluster.json(&["services", "stopped", "-o", "json"])[0]["stopped"], true);
    cluster.ok(&["rm", "--force", "--volumes", "shards", "exited", "created", "running"]);
    cluster.ok(&["volume", "rm", "plain"]);
}

/// Checks what releases after 5a6555ba store: stable addresses, a held update, old logs and samples of usage.
fn has_its_history(release: &str, cluster: &Cluster) {
    for replica in ["shards/shard.1", "shards/shard.2"] {
        assert_eq!(sh(cluster, replica, "hostname -i"), sh(cluster, replica, "cat /data/address"));
    }
    assert_eq!(sh(cluster, "held/web", "pidof httpd | wc -l | grep 1"), "1\n", "it runs the version that worked");
    let text = cluster.ok(&["apply", "--yes", "--detach", &cluster.path("stacks/held/compose.yaml").to_string_lossy()]);
    // From f296b782 on, applying a failed update again retries it.
    let expected = if ["d792608", "ec0fe43"].contains(&release) { "Nothing to do" } else { "1 to replace" };
    assert!(text.contains(expected), "{text}");

    let [began, ended] = ["stacks/began", "stacks/ended"].map(|file| fs::read_to_string(cluster.path(file)).unwrap());
    let range = ["--since", began.trim(), "--until", ended.trim()];
    let logs = cluster.ok(&[&["logs", "held/web"][..], &range].concat());
    assert_eq!(logs.matches("serves on port 8080").count(), 3, "{logs}");
    let usage = cluster.json(&[&["stats", "-o=json", "held/web"][..], &range].concat());
    assert_eq!(usage.len(), 3, "{usage:?}");
}

/// Checks what releases after d792608a store: a written anonymous volume, `x-env`, and a revision that never came up.
fn has_its_written_volume(cluster: &Cluster) {
    assert_eq!(sh(cluster, "written/db", "cat /data/rows; echo $PASSWORD"), "written\nin a variable\n");
    let text =
        cluster.ok(&["apply", "--yes", "--detach", &cluster.path("stacks/written/compose.yaml").to_string_lossy()]);
    assert!(text.contains("Nothing to do"), "{text}");
    let history = cluster.json(&["history", "written", "-o", "json"]);
    assert_eq!(history.iter().filter(|revision| revision["never_up"][0] == "db").count(), 1, "{history:?}");
    cluster.ok(&["rm", "--force", "--volumes", "written"]);
}

/// Checks what releases after ec0fe438 store: snapshots, a copy of project files, and the fallback of a failed update.
fn has_its_snapshots(release: &str, cluster: &Cluster) {
    assert_eq!(sh(cluster, "fallback/web", "pidof httpd | wc -l | grep 1"), "1\n", "it runs the version that worked");
    assert_eq!(sh(cluster, "snapshots/app", "cat /uploads/page /uploads/new"), "copied\nuploaded\n");
    assert_eq!(sh(cluster, "snapshots/db", "cat /data/rows"), "latest\n");
    let text =
        cluster.ok(&["apply", "--yes", "--detach", &cluster.path("stacks/snapshots/compose.yaml").to_string_lossy()]);
    // f296b782 did not store `pids_limit: -1`, so that is a change, but none that restarts a replica.
    let expected = if release == "f296b78" { "Plan: 0 to start, 0 to replace, 0 to stop" } else { "Nothing to do" };
    assert!(text.contains(expected), "{text}");
    cluster.ok(&["volume", "revert", "--yes", "snapshots_data.snapshot-named"]);
    assert_eq!(sh(cluster, "snapshots/db", "cat /data/rows"), "named\n");
    cluster.ok(&["rollback", "--data", "--yes", "--settle=1s", "snapshots", "1"]);
    assert_eq!(sh(cluster, "snapshots/db", "echo $VERSION; cat /data/rows"), "1\nfirst\n");
    cluster.ok(&["rm", "--force", "--volumes", "snapshots"]);
    // A project directory that a container has written to is kept until it is named.
    assert!(cluster.path("agent/volumes/snapshots_uploads-9ba88c41").exists());
    cluster.ok(&["volume", "rm", "snapshots_uploads-9ba88c41"]);
    // The named snapshot, and the data that the reverts have replaced, are kept without their volume.
    for copy in cluster.ok(&["volume", "ls", "-q"]).lines().filter(|name| name.starts_with("snapshots_data.")) {
        cluster.ok(&["volume", "rm", copy]);
    }
}

/// Checks the creators and the settings that releases after f296b782 store.
fn has_its_creators_and_settings(cluster: &Cluster) {
    let containers = cluster.json(&["ps", "-a", "exited", "-o", "json"]);
    assert_eq!(containers[0]["creator"], "root", "{containers:?}");
    let volumes = cluster.json(&["volume", "ls", "-o", "json"]);
    assert!(volumes.iter().any(|volume| volume["name"] == "outside" && volume["creator"] == "root"), "{volumes:?}");
    wait::until("the tag's creator", || {
        let images = cluster.ok(&["image", "ls", "-o", "json"]);
        if images.contains(r#""roster-hello:latest": "root""#) { Ok(()) } else { Err(images) }
    });
    let status = cluster.ok(&["cluster", "status", "-o", "json"]);
    let status: serde_json::Value = serde_json::from_str(&status).expect("JSON");
    assert_eq!(status["settings"]["acme_directory"], "https://127.0.0.1:9/directory");
    assert_eq!(status["settings"]["trusted_proxies"][0], "192.0.2.0/24");
}

/// Checks the stack that releases after f296b782 store: its routes, certificate, autoscaling and snapshots.
fn serves_its_site(cluster: &Cluster) {
    for url in ["https://site.example/", "http://plain.example/index.html"] {
        assert_eq!(request(cluster, url, &["--cacert", "site/site.pem"]).trim(), "web.1");
    }
    assert_eq!(sh(cluster, "site/worker.1", "timeout 5 wget -qO- web:8080"), "web.1\n");
    assert_eq!(sh(cluster, "site/db", "cat /data/rows"), "latest\n");
    let text = cluster.ok(&["apply", "--yes", "--detach", &cluster.path("stacks/site/compose.yaml").to_string_lossy()]);
    assert!(text.contains("Nothing to do"), "{text}");

    sh(cluster, "site/db", "echo 2 > /cache/queue");
    assert_eq!(sh(cluster, "site/worker.2", "echo scaled"), "scaled\n");

    // The volume `cache` is exempt from snapshots.
    cluster.ok(&["rollback", "--data", "--yes", "--settle=1s", "site", "1"]);
    assert_eq!(sh(cluster, "site/db", "echo $VERSION; cat /data/rows /cache/rows"), "1\nfirst\nlatest\n");
    assert_eq!(sh(cluster, "site/web", "cat /uploads/rows"), "first\n");
    cluster.ok(&["rm", "--force", "--volumes", "site"]);
    // The data that the rollback has replaced is kept without its volume.
    for copy in cluster.ok(&["volume", "ls", "-q"]).lines().filter(|name| name.starts_with("site_")) {
        cluster.ok(&["volume", "rm", copy]);
    }
}

/// Requests the URL from the node's proxy, and returns curl's output once the request succeeds.
fn request(cluster: &Cluster, url: &str, options: &[&str]) -> String {
    wait::until(&format!("{url} to be served"), || {
        let mut curl = cluster.netns.command("curl");
        curl.args(["-sSf", "--noproxy", "*", "--max-time", "5", "--connect-to", "::127.0.0.1:", url]);
        run(curl.args(options).current_dir(cluster.path("stacks")))
    })
}

/// Checks the changes of routes and updates that releases after e9b911cf store while they are incomplete.
fn continues_its_changes(cluster: &Cluster) {
    // The replica of the earlier version serves both, although the file names another port and another service.
    for url in ["http://kept.example/", "http://moved.example/"] {
        assert_eq!(request(cluster, url, &[]).trim(), "old.1");
    }
    // No route names this certificate any more, and its order has failed.
    assert_eq!(request(cluster, "https://supplied.example/", &["--cacert", "supplied.pem"]).trim(), "web.1");
    let services = cluster.json(&["services", "untried", "-o", "json"]);
    assert_eq!(services[0]["health_warnings"][0], "untried/web has no replicas, so its new version is untried");
}

/// Checks the stack that releases after e9b911cf store: `pre_start`, a redirect, a replaced file and a restore.
fn undoes_its_restore(cluster: &Cluster) {
    let redirect = ["--output", "/dev/null", "--write-out", "%{http_code} %{redirect_url}"];
    assert_eq!(request(cluster, "http://www.restored.example/a", &redirect).trim(), "308 http://restored.example/a");
    // The step ran at each of the two applies, and not since.
    let files = "cat /data/migrations /data/rows /uploads/*";
    assert_eq!(sh(cluster, "restored/web", files), "migrated\nmigrated\narchived\nsent\n");

    let file = cluster.path("stacks/restored/compose.yaml");
    let file = file.to_string_lossy();
    let text = cluster.ok(&["apply", "--yes", "--detach", &file]);
    assert!(text.contains("Nothing to do"), "{text}");
    cluster.ok(&["fetch", "--replaced", "--file", &file]);
    let mut fetched = Command::new("sh");
    fetched.args(["-c", "cat .rctl-replaced/*/uploads/page"]).current_dir(cluster.path("stacks/restored"));
    assert_eq!(run(&mut fetched).unwrap_or_else(|error| panic!("{error}")).trim(), "replaced");

    cluster.ok(&["restore", "--undo", "--yes", "--settle=1s", "--file", &file]);
    assert_eq!(sh(cluster, "restored/web", "cat /data/rows /uploads/rows"), "latest\nlatest\n");
    cluster.ok(&["rm", "--force", "--volumes", "restored"]);
    // The written project directory, and the data that the undo has replaced, are kept until they are named.
    for volume in cluster.ok(&["volume", "ls", "-q"]).lines().filter(|name| name.starts_with("restored_")) {
        cluster.ok(&["volume", "rm", volume]);
    }
}

fn runs_the_store(release: &str, mut cluster: Cluster) {
    cluster.start_agent();
    cluster.ok(&["node", "activate", "vm1"]);
    if !BEFORE_ROUTES.contains(&release) && release != "e9b911c" {
        continues_its_changes(&cluster);
        undoes_its_restore(&cluster);
    }
    if !BEFORE_ROUTES.contains(&release) {
        serves_its_site(&cluster);
        has_its_creators_and_settings(&cluster);
    }
    if !["89596bf", "5a6555b", "d792608", "ec0fe43"].contains(&release) {
        has_its_snapshots(release, &cluster);
    }
    if !["89596bf", "5a6555b", "d792608"].contains(&release) {
        has_its_written_volume(&cluster);
    }
    if !["89596bf", "5a6555b"].contains(&release) {
        has_its_history(release, &cluster);
    }
    if release != "89596bf" {
        runs_the_shards_and_containers(&cluster);
    }
    let volumes = "cat /data/migrations /data/rows /outside/rows /anonymous/rows; stat -c '%u:%g %a' /data/rows";
    assert_eq!(sh(&cluster, "store/db", volumes), "migrated\ndata\noutside\nanonymous\n33:33 640\n");
    let files = "for file in /run/secrets/* /etc/tuning.conf; do cat $file; echo; done";
    assert_eq!(sh(&cluster, "store/db", files), "made by hand\nof the stack\ncache = 1\n");
    let app = "echo $VERSION; cat /www/page; ls /www/cgi-bin; timeout 5 wget -qO- database:8080";
    assert_eq!(sh(&cluster, "store/app", app), "2\ncopied\nbuilt\ndb.1\n");
    assert!(sh(&cluster, "store/app", "ip address").contains("inet 10.8.0."), "the subnet of the network `outside`");

    let text =
        cluster.ok(&["apply", "--yes", "--detach", &cluster.path("stacks/store/compose.yaml").to_string_lossy()]);
    assert!(text.contains("Nothing to do"), "{text}");
    // The images of `keys` do not exist. Between two attempts of a replica, the plan lists its next start.
    wait::until("the stack `keys` to match its file", || {
        let output = cluster.rctl(&["plan", &cluster.path("stacks/keys/compose.yaml").to_string_lossy()]);
        if output.stdout.contains("Nothing to do") { Ok(()) } else { Err(output) }
    });
    cluster.ok(&["rollback", "--settle=1s", "store"]);
    assert_eq!(sh(&cluster, "store/app", "echo $VERSION"), "1\n");
    assert_eq!(sh(&cluster, "store/db", "cat /data/migrations"), "migrated\n", "the job ran again");

    cluster.ok(&["rm", "--volumes", "store"]);
    cluster.ok(&["volume", "rm", "outside"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_released_host_runs_its_stacks_with_their_data() {
    on_host_of_each_release(|release, mut cluster| {
        cluster.start_controller();
        runs_the_store(release, cluster);
    });
}

#[test]
#[ignore = "needs root"]
fn a_released_backup_is_restored_with_its_secrets() {
    on_host_of_each_release(|release, mut cluster| {
        fs::remove_dir_all(cluster.path("controller")).expect("ours");
        cluster.start_controller();
        let backup = cluster.path("backup");
        cluster.ok(&["cluster", "restore", "--advertise", "127.0.0.1:7640", &backup.to_string_lossy()]);
        runs_the_store(release, cluster);
    });
}

#[test]
#[ignore = "needs root"]
fn a_released_stack_backup_is_restored_on_a_new_cluster() {
    let mut releases = records::of_each_release("controller.tar.gz");
    releases.retain(|(release, _)| !BEFORE_ROUTES.contains(&release.as_str()));
    assert!(!releases.is_empty(), "no such release is recorded");
    for (release, controller) in releases {
        eprintln!("the stack backup of {release}");
        let cluster = Cluster::start();
        fs::write(cluster.path("controller.tar.gz"), controller).expect("ours");
        let mut unpack = Command::new("tar");
        unpack.args(["-xzf", "controller.tar.gz", "stacks/archived"]).current_dir(cluster.path(""));
        run(&mut unpack).unwrap_or_else(|error| panic!("{error}"));

        let archive = repository().join("tests/released").join(release).join("stack-backup.tar");
        let file = cluster.path("stacks/archived/compose.yaml");
        cluster.ok(&["restore", "--yes", "--file", &file.to_string_lossy(), &archive.to_string_lossy()]);
        cluster.ok(&["apply", "--settle=1s", "--send-files", &file.to_string_lossy()]);
        let files = "cat /data/rows /anonymous/rows /uploads/rows /uploads/page /notes/rows /notes/page";
        assert_eq!(sh(&cluster, "archived/db", files), "data\nanonymous\nuploads\ncopied\nnotes\nbound\n");
        assert_eq!(sh(&cluster, "archived/db", "stat -c '%u:%g %a %h' /data/rows"), "33:33 640 2\n");

        cluster.ok(&["rm", "--volumes", "archived"]);
        // A project directory that a container has written to is kept until it is named.
        cluster.ok(&["volume", "rm", "archived_uploads-9ba88c41"]);
        cluster.down();
    }
}
