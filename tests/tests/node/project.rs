//! The edit-apply loop in a project's directory.

mod closed_ports;
mod colleagues;
mod compose_habits;
mod compose_scripts;
mod data_risks;
mod mistakes;
mod ownership;
mod refusals;
mod snapshots;
mod stack_names;
mod stored_directories;
mod viewers;

use std::{fs, process::Command};

use roster_tests::{
    cluster::Cluster,
    drive::{Output, Rctl},
    wait,
};
use tempfile::TempDir;

use crate::live::terminal::Terminal;

const IDLE: &str = "command: sleep inf, init: true, deploy: {update_config: {monitor: 1s}}";

struct Project<'a> {
    cluster: &'a Cluster,
    directory: TempDir,
    cache: TempDir,
}

impl<'a> Project<'a> {
    fn new(cluster: &'a Cluster, compose: &str) -> Self {
        let [directory, cache] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let project = Self { cluster, directory, cache };
        project.write("compose.yaml", compose);
        project
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.directory.path().join(name), text).expect("written");
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self.cluster.rctl_command(&Vec::from_iter(line.split(' ')));
        command.current_dir(self.directory.path()).env("NO_COLOR", "1").env("XDG_CACHE_HOME", self.cache.path());
        command
    }

    fn rctl(&self, line: &str) -> Output {
        self.command(line).output().expect("rctl").into()
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        let output = self.rctl(line);
        assert_eq!(output.code, 0, "{line}: {output:?}");
        output.stdout
    }

    /// Runs a shell script, in which `$RCTL` is the cluster's rctl.
    #[track_caller]
    fn script(&self, script: &str) -> Output {
        let rctl = self.command("--color=never");
        let mut shell = Command::new("sh");
        shell.args(["-ec", script]).current_dir(self.directory.path());
        let words = Vec::from_iter(std::iter::once(rctl.get_program()).chain(rctl.get_args()));
        shell.env("RCTL", words.join(" ".as_ref()));
        shell.envs(rctl.get_envs().filter_map(|(name, value)| Some((name, value?))));
        let output = Output::from(shell.output().expect("sh"));
        assert_eq!(output.code, 0, "{script}: {output:?}");
        output
    }

    fn on_terminal(&self, line: &str) -> Terminal {
        Terminal::start(self.command(line), 24, 80)
    }
}

