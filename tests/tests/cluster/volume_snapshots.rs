//! Snapshots of volumes that are in use, and the way back to them and to other earlier data.

mod databases;
mod default_copies;
mod down_nodes;
mod faults;
mod listing;
mod lost_hosts;
mod one_moment;
mod other_clients;
mod other_copies;
mod rollback;
mod unchanged;

use std::{fs, path::PathBuf};

use roster_tests::{drive::Rctl, lab::cluster::TestCluster, tmpfs::SmallDirectory, wait};

use crate::{
    id,
    volume_moves::{assert_refused, copies, directory, on_disk, owner, volumes, writer::VOLUME},
};

fn spec(volume: &str) -> String {
    format!(
        "name: shop
services:
  db: {{image: roster-hello, init: true, command: sleep inf, network_mode: none, volumes: ['data:/data', 'wal:/wal']}}
volumes: {{data: {{{volume}}}, wal: {{}}}}
"
    )
}

/// Returns the plan.
fn apply_on_h2(cluster: &TestCluster, spec: &str) -> String {
    let others: Vec<&str> =
        cluster.lab.hosts.iter().map(|host| host.name.as_str()).filter(|name| *name != "h2").collect();
    cluster.ok(&[&["node", "pause"], &others[..]].concat());
    let plan = cluster.apply(spec);
    cluster.ok(&[&["node", "activate"], &others[..]].concat());
    plan
}

fn write(cluster: &TestCluster, text: &str) {
    cluster.ok(&["exec", "db", "sh", "-c", &format!("echo {text} > /wal/rows; echo {text} > /data/rows")]);
}

#[track_caller]
fn assert_has(cluster: &TestCluster, text: &str) {
    assert_eq!(cluster.ok(&["exec", "db", "cat", "/data/rows", "/wal/rows"]), format!("{text}\n{text}\n"));
}

#[track_caller]
fn snapshot(cluster: &TestCluster) -> String {
    cluster.ok(&["volume", "snapshot", VOLUME]).trim().to_owned()
}

/// The directory with a copy's files.
fn files(cluster: &TestCluster, copy: &str) -> PathBuf {
    directory(cluster, &owner(cluster, copy)).join(copy).join("data")
}

/// The names of the volume's copies whose reason begins with this text.
fn copies_with_reason(cluster: &TestCluster, reason: &str) -> Vec<String> {
    let mut copies = volumes(cluster);
    copies.retain(|copy| copy["copy_of"] == VOLUME && copy["copy_reason"].as_str().unwrap().starts_with(reason));
    copies.iter().map(|copy| copy["name"].as_str().unwrap().to_owned()).collect()
}

/// Waits for a copy that has the text, and returns its name.
#[track_caller]
fn until_copied(cluster: &TestCluster, reason: &str, text: &str) -> String {
    wait::until(&format!("a copy with {text}"), || {
        let names = copies_with_reason(cluster, reason);
        names.iter().find(|name| cluster.rctl(&["volume", "export", name]).stdout.contains(text)).cloned().ok_or(names)
    })
}

#[track_caller]
fn until_prints(cluster: &impl Rctl, arguments: &[&str], text: &str) -> String {
    wait::until(text, || {
        let output = cluster.rctl(arguments);
        let printed = output.stdout + &output.stderr;
        if output.code == 0 && printed.contains(text) { Ok(printed) } else { Err(printed) }
    })
}

