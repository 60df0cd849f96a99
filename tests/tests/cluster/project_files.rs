//! Ordinary Compose files that mount their project's files, on hosts that each have their own disk.

mod django;
mod edits;
mod patches;
mod paths;
mod repairs;
mod snapshots;

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use roster_tests::{
    drive::{Output, Rctl, is_running},
    heartbeat,
    lab::{
        self,
        cluster::{TestCluster, programs},
    },
    wait,
};
use serde_json::Value;
use tempfile::TempDir;

use super::{id, node, stand_in_images};

const SLEEPER: &str = "image: roster-hello, init: true, command: sleep inf, stop_grace_period: 1s";

/// Three hosts, and a machine that is no node. `h1` has the only controller.
struct Site {
    cluster: TestCluster,
    home: TempDir,
}

impl Site {
    fn new(configure: fn(&mut TestCluster)) -> Self {
        let home = tempfile::tempdir().unwrap();
        let cluster = TestCluster::up_with(3, 1, &programs(), |cluster| {
            configure(cluster);
            cluster.lab.separate_files(home.path()).unwrap();
        });
        Self { cluster, home }
    }

    /// Where this machine sees the project directory that a host has.
    fn on_host(&self, host: &str) -> PathBuf {
        self.cluster.host(host).own_files().join("shop")
    }

    fn checkout(&self) -> PathBuf {
        self.home.path().join("shop")
    }

    fn rctl_in(&self, checkout: &Path, arguments: &[&str]) -> Output {
        let cache = self.home.path().join("cache");
        self.cluster.rctl_command(arguments).env("XDG_CACHE_HOME", cache).current_dir(checkout).output().unwrap().into()
    }

    #[track_caller]
    fn ok(&self, arguments: &[&str]) -> Output {
        let output = self.rctl_in(&self.checkout(), arguments);
        assert_eq!(output.code, 0, "{output:?}");
        output
    }

    #[track_caller]
    fn git(&self, arguments: &[&str]) {
        let mut git = Command::new("git");
        git.env("GIT_CONFIG_GLOBAL", "/dev/null").args(["-c", "user.name=Test", "-c", "user.email=test@example.com"]);
        lab::run(git.args(arguments).current_dir(self.checkout())).unwrap();
    }

    fn commit(&self) {
        self.git(&["add", "--all"]);
        self.git(&["commit", "--message=Change"]);
    }

    fn try_apply(&self, options: &[&str]) -> Output {
        self.rctl_in(&self.checkout(), &[&["apply", "--timeout=120s", "--settle=1s"], options].concat())
    }

    #[track_caller]
    fn apply(&self) -> Output {
        // On a busy machine a node may miss the query for its files, and then rctl refuses and changes nothing.
        let applied = wait::until("all nodes to respond", || {
            let output = self.try_apply(&[]);
            if output.stderr.contains("a node that does not respond may have data") { Err(output) } else { Ok(output) }
        });
        assert_eq!(applied.code, 0, "{applied:?}");
        applied
    }

    #[track_caller]
    fn shell(&self, target: &str, script: &str) -> String {
        self.cluster.ok(&["exec", target, "sh", "-c", script])
    }

    #[track_caller]
    fn tasks(&self, service: &str) -> Vec<Value> {
        self.cluster.tasks().into_iter().filter(|task| task["service"] == service).collect()
    }

    #[track_caller]
    fn sql(&self, statement: &str) -> String {
        self.cluster.ok(&["exec", "db", "psql", "-U", "postgres", "-qAt", "-c", statement]).trim().to_owned()
    }

    #[track_caller]
    fn until_page(&self, path: &str, content: &str) {
        let (client, url) = (self.cluster.lab.operator().unwrap(), format!("http://10.77.0.1:8080/{path}"));
        wait::until(&url, || client.get(&url).and_then(|page| if page == content { Ok(()) } else { Err(page) }));
    }
}

