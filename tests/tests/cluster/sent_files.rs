//! Files next to a Compose file that `x-send` and `--send-files` send to the nodes.

use std::{
    fs::{self, File},
    os::unix::fs::{PermissionsExt, chown},
    time::SystemTime,
};

use roster_tests::{
    cluster::Cluster,
    drive::{Output, Rctl, is_running},
    lab::cluster::TestCluster,
    wait,
};
use tempfile::TempDir;

use super::{id, node, until_running_elsewhere};

const SLEEPER: &str = "image: roster-hello, init: true, command: sleep inf, network_mode: none, stop_grace_period: 1s";

/// A project directory with `site/index.html` and `web.conf`.
struct Project(TempDir);

impl Project {
    fn new(compose: &str, page: &str) -> Self {
        let project = Self(tempfile::tempdir().expect("a directory"));
        fs::create_dir(project.0.path().join("site")).expect("created");
        project.write("compose.yaml", compose);
        project.write("site/index.html", page);
        project.write("site/.env", "PASSWORD=secret");
        project.write("web.conf", "listen 80");
        project
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.0.path().join(name), text).expect("written");
    }

    fn rctl(&self, cluster: &impl Rctl, arguments: &[&str]) -> Output {
        let file = self.0.path().join("compose.yaml");
        cluster.rctl(&[arguments, &[&*file.to_string_lossy()]].concat())
    }

    #[track_caller]
    fn apply(&self, cluster: &impl Rctl, options: &[&str]) -> Output {
        let applied = self.rctl(cluster, &[&["apply", "--timeout=60s", "--settle=1s"], options].concat());
        assert_eq!(applied.code, 0, "{applied:?}\n{}", cluster.logs());
        applied
    }
}

fn compose(volumes: &str) -> String {
    format!("name: shop\nservices:\n  web: {{{SLEEPER}, volumes: [{volumes}]}}\n")
}

#[track_caller]
fn shell(cluster: &impl Rctl, script: &str) -> String {
    cluster.ok(&["exec", "web", "sh", "-c", script])
}

