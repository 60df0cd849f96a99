//! Image builds, driven by `rctl` on the real kernel.

mod downloads;
mod files;
mod full;
mod git;
mod import;
mod limited;
mod login;
pub(crate) mod registry;
mod repeated_work;
mod ssh;
mod surroundings;

use std::{fs, path::Path, process::Command};

use nix::sys::signal::Signal;
use roster_tests::{
    cluster::{Cluster, repository},
    drive::Rctl,
    lab::{Daemon, cluster::TestCluster},
    wait,
};
use tempfile::TempDir;

const APP: &str = "\
ARG BASE=roster-hello
FROM $BASE AS build
WORKDIR /src
COPY . .
ARG GREETING=hello
RUN --mount=type=cache,target=/cache --mount=type=secret,id=key \\
    cat /run/secrets/key >> /cache/runs && wc -l < /cache/runs > runs && echo $GREETING > greeting
RUN <<EOF
ls > listing
EOF
FROM build AS unused
RUN exit 1
FROM roster-hello
RUN echo 'app:x:7:7::/:/bin/sh' >> /etc/passwd
COPY --from=build --chown=app /src /app
COPY --chmod=755 <<EOF /app/run
#!/bin/sh
cat /app/greeting
sleep inf
EOF
USER app
ENV MODE=demo
ENTRYPOINT [\"/app/run\"]
";

fn directory_with(files: &[(&str, &str)]) -> TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    for (name, text) in files {
        let path = directory.path().join(name);
        fs::create_dir_all(path.parent().expect("in the directory")).expect("made");
        fs::write(path, text).expect("written");
    }
    directory
}

/// Runs a build that must succeed and returns its output.
fn built(cluster: &impl Rctl, directory: &Path, more: &[&str]) -> String {
    let output = cluster.rctl(&[&["build", &*directory.to_string_lossy()], more].concat());
    assert_eq!(output.code, 0, "{output:?}");
    output.stderr + &output.stdout
}

fn no_traces(cluster: &Cluster) {
    let count = |path: &str| fs::read_dir(cluster.path("agent").join(path)).map_or(0, Iterator::count);
    assert_eq!((count("images/staging"), count("builds/containers")), (0, 0));
}

