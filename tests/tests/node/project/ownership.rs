//! Two users, or two projects, whose stacks have the same name.

use std::fs;

use roster_tests::{
    cluster::bin,
    drive::{Output, Rctl},
    lab::cluster::TestCluster,
};

use super::IDLE;
use crate::live::terminal::Terminal;

#[test]
#[ignore = "needs root"]
fn no_command_changes_another_user_s_stack_without_a_question() {
    let cluster = TestCluster::up(1, 1);
    let home = tempfile::tempdir().unwrap();
    let compose = format!(
        "name: app\nservices: {{web: {{image: roster-hello, volumes: ['data:/data'], {IDLE}}}}}\nvolumes: {{data: {{}}}}"
    );
    for user in ["ann", "ben"] {
        let directory = home.path().join(user);
        cluster.ok(&["user", "add", user, "--role=operator", "--out", &directory.join("key").to_string_lossy()]);
        fs::write(directory.join("compose.yaml"), &compose).unwrap();
    }
    let command = |user: &str, line: &str| {
        let mut command = cluster.done(cluster.lab.operator()).command(bin("rctl"));
        command.current_dir(home.path().join(user)).env("NO_COLOR", "1").arg("--credentials=key").args(line.split(' '));
        command
    };
    let script = |user: &str, line: &str| {
        let output = Output::from(command(user, line).output().unwrap());
        assert_eq!(output.code, 0, "{line}: {output:?}");
        output
    };
    let answer = |user: &str, line: &str, reason: &str, keys: &[u8]| {
        let mut terminal = Terminal::start(command(user, line), 24, 200);
        terminal.until("Continue with app?");
        assert!(terminal.shown().contains(reason), "{line}: {}", terminal.shown());
        terminal.type_in(keys);
        terminal.rctl.code()
    };
    script("ann", "apply");
    assert!(!script("ann", "services").stdout.contains("USER"));
    let task = script("ann", "ps -q").stdout;
    let by_id = format!("kill {}", task.trim());
    for line in [
        "apply",
        "rollback",
        "stop",
        "start",
        "restart",
        "rm -v app",
        "rm web",
        "scale web=2",
        "kill web.1",
        &by_id,
        "pause web",
        "unpause web",
        "exec web true",
        "attach web",
        "debug web",
        "cp compose.yaml web:/",
        "commit web copy",
        "port-forward web 8080",
        "run web true",
        "run --build web true",
        "rollout pause web",
        "rollout resume web",
        "rollout undo app/web",
        "rebalance",
        "fault kill web.1",
        "fault squeeze web.1 --freeze --for 1s",
        "volume rm app_data",
        "volume import app_data compose.yaml",
        "volume move app_data --to h1",
        "volume revert app_data",
        "volume snapshot app_data",
        "rollback --data",
        "rollback app/",
        "run --rm -v app_data:/data roster-hello true",
        "create --mount type=volume,source=app_data,target=/data roster-hello",
    ] {
        assert_eq!(answer("ben", line, "last applied by ann", b"\n"), Some(1), "{line}");
    }
    assert_eq!(answer("ann", "apply ../ben/compose.yaml", "from another project", b"\n"), Some(1));
    assert!(script("ben", "exec web true").stderr.contains("set COMPOSE_PROJECT_NAME=NAME"));
    assert!(!cluster.ok(&["events"]).contains("/ben"));

    // After following the advice, every command means the user's own stack.
    fs::write(home.path().join("ben/.env"), "COMPOSE_PROJECT_NAME=own").unwrap();
    assert!(!script("ben", "apply").stderr.contains("last applied"));
    for list in ["ps", "services"] {
        let table = script("ben", list).stdout;
        assert!(["USER", " ann", " ben"].iter().all(|word| table.contains(word)), "{table}");
    }
    assert_eq!(script("ben", "stop").stdout, "own/web\n");

    // A colleague is asked only until their first apply, even one that changes nothing.
    assert_eq!(answer("ben", "apply -p app", "last applied by ann", b"y\n"), Some(0));
    assert_eq!(script("ben", "exec app/web true").stderr, "");
    assert_eq!(script("ann", "ps -q app").stdout, task);
    cluster.ok(&["rm", "-v", "app", "own"]);
    cluster.down();
}
