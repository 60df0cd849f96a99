//! `health`: how long a service is down when its replicas hang or answer with errors, or when an update fails at first.

mod cases;
mod faults;
mod recovery;

use std::{
    thread::sleep,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};

use self::{
    cases::{Event, SCENARIOS, Scenario},
    recovery::Recovery,
};
use super::{
    deployment::FIRST_PORT,
    sandbox::Result,
    selection::Selection,
    stack::{Stack, TIMEOUT},
    systems::System,
    terminal,
    timing::{self, Timing},
    updates::{BEFORE_UPDATE, check_responses, concurrently, start_client},
};
use crate::report::{Aim, Row};

/// A service has recovered from an update only if no request failed in this last part of the run.
const STABLE_PERIOD: Duration = Duration::from_secs(10);
/// The responses of the first and of the second version.
const VERSIONS: [&str; 2] = ["1", "2"];

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Outcome {
    Fault(Recovery),
    Update { has_recovered: bool, timing: Timing },
}

struct Case {
    system: System,
    scenario: &'static Scenario,
    name: String,
    stack: Stack,
}

/// Returns the name and the outcome of each case.
pub(super) fn measure(system: System, selection: Selection<'_>) -> Result<Vec<(String, Outcome)>> {
    let mut cases = Vec::new();
    for scenario in selection.filter(&SCENARIOS, |scenario| scenario.name)? {
        for &replicas in scenario.replicas {
            let mut stack = Stack::new(FIRST_PORT + u16::try_from(cases.len())?, replicas);
            (scenario.prepare)(&mut stack);
            cases.push(Case { system, scenario, name: format!("{} with {replicas}", scenario.name), stack });
        }
    }
    concurrently(&mut cases, |case| case.stack.deploy(case.system))?;
    sleep(BEFORE_UPDATE);
    concurrently(&mut cases, |case| match case.measure() {
        Ok(outcome) => Ok((case.name.clone(), outcome)),
        Err(error) => Err(format!("{}: {error}", case.name).into()),
    })
}

impl Case {
    fn measure(&mut self) -> Result<Outcome> {
        match self.scenario.event {
            Event::Fault(fault) => {
                let recovery = recovery::measure(&self.stack, fault)?;
                eprintln!("bench: {}: {}: {recovery}", self.system.name(), self.name);
                Ok(Outcome::Fault(recovery))
            }
            Event::CorrectUpdate(edit) => self.measure_update(edit, &VERSIONS[1..]),
            Event::Mistake(edit) => self.measure_update(edit, &VERSIONS),
        }
    }

    /// In the end, one of the `wanted` versions must serve.
    fn measure_update(&mut self, edit: fn(&mut Stack), wanted: &[&str]) -> Result<Outcome> {
        let began = Instant::now();
        let client = start_client(self.stack.id, VERSIONS.into());
        let mut transcript = String::new();
        edit(&mut self.stack);
        let exit = self.stack.apply(self.system, &mut transcript)?;
        // A file that is refused would count as a mistake that the service survives.
        if matches!(exit.code, Some(1 | 2)) {
            return Err(format!("cannot update:\n{}", terminal::last_lines(&transcript)).into());
        }
        sleep(TIMEOUT.saturating_sub(began.elapsed()));
        let availability = client.finish();
        let is_stable = availability.last_failure.is_none_or(|time| time < TIMEOUT - STABLE_PERIOD);
        let problem = if is_stable {
            check_responses(self.stack.id, wanted).err().map(|error| error.to_string())
        } else {
            Some("requests still fail".to_owned())
        };
        let timing = Timing { availability: Some(availability), apply: exit };
        let text = match &problem {
            None => "recovers".to_owned(),
            Some(problem) => format!("has not recovered after {} s: {problem}", TIMEOUT.as_secs()),
        };
        eprintln!("bench: {}: {}: {timing}; {text}", self.system.name(), self.name);
        Ok(Outcome::Update { has_recovered: problem.is_none(), timing })
    }
}

pub(super) fn rows(outcomes: &[(String, Outcome)]) -> Vec<Row> {
    let mut rows = Vec::new();
    let mut timings = Vec::new();
    let mut unrecovered = 0;
    for (name, outcome) in outcomes {
        match outcome {
            Outcome::Fault(recovery) => rows.extend(recovery.rows(name)),
            Outcome::Update { has_recovered, timing } => {
                let last_failure = timing.availability.and_then(|availability| availability.last_failure);
                let seconds = last_failure.unwrap_or_default().as_secs_f64();
                rows.push(Row::new("health", &format!("last failure: {name}"), (seconds, "s"), None, Aim::Stated));
                timings.push(*timing);
                unrecovered += u32::from(!has_recovered);
            }
        }
    }
    if !timings.is_empty() {
        let metric = format!("updates not recovered after {} s", TIMEOUT.as_secs());
        rows.push(Row::new("health", &metric, (unrecovered.into(), ""), None, Aim::Stated).samples(timings.len()));
        rows.extend(timing::rows("health", &timings));
    }
    rows
}
