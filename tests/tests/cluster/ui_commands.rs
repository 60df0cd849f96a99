//! Each action of the web page has the same effect as the "Equivalent command" that its dialog shows.

use std::{collections::BTreeSet, fs, path::Path};

use roster_tests::{
    cluster::bin,
    drive::{Output, Rctl, is_running, pid},
    lab::cluster::TestCluster,
    ui::{Server, Session},
    wait,
};
use serde_json::{Value, json};

/// Stands for the stack's name in commands, actions and results. One service has the same name.
const NAME: &str = "NAME";
const UNCHANGED: &str = "NAME: 1, 1; db: 1";

struct Case {
    /// Run before the action. `v1.yaml` is already applied.
    before: &'static [&'static str],
    action: Value,
    /// The result of [`Trial::describe`].
    expected: String,
}

fn case(before: &'static [&'static str], action: Value, expected: &str) -> Case {
    Case { before, action, expected: expected.to_owned() }
}

fn cases() -> Vec<Case> {
    let (stack, service) = (json!({"stack": "NAME"}), json!({"service": "NAME/NAME"}));
    let container = json!({"container": {"id": "CONTAINER", "name": "NAME-box"}});
    let apply = |prune| json!({"kind": "apply", "text": compose(2, ""), "stack": "NAME", "prune": prune});
    let with = |addition| format!("{UNCHANGED}; {addition}");
    const RUN: &str = "run -d --init --name NAME-box roster-hello";
    const CANARY: &str = "apply -p NAME canary.yaml";
    vec![
        case(&[], apply(false), "NAME: 2 new, 2 new; db: 1"),
        case(&[], apply(true), "NAME: 2 new, 2 new"),
        case(
            &["apply -p NAME compose.yaml"],
            json!({"kind": "rollback", "stack": "NAME", "revision": 1}),
            "NAME: 1 new, 1 new; db: 1",
        ),
        case(&[], json!({"kind": "scale", "service": "NAME/NAME", "replicas": 3}), "NAME: 1, 1, 1 new; db: 1"),
        case(&[], json!({"kind": "restart", "service": "NAME/NAME"}), "NAME: 1 new, 1 new; db: 1"),
        case(&[], json!({"kind": "stop", "target": stack}), "NAME: ; db: "),
        case(&[], json!({"kind": "stop", "target": service}), "NAME: ; db: 1"),
        case(&["stop NAME/"], json!({"kind": "start", "target": stack}), "NAME: 1 new, 1 new; db: 1 new"),
        case(&["stop NAME/"], json!({"kind": "start", "target": service}), "NAME: 1 new, 1 new; db: "),
        case(&[], json!({"kind": "remove", "target": stack}), ""),
        case(&[], json!({"kind": "remove", "target": service}), "db: 1"),
        case(&[RUN], json!({"kind": "stop", "target": container}), &with("the container is stopped")),
        case(&[RUN, "stop NAME-box"], json!({"kind": "start", "target": container}), &with("the container runs")),
        case(&[RUN], json!({"kind": "remove", "target": container}), UNCHANGED),
        case(&[CANARY], json!({"kind": "resume", "service": "NAME/NAME"}), "NAME: 2, 2 new; db: 1"),
        case(&[CANARY], json!({"kind": "undo", "service": "NAME/NAME"}), "NAME: 1, 1 new; db: 1"),
        case(&[], json!({"kind": "drain", "node": "h2"}), &with("h2 is not active")),
        case(&["node drain h2"], json!({"kind": "activate", "node": "h2"}), UNCHANGED),
        case(&[], json!({"kind": "kill", "replica": "NAME/NAME.2"}), "NAME: 1, 1 new; db: 1"),
        case(&[], json!({"kind": "freeze", "replica": "NAME/db.1", "seconds": 300}), &with("db.1 frozen for 300 s")),
        case(
            &[],
            json!({"kind": "loss", "node": "h2", "percent": 1, "seconds": 200}),
            &with("h2 slowed down (loss 1 %) for 200 s"),
        ),
        case(&["fault squeeze NAME/db.1 --freeze --for 300s"], json!({"kind": "end_fault", "id": "FAULT"}), UNCHANGED),
        case(&[], json!({"kind": "cut", "node": "h2", "seconds": 8}), &with("h2 cut off from everybody for 8 s")),
    ]
}

/// A file with only the service that is named like the stack.
fn compose(version: u32, more: &str) -> String {
    format!("services:\n{}", service(NAME, 2, version, more))
}

fn service(name: &str, replicas: u32, version: u32, more: &str) -> String {
    format!(
        "  {name}:
    image: roster-hello
    init: true
    environment: {{VERSION: {version}}}
    deploy: {{replicas: {replicas}, update_config: {{monitor: 100ms}}, placement: {{constraints: [node.id == h1]}}}}
    {more}
"
    )
}

/// One run of a case, with a stack of its own.
struct Trial<'a> {
    cluster: &'a TestCluster,
    directory: &'a Path,
    stack: String,
}

