//! Build inputs other than the main context directory, set by flags and by a Compose file.

use roster_tests::{cluster::Cluster, drive::Rctl};

use super::{built, directory_with};

const LOOK: &str = "\
FROM tools AS tools
FROM base
COPY --from=tools / /tools/
COPY --from=files dir/b /b
RUN --mount=type=bind,from=files,target=/files cat /files/dir/b > /bound
RUN grep -w db /etc/hosts > /found; ulimit -n >> /found; df -m /dev/shm | awk 'NR==2 {print $2}' >> /found; \\
    ls /sys/class/net | wc -l >> /found
RUN --mount=type=secret,id=key cat /run/secrets/key >> /found
";
const FOUND: &str = "cat /found /b /bound /tools/t /base";

#[test]
#[ignore = "needs root"]
fn names_hosts_limits_and_networks_are_given_by_flags() {
    let cluster = Cluster::start();
    let directory =
        directory_with(&[("Dockerfile", LOOK), ("files/dir/b", "b\n"), ("tools/t", "tool\n"), ("key", "geheim\n")]);
    let inside = |name: &str| directory.path().join(name).display().to_string();
    let (files, tools) = (format!("files={}", inside("files")), format!("tools={}", inside("tools")));
    let base = super::directory_with(&[("Dockerfile", "FROM roster-hello\nRUN echo base > /base\n")]);
    built(&cluster, base.path(), &["-t", "built:1"]);
    let secret = format!("id=key,src={}", inside("key"));
    let contexts =
        ["--build-context", &files, "--build-context", &tools, "--build-context", "base=docker-image://built:1"];
    let around = ["--add-host", "db:10.0.0.5", "--ulimit", "nofile=77", "--shm-size", "32m", "--network", "none"];
    let all = [&["-t", "look", "--secret", &secret], &contexts[..], &around].concat();
    built(&cluster, directory.path(), &all);
    let again = built(&cluster, directory.path(), &all);
    assert!(again.lines().filter(|line| line.starts_with('[')).all(|line| line.ends_with(": cached")), "{again}");
    cluster.apply("name: s\nservices:\n  s: {image: look, command: sleep inf, init: true, stop_grace_period: 1s}\n");
    cluster.until_running(1);
    assert_eq!(cluster.ok(&["exec", "s", "sh", "-c", FOUND]), "10.0.0.5\tdb\n77\n32\n1\ngeheim\nb\nb\ntool\nbase\n");

    let output = built(&cluster, base.path(), &["-t", "x:y", "--build-arg", "NOPE=1", "--progress=plain"]);
    assert!(output.starts_with("warning: ") && output.contains("Dockerfile has no ARG NOPE\n"), "{output}");
    let refused = cluster.rctl(&["build", &base.path().to_string_lossy(), "--no-cache", "-t", "a:b:c"]);
    assert!(
        refused.code == 1 && refused.stderr.starts_with("error: cannot build: \"a:b:c\" does not name"),
        "{refused:?}"
    );
    let host = super::directory_with(&[(
        "Dockerfile",
        "FROM roster-hello\nRUN ls /sys/class/net | wc -l > /n; test $(cat /n) -gt 2\n",
    )]);
    built(&cluster, host.path(), &["--network", "host"]);
    let refused = cluster.rctl(&["build", &inside(""), "--build-context", "files=/none/there"]);
    assert_eq!(refused.code, 1, "{refused:?}");
    assert!(refused.stderr.contains("cannot build from /none/there"), "{refused:?}");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_compose_file_gives_the_same() {
    let cluster = Cluster::start();
    let directory = directory_with(&[
        ("app/Dockerfile", LOOK),
        ("files/dir/b", "b\n"),
        ("tools/t", "tool\n"),
        ("key", "geheim\n"),
        ("base/Dockerfile", "FROM roster-hello\nRUN echo base > /base\n"),
        (
            "compose.yaml",
            "name: s
services:
  app:
    build:
      context: app
      additional_contexts: {files: files, tools: tools, base: 'service:base'}
      secrets: [{source: kept, target: key}]
      extra_hosts: ['db=10.0.0.5']
      ulimits: {nofile: 77}
      shm_size: 32m
      network: none
    command: sleep inf
    init: true
    stop_grace_period: 1s
  base:
    build: base
    command: sleep inf
    init: true
    stop_grace_period: 1s
secrets:
  kept: {file: key}
",
        ),
    ]);
    let spec = directory.path().join("compose.yaml").display().to_string();
    cluster.ok(&["apply", "--settle=1s", &spec]);
    let found = "10.0.0.5\tdb\n77\n32\n1\ngeheim\nb\nb\ntool\nbase\n";
    assert_eq!(cluster.ok(&["exec", "app", "sh", "-c", FOUND]), found);
    let planned = cluster.ok(&["plan", &spec]);
    assert!(planned.contains("Nothing to do: stack s already matches the file."), "{planned}");
    // An image that is built only for a plan gets no name.
    std::fs::write(directory.path().join("base/Dockerfile"), "FROM roster-hello\nRUN echo new > /base\n")
        .expect("ours");
    let planned = cluster.rctl(&["plan", &spec]).stdout;
    assert!(planned.ends_with("Plan: 0 to start, 2 to replace, 0 to stop, 0 to keep.\n"), "{planned}");
    cluster.down();
}
