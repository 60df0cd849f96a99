//! Health probes: one loop for each running container that has a healthcheck.
//!
//! [`verdict`] evaluates the results; this module runs the probes, one at a time and exactly when due. The loop runs
//! until its owner cancels it. [`readiness`] has the same loop for
//! `x-readiness`, and `network` the probes that need no program in the image.

mod allowance;
pub mod http_response;
pub mod listener;
pub mod metric;
mod network;
pub mod readiness;
pub mod verdict;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use roster_agent_containers::{Probed, Runtime};
use roster_model::{
    id::TaskId,
    task::{Health, Impairment},
};
use roster_shim::clock::BootTime;
use roster_util::error::Chain;
use tokio::{sync::mpsc, time::Instant};

pub use self::{
    allowance::StartAllowance,
    verdict::{Check, resolve, resolve_readiness},
};
use self::{
    network::ProbeError,
    verdict::{OUTPUT_LIMIT, Probe, ProbeResult, Verdict},
};
use crate::metrics::Metrics;

/// Most programs fail their first probes, so a failure that does not count is shown only from this age on.
const EARLY_FAILURE_AGE: Duration = Duration::from_secs(2);

/// A container's health changed, or its probes began to fail or to pass again.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    pub task: TaskId,
    pub health: Health,
    /// The container is unhealthy, and gets no more time.
    pub is_final: bool,
    /// Set for an unhealthy container that has been healthy.
    pub impairment: Option<Impairment>,
    /// Start time of the first probe that led to this result.
    pub since: BootTime,
    /// Whether the last probe passed.
    pub passed: bool,
    /// Consecutive failures. `output` is that of the last failed probe.
    pub failures: u32,
    pub output: String,
}

/// A container to be probed.
#[derive(Clone, Debug)]
pub struct Subject {
    pub task: TaskId,
    pub check: Check,
    pub started: BootTime,
    /// The container was adopted from an earlier agent. Its health may have changed, so it is probed immediately.
    pub taken_back: bool,
    /// See [`listener::expected_ports`].
    pub ports: BTreeSet<u16>,
    /// Its sockets can be read, and are not those of other containers.
    pub has_own_sockets: bool,
    /// It may be a server, whose start is not over before it listens.
    pub expects_port: bool,
    /// The leader may decide when it is replaced.
    pub can_wait_for_leader: bool,
}

/// Probes until the receiver is dropped, and sends the first result and each change.
pub async fn watch<R: Runtime>(
    runtime: Arc<R>,
    subject: Subject,
    initial: Health,
    allowance: StartAllowance,
    changes: mpsc::Sender<Change>,
    metrics: Arc<Metrics>,
) {
    let Subject { ref task, ref check, started, taken_back, .. } = subject;
    let mut verdict = Verdict::with_health(started, initial);
    let (mut since, mut last_result, mut impairment) = (started, None, None);
    let mut pause = if taken_back {
        Duration::ZERO
    } else {
        let now = BootTime::now();
        verdict.pause(check, now).saturating_sub(now.since(started))
    };
    loop {
        let due = Instant::now() + pause;
        let early = match verdict.health() {
            Health::Starting => {
                probe_early(&*runtime, &subject, due, last_result.is_none().then_some(&changes), &metrics).await
            }
            _ => None,
        };
        if early.is_none() {
            tokio::time::sleep_until(due).await;
        }
        let began = BootTime::now();
        let (finding, mut kind) = match early {
            Some(success) => (success, None),
            None => timed_probe(&*runtime, &subject, impairment.is_some(), &metrics).await,
        };
        if !(finding.passed || subject.has_own_sockets && listener::has_port(&*runtime, task).await) {
            if subject.expects_port {
                verdict.observe_no_port(BootTime::now());
            }
            if subject.has_own_sockets && kind == Some(Impairment::Errors) {
                kind = Some(Impairment::Unresponsive);
            }
        }
        let now = BootTime::now();
        // In a series of failures, keep the time of the first.
        if finding.passed || verdict.failures() == 0 {
            since = began;
        }
        let passed = finding.passed;
        let health_changed = verdict.observe(check, finding, now);
        let is_final = verdict.is_final(check, allowance, now);
        impairment = kind.filter(|_| is_final && verdict.was_healthy() && subject.can_wait_for_leader);
        let result = (passed, is_final, impairment);
        let result_changed = last_result.replace(result) != Some(result);
        if health_changed || result_changed {
            let (health, failures, output) = (verdict.health(), verdict.failures(), verdict.output().to_owned());
            let change = Change { task: task.clone(), health, is_final, impairment, since, passed, failures, output };
            if changes.send(change).await.is_err() {
                return;
            }
        }
        pause = if impairment == Some(Impairment::Timeout) { Duration::ZERO } else { verdict.pause(check, now) };
    }
}

