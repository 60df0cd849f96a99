//! Every way to add a revision protects the data of the one before.

use roster_tests::{cluster::Cluster, drive::Rctl, ui};
use serde_json::json;

use super::{IDLE, Project};

fn compose(version: u32) -> String {
    format!(
        "name: p
services:
  db: {{image: roster-hello, {IDLE}, volumes: ['data:/data'], environment: {{VERSION: {version}}}}}
  migrate: {{image: roster-hello, command: 'true', profiles: [tools]}}
volumes: {{data: {{x-snapshots: {{every: 1h, max_pause: 1m}}}}}}
"
    )
}

#[test]
#[ignore = "needs root"]
fn each_kind_of_apply_leaves_a_snapshot_for_a_rollback() {
    let cluster = Cluster::start();
    let project = Project::new(&cluster, &compose(1));
    project.ok("apply");
    project.write("compose.yaml", &compose(2));
    let from_page = json!({"kind": "apply", "text": compose(3), "stack": null, "prune": false});
    let changes: [(&str, &dyn Fn()); 4] = [
        ("apply", &|| drop(project.ok("apply"))),
        ("rollback", &|| drop(project.ok("rollback p 2"))),
        ("run", &|| drop(project.ok("run --rm --build migrate"))),
        ("page", &|| _ = ui::act(&mut cluster.rctl_command(&[]), &from_page)),
    ];
    let write = |text: &str| cluster.ok(&["run", "--rm", "p/db", "sh", "-c", &format!("printf {text} > /data/row")]);
    for (name, change) in changes {
        write(name);
        let history = cluster.json(&["history", "p", "-o", "json"]);
        let revision = history.iter().filter_map(|entry| entry["revision"].as_u64()).max().expect("a revision");
        change();
        write("migrated");
        project.ok(&format!("rollback --data --prune --yes p {revision}"));
        assert_eq!(project.ok("exec db cat /data/row"), name);
    }
    project.ok("rm --volumes p");
    for copy in project.ok("volume ls -q").lines() {
        project.ok(&format!("volume rm {copy}"));
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn an_invalid_interval_does_not_turn_off_snapshots() {
    let cluster = Cluster::start();
    let compose =
        |interval| format!("name: p\nx-snapshots: {interval}\nservices: {{web: {{image: roster-hello, {IDLE}}}}}");
    let project = Project::new(&cluster, &compose("weekly"));
    assert_eq!(project.rctl("apply").code, 1);
    project.write("compose.yaml", &compose("daily"));
    project.ok("apply");

    project.write("compose.yaml", &compose("weekly"));
    assert_eq!(project.rctl("apply").code, 1);
    project.write("compose.yaml", &compose("daily"));
    assert_eq!(project.rctl("plan").code, 0);

    project.write("compose.yaml", &compose("false"));
    assert_eq!(project.rctl("plan").code, 2);
    project.ok("apply");
    project.ok("rm p");
    cluster.down();
}
