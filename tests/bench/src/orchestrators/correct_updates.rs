//! `correct-updates`: how many correct updates converge with one apply. It complements `mistakes`, in which a system
//! that refuses every update would do best.

mod cases;

use std::{slice, thread::sleep, time::Duration};

use serde::{Deserialize, Serialize};

use self::cases::{SecondCommand, UPDATES, Update};
use super::{
    deployment::FIRST_PORT,
    sandbox::Result,
    selection::Selection,
    stack::{Stack, TIMEOUT, containers},
    systems::System,
    terminal::{self, Exit},
    timing::{self, Timing},
    updates::{BEFORE_UPDATE, check_responses, concurrently, poll, start_client},
};
use crate::{
    client::Client,
    report::{Aim, Row},
};

/// How long the load balancer may lag behind a successful `rctl apply`.
const ROUTING_DELAY: Duration = Duration::from_secs(10);
/// The result is checked again after this time, in case the system undoes the update.
const STABLE_PERIOD: Duration = Duration::from_secs(40);

/// From best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Outcome {
    OneApply,
    SecondCommand,
    Failed,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Results {
    /// For each update, the worst outcome among its numbers of replicas.
    outcomes: Vec<Outcome>,
    /// For each update and number of replicas.
    timings: Vec<Timing>,
}

struct Case {
    system: System,
    update: &'static Update,
    replicas: usize,
    stack: Stack,
    /// The commands since the first version served, with their output.
    transcript: String,
}

pub(super) fn measure(system: System, selection: Selection<'_>) -> Result<Results> {
    let updates = selection.filter(&UPDATES, |update| update.name)?;
    let mut cases = Vec::new();
    for &update in &updates {
        for &replicas in update.replicas {
            let stack = Stack::new(FIRST_PORT + 2 * u16::try_from(cases.len())?, replicas);
            cases.push(Case { system, update, replicas, stack, transcript: String::new() });
        }
    }
    concurrently(&mut cases, Case::deploy)?;
    sleep(BEFORE_UPDATE);
    let (outcomes, timings): (Vec<_>, _) = concurrently(&mut cases, Case::measure_update)?.into_iter().unzip();
    let mut outcomes = outcomes.into_iter();
    let outcomes = updates.iter().filter_map(|update| outcomes.by_ref().take(update.replicas.len()).max()).collect();
    Ok(Results { outcomes, timings })
}

impl Case {
    fn deploy(&mut self) -> Result<()> {
        (self.update.prepare)(&mut self.stack);
        self.stack.deploy(self.system).map_err(|error| format!("{}: {error}", self.update.name).into())
    }

    fn measure_update(&mut self) -> Result<(Outcome, Timing)> {
        (self.update.edit)(&mut self.stack);
        let client = self.keeps_port().then(|| start_client(self.stack.id, Vec::new()));
        let exit = self.stack.apply_and_confirm(self.system, &mut self.transcript)?;
        let (outcome, text) = self.judge(exit)?;
        let timing = Timing { availability: client.map(Client::finish), apply: exit };
        eprintln!("bench: {}: {} with {}: {timing}; {text}", self.system.name(), self.update.name, self.replicas);
        Ok((outcome, timing))
    }

    /// Whether the new version serves at the published port of the first.
    fn keeps_port(&self) -> bool {
        let mut ports = self.stack.services.values().flat_map(|service| &service.ports);
        !self.update.responses.is_empty() && ports.any(|(published, _)| *published == self.stack.id)
    }

    /// Returns the outcome and its description.
    fn judge(&mut self, exit: Exit) -> Result<(Outcome, String)> {
        let Err(mut error) = self.verify(exit) else {
            return Ok((Outcome::OneApply, "converges".to_owned()));
        };
        if let Some(line) = self.printed_second_command() {
            let exit = terminal::run(slice::from_ref(&line), &self.stack.name(), TIMEOUT, &mut self.transcript)?;
            match self.verify(exit) {
                Ok(()) => return Ok((Outcome::SecondCommand, format!("converges after `{line}`"))),
                Err(second) => error = second,
            }
        }
        Ok((Outcome::Failed, format!("does not converge: {error}\n{}", terminal::last_lines(&self.transcript))))
    }

    fn printed_second_command(&self) -> Option<String> {
        let line = match self.update.second_command? {
            SecondCommand::Force => "rctl apply --force".to_owned(),
            SecondCommand::RestartMigration => format!("rctl restart {}/migrate", self.stack.name()),
        };
        // On a terminal, rctl wraps its messages.
        let words: Vec<&str> = self.transcript.split_whitespace().collect();
        words.join(" ").contains(&format!("`{line}`")).then_some(line)
    }

    fn verify(&self, exit: Exit) -> Result<()> {
        if !exit.is_success() {
            return Err(format!("the last command: {exit}").into());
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
        let containers = containers::running(&self.stack.name())?;
        let mut running: Vec<String> = containers.into_iter().map(|container| container.marker).collect();
        running.sort();
        wanted.sort();
        if running == wanted { Ok(()) } else { Err(format!("{running:?} run instead of {wanted:?}").into()) }
    }
}

pub(super) fn rows(Results { outcomes, timings }: &Results) -> Vec<Row> {
    let row = |metric, counted: Outcome, aim| {
        let count = outcomes.iter().filter(|outcome| **outcome == counted).count();
        Row::new("correct-updates", metric, (count as f64, ""), None, aim).samples(outcomes.len())
    };
    let mut rows = vec![
        row("do not converge", Outcome::Failed, Aim::AtMost(0.0)),
        row("need a second command, which apply prints", Outcome::SecondCommand, Aim::Stated),
    ];
    rows.extend(timing::rows("correct-updates", timings));
    rows
}
