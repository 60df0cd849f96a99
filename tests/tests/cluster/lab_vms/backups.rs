//! Backups of the cluster state, and their restore on another host.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use nix::sys::signal::Signal;
use roster_tests::{
    drive::Rctl,
    lab::{Daemon, Lab, Offset, Size, cluster::TestCluster},
    wait,
};

use super::{
    commands::{TIMEOUT, join_agents, retry, until_stacks},
    shop::{self, HOSTS},
};

with_one_and_three_controllers!(agents_join_a_backup_that_was_restored_on_a_new_host, a_daily_backup_can_be_restored);

/// Kills all controllers, and restores the backup on a new host h4.
fn restore_on_h4(cluster: &mut TestCluster, backup: &Path) {
    for host in cluster.lab.controllers() {
        cluster.signal(&host.name, Daemon::Controller, Signal::SIGKILL);
    }
    cluster.lab = cluster.done(Lab::create(cluster.lab.place.clone(), Size { hosts: 4, ..cluster.lab.size }));
    cluster.lab.hosts[3].has_controller = true;
    cluster.done(cluster.lab.switch_on(cluster.host("h4")));
    cluster.start_daemon("h4", Daemon::Controller);
    retry(&cluster.on("h4"), &["cluster", "restore", &backup.to_string_lossy()]);
}

fn agents_join_a_backup_that_was_restored_on_a_new_host(controllers: u8) {
    let mut cluster = shop::up(controllers);
    let backup = cluster.spec_file().with_file_name("cluster.backup");
    cluster.ok(&["cluster", "backup", &backup.to_string_lossy()]);
    restore_on_h4(&mut cluster, &backup);
    join_agents(&cluster, &cluster.on("h4"), &HOSTS);
    shop::until_serving(&cluster, &cluster.on("h4"));
    cluster.down();
}

fn daily_backups(cluster: &TestCluster) -> BTreeSet<PathBuf> {
    let directories = cluster.lab.controllers().flat_map(|host| fs::read_dir(host.data.join("controller/backups")));
    let files = directories.flatten().map(|entry| entry.unwrap().path());
    files.filter(|file| file.extension().is_some_and(|extension| extension == "backup")).collect()
}

fn a_daily_backup_can_be_restored(controllers: u8) {
    let mut cluster = shop::up(controllers);
    cluster.kill_all();
    let earlier = daily_backups(&cluster);
    cluster.set_all_clocks(Offset::days(2));
    shop::boot(&cluster, &HOSTS);
    let backup = wait::within(TIMEOUT, "a new daily backup", || {
        daily_backups(&cluster).difference(&earlier).next().cloned().ok_or(&earlier)
    });
    let metadata = fs::metadata(&backup).unwrap();
    assert_eq!((metadata.uid(), metadata.mode() & 0o077), (0, 0), "only root may read it");
    restore_on_h4(&mut cluster, &backup);
    until_stacks(&cluster, "h4", &["shop"]);
    cluster.down();
}
