//! Downloads that are slow or do not fit, and images whose registry is gone.

use std::{
    path::Path,
    process::Command,
    sync::{Arc, atomic::Ordering},
};

use roster_tests::{
    cluster::Cluster,
    drive::{Output, Rctl},
    processes::run,
    slow_registry::{ADDRESS, SlowRegistry},
    wait,
};

use super::{built, directory_with};

/// Writes `roster-hello` with the result of `script` to the directory, and removes it from the cluster.
fn write_image(cluster: &Cluster, script: &str, directory: &Path) {
    let context = directory_with(&[("Dockerfile", &format!("FROM roster-hello\nRUN {script}\n"))]);
    built(cluster, context.path(), &["-t", "source"]);
    let archive = context.path().join("image.tar").display().to_string();
    cluster.ok(&["image", "save", "-o", &archive, "source"]);
    cluster.ok(&["image", "prune", "--all"]);
    let (from, to) = (format!("docker-archive:{archive}"), format!("dir:{}", directory.display()));
    run(Command::new("skopeo").args(["--insecure-policy", "copy", "--dest-compress", "--format=v2s2", &from, &to]))
        .expect("skopeo");
}

fn serve(cluster: &Cluster, directory: &Path) -> Arc<SlowRegistry> {
    let registry =
        Arc::new(SlowRegistry { directory: directory.to_owned(), bytes_per_second: 500e3, ..Default::default() });
    registry.serve(&cluster.netns).expect("the port is free");
    registry
}

fn spec() -> String {
    format!("name: d\nservices:\n  web: {{image: '{ADDRESS}/web:1', command: sleep inf, init: true}}\n")
}

#[test]
#[ignore = "needs root"]
fn a_download_shows_its_progress_and_then_works_offline() {
    let (cluster, directory) = (Cluster::start(), directory_with(&[("config.json", r#"{"credsStore": "missing"}"#)]));
    write_image(&cluster, "head -c 4000000 /dev/urandom > /data", &directory.path().join("image"));
    let registry = serve(&cluster, &directory.path().join("image"));
    let file = cluster.spec(&spec()).display().to_string();
    let applied = std::thread::scope(|scope| {
        let mut apply = cluster.rctl_command(&["apply", "--settle=0", &file]);
        let apply = scope.spawn(move || apply.output().expect("rctl"));
        wait::until("ps to show the download", || {
            Some(cluster.rctl(&["ps"])).filter(|ps| ps.stderr.contains("vm1: downloading")).ok_or("not yet")
        });
        Output::from(apply.join().expect("no panic"))
    });
    assert!(
        applied.code == 0 && applied.stderr.contains("vm1: downloading") && applied.stderr.contains("MiB at"),
        "{applied:?}"
    );

    cluster.ok(&["rm", "d"]);
    registry.is_offline.store(true, Ordering::Relaxed);
    cluster.apply(&spec());
    let image = format!("{ADDRESS}/web:1");
    assert_eq!(cluster.ok(&["run", "--rm", &image, "stat", "-c%s", "/data"]), "4000000\n");

    registry.is_offline.store(false, Ordering::Relaxed);
    assert_eq!(cluster.rctl(&["plan", &file]).code, 0, "the registry's return restarts nothing");
    let pulled = Output::from(
        cluster.rctl_command(&["image", "pull", &image]).env("DOCKER_CONFIG", directory.path()).output().expect("rctl"),
    );
    assert!(
        pulled.code == 0
            && pulled.stderr.contains("docker-credential-missing")
            && pulled.stderr.contains("config.json"),
        "{pulled:?}"
    );
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn an_apply_waits_for_a_download_that_exceeds_the_default_timeout() {
    let (cluster, directory) = (Cluster::start(), directory_with(&[]));
    write_image(&cluster, "head -c 16000000 /dev/urandom > /data", directory.path());
    // The largest layer takes 320 s.
    let registry = SlowRegistry { directory: directory.path().into(), bytes_per_second: 50e3, ..Default::default() };
    Arc::new(registry).serve(&cluster.netns).expect("the port is free");

    cluster.ok(&["apply", "--settle=1s", &cluster.spec(&spec()).to_string_lossy()]);
    assert_eq!(cluster.ok(&["exec", "web", "stat", "-c%s", "/data"]), "16000000\n");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn an_image_that_does_not_fit_is_downloaded_again_only_with_more_space() {
    let (builder, directory) = (Cluster::start(), directory_with(&[]));
    // It compresses well, so that only unpacking shows its size.
    write_image(&builder, "yes 0123456789abcdef0123456789abcdef | head -c 40000000 > /data", directory.path());
    builder.down();
    let cluster = Cluster::start_on_a_small_disk("agent", "64m");
    let (registry, ballast) = (serve(&cluster, directory.path()), cluster.path("agent/ballast"));
    std::fs::write(&ballast, vec![1; 32 << 20]).expect("written");
    cluster.ok(&["apply", "--settle=1s", "-d", &cluster.spec(&spec()).to_string_lossy()]);
    let tasks = wait::until("several attempts", || {
        std::fs::write(cluster.path("agent/other"), vec![1; 1 << 20]).expect("other writes succeed");
        Some(cluster.all_tasks()).filter(|tasks| tasks.len() > 3).ok_or("too few")
    });
    assert!(tasks.iter().any(|task| task.to_string().contains("not enough disk space: the image needs")), "{tasks:?}");
    let requests = registry.requests.lock().expect("no panic").clone();
    assert_eq!(
        requests.iter().filter(|request| request.starts_with("GET /v2/web/manifests")).count(),
        1,
        "{requests:?}"
    );
    std::fs::remove_file(ballast).expect("there");
    std::fs::remove_file(cluster.path("agent/other")).expect("there");
    cluster.until_running(1);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn an_emulated_platform_is_never_left_to_the_nodes_choice() {
    let (mut cluster, directory) = (Cluster::start(), directory_with(&[]));
    write_image(&cluster, "touch /data", directory.path());
    let foreign = if cfg!(target_arch = "aarch64") { "x86_64" } else { "aarch64" };
    cluster.stop_agent();
    cluster.start_agent_with(&[format!("--label=roster.emulates={foreign}")]);
    wait::until("the label", || {
        Some(cluster.ok(&["node", "ls"])).filter(|nodes| nodes.contains(foreign)).ok_or("not yet")
    });
    let spec = spec().replace("init: true", &format!("init: true, platform: linux/{foreign}"));
    let offline = cluster.rctl(&["apply", &cluster.spec(&spec).to_string_lossy()]);
    assert!(offline.code == 1 && offline.stderr.contains("nothing was applied"), "{offline:?}");
    let registry = serve(&cluster, directory.path());
    cluster.apply(&spec);
    registry.is_offline.store(true, Ordering::Relaxed);
    assert!(cluster.apply(&spec).contains("Nothing to do"));
    cluster.down();
}
