//! A database's failed first start: when the next attempt gets empty volumes, and when they must stay as they are.

use std::{collections::BTreeSet, fs, process::Command};

use roster_tests::{cluster::Cluster, drive::Rctl, stand_in_images, wait};

fn postgres(script: &str) -> String {
    format!(
        "name: shop
services:
  db:
    image: postgres:15
    environment: {{POSTGRES_PASSWORD: secret}}
    volumes: ['data:/var/lib/postgresql/data']
    configs: [{{source: schema, target: /docker-entrypoint-initdb.d/1.sql}}]
configs: {{schema: {{content: '{script}'}}}}
volumes: {{data: {{}}}}"
    )
}

/// The image's program writes a file, runs `$FIRST`, and fails once the file `go` exists.
const DOCKERFILE: &str = r#"FROM roster-hello
VOLUME /data
EXPOSE 5432
ENTRYPOINT []
CMD ["sh", "-c", "trap 'exit 1' TERM; eval $FIRST; touch /data/rows; until test -e /data/go; do sleep 0.1; done; exit 1"]
"#;

fn cluster_with_image() -> Cluster {
    let (cluster, context) = (Cluster::start(), tempfile::tempdir().unwrap());
    fs::write(context.path().join("Dockerfile"), DOCKERFILE).unwrap();
    cluster.ok(&["build", "-t", "database", &context.path().to_string_lossy()]);
    cluster
}

/// Starts a stack whose service `db` runs once, and returns when that has written its file.
fn start(cluster: &Cluster, stack: &str, first: &str, other_service: &str) {
    let file = cluster.spec(&format!(
        "name: {stack}
services:
  db: {{image: database, restart: 'no', environment: {{FIRST: '{first}'}}, volumes: ['data:/data']}}
  {other_service}
volumes: {{data: {{}}}}"
    ));
    cluster.ok(&["apply", "--detach", &file.to_string_lossy()]);
    wait::until("the first write", || has_rows(cluster, &format!("{stack}_data")).then_some(()).ok_or("none"));
    until_state(cluster, stack, "Running");
}

fn until_state(cluster: &Cluster, stack: &str, state: &str) {
    wait::until(&format!("{stack}/db to be {state}"), || {
        let tasks = cluster.tasks();
        if tasks.iter().any(|task| task["stack"] == stack && task["state"] == state) { Ok(()) } else { Err(tasks) }
    });
}

fn has_rows(cluster: &Cluster, volume: &str) -> bool {
    cluster.path(&format!("agent/volumes/{volume}/data/rows")).exists()
}

/// Lets the stack's database fail, and returns whether its volume still has the file.
fn keeps_rows_after_failure(cluster: &Cluster, stack: &str) -> bool {
    fs::write(cluster.path(&format!("agent/volumes/{stack}_data/data/go")), "").unwrap();
    until_state(cluster, stack, "Failed");
    has_rows(cluster, &format!("{stack}_data"))
}

/// A copy outlives its volume, and keeps the agent's directory from being removed.
fn remove_everything(cluster: Cluster) {
    let stacks = BTreeSet::from_iter(cluster.tasks().iter().map(|task| task["stack"].as_str().unwrap().to_owned()));
    for stack in stacks {
        cluster.ok(&["rm", "--volumes", &stack]);
    }
    wait::until("the volumes to be removed", || {
        let entries = fs::read_dir(cluster.path("agent/volumes")).unwrap();
        let names = Vec::from_iter(entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()));
        let removals = Vec::from_iter(names.iter().map(|name| cluster.rctl(&["volume", "rm", name])));
        if removals.is_empty() { Ok(()) } else { Err(removals) }
    });
    cluster.down();
}

fn import(cluster: &Cluster, volume: &str) {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("imported"), "data").unwrap();
    assert!(
        Command::new("tar").args(["cf", "archive.tar", "imported"]).current_dir(&directory).status().unwrap().success()
    );
    cluster.ok(&["volume", "import", volume, &directory.path().join("archive.tar").to_string_lossy()]);
}

