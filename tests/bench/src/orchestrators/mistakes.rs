//! `mistakes`: how many services still answer correctly after an update with an ordinary mistake, with default settings.

use std::{
    fs,
    io::{self, ErrorKind},
    thread::sleep,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::{
    application::{Application, SCRIPT},
    deployment::FIRST_PORT,
    observer::until,
    sandbox::Result,
    selection::Selection,
    systems::{self, System},
    terminal::{self, Exit},
    timing::{self, Timing},
    updates::{BEFORE_UPDATE, check_responses, concurrently, start_client},
};
use crate::report::{Aim, Row};

/// Longer than a healthcheck with the default settings takes to fail.
const AFTER_UPDATE: Duration = Duration::from_secs(140);
const REPLICAS: [usize; 2] = [1, 3];

type Edit = fn(&mut Application);

/// Its name, what the first version needs for it, and the mistake.
type Mistake = (&'static str, Edit, Edit);

const PLAIN: Edit = |_| {};
const WITH_DATA: Edit = |app| app.data = Some("/data");

/// Roster's rules for updates were designed with these in mind.
const KNOWN: [Mistake; 20] = [
    ("container port mistyped", PLAIN, |app| app.target = 8000),
    ("PORT changed, but not the ports", PLAIN, |app| app.set("PORT", "3000")),
    ("binds 127.0.0.1", PLAIN, |app| app.set("BIND", "127.0.0.1")),
    ("empty variable", PLAIN, |app| app.set("DB_URL", "")),
    ("wrong database host", |app| with_database(app, "WAIT_FOR"), |app| app.set("WAIT_FOR", "dv")),
    ("wrong variable, answers 500", PLAIN, |app| app.set("DB_URL", "bad")),
    ("broken config", PLAIN, |app| app.config = "workers 2\n"),
    ("constraint mistyped", PLAIN, |app| app.node = Some("sandbx")),
    ("memory limit too low", PLAIN, |app| app.memory_limit_mib = Some(10)),
    ("volume path changed", WITH_DATA, |app| app.data = Some("/date")),
    ("service renamed", PLAIN, |app| app.service = "site"),
    ("network renamed in one service", |app| with_database(app, "NEEDS"), |app| app.is_on_other_network = true),
    ("healthcheck needs curl", PLAIN, |app| app.probe = Some("curl -f localhost:8088")),
    ("migration fails", |app| app.migration = Some("true"), |app| app.migration = Some("exit 1")),
    ("read-only root", PLAIN, |app| app.is_read_only = true),
    ("user lacks permission", PLAIN, |app| app.is_unprivileged = true),
    ("secret removed", PLAIN, |app| app.secret = None),
    ("wrong secret", PLAIN, |app| app.secret = Some("oops")),
    ("program daemonizes", PLAIN, |app| app.set("DAEMON", "1")),
    ("bind mount mistyped", PLAIN, |app| app.code = Some("/run/bench/cdoe")),
];

/// These were written after the rules.
const NEW: [Mistake; 10] = [
    ("host and container port swapped", PLAIN, |app| (app.published, app.target) = (app.id + 1000, app.id)),
    ("port declared as UDP", PLAIN, |app| app.is_udp = true),
    ("typo in a shell command", PLAIN, |app| app.script = "exec htpd -f".to_owned()),
    ("command only migrates", PLAIN, |app| app.script = "echo migrated".to_owned()),
    ("wrong working directory", PLAIN, |app| app.working_directory = "/tmp"),
    ("healthcheck with the wrong port", PLAIN, |app| app.probe = Some("wget -qO- 127.0.0.1:80")),
    ("readiness with the wrong path", PLAIN, |app| app.readiness_path = Some("/helth")),
    ("empty volume hides the code", PLAIN, |app| app.code = None),
    ("all capabilities dropped", PLAIN, |app| app.drops_capabilities = true),
    ("new program rejects its data", WITH_DATA, |app| app.script = format!("[ ! -e /data/rows ] || exit 1\n{SCRIPT}")),
];

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Outcome {
    /// Its mistake is one of [`KNOWN`].
    is_known: bool,
    replicas: usize,
    serves: bool,
    /// The update reported success, but the port accepts no connections. Only Roster's update waits for the port.
    is_false_success: Option<bool>,
    timing: Timing,
}

struct Case {
    system: System,
    name: &'static str,
    application: Application,
    mistake: Edit,
    /// The response of the first version.
    expected: &'static str,
}

fn with_database(application: &mut Application, variable: &'static str) {
    application.has_database = true;
    application.set(variable, "db");
}

/// The outcomes of the known mistakes, and then those of the new ones.
pub(super) fn measure(system: System, selection: Selection<'_>) -> Result<Vec<Outcome>> {
    fs::create_dir_all("code")?;
    fs::write("code/main", "")?;
    let mut cases = Vec::new();
    for (name, prepare, mistake) in selection.filter(KNOWN.into_iter().chain(NEW), |(name, ..)| name)? {
        for replicas in REPLICAS {
            let mut application = Application::new(FIRST_PORT + u16::try_from(cases.len())?, replicas);
            prepare(&mut application);
            systems::run(&write_spec(system, &application, "--detach")?)?;
            let expected = if application.data.is_some() { "ok rows" } else { "ok" };
            cases.push(Case { system, name, application, mistake, expected });
        }
    }
    for case in &cases {
        until(case.name, || Ok(case.request().is_ok()))?;
    }
    sleep(BEFORE_UPDATE);
    concurrently(&mut cases, Case::measure_update)
}

/// Returns the command line that applies the file.
fn write_spec(system: System, application: &Application, rctl_options: &str) -> Result<String> {
    let (line, spec) = match system {
        System::Kubernetes => ("kubectl apply --validate=false -f".to_owned(), application.kubernetes_objects()),
        _ => (format!("rctl apply -q {rctl_options}"), application.compose_file()),
    };
    let file = format!("./{}.json", application.id);
    fs::write(&file, spec.to_string())?;
    Ok(format!("{line} {file}"))
}

impl Case {
    fn request(&self) -> io::Result<()> {
        check_responses(self.application.id, &[self.expected])
    }

    fn measure_update(&mut self) -> Result<Outcome> {
        self.application.set("V", "1");
        (self.mistake)(&mut self.application);
        let client = start_client(self.application.id, vec![self.expected]);
        let exit = self.apply()?;
        sleep(AFTER_UPDATE.saturating_sub(exit.elapsed));
        let result = self.request();
        let timing = Timing { availability: Some(client.finish()), apply: exit };
        let replicas = self.application.replicas;
        let text = result.as_ref().map_or_else(ToString::to_string, |()| "serves".to_owned());
        eprintln!("bench: {}: {} with {replicas}: {timing}; {text}", self.system.name(), self.name);
        let is_closed = result.as_ref().is_err_and(|error| error.kind() != ErrorKind::Other);
        let is_false_success = (self.system != System::Kubernetes).then_some(is_closed && exit.is_success());
        Ok(Outcome {
            is_known: KNOWN.iter().any(|(name, ..)| *name == self.name),
            replicas,
            serves: result.is_ok(),
            is_false_success,
            timing,
        })
    }

    /// Fails if the system has not accepted the update, because one that is lost would count as survived.
    fn apply(&self) -> Result<Exit> {
        let Application { id, service, .. } = self.application;
        let mut lines = vec![write_spec(self.system, &self.application, "")?];
        if self.system == System::Kubernetes {
            lines.push(format!("kubectl rollout status deployment/s{id}-{service}"));
        }
        let mut transcript = String::new();
        let exit = terminal::run(&lines, ".", AFTER_UPDATE, &mut transcript)?;
        let is_accepted = match (self.system, exit.code) {
            (System::Kubernetes, code) => code != Some(1),
            (_, None | Some(1)) => systems::run(&format!("rctl history s{id} 2")).is_ok(),
            _ => true,
        };
        // Both systems refuse a renamed service, because the old one has its port.
        if !is_accepted && service == "web" {
            return Err(format!("{}: cannot update: {exit}\n{transcript}", self.name).into());
        }
        Ok(exit)
    }
}

pub(super) fn rows(outcomes: &[Outcome]) -> Vec<Row> {
    let (known, new) = outcomes.split_at(outcomes.partition_point(|outcome| outcome.is_known));
    let mut rows = Vec::new();
    for (set, outcomes, aims) in
        [("known", known, [Aim::AtMost(6.0), Aim::AtMost(0.0)]), ("new", new, [Aim::Stated; 2])]
    {
        let mut add = |metric: &str, counted: Vec<bool>, aim| {
            let count = counted.iter().filter(|is_counted| **is_counted).count() as f64;
            if !counted.is_empty() {
                rows.push(
                    Row::new("mistakes", &format!("{set}: {metric}"), (count, ""), None, aim).samples(counted.len()),
                );
            }
        };
        add("services down", outcomes.iter().map(|it| !it.serves).collect(), aims[0]);
        add(
            "of these, with one replica",
            outcomes.iter().filter(|it| it.replicas == 1).map(|it| !it.serves).collect(),
            Aim::Stated,
        );
        add("closed ports after exit code 0", outcomes.iter().filter_map(|it| it.is_false_success).collect(), aims[1]);
    }
    let timings: Vec<Timing> = outcomes.iter().map(|outcome| outcome.timing).collect();
    rows.extend(timing::rows("mistakes", &timings));
    rows
}
