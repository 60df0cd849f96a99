//! Stacks that get random, interrupted commands while hosts fail. Afterwards, one apply of the correct file must make
//! each of them serve again, with its data.

use std::{
    fs,
    process::{Child, Stdio},
    thread,
    time::{Duration, Instant},
};

use nix::sys::signal::Signal;
use roster_tests::{clients::get, cluster::signal, drive::Rctl, lab::cluster::TestCluster, rng::Rng, wait};
use serde_json::{Value, json};

use super::{
    commands::{TIMEOUT, attempt, retry},
    observer::Observer,
};

const FIRST_PORT: u16 = 8100;
/// They take about as long as the faults. The number is fixed, so that a seed gives the same history on every machine.
const COMMANDS: usize = 14;
const COMMAND_INTERVAL: Duration = Duration::from_secs(2);
/// How long rctl may clean up after Ctrl-C, before it is killed.
const GRACE_PERIOD: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const SERVICES: [&str; 4] = ["web", "web", "db", "migrate"];
/// Like most servers, it exits with 0 on SIGTERM.
const SERVER: &str = "trap 'exit 0' TERM; httpd -f -p 8080 -h /www & wait $$!";

#[derive(Clone, Copy, Debug)]
enum Mistake {
    Exits,
    Hangs,
    MissingImage,
    TooLarge,
}

/// The service `web` needs the table of its version, which the one-shot `migrate` creates in `db`.
struct History<'a> {
    cluster: &'a TestCluster,
    rng: Rng,
    stack: String,
    port: u16,
    restart: &'static str,
    /// The `deploy` section of `web`.
    deploy: Value,
    /// If not, the last apply finds no difference from the file, and has only failed replicas to repair.
    changes_spec: bool,
    version: u32,
}

/// Runs the histories during `faults`, then repairs, checks and removes their stacks.
pub(super) fn run_during(cluster: &TestCluster, mut rng: Rng, faults: impl FnOnce()) {
    let kinds = [("always", true), (*rng.pick(&["no", "on-failure:3"]), true), ("no", false), ("on-failure:1", false)];
    let mut histories = Vec::new();
    for (port, (restart, changes_spec)) in (FIRST_PORT..).zip(kinds) {
        let mut deploy = rng.pick(&[json!({"replicas": 1}), json!({"replicas": 3}), json!({"mode": "global"})]).clone();
        deploy["update_config"] = json!({
            "order": rng.pick(&["stop-first", "start-first"]), "failure_action": rng.pick(&["pause", "rollback"]), "monitor": "1s",
        });
        let stack = format!("history-{port}");
        eprintln!("    {stack} has restart: {restart}, deploy: {deploy}");
        histories.push(History { cluster, rng: rng.another(), stack, port, restart, deploy, changes_spec, version: 1 });
    }
    concurrently(&mut histories, History::create);
    thread::scope(|scope| {
        scope.spawn(|| {
            for _ in 0..COMMANDS {
                thread::sleep(COMMAND_INTERVAL);
                concurrently(&mut histories, History::run_random_command);
            }
        });
        faults();
    });
    let observer = Observer::new(cluster);
    concurrently(&mut histories, |history| {
        history.repair(&observer);
        retry(cluster, &["rm", "--volumes", &history.stack]);
    });
}

fn concurrently<T: Send>(items: &mut [T], step: impl Fn(&mut T) + Sync) {
    thread::scope(|scope| {
        for item in items {
            scope.spawn(|| step(item));
        }
    });
}

