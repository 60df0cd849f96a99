//! The condition of a replica: the one answer to whether it works. Budgets, updates, drains and the status all use it.
//!
//! | from | when | to |
//! |---|---|---|
//! | `Unplaced` | a node takes it | `Starting` |
//! | `Starting` | a probe passes | `Stable` |
//! | `Starting` | it has no probe, and listens or has no port | `Monitored` |
//! | `Monitored` | it has been up for `monitor` | `Stable` |
//! | any | it crashes, turns unhealthy or loses its readiness | `Failing` |
//! | `Failing` | its next container is up | `Recovering` |
//! | `Recovering` | it has been up for `monitor`, and twice as long as the runs of a crash loop | `Stable` |
//! | any | it exits, and its restart policy starts no other container | `Completed` or `Abandoned` |
//! | any | its node goes Down | `Lost`, then `Starting` elsewhere |
//! | any | it is told to stop | `Stopping`, then `Starting` if it is replaced |

use std::{sync::Arc, time::Duration};

use roster_controller_core::state::{ClusterState, Service};
use roster_model::{
    cause::Cause,
    id::Slot,
    task::{Desired, Health, Task, TaskState},
};

use super::{
    history::{self, Exit},
    restart,
};
use crate::clock::Clock;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaCondition {
    Unplaced,
    Starting,
    Monitored { left: Duration },
    Stable,
    Failing { is_looping: bool },
    Recovering { left: Duration, is_looping: bool },
    Completed,
    Abandoned,
    Lost,
    Stopping,
}

impl ReplicaCondition {
    /// The task that represents the slot, with its condition. During a start-first handover, that is the one that serves.
    pub(crate) fn for_slot<'a>(
        state: &'a ClusterState,
        service: &Service,
        slot: &Slot,
        clock: &Clock,
    ) -> Option<(&'a Arc<Task>, Self)> {
        let serving = state.tasks_in(&service.id, slot).find(|task| task.desired == Desired::Run && state.is_up(task));
        let task = serving.or_else(|| state.current_task(&service.id, slot))?;
        Some((task, Self::for_task(state, service, task, clock)))
    }

    pub(crate) fn for_task(state: &ClusterState, service: &Service, task: &Task, clock: &Clock) -> Self {
        let (status, is_wanted) = (&task.status, task.desired == Desired::Run);
        let recovery = history::recovery_time(state, service, task, clock);
        let (is_looping, follows_failure) = (recovery.is_some(), task.attempt > 0 || recovery.is_some());
        if is_wanted && state.is_up(task) {
            let needed = service.update_policy().monitor.max(recovery.unwrap_or_default());
            return match needed.saturating_sub(clock.since_transition(task)) {
                Duration::ZERO => Self::Stable,
                left if follows_failure => Self::Recovering { left, is_looping },
                _ if status.is_confirmed() => Self::Stable,
                left => Self::Monitored { left },
            };
        }
        let is_final = is_wanted && status.state.is_terminal() && restart::finished(state, service, status.state);
        let has_failed =
            history::exit(task) == Some(Exit::ByItself) || status.was_ready || status.health == Health::Unhealthy;
        if is_final && status.state == TaskState::Complete {
            Self::Completed
        } else if is_final || is_wanted && matches!(status.cause, Some(Cause::GaveUp { .. })) {
            Self::Abandoned
        } else if has_lost_node(state, task) {
            Self::Lost
        } else if !is_wanted {
            Self::Stopping
        } else if lacks_node(task) {
            Self::Unplaced
        } else if has_failed || follows_failure {
            Self::Failing { is_looping }
        } else {
            Self::Starting
        }
    }

    pub(crate) fn is_up(self) -> bool {
        matches!(self, Self::Monitored { .. } | Self::Recovering { .. } | Self::Stable)
    }

    pub(crate) fn is_crash_looping(self) -> bool {
        matches!(self, Self::Failing { is_looping: true } | Self::Recovering { is_looping: true, .. })
    }

    /// How soon it is `Stable`, if it only has to keep running.
    pub(crate) fn stable_in(self) -> Option<Duration> {
        match self {
            Self::Monitored { left } | Self::Recovering { left, .. } => Some(left),
            _ => None,
        }
    }
}

/// Whether the task is up, and a probe or its uptime shows that it works.
pub fn is_stable(state: &ClusterState, task: &Task, clock: &Clock) -> bool {
    state
        .services
        .get(&task.service)
        .is_some_and(|service| ReplicaCondition::for_task(state, service, task, clock) == ReplicaCondition::Stable)
}

/// Whether the task's spec version works in its slot, or once did.
pub(crate) fn has_worked(state: &ClusterState, service: &Service, task: &Task, clock: &Clock) -> bool {
    history::has_lasted(service, task, clock)
        || matches!(
            ReplicaCondition::for_task(state, service, task, clock),
            ReplicaCondition::Stable | ReplicaCondition::Completed
        )
}

/// A task without a node counts as lost if its predecessor's node is Down.
fn has_lost_node(state: &ClusterState, task: &Task) -> bool {
    let last_node = || state.tasks_in(&task.service, &task.slot).rev().find_map(|task| task.node.as_ref());
    task.node
        .as_ref()
        .or_else(last_node)
        .is_some_and(|node| state.nodes.contains_key(node) && !state.node_is_ready(node))
}

fn lacks_node(task: &Task) -> bool {
    let is_about_to_start = matches!(
        task.status.cause,
        Some(Cause::Backoff { .. } | Cause::VolumeBusy { .. } | Cause::Dependencies { .. })
    );
    task.status.state == TaskState::Pending && !is_about_to_start
}
