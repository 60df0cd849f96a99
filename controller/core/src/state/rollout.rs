//! The stored state of a service's last update, and what follows from it: whether the update is on hold, whether its
//! rollback target is still needed, and whether its tasks wait for one-shots.
//!
//! Terms:
//! - The *rollback target*, `Earlier` in the code, is the spec that a rollback restores.
//! - The *canaries* are the replicas that are updated first. `x-canary` gives their number.
//! - An update is *held* while it waits for a user: after its canaries, after a failure, or because it was paused.
//! - An update is *on trial* while its failure would roll it back automatically.
//! - An update is *untried* if it began at zero replicas, and no replica has completed it yet.
//! - An update is *provisional* while it is on trial or untried, or keeps its rollback target for failing replicas.
//!   The planner ends that when the update is complete.
//! - A *one-shot* is a service that runs to completion, such as a migration.
//!
//! For example, `web` runs three replicas of `app:1`, with one canary and `failure_action: rollback`. An apply of
//! `app:2` makes `app:1` the rollback target, and the update is on trial and held: only the canary is replaced. When
//! the user resumes the update, the hold ends. When the update is complete, the trial ends too. `app:1` remains the
//! rollback target, but `Rollout::needed` no longer returns its version.
//!
//! [`transitions`] has the changes of that state, and [`stored`] its format in snapshots.

mod stored;
mod transitions;

use std::{collections::BTreeSet, sync::Arc};

use roster_model::{
    cause::Cause,
    id::{ServiceName, Version},
    report::{Paused, RolledBack, RolloutHold, Undone},
    spec::ServiceSpec,
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

use self::stored::StoredRollout;
pub(super) use self::transitions::AppliedSpec;
use super::{ClusterState, Service};

/// The stored state of a service's last update.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredRollout", into = "StoredRollout")]
pub struct Rollout {
    /// The rollback target: the spec before the last update, or before several that overlapped.
    pub earlier: Option<Earlier>,
    /// Set while updates are paused, including future ones.
    pub paused: Option<Paused>,
    /// The last update failed, and was rolled back automatically.
    pub rolled_back: Option<RolledBack>,
    /// The user undid the last update.
    pub undone: Option<Undone>,
    pub retries: Retries,
    hold: Hold,
    /// Why the update is held as failed: see `Rollout::failure`.
    failure: Option<Cause>,
    on_apply: OnApply,
    retention: Retention,
    evidence: Evidence,
    direction: Direction,
    predecessor: Predecessor,
    listener_check: ListenerCheck,
}

/// Why the update reaches no replicas beyond its canaries (`x-canary`). A pause is independent of this.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Hold {
    #[default]
    None,
    /// The update stops after its canaries, until the user resumes it. For a service without `x-canary`, this state
    /// means that the update has failed and is held: with zero canaries, it reaches no further replica.
    AfterCanaries,
    /// The canaries have failed, and are no longer retried.
    CanariesFailed,
    /// A rollback to an earlier revision has ended `CanariesFailed`. This differs from `None` only in its stored form.
    EndedByRollback,
}

/// What applying the same file does to an update that is held as failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum OnApply {
    /// The update stays held. This is for a hold that a release before 0.5.0 recorded, because the first apply after an
    /// upgrade must restart nothing.
    #[default]
    KeepHold,
    /// The apply gives the update another attempt.
    Retry,
}

/// Why the rollback target must stay usable until the update is complete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Retention {
    #[default]
    None,
    /// The update is rolled back automatically if it fails.
    Trial,
    /// Failing replicas may have to go back to the target, and it would otherwise not be kept. Either the target has
    /// secrets or networks of its own, or the service was scaled to zero before the update had succeeded or failed.
    Fallback,
    /// Both reasons apply.
    TrialAndFallback,
}

/// What is known about the latest version if the service has no replicas that would show it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Evidence {
    #[default]
    None,
    /// The update began at zero replicas, from a version that had worked, and no replica has completed it yet.
    Untried,
    /// The latest version worked when the service was scaled to zero.
    Worked,
}

/// Which revision of the stack the update applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Direction {
    #[default]
    NewRevision,
    EarlierRevision,
}

/// Whether the update replaces a server. That decides whether an early exit with code 0 is a failure or a completion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Predecessor {
    #[default]
    Other,
    /// The earlier version served a port that the new spec still has. The new restart policy does not restart after
    /// exit code 0, so the new version could otherwise be mistaken for a one-shot.
    Server,
}

/// Whether the new version must listen where the earlier one did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ListenerCheck {
    #[default]
    Required,
    /// The user has forced the apply.
    Waived,
}

/// The further attempts of a failed update. Its *peers* are the other services of its stack: a new version may fail
/// only because it needs a peer's new version, so it is retried when that peer has been updated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retries {
    /// How often users have retried the update. Each retry doubles the time that a replica may take to come up.
    pub by_users: u32,
    /// The services that were still being updated when the update failed, and may have been the cause.
    pub awaited_peers: BTreeSet<ServiceName>,
    /// The services whose completed updates have caused a retry. Each causes only one.
    pub finished_peers: BTreeSet<ServiceName>,
}