fn write(directory: &Path, files: &[(&str, &str)]) {
    for (name, text) in files {
        fs::create_dir_all(directory.join(name).parent().unwrap()).unwrap();
        fs::write(directory.join(name), text).unwrap();
    }
}

#[track_caller]
fn assert_mentions(output: &Output, text: &str) {
    assert!(output.stderr.contains(text), "{text:?} is not in {output:?}");
}

fn git_init(directory: &Path) {
    lab::run(Command::new("git").args(["init", "--quiet"]).arg(directory)).unwrap();
}

/// The database needs longer to start than its healthcheck allows. The constraints only tell the test which host is
/// whose.
const SHOP: &str = r#"
services:
  db:
    image: postgres:15
    command: [sh, -c, 'sleep 5; exec /entrypoint postgres']
    environment: {POSTGRES_PASSWORD_FILE: /run/secrets/password}
    secrets: [password]
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 1s, retries: 2}
    volumes: ['data:/var/lib/postgresql/data', './init.sql:/docker-entrypoint-initdb.d/init.sql']
    deploy: {placement: {constraints: [node.hostname == h3]}}
  api: &client
    image: postgres:15
    init: true
    stop_grace_period: 1s
    environment: {PGHOST: db, PGUSER: postgres, PGPASSWORD: secret, PGCONNECT_TIMEOUT: 2}
    command: sleep inf
    deploy: {placement: {constraints: [node.hostname != h3]}}
  migrate:
    <<: *client
    command: [sh, -ec, 'for file in /migrations/*; do psql -v ON_ERROR_STOP=1 -f $$file; done']
    volumes: ['./migrations:/migrations:ro']
    depends_on: {db: {condition: service_healthy}}
  web:
    <<: *client
    command: /tools/busybox httpd -f -p 8080 -h /site
    ports: ['8080:8080']
    volumes: ['./tools:/tools:ro', './site:/site']
    depends_on: {migrate: {condition: service_completed_successfully}}
  worker:
    <<: *client
    command: [sh, -c, 'while sleep 0.5; do psql -Atc "TABLE items" > /tmp/items && cp /tmp/items /site/items; done']
    volumes: ['./site:/site']
    depends_on: {migrate: {condition: service_completed_successfully}}
volumes: {data: {}}
secrets: {password: {file: password}}
"#;

