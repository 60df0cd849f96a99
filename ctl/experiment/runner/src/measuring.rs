//! Measures the steps of a run with the built-in load generators.
//!
//! | term | meaning |
//! |---|---|
//! | *level* | how much load is sent: a rate of requests, a number of users, or stages that vary one of them |
//! | *step* | one measurement at one level |
//! | *held* | the step has met the experiment's `limit`, and was not overloaded |
//! | *overloaded* | at a fixed rate, the responses have fallen behind the requests, and are not catching up |
//! | *lateness* | how long after its planned time a generator has sent a request. It counts as latency |
//! | *inconclusive* | the step has missed the limit, but a late or saturated generator may be the reason |
//!
//! For example, a step misses a latency limit of 50 ms while the generator sends its requests 40 ms late. The service
//! may not be at fault, so the step is measured again, up to `TRIES` times in all. Only the last try is recorded.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use roster_ctl_common::error::Error;
use roster_experiment::{
    Experiment, Pace, Recovery, Responses, Search, Stage, Step, Trial, TrialResult, line::SATURATED_GENERATOR,
};
use roster_model::units::HumanDuration;
use tokio::time::sleep;

use crate::{
    generators::{Generators, Level, Measured},
    progress::Progress,
    usage::{Counts, Sampler},
};

const MIN_WARM_UP: Duration = Duration::from_millis(500);
/// How many times `step` a service gets to recover.
const RECOVERY_STEPS: u32 = 30;
/// How often a step is tried while the generator's lateness may have decided it.
const TRIES: u32 = 3;
/// The check of a URL sends one request in this time, and pauses as long before it tries again.
const CHECK_DURATION: Duration = Duration::from_millis(100);
const ONE_REQUEST: Level = Level::Rate(1.0 / CHECK_DURATION.as_secs_f64());
const MIN_CHECKS: u32 = 5;

#[derive(Debug)]
pub struct Measuring<'a> {
    pub generators: Generators,
    pub sampler: Sampler<'a>,
    pub experiment: &'a Experiment,
    pub pace: Pace,
    /// Runs with the same number get the same arrival times.
    pub arrivals: u32,
    pub progress: &'a Progress,
    pub found: Findings,
    /// Set while the last load may have left the service with work.
    pub recovery: Option<Recovery>,
}

#[derive(Debug, Default)]
pub struct Findings {
    pub steps: Vec<Step>,
    pub capacity: Option<f64>,
    pub passed_rate: Option<f64>,
    pub doubts: Vec<String>,
    pub remarks: Vec<String>,
}

struct StepMeasurement {
    step: Step,
    responses: Responses,
    remarks: Vec<String>,
}

