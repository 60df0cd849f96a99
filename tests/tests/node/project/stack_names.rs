//! `NAME/` means a stack in every command, also if one of its services has the same name.

use roster_tests::cluster::Cluster;

use super::{IDLE, Project};

#[test]
#[ignore = "needs root"]
fn every_command_takes_a_stack_with_a_slash() {
    let cluster = Cluster::start();
    let compose = |version: u32| {
        format!(
            "name: app\nservices:\n  app: {{image: roster-hello, {IDLE}}}\n  \
             store: {{image: roster-hello, {IDLE}, volumes: ['data:/data'], environment: {{VERSION: {version}}}}}\n\
             volumes: {{data: {{}}}}\n"
        )
    };
    let project = Project::new(&cluster, &compose(1));
    project.ok("apply");
    project.write("compose.yaml", &compose(2));
    project.ok("apply");

    // Each of these acts on the service `store` too, which it would not if it took the name for the service `app`.
    let commands = [
        "ps app/ -o json",
        "services app/ -o json",
        "why app/ -o json",
        "events app/ -o json",
        "history app/ 1 -o json",
        "diff app/ 1..2 -o json",
        "inspect --compose app/",
        "config -p app/",
        "top app/",
        "stats --no-stream app/ -o json",
        "rollout status app/ -o json",
        "pause app/",
        "unpause app/",
        "kill -s CONT app/",
        "rollback app/ 1 --dry-run",
        "stop app/",
        "start app/",
        "restart app/",
    ];
    for line in commands {
        let output = project.rctl(line);
        let is_plan = line.contains("--dry-run") && output.code == 2;
        assert!(output.code == 0 || is_plan, "{line}: {output:?}");
        assert!(output.stdout.contains("store") || output.stderr.contains("store"), "{line}: {output:?}");
    }
    // These have nothing to report about an idle stack.
    for line in ["logs app/", "incidents app/", "stats --since 1H app/", "rebalance --dry-run app/"] {
        project.ok(line);
    }
    project.ok("backup app/ -o app.tar");
    assert!(project.ok("restore --dry-run -p app/ app.tar").contains("app_data"));
    let needing_a_part = [
        "exec app/ true",
        "scale app/=1",
        "cp app/:/etc/hostname copied",
        "run app/ true",
        "volume snapshot app/",
        "volume rm --force app_data app/",
    ];
    for line in needing_a_part {
        let output = project.rctl(line);
        assert!(output.code == 1 && output.stderr.contains("whole stack"), "{line}: {output:?}");
    }
    // A service's name does not become a stack's.
    let commands =
        ["ps", "services", "history", "events", "inspect --compose", "rollout status", "backup -o b.tar", "stop", "rm"];
    for command in commands {
        assert_eq!(project.rctl(&format!("{command} store/")).code, 1, "{command}");
    }
    assert!(!project.ok("ps app -o json").contains("store"));

    for line in ["rm app", "rm -v app", "rm -v app/app app/store"] {
        assert_eq!(project.rctl(line).code, 1, "{line}");
    }
    assert_eq!(project.ok("services -q").lines().count(), 2);
    assert_eq!(project.ok("volume ls -q"), "app_data\n");
    project.ok("rm -v app/");
    assert_eq!([project.ok("services -q"), project.ok("volume ls -q")], ["", ""]);
}
