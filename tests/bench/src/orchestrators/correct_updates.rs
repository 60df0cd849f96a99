//! `correct-updates`: how many correct updates converge with one apply. It complements `mistakes`, in which a system
//! that refuses every update would do best.

mod cases;

use std::{
    collections::BTreeMap,
    fs,
    thread::{self, sleep},
    time::{Duration, Instant},
};

use roster_tests::{clients::get, drive::Output};
use serde::{Deserialize, Serialize};

use self::cases::{SecondCommand, UPDATES, Update};
use super::{
    deployment::FIRST_PORT,
    sandbox::{ADDRESS, Result},
    stack::{Stack, manifest},
    systems::{System, command},
    updates::{BEFORE_UPDATE, UPDATE_INTERVAL, check_responses},
};
use crate::report::{Aim, Row};

/// The slowest update starts three replicas in turn, for 45 s each.
const TIMEOUT: Duration = Duration::from_secs(240);
/// How long the load balancer may lag behind a successful `rctl apply`.
const ROUTING_DELAY: Duration = Duration::from_secs(10);
/// The result is checked again after this time, in case the system undoes the update.
const STABLE_PERIOD: Duration = Duration::from_secs(40);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// From best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Outcome {
    OneApply,
    SecondCommand,
    Failed,
}

struct Case {
    system: System,
    update: &'static Update,
    replicas: usize,
    stack: Stack,
    /// The commands since the first version served, with their output.
    transcript: String,
}

/// For each update, the worst outcome among its numbers of replicas.
pub(super) fn measure(system: System) -> Result<Vec<Outcome>> {
    let mut cases = Vec::new();
    for update in &UPDATES {
        for &replicas in update.replicas {
            let stack = Stack::new(FIRST_PORT + 2 * u16::try_from(cases.len())?, replicas);
            cases.push(Case { system, update, replicas, stack, transcript: String::new() });
        }
    }
    concurrently(&mut cases, Case::deploy)?;
    sleep(BEFORE_UPDATE);
    let mut outcomes = concurrently(&mut cases, Case::judge_update)?.into_iter();
    Ok(UPDATES.iter().filter_map(|update| outcomes.by_ref().take(update.replicas.len()).max()).collect())
}

fn concurrently<T: Send>(cases: &mut [Case], step: fn(&mut Case) -> Result<T>) -> Result<Vec<T>> {
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for case in cases {
            threads.push(scope.spawn(move || {
                step(case).map_err(|error| format!("{}: {error}\n{}", case.update.name, case.transcript))
            }));
            sleep(UPDATE_INTERVAL);
        }
        threads.into_iter().map(|thread| Ok(thread.join().expect("a case does not panic")?)).collect()
    })
}

impl Case {
    fn deploy(&mut self) -> Result<()> {
        (self.update.prepare)(&mut self.stack);
        if self.apply()? != 0 {
            return Err("cannot deploy the first version".into());
        }
        poll(TIMEOUT, || Ok(get(ADDRESS, self.stack.id, "/cgi-bin/status").map(drop)?))?;
        self.transcript.clear();
        Ok(())
    }

    fn judge_update(&mut self) -> Result<Outcome> {
        (self.update.edit)(&mut self.stack);
        let began = Instant::now();
        let code = self.apply()?;
        let (system, name, seconds) = (self.system.name(), self.update.name, began.elapsed().as_secs());
        let summary = format!("bench: {system}: {name} with {}: exit code {code} after {seconds} s", self.replicas);
        let Err(mut error) = self.verify(code) else {
            eprintln!("{summary}, converges");
            return Ok(Outcome::OneApply);
        };
        if let Some(line) = self.printed_second_command() {
            let code = self.run(&line)?;
            match self.verify(code) {
                Ok(()) => {
                    eprintln!("{summary}, converges after `{line}`");
                    return Ok(Outcome::SecondCommand);
                }
                Err(second) => error = second,
            }
        }
        eprintln!("{summary}, does not converge: {error}\n{}", self.transcript);
        Ok(Outcome::Failed)
    }

    fn printed_second_command(&self) -> Option<String> {
        let line = match self.update.second_command? {
            SecondCommand::Force => "rctl apply --force".to_owned(),
            SecondCommand::RestartMigration => format!("rctl restart {}/migrate", self.stack.name()),
        };
        self.transcript.contains(&format!("`{line}`")).then_some(line)
    }

