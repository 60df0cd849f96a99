//! Health probes: one loop for each running container that has a healthcheck.
//!
//! [`verdict`] evaluates the results; this module runs the probes, one at a time and exactly when due. The loop runs
//! until its owner cancels it. [`readiness`] has the same loop for
//! `x-readiness`, and `network` the probes that need no program in the image.

pub mod http_response;
pub mod listener;
mod network;
pub mod readiness;
pub mod verdict;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use roster_agent_containers::{Probed, Runtime};
use roster_model::{id::TaskId, task::Health};
use roster_shim::clock::BootTime;
use roster_util::error::Chain;
use tokio::{sync::mpsc, time::Instant};

pub use self::verdict::{Check, StartAllowance, resolve, resolve_readiness};
use self::{
    network::ProbeError,
    verdict::{OUTPUT_LIMIT, Probe, ProbeResult, Verdict},
};
use crate::metrics::Metrics;

/// A container's health changed, or its probes began to fail or to pass again.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    pub task: TaskId,
    pub health: Health,
    /// The container is unhealthy, and gets no more time.
    pub is_final: bool,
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
    let (mut since, mut last_result) = (started, None);
    let mut pause = if taken_back {
        Duration::ZERO
    } else {
        let now = BootTime::now();
        verdict.pause(check, now).saturating_sub(now.since(started))
    };
    loop {
        let due = Instant::now() + pause;
        let early = match verdict.health() {
            Health::Starting => probe_early(&*runtime, &subject, due, &metrics).await,
            _ => None,
        };
        if early.is_none() {
            tokio::time::sleep_until(due).await;
        }
        let began = BootTime::now();
        let finding = match early {
            Some(success) => success,
            None => probe(&*runtime, task, check, &metrics).await,
        };
        let now = BootTime::now();
        // In a series of failures, keep the time of the first.
        if finding.passed || verdict.failures() == 0 {
            since = began;
        }
        let passed = finding.passed;
        let health_changed = verdict.observe(check, finding, now);
        let is_final = verdict.is_final(check, allowance, now);
        let result_changed = last_result.replace((passed, is_final)) != Some((passed, is_final));
        if health_changed || result_changed {
            let (health, failures, output) = (verdict.health(), verdict.failures(), verdict.output().to_owned());
            let change = Change { task: task.clone(), health, is_final, since, passed, failures, output };
            if changes.send(change).await.is_err() {
                return;
            }
        }
        pause = verdict.pause(check, now);
    }
}

/// Probes a starting container until its next scheduled probe is `due`, and returns the first success. Failures do not
/// count. It must listen first: database images initialise with a server that only local clients reach, such as a probe.
async fn probe_early<R: Runtime>(
    runtime: &R,
    subject: &Subject,
    due: Instant,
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