#[test]
#[ignore = "needs root"]
fn an_ordinary_application_works_from_a_machine_that_is_no_node() {
    let site = Site::new(|cluster| cluster.configure(heartbeat::SETTING, heartbeat::DEFAULT));
    let (cluster, checkout) = (&site.cluster, site.checkout());
    stand_in_images::load(cluster, &["postgres"]);
    let migration = |item: &str| format!("INSERT INTO items VALUES ('{item}') ON CONFLICT DO NOTHING");
    write(
        &checkout,
        &[
            ("compose.yaml", SHOP),
            ("password", "secret"),
            (".gitignore", "*.log\n"),
            ("init.sql", "CREATE TABLE items (name text PRIMARY KEY); INSERT INTO items VALUES ('seed')"),
            ("migrations/1.sql", &migration("first")),
            ("site/index.html", "version 1"),
            ("site/local.log", "of the developer"),
            ("tools/.gitkeep", ""),
        ],
    );
    fs::copy(roster_util::testing::busybox(), checkout.join("tools/busybox")).unwrap();
    git_init(&checkout);
    cluster.ok(&["node", "pause", "h1"]);
    let applied = site.apply();
    cluster.ok(&["node", "activate", "h1"]);
    assert!(applied.stderr.contains("./site is stored in volume shop_site-"), "{applied:?}");
    assert!(applied.stderr.contains("/migrations is sent for /migrations"), "{applied:?}");
    site.until_page("index.html", "version 1");
    site.until_page("items", "seed\nfirst");
    assert_eq!(site.shell("web", "ls /site"), "index.html\nitems\n");
    assert_eq!(site.tasks("db")[0]["total_restarts"], 0, "its first start was interrupted");
    assert!(site.apply().stdout.contains("Nothing to do"));

    let database = id(&site.tasks("db")[0]);
    site.shell("worker", "echo photo > /site/upload");
    write(&checkout, &[("migrations/1.sql", &migration("edited")), ("site/index.html", "version 2")]);
    site.apply();
    site.until_page("index.html", "version 2");
    site.until_page("items", "seed\nfirst\nedited");
    site.until_page("upload", "photo");
    assert_eq!(id(&site.tasks("db")[0]), database);

    let is_locked = |key: u8| site.sql(&format!("SELECT pg_try_advisory_lock({key})")) == "f";
    let until_locked = |key, wanted: bool| {
        let what = format!("lock {key} to be held: {wanted}");
        wait::until(&what, || if is_locked(key) == wanted { Ok(()) } else { Err(()) });
    };
    for (key, service) in [(1, "api"), (2, "web")] {
        assert_eq!(node(&site.tasks(service)[0]), "h2");
        site.shell(
            service,
            &format!("((echo 'SELECT pg_advisory_lock({key});'; sleep 1000) | psql) > /dev/null 2>&1 &"),
        );
        until_locked(key, true);
    }
    cluster.kill("h2");
    until_locked(1, false);
    assert!(is_locked(2), "web waits for its data, and keeps its connection");
    cluster.start("h2");
    until_locked(2, false);
    site.until_page("upload", "photo");

    site.sql("INSERT INTO items VALUES ('last')");
    cluster.kill("h3");
    cluster.start("h3");
    site.until_page("items", "seed\nfirst\nedited\nlast");
    // The lost task counts as running until its agent is back.
    let is_recovered = |task: &Value| is_running(task) && id(task) != database;
    wait::until("the recovered database", || site.tasks("db").pop().filter(is_recovered).ok_or(()));
    let runs: Vec<Value> = cluster.all_tasks().into_iter().filter(|task| task["service"] == "db").collect();
    assert_eq!(runs.len(), 2, "its recovery was interrupted: {runs:#?}");
    site.sql("INSERT INTO items VALUES ('after')");
    site.until_page("items", "seed\nfirst\nedited\nlast\nafter");
    site.cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_stored_directory_keeps_what_containers_wrote_through_conflicts_rollbacks_moves_and_removal() {
    let site = Site::new(|_| {});
    let (cluster, checkout) = (&site.cluster, site.checkout());
    let file = format!("name: shop\nservices:\n  web: {{{SLEEPER}, volumes: ['./app:/app']}}\n");
    write(&checkout, &[("compose.yaml", &file), ("app/code", "1"), ("app/settings", "1")]);
    let refused = site.try_apply(&[]);
    assert!(refused.code == 1 && refused.stderr.contains("--send-files"), "{refused:?}");
    assert!(cluster.tasks().is_empty());
    assert_eq!(site.try_apply(&["--send-files"]).code, 0);
    let content = || site.shell("web.1", "cd /app; cat code settings upload");
    site.shell("web", "cd /app; printf c > settings; printf u > upload");

    write(&checkout, &[("app/code", "2"), ("app/settings", "2")]);
    let refused = site.try_apply(&[]);
    assert!(refused.code == 1 && refused.stderr.contains("rctl fetch --overwrite"), "{refused:?}");
    assert_eq!(content(), "1cu");
    assert_eq!(site.rctl_in(&checkout, &["fetch"]).code, 1);
    assert_eq!(site.ok(&["fetch", "--overwrite", "app/settings"]).stdout, "change ./app/settings\n");
    site.apply();
    assert_eq!(content(), "2cu");

    let teammate = site.home.path().join("elsewhere");
    lab::run(Command::new("cp").arg("-a").args([&checkout, &teammate])).unwrap();
    assert_eq!(site.rctl_in(&teammate, &["plan"]).code, 0);
    write(&checkout, &[("app/code", "3")]);
    site.apply();
    cluster.ok(&["image", "prune", "--all"]);
    cluster.ok(&["rollback", "--settle=1s", "shop"]);
    assert_eq!(content(), "2cu");

    let scaled = cluster.rctl(&["scale", "--settle=1s", "web=2"]);
    assert!(scaled.code == 0 && scaled.stderr.contains("keep all its replicas on"), "{scaled:?}");
    let first = node(&site.tasks("web")[0]);
    cluster.ok(&["node", "drain", &first, "--volumes"]);
    cluster.until_tasks("the moved replicas", 2, |task| is_running(task) && node(task) != first);
    assert_eq!(content(), "2cu");
    cluster.ok(&["rm", "shop"]);
    site.apply();
    assert_eq!(content(), "3cu");
    site.cluster.down();
}

#[test]
#[ignore = "needs root"]
fn replicas_run_only_where_the_files_are() {
    let site = Site::new(|_| {});
    let (cluster, checkout) = (&site.cluster, site.checkout());
    let file = format!(
        "name: shop\nservices:\n  reader: {{{SLEEPER}, volumes: ['./large:/large:ro'], deploy: {{replicas: 2}}}}\n  \
         writer: {{{SLEEPER}, volumes: ['./uploads:/uploads']}}\n"
    );
    write(&checkout, &[("compose.yaml", &file)]);
    write(&site.on_host("h2"), &[("large/model", "weights")]);
    for host in ["h1", "h2", "h3"] {
        write(&site.on_host(host), &[("uploads/.gitkeep", "")]);
    }
    write(&site.on_host("h3"), &[("uploads/earlier", "")]);
    site.apply();
    site.shell("writer", "echo photo > /uploads/photo");
    cluster.ok(&["scale", "--settle=1s", "reader=3", "writer=3"]);
    for replica in 1..=3 {
        assert_eq!(site.shell(&format!("reader.{replica}"), "cat /large/model"), "weights");
        assert_eq!(site.shell(&format!("writer.{replica}"), "cat /uploads/photo"), "photo\n");
    }

    let teammate = site.home.path().join("elsewhere");
    write(&teammate, &[("compose.yaml", &file)]);
    let applied = site.rctl_in(&teammate, &["apply", "--yes", "--settle=1s", "writer"]);
    assert!(applied.code == 0 && applied.stderr.contains("keeps its data in"), "{applied:?}");
    assert_eq!(site.shell("writer.1", "cat /uploads/photo"), "photo\n");

    let readers: Vec<String> = site.tasks("reader").iter().map(id).collect();
    cluster.rctl(&["node", "drain", "h2", "--timeout=2s"]);
    assert_eq!(Vec::from_iter(site.tasks("reader").iter().map(id)), readers);
    write(&site.on_host("h3"), &[("large/model", "weights")]);
    wait::within(Duration::from_secs(120), "the readers to follow their files", || {
        let tasks = site.tasks("reader");
        if tasks.iter().all(|task| is_running(task) && node(task) == "h3") { Ok(()) } else { Err(tasks) }
    });
    assert!(!site.on_host("h1").join("large").exists());
    site.cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_mount_above_a_stored_directory_shows_its_data_unless_it_is_the_project() {
    let site = Site::new(|_| {});
    let checkout = site.checkout();
    let first = format!("name: shop\nservices:\n  db: {{{SLEEPER}, volumes: ['./volumes/db:/data']}}\n");
    write(&checkout, &[("compose.yaml", &first), ("main", "code"), ("dev/.gitkeep", "")]);
    git_init(&checkout);
    site.apply();
    site.shell("db", "echo rows > /data/table");

    let second = format!(
        "{first}  backup: {{{SLEEPER}, volumes: ['./volumes:/all:ro']}}\n  app: {{{SLEEPER}, volumes: ['.:/app:ro']}}\n"
    );
    write(&checkout, &[("compose.yaml", &second), ("volumes/db/table", "of the developer")]);
    assert_eq!(site.try_apply(&[]).code, 1, "the two tables conflict");
    write(&checkout, &[(".gitignore", "/volumes/db\n")]);
    site.apply();
    assert_eq!(site.shell("backup", "cat /all/db/table"), "rows\n");
    assert_eq!(site.shell("app", "cat /app/main"), "code");

    // A file in a subdirectory mounts the work tree.
    let third = format!("services:\n  tool: {{{SLEEPER}, volumes: ['../:/app']}}\n");
    write(&checkout, &[("dev/compose.yaml", &third)]);
    assert_eq!(site.rctl_in(&checkout.join("dev"), &["apply", "--settle=1s"]).code, 0);
    assert_eq!(site.shell("tool", "cat /app/main"), "code");
    site.cluster.down();
}

#[test]
#[ignore = "needs root"]
fn nothing_is_stored_unasked_while_a_node_may_have_the_data() {
    let site = Site::new(|cluster| cluster.configure(heartbeat::SETTING, heartbeat::DEFAULT));
    let checkout = site.checkout();
    let file = format!("name: shop\nservices:\n  db: {{{SLEEPER}, volumes: ['./data:/data']}}\n");
    write(&checkout, &[("compose.yaml", &file), ("data/table", "of the developer")]);
    git_init(&checkout);
    write(&site.on_host("h2"), &[("data/table", "rows")]);
    site.cluster.kill("h2");
    site.cluster.until_nodes("Down", &["h2"]);
    let refused = site.try_apply(&[]);
    assert!(refused.code == 1 && refused.stderr.contains("a node that does not respond"), "{refused:?}");
    fs::remove_dir_all(checkout.join("data")).unwrap();
    let refused = site.try_apply(&[]);
    assert!(refused.code == 1 && refused.stderr.contains("starts with an empty directory"), "{refused:?}");
    write(&checkout, &[("new.yaml", &file.replace("shop", "new").replace("./data", "./new"))]);
    assert_mentions(&site.ok(&["apply", "-f", "new.yaml", "--send-files", "--settle=1s"]), "./new is stored in volume");
    site.ok(&["rm", "new"]);

    site.cluster.start("h2");
    site.cluster.until_nodes("Ready", &["h1", "h2", "h3"]);
    site.apply();
    assert_eq!(site.shell("db", "cat /data/table"), "rows");
    site.cluster.down();
}

#[test]
#[ignore = "needs root"]
fn ignored_files_stay_behind_in_hooks_and_when_git_fails() {
    let site = Site::new(|_| {});
    let checkout = site.checkout();
    let file = format!("services:\n  web: {{{SLEEPER}, volumes: ['./app:/app']}}\n");
    write(&checkout, &[("compose.yaml", &file), (".gitignore", "*.key\n"), ("app/main", ""), ("app/top.key", "")]);
    write(&checkout, &[("app/lib/.gitignore", "*.key\n"), ("app/lib/nested.key", "")]);
    git_init(&checkout);
    git_init(&checkout.join("app/lib"));
    let apply = |variables: &[(&str, &str)], code: i32| {
        let mut rctl = site.cluster.rctl_command(&["apply", "--settle=100ms", "--send-files"]);
        let output = Output::from(rctl.envs(variables.iter().copied()).current_dir(&checkout).output().unwrap());
        assert_eq!(output.code, code, "{output:?}");
        assert_eq!(site.shell("web", "find /app -name '*.key' -o -name main"), "/app/main\n", "{variables:?}");
        output.stderr
    };
    apply(&[], 0);
    apply(&[("GIT_DIR", ".git"), ("GIT_INDEX_FILE", ".git/index")], 0);

    std::os::unix::fs::chown(checkout.join(".git"), Some(54321), None).unwrap();
    // The host's configuration may trust all directories.
    let message = apply(&[("GIT_CONFIG_GLOBAL", "/dev/null"), ("GIT_CONFIG_NOSYSTEM", "1")], 1);
    assert!(message.contains("safe.directory"), "{message}");

    fs::rename(checkout.join(".git"), site.home.path().join("shop.git")).unwrap();
    apply(&[("GIT_DIR", "../shop.git"), ("GIT_WORK_TREE", ".")], 0);
    site.cluster.down();
}