impl Measuring<'_> {
    /// Finds the highest throughput that meets the limit.
    pub async fn capacity(&mut self) -> Result<(), Error> {
        let Some(limit) = &self.experiment.limit else { return Ok(()) };
        self.check_urls().await?;
        let mut search = Search::new(limit, self.pace);
        while let Some(trial) = search.next_trial() {
            if !self.recover().await? {
                let doubt = "the service did not recover before any rate had met the limit";
                self.found.doubts.extend(search.capacity().is_none().then(|| doubt.to_owned()));
                break;
            }
            let (responses, verdict) = match trial {
                Trial::Users(count, length) => {
                    self.send_warm_up(&Level::Users { count, think: Duration::ZERO }, length).await?
                }
                Trial::WarmUp(rate, length) => self.send_warm_up(&Level::Rate(rate), length).await?,
                Trial::Step(rate, length) => self.measure_until_conclusive(&Level::Rate(rate), length, None).await?,
            };
            search.record(&responses, verdict);
        }
        (self.found.capacity, self.found.passed_rate) = (search.capacity(), search.passed_rate());
        if self.found.capacity.is_none() && self.found.steps.last().is_some_and(|step| step.inconclusive) {
            self.found.doubts.push("no rate met the limit, possibly because of the generator's lateness".to_owned());
        }
        Ok(())
    }

    /// Measures at the rates or with the users given in the experiment file.
    pub async fn levels(&mut self, levels: &[Level]) -> Result<(), Error> {
        self.check_urls().await?;
        for (index, level) in levels.iter().enumerate() {
            self.measure_until_conclusive(level, self.pace.step, Some(self.pace.step_warm_up(index == 0))).await?;
        }
        Ok(())
    }

    /// Measures one step with stages or faults. It cannot be repeated: it has changed the stack.
    pub async fn timeline(&mut self, level: &Level, length: Duration) -> Result<(), Error> {
        let StepMeasurement { step, remarks, .. } = self.measure_step(level, length, None, 0).await?;
        self.found.steps.push(step);
        self.add_remarks(remarks);
        Ok(())
    }

    /// Measures a step, again if the generator's lateness may have made it miss the limit. Records the last try.
    async fn measure_until_conclusive(
        &mut self,
        level: &Level,
        length: Duration,
        warm_up: Option<Duration>,
    ) -> Result<(Responses, TrialResult), Error> {
        let mut tries = 1;
        loop {
            let mut measurement = self.recover_and_measure(level, length, warm_up, tries).await?;
            let has_warm_up = warm_up.is_some_and(|time| !time.is_zero());
            // An overloaded service never reaches a steady state. Requests queue behind those of the warm-up and time
            // out, which hides how many it can serve. So the step is measured again without a warm-up, and still counts
            // as overloaded.
            if measurement.step.overloaded && measurement.responses.has_timeouts() && has_warm_up {
                measurement = self.recover_and_measure(level, length, None, tries).await?;
                let step = &mut measurement.step;
                step.overloaded = true;
                step.inconclusive = false;
                step.warm_up = Some(0);
                step.held = step.held.map(|_| false);
            }
            let StepMeasurement { step, responses, remarks } = measurement;
            if !step.inconclusive || tries == TRIES {
                let verdict = match step.held {
                    Some(true) => TrialResult::Passed,
                    _ if step.inconclusive => TrialResult::Inconclusive,
                    _ => TrialResult::Missed,
                };
                self.add_remarks(remarks);
                self.found.steps.push(step);
                return Ok((responses, verdict));
            }
            tries += 1;
        }
    }

    async fn recover_and_measure(
        &mut self,
        level: &Level,
        length: Duration,
        warm_up: Option<Duration>,
        attempt: u32,
    ) -> Result<StepMeasurement, Error> {
        self.recover().await?;
        let measurement = self.measure_step(level, length, warm_up, attempt).await?;
        self.recovery = Recovery::after(&measurement.responses);
        Ok(measurement)
    }

    /// Sends a part of the warm-up.
    async fn send_warm_up(&mut self, level: &Level, length: Duration) -> Result<(Responses, TrialResult), Error> {
        self.progress.now(&format!("warming up: {level}"));
        let measured = self.generators.send(level, length, self.seed(0)).await?;
        self.recovery = Recovery::after(&measured.responses);
        let is_saturated = measured.ends.iter().any(|(_, end)| end.busy > SATURATED_GENERATOR);
        Ok((measured.responses, if is_saturated { TrialResult::Inconclusive } else { TrialResult::Passed }))
    }

    /// Waits until the service has finished the work of the last load. False, with a remark, if that takes too long.
    async fn recover(&mut self) -> Result<bool, Error> {
        let Some(mut recovery) = self.recovery.take() else { return Ok(true) };
        self.progress.now("waiting for the service to recover");
        let (begun, timeout) = (Instant::now(), self.pace.step * RECOVERY_STEPS);
        for attempt in (0..).take_while(|_| begun.elapsed() < timeout) {
            let seed = self.seed(0).wrapping_add(attempt);
            if recovery.is_complete(&self.generators.send(&ONE_REQUEST, CHECK_DURATION, seed).await?.responses) {
                return Ok(true);
            }
        }
        let remark =
            format!("single requests still failed {} after step {}", HumanDuration(timeout), self.found.steps.len());
        self.progress.warn(&remark);
        self.add_remarks(vec![remark]);
        Ok(false)
    }

    /// Measures one step. With `warm_up`, it measures the steady state: the load begins that much earlier, and its
    /// number of requests is random.
    async fn measure_step(
        &self,
        level: &Level,
        length: Duration,
        warm_up: Option<Duration>,
        attempt: u32,
    ) -> Result<StepMeasurement, Error> {
        let number = self.found.steps.len() + 1;
        let again = if attempt > 1 { ", again because the generator was late" } else { "" };
        self.progress.now(&format!("step {number}: {level}{again}"));
        let unmeasured = warm_up.unwrap_or_default();
        let seed = self.seed(number);
        let load = if warm_up.is_some() { level.with_random_count(unmeasured + length, seed) } else { level.clone() };
        let sending = self.generators.send(&load, unmeasured + length, seed);
        // Sampling ends before the wait for the last responses, which would lower the means.
        let sampling = async {
            sleep(unmeasured).await;
            Ok(tokio::join!(self.sampler.usage(sleep(length)), self.sampler.replicas(sleep(length))))
        };
        let (whole, (mut usage, mut replicas)) = tokio::try_join!(sending, sampling)?;
        // Only a load that began with empty queues shows how far the responses have fallen behind.
        let is_behind = whole.responses.is_overloaded(self.generators.timeout());
        let whole_latency = whole.responses.mean_latency();
        let measured = whole.without_warm_up(unmeasured, length);
        // An autoscaler may have ended the overload during the warm-up.
        let is_catching_up = !measured.responses.has_timeouts() && measured.responses.mean_latency() < whole_latency;
        resize_to_seconds(&mut replicas, length);
        if let Ok(usage) = &mut usage {
            // The built-in generators measure their own thread, in `busy`.
            usage.replicas.retain(|replica| !replica.is_load);
            self.sampler.add_baselines(usage).await;
        }

        let overloaded = matches!(level, Level::Rate(_)) && is_behind && !is_catching_up;
        let held = self.has_held(&measured, overloaded);
        let inconclusive = held == Some(false) && self.is_generator_possible_cause(&measured);
        // Latency includes lateness, so a step that met its limit needs no warning.
        let warning = measured
            .warning()
            .filter(|_| inconclusive || held.is_none())
            .map(|warning| format!("at {level}, {warning}"));
        let usage_warning =
            usage.as_ref().err().map(|error| format!("the resource usage of a step is not known: {error}"));
        let throughput = measured.responses.throughput();
        let (rate, users, stages) = match level {
            Level::Rate(rate) => (*rate, None, Vec::new()),
            Level::Users { count, .. } => (throughput, Some(*count), Vec::new()),
            Level::Stages { stages, think: Some(_) } => (throughput, Some(Stage::peak(stages) as u32), stages.clone()),
            Level::Stages { stages, think: None } => (Stage::peak(stages), None, stages.clone()),
        };
        let late = measured.ends.iter().map(|(_, end)| end.late).fold(0, u64::max);
        let busy = measured.ends.iter().map(|(_, end)| end.busy).fold(0.0, f64::max);
        let step = Step {
            rate,
            users,
            stages,
            begun: measured.begun,
            seconds: measured.seconds,
            warm_up: warm_up.as_ref().map(Duration::as_secs),
            in_flight: measured.in_flight,
            held,
            inconclusive,
            late,
            busy,
            usage: usage.unwrap_or_default(),
            throughput: Some(throughput),
            completions: measured.completions,
            overloaded,
            timeout: self.generators.timeout().as_micros().try_into().ok(),
            replicas: replicas.ready,
            wanted: replicas.wanted,
            max_replicas: self.sampler.max_replicas(),
            service_metrics: replicas.metrics,
        };
        let remarks = warning.into_iter().chain(usage_warning).collect();
        Ok(StepMeasurement { step, responses: measured.responses, remarks })
    }

    /// `None` if the experiment has no limit, or if nothing was sent, as by users who think for long.
    fn has_held(&self, measured: &Measured, overloaded: bool) -> Option<bool> {
        let limit = self.experiment.limit.as_ref()?;
        let has_requests = measured.seconds.iter().any(|second| second.sent != 0);
        has_requests.then(|| limit.is_kept(&measured.responses) && !overloaded)
    }

    /// Whether a late or saturated generator may be the reason for a missed limit.
    fn is_generator_possible_cause(&self, measured: &Measured) -> bool {
        let Some(limit) = &self.experiment.limit else { return false };
        measured.ends.iter().any(|(_, end)| limit.may_be_missed_by(&measured.responses, end))
    }

    fn add_remarks(&mut self, remarks: Vec<String>) {
        for remark in remarks {
            if !self.found.remarks.contains(&remark) {
                self.found.remarks.push(remark);
            }
        }
    }

    /// Fails if a URL never responds successfully. Requests are sent one at a time and before any load, so overload
    /// cannot be the cause.
    async fn check_urls(&self) -> Result<(), Error> {
        for (url, generator) in self.generators.per_url() {
            self.progress.now(&format!("checking {url}"));
            let request = async || -> Result<Vec<String>, Error> {
                match generator.send(&ONE_REQUEST, CHECK_DURATION, self.seed(0)).await {
                    Ok(measured) => Ok(measured.seconds.into_iter().flat_map(|it| it.errors.into_keys()).collect()),
                    // The generator exits without a measurement if it cannot resolve the name.
                    Err(Error::Refused(reason)) => Ok(vec![reason]),
                    Err(error) => Err(error),
                }
            };
            check_url(url, self.pace.warm_up.max(self.pace.step), request).await?;
        }
        Ok(())
    }

    /// Checks the URLs, and sends the load with which `level` begins.
    pub async fn warm_up(&mut self, level: &Level) -> Result<(), Error> {
        self.check_urls().await?;
        let (level, length) = (level.initial(), self.pace.warm_up);
        let sends_any = match level {
            Level::Rate(rate) => rate * length.as_secs_f64() >= 1.0,
            _ => !matches!(level, Level::Users { count: 0, .. }),
        };
        if length > MIN_WARM_UP && sends_any {
            self.send_warm_up(&level, length).await?;
            self.recover().await?;
        }
        Ok(())
    }

    /// The seed for the intervals between requests: different for each step, but the same when the run is repeated.
    fn seed(&self, step: usize) -> u64 {
        self.experiment.seed.wrapping_add(u64::from(self.arrivals) << 32).wrapping_add((step as u64) << 16)
    }
}