#[test]
#[ignore = "needs root"]
fn sent_files_follow_updates_rollbacks_and_moves() {
    let cluster = TestCluster::up(3, 1);
    let file = format!("x-send: true\n{}", compose("'./site:/site:ro', './web.conf:/etc/web.conf:ro'"));
    let project = |page: &str| {
        let project = Project::new(&file, page);
        let conf = project.0.path().join("web.conf");
        chown(&conf, Some(33), Some(34)).expect("root may change owners");
        fs::set_permissions(&conf, fs::Permissions::from_mode(0o640)).expect("changed");
        project
    };
    let content = || shell(&cluster, "cat /site/index.html; echo; cat /etc/web.conf");

    // Each project directory is deleted after its apply, because the lab's hosts share one file system.
    project("first").apply(&cluster, &[]);
    let first = id(&cluster.until_running(1)[0]);
    assert_eq!(content(), "first\nlisten 80");
    assert_eq!(shell(&cluster, "ls -A /site; stat -c '%u:%g %a' /etc/web.conf"), "index.html\n33:34 640\n");
    assert_ne!(cluster.rctl(&["exec", "web", "touch", "/site/new"]).code, 0);

    // The same files in another user's checkout, with other times, are no change.
    let same = project("first");
    for name in ["", "site", "site/index.html"] {
        chown(same.0.path().join(name), Some(1001), Some(1001)).expect("root may change owners");
    }
    let page = File::open(same.0.path().join("site/index.html")).expect("opened");
    page.set_modified(SystemTime::UNIX_EPOCH).expect("changed");
    assert!(same.apply(&cluster, &["--yes"]).stdout.contains("Nothing to do"));
    assert_eq!(id(&cluster.until_running(1)[0]), first);
    drop(same);

    let changed = project("second");
    let plan = changed.rctl(&cluster, &["plan"]);
    assert!(plan.code == 2 && plan.stdout.contains("volumes./site: sent files "), "{plan:?}");
    assert!(!plan.stdout.contains("web.conf"), "{plan:?}");
    changed.apply(&cluster, &["--yes"]);
    drop(changed);
    assert_eq!(content(), "second\nlisten 80");

    // Pruning keeps the files of the previous revision.
    cluster.ok(&["image", "prune", "--all"]);
    cluster.ok(&["rollback", "--settle=1s", "shop"]);
    assert_eq!(content(), "first\nlisten 80");

    // The files were uploaded to two nodes, so the third one must fetch them.
    let mut drained = Vec::new();
    for _ in 0..2 {
        let current = node(&cluster.until_running(1)[0]);
        cluster.ok(&["node", "drain", &current]);
        drained.push(current);
        until_running_elsewhere(&cluster, 1, &drained.iter().map(String::as_str).collect::<Vec<_>>());
        assert_eq!(content(), "first\nlisten 80");
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn mounts_inside_read_only_sent_files_get_their_mount_points() {
    let cluster = Cluster::start();
    let volumes = "'./site:/site:ro', './web.conf:/site/etc/web.conf:ro', 'data:/site/var/data'";
    let secret = "secrets: [{source: env, target: /site/.env}]";
    let file = format!(
        "name: shop\nx-send: true\nservices:\n  web: {{{SLEEPER}, {secret}, tmpfs: [/site/tmp], volumes: [{volumes}]}}\n\
         volumes: {{data: {{}}}}\nsecrets: {{env: {{file: site/.env}}}}\n"
    );
    let project = Project::new(&file, "");
    for page in ["first", "second"] {
        project.write("site/index.html", page);
        project.apply(&cluster, &[]);
        let content = shell(&cluster, "cd /site; touch var/data/new tmp/new && cat index.html .env etc/web.conf");
        assert_eq!(content, format!("{page}PASSWORD=secretlisten 80"));
    }
    cluster.ok(&["rm", "--volumes", "shop"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn changes_to_writable_sent_files_end_with_the_container() {
    let cluster = Cluster::start();
    let project = Project::new(&compose("'./site:/site', './web.conf:/etc/web.conf'"), "first");
    let applied = project.apply(&cluster, &["--send-files"]);
    assert!(applied.stderr.contains("shop/web: /site is writable: each container gets its own files"), "{applied:?}");
    let content = || shell(&cluster, "cat /site/index.html /etc/web.conf");
    shell(&cluster, "echo a > /site/index.html; echo b > /etc/web.conf");
    assert_eq!(content(), "a\nb\n");
    assert_eq!(fs::read_to_string(project.0.path().join("web.conf")).expect("read"), "listen 80");

    let before = id(&cluster.until_running(1)[0]);
    cluster.ok(&["restart", "--settle=1s", "web"]);
    cluster.until_tasks("a new container", 1, |task| is_running(task) && id(task) != before);
    assert_eq!(content(), "firstlisten 80");

    // Images of sent files that nothing needs are pruned without `--all`.
    let has_sent_files = || cluster.ok(&["image", "ls"]).contains("roster-files");
    cluster.ok(&["image", "prune"]);
    assert!(has_sent_files());
    cluster.ok(&["rm", "shop"]);
    cluster.until_no_traces();
    wait::until("the images to be pruned", || {
        let pruned = cluster.ok(&["image", "prune"]);
        if has_sent_files() { Err(pruned) } else { Ok(()) }
    });
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn data_and_large_sources_are_not_sent() {
    let cluster = Cluster::start();
    let project = Project::new("", "first");
    fs::create_dir(project.0.path().join("empty")).expect("created");
    File::create(project.0.path().join("large")).and_then(|file| file.set_len(101 << 20)).expect("a sparse file");
    let explicit = |source: &str| compose(&format!("{{type: bind, source: {source}, target: /data, x-send: true}}"));
    let second_writer = format!("  api: {{{SLEEPER}, volumes: ['./site:/data']}}\n");
    let refusals = [
        (explicit("missing"), "cannot be sent: it does not exist"),
        (explicit("empty"), "cannot be sent: it is empty"),
        (explicit("site") + &second_writer, "cannot be sent: several services write to it (api, web)"),
        (explicit("large"), "is larger than 100 MiB"),
    ];
    for (file, reason) in refusals {
        project.write("compose.yaml", &file);
        let refused = project.rctl(&cluster, &["apply"]);
        assert!(refused.code == 1 && refused.stderr.contains(reason), "{refused:?}");
        assert!(refused.stderr.contains("named volume"), "{refused:?}");
    }
    assert!(cluster.tasks().is_empty());

    project.write("compose.yaml", &compose("'./empty:/data'"));
    let applied = project.apply(&cluster, &["--send-files"]);
    assert!(!applied.stderr.contains("is not sent"), "{applied:?}");
    shell(&cluster, "touch /data/written");
    assert!(project.0.path().join("empty/written").exists());
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_directory_that_a_service_has_filled_stays_a_bind_mount() {
    let cluster = Cluster::start();
    let project = Project::new(&format!("x-send: true\n{}", compose("'./data:/data', './site:/site:ro'")), "first");
    project.apply(&cluster, &[]);
    // Too large to send, which must not fail the apply.
    shell(&cluster, "echo 1 >> /data/rows; truncate -s 101M /data/table");

    let again = project.apply(&cluster, &[]);
    assert!(again.stdout.contains("Nothing to do") && again.stderr.contains("/data is not sent"), "{again:?}");
    assert_eq!(project.rctl(&cluster, &["plan"]).code, 0);
    shell(&cluster, "echo 2 >> /data/rows; rm /data/table");
    cluster.ok(&["rm", "shop"]);
    assert!(project.apply(&cluster, &[]).stderr.contains("Roster created it"));
    // While it is read-only, it may be sent.
    for mount in ["'./data:/data:ro'", "'./data:/data'"] {
        project.write("compose.yaml", &compose(mount));
        project.apply(&cluster, &["--send-files"]);
    }
    shell(&cluster, "echo 3 >> /data/rows");
    cluster.ok(&["restart", "--settle=1s", "web"]);
    assert_eq!(shell(&cluster, "cat /data/rows"), "1\n2\n3\n");
    assert_eq!(fs::read_to_string(project.0.path().join("data/rows")).expect("read"), "1\n2\n3\n");
    cluster.ok(&["rm", "shop"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_rollback_to_pruned_files_is_refused_before_anything_stops() {
    let cluster = Cluster::start();
    let project = Project::new(&compose("'./site:/site:ro'"), "");
    let mut version = 0;
    let mut update = || {
        version += 1;
        project.write("site/index.html", &version.to_string());
        project.apply(&cluster, &["--send-files"]);
        cluster.ok(&["image", "prune"]);
        cluster.ok(&["image", "ls"]).matches("roster-files").count() < version
    };
    // The exited replicas that are kept still use the files of several versions.
    assert!((0..10).any(|_| update()), "the first version is never pruned");
    let before = id(&cluster.until_running(1)[0]);
    let refused = cluster.rctl(&["rollback", "--timeout=10s", "shop", "1"]);
    assert!(refused.code == 1 && refused.stderr.contains("the files that were sent for /site"), "{refused:?}");
    assert_eq!(id(&cluster.until_running(1)[0]), before);
    cluster.ok(&["rm", "shop"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_data_directory_that_the_user_created_stays_a_bind_mount_after_removal() {
    let cluster = Cluster::start();
    let project = Project::new(&format!("x-send: true\n{}", compose("'./data:/data'")), "");
    fs::create_dir(project.0.path().join("data")).expect("created");
    project.apply(&cluster, &[]);
    shell(&cluster, "echo 1 >> /data/rows");
    cluster.ok(&["rm", "shop"]);

    let again = project.apply(&cluster, &[]);
    assert!(again.stderr.contains("an earlier container may have written data to it"), "{again:?}");
    shell(&cluster, "echo 2 >> /data/rows");
    assert_eq!(fs::read_to_string(project.0.path().join("data/rows")).expect("read"), "1\n2\n");
    cluster.ok(&["rm", "shop"]);
    cluster.down();
}
