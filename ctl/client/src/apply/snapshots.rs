//! Takes the snapshots that `rctl rollback --data` returns to, before any kind of change to a stack.

use std::{collections::BTreeMap, time::Duration};

use roster_model::{collect::CollectBTree, report::StackPlan};
use roster_proto::wire::{self, change_rollout_request::Action, preview_request::Change};

use crate::{Client, Error, Transport};

/// The snapshots that a change needs. There is at least one.
#[derive(Debug)]
pub struct DueSnapshots {
    stack: String,
    /// How long each volume's writers may be paused, in milliseconds.
    max_pauses: BTreeMap<String, u64>,
    /// The snapshots' revision, if `rctl rollback --data` will not choose it by default.
    revision: Option<u32>,
}

impl DueSnapshots {
    pub fn before_apply(plan: &StackPlan) -> Option<Self> {
        let millis = |pause: Duration| u64::try_from(pause.as_millis()).unwrap_or(u64::MAX);
        let volumes = plan.volumes_to_snapshot();
        let max_pauses = volumes.map(|(volume, policy)| (volume.to_string(), millis(policy.max_pause))).collect_map();
        if max_pauses.is_empty() {
            return None;
        }
        Some(Self { stack: plan.stack.to_string(), max_pauses, revision: None })
    }

    /// `target` is a service or a stack.
    pub async fn before_undo(client: &mut Client, target: &str) -> Result<Option<Self>, Error> {
        let undo = wire::ChangeRolloutRequest { target: target.to_owned(), action: Action::Undo.into() };
        let request = wire::PreviewRequest { change: Some(Change::Rollout(undo)), only_snapshots: true };
        let due = client.preview(request).await?.into_inner().due_snapshots;
        Ok(due.map(|due| Self {
            stack: due.stack,
            max_pauses: due.max_pause_ms_by_volume,
            revision: Some(due.revision),
        }))
    }

    /// The command that returns to these snapshots after the change.
    pub fn rollback_command(&self) -> String {
        match self.revision {
            Some(revision) => format!("rctl rollback --data {} {revision}", self.stack),
            None => format!("rctl rollback --data {}", self.stack),
        }
    }

    /// Takes the snapshots of a change that continues even without them, so a failure is one of the returned warnings.
    pub async fn try_take(
        self,
        transport: &Transport,
        mut on_taken: impl FnMut(&wire::SnapshotResponse),
    ) -> Vec<String> {
        let mut warnings = Vec::new();
        let observe = |response: &wire::SnapshotResponse| {
            on_taken(response);
            warnings.extend(Self::warning(response));
        };
        if let Err(status) = self.take(transport, observe).await {
            warnings.push(format!("`rctl rollback --data` cannot undo this change: {}", status.message()));
        }
        warnings
    }

    /// Calls `on_taken` for each group of volumes.
    pub(super) async fn take(
        self,
        transport: &Transport,
        on_taken: impl FnMut(&wire::SnapshotResponse),
    ) -> Result<(), tonic::Status> {
        let shortest = self.max_pauses.iter().min_by_key(|(_, max_pause_ms)| **max_pause_ms);
        let Some((volume, max_pause_ms)) = shortest else { return Ok(()) };
        let request = wire::SnapshotRequest {
            volume: volume.clone(),
            max_pause_ms: Some(*max_pause_ms),
            label: None,
            stack: Some(self.stack),
            more_volumes: self.max_pauses.keys().filter(|other| *other != volume).cloned().collect(),
            max_pause_ms_by_volume: self.max_pauses,
        };
        let mut response = crate::volumes_over(transport.clone()).snapshot(request).await?.into_inner();
        let other_groups = std::mem::take(&mut response.other_groups);
        other_groups.iter().chain([&response]).for_each(on_taken);
        Ok(())
    }

    /// The warning if the groups of volumes were taken one after another.
    pub fn warning(response: &wire::SnapshotResponse) -> Option<String> {
        let reason = response.why_not_simultaneous.as_ref()?;
        Some(format!(
            "the snapshots are not of one moment ({reason}), so after `rctl rollback --data` one volume may lack what \
             another refers to"
        ))
    }
}
