//! Disks that fill up while images are written.

use std::{
    fs::{self, File},
    io::Write,
    path::Path,
    process::Command,
};

use roster_tests::{cluster::Cluster, drive::Rctl, wait};

use super::{
    built, directory_with, no_traces,
    registry::{REGISTRY, Registry},
};

/// Creates an image that is larger than the disk.
fn large_image(directory: &Path) -> String {
    let root = directory.join("root");
    fs::create_dir(&root).expect("made");
    // Random data, so that the compressed layer is just as large.
    let mut random = File::open("/dev/urandom").expect("there");
    let mut file = File::create(root.join("large")).expect("made");
    std::io::copy(&mut std::io::Read::take(&mut random, 100 << 20), &mut file).expect("written");
    let script = "cd \"$1\" && tar --sort=name -C root -cf layer.tar . && \
                  printf '{\"architecture\":\"%s\",\"os\":\"linux\",\"rootfs\":{\"type\":\"layers\",\"diff_ids\":[\"sha256:%s\"]}}' \
                  \"$(dpkg --print-architecture)\" \"$(sha256sum < layer.tar | cut -d' ' -f1)\" > config.json && \
                  echo '[{\"Config\":\"config.json\",\"RepoTags\":[\"large:latest\"],\"Layers\":[\"layer.tar\"]}]' > manifest.json && \
                  tar -cf large.tar manifest.json config.json layer.tar && rm -r root layer.tar";
    let made = Command::new("sh").args(["-c", script, "sh"]).arg(directory).status().expect("a shell");
    assert!(made.success());
    directory.join("large.tar").to_string_lossy().into_owned()
}

#[test]
#[ignore = "needs root"]
fn a_disk_with_no_byte_left_can_be_freed() {
    let cluster = Cluster::start_on_a_small_disk("agent", "64m");
    let directory =
        directory_with(&[("Dockerfile", "FROM roster-hello\nRUN dd if=/dev/zero of=/large bs=1M count=8\n")]);
    built(&cluster, directory.path(), &["-t", "large"]);
    let rest = cluster.path("agent/rest");
    let mut file = File::create(&rest).expect("a new file");
    // Fill the disk to the last byte.
    while file.write_all(&[1]).is_ok() || file.write_all(&[1; 4096]).is_ok() {
        while file.write_all(&[1; 1 << 16]).is_ok() {}
    }
    let removed = cluster.rctl(&["image", "rm", "large"]);
    assert_eq!(removed.code, 0, "{removed:?}");
    let pruned = cluster.rctl(&["image", "prune", "--all"]);
    assert_eq!(pruned.code, 0, "{pruned:?}");
    file.write_all(&[1; 4 << 20]).expect("there is room again");
    drop(file);
    fs::remove_file(rest).expect("there");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn an_image_that_does_not_fit_damages_no_existing_image() {
    let cluster = Cluster::start_on_a_small_disk("agent", "64m");
    let directory = directory_with(&[("Dockerfile", "FROM roster-hello\nRUN echo kept > /kept\n")]);
    built(&cluster, directory.path(), &["-t", "kept"]);
    let service = |name: &str| {
        format!(
            "  {name}: {{image: kept, command: sleep inf, init: true, network_mode: none, stop_grace_period: 1s}}\n"
        )
    };
    cluster.apply(&format!("name: f\nservices:\n{}", service("one")));
    let before = cluster.until_running(1);
    let images = || {
        let mut ids: Vec<String> =
            cluster.json(&["image", "ls", "-o", "json"]).iter().map(|image| image["id"].to_string()).collect();
        ids.sort();
        ids
    };
    let there = images();

    let elsewhere = tempfile::tempdir().expect("a directory");
    let large = large_image(elsewhere.path());
    let _registry = Registry::start(&cluster, elsewhere.path());
    let pulled = format!("{REGISTRY}/large");
    wait::until("the registry to take the image", || {
        let mut skopeo = cluster.netns.command("skopeo");
        skopeo.args(["--insecure-policy", "copy", "--quiet", "--dest-tls-verify=false"]);
        let sent =
            skopeo.args([format!("docker-archive:{large}"), format!("docker://{pulled}")]).output().expect("skopeo");
        if sent.status.success() { Ok(()) } else { Err(sent) }
    });
    let text = "FROM kept\nRUN echo first > /first\nRUN dd if=/dev/zero of=/large bs=1M count=100\n";
    fs::write(directory.path().join("Dockerfile"), text).expect("written");
    let context = directory.path().to_string_lossy().into_owned();
    fs::create_dir(elsewhere.path().join("sent")).expect("made");
    fs::write(elsewhere.path().join("sent/Dockerfile"), "FROM kept\nCOPY large /\n").expect("written");
    fs::copy(&large, elsewhere.path().join("sent/large")).expect("copied");
    let sent = elsewhere.path().join("sent").to_string_lossy().into_owned();
    for arguments in [
        &["build", "-t", "kept", &context][..],
        &["build", "-t", "kept", &sent],
        &["image", "load", &large],
        &["image", "import", &large.replace("large.tar", "sent/large"), "kept"],
        &["image", "pull", &pulled],
    ] {
        let output = cluster.rctl(arguments);
        let cause = if arguments[1] == "pull" {
            "not enough disk space: the image needs 100"
        } else {
            "No space left on device"
        };
        assert!(output.code == 1 && output.stderr.contains(cause), "{arguments:?}: {output:?}");
        assert_eq!(images(), there, "{arguments:?}");
        no_traces(&cluster);
    }
    // A layer is compressed to disk before it is pushed.
    let (pushed, rest) = (format!("{REGISTRY}/kept"), cluster.path("agent/rest"));
    cluster.ok(&["image", "tag", "kept", &pushed]);
    let mut file = File::create(&rest).expect("a new file");
    while file.write_all(&[1; 1 << 16]).is_ok() {}
    drop(file);
    let output = cluster.rctl(&["push", &pushed]);
    assert!(output.code == 1 && output.stderr.contains("No space left on device"), "{output:?}");
    fs::remove_file(rest).expect("there");
    cluster.ok(&["push", &pushed]);
    assert_eq!(images(), there);
    // The existing images are intact, and there is free space again.
    cluster.apply(&format!("name: f\nservices:\n{}{}", service("one"), service("two")));
    let after = cluster.until_running(2);
    assert!(after.iter().any(|task| task["id"] == before[0]["id"]), "the first one went on");
    assert_eq!(cluster.ok(&["exec", "two", "cat", "/kept"]), "kept\n");
    fs::write(directory.path().join("Dockerfile"), "FROM kept\nRUN echo more > /more\n").expect("written");
    built(&cluster, directory.path(), &["-t", "more"]);
    cluster.down();
}