    /// Writes the project, applies it, waits for the rollout, and returns the exit code.
    fn apply(&mut self) -> Result<i32> {
        let name = self.stack.name();
        fs::create_dir_all(format!("{name}/src"))?;
        if self.system == System::Kubernetes {
            fs::write(format!("{name}/objects.json"), manifest::objects(&self.stack).to_string())?;
            return match self.run(&format!("kubectl apply --validate=false --prune -l stack={name} -f objects.json"))? {
                0 => self.run(&format!("kubectl rollout status deployment,daemonset,statefulset -l stack={name}")),
                code => Ok(code),
            };
        }
        if let Some(code) = self.stack.code {
            fs::write(format!("{name}/src/main"), code)?;
        }
        fs::write(format!("{name}/compose.yaml"), format!("{:#}", self.stack.compose_file()))?;
        self.run("rctl apply --prune")
    }

    /// Runs a command in the project directory, and returns its exit code.
    fn run(&mut self, line: &str) -> Result<i32> {
        let line = format!("{line} --timeout={}s", TIMEOUT.as_secs());
        let Output { code, stdout, stderr } = command(&line).current_dir(self.stack.name()).output()?.into();
        self.transcript += &format!("$ {line}\n{stdout}{stderr}");
        Ok(code)
    }

    fn verify(&self, code: i32) -> Result<()> {
        if code != 0 {
            return Err(format!("the last command exited with {code}").into());
        }
        // Without a readiness probe, a rollout in Kubernetes ends before the programs listen.
        poll(if self.system == System::Kubernetes { TIMEOUT } else { ROUTING_DELAY }, || self.check())?;
        sleep(STABLE_PERIOD);
        self.check()
    }

    /// Clients get the correct responses, and exactly the file's containers run, also those without a published port.
    fn check(&self) -> Result<()> {
        let mut wanted = Vec::new();
        for (name, service) in &self.stack.services {
            if let Some((port, _)) = service.ports.first()
                && !self.update.responses.is_empty()
            {
                check_responses(*port, self.update.responses)?;
            }
            for replica in 0..service.replicas.unwrap_or(1) {
                let version = if service.has_canary && replica > 0 { 1 } else { service.version };
                wanted.push(self.stack.marker(name, version));
            }
        }
        let mut running = running_markers(&self.stack.name())?;
        running.sort();
        wanted.sort();
        if running == wanted { Ok(()) } else { Err(format!("{running:?} run instead of {wanted:?}").into()) }
    }
}

/// The [`Stack::marker`] of each of the stack's containers in the process list.
fn running_markers(stack: &str) -> Result<Vec<String>> {
    let mut markers = BTreeMap::new();
    for entry in fs::read_dir("/proc")? {
        let path = entry?.path();
        // Not every entry is a process, and a process may have exited.
        if let Ok(environment) = fs::read_to_string(path.join("environ"))
            && let Some(marker) = environment.split('\0').find_map(|variable| variable.strip_prefix("REPLICA_OF="))
            && marker.starts_with(stack)
            && let Ok(namespace) = fs::read_link(path.join("ns/pid"))
        {
            markers.insert(namespace, marker.to_owned());
        }
    }
    Ok(markers.into_values().collect())
}

/// Returns the last error if `check` does not succeed in time.
fn poll(timeout: Duration, check: impl Fn() -> Result<()>) -> Result<()> {
    let began = Instant::now();
    loop {
        match check() {
            Err(_) if began.elapsed() < timeout => sleep(POLL_INTERVAL),
            result => return result,
        }
    }
}

pub(super) fn rows(outcomes: &[Outcome]) -> Vec<Row> {
    let row = |metric, counted: Outcome, aim| {
        let count = outcomes.iter().filter(|outcome| **outcome == counted).count();
        Row::new("correct-updates", metric, (count as f64, ""), None, aim).samples(outcomes.len())
    };
    vec![
        row("do not converge", Outcome::Failed, Aim::AtMost(0.0)),
        row("need a second command, which apply prints", Outcome::SecondCommand, Aim::Stated),
    ]
}
