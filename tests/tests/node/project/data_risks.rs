//! An apply asks before it changes a service's data in a way that the file does not show.

use std::fs;

use roster_tests::{cluster::Cluster, drive::Rctl, wait};

use super::{IDLE, Project};
use crate::images::registry::{REGISTRY, Registry};

#[track_caller]
fn decline(project: &Project<'_>, question: &str) {
    let mut apply = project.on_terminal("apply");
    apply.until(question);
    apply.type_in(b"\n");
    assert_eq!(apply.rctl.code(), Some(1), "{}", apply.shown());
}

#[test]
#[ignore = "needs root"]
fn a_moved_tag_and_its_moved_volume_are_named_before_a_database_is_replaced() {
    let cluster = Cluster::start();
    let image = format!("{REGISTRY}/db:alpine");
    let compose =
        format!("name: shop\nservices:\n  db: {{image: '{image}', {IDLE}}}\n  tool: {{image: '{image}', {IDLE}}}\n");
    let project = Project::new(&cluster, &compose);
    let storage = tempfile::tempdir().unwrap();
    let _registry = Registry::start(&cluster, storage.path());
    // Only the registry has the image afterwards.
    let publish = |volume: &str| {
        project.write("Dockerfile", &format!("FROM roster-hello\nVOLUME {volume}\n"));
        project.ok(&format!("build -t {image} ."));
        wait::until("the registry to take the image", || {
            let pushed = cluster.rctl(&["push", &image]);
            if pushed.code == 0 { Ok(()) } else { Err(pushed) }
        });
        project.ok(&format!("image rm {image}"));
    };
    publish("/db/data");
    project.ok("apply");
    project.ok("exec db touch /db/data/rows");
    publish("/db");

    let warnings = wait::until("the node to report the write", || {
        let plan = project.rctl("plan");
        if plan.stderr.contains("shop/db: the tag") { Ok(plan.stderr) } else { Err(plan) }
    });
    assert!(warnings.contains("/db/data is no longer mounted; its data stays in _shop_db.1_"), "{warnings}");
    assert!(!warnings.contains("shop/tool: the tag") && !warnings.contains("_shop_tool"), "{warnings}");
    decline(&project, "Replace shop/db with the newer image?");
    project.ok("exec db ls /db/data/rows");

    project.write("compose.yaml", &compose.replace("image:", "pull_policy: missing, image:"));
    assert_eq!(project.rctl("plan").code, 0);
    project.write("compose.yaml", &compose.replace("image:", "pull_policy: always, image:"));
    assert!(!project.rctl("plan").stderr.contains("has moved"));
    project.write("compose.yaml", &compose);
    let applied = project.rctl("apply");
    assert!(applied.code == 0 && applied.stderr.contains("has moved"), "{applied:?}");
    project.ok("rm --volumes shop");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_terminal_is_asked_before_a_volume_with_a_found_snapshot_starts_empty() {
    let mut cluster = Cluster::start();
    let compose = format!(
        "name: shop\nservices: {{db: {{image: roster-hello, {IDLE}, volumes: ['data:/data']}}}}\nvolumes: {{data: }}\n"
    );
    cluster.apply(&compose);
    cluster.ok(&["volume", "snapshot", "shop_data", "old"]);
    cluster.ok(&["rm", "--volumes", "shop"]);
    cluster.stop_controller();
    fs::remove_dir_all(cluster.path("controller")).unwrap();
    cluster.start_controller();
    wait::until("the snapshot to be found", || {
        let listed = cluster.rctl(&["volume", "ls"]);
        if listed.stdout.contains("snapshot found") { Ok(()) } else { Err(listed) }
    });

    decline(&Project::new(&cluster, &compose), "Start shop/db without the data in shop_data.snapshot-old?");
    assert!(cluster.tasks().is_empty());
    cluster.ok(&["volume", "rm", "shop_data.snapshot-old"]);
    cluster.down();
}