#[test]
#[ignore = "needs root"]
fn a_database_survives_its_host_and_both_histories_remain() {
    let cluster = TestCluster::up_with_short_heartbeat(3, 1);
    apply_on_h2(&cluster, &spec("x-snapshots: 1s"));
    write(&cluster, "saved");
    until_copied(&cluster, "scheduled", "saved");
    assert!(cluster.apply(&spec("x-snapshots: 1h")).contains("~ snapshots of shop_data"));
    cluster.kill("h2");
    fs::write(directory(&cluster, "h2").join("shop_data/data/rows"), "unsaved").unwrap();

    until_prints(
        &cluster,
        &["why", "db"],
        "before h2 went Down: if h2 is lost, run `rctl node fence h2` and `rctl volume revert shop_data`",
    );
    assert_refused(&cluster, &["volume", "revert", VOLUME, "--yes"], "`rctl node fence h2`");
    cluster.ok(&["node", "fence", "h2"]);
    until_prints(&cluster, &["why", "db"], "`rctl volume revert shop_data`");
    assert_refused(&cluster, &["volume", "revert", VOLUME], "old. The present data stays on h2");
    cluster.ok(&["volume", "revert", VOLUME, "--yes"]);
    assert_has(&cluster, "saved");
    write(&cluster, "continued");
    assert_refused(&cluster, &["node", "rm", "h2"], "the earlier data shop_data.copy-");

    cluster.start("h2");
    let returned = until_copied(&cluster, "abandoned", "unsaved");
    until_prints(&cluster, &["ps"], "h2 has data that volume shop_data may lack");
    assert!(cluster.ok(&["volume", "export", VOLUME]).contains("continued"));
    assert!(
        cluster
            .rctl(&["node", "drain", "h2"])
            .stderr
            .contains(&format!("{returned} (abandoned on its node, kept) stays"))
    );
    cluster.ok(&["volume", "revert", &returned, "--yes"]);
    assert_eq!(cluster.ok(&["exec", "db", "cat", "/data/rows"]), "unsaved");
    until_copied(&cluster, "replaced by a revert", "continued");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn one_host_keeps_local_snapshots_that_can_be_used_again() {
    let cluster = TestCluster::up(1, 1);
    assert!(!cluster.apply(&spec("")).contains("x-snapshots"));
    let task = id(&cluster.tasks()[0]);
    write(&cluster, "first");
    let name = "shop_data.snapshot-friday";
    assert_eq!(cluster.ok(&["volume", "snapshot", VOLUME, "friday"]).trim(), name);
    assert_refused(&cluster, &["volume", "snapshot", VOLUME, "friday"], "already exists");
    assert_refused(&cluster, &["volume", "snapshot", VOLUME, "../up"], "letters, digits");
    assert_refused(&cluster, &["volume", "snapshot", "nothing"], "there is no volume nothing");
    assert_refused(&cluster, &["volume", "snapshot", name], "is a copy of volume shop_data");
    assert!(cluster.apply(&spec("x-snapshots: 1h")).contains("on the same node"));
    assert_eq!(id(&cluster.tasks()[0]), task);

    for text in ["second", "third"] {
        write(&cluster, text);
        cluster.ok(&["volume", "revert", name, "--yes"]);
        assert_has(&cluster, "first");
    }
    cluster.ok(&["volume", "revert", &until_copied(&cluster, "replaced by a revert", "second"), "--yes"]);
    assert_has(&cluster, "second");

    cluster.ok(&["volume", "rm", "shop_wal.snapshot-friday"]);
    assert_refused(&cluster, &["volume", "revert", name, "--yes"], "shop_wal, which has no copy from that time");
    assert!(cluster.rctl(&["rm", "--volumes", "shop"]).stderr.contains(name));
    let pruned = cluster.rctl(&["volume", "prune", "--all", "--yes"]);
    assert!(pruned.code == 0 && pruned.stderr.contains(&format!("`rctl volume rm {name}`")), "{pruned:?}");
    assert_eq!(cluster.ok(&["volume", "ls", "-q"]).trim(), name);
    assert!(cluster.ok(&["volume", "export", name]).contains("first"));
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn scheduled_snapshots_expire_skip_unchanged_data_and_fill_no_disk() {
    let cluster = TestCluster::up(2, 1);
    let disk = SmallDirectory::mount(&directory(&cluster, "h1"), "8m");
    let spec = spec("x-snapshots: 1s");
    apply_on_h2(&cluster, &spec);
    for text in ["first", "second", "third", "fourth"] {
        write(&cluster, text);
        until_copied(&cluster, "scheduled", text);
    }
    assert_eq!(copies_with_reason(&cluster, "scheduled").len(), 2);
    let mut seen = volumes(&cluster);
    wait::until("a snapshot to be confirmed instead of replaced", || {
        let before = std::mem::replace(&mut seen, volumes(&cluster));
        let mut complete = before.iter().filter(|old| old["copy_role"] == "automatic");
        let is_confirmed =
            complete.any(|old| seen.iter().any(|new| new["name"] == old["name"] && new["copied"] != old["copied"]));
        is_confirmed.then_some(()).ok_or(before)
    });

    let large = directory(&cluster, "h2").join("large");
    fs::write(&large, vec![1; 7 << 20]).unwrap();
    fs::rename(large, directory(&cluster, "h2").join("shop_data/data/large")).unwrap();
    for command in [&["ps"][..], &["why", "db"], &["events"]] {
        assert!(until_prints(&cluster, command, "volume shop_data has missed").contains("has space for only"));
    }
    until_copied(&cluster, "scheduled", "fourth");
    let (task, changed) = (id(&cluster.tasks()[0]), cluster.spec(&spec.replace("sleep inf", "sleep 1d")));
    assert_refused(&cluster, &["apply", &changed.to_string_lossy()], "With --no-snapshot");
    assert_eq!(id(&cluster.tasks()[0]), task);
    cluster.ok(&["apply", "--no-snapshot", "--settle=1s", &changed.to_string_lossy()]);
    assert_refused(&cluster, &["rollback", "--data", "--yes", "shop"], "no snapshot from the end of revision 1");

    cluster.ok(&["exec", "db", "rm", "/data/large"]);
    write(&cluster, "fifth");
    until_copied(&cluster, "scheduled", "fifth");
    assert!(!cluster.rctl(&["ps"]).stderr.contains("missed"));
    cluster.ok(&["rm", "--volumes", "shop"]);
    wait::until("no data on any disk", || {
        let left = (on_disk(&cluster), copies(&cluster));
        if left.0.is_empty() && left.1.is_empty() { Ok(()) } else { Err(left) }
    });
    drop(disk);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_reverted_vm_is_noticed_when_it_returns() {
    let cluster = TestCluster::up(2, 1);
    let spec = spec("x-snapshots: 1h");
    apply_on_h2(&cluster, &spec);
    let reboot = |while_off: fn(&TestCluster, &str)| {
        cluster.kill("h2");
        while_off(&cluster, "h2");
        cluster.start("h2");
        until_prints(&cluster, &["exec", "db", "cat", "/data/rows"], "monday");
    };
    write(&cluster, "monday");
    reboot(TestCluster::snapshot);
    write(&cluster, "friday");
    cluster.apply(&spec.replace("sleep inf", "sleep 1d"));
    reboot(TestCluster::revert);
    until_copied(&cluster, "last snapshot before its disk was reverted, kept", "friday");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_reverted_vm_does_not_replace_a_newer_snapshot() {
    let cluster = TestCluster::up(2, 1);
    apply_on_h2(&cluster, &spec("x-snapshots: {every: 1s, keep: 1}"));
    let reboot = |while_off: fn(&TestCluster, &str)| {
        cluster.kill("h2");
        while_off(&cluster, "h2");
        cluster.start("h2");
        until_prints(&cluster, &["exec", "db", "cat", "/data/rows"], "monday");
    };
    write(&cluster, "monday");
    reboot(TestCluster::snapshot);
    write(&cluster, "friday");
    until_copied(&cluster, "scheduled", "friday");
    reboot(TestCluster::revert);
    for text in ["tuesday", "wednesday"] {
        write(&cluster, text);
        until_copied(&cluster, "scheduled", text);
    }
    let kept = until_copied(&cluster, "last snapshot before its disk was reverted, kept", "friday");
    until_prints(&cluster, &["ps"], &kept);
    until_prints(&cluster, &["events"], &format!("`rctl volume revert {kept}`"));

    // Giving up a lost node's data does not delete the snapshots.
    cluster.ok(&["rm", "shop"]);
    cluster.stop("h2");
    cluster.until_nodes("Down", &["h2"]);
    cluster.ok(&["volume", "rm", "--force", VOLUME]);
    until_copied(&cluster, "scheduled snapshot, kept", "wednesday");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_damaged_snapshot_does_not_replace_the_data() {
    let cluster = TestCluster::up(2, 1);
    apply_on_h2(&cluster, &spec(""));
    write(&cluster, "saved");
    let (incomplete, truncated) = (snapshot(&cluster), snapshot(&cluster));
    fs::remove_file(files(&cluster, &incomplete).join("rows")).unwrap();
    fs::write(files(&cluster, &truncated).join("rows"), "sav").unwrap();
    write(&cluster, "present");
    for damaged in [incomplete, truncated] {
        assert_refused(&cluster, &["volume", "revert", "--yes", &damaged], "it is damaged");
        assert_has(&cluster, "present");
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn the_node_with_the_snapshot_fetches_an_image_that_no_registry_has() {
    let cluster = TestCluster::up_with_short_heartbeat(4, 1);
    cluster.ok(&["image", "rm", "--node", "h3", "roster-hello"]);
    apply_on_h2(&cluster, &spec(""));
    cluster.ok(&["node", "drain", "h1", "h4"]);
    write(&cluster, "saved");
    assert_eq!(owner(&cluster, &snapshot(&cluster)), "h3");
    cluster.kill("h2");
    cluster.until_nodes("Down", &["h2"]);
    cluster.ok(&["node", "fence", "h2"]);
    cluster.ok(&["volume", "revert", VOLUME, "--yes"]);
    assert_has(&cluster, "saved");
    cluster.down();
}
