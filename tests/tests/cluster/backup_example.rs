//! `deploy/examples/backup`, with real PostgreSQL and restic.

use std::fs;

use roster_tests::{cluster::repository, drive::Rctl, lab::cluster::TestCluster};
use serde_json::json;
use tempfile::TempDir;

use crate::stand_in_images;

/// The image that the example's Dockerfile copies restic from.
const RESTIC_IMAGE: &str = "restic/restic:0.18.1";
const DB_PASSWORD: &str = "db-password";
const RESTIC_PASSWORD: &str = "restic-password";

/// The files that outlive a cluster: the restic repository, and the inputs for deploying the example.
struct Deployment(TempDir);

impl Deployment {
    fn new() -> Self {
        let deployment = Self(TempDir::with_prefix("roster-test-backup-").unwrap());
        fs::create_dir(deployment.path("repository")).unwrap();
        // A local directory replaces the example's NFS server.
        let options = json!({"type": "none", "o": "bind", "device": deployment.path("repository")});
        let overrides = json!({"volumes": {"repository": {"driver_opts": options}}});
        fs::write(deployment.path("override.yaml"), overrides.to_string()).unwrap();

        fs::create_dir(deployment.path("restic")).unwrap();
        fs::copy("/usr/bin/restic", deployment.path("restic/restic")).expect("apt-get install restic");
        fs::copy("/etc/ssl/certs/ca-certificates.crt", deployment.path("restic/ca-certificates.crt")).unwrap();
        let dockerfile = "FROM scratch\nCOPY restic /usr/bin/\nCOPY ca-certificates.crt /etc/ssl/certs/\n";
        fs::write(deployment.path("restic/Dockerfile"), dockerfile).unwrap();
        deployment
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_string_lossy().into_owned()
    }

    /// Starts a new cluster that runs the example with an empty database.
    fn start_cluster(&self) -> TestCluster {
        let cluster = TestCluster::up(1, 1);
        self.deploy(&cluster);
        cluster
    }

    fn deploy(&self, cluster: &TestCluster) {
        stand_in_images::load(cluster, &["postgres"]);
        cluster.ok(&["build", "--tag", RESTIC_IMAGE, &self.path("restic")]);
        self.apply(cluster, DB_PASSWORD, RESTIC_PASSWORD);
    }

    #[track_caller]
    fn apply(&self, cluster: &TestCluster, db_password: &str, restic_password: &str) {
        let (env, overrides) = (self.path(".env"), self.path("override.yaml"));
        fs::write(&env, format!("DB_PASSWORD={db_password}\nRESTIC_PASSWORD={restic_password}\n")).unwrap();
        let example = repository().join("deploy/examples/backup/compose.yaml");
        cluster.ok(&["apply", "--timeout=60s", "--env-file", &env, "-f", &example.to_string_lossy(), "-f", &overrides]);
    }

    /// restic stores each snapshot as one file.
    fn snapshot_count(&self) -> usize {
        fs::read_dir(self.path("repository/snapshots")).unwrap().count()
    }

    #[track_caller]
    fn assert_backup_fails(&self, cluster: &TestCluster, error: &str) {
        let before = self.snapshot_count();
        let run = cluster.rctl(&["restart", "backup"]);
        assert_eq!(run.code, 3, "{run:?}");
        let logs = cluster.rctl(&["logs", "backup"]);
        assert!(logs.stderr.contains(error), "{logs:?}");
        assert_eq!(self.snapshot_count(), before, "the failed run saved a snapshot");
    }
}

#[track_caller]
fn sql(cluster: &TestCluster, statement: &str) -> String {
    cluster.ok(&["exec", "db", "psql", "-U", "shop", "-At", "-c", statement]).trim().to_owned()
}