/// Gives each series one value for each second of `length`.
fn resize_to_seconds(counts: &mut Counts, length: Duration) {
    let seconds = length.as_secs().max(1) as usize;
    for series in counts.ready.values_mut().chain(counts.wanted.values_mut()) {
        series.resize(seconds, None);
    }
    for metric in &mut counts.metrics {
        metric.values.resize(seconds, None);
    }
}

/// Repeats `request`, which returns its errors, until it has none: a service without a healthcheck may still be starting.
async fn check_url(
    url: &str,
    timeout: Duration,
    mut request: impl AsyncFnMut() -> Result<Vec<String>, Error>,
) -> Result<(), Error> {
    let (begun, mut sent, mut reasons) = (Instant::now(), 0, BTreeSet::<String>::new());
    while sent < MIN_CHECKS || begun.elapsed() < timeout {
        let errors = request().await?;
        if errors.is_empty() {
            return Ok(());
        }
        reasons.extend(errors);
        sent += 1;
        sleep(CHECK_DURATION).await;
    }
    Err(Error::Refused(format!(
        "all {sent} requests to {url} failed, even without load: {}. Check the URL's service name, container port and \
         path, and give a service that starts slowly a healthcheck. If a status is expected, list it in `statuses`",
        Vec::from_iter(reasons).join(", ")
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The requests fail with these errors, and then succeed.
    async fn check(errors: &[&str], timeout: Duration) -> Result<(), Error> {
        let mut errors = errors.iter().map(|error| (*error).to_owned());
        check_url("http://web/nope", timeout, async || Ok(Vec::from_iter(errors.next()))).await
    }

    #[tokio::test]
    async fn a_url_that_always_fails_is_named_with_its_errors() {
        let errors = ["refused", "refused", "status 404", "status 404", "status 404"];
        let error = check(&errors, Duration::ZERO).await.unwrap_err().to_string();
        let expected = "all 5 requests to http://web/nope failed, even without load: refused, status 404. ";
        assert!(error.starts_with(expected), "{error}");
    }

    #[tokio::test]
    async fn a_service_that_starts_slowly_passes_the_check() {
        assert!(check(&["refused"; 6], Duration::MAX).await.is_ok());
    }
}
