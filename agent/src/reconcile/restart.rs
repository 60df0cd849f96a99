//! Decides whether an agent that has no leader restarts a container itself. Pure.
//!
//! Such a restart keeps the task, and so its addresses, to which other hosts still route. An exit is first recorded as the
//! task's outcome, as always. If the leader returns before the restart is due, it gets that outcome and replaces the task.

use std::time::Duration;

use roster_agent_containers::Phase;
use roster_model::{
    assignment::Assignment,
    cause::{Cause, StopReason},
    task::{Desired, Health, LocalRestarts, TaskState, TaskStatus},
    time::Timestamp,
};
use roster_shim::clock::BootTime;

use super::local::{Facts, LEADER_TIMEOUT, Local};

/// When to restart a task that has an outcome, and its restarts including that one. `None`: only a leader may decide.
pub fn decide(
    assignment: &Assignment,
    Local { phase, facts }: &Local,
    leader_lost: BootTime,
    now: Timestamp,
) -> Option<(BootTime, LocalRestarts)> {
    let (policy, outcome, spec) = (assignment.restart_policy.as_ref()?, facts.outcome.as_ref()?, &assignment.spec);
    let cause = outcome.cause.clone()?;
    // A reboot leaves no exited container. The host may have been off for so long that its tasks run elsewhere.
    let has_exited = matches!(phase, Some(Phase::Ended(_))) && cause != Cause::Unattended || facts.is_restarting;
    // A leader that has received the outcome may have started the singleton elsewhere.
    let may_run_twice = spec.is_leased() || spec.singleton && may_have_reported_exit(facts, leader_lost);
    let is_wanted =
        assignment.desired == Desired::Run && policy.condition.restarts(outcome.state == TaskState::Complete);
    if !has_exited || may_run_twice || !is_wanted || assignment.paused || facts.acknowledged {
        return None;
    }
    let (count, before) = facts.restarts.as_ref().map_or((0, assignment.restarts), |it| (it.count, it.failures));
    let (failures, delay) = match cause {
        // The failure was that of the container whose namespaces it shares.
        Cause::Stopped { reason: StopReason::Severed } => (before, Duration::ZERO),
        // The assignment is from a ledger that lacks the order to stop.
        _ if outcome.state == TaskState::Shutdown => return None,
        _ => {
            let failures = if uptime(facts, outcome) >= Some(policy.window()) { 1 } else { before.saturating_add(1) };
            (failures, policy.backoff(failures, facts.is_restarting))
        }
    };
    let due = facts.settled.unwrap_or(leader_lost).plus(delay).max(leader_lost.plus(LEADER_TIMEOUT));
    let restarts = LocalRestarts { count: count.saturating_add(1), failures, at: now, cause };
    (!policy.gives_up_after(failures)).then_some((due, restarts))
}

/// Whether a replacement on another node may have the addresses of a task that is about to restart: a leader may have
/// received its exit, and a replica with its own data passes its addresses on. The restart happens anyway, because
/// the exit has usually reached no leader, and most such replicas cannot leave their node.
pub fn may_share_addresses(assignment: &Assignment, facts: &Facts, leader_lost: BootTime) -> bool {
    let spec = &assignment.spec;
    let has_data = spec.writable_volumes().next().is_some() || spec.writable_sources().next().is_some();
    has_data && !assignment.addresses.is_empty() && may_have_reported_exit(facts, leader_lost)
}

fn may_have_reported_exit(facts: &Facts, leader_lost: BootTime) -> bool {
    facts.settled.is_none_or(|at| at < leader_lost)
}

/// How long the container was up, if at all: with a healthcheck, only while its probes passed.
fn uptime(facts: &Facts, outcome: &TaskStatus) -> Option<Duration> {
    match (outcome.health, facts.up_since.zip(facts.settled)) {
        _ if facts.is_restarting => None,
        (Health::Starting | Health::Unhealthy, _) => facts.checks.healthy_for,
        (_, Some((from, until))) => Some(until.since(from)),
        // The container exited before this agent started.
        (_, None) => Some(outcome.finished?.since(outcome.started?)),
    }
}

#[cfg(test)]
mod tests;
