//! Takes snapshots, on schedule and on request. An attempt that fails or loses its leader is discarded, and changes no
//! complete snapshot.

mod attempt;
mod backup;
mod group;
mod moment;
mod relocation;
mod schedule;
mod scheduled;
#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, slice, sync::Arc, time::Duration};

use roster_controller_core::state::{ClusterState, CopyReason, SnapshotStep, VolumeCopy, command::Command};
use roster_model::{collect::CollectBTree, id::VolumeName, report::CopyRole};
use roster_proto::wire;
use tokio::{sync::watch, time::sleep};

use self::group::{Group, GroupFailure};
pub(crate) use self::{
    backup::{BackupRequest, BackupScope},
    group::SnapshotRequest,
};
use super::{volume_copies, volume_transfer::Failure, whenever_leading};
use crate::{
    cluster::{ChangeError, Cluster},
    dispatch::broker::Broker,
};

/// A snapshot is tried this often, because a container that restarts during the last pass makes it fail.
const ATTEMPTS: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub struct Snapshots {
    cluster: Cluster,
    broker: Arc<Broker>,
    /// The volumes of the running attempts.
    locked_volumes: watch::Sender<BTreeSet<VolumeName>>,
}

struct GroupResults {
    /// One result for each group. The groups after a failure are tried only by the schedule.
    results: Vec<Result<wire::SnapshotResponse, Failure>>,
    why_not_simultaneous: Option<String>,
}

/// Keeps other attempts away from the volumes until it is dropped.
struct GroupLock<'a> {
    locked_volumes: &'a watch::Sender<BTreeSet<VolumeName>>,
    volumes: BTreeSet<VolumeName>,
}

impl Drop for GroupLock<'_> {
    fn drop(&mut self) {
        self.locked_volumes.send_modify(|locked_volumes| locked_volumes.retain(|name| !self.volumes.contains(name)));
    }
}

impl Snapshots {
    pub fn new(cluster: Cluster, broker: Arc<Broker>) -> Self {
        Self { cluster, broker, locked_volumes: watch::Sender::default() }
    }

    /// Runs whenever this controller is the leader, until the store stops.
    pub async fn run(self: Arc<Self>) {
        whenever_leading(&self.cluster, || scheduled::lead(&self)).await;
    }

    /// Dropping the future cancels the snapshot.
    pub(crate) async fn take(&self, request: &SnapshotRequest) -> Result<wire::SnapshotResponse, GroupFailure> {
        let (_lock, groups) = self.lock(request).await?;
        let GroupResults { results, why_not_simultaneous } = self.take_groups(request, &groups).await;
        let mut responses = Vec::new();
        for (group, result) in groups.into_iter().zip(results) {
            responses.push(result.map_err(|failure| GroupFailure { volume: group.name, failure })?);
        }
        let mut responses = responses.into_iter();
        let first = responses.next().unwrap_or_default();
        Ok(wire::SnapshotResponse { other_groups: responses.collect(), why_not_simultaneous, ..first })
    }

    /// Takes the groups at one moment, or else one after another. The caller has locked them.
    async fn take_groups(&self, request: &SnapshotRequest, groups: &[Group]) -> GroupResults {
        let mut outcome = GroupResults { results: Vec::new(), why_not_simultaneous: None };
        if groups.len() > 1 {
            match self.take_with_retries(request, groups, ATTEMPTS).await {
                Ok(responses) => return GroupResults { results: responses.into_iter().map(Ok).collect(), ..outcome },
                Err(failure) => outcome.why_not_simultaneous = Some(failure.to_string()),
            }
        }
        // The schedule has its own retries.
        let is_scheduled = request.reason == CopyReason::Schedule;
        for group in groups {
            match self.take_with_retries(request, slice::from_ref(group), if is_scheduled { 1 } else { ATTEMPTS }).await
            {
                Ok(responses) => outcome.results.extend(responses.into_iter().map(Ok)),
                Err(failure) if is_scheduled => outcome.results.push(Err(failure)),
                Err(failure) => {
                    outcome.results.push(Err(failure));
                    return outcome;
                }
            }
        }
        if let Some(cause) = outcome.why_not_simultaneous.clone()
            && let Err(error) = self.step(SnapshotStep::NoteSeparate { volume: groups[0].name.clone(), cause }).await
        {
            tracing::warn!(%error, "cannot record that snapshots are not of one moment");
        }
        outcome
    }

