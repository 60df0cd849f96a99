//! `rctl image import`.

use std::process::Stdio;

use roster_tests::{cluster::Cluster, drive::Rctl};

use super::{directory_with, no_traces};

#[test]
#[ignore = "needs root"]
fn files_of_a_container_become_an_image() {
    let cluster = Cluster::start();
    let service = |name: &str, image: &str| {
        format!(
            "  {name}: {{image: {image}, command: sleep inf, init: true, network_mode: none, stop_grace_period: 1s}}\n"
        )
    };
    cluster.apply(&format!("name: c\nservices:\n{}", service("c", "roster-hello")));
    cluster.until_running(1);
    cluster.ok(&["exec", "c", "sh", "-c", "echo here > /marked; ln /marked /again; chown 7:8 /marked"]);
    let directory = directory_with(&[("text", "no archive")]);
    let path = |name: &str| directory.path().join(name).to_string_lossy().into_owned();
    cluster.ok(&["export", "c", "-o", &path("c.tar")]);
    let changes = ["-c", "CMD [\"cat\", \"/marked\"]", "-c", "ENV A=1", "-m", "as it was"];
    let output = cluster.ok(&[&["image", "import", &path("c.tar"), "made:1"], &changes[..]].concat());
    assert!(output.starts_with("imported made:1 on vm1"), "{output}");
    cluster.apply(&format!("name: c\nservices:\n{}{}", service("c", "roster-hello"), service("made", "made:1")));
    cluster.until_running(2);
    let seen = cluster.ok(&["exec", "made", "sh", "-c", "cat /marked; stat -c '%u:%g %h' /again; echo $A"]);
    assert_eq!(seen, "here\n7:8 2\n1\n");
    assert!(cluster.ok(&["image", "inspect", "made:1", "--format", "{{.Config.Cmd}}"]).contains("/marked"));
    assert!(cluster.ok(&["image", "history", "made:1"]).contains("rctl image import"));

    // A compressed archive from stdin, without a name.
    let mut packed = std::process::Command::new("gzip").args(["-c", &path("c.tar")]).stdout(Stdio::piped()).spawn();
    let packed = packed.as_mut().expect("gzip");
    let mut import = cluster.rctl_command(&["image", "import", "-"]);
    let import = import.stdin(packed.stdout.take().expect("a pipe")).output().expect("rctl");
    assert!(import.status.success() && import.stdout.starts_with(b"imported sha256:"), "{import:?}");
    assert!(packed.wait().expect("waited").success());

    for (file, words) in [("text", "not a usable image"), ("none", "cannot open the archive")] {
        let output = cluster.rctl(&["image", "import", &path(file), "x"]);
        assert!(output.code == 1 && output.stderr.contains(words), "{output:?}");
    }
    let output = cluster.rctl(&["image", "import", "-c", "RUN make", &path("c.tar"), "x"]);
    assert!(output.code == 1 && output.stderr.contains("RUN is not one of"), "{output:?}");
    no_traces(&cluster);
    cluster.down();
}
