//! `health`: how long a service is down when its replicas hang or answer with errors, or when an update fails at first.

mod cases;
mod faults;

use std::{
    thread::sleep,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};

use self::cases::{Event, SCENARIOS, Scenario};
use super::{
    deployment::FIRST_PORT,
    sandbox::Result,
    stack::{Stack, TIMEOUT},
    systems::System,
    terminal,
    timing::{self, Timing},
    updates::{BEFORE_UPDATE, check_responses, concurrently, start_client},
};
use crate::report::{Aim, Row};

/// A service has recovered only if no request failed in this last part of the run.
const STABLE_PERIOD: Duration = Duration::from_secs(10);
/// The responses of the first and of the second version.
const VERSIONS: [&str; 2] = ["1", "2"];

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Outcome {
    name: String,
    has_recovered: bool,
    timing: Timing,
}

struct Case {
    system: System,
    scenario: &'static Scenario,
    name: String,
    stack: Stack,
}

pub(super) fn measure(system: System) -> Result<Vec<Outcome>> {
    let mut cases = Vec::new();
    for scenario in &SCENARIOS {
        for &replicas in scenario.replicas {
            let mut stack = Stack::new(FIRST_PORT + u16::try_from(cases.len())?, replicas);
            (scenario.prepare)(&mut stack);
            cases.push(Case { system, scenario, name: format!("{} with {replicas}", scenario.name), stack });
        }
    }
    concurrently(&mut cases, |case| case.stack.deploy(case.system))?;
    sleep(BEFORE_UPDATE);
    concurrently(&mut cases, |case| case.measure().map_err(|error| format!("{}: {error}", case.name).into()))
}

impl Case {
    fn measure(&mut self) -> Result<Outcome> {
        let began = Instant::now();
        let client = start_client(self.stack.id, VERSIONS.into());
        let mut transcript = String::new();
        let apply = match self.scenario.event {
            Event::Fault(inject) => {
                inject(&self.stack)?;
                None
            }
            Event::CorrectUpdate(edit) | Event::Mistake(edit) => {
                edit(&mut self.stack);
                Some(self.stack.apply(self.system, &mut transcript)?)
            }
        };
        // A file that is refused would count as a mistake that the service survives.
        if apply.is_some_and(|exit| matches!(exit.code, Some(1 | 2))) {
            return Err(format!("cannot update:\n{}", terminal::last_lines(&transcript)).into());
        }
        sleep(TIMEOUT.saturating_sub(began.elapsed()));
        let availability = client.finish();
        let is_stable = availability.last_failure.is_none_or(|time| time < TIMEOUT - STABLE_PERIOD);
        let wanted = if matches!(self.scenario.event, Event::CorrectUpdate(_)) { &VERSIONS[1..] } else { &VERSIONS };
        let problem = if is_stable {
            check_responses(self.stack.id, wanted).err().map(|error| error.to_string())
        } else {
            Some("requests still fail".to_owned())
        };
        let timing = Timing { availability: Some(availability), apply };
        let text = match &problem {
            None => "recovers".to_owned(),
            Some(problem) => format!("has not recovered after {} s: {problem}", TIMEOUT.as_secs()),
        };
        eprintln!("bench: {}: {}: {timing}; {text}", self.system.name(), self.name);
        Ok(Outcome { name: self.name.clone(), has_recovered: problem.is_none(), timing })
    }
}

pub(super) fn rows(outcomes: &[Outcome]) -> Vec<Row> {
    let unrecovered = outcomes.iter().filter(|outcome| !outcome.has_recovered).count();
    let metric = format!("not recovered after {} s", TIMEOUT.as_secs());
    let mut rows =
        vec![Row::new("health", &metric, (unrecovered as f64, ""), None, Aim::Stated).samples(outcomes.len())];
    let timings: Vec<Timing> = outcomes.iter().map(|outcome| outcome.timing).collect();
    rows.extend(timing::rows("health", &timings));
    for Outcome { name, timing, .. } in outcomes {
        let last_failure = timing.availability.and_then(|availability| availability.last_failure);
        let seconds = last_failure.unwrap_or_default().as_secs_f64();
        rows.push(Row::new("health", &format!("last failure: {name}"), (seconds, "s"), None, Aim::Stated));
    }
    rows
}