impl Retries {
    pub(super) fn after_user_retry(&self) -> Self {
        Self { by_users: self.by_users.saturating_add(1), ..Self::default() }
    }
}

/// A service's rollback target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Earlier {
    pub spec: Arc<ServiceSpec>,
    /// The version of its task spec, which is kept as long as it is the rollback target.
    pub version: Version,
    /// When the last update began.
    pub until: Timestamp,
}

impl Rollout {
    /// Whether the rollout waits for the user. Replicas that fail or move meanwhile restart with the spec that they
    /// had.
    pub fn is_held(&self) -> bool {
        self.stops_after_canaries() || self.paused.is_some()
    }

    /// Whether the update reaches only the canary replicas, if there are any, until the user resumes it.
    pub fn stops_after_canaries(&self) -> bool {
        matches!(self.hold, Hold::AfterCanaries | Hold::CanariesFailed)
    }

    /// Why the update is held as failed, if its replicas have gone back to the earlier version or were removed.
    pub fn failure(&self) -> Option<&Cause> {
        self.failure.as_ref()
    }

    /// Whether the update is rolled back automatically if it fails.
    pub fn is_on_trial(&self) -> bool {
        matches!(self.retention, Retention::Trial | Retention::TrialAndFallback)
    }

    /// Whether the rollback target stays usable for failing replicas until the update is complete.
    pub fn keeps_earlier(&self) -> bool {
        matches!(self.retention, Retention::Fallback | Retention::TrialAndFallback)
    }

    /// Whether the update began at zero replicas, and no replica has completed it yet.
    pub fn is_untried(&self) -> bool {
        self.evidence == Evidence::Untried
    }

    /// Whether the latest version worked when the service was scaled to zero.
    pub fn has_worked(&self) -> bool {
        self.evidence == Evidence::Worked
    }

    /// Whether the update returns to an earlier revision of the stack.
    pub fn is_rollback(&self) -> bool {
        self.direction == Direction::EarlierRevision
    }

    /// Whether the update replaces a server, so that an early exit with code 0 is a failure.
    pub fn replaces_server(&self) -> bool {
        self.predecessor == Predecessor::Server
    }

    /// Whether the user has accepted that the update does not listen where the earlier spec did.
    pub fn is_forced(&self) -> bool {
        self.listener_check == ListenerCheck::Waived
    }

    /// The rollback target's spec version, while tasks may still be created from it. The networks and files that it
    /// refers to must be kept for that long.
    pub fn needed(&self) -> Option<Version> {
        let earlier = self.earlier.as_ref().filter(|_| self.is_provisional() || self.is_held());
        earlier.map(|earlier| earlier.version)
    }

    /// Whether the planner has yet to record that the update is complete.
    pub fn is_provisional(&self) -> bool {
        self.retention != Retention::None || self.is_untried()
    }

    /// Whether the last change was a rollback, automatic or manual, rather than an update.
    pub fn goes_back(&self) -> bool {
        self.rolled_back.is_some() || self.undone.is_some()
    }
}

impl Service {
    /// Whether the planner has put a failed update on hold.
    pub fn is_held_as_failed(&self) -> bool {
        match self.rollout.hold {
            Hold::None | Hold::EndedByRollback => false,
            Hold::AfterCanaries => self.spec.canary == 0,
            Hold::CanariesFailed => true,
        }
    }

    /// Whether applying the same file retries the update.
    pub(super) fn is_retried_on_apply(&self) -> bool {
        self.is_held_as_failed() && self.rollout.on_apply == OnApply::Retry
    }

    /// Why no further replica is updated for now.
    pub fn hold(&self) -> Option<RolloutHold> {
        match &self.rollout.paused {
            Some(paused) => Some(RolloutHold::Paused(paused.clone())),
            None if self.is_held_as_failed() => Some(RolloutHold::Failed),
            None => self.rollout.stops_after_canaries().then_some(RolloutHold::Canary { replicas: self.spec.canary }),
        }
    }
}

impl ClusterState {
    /// Whether a live task has a different task spec than the service. The same spec under another version is only a
    /// restart, and does not count.
    pub(super) fn has_outdated_tasks(&self, service: &Service) -> bool {
        let mut specs = self.live_tasks_of(&service.id).filter_map(|task| self.task_spec(task));
        specs.any(|spec| **spec != service.spec.task)
    }

    /// Whether the service depends on the completion of one-shots, and its update has no replica up yet. Each attempt
    /// of the update then waits for the one-shots, not only the first. For example, a new version fails for lack of a
    /// migration, and a later apply adds it: the next attempt must not start before that migration has completed.
    pub fn update_awaits_completions(&self, service: &Service) -> bool {
        if service.awaited_completions().next().is_none() || service.rollout.goes_back() {
            return false;
        }
        self.has_outdated_tasks(service) && !self.has_updated_task_up(service)
    }

    /// Whether a task with the service's latest spec version is up.
    pub(super) fn has_updated_task_up(&self, service: &Service) -> bool {
        self.tasks_of(&service.id).any(|task| task.spec_version == service.spec_version && self.is_up(task))
    }
}
