//! Images for a CPU architecture that no node has. `controller/tests/server/architectures.rs` has mixed clusters.

use std::process::Command;

use roster_tests::{drive::Rctl, lab::cluster::TestCluster, wait};

/// Writes `image.tar`, with the image `foreign:1`.
const ARCHIVE: &str = r#"
    echo text > file && tar cf layer.tar file
    printf '{"architecture":"s390x","os":"linux","rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
        "$(sha256sum < layer.tar | cut -d' ' -f1)" > config.json
    echo '[{"Config":"config.json","RepoTags":["foreign:1"],"Layers":["layer.tar"]}]' > manifest.json
    tar cf image.tar manifest.json config.json layer.tar"#;

const STACK: &str = "name: far
services:
  web: {image: 'foreign:1', command: [/program]}
  agent: {image: 'foreign:1', command: [/program], deploy: {mode: global}}
";

#[test]
#[ignore = "needs root"]
fn why_and_ps_name_the_architectures_when_no_node_can_run_an_image() {
    let cluster = TestCluster::up(3, 1);
    let directory = tempfile::tempdir().expect("a directory");
    assert!(Command::new("sh").args(["-ec", ARCHIVE]).current_dir(&directory).status().expect("a shell").success());
    cluster.ok(&["image", "load", &directory.path().join("image.tar").to_string_lossy()]);

    let reason = format!("has the architecture {}, but the image is only for s390x", std::env::consts::ARCH);
    let file = cluster.spec(STACK).to_string_lossy().into_owned();
    let plan = cluster.rctl(&["plan", &file]);
    assert!(plan.stdout.contains(&reason), "{plan:?}");
    cluster.ok(&["apply", "--detach", &file]);
    for command in [&["why", "far/web"][..], &["why", "far/agent"], &["ps"]] {
        wait::until("the reason", || {
            let output = cluster.ok(command);
            if output.contains(&reason) { Ok(()) } else { Err(output) }
        });
    }
}
