//! A stack whose data is on two hosts returns to one moment.

use std::collections::BTreeSet;

use roster_tests::{drive::Rctl, lab::cluster::TestCluster, wait};

use super::{assert_refused, volumes};

/// web stores an upload, and then sends its name to db, whose rows are in an anonymous volume.
const SPEC: &str = "name: shop
x-snapshots: 1h
services:
  db:
    image: roster-hello
    init: true
    deploy: {placement: {constraints: [node.hostname == h2]}}
    volumes: [/d]
    command: [sh, -c, '[ -e /d/table ] || dd if=/dev/urandom of=/d/table bs=1M count=8; exec nc -ll -p 5000 -e sh -c \"cat >> /d/rows\"']
  web:
    image: roster-hello
    init: true
    deploy: {placement: {constraints: [node.hostname == h1]}}
    environment: {VERSION: REVISION}
    volumes: ['media:/media', 'cache:/cache']
    command:
      - sh
      - -c
      - |
        for attempt in $$(seq 600); do
          for n in $$(seq 30000); do
            name=$$VERSION-$$n.$$RANDOM$$RANDOM
            echo x > /media/$$name && echo $$name || exit
            sleep 0.02
          done | nc db 5000
          sleep 0.2
        done
volumes: {media: {}, cache: {x-snapshots: false}}
";

fn spec(version: u32) -> String {
    SPEC.replace("REVISION", &version.to_string())
}

fn rows(cluster: &TestCluster) -> Vec<String> {
    cluster.rctl(&["exec", "db", "cat", "/d/rows"]).stdout.lines().map(str::to_owned).collect()
}

fn has_rows_of(rows: &[String], version: u32) -> bool {
    rows.iter().any(|row| row.starts_with(&format!("{version}-")))
}

/// Waits until this version of web adds rows.
fn until_written_by(cluster: &TestCluster, version: u32) {
    let before = rows(cluster).len();
    wait::until("new rows", || {
        let rows = rows(cluster);
        if has_rows_of(rows.get(before..).unwrap_or_default(), version) { Ok(()) } else { Err(rows.len()) }
    });
}

/// No upload's name is used twice, so a row that has returned without its file never gets one.
#[track_caller]
fn assert_each_row_has_its_file(cluster: &TestCluster) -> Vec<String> {
    let rows = rows(cluster);
    let files = cluster.ok(&["exec", "web", "ls", "/media"]);
    let files: BTreeSet<&str> = files.lines().collect();
    let orphans: Vec<_> = rows.iter().filter(|row| !files.contains(row.as_str())).collect();
    assert!(!rows.is_empty() && orphans.is_empty(), "of {} rows, these have no file: {orphans:?}", rows.len());
    rows
}

fn rounds() -> u32 {
    std::env::var("ROSTER_ROLLBACK_ROUNDS").map_or(2, |rounds| rounds.parse().unwrap())
}

#[test]
#[ignore = "needs root"]
fn no_row_lacks_its_upload_after_a_rollback() {
    let cluster = TestCluster::up(2, 1);
    cluster.apply(&spec(0));
    for version in 1..=rounds() {
        until_written_by(&cluster, 0);
        cluster.apply(&spec(version));
        until_written_by(&cluster, version);
        cluster.ok(&["exec", "web", "sh", "-c", &format!("echo {version} > /cache/version")]);
        assert_refused(&cluster, &["rollback", "--data", "shop"], "volume shop_cache");
        cluster.ok(&["rollback", "--data", "--yes", "--settle=1s", "shop"]);
        assert!(!has_rows_of(&assert_each_row_has_its_file(&cluster), version));
        assert_eq!(cluster.ok(&["exec", "web", "cat", "/cache/version"]).trim(), version.to_string());
    }
    assert!(volumes(&cluster).iter().all(|volume| volume["copy_of"] != "shop_cache"));

    // `rm` and `apply` are Compose's `down` and `up`.
    cluster.ok(&["exec", "web", "sh", "-c", "echo good > /media/schema"]);
    cluster.ok(&["rm", "shop"]);
    cluster.apply(&spec(0));
    cluster.ok(&["exec", "web", "sh", "-c", "echo bad > /media/schema"]);
    let advice = cluster.rctl(&["rollback", "--data", "--yes", "shop"]).stderr;
    let command = advice.split('`').find(|part| part.starts_with("rctl volume revert shop_media")).expect(&advice);
    cluster.ok(&[&command.split(' ').skip(1).collect::<Vec<_>>()[..], &["--yes"]].concat());
    assert_eq!(cluster.ok(&["exec", "web", "cat", "/media/schema"]), "good\n");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn no_row_lacks_its_upload_after_a_restore() {
    let cluster = TestCluster::up(2, 1);
    let archive = cluster.spec_file().with_file_name("shop.tar").to_string_lossy().into_owned();
    cluster.apply(&spec(0));
    for _ in 0..rounds() {
        until_written_by(&cluster, 0);
        let before = rows(&cluster);
        cluster.ok(&["backup", "shop", "-o", &archive]);
        cluster.ok(&["exec", "db", "sh", "-c", "echo after-the-backup >> /d/rows"]);
        cluster.ok(&["restore", "--yes", "--settle=1s", &archive]);
        assert!(assert_each_row_has_its_file(&cluster).starts_with(&before));
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_group_that_cannot_be_frozen_thaws_the_others() {
    let cluster = TestCluster::up(2, 1);
    let spec = |version| spec(version).replace("media: {}", "media: {x-snapshots: {every: 1h, max_pause: 1ms}}");
    cluster.apply(&spec(0));
    until_written_by(&cluster, 0);
    let changed = cluster.spec(&spec(1));
    assert_refused(&cluster, &["apply", &changed.to_string_lossy()], "cannot take a snapshot of shop_media");
    until_written_by(&cluster, 0);
    assert!(!has_rows_of(&assert_each_row_has_its_file(&cluster), 1));
    cluster.down();
}
