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

use roster_controller_core::{
    protocol::STACK_SNAPSHOTS,
    state::{ClusterState, CopyReason, SnapshotStep, VolumeCopy, command::Command},
};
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
    busy: watch::Sender<BTreeSet<VolumeName>>,
}

struct Taken {
    /// For each group. Those after a failure are tried only by the schedule.
    results: Vec<Result<wire::SnapshotResponse, Failure>>,
    why_not_simultaneous: Option<String>,
}

/// Keeps other attempts away from the volumes until it is dropped.
struct GroupLock<'a> {
    busy: &'a watch::Sender<BTreeSet<VolumeName>>,
    volumes: BTreeSet<VolumeName>,
}

impl Drop for GroupLock<'_> {
    fn drop(&mut self) {
        self.busy.send_modify(|busy| busy.retain(|name| !self.volumes.contains(name)));
    }
}

impl Snapshots {
    pub fn new(cluster: Cluster, broker: Arc<Broker>) -> Self {
        Self { cluster, broker, busy: watch::Sender::default() }
    }

    /// Runs whenever this controller is the leader, until the store stops.
    pub async fn run(self: Arc<Self>) {
        whenever_leading(&self.cluster, || scheduled::lead(&self)).await;
    }

    /// Dropping the future cancels the snapshot.
    pub(crate) async fn take(&self, request: &SnapshotRequest) -> Result<wire::SnapshotResponse, GroupFailure> {
        let (_lock, groups) = self.lock(request).await?;
        let Taken { results, why_not_simultaneous } = self.take_groups(request, &groups).await;
        let mut responses = Vec::new();
        for (group, result) in groups.into_iter().zip(results) {
            responses.push(result.map_err(|failure| GroupFailure { volume: group.name, failure })?);
        }
        let mut responses = responses.into_iter();
        let first = responses.next().unwrap_or_default();
        Ok(wire::SnapshotResponse { other_groups: responses.collect(), why_not_simultaneous, ..first })
    }

    /// Takes the groups at one moment, or else one after another. The caller has locked them.
    async fn take_groups(&self, request: &SnapshotRequest, groups: &[Group]) -> Taken {
        let mut taken = Taken { results: Vec::new(), why_not_simultaneous: None };
        if groups.len() > 1 {
            let supported = moment::check_support(&self.cluster.read(), groups);
            let together = match supported {
                Ok(()) => self.attempts(request, groups, ATTEMPTS).await,
                Err(failure) => Err(failure),
            };
            match together {
                Ok(responses) => return Taken { results: responses.into_iter().map(Ok).collect(), ..taken },
                Err(failure) => taken.why_not_simultaneous = Some(failure.to_string()),
            }
        }
        // The schedule has its own retries.
        let is_scheduled = request.reason == CopyReason::Schedule;
        for group in groups {
            match self.attempts(request, slice::from_ref(group), if is_scheduled { 1 } else { ATTEMPTS }).await {
                Ok(responses) => taken.results.extend(responses.into_iter().map(Ok)),
                Err(failure) if is_scheduled => taken.results.push(Err(failure)),
                Err(failure) => {
                    taken.results.push(Err(failure));
                    return taken;
                }
            }
        }
        if let Some(cause) = taken.why_not_simultaneous.clone()
            && self.cluster.read().controllers_support(STACK_SNAPSHOTS)
            && let Err(error) = self.step(SnapshotStep::NoteSeparate { volume: groups[0].name.clone(), cause }).await
        {
            tracing::warn!(%error, "cannot record that snapshots are not of one moment");
        }
        taken
    }

    async fn attempts(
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
            volume_copies::settle(&self.cluster, &self.broker, |copy| volumes.contains(&copy.of)).await;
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
        let mut busy = self.busy.subscribe();
        loop {
            let groups = request.groups(&self.cluster.read())?;
            if let Some(lock) = self.try_lock(groups.iter().flat_map(|group| &group.volumes).cloned().collect_set()) {
                return Ok((lock, groups));
            }
            busy.changed().await.expect("`self` has the sender");
        }
    }

    async fn await_lock(&self, volumes: BTreeSet<VolumeName>) -> GroupLock<'_> {
        let mut busy = self.busy.subscribe();
        loop {
            if let Some(lock) = self.try_lock(volumes.clone()) {
                return lock;
            }
            busy.changed().await.expect("`self` has the sender");
        }
    }

    fn try_lock(&self, volumes: BTreeSet<VolumeName>) -> Option<GroupLock<'_>> {
        let is_locked = self.busy.send_if_modified(|busy| {
            let is_free = !volumes.is_empty() && busy.is_disjoint(&volumes);
            if is_free {
                busy.extend(volumes.iter().cloned());
            }
            is_free
        });
        is_locked.then(|| GroupLock { busy: &self.busy, volumes })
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
