//! The copies of sent files that containers get.

use std::{
    fs::{self, File},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use roster_agent_containers::{
    Exit,
    linux::{bundle::Network, containers::RootImage},
};
use roster_model::spec::{Mount, TaskSpec, sent_files::ENTRY};

use crate::harness::{DEADLINE, Host, assignment, sh, task};

/// A layer with the file `page`, and a file `same` that all layers share.
fn layer(host: &Host, page: &str) -> PathBuf {
    let (layer, same) = (host.dir.path().join(page), host.dir.path().join("same"));
    fs::create_dir_all(layer.join(ENTRY)).unwrap();
    fs::write(layer.join(ENTRY).join("page"), page).unwrap();
    fs::write(&same, " and ").unwrap();
    fs::hard_link(same, layer.join(ENTRY).join("same")).unwrap();
    layer
}

async fn run(host: &Host, name: &str, layer: &Path, read_only: bool) -> (String, File, (i64, i64)) {
    let result = run_without_removal(host, name, layer, read_only).await;
    host.containers.remove(&task(name)).await.unwrap();
    result
}

/// Returns the container's output, and its copy of `same` with that copy's time. While the file is open, no other gets
/// its inode number.
async fn run_without_removal(host: &Host, name: &str, layer: &Path, read_only: bool) -> (String, File, (i64, i64)) {
    let mounts = vec![Mount::Sent { image: "files".to_owned(), target: "/site".into(), read_only }];
    let spec = TaskSpec { mounts, ..sh("cat /site/page /site/same /site/page") };
    let image = RootImage { config: &host.image, layers: &host.layers, sent_layers: &[layer.to_owned()] };
    host.containers.start(&assignment(name, spec), image, Network::None).await.unwrap();
    assert_eq!(host.ended(name).await.how, Exit::Code(0));
    let same = File::open(host.config.data_dir.join("containers").join(name).join("sent-0/same")).unwrap();
    let (metadata, output) = (same.metadata().unwrap(), host.log(name).await);
    (output, same, (metadata.mtime(), metadata.mtime_nsec()))
}

fn inode(file: &File) -> u64 {
    file.metadata().unwrap().ino()
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_replacement_updates_the_read_only_copy_of_its_predecessor() {
    let host = Host::new();
    let old = layer(&host, "old");
    let new = layer(&host, "new");
    let (_, first, mut earlier_time) = run(&host, "first", &old, true).await;
    for (name, layer, expected) in [("update", &new, "new and new\n"), ("rollback", &old, "old and old\n")] {
        let (output, same, time) = run(&host, name, layer, true).await;
        assert_eq!(output, expected);
        assert_eq!(inode(&same), inode(&first));
        assert!(time > earlier_time);
        earlier_time = time;
    }
    let deadline = Instant::now() + DEADLINE;
    while first.metadata().unwrap().nlink() > 0 {
        assert!(Instant::now() < deadline, "the unused copy was not deleted");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn no_copy_is_reused_if_it_was_writable_or_the_agent_has_restarted() {
    let mut host = Host::new();
    let layer = layer(&host, "old");
    let (_, writable, _) = run(&host, "writable", &layer, false).await;
    let (_, read_only, _) = run(&host, "read-only", &layer, true).await;
    assert_ne!(inode(&read_only), inode(&writable));
    host.restart();
    assert_eq!(fs::read_dir(host.config.data_dir.join("spare")).unwrap().count(), 0);
    let (output, after_restart, _) = run(&host, "later", &layer, true).await;
    assert_eq!(output, "old and old\n");
    assert_ne!(inode(&after_restart), inode(&read_only));
}

#[tokio::test]
#[ignore = "needs root"]
async fn no_copy_from_an_earlier_boot_is_reused() {
    let host = Host::new();
    let layer = layer(&host, "old");
    let (_, before, _) = run_without_removal(&host, "before", &layer, true).await;
    let path = host.config.run_dir.join("tasks/before/sent-files.json");
    let record = fs::read_to_string(&path).unwrap();
    let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
    assert!(record.contains(boot_id.trim()), "{record}");
    fs::write(&path, record.replace(boot_id.trim(), "earlier")).unwrap();
    host.containers.remove(&task("before")).await.unwrap();
    let (_, after, _) = run(&host, "after", &layer, true).await;
    assert_ne!(inode(&after), inode(&before));
}
