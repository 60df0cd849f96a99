//! Manual snapshots and backups of data that nothing writes to.

use std::{
    io::Read,
    os::unix::fs::MetadataExt,
    process::{Command, Stdio},
};

use roster_tests::lab;

use super::*;

#[test]
#[ignore = "needs root"]
fn snapshots_of_unchanged_data_share_files_that_nothing_writes_to() {
    let cluster = TestCluster::up(3, 1);
    apply_on_h2(&cluster, &spec(""));
    write(&cluster, "first");
    let rows = |copy: &str| files(&cluster, copy).join("rows");
    let inode = |copy: &str| (owner(&cluster, copy), fs::metadata(rows(copy)).unwrap().ino());
    // Files count as unchanged only once they are two seconds old.
    let mut newest = snapshot(&cluster);
    let original = wait::until("two snapshots to share a file", || {
        let previous = std::mem::replace(&mut newest, snapshot(&cluster));
        if inode(&previous) == inode(&newest) { Ok(previous) } else { Err(previous) }
    });

    // The new content has the same size, and gets the same modification time.
    let edit = "cd /data; touch -r rows /tmp/time; echo other > rows; touch -r /tmp/time rows";
    cluster.ok(&["exec", "db", "sh", "-ec", edit]);
    assert_eq!(fs::read_to_string(rows(&snapshot(&cluster))).unwrap(), "other\n");

    let mount = format!("{newest}:/data");
    assert_refused(&cluster, &["run", "--rm", "-v", &mount, "roster-hello", "true"], "is a copy of volume");
    cluster.ok(&["volume", "revert", &newest, "--yes"]);
    assert_has(&cluster, "first");
    write(&cluster, "later");
    assert_eq!(fs::read_to_string(rows(&original)).unwrap(), "first\n");
    cluster.ok(&["volume", "rm", &original]);
    cluster.ok(&["volume", "revert", &newest, "--yes"]);
    assert_has(&cluster, "first");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_backup_holds_an_idle_volume_as_one_archive_beside_a_busy_one() {
    let (cluster, home) = (TestCluster::up(1, 1), tempfile::tempdir().unwrap());
    cluster.apply(&spec("").replace("sleep inf", "sh -c 'while :; do echo x >> /wal/log; sleep 0.05; done'"));
    write(&cluster, "saved");
    // With its output unread, rctl cannot finish a backup of this size.
    cluster.ok(&["exec", "db", "sh", "-c", "head -c 24000000 /dev/zero > /data/large"]);
    let count_copies_with = |entry: &str| {
        let copies = fs::read_dir(directory(&cluster, "h1")).unwrap().map(|copy| copy.unwrap().path());
        copies.filter(|copy| copy.to_string_lossy().contains(".backup-") && copy.join(entry).exists()).count()
    };
    // Files count as unchanged only once they are two seconds old.
    let bytes = wait::until("a backup with an archive", || {
        let mut backup = cluster.rctl_command(&["backup", "shop"]).stdout(Stdio::piped()).spawn().unwrap();
        let mut output = backup.stdout.take().unwrap();
        let mut bytes = vec![0];
        output.read_exact(&mut bytes).unwrap();
        let counts = [count_copies_with("archive.tar"), count_copies_with("data/large")];
        output.read_to_end(&mut bytes).unwrap();
        assert!(backup.wait().unwrap().success());
        if counts == [1, 0] { Ok(bytes) } else { Err(counts) }
    });
    wait::until("the temporary copies to be removed", || (count_copies_with("") == 0).then_some(()).ok_or(()));
    let archive = home.path().join("shop.tar").to_string_lossy().into_owned();
    fs::write(&archive, bytes).unwrap();
    let extracted = lab::run(Command::new("tar").args(["-xOf", &archive, "volumes/shop_data/rows"])).unwrap();
    assert_eq!(extracted.trim(), "saved");

    write(&cluster, "later");
    cluster.ok(&["restore", "--yes", "--settle=1s", &archive]);
    assert_has(&cluster, "saved");
    assert_eq!(fs::metadata(directory(&cluster, "h1").join("shop_data/data/large")).unwrap().len(), 24_000_000);
    cluster.down();
}
