//! An edit stores only the edited files again.

use std::{collections::BTreeMap, os::unix::fs::MetadataExt};

use super::*;

const FILES: usize = 40;
const HOSTS: [&str; 3] = ["h1", "h2", "h3"];

/// The content of each regular file in the host's layers of project files, by inode.
fn stored_files(site: &Site, host: &str) -> BTreeMap<u64, String> {
    let mut files = BTreeMap::new();
    for layer in fs::read_dir(site.cluster.host(host).agent_data().join("images/layers")).unwrap() {
        let directory = layer.unwrap().path().join("content");
        if !directory.exists() {
            continue;
        }
        for file in fs::read_dir(directory).unwrap() {
            let path = file.unwrap().path();
            files.insert(fs::metadata(&path).unwrap().ino(), fs::read_to_string(path).unwrap());
        }
    }
    files
}

/// Applies the edit, and asserts that no host stores any other file of that source again.
#[track_caller]
fn apply_edit(site: &Site, source: &str, text: &str) {
    let before = HOSTS.map(|host| stored_files(site, host));
    write(&site.checkout(), &[(&format!("{source}/0"), text)]);
    site.apply();
    let mut holders = 0;
    for (host, before) in HOSTS.into_iter().zip(before) {
        let mut added = stored_files(site, host);
        added.retain(|inode, _| !before.contains_key(inode));
        if !added.is_empty() {
            assert_eq!(Vec::from_iter(added.into_values()), [text], "{host}");
            holders += 1;
        }
    }
    assert!(holders >= 2, "only {holders} hosts have the edit");
}

#[test]
#[ignore = "needs root"]
fn an_edit_shares_the_other_files_with_the_deployed_image() {
    let site = Site::new(|_| {});
    let checkout = site.checkout();
    let compose = |host: &str| {
        let placed = |host| format!("{SLEEPER}, deploy: {{placement: {{constraints: [node.hostname == {host}]}}}}");
        let (app, web) = (placed("h2"), placed(host));
        format!(
            "services:\n  app: {{{app}, volumes: ['./app:/app']}}\n  web: {{{web}, volumes: ['./site:/site:ro']}}\n"
        )
    };
    write(&checkout, &[("compose.yaml", &compose("h2"))]);
    for source in ["app", "site"] {
        for number in 0..FILES {
            write(&checkout, &[(&format!("{source}/{number}"), &format!("{source}{number} "))]);
        }
    }
    git_init(&checkout);
    site.apply();
    let read = || site.shell("app", "cat /app/0 /app/1") + &site.shell("web", "cat /site/0 /site/1");

    apply_edit(&site, "app", "first ");
    apply_edit(&site, "site", "first ");
    // Another machine has no listing of the deployed images.
    fs::remove_dir_all(site.home.path().join("cache")).unwrap();
    apply_edit(&site, "app", "again ");
    apply_edit(&site, "site", "again ");
    assert_eq!(read(), "again app1 again site1 ");

    // A container writes to its own file, and not to that of the images.
    site.shell("app", "printf 'data ' > /app/1");
    assert!(stored_files(&site, "h2").values().all(|text| text != "data "));

    // This removes the images that the remaining ones were derived from.
    site.ok(&["image", "prune", "--all"]);
    site.ok(&["rollback", "--settle=1s", "shop"]);
    assert_eq!(read(), "again data first site1 ");

    // A host that has never had the files fetches them from another one.
    for host in ["h1", "h3"] {
        write(&checkout, &[("compose.yaml", &compose(host))]);
        site.apply();
        wait::until("the replica to move", || {
            let tasks = site.cluster.tasks();
            if tasks.iter().any(|task| node(task) == host && is_running(task)) { Ok(()) } else { Err(tasks) }
        });
        assert_eq!(read(), "again data again site1 ");
    }
    site.cluster.down();
}
