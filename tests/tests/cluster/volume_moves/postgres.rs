//! A real PostgreSQL server under write load.

use std::{collections::BTreeSet, fs};

use roster_tests::{drive::Rctl, lab::cluster::TestCluster, wait};

use super::{VOLUME, owner, until_only_on};
use crate::stand_in_images;

/// The client prints the number of each transaction that the server has committed. A failed one may have been
/// committed too, so its number is not reused.
const SPEC: &str = r#"name: shop
services:
  db:
    image: postgres:15
    environment: {POSTGRES_PASSWORD_FILE: /run/secrets/password}
    secrets: [password]
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 1s, retries: 30}
    volumes: ['data:/var/lib/postgresql/data']
  client:
    image: postgres:15
    init: true
    tmpfs: /var/lib/postgresql/data
    depends_on: {db: {condition: service_healthy}}
    environment: {PGHOST: db, PGUSER: postgres, PGPASSWORD: secret, PGCONNECT_TIMEOUT: 2}
    entrypoint:
      - sh
      - -c
      - |
        psql -qc 'CREATE TABLE orders (id int, line int, note text, PRIMARY KEY (id, line))'
        n=0
        while n=$$((n + 1)); do
          psql -qc "INSERT INTO orders SELECT $$n, i, md5(i::text) FROM generate_series(1, 500) i" 2> /dev/null && echo $$n
          sleep 0.02
        done
volumes: {data: {}}
secrets: {password: {file: password}}
"#;

fn acknowledged(cluster: &TestCluster) -> BTreeSet<u32> {
    let last_word = |line: &str| line.rsplit(' ').next().unwrap().parse().unwrap_or_else(|_| panic!("{line}"));
    cluster.ok(&["logs", "client"]).lines().map(last_word).collect()
}

#[test]
#[ignore = "needs root"]
fn ten_moves_keep_every_acknowledged_row() {
    let cluster = TestCluster::up(2, 1);
    stand_in_images::load(&cluster, &["postgres"]);
    fs::write(cluster.spec_file().with_file_name("password"), "secret").unwrap();
    cluster.apply(SPEC);
    let until_more_commits = || {
        let before = acknowledged(&cluster).len();
        wait::until("more commits", || Some(acknowledged(&cluster)).filter(|now| now.len() > before + 5).ok_or(before))
    };
    for _ in 0..10 {
        until_more_commits();
        let from = owner(&cluster, VOLUME);
        cluster.ok(&["volume", "move", VOLUME, "--keep-old=0s"]);
        assert_ne!(owner(&cluster, VOLUME), from);
    }
    let acknowledged = until_more_commits();
    let sql = |statement| cluster.ok(&["exec", "db", "psql", "-U", "postgres", "-qAt", "-c", statement]);
    let stored = sql("SELECT id FROM orders GROUP BY id HAVING count(*) = 500");
    let stored: BTreeSet<u32> = stored.lines().map(|id| id.parse().unwrap()).collect();
    assert_eq!(acknowledged.difference(&stored).collect::<Vec<_>>(), [&0; 0]);
    until_only_on(&cluster, &owner(&cluster, VOLUME));
    cluster.down();
}