/// Runs a probe, and says how it failed. An impaired container gets longer to respond, which tells overload from a hang.
async fn timed_probe<R: Runtime>(
    runtime: &R,
    Subject { task, check, .. }: &Subject,
    is_impaired: bool,
    metrics: &Metrics,
) -> (ProbeResult, Option<Impairment>) {
    let extension =
        if is_impaired { check.timeout.saturating_mul(9).min(Duration::from_secs(30)) } else { Duration::ZERO };
    let (began, timeout) = (Instant::now(), check.timeout.saturating_add(extension));
    let result = probe(runtime, task, &Check { timeout, ..check.clone() }, metrics).await;
    let took = began.elapsed();
    match result.passed {
        true if is_impaired && took > check.timeout => {
            let output = format!("it passed after {took:.1?}, but its timeout is {:?}", check.timeout);
            (ProbeResult { passed: false, output }, Some(Impairment::Slow))
        }
        true => (result, None),
        false if took < timeout => (result, Some(Impairment::Errors)),
        false if is_impaired => (result, Some(Impairment::Unresponsive)),
        false => (result, Some(Impairment::Timeout)),
    }
}

/// Probes a starting container until its next scheduled probe is `due`, and returns the first success. Failures do not
/// count. It must listen first: database images initialise with a server that only local clients reach, such as a probe.
///
/// `first_failure` gets one failure to show, because a probe that cannot run would be unexplained for a whole interval.
async fn probe_early<R: Runtime>(
    runtime: &R,
    subject: &Subject,
    due: Instant,
    mut first_failure: Option<&mpsc::Sender<Change>>,
    metrics: &Metrics,
) -> Option<ProbeResult> {
    loop {
        let next = Instant::now() + verdict::early_interval(BootTime::now().since(subject.started));
        if next >= due {
            return None;
        }
        tokio::time::sleep_until(next).await;
        if listener::listens(runtime, &subject.task, &subject.ports).await {
            let result = probe(runtime, &subject.task, &subject.check, metrics).await;
            if result.passed {
                return Some(result);
            }
            let since = BootTime::now();
            if let Some(changes) = first_failure.take_if(|_| since.since(subject.started) >= EARLY_FAILURE_AGE) {
                let change = Change {
                    task: subject.task.clone(),
                    health: Health::Starting,
                    is_final: false,
                    impairment: None,
                    since,
                    passed: false,
                    failures: 0,
                    output: result.output,
                };
                changes.send(change).await.ok()?;
            }
        }
    }
}

async fn probe<R: Runtime>(runtime: &R, task: &TaskId, check: &Check, metrics: &Metrics) -> ProbeResult {
    let _deferred = runtime.defer_snapshots(task).await;
    let (outcome, result) = match &check.probe {
        Probe::Command(command) => run(runtime, task, command, check.timeout).await,
        Probe::Network(probe) => match network::probe(runtime.connect(task, probe.port), probe, check.timeout).await {
            Ok(()) => ("passed", ProbeResult { passed: true, output: String::new() }),
            Err(error) => {
                let outcome = if matches!(error, ProbeError::Timeout(_)) { "timeout" } else { "failed" };
                (outcome, ProbeResult { passed: false, output: format!("{probe}: {}", Chain(&error)) })
            }
        },
    };
    metrics.probed(outcome);
    ProbeResult { output: last_bytes(result.output, OUTPUT_LIMIT), ..result }
}

/// Runs a probe's command. Also returns the result's label in the metrics.
async fn run<R: Runtime>(
    runtime: &R,
    task: &TaskId,
    command: &[String],
    timeout: Duration,
) -> (&'static str, ProbeResult) {
    match runtime.probe(task, command, timeout).await {
        Ok(Probed { code: Some(0), output }) => ("passed", ProbeResult { passed: true, output }),
        Ok(Probed { code: Some(code), output }) if output.trim().is_empty() => {
            ("failed", ProbeResult { passed: false, output: format!("exit code {code}") })
        }
        Ok(Probed { code: Some(_), output }) => ("failed", ProbeResult { passed: false, output }),
        Ok(Probed { code: None, output }) => {
            let output = format!("no result within {timeout:?} {output}");
            ("timeout", ProbeResult { passed: false, output })
        }
        // As in Docker, a probe that cannot be run counts as failed.
        Err(error) => ("error", ProbeResult { passed: false, output: error.to_string() }),
    }
}

/// The end of `text`, at most `limit` bytes of it.
fn last_bytes(text: String, limit: usize) -> String {
    if text.len() <= limit {
        return text;
    }
    let from = (text.len() - limit..text.len()).find(|at| text.is_char_boundary(*at)).unwrap_or(text.len());
    text[from..].to_owned()
}

#[cfg(test)]
mod tests;