    async fn take_with_retries(
        &self,
        request: &SnapshotRequest,
        groups: &[Group],
        mut attempts_left: u32,
    ) -> Result<Vec<wire::SnapshotResponse>, Failure> {
        let volumes = groups.iter().flat_map(|group| &group.volumes).cloned().collect_set();
        let mut may_reuse = true;
        loop {
            self.abort_incoming(&volumes).await?;
            // Deleting the copies of a failed attempt frees their names and their space.
            volume_copies::rename_or_delete_pending(&self.cluster, &self.broker, |copy| volumes.contains(&copy.of))
                .await;
            let result = moment::take(self, request, groups, may_reuse).await;
            self.abort_incoming(&volumes).await?;
            attempts_left -= 1;
            match result {
                Err(Failure::Transient(_)) if attempts_left > 0 => sleep(RETRY_DELAY).await,
                result => return result,
            }
            // A group that seemed unchanged may be written to again, unless it is frozen with the others.
            may_reuse = groups.len() == 1;
        }
    }

    async fn lock(&self, request: &SnapshotRequest) -> Result<(GroupLock<'_>, Vec<Group>), GroupFailure> {
        let mut locked_volumes = self.locked_volumes.subscribe();
        loop {
            let groups = request.groups(&self.cluster.read())?;
            if let Some(lock) = self.try_lock(groups.iter().flat_map(|group| &group.volumes).cloned().collect_set()) {
                return Ok((lock, groups));
            }
            locked_volumes.changed().await.expect("`self` has the sender");
        }
    }

    async fn await_lock(&self, volumes: BTreeSet<VolumeName>) -> GroupLock<'_> {
        let mut locked_volumes = self.locked_volumes.subscribe();
        loop {
            if let Some(lock) = self.try_lock(volumes.clone()) {
                return lock;
            }
            locked_volumes.changed().await.expect("`self` has the sender");
        }
    }

    fn try_lock(&self, volumes: BTreeSet<VolumeName>) -> Option<GroupLock<'_>> {
        let is_locked = self.locked_volumes.send_if_modified(|locked_volumes| {
            let is_free = !volumes.is_empty() && locked_volumes.is_disjoint(&volumes);
            if is_free {
                locked_volumes.extend(volumes.iter().cloned());
            }
            is_free
        });
        is_locked.then(|| GroupLock { locked_volumes: &self.locked_volumes, volumes })
    }

    async fn abort_incoming(&self, volumes: &BTreeSet<VolumeName>) -> Result<(), Failure> {
        let state = self.cluster.read();
        let copies =
            incoming(&state).filter(|copy| volumes.contains(&copy.of)).map(|copy| copy.name.clone()).collect_set();
        if copies.is_empty() { Ok(()) } else { self.step(SnapshotStep::Abort { copies }).await }
    }

    async fn step(&self, step: SnapshotStep) -> Result<(), Failure> {
        match self.cluster.change(Command::AdvanceSnapshot { step }).await {
            Ok(_) => Ok(()),
            Err(ChangeError::Refused(refusal)) => Err(refusal.into()),
            Err(error) => Err(error.into()),
        }
    }
}

fn incoming(state: &ClusterState) -> impl Iterator<Item = &Arc<VolumeCopy>> {
    state.volume_copies.values().filter(|copy| copy.role == CopyRole::Incoming && copy.reason.is_snapshot())
}