#[test]
#[ignore = "needs root"]
fn a_backup_restores_into_a_new_cluster_and_failed_runs_save_no_snapshot() {
    let deployment = Deployment::new();
    let cluster = deployment.start_cluster();
    sql(&cluster, "CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id");
    cluster.ok(&["run", "--rm", "backup", "restic", "init"]);
    cluster.ok(&["restart", "backup"]);
    assert_eq!(deployment.snapshot_count(), 1);

    deployment.apply(&cluster, DB_PASSWORD, "wrong");
    deployment.assert_backup_fails(&cluster, "wrong password or no key found");
    // PostgreSQL keeps the password that it was initialized with.
    deployment.apply(&cluster, "wrong", RESTIC_PASSWORD);
    deployment.assert_backup_fails(&cluster, "password authentication failed");
    cluster.ok(&["scale", "db=0"]);
    deployment.assert_backup_fails(&cluster, "Connection refused");
    cluster.ok(&["rm", "--volumes", "shop"]);
    cluster.down();

    let cluster = deployment.start_cluster();
    assert_eq!(sql(&cluster, "SELECT to_regclass('orders') IS NULL"), "t");
    let restore = || {
        cluster.ok(&["run", "--rm", "backup", "restore"]);
        assert_eq!(sql(&cluster, "SELECT count(*), sum(id) FROM orders"), "1000|500500");
    };
    restore();
    // A restore also undoes a migration, and keeps what it replaces.
    sql(&cluster, "DELETE FROM orders WHERE id > 10; CREATE VIEW recent AS SELECT * FROM orders");
    restore();
    assert_eq!(sql(&cluster, "SELECT to_regclass('recent') IS NULL"), "t");
    let replaced = sql(&cluster, "SELECT max(datname) FROM pg_database WHERE datname LIKE 'shop_replaced_%'");
    let count = ["exec", "db", "psql", "-U", "shop", "-d", &replaced, "-At", "-c", "SELECT count(*) FROM recent"];
    assert_eq!(cluster.ok(&count), "10\n");

    // A connected client makes it fail, and nothing changes.
    let databases = || sql(&cluster, "SELECT count(*) FROM pg_database");
    let before = databases();
    cluster.ok(&["exec", "--detach", "db", "psql", "-U", "shop", "-c", "SELECT pg_sleep(600)"]);
    let refused = cluster.rctl(&["run", "--rm", "backup", "restore"]);
    assert!(refused.code != 0 && refused.stderr.contains("being accessed by other users"), "{refused:?}");
    assert_eq!(databases(), before);
    sql(&cluster, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'");
    cluster.ok(&["rm", "--volumes", "shop"]);
    cluster.down();
}

/// Runs the commands of the manual's section.
#[test]
#[ignore = "needs root"]
fn a_database_is_restored_after_its_host_is_lost() {
    let deployment = Deployment::new();
    let cluster = TestCluster::up_with_short_heartbeat(2, 1);
    let overrides = fs::read_to_string(deployment.path("override.yaml")).unwrap();
    let mut overrides: serde_json::Value = serde_json::from_str(&overrides).unwrap();
    overrides["services"]["web"] = json!({"image": "roster-hello", "init": true});
    fs::write(deployment.path("override.yaml"), overrides.to_string()).unwrap();
    cluster.ok(&["node", "pause", "h1"]);
    deployment.deploy(&cluster);
    sql(&cluster, "CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id");
    // Unlike a file server, the directory with the repository belongs to the node that uses it first.
    cluster.ok(&["node", "activate", "h1"]);
    cluster.ok(&["node", "pause", "h2"]);
    cluster.ok(&["run", "--rm", "backup", "restic", "init"]);
    cluster.ok(&["restart", "backup"]);
    cluster.kill("h2");
    cluster.until_nodes("Down", &["h2"]);

    let readme = repository().join("deploy/examples/backup/README.md");
    let manual = fs::read_to_string(readme).unwrap().replace("vm2", "h2");
    let (_, section) = manual.split_once("host is lost\n").unwrap();
    for command in section.lines().take_while(|line| *line != "```").filter_map(|line| line.strip_prefix("rctl ")) {
        cluster.ok(&command.split_whitespace().take_while(|word| *word != "#").collect::<Vec<_>>());
    }
    assert_eq!(sql(&cluster, "SELECT count(*) FROM orders"), "1000");
    cluster.ok(&["rm", "--volumes", "shop"]);
    cluster.down();
}