impl History<'_> {
    fn create(&mut self) {
        retry(self.cluster, &["apply", &self.write_file(None)]);
        retry(self.cluster, &["exec", &format!("{}/db", self.stack), "sh", "-c", "echo row > /www/data/row"]);
    }

    fn run_random_command(&mut self) {
        let line = self.random_command();
        let timeout = Duration::from_millis(*self.rng.pick(&[300, 1000, 3000]));
        eprintln!("    rctl {line}, for at most {timeout:?}");
        let mut command = self.cluster.rctl_command(&line.split(' ').collect::<Vec<_>>());
        command.current_dir(self.cluster.spec_file().parent().unwrap());
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        if !exits_within(&mut child, timeout) {
            signal(child.id(), Signal::SIGINT);
            if !exits_within(&mut child, GRACE_PERIOD) {
                child.kill().unwrap();
            }
        }
        child.wait().unwrap();
    }

    /// The command need not make sense in the stack's state, so it may fail.
    fn random_command(&mut self) -> String {
        let (stack, name) = (&self.stack, *self.rng.pick(&SERVICES));
        let service = format!("{stack}/{name}");
        match self.rng.roll(if self.changes_spec { 20 } else { 4 }) {
            0 | 1 => format!("kill {service}"),
            2 => format!("kill -s TERM {service}"),
            3 => format!("restart {service}"),
            4 => format!("stop {service}"),
            5 => format!("{} {stack}", self.rng.pick(&["stop", "start", "restart", "rm"])),
            6 => format!("scale {stack}/web={}", self.rng.roll(5)),
            7 => format!("rollback --yes {stack}"),
            8 => format!("rollout {} {service}", self.rng.pick(&["undo", "resume"])),
            9 => format!("rm {service}"),
            10 => {
                format!("volume move {stack}_data --keep-old=5s --to {}", self.rng.pick(&self.cluster.lab.hosts).name)
            }
            11 => format!("apply {stack}.yaml {name}"),
            12..16 => {
                self.version += 1;
                self.write_file(None);
                format!("apply {stack}.yaml")
            }
            _ => {
                let mistake =
                    *self.rng.pick(&[Mistake::Exits, Mistake::Hangs, Mistake::MissingImage, Mistake::TooLarge]);
                eprintln!("    {service} gets the mistake {mistake:?}");
                self.write_file(Some((name, mistake)));
                format!("apply {stack}.yaml{}", self.rng.pick(&["", "", " --rollback-on-failure --timeout=1s"]))
            }
        }
    }

    fn repair(&self, observer: &Observer<'_>) {
        let (cluster, stack, file) = (self.cluster, &self.stack, self.write_file(None));
        let apply = attempt(cluster, &["apply", &format!("--timeout={}s", TIMEOUT.as_secs()), &file]);
        observer.assert(apply.code == 0, &format!("one apply must repair {stack}:\n{}{}", apply.stdout, apply.stderr));
        let (client, expected) = (cluster.done(cluster.lab.operator()), format!("{} row", self.version));
        for host in &cluster.lab.hosts {
            wait::until(&format!("{stack} to answer {expected:?} through {}", host.name), || {
                match client.within(|| get(host.address(), self.port, "/cgi-bin/page")) {
                    Ok(page) if page == expected => Ok(()),
                    response => Err((response, &apply)),
                }
            });
        }
        let plan = attempt(cluster, &["plan", &file]);
        observer.assert(plan.code == 0, &format!("{stack} must match its file:\n{}", plan.stdout));
    }

    /// Writes the current version, optionally with a mistake in one service, and returns the file's path.
    fn write_file(&self, mistake: Option<(&str, Mistake)>) -> String {
        let Self { stack, port, restart, deploy, version, .. } = self;
        let fetch = |path: &str| format!("timeout 10 wget -qO- db:8080/{path}");
        let (table, row) = (fetch(&format!("data/{version}")), fetch("data/row"));
        let service = |script: &str| {
            json!({
                "image": "roster-hello", "init": true, "command": ["sh", "-c", script], "stop_grace_period": "2s",
                "deploy": {"update_config": {"monitor": "1s"}},
            })
        };
        let page = |script: &str| json!({"content": format!("#!/bin/sh\nprintf 'Content-Type: text/plain\\r\\n\\r\\n'\n{script}\n")});
        let mount = |config: &str| json!([{"source": config, "target": "/www/cgi-bin/page", "mode": "0755"}]);

        let mut db = service(&format!("touch /www/index.html; {SERVER}"));
        db["configs"] = mount("db");
        db["volumes"] = json!(["data:/www/data"]);
        db["healthcheck"] = json!({"x-http": {"port": 8080}, "interval": "2s", "timeout": "30s"});
        let mut migrate = service(&fetch(&format!("cgi-bin/page?{version}")));
        migrate["restart"] = json!(restart);
        migrate["depends_on"]["db"]["condition"] = json!("service_healthy");
        let mut web = service(&format!("{table} || exit; {SERVER}"));
        web["configs"] = mount("web");
        web["ports"] = json!([format!("{port}:8080")]);
        web["restart"] = json!(restart);
        web["deploy"] = deploy.clone();
        web["depends_on"] = migrate["depends_on"].clone();
        web["depends_on"]["migrate"]["condition"] = json!("service_completed_successfully");

        let mut services = json!({"db": db, "migrate": migrate, "web": web});
        match mistake {
            Some((name, Mistake::Exits)) => services[name]["command"] = json!("false"),
            Some((name, Mistake::Hangs)) => services[name]["command"] = json!("sleep inf"),
            Some((name, Mistake::MissingImage)) => services[name]["image"] = json!("localhost/missing:1"),
            Some((name, Mistake::TooLarge)) => services[name]["mem_reservation"] = json!("9000g"),
            None => {}
        }
        let configs = json!({
            "db": page("echo $$QUERY_STRING > /www/data/$$QUERY_STRING"),
            "web": page(&format!("echo $$({table}) $$({row})")),
        });
        let spec = json!({"name": stack, "services": services, "configs": configs, "volumes": {"data": {}}});
        let file = self.cluster.spec_file().with_file_name(format!("{stack}.yaml"));
        fs::write(&file, format!("{spec:#}")).unwrap();
        file.to_string_lossy().into_owned()
    }
}

fn exits_within(child: &mut Child, timeout: Duration) -> bool {
    let began = Instant::now();
    while child.try_wait().unwrap().is_none() {
        if began.elapsed() > timeout {
            return false;
        }
        thread::sleep(POLL_INTERVAL);
    }
    true
}