impl Trial<'_> {
    fn prepare(&self, case: &Case) {
        let files = [
            ("v1.yaml", compose(1, "") + &service("db", 1, 1, "")),
            ("compose.yaml", compose(2, "")),
            ("canary.yaml", compose(2, "x-canary: 1")),
        ];
        for (file, text) in files {
            fs::write(self.directory.join(file), text.replace(NAME, &self.stack)).unwrap();
        }
        self.run("apply -p NAME v1.yaml");
        case.before.iter().for_each(|arguments| self.run(arguments));
    }

    fn run(&self, arguments: &str) {
        let arguments = arguments.replace(NAME, &self.stack);
        let mut rctl = self.cluster.rctl_command(&Vec::from_iter(arguments.split(' ')));
        let output = Output::from(rctl.current_dir(self.directory).output().unwrap());
        assert_eq!(output.code, 0, "rctl {arguments}: {output:?}");
    }

    fn faults(&self) -> Vec<Value> {
        self.cluster.json(&["fault", "ls", "-o", "json"])
    }

    fn container(&self) -> Option<Value> {
        self.cluster.all_tasks().into_iter().find(|task| task["container"] == true)
    }

    /// Fills in the stack's name, and the ids that the cluster has chosen.
    fn complete(&self, action: &Value) -> Value {
        let mut action = action.to_string().replace(NAME, &self.stack);
        if let Some(task) = self.container() {
            action = action.replace("CONTAINER", &format!("{}/{}", text(&task, "stack"), text(&task, "service")));
        }
        if let Some(fault) = self.faults().first() {
            action = action.replace("FAULT", text(fault, "id"));
        }
        serde_json::from_str(&action).unwrap()
    }

    fn running_tasks(&self) -> Vec<Value> {
        self.cluster.tasks().into_iter().filter(is_running).collect()
    }

    /// Lists the services with the version of each running replica, then the container, drained nodes and faults. A
    /// replica is "new" if its process is not one of `earlier`.
    fn describe(&self, earlier: &BTreeSet<u32>) -> String {
        let (mut parts, tasks) = (Vec::new(), self.running_tasks());
        for service in self.cluster.json(&["services", "-o", "json"]) {
            let replicas = tasks.iter().filter(|task| task["service"] == service["service"]).map(pid);
            let suffix = |pid| if earlier.contains(&pid) { "" } else { " new" };
            let mut replicas = Vec::from_iter(replicas.map(|pid| format!("{}{}", read_version(pid), suffix(pid))));
            replicas.sort();
            parts.push(format!("{}: {}", text(&service, "service"), replicas.join(", ")).replace(&self.stack, NAME));
        }
        parts.sort();
        if let Some(task) = self.container() {
            parts.push(format!("the container {}", if is_running(&task) { "runs" } else { "is stopped" }));
        }
        for node in self.cluster.json(&["node", "ls", "-o", "json"]) {
            if !text(&node, "availability").eq_ignore_ascii_case("active") {
                parts.push(format!("{} is not active", text(&node, "name")));
            }
        }
        for fault in self.faults() {
            let [since, until] = ["since", "until"].map(|key| text(&fault, key).parse::<jiff::Timestamp>().unwrap());
            parts.push(format!("{} for {} s", text(&fault, "what"), until.duration_since(since).as_secs()));
        }
        parts.join("; ")
    }

    fn clean_up(&self) {
        // A partitioned node cannot be told to end its fault, which expires instead.
        if self.faults().iter().any(|fault| fault["kind"] != "cut") {
            self.run("fault end --all");
        }
        wait::until("the faults to end", || self.faults().pop().map_or(Ok(()), Err));
        self.run("node activate h2");
        if self.container().is_some() {
            self.run("rm --force NAME-box");
        }
        if !self.cluster.json(&["services", "-o", "json"]).is_empty() {
            self.run("rm NAME/");
        }
    }
}

fn text<'a>(object: &'a Value, key: &str) -> &'a str {
    object[key].as_str().unwrap_or_else(|| panic!("no {key} in {object}"))
}

fn read_version(pid: u32) -> String {
    match fs::read_to_string(format!("/proc/{pid}/environ")) {
        Ok(all) => all.split('\0').find_map(|variable| variable.strip_prefix("VERSION=")).unwrap_or("none").to_owned(),
        Err(error) => error.to_string(),
    }
}

#[test]
#[ignore = "needs root"]
fn each_action_and_its_equivalent_command_have_the_same_effect() {
    let cluster = TestCluster::up(2, 1);
    let (directory, operator) = (tempfile::tempdir().unwrap(), cluster.lab.operator().unwrap());
    let mut ui = operator.command(bin("rctl"));
    ui.envs(cluster.lab.environment()).current_dir(&directory);
    let mut server = Server::start(ui.args(["ui", "--no-open", "--write"]));
    let page = Session::login(&operator, &server.line()).unwrap();

    for (number, case) in cases().iter().enumerate() {
        for interface in ["page", "command"] {
            let trial = Trial { cluster: &cluster, directory: directory.path(), stack: format!("{interface}{number}") };
            trial.prepare(case);
            let (action, earlier) = (trial.complete(&case.action), trial.running_tasks().iter().map(pid).collect());
            assert_ne!(trial.describe(&earlier), case.expected, "{action} would change nothing");
            let plan = page.plan(&action).unwrap_or_else(|error| panic!("{action}: {error}"));
            if interface == "page" {
                assert_eq!(page.confirm(&action, &plan), Ok(json!([])), "{action}");
            } else {
                trial.run(text(&plan, "command").strip_prefix("rctl ").unwrap());
            }
            wait::until(&format!("the {interface} of {action} to give {:?}", case.expected), || {
                let found = trial.describe(&earlier);
                if found == case.expected { Ok(()) } else { Err(found) }
            });
            trial.clean_up();
        }
    }
    cluster.down();
}
