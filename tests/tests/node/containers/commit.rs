//! Images created from containers (`rctl commit`).

use roster_tests::{cluster::Cluster, drive::Rctl, lab::cluster::TestCluster};

fn started(extra: &str) -> Cluster {
    let cluster = Cluster::start();
    cluster.apply(&spec("web", "roster-hello", "sleep inf", extra));
    cluster.until_running(1);
    cluster
}

fn spec(name: &str, image: &str, command: &str, extra: &str) -> String {
    format!(
        "name: made\nservices:\n  {name}:\n    image: {image}\n    command: {command}\n    init: true\n    \
         network_mode: none\n    stop_grace_period: 1s\n{extra}"
    )
}

#[test]
#[ignore = "needs root"]
fn what_a_container_wrote_is_in_its_image() {
    let cluster = started("");
    let before = cluster.ok(&["exec", "web", "sh", "-c", "ls / /bin | sort; cat /etc/passwd"]);
    assert!(before.contains("www"), "{before}");
    let script = "set -e
        mkdir -p /srv/deep && echo added > '/srv/deep/a file' && ln /srv/deep/a\\ file /srv/hard && ln -s deep /srv/soft
        echo www:x:33:33::/www:/bin/sh > /etc/passwd
        chown 33:33 /srv/deep && chmod 2750 /srv/deep
        rm -rf /www && mkdir /www && echo new > /www/only
        rm /bin/md5sum
        dd if=/dev/zero of=/srv/holes bs=1 count=1 seek=3000000 2>/dev/null";
    cluster.ok(&["exec", "web", "sh", "-c", script]);
    let changes = ["-c", "CMD [\"sleep\", \"inf\"]", "-c", "ENV MODE=demo SAID='two words'", "-c", "WORKDIR /srv"];
    let more = ["-c", "USER www", "-c", "LABEL made.by=us", "-c", "EXPOSE 80", "-m", "a message", "-a", "ann"];
    let output = cluster.ok(&[&["commit"][..], &changes, &more, &["web.1", "web:fixed"]].concat());
    assert!(output.starts_with("sha256:") && output.contains(" on vm"), "{output}");
    // The container keeps running.
    assert_eq!(cluster.until_running(1)[0]["restarts"].as_u64(), Some(0));
    assert_eq!(cluster.ok(&["exec", "web", "cat", "/www/only"]), "new\n");

    let images = cluster.json(&["image", "ls", "-o", "json"]);
    let image = images.iter().find(|image| image.to_string().contains("web:fixed")).expect("it is listed");
    assert_eq!(image["labels"]["made.by"], "us", "{image:#}");
    cluster.ok(&[
        "apply",
        &cluster
            .spec(
                "name: other\nservices:\n  o:\n    image: web:fixed\n    network_mode: none\n    \
         init: true\n    stop_grace_period: 1s\n",
            )
            .to_string_lossy(),
    ]);
    let look = |command: &str| cluster.ok(&["exec", "o", "sh", "-c", command]);
    assert_eq!(look("echo $MODE, $SAID; pwd; id -u"), "demo, two words\n/srv\n33\n");
    let root = |command: &str| cluster.ok(&["exec", "-u", "0", "o", "sh", "-c", command]);
    assert_eq!(
        root("cat '/srv/deep/a file' /srv/hard /srv/soft/a*; stat -c '%u:%g %a' /srv/deep"),
        "added\nadded\nadded\n33:33 2750\n"
    );
    assert_eq!(root("stat -c %h /srv/hard; stat -c %s /srv/holes"), "2\n3000001\n");
    assert_eq!(root("ls -A /www; cat /www/only"), "only\nnew\n");
    assert_eq!(root("cat /etc/passwd"), "www:x:33:33::/www:/bin/sh\n");
    assert!(cluster.rctl(&["exec", "-u", "0", "o", "test", "-e", "/bin/md5sum"]).code != 0);

    // Commit a container whose image name has since moved to another image.
    cluster.ok(&["exec", "-u", "0", "o", "sh", "-c", "echo second > /second; rm /srv/hard"]);
    cluster.ok(&["commit", "--no-pause", "o", "web:fixed"]);
    cluster.ok(&["exec", "-u", "0", "o", "sh", "-c", "echo third > /third"]);
    cluster.ok(&["commit", "o", "third"]);
    let output = cluster.ok(&[
        "apply",
        &cluster
            .spec(
                "name: last\nservices:\n  l:\n    image: third\n    network_mode: none\n    \
         init: true\n    stop_grace_period: 1s\n",
            )
            .to_string_lossy(),
    ]);
    assert!(output.contains("1 up"), "{output}");
    assert_eq!(
        cluster.ok(&["exec", "l", "sh", "-c", "cat /second /third; ls /srv"]),
        "second\nthird\ndeep\nholes\nsoft\n"
    );
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn what_cannot_be_is_refused_and_leaves_nothing() {
    let cluster = started("    deploy: {replicas: 1}\n");
    let before = cluster.json(&["image", "ls", "-o", "json"]).len();
    for (arguments, words) in [
        (&["commit", "web.1", "No Name"][..], "is not an image name"),
        (&["commit", "web.1", "UPPER"], "UPPER"),
        (
            &["commit", "web.1", "web@sha256:0000000000000000000000000000000000000000000000000000000000000000"],
            "NAME:TAG",
        ),
        (&["commit", "wep.1", "web:x"], "there is no"),
        (&["commit", "-c", "RUN make", "web.1", "web:x"], "RUN is not one of CMD"),
        (&["commit", "-c", "CMD [x", "web.1", "web:x"], "not valid JSON"),
    ] {
        let output = cluster.rctl(arguments);
        assert!(output.code == 1 && output.stderr.contains(words), "{arguments:?}: {output:?}");
    }
    // In a layer, this file name would be a whiteout.
    cluster.ok(&["exec", "web", "touch", "/.wh.bin"]);
    let output = cluster.rctl(&["commit", "web", "web:x"]);
    assert!(output.code == 1 && output.stderr.contains("cannot be in an image"), "{output:?}");
    assert_eq!(cluster.json(&["image", "ls", "-o", "json"]).len(), before);
    let left = std::fs::read_dir(cluster.path("agent").join("images/staging")).expect("the store's").count();
    assert_eq!(left, 0);
    // A paused container can be committed, and stays paused.
    cluster.ok(&["exec", "web", "rm", "/.wh.bin"]);
    cluster.ok(&["pause", "web"]);
    cluster.ok(&["commit", "web", "web:paused"]);
    assert_eq!(cluster.tasks()[0]["paused"], true);
    cluster.ok(&["unpause", "web"]);
    assert_eq!(cluster.ok(&["exec", "web", "echo", "on"]), "on\n");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_committed_image_is_copied_to_a_host_that_lacks_its_base() {
    let test_cluster = TestCluster::up_with_short_heartbeat(3, 1);
    for host in ["h1", "h3"] {
        test_cluster.ok(&["node", "drain", host]);
    }
    test_cluster.apply(&spec("web", "roster-hello", "sleep inf", ""));
    test_cluster.until_running(1);
    test_cluster.ok(&["exec", "web", "sh", "-c", "echo here > /here"]);
    for host in ["h1", "h3"] {
        test_cluster.ok(&["image", "rm", "roster-hello", "--node", host]);
    }
    let output = test_cluster.ok(&["commit", "web", "made"]);
    assert!(output.contains(" on h1, h2\n") || output.contains(" on h2, h3\n"), "{output}");

    // The host that created the image can fail, and a host that lacks the image can still run it.
    test_cluster.ok(&["rm", "made"]);
    test_cluster.until_no_traces();
    test_cluster.kill("h2");
    test_cluster.until_nodes("Down", &["h2"]);
    for host in ["h1", "h3"] {
        test_cluster.ok(&["node", "activate", host]);
    }
    test_cluster.apply(&spec("web", "made", "sleep inf", "    deploy: {mode: global}\n"));
    test_cluster.until_running(2);
    for host in ["web.h1", "web.h3"] {
        assert_eq!(test_cluster.ok(&["exec", host, "cat", "/here"]), "here\n");
    }
    test_cluster.down();
}