#[test]
#[ignore = "needs root"]
fn what_is_built_runs_and_only_what_changed_is_built_again() {
    let cluster = Cluster::start();
    let directory = directory_with(&[
        ("Dockerfile", APP),
        (".dockerignore", "junk\nDockerfile"),
        ("main.c", "1"),
        ("lib/a.c", "a"),
        ("junk/x", "x"),
    ]);
    fs::write(directory.path().join("../key"), "secret\n").expect("written");
    let secret = format!("id=key,src={}", directory.path().join("../key").display());
    let all = ["-t", "app:1", "--secret", &secret, "--build-arg", "GREETING=good day"];
    let output = built(&cluster, directory.path(), &all);
    assert!(output.contains("[build 2/4] COPY . .: ") && output.contains("built app:1 ("), "{output}");
    assert!(!output.contains("unused") && !output.contains("cached"), "{output}");

    // The same build is fully cached, although every file has a newer mtime.
    let touched =
        Command::new("find").arg(directory.path()).args(["-exec", "touch", "{}", "+"]).status().expect("find");
    assert!(touched.success());
    let again = built(&cluster, directory.path(), &all);
    let last = |output: &str| output.lines().last().map(str::to_owned);
    assert_eq!(last(&again), last(&output), "the same image");
    assert!(again.lines().filter(|line| line.starts_with('[')).all(|line| line.ends_with(": cached")), "{again}");

    cluster.apply(
        "name: made\nservices:\n  app:\n    image: app:1\n    init: true\n    network_mode: none\n    \
         stop_grace_period: 1s\n",
    );
    cluster.until_running(1);
    let look = |command: &str| cluster.ok(&["exec", "-u", "0", "app", "sh", "-c", command]);
    assert_eq!(
        look("cat /app/greeting /app/runs /app/listing; echo $MODE"),
        "good day\n1\ngreeting\nlib\nlisting\nmain.c\nruns\ndemo\n"
    );
    assert_eq!(
        look("stat -c '%u:%g %a' /app/main.c /app/run; ls -d /cache /run/secrets 2>/dev/null; id -u app"),
        "7:7 644\n0:0 755\n7\n"
    );

    // After one file changed, the earlier steps are cached, and so are steps whose inputs have the same content.
    fs::write(directory.path().join("main.c"), "2").expect("written");
    let changed = built(&cluster, directory.path(), &all);
    assert!(changed.contains("WORKDIR /src: cached") && !changed.contains("COPY . .: cached"), "{changed}");
    assert!(changed.contains("passwd: cached"), "{changed}");
    assert_ne!(last(&changed), last(&output));
    no_traces(&cluster);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn silent_and_short_steps_get_no_note_of_missing_output() {
    let cluster = Cluster::start();
    let context = directory_with(&[("Dockerfile", "FROM roster-hello\nRUN true\nRUN echo result $((6 * 7))\n")]);
    let output = built(&cluster, context.path(), &["-t", "short"]);
    assert!(output.contains("result 42") && !output.contains("[roster:"), "{output}");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_step_is_made_again_when_only_names_around_it_changed() {
    let cluster = Cluster::start();
    let directory = directory_with(&[("a/f", "same"), ("one", "1"), ("two", "2")]);
    let dockerfile = directory.path().join("Dockerfile");
    let secret = |name: &str| format!("id={name},src={}", directory.path().join(name).display());
    let (one, two) = (secret("one"), secret("two"));
    let make = |place: &str, secret: &str, content: &str| {
        let text = format!(
            "FROM roster-hello\nCOPY --parents */f /all/\nRUN test -e /all/{place}/f\n\
             RUN --mount=type=secret,id={secret},target=/s cat /s > /kept\nRUN grep {content} /kept\n"
        );
        fs::write(&dockerfile, text).expect("written");
        built(&cluster, directory.path(), &["-t", "names", "--secret", &one, "--secret", &two]);
    };
    make("a", "one", "1");
    fs::rename(directory.path().join("a"), directory.path().join("b")).expect("moved");
    make("b", "one", "1");
    make("b", "two", "2");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn caches_may_begin_with_files_and_modes_be_written_in_letters() {
    let cluster = Cluster::start();
    let directory = directory_with(&[("a/f", "1"), ("a/b/g", "2")]);
    let dockerfile = "FROM roster-hello AS seed\nRUN mkdir /seed && echo first > /seed/kept\nFROM roster-hello\n\
                      RUN --mount=type=cache,target=/cache,from=seed,source=/seed cat /cache/kept > /found; \
                      echo second > /cache/kept\nRUN --mount=type=cache,target=/cache,from=seed,source=/seed \
                      cat /cache/kept >> /found\n\
                      COPY --chmod=u=rwX,go= a /a\nRUN stat -c %a /a/f /a/b /a/b/g >> /found\n\
                      RUN test \"$(cat /found | tr '\\n' ' ')\" = 'first second 600 700 600 ' || { cat /found; false; }\n";
    fs::write(directory.path().join("Dockerfile"), dockerfile).expect("written");
    built(&cluster, directory.path(), &[]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn copies_go_where_docker_puts_them() {
    let cluster = Cluster::start();
    let directory = directory_with(&[("a/b/f", "1"), ("a/b/c/g", "2"), ("h", "3")]);
    let dockerfile = "FROM roster-hello\nWORKDIR /w\nCOPY --parents a/b h one/\nCOPY --parents a/./b/c a/./b/f two\n\
                      COPY h a/b/f three\nCOPY --exclude=**/g --exclude=Docker* . without\n\
                      RUN find one two three without -type f | sort | tr '\\n' ' ' > /found\n\
                      RUN test \"$(cat /found)\" = 'one/a/b/c/g one/a/b/f one/h three/f three/h two/b/c/g two/b/f \
                      without/a/b/f without/h ' || \
                      { cat /found; false; }\n";
    fs::write(directory.path().join("Dockerfile"), dockerfile).expect("written");
    built(&cluster, directory.path(), &[]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn what_is_wrong_is_told_with_its_line_and_leaves_nothing() {
    let cluster = Cluster::start();
    let directory = directory_with(&[("a", "a")]);
    let dockerfile = directory.path().join("Dockerfile");
    let path = directory.path().to_string_lossy().into_owned();
    let missing = cluster.rctl(&["build", &path]);
    assert!(missing.code == 1 && missing.stderr.contains("there is no"), "{missing:?}");
    for (text, words) in [
        ("FROM roster-hello\nRUNN a", "Dockerfile:2\n     1 | FROM roster-hello\n>    2 | RUNN a"),
        ("FROM roster-hello\nRUN echo first; echo second >&2; exit 3", "it exited with code 3"),
        ("FROM roster-hello\nRUN echo first; exit 3", "Last output:\n  first"),
        ("FROM roster-hello\nCOPY b /", "there is no b in the context"),
        ("FROM roster-hello\nCOPY --from=0 a /", "cannot get image 0"),
        ("FROM roster-hello\nCOPY --chown=nobody-here a /", "has no \"nobody-here\""),
        ("FROM roster-hello\nRUN --mount=type=secret,id=x,required true", "--secret id=x,src=FILE"),
        ("FROM --platform=linux/s390x roster-hello", "linux/s390x cannot be built on this node"),
        ("# syntax=example/other\nFROM roster-hello", "only the standard Dockerfile syntax"),
        ("FROM 127.0.0.1:1/none", "cannot get image 127.0.0.1:1/none"),
        (&format!("FROM roster-hello\nENV A=x\n{}", "ENV A=$A$A\n".repeat(40)), "a value expands to 2097152 bytes"),
        (
            &format!("FROM roster-hello\nENV A=x\n{}", "ENV A=$A$A\n".repeat(20)),
            "the size of the image's configuration",
        ),
        (
            "FROM roster-hello\nRUN truncate -s 17M /etc/group\nCOPY --chown=0:a a /",
            "cannot read the image's /etc/group",
        ),
    ] {
        fs::write(&dockerfile, text).expect("written");
        let output = cluster.rctl(&["build", "-t", "x", &path]);
        assert!(output.code == 1 && output.stderr.contains(words), "{text}: {output:?}");
    }
    fs::write(&dockerfile, "FROM roster-hello").expect("written");
    let large = directory.path().join(".dockerignore");
    fs::File::create(&large).and_then(|file| file.set_len(5 << 20)).expect("made");
    let (file, secret) = (large.display().to_string(), format!("id=a,src={}", large.display()));
    for (flags, words) in [
        (["-f", &file], ".dockerignore: it is larger than 4 MiB"),
        (["-f", "-"], "standard input: it is larger than 4 MiB"),
        (["--secret", &secret], ".dockerignore: it is larger than 1 MiB"),
        (["-t", "x"], ".dockerignore: it is larger than 1 MiB"),
    ] {
        let mut rctl = cluster.rctl_command(&["build", &path, flags[0], flags[1]]);
        let output = rctl.stdin(fs::File::open(&large).expect("made")).output().expect("rctl starts");
        assert!(String::from_utf8_lossy(&output.stderr).contains(words), "{flags:?}: {output:?}");
    }
    fs::remove_file(large).expect("made");
    let output = cluster.rctl(&["build", "-t", "No Name", &path]);
    assert!(output.code == 1 && output.stderr.contains("is not an image name"), "{output:?}");
    no_traces(&cluster);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn with_a_date_two_builds_give_the_same_image() {
    let cluster = Cluster::start();
    let directory = directory_with(&[
        ("a", "a"),
        ("Dockerfile", "FROM roster-hello\nCOPY a /srv/\nRUN echo b > /srv/b; ln /srv/b /c\n"),
    ]);
    let all = ["-q", "--no-cache", "--build-arg", "SOURCE_DATE_EPOCH=1700000000"];
    let first = built(&cluster, directory.path(), &all);
    assert!(first.starts_with("sha256:"), "{first}");
    assert_eq!(built(&cluster, directory.path(), &all), first);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_build_ends_with_its_caller_and_with_its_agent() {
    let mut cluster = Cluster::start();
    let directory = directory_with(&[("Dockerfile", "FROM roster-hello\nRUN echo begun; sleep inf\n")]);
    let steps =
        |cluster: &Cluster| fs::read_dir(cluster.path("agent").join("builds/containers")).map_or(0, Iterator::count);
    for ends_by_agent in [false, true] {
        let mut rctl = Command::new(roster_tests::cluster::bin("rctl"))
            .args(["--endpoint", &cluster.endpoint(), "build"])
            .arg(directory.path())
            .stderr(std::process::Stdio::null())
            .spawn()
            .expect("rctl");
        wait::until("the step's container", || if steps(&cluster) == 1 { Ok(()) } else { Err("none") });
        if ends_by_agent {
            cluster.kill_agent();
            cluster.start_agent();
        } else {
            rctl.kill().expect("killed");
        }
        wait::until("no container", || match steps(&cluster) {
            0 => Ok(()),
            left => Err(left),
        });
        assert!(!rctl.wait().expect("waited for").success());
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn every_host_has_what_one_built() {
    let cluster = TestCluster::up(2, 1);
    let hello = directory_with(&[]);
    let archive = hello.path().join("hello.tar");
    let made = Command::new(repository().join("deploy/hello/build")).arg(&archive).status().expect("a shell");
    assert!(made.success(), "deploy/hello/build failed: {made}");
    cluster.ok(&["image", "load", &archive.to_string_lossy()]);
    let directory =
        directory_with(&[("Dockerfile", "FROM roster-hello\nRUN mkdir -p /a/b; echo here > /a/b/c; rm /bin/md5sum\n")]);
    let output = built(&cluster, directory.path(), &["-t", "made"]);
    assert!(output.contains("h1") && output.contains("h2"), "{output}");
    cluster.apply(
        "name: m\nservices:\n  m:\n    image: made\n    command: sleep inf\n    init: true\n    network_mode: none\n    \
         stop_grace_period: 1s\n    deploy: {mode: global}\n",
    );
    cluster.until_running(2);
    for host in ["m.h1", "m.h2"] {
        assert_eq!(cluster.ok(&["exec", host, "sh", "-c", "cat /a/b/c; ls /bin/md5sum 2>/dev/null || true"]), "here\n");
    }

    // Both hosts keep the image for the single replica, because it may move to either.
    cluster.apply(
        "name: m\nservices:\n  m:\n    image: made\n    command: sleep inf\n    init: true\n    network_mode: none\n    \
         stop_grace_period: 1s\n",
    );
    cluster.until_running(1);
    cluster.ok(&["image", "prune", "--all"]);
    let left = cluster.ok(&["image", "ls", "--format", "{{.Node}} {{.Names}}"]);
    assert_eq!(left.lines().filter(|line| line.contains("made")).count(), 2, "{left}");

    a_build_outlives_its_node(&cluster);
    cluster.down();
}

/// The step waits for a file in its cache, which only the second node gets.
fn a_build_outlives_its_node(cluster: &TestCluster) {
    let step = "RUN --mount=type=cache,target=/c for i in $(seq 600); do test -e /c/go && exit; sleep 0.1; done; false";
    let directory = directory_with(&[("Dockerfile", &format!("FROM made\n{step}\n"))]);
    let cache_on = |host: &str| fs::read_dir(cluster.host(host).agent_data().join("builds/caches")).ok()?.next()?.ok();
    let (lost, output) = std::thread::scope(|scope| {
        let build = scope.spawn(|| built(cluster, directory.path(), &[]));
        let (first, second) = wait::until("a node to build", || {
            [("h1", "h2"), ("h2", "h1")].into_iter().find(|(host, _)| cache_on(host).is_some()).ok_or("none")
        });
        cluster.signal(first, Daemon::Agent, Signal::SIGKILL);
        let cache = wait::until("the other node to build", || cache_on(second).ok_or("it does not"));
        fs::write(cache.path().join("go"), "").expect("written");
        (first, build.join().expect("the build succeeds"))
    });
    assert!(output.contains(&format!("node {lost} was lost; restarting the build")), "{output}");
    cluster.start_daemon(lost, Daemon::Agent);
    cluster.until_nodes("Ready", &["h1", "h2"]);
}

#[test]
#[ignore = "needs root"]
fn services_are_built_and_only_those_that_changed_are_replaced() {
    let cluster = Cluster::start();
    let service = |directory: &str| {
        format!(
            "    build: {directory}\n    init: true\n    network_mode: none\n    stop_grace_period: 1s\n    command: sleep inf\n"
        )
    };
    let compose = format!(
        "name: shop\nservices:\n  web:\n{}  api:\n{}",
        service("./web"),
        service("{context: api, args: [A=1]}")
    );
    let directory = directory_with(&[
        ("compose.yaml", &compose),
        ("web/Dockerfile", "FROM roster-hello\nCOPY page /\n"),
        ("web/page", "one"),
        ("api/Dockerfile", "FROM roster-hello\nARG A\nRUN echo $A > /a\n"),
    ]);
    let file = directory.path().join("compose.yaml").to_string_lossy().into_owned();
    let ids = || {
        let mut ids: Vec<(String, String)> = Vec::new();
        for task in cluster.until_running(2) {
            ids.push((task["name"].to_string(), task["id"].to_string()));
        }
        ids.sort();
        ids
    };
    let output = cluster.ok(&["apply", "--settle=1s", &file]);
    assert!(output.contains("2 to start"), "{output}");
    assert_eq!(cluster.ok(&["exec", "web", "cat", "/page"]), "one");
    assert_eq!(cluster.ok(&["exec", "api", "cat", "/a"]), "1\n");
    let before = ids();

    let same = cluster.ok(&["apply", "--settle=1s", &file]);
    assert!(same.contains("2 to keep") || same.contains("Nothing"), "{same}");
    assert_eq!(ids(), before);

    let named = || cluster.ok(&["image", "inspect", "shop-web", "--format", "{{.Id}}"]);
    let old = named();
    fs::write(directory.path().join("web/page"), "two").expect("written");
    let plan = cluster.rctl(&["plan", &file]);
    assert!(plan.code == 2 && plan.stdout.contains("shop-web@sha256:"), "{plan:?}");
    assert_eq!(named(), old, "a plan gives no names");
    cluster.ok(&["apply", "--settle=1s", &file]);
    assert_eq!(cluster.ok(&["exec", "web", "cat", "/page"]), "two");
    // The earlier revision's image is not pruned, although it has lost its name.
    cluster.ok(&["image", "prune"]);
    cluster.ok(&["rollback", "--settle=1s", "shop"]);
    assert_eq!(cluster.ok(&["exec", "web", "cat", "/page"]), "one");
    cluster.ok(&["rollback", "--settle=1s", "shop"]);
    assert_eq!(cluster.ok(&["exec", "web", "cat", "/page"]), "two");
    let after = ids();
    assert_eq!(after[0], before[0], "the other service goes on");
    assert_ne!(after[1], before[1]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn images_are_named_saved_looked_into_and_cleared_away() {
    let cluster = Cluster::start();
    let directory = directory_with(&[("a", "a"), ("Dockerfile", "FROM roster-hello\nCOPY a /a\nENV B=b\n")]);
    built(&cluster, directory.path(), &["-t", "shop:1"]);
    let output = cluster.ok(&["image", "tag", "shop:1", "registry.example/shop:2"]);
    assert!(output.starts_with("tagged ") && output.contains("registry.example/shop:2 on "), "{output}");
    let history = cluster.ok(&["image", "history", "shop:1"]);
    assert!(history.lines().nth(1).is_some_and(|line| line.ends_with("ENV B=b")), "{history}");
    assert!(history.contains("COPY a /a"), "{history}");
    assert_eq!(
        cluster.ok(&["image", "inspect", "shop:1", "--format", "{{.Architecture}} {{.Os}}"]).trim().split(' ').count(),
        2
    );

    // The base image's layers are saved too, although another program created them.
    let archive = directory.path().join("shop.tar").to_string_lossy().into_owned();
    cluster.ok(&["image", "save", "-o", &archive, "shop:1"]);
    let id = |cluster: &Cluster| cluster.ok(&["image", "inspect", "registry.example/shop:2", "--format", "{{.Id}}"]);
    let before = id(&cluster);
    cluster.ok(&["image", "rm", before.trim()]);
    cluster.ok(&["image", "load", &archive]);
    assert_eq!(id(&cluster), before);

    // The next build takes over the tags that it names. Prune then removes the untagged image.
    fs::write(directory.path().join("a"), "b").expect("written");
    built(&cluster, directory.path(), &["-t", "shop:1", "-t", "registry.example/shop:2"]);
    let pruned = cluster.ok(&["image", "prune"]);
    assert!(pruned.contains("removed ") && pruned.contains("freed "), "{pruned}");
    assert!(!cluster.ok(&["image", "prune"]).contains("removed "));
    assert_ne!(id(&cluster), before);
    let wrong = cluster.rctl(&["image", "tag", "none", "x"]);
    assert!(wrong.code == 1 && wrong.stderr.contains("there is no image none"), "{wrong:?}");
    cluster.down();
}
