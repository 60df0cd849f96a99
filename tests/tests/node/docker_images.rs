//! The Docker API's answers about images, where a wrong one would go unnoticed.

use roster_tests::{
    cluster::Cluster,
    docker_api::{DockerApi, get},
    drive::Rctl,
    wait,
};
use serde_json::json;

/// Defines `build NAME LABEL`, and `names`, which prints the names of images on one line.
const FUNCTIONS: &str = r#"build() { printf 'FROM roster-hello\nLABEL %s\n' "$2" | docker build -q -t "$1" - > /dev/null; }
names() { echo "[$(docker images --format '{{.Repository}}:{{.Tag}}' "$@" | sort | xargs)]"; }"#;

#[test]
#[ignore = "needs root"]
fn selections_hold_only_what_was_asked_for() {
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    let run = |script: &str| api.ok(&format!("{FUNCTIONS}\n{script}"));
    run("build r v=0; docker create --name old r; build r v=1; docker create --name new r");
    run("build r:4 v=4; docker create --name four r:4; docker tag r:4 other:4");
    for (ancestor, expected) in [("r:latest", "new\n"), ("r", "new\n"), ("other:4", "four\n"), ("absent", "")] {
        assert_eq!(run(&format!("docker ps -a -f ancestor={ancestor} --format '{{{{.Names}}}}'")), expected);
    }
    assert_eq!(run("names r:4; names r"), "[r:4]\n[r:4 r:latest]\n");

    run("docker rm old new four; docker save -o two.tar r:4 r:latest");
    api.check(&[
        ("docker rmi $(docker images -q r:4)", 1, "must be forced"),
        ("docker rmi -f $(docker images -q r:4)", 0, "Untagged: other:4\nUntagged: r:4\nDeleted: sha256:"),
        ("docker rmi r; docker load -i two.tar", 0, "Loaded image: r:4\nLoaded image: r:latest\n"),
        (
            "docker tag r:4 extra; docker load -i two.tar | xargs; docker rmi extra > /dev/null",
            0,
            "Loaded image: r:4 Loaded image: r:latest\n",
        ),
        ("docker save $(docker images -q r:4) | docker load", 0, "Loaded image ID: sha256:"),
        ("docker save r absent > /dev/null", 1, "No such image: absent"),
    ]);
    assert_eq!(
        run("docker image prune -af --filter label=v=0 > /dev/null; names"),
        "[r:4 r:latest roster-hello:latest]\n"
    );
    let left_by = |filter: &str| run(&format!("docker image prune -af --filter '{filter}' > /dev/null; names"));
    api.check(&[("docker image prune -af --filter label=v=4", 0, "untagged: r:4\ndeleted: sha256:")]);
    assert_eq!(run("names"), "[r:latest roster-hello:latest]\n");
    run("docker create --name user roster-hello");
    assert_eq!(left_by("label!=v"), "[r:latest roster-hello:latest]\n");
    assert_eq!(
        run("docker rm user > /dev/null; docker system prune -af --filter until=24h > /dev/null; names"),
        "[r:latest]\n"
    );
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_commit_keeps_the_containers_settings_and_needs_no_name() {
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    let options = "-e K=v -w /tmp -u www -l a=b --expose 80 -v /own --stop-signal USR1 --health-cmd true";
    let id = api.ok(&format!(
        "docker run --name c {options} roster-hello echo hi > /dev/null; docker inspect -f '{{{{.Id}}}}' c"
    ));
    let image = api.ok("docker commit -m tested -c 'ENV L=w' -c 'VOLUME /more' c");
    let details = get(&api.socket(), &format!("/images/{}/json", image.trim()));
    let expected = json!({
        "Env": ["PATH=/bin", "K=v", "L=w"], "WorkingDir": "/tmp", "User": "www", "Cmd": ["echo", "hi"],
        "Labels": {"a": "b"}, "ExposedPorts": {"80/tcp": {}}, "Volumes": {"/own": {}, "/more": {}},
        "StopSignal": "USR1", "Healthcheck": {"Test": ["CMD-SHELL", "true"]},
    });
    for (key, value) in expected.as_object().unwrap() {
        assert_eq!(details["Config"][key], *value, "{key}");
    }
    assert_eq!(details["RepoTags"], json!([]));
    assert_eq!(details["Comment"], "tested");
    api.check(&[
        (&format!("docker run --rm {image}"), 0, "hi\n"),
        ("docker run --rm $(docker commit -c 'ENV V=${K}2 PATH=/x:$PATH' c) sh -c 'echo $V $PATH'", 0, "v2 /x:/"),
        ("docker commit -c 'RUN make' c", 1, "RUN is not one of CMD"),
        (r#"docker export c | docker import -c 'CMD ["echo", "flat"]' - flat; docker run --rm flat"#, 0, "flat\n"),
    ]);
    let committed = cluster.ok(&["commit", "-c", "CMD echo again", &id[..12]]);
    assert_eq!(cluster.ok(&["run", "--rm", committed.split(' ').next().unwrap()]), "again\n");
    api.ok("docker rm -v c");
    wait::until("the anonymous volumes to be deleted", || {
        let volumes = api.ok("docker volume ls -q");
        if volumes.is_empty() { Ok(()) } else { Err(volumes) }
    });
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn only_an_unfiltered_prune_deletes_the_build_cache() {
    let cluster = Cluster::start();
    let api = DockerApi::start(&cluster);
    let build = || api.ok("printf 'FROM roster-hello\\nRUN touch /built\\n' | docker build -t app -");
    api.ok("docker create --name keeps-base-image roster-hello");
    build();
    for (filter, is_cached) in [("--filter label=absent", true), ("--filter until=24h", true), ("", false)] {
        api.ok(&format!("docker image prune -af {filter}"));
        assert_eq!(build().contains("Using cache"), is_cached, "{filter}");
    }
    api.ok("docker rm keeps-base-image");
    cluster.down();
}