#[test]
#[ignore = "needs root"]
fn a_broken_init_script_fails_the_apply_and_the_corrected_one_runs() {
    let cluster = Cluster::start();
    stand_in_images::load_with(&cluster, &["postgres"]);
    let file = cluster.spec(&postgres("create table a (n int); create tabel b (n int);"));
    let failed = cluster.rctl(&["apply", "--timeout=25s", &file.to_string_lossy()]);
    assert_eq!(failed.code, 3, "{failed:?}");
    wait::until("the remains", || {
        let listed = cluster.ok(&["volume", "inspect", "shop_data"]);
        if listed.contains("shop_data.failed-start") { Ok(()) } else { Err(listed) }
    });

    cluster.apply(&postgres("create table a (n int); create table b (n int);"));
    let tables = || {
        wait::until("the server", || {
            let query =
                "select string_agg(tablename, ' ' order by tablename) from pg_tables where schemaname = 'public'";
            let output = cluster.rctl(&["exec", "db", "psql", "-h", "localhost", "-U", "postgres", "-Atc", query]);
            if output.code == 0 { Ok(output.stdout) } else { Err(output) }
        })
    };
    assert_eq!(tables(), "a b\n");
    cluster.ok(&["volume", "revert", "--yes", "shop_data.failed-start"]);
    assert_eq!(tables(), "a\n");
    remove_everything(cluster);
}

#[test]
#[ignore = "needs root"]
fn only_a_server_that_never_listened_outside_of_loopback_starts_empty_again() {
    let cluster = cluster_with_image();
    for (stack, first, keeps_rows) in [
        ("silent", "true", false),
        ("loopback", "httpd -p 127.0.0.1:5432; sleep 1; wget -q -O /dev/null 127.0.0.1:5432", false),
        ("briefly", "httpd -p 8000; sleep 1; killall httpd", true),
    ] {
        start(&cluster, stack, first, "");
        assert_eq!(keeps_rows_after_failure(&cluster, stack), keeps_rows, "{stack}");
        assert_eq!(has_rows(&cluster, &format!("{stack}_data.failed-start")), !keeps_rows, "{stack}");
    }
    remove_everything(cluster);
}

#[test]
#[ignore = "needs root"]
fn a_stopped_repetition_is_discarded_although_a_crash_has_left_discarded_files() {
    let cluster = cluster_with_image();
    start(&cluster, "shop", "true", "");
    assert!(!keeps_rows_after_failure(&cluster, "shop"));
    fs::create_dir_all(cluster.path("agent/volumes/shop_data/failed-start/data")).unwrap();

    cluster.ok(&["restart", "--detach", "shop/db"]);
    wait::until("the second attempt's write", || has_rows(&cluster, "shop_data").then_some(()).ok_or("none"));
    cluster.ok(&["stop", "shop/db"]);
    wait::until("an empty volume", || if has_rows(&cluster, "shop_data") { Err("it has rows") } else { Ok(()) });
    assert!(cluster.path("agent/volumes/shop_data.failed-start/data/go").exists(), "the first attempt's files stay");
    remove_everything(cluster);
}

#[test]
#[ignore = "needs root"]
fn a_volume_with_another_source_of_data_is_never_emptied() {
    let cluster = cluster_with_image();
    cluster.ok(&["volume", "create", "before_data"]);
    import(&cluster, "before_data");
    start(&cluster, "before", "true", "");
    assert!(keeps_rows_after_failure(&cluster, "before"));

    start(&cluster, "during", "true", "");
    import(&cluster, "during_data");
    assert!(keeps_rows_after_failure(&cluster, "during"));

    start(&cluster, "shared", "true", "other: {image: roster-hello, volumes: ['data:/files'], deploy: {replicas: 0}}");
    assert!(keeps_rows_after_failure(&cluster, "shared"));

    start(&cluster, "visited", "true", "");
    cluster.ok(&["run", "--rm", "-v", "visited_data:/files", "roster-hello", "touch", "/files/more"]);
    assert!(keeps_rows_after_failure(&cluster, "visited"));
    remove_everything(cluster);
}

#[test]
#[ignore = "needs root"]
fn a_stop_or_a_restart_of_the_agent_leaves_the_volume_as_it_is() {
    let mut cluster = cluster_with_image();
    start(&cluster, "stopped", "true", "");
    cluster.ok(&["stop", "stopped/db"]);
    assert!(has_rows(&cluster, "stopped_data"));
    cluster.ok(&["start", "--detach", "stopped/db"]);
    assert!(keeps_rows_after_failure(&cluster, "stopped"));

    start(&cluster, "adopted", "true", "");
    cluster.kill_agent();
    cluster.start_agent();
    assert!(keeps_rows_after_failure(&cluster, "adopted"));
    remove_everything(cluster);
}
