//! The changes of a [`Rollout`]. No other code sets its private fields, except when it is decoded.

use std::collections::BTreeSet;

use roster_model::{
    cause::Cause,
    id::ServiceName,
    report::{RolledBack, Undone},
};

use super::{Direction, Earlier, Evidence, Hold, ListenerCheck, OnApply, Predecessor, Retention, Retries, Rollout};

/// What an apply has found out about a service's new spec.
pub(in crate::state) struct AppliedSpec {
    /// `None` if there is no spec to go back to.
    pub target: Option<Earlier>,
    /// Only settings outside the task spec change, so that no new update begins.
    pub keeps_task_spec: bool,
    /// An update begins from a version that has worked, but has no replicas.
    pub begins_at_zero: bool,
    pub is_on_trial: bool,
    pub has_replicas_beyond_canaries: bool,
    pub replaces_server: bool,
    pub retries: Retries,
}

impl Retention {
    pub(super) fn new(is_on_trial: bool, keeps_earlier: bool) -> Self {
        match (is_on_trial, keeps_earlier) {
            (false, false) => Self::None,
            (true, false) => Self::Trial,
            (false, true) => Self::Fallback,
            (true, true) => Self::TrialAndFallback,
        }
    }
}

impl Rollout {
    /// The state after an automatic rollback.
    pub(in crate::state) fn after_rollback(rolled_back: RolledBack) -> Self {
        Self { rolled_back: Some(rolled_back), ..Self::default() }
    }

    /// The state after the user has undone the update.
    pub(in crate::state) fn after_undo(undone: Undone) -> Self {
        Self { undone: Some(undone), ..Self::default() }
    }

    /// The state after an apply has changed the service's spec, or has retried its update.
    pub(in crate::state) fn after_apply(&self, applied: AppliedSpec) -> Self {
        let mut next = Self { paused: self.paused.clone(), ..Self::default() };
        if applied.keeps_task_spec {
            next.direction = self.direction;
            next.listener_check = self.listener_check;
        }
        if applied.target.is_some() {
            next.hold = self.hold_after_apply(&applied);
            next.retention = Retention::new(applied.is_on_trial, self.keeps_earlier());
            next.predecessor = if applied.replaces_server { Predecessor::Server } else { Predecessor::Other };
        }
        next.evidence = self.evidence_after_apply(&applied);
        next.earlier = applied.target;
        next.retries = applied.retries;
        next
    }

    fn hold_after_apply(&self, applied: &AppliedSpec) -> Hold {
        if !applied.has_replicas_beyond_canaries {
            Hold::None
        } else if !applied.keeps_task_spec {
            Hold::AfterCanaries
        } else if self.stops_after_canaries() {
            self.hold
        } else {
            Hold::None
        }
    }

    fn evidence_after_apply(&self, applied: &AppliedSpec) -> Evidence {
        let has_target = applied.target.is_some();
        match self.evidence {
            Evidence::Untried if has_target => Evidence::Untried,
            // Without a target, the file has returned to the version that worked before the untried one.
            Evidence::Untried => Evidence::Worked,
            Evidence::Worked if applied.keeps_task_spec => Evidence::Worked,
            Evidence::None | Evidence::Worked if has_target && applied.begins_at_zero => Evidence::Untried,
            Evidence::None | Evidence::Worked => Evidence::None,
        }
    }

    /// Holds a failed update. Unlike a pause, this does not hold back a corrected file.
    pub(in crate::state) fn hold_as_failed(
        &mut self,
        canaries: u32,
        failure: Option<Cause>,
        awaited_peers: BTreeSet<ServiceName>,
        retries_on_apply: bool,
    ) {
        self.hold = if canaries > 0 { Hold::CanariesFailed } else { Hold::AfterCanaries };
        self.failure = failure;
        self.retries.awaited_peers = awaited_peers;
        self.on_apply = if retries_on_apply { OnApply::Retry } else { OnApply::KeepHold };
    }

    /// Gives failed canaries another attempt.
    pub(in crate::state) fn retry_canaries(&mut self) {
        if self.hold == Hold::CanariesFailed {
            self.hold = Hold::AfterCanaries;
        }
    }

    /// Ends the pause, or else the hold. Failed canaries are retried, and the update then stops after them again.
    pub(in crate::state) fn resume(&mut self, has_replicas_beyond_canaries: bool) {
        let failure = self.failure.take();
        if self.paused.take().is_some() {
            return;
        }
        self.hold = match self.hold {
            // A service without more replicas than canaries is updated without a hold.
            Hold::CanariesFailed if failure.is_none() || has_replicas_beyond_canaries => Hold::AfterCanaries,
            Hold::None | Hold::AfterCanaries | Hold::CanariesFailed | Hold::EndedByRollback => Hold::None,
        };
    }

    /// Marks the update as a rollback. It gets no canary hold, because an earlier revision has had its canaries.
    pub(in crate::state) fn mark_as_rollback(&mut self) {
        self.direction = Direction::EarlierRevision;
        self.hold = match self.hold {
            Hold::None | Hold::AfterCanaries => Hold::None,
            Hold::CanariesFailed | Hold::EndedByRollback => Hold::EndedByRollback,
        };
    }

    pub(in crate::state) fn mark_as_forced(&mut self) {
        self.listener_check = ListenerCheck::Waived;
    }

    /// Records that the latest version has worked.
    pub(in crate::state) fn mark_as_working(&mut self) {
        self.evidence = Evidence::Worked;
    }

    /// Keeps the rollback target usable for failing replicas, until [`Self::settle`].
    pub(in crate::state) fn keep_earlier(&mut self) {
        self.retention = Retention::new(self.is_on_trial(), true);
    }

    /// Makes the update final, because it is complete or cannot be rolled back.
    pub(in crate::state) fn settle(&mut self) {
        self.retention = Retention::None;
        if self.evidence == Evidence::Untried {
            self.evidence = Evidence::None;
        }
    }

    /// Lets a preview complete the update without waiting for the end of its trial.
    pub fn skip_trial(&mut self) {
        self.retention = Retention::new(false, self.keeps_earlier());
    }

    /// Lets a preview complete the update without waiting for a user.
    pub fn skip_holds(&mut self) {
        self.hold = Hold::None;
        self.paused = None;
    }
}
