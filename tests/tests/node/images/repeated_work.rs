//! Builds do not repeat their work for large data. The tests count the agent's bytes.

use std::{fs, path::Path};

use roster_tests::{cluster::Cluster, drive::Rctl, wait};

use super::{built, directory_with};

const LARGE: u64 = 16 << 20;

/// By how much `action` raises a counter of the agent in /proc/PID/io.
fn count_bytes(cluster: &Cluster, counter: &str, action: impl FnOnce()) -> u64 {
    let read = || -> u64 {
        let counters = fs::read_to_string(format!("/proc/{}/io", cluster.agent_pid().unwrap())).unwrap();
        counters.lines().find_map(|line| line.strip_prefix(counter)?.strip_prefix(": ")).unwrap().parse().unwrap()
    };
    let before = read();
    action();
    read() - before
}

fn write_large_file(context: &Path, byte: u8) {
    fs::write(context.join("large"), vec![byte; LARGE as usize]).unwrap();
}

#[test]
#[ignore = "needs root"]
fn a_step_finds_its_cache_entry_without_reading_large_files_and_sees_their_edits() {
    let cluster = Cluster::start();
    let context = directory_with(&[("Dockerfile", "FROM roster-hello\nCOPY large /\nCOPY version /\n")]);
    let build = |version: &str| {
        fs::write(context.path().join("version"), version).unwrap();
        built(&cluster, context.path(), &["-t", "app"]);
    };
    write_large_file(context.path(), b'a');
    build("1");
    let read = count_bytes(&cluster, "rchar", || build("2"));
    assert!(read < LARGE / 4, "{read}");

    let large = fs::File::open(context.path().join("large")).unwrap();
    let modified = large.metadata().unwrap().modified().unwrap();
    write_large_file(context.path(), b'b');
    large.set_modified(modified).unwrap();
    build("2");
    assert_eq!(cluster.ok(&["run", "--rm", "--entrypoint=head", "app", "-c3", "/large"]), "bbb");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn contexts_beyond_the_limit_are_deleted() {
    let cluster = Cluster::start();
    let context = directory_with(&[("Dockerfile", "FROM scratch\nCOPY version /\n")]);
    for version in 0..19 {
        fs::write(context.path().join("version"), version.to_string()).unwrap();
        built(&cluster, context.path(), &["-t", "app"]);
    }
    let list = |path: &Path| Vec::from_iter(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
    let contexts = list(&cluster.path("agent/builds/contexts")).remove(0);
    // A build keeps 16 contexts, and adds its own.
    assert!(list(&contexts).len() <= 17, "{:?}", list(&contexts));
    wait::until("the expired contexts to be deleted", || {
        let trash = list(&cluster.path("agent/builds/trash"));
        if trash.is_empty() { Ok(()) } else { Err(trash) }
    });
    cluster.down();
}
