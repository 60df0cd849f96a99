//! Real databases under write load, whose own checks judge each snapshot.

use std::{fs, path::Path, process::Command};

use roster_tests::{
    drive::Rctl,
    lab::{cluster::TestCluster, run},
    stand_in_images, wait,
};

use super::{VOLUME, files, snapshot};

/// Each transaction changes rows all over the file, and adds 20 to their sum. Then a byte acknowledges it.
const SQLITE: &str = r#"name: shop
services:
  db:
    image: python:3
    init: true
    volumes: ['data:/data', {type: bind, source: SHARED, target: /shared, x-pin: false}]
    command:
      - python
      - -c
      - |
        import random, sqlite3
        db = sqlite3.connect("/data/db")
        db.executescript("PRAGMA synchronous = OFF; CREATE TABLE t (id INTEGER PRIMARY KEY, n, pad); CREATE INDEX by_n ON t (n)")
        db.executemany("INSERT INTO t VALUES (?, 0, randomblob(200))", [(id,) for id in range(20000)])
        with open("/shared/acknowledged", "ab", buffering=0) as acknowledged:
            while True:
                db.executemany("UPDATE t SET n = n + 1 WHERE id = ?", [(random.randrange(20000),) for _ in range(20)])
                db.commit()
                acknowledged.write(b".")
volumes: {data: {}}
"#;

const SQLITE_CHECK: &str = r#"
import sqlite3, sys
db = sqlite3.connect(sys.argv[1] + "/db")
assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
(total,) = db.execute("SELECT sum(n) FROM t").fetchone()
assert total % 20 == 0 and total >= 20 * int(sys.argv[2]), total
"#;

/// The client has one connection, and ends at its first error.
const POSTGRES: &str = r#"name: shop
services:
  db:
    image: postgres:15
    entrypoint:
      - sh
      - -ec
      - |
        chown postgres: /data /wal
        exec setpriv --reuid=postgres --regid=postgres --clear-groups sh -ec '
          initdb -D /data/db --waldir /wal/log --data-checksums
          echo host all all all trust >> /data/db/pg_hba.conf
          exec postgres -D /data/db -h 0.0.0.0 -k /data'
    healthcheck: {test: pg_isready -h 127.0.0.1 -U postgres, interval: 100ms, retries: 1, start_period: 60s}
    volumes: ['data:/data', 'wal:/wal']
  client:
    image: postgres:15
    init: true
    restart: 'no'
    depends_on: {db: {condition: service_healthy}}
    volumes: [{type: bind, source: SHARED, target: /shared, x-pin: false}]
    entrypoint:
      - sh
      - -c
      - |
        {
          echo 'CREATE TABLE orders (id int, note text PRIMARY KEY); CREATE EXTENSION amcheck;'
          for n in $$(seq 100000); do
            echo "INSERT INTO orders SELECT $$n, gen_random_uuid() FROM generate_series(1, 20);"
            echo '\! printf . >> /shared/acknowledged; sleep 0.01'
            [ $$((n % 10)) != 0 ] || echo 'CHECKPOINT;'
          done
        } | psql -q -v ON_ERROR_STOP=1 -h db -U postgres
volumes: {data: {}, wal: {}}
"#;

const POSTGRES_CHECK: &str = "rm /data/db/postmaster.pid; export PGHOST=/data/db
pg_ctl -D /data/db -o '-k /data/db' start >&2
pg_amcheck --heapallindexed postgres >&2
psql -Atc 'SELECT count(*) / 20 FROM orders'";

/// Waits for another commit, and returns how many were acknowledged.
fn until_committed(shared: &Path) -> u64 {
    let count = || fs::metadata(shared.join("acknowledged")).map_or(0, |file| file.len());
    let before = count();
    wait::until("a commit", || Some(count()).filter(|now| *now > before).ok_or(before))
}

#[test]
#[ignore = "needs root"]
fn two_hundred_snapshots_of_sqlite_are_sound() {
    let (cluster, shared) = (TestCluster::up(2, 1), tempfile::tempdir().unwrap());
    stand_in_images::load(&cluster, &["python"]);
    cluster.apply(&SQLITE.replace("SHARED", &shared.path().to_string_lossy()));
    let check = |directory: &Path, commits: u64| {
        run(Command::new("python3").args(["-c", SQLITE_CHECK]).arg(directory).arg(commits.to_string()))
    };
    for _ in 0..200 {
        let commits = until_committed(shared.path());
        let name = snapshot(&cluster);
        check(&files(&cluster, &name), commits).unwrap();
        cluster.ok(&["volume", "rm", &name]);
    }
    wait::until("a copy without the freeze to fail the same check", || {
        let copy = tempfile::tempdir().unwrap();
        run(Command::new("cp").arg("-aT").arg(files(&cluster, VOLUME)).arg(copy.path()))
            .map_err(|error| error.to_string())?;
        check(copy.path(), 0).err().ok_or("it is sound".to_owned())
    });
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn twenty_snapshots_of_postgres_with_its_log_on_a_second_volume_are_sound() {
    let (cluster, shared) = (TestCluster::up(2, 1), tempfile::tempdir().unwrap());
    stand_in_images::load(&cluster, &["postgres"]);
    let file = cluster.spec(&POSTGRES.replace("SHARED", &shared.path().to_string_lossy()));
    cluster.ok(&["apply", "--detach", &file.to_string_lossy()]);
    for _ in 0..20 {
        let commits = until_committed(shared.path());
        let data = snapshot(&cluster);
        let wal = data.replace(VOLUME, "shop_wal");
        let mounts = [(&data, "/data"), (&wal, "/wal")]
            .map(|(name, target)| format!("--volume={}:{target}", files(&cluster, name).display()));
        let stored = cluster.ok(&[
            "run",
            "--rm",
            "--node=h1",
            "--user=postgres",
            &mounts[0],
            &mounts[1],
            "postgres:15",
            "sh",
            "-ec",
            POSTGRES_CHECK,
        ]);
        assert!(stored.trim().parse::<u64>().unwrap() >= commits, "{stored} of {commits} commits");
        cluster.ok(&["volume", "rm", &data, &wal]);
    }
    until_committed(shared.path());
    cluster.down();
}