#[test]
#[ignore = "needs root"]
fn names_mean_the_services_of_the_project() {
    let cluster = Cluster::start();
    let compose =
        |name| format!("name: {name}\nservices:\n  db: &idle {{image: roster-hello, {IDLE}}}\n  blog: *idle\n");
    let (todo, blog) = (Project::new(&cluster, &compose("todo")), Project::new(&cluster, &compose("blog")));
    todo.ok("apply");

    for line in ["exec db env", "rm db", "logs db"] {
        let refused = blog.rctl(line);
        assert!(refused.code == 1 && refused.stderr.contains("as in todo/db"), "{line}: {refused:?}");
    }
    let unparsable = Project::new(&cluster, "services:\n  db: [").rctl("rm db");
    assert!(unparsable.code == 1 && unparsable.stderr.contains("as in todo/db"), "{unparsable:?}");
    assert!(blog.ok("run --rm db env").contains("ROSTER_STACK=blog"));
    blog.ok("down");
    let other = Project::new(&cluster, "name: other\nservices: {web: {image: roster-hello}}");
    assert_eq!(other.rctl("exec db env").code, 1);
    let entered = other.rctl("exec --yes db env");
    assert!(entered.stdout.contains("ROSTER_STACK=todo") && entered.stderr.contains("db means todo/db"), "{entered:?}");
    let mut asked = other.on_terminal("rm db");
    asked.until("Continue with todo?");
    asked.type_in(b"\n");
    assert_eq!(asked.rctl.code(), Some(1));
    assert!(blog.rctl("restart").stderr.contains("blog, is not deployed"));
    let stopped = blog.rctl("stop");
    assert!(stopped.code == 0 && stopped.stderr.contains("not deployed, and therefore skipped: blog"), "{stopped:?}");
    cluster.until_running(2);

    blog.ok("apply");
    assert!(blog.ok("exec db.1 env").contains("ROSTER_STACK=blog"));
    for line in ["logs", "why", "top", "restart"] {
        assert!(!blog.ok(line).contains("todo"));
    }
    for line in ["network why db blog", "rebalance db", "fault squeeze db.1 --cpus 0.5 --for 1s", "diff 1..1"] {
        assert!(!blog.ok(line).contains("todo"));
    }
    assert!(blog.rctl("rollback").stderr.contains("stack blog has no earlier revision"));
    assert!(blog.rctl("rollback db").stderr.contains("`rctl rollout undo db`"));
    // One of the services has the project's name.
    assert_eq!(blog.ok("stop").lines().filter(|line| line.starts_with("blog/")).count(), 2);
    assert_eq!(blog.ok("services -q --filter stopped=false"), "todo/blog\ntodo/db\n");
    blog.ok("start");

    let mut shell = blog.on_terminal("exec db sh");
    shell.until("# ");
    shell.type_in(b"exit 7\n");
    assert_eq!(shell.rctl.code(), Some(7));

    blog.ok("kill db");
    let warnings = blog.ok("events --filter container=db --filter event=warn");
    // The exit code stands between the two if the agent has reported it before the signal was recorded.
    let names_sender = |line: &str| line.contains("db.1 got the signal SIGKILL") && line.contains(" (by ");
    assert!(warnings.lines().any(names_sender), "{warnings}");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn one_service_is_built_applied_or_run_with_its_edited_sources() {
    let cluster = Cluster::start();
    let project = Project::new(
        &cluster,
        &format!(
            "name: p
services:
  db: {{image: roster-hello, {IDLE}}}
  web: {{build: ., depends_on: [db], {IDLE}}}
  worker: {{build: ., {IDLE}}}
  migrate: {{build: ., command: cat /version, profiles: [tools]}}
"
        ),
    );
    project.write("Dockerfile", "FROM roster-hello\nCOPY version /\n");
    project.write("version", "1");
    project.ok("apply web");
    assert_eq!(project.ok("services -q"), "p/db\np/web\n");
    project.ok("apply --build");
    let applied_on_terminal = |line: &str| {
        let mut apply = project.on_terminal(line);
        assert_eq!(apply.rctl.code(), Some(0));
        apply.until(" up.\r\n");
        apply.remaining_lines()
    };
    let unchanged = applied_on_terminal("apply");
    assert_eq!(unchanged.len(), 2, "{unchanged:#?}");
    assert!(project.ok("apply").contains("= p/db"), "a script gets the whole plan");

    project.write("version", "2");
    assert!(project.ok("build web").lines().all(|line| line.starts_with("built p-web@")));
    let deployed = project.rctl("run --rm web cat /version");
    assert!(deployed.stdout == "1" && deployed.stderr.contains("--build uses the edited sources"), "{deployed:?}");
    assert_eq!(project.ok("run --rm --build web cat /version"), "2");
    let versions = || project.ok("exec web cat /version") + &project.ok("exec worker cat /version");
    assert_eq!(versions(), "11");
    project.ok("apply -f compose.yaml web");
    assert_eq!(versions(), "21");
    assert_eq!(project.rctl("rollback --dry-run --prune p 3").code, 0, "the revision has the whole stack");
    assert_eq!(project.ok("run --rm migrate"), "2", "a service that is not deployed is no image");
    assert_eq!(project.ok("run --rm --build migrate"), "2");
    project.write("version", "3");
    let changed = applied_on_terminal("apply").join("\n");
    assert!(changed.starts_with("Building ") && changed.contains("~ p/web") && !changed.contains("p/db"), "{changed}");
    assert!(project.rctl("apply wbe").stderr.contains("no service \"wbe\", only db, web, worker"));
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_crash_is_explained_and_rolled_back() {
    let cluster = Cluster::start();
    let compose = |script| {
        format!(
            "name: p\nservices:\n  web: {{image: roster-hello, init: true, ports: ['5432:8080', '8080:8080'], command: [sh, -c, '{script}']}}\n"
        )
    };
    let project = Project::new(&cluster, &compose("exec serve"));
    let applied = project.rctl("apply -d --wait");
    let url = applied.stderr.split_whitespace().find(|word| word.starts_with("http://")).expect("an address");
    cluster.netns.get(url).expect("it can be opened");
    assert!(applied.stderr.contains(":5432") && applied.stderr.matches("http://").count() == 1, "{applied:?}");

    project.write("compose.yaml", &compose("echo no module $$((6*7)); exit 1"));
    let mut apply = project.on_terminal("apply");
    assert_eq!(apply.rctl.code(), Some(3));
    apply.until("To roll back: rctl rollback p 1");
    assert_eq!(apply.shown().matches("| no module 42").count(), 1, "{}", apply.shown());
    assert!(project.ok("why").contains("| no module 42"));
    assert!(project.rctl("logs").stderr.contains("--- web.1 on vm1: exited with code 1"));
    for line in ["ps -a", "services", "events", "incidents", "why", "history", "node ls", "image ls"] {
        let mut terminal = project.on_terminal(line);
        assert_eq!(terminal.rctl.code(), Some(0));
        terminal.until("\n");
        assert!(terminal.shown().lines().all(|line| line.chars().count() <= 80), "{}", terminal.shown());
    }
    // Otherwise the earlier version would return, which ends the wait.
    let retried = "deploy: {update_config: {failure_action: continue}}, init:";
    project.write("compose.yaml", &compose("echo no module $$((6*7)); exit 1").replace("init:", retried));
    let mut interrupted = project.on_terminal("apply --timeout 5m");
    interrupted.until("| no module 42");
    interrupted.type_in(&[3]);
    assert_eq!(interrupted.rctl.code(), Some(130));
    wait::until("the output again", || {
        Some(interrupted.shown())
            .filter(|shown| shown.matches("| no module 42").count() == 2)
            .ok_or(interrupted.shown())
    });

    project.write("compose.yaml", &compose("exit 2"));
    let failed = project.rctl("apply --rollback-on-failure");
    assert!(failed.code == 3 && failed.stderr.contains("was rolled back to revision 1"), "{failed:?}");
    cluster.netns.get(url).expect("it serves again");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn passwords_stay_out_of_plans_and_off_the_disk() {
    let cluster = Cluster::start();
    let compose = |password| {
        format!(
            "name: p
services:
  web: {{image: roster-hello, {IDLE}, secrets: [{{source: token, x-env: TOKEN}}],
    environment: {{DB_PASSWORD: {password}, URL: 'db://ann:{password}@db'}}}}
secrets: {{token: {{file: token}}}}
"
        )
    };
    let project = Project::new(&cluster, &compose("hunter2"));
    project.write("token", "a\0b");
    assert!(project.rctl("plan").stderr.contains("it contains a NUL byte"));
    project.write("token", "open-sesame\r\n");
    project.ok("apply");
    project.write("compose.yaml", &compose("hunter3"));
    for text in ["apply", "history p 2", "diff p 1..2"].map(|line| project.ok(line)) {
        assert!(text.contains("environment.URL: *** → ***") && !text.contains("hunter"), "{text}");
    }
    assert!(project.ok("history --show-secrets p 2").contains("hunter2 → hunter3"));

    assert!(project.ok("exec web env").contains("TOKEN=open-sesame\n"));
    assert!(!project.ok("inspect -o json web").contains("open-sesame"));
    project.ok("commit web.1 copy");
    project.ok("kill web");
    wait::until("the failed container to be kept", || {
        Some(project.rctl("debug --info web.1")).filter(|output| output.code == 0).ok_or("not yet")
    });
    let found = Output::from(
        Command::new("grep")
            .args(["-rl", "open-sesame"])
            .arg(cluster.path("agent"))
            .arg(cluster.path("controller"))
            .output()
            .expect("grep"),
    );
    assert_eq!((found.code, found.stdout.as_str()), (1, ""), "{found:?}");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_rollback_restores_a_secret_that_an_earlier_apply_has_broken() {
    let cluster = Cluster::start();
    let compose = "name: p
services:
  db: {image: roster-hello, init: true, command: sh -c '$$CHECK && sleep inf', secrets: [{source: check, x-env: CHECK}]}
secrets: {check: {file: check}}
";
    let project = Project::new(&cluster, compose);
    project.write("check", "true");
    project.ok("apply");
    project.write("check", "false");
    project.ok("apply -d");
    let failed = project.rctl("apply --rollback-on-failure");
    assert!(failed.code == 3 && failed.stderr.contains("rolled back to its earlier secrets"), "{failed:?}");
    assert!(project.ok("exec db env").contains("CHECK=true\n"));
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn filtered_events_are_grouped_only_on_a_terminal() {
    let cluster = Cluster::start();
    let service = "image: roster-hello, command: 'false', deploy: {restart_policy: {delay: 10ms, max_attempts: 3}}";
    let project = Project::new(&cluster, &format!("name: todo\nservices:\n  web: {{{service}}}\n"));
    project.ok("apply --detach");
    let failures = "events -o wide --filter container=web --filter action=fail";
    wait::until("a line for each failure", || {
        let lines = project.ok(failures);
        if lines.lines().count() == 4 { Ok(()) } else { Err(lines) }
    });
    let mut grouped = project.on_terminal(failures);
    grouped.until("(4 times since");
    assert_eq!(grouped.rctl.code(), Some(0));
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn pruning_all_images_lists_the_only_copies_and_asks() {
    let cluster = Cluster::start();
    let project = Project::new(&cluster, &format!("name: p\nservices: {{db: {{image: roster-hello, {IDLE}}}}}"));
    project.write("Dockerfile", "FROM roster-hello\nENV A=1\n");
    project.ok("apply");
    project.ok("build -t grader:1 .");
    let mut asked = project.on_terminal("image prune -a");
    asked.until("[y/N]");
    assert!(asked.shown().contains("grader:1") && !asked.shown().contains("roster-hello"), "{}", asked.shown());
    asked.type_in(b"\n");
    assert_eq!(asked.rctl.code(), Some(1));

    let unconfirmed = project.rctl("system prune -a");
    assert!(unconfirmed.code == 1 && unconfirmed.stderr.contains("pulled again: grader:1"), "{unconfirmed:?}");

    let script = project.rctl("image prune -a");
    assert!(script.code == 0 && script.stderr.contains("pulled again: grader:1"), "{script:?}");
    assert!(!project.ok("image ls").contains("grader"));
    assert!(project.ok("events").contains("including grader:1 (by "));
    cluster.down();
}
