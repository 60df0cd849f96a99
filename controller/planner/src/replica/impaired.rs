//! Which unhealthy replicas are replaced, and which keep their traffic.
//!
//! When many fail together, the cause is usually overload or a shared dependency. Restarting them all, or sending their
//! load to the others, would turn that into an outage.

use std::{sync::Arc, time::Duration};

use roster_controller_core::state::{ClusterState, Service};
use roster_model::task::{Desired, Handling, Impairment, Readiness, Task};

use super::{condition::ReplicaCondition, desired_slots::DesiredSlots, record::Replica, restart};
use crate::clock::Clock;

/// How long a replica may stay unhealthy if a restart is unlikely to help.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(180);

#[derive(Default)]
pub(crate) struct Decision {
    pub(crate) handlings: Vec<(Arc<Task>, Handling)>,
    pub(crate) changes_in: Option<Duration>,
}

pub(crate) fn decide(state: &ClusterState, service: &Service, clock: &Clock) -> Decision {
    let (tasks, mut decision) = (state.tasks_now(&service.id), Decision::default());
    let mut live: Vec<&Arc<Task>> = tasks.unsteady().flat_map(|(_, tasks)| tasks).collect();
    live.retain(|task| {
        task.desired == Desired::Run
            && !task.paused
            && !task.status.state.is_terminal()
            && task.node.as_ref().is_none_or(|node| state.node_is_ready(node))
    });
    if live.iter().all(|task| task.status.impairment.is_none()) {
        return decision;
    }
    let replicas = Replica::all(state, service, &DesiredSlots::of(state, service, clock).slots(), clock);
    let up = replicas.iter().filter(|replica| replica.condition().is_up()).count();
    let failing =
        replicas.iter().filter(|replica| matches!(replica.condition(), ReplicaCondition::Failing { .. })).count();
    let is_widespread = failing > 1 && failing >= up;
    // While some replicas work, one that keeps failing has a fault of its own, and must not delay the others for good.
    let mut is_restarting = live.iter().any(|task| match task.status.impairment {
        Some(impairment) => impairment == Impairment::Unresponsive || task.status.handling == Handling::Replace,
        None => {
            task.past.was_stable
                && !task.status.has_come_up()
                && (task.attempt == 1 || task.attempt > 1 && up == 0)
                && (task.node.is_some() || task.not_before.is_some())
        }
    });
    live.sort_by_key(|task| std::cmp::Reverse(clock.since_transition(task)));
    for task in live.into_iter().filter(|task| task.status.handling != Handling::Replace) {
        let Some(impairment) = task.status.impairment else { continue };
        let restart_may_help = task.attempt == 0 || restart::ran_well(service, task, clock);
        let timeout_left = RECOVERY_TIMEOUT.saturating_sub(clock.since_transition(task));
        let replace_in = match impairment {
            Impairment::MissingPorts => None,
            Impairment::Unresponsive => Some(Duration::ZERO),
            _ if replicas.len() <= 1 => Some(Duration::ZERO),
            _ if is_restarting => None,
            Impairment::Timeout => (failing <= 1 && restart_may_help).then_some(Duration::ZERO),
            Impairment::Errors if restart_may_help || !is_widespread => Some(Duration::ZERO),
            Impairment::Errors => Some(timeout_left),
            Impairment::Slow => (restart_may_help || !is_widespread).then_some(timeout_left),
        };
        let responds = matches!(impairment, Impairment::Slow | Impairment::Errors);
        let handling = if replace_in == Some(Duration::ZERO) {
            is_restarting = true;
            Handling::Replace
        } else if task.status.readiness != Readiness::NotReady && (up == 0 || is_widespread && responds) {
            Handling::KeepTraffic
        } else {
            Handling::NoTraffic
        };
        decision.changes_in = decision.changes_in.into_iter().chain(replace_in.filter(|left| !left.is_zero())).min();
        if handling != task.status.handling {
            decision.handlings.push((Arc::clone(task), handling));
        }
    }
    decision
}
