//! Takes snapshots, on schedule and on request, and the default copies. An attempt that fails or loses its leader is
//! discarded, and changes no complete snapshot.

mod attempt;
mod backup;
mod default_copies;
mod default_schedule;
mod group;
mod moment;
mod relocation;
mod schedule;
mod scheduled;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    slice,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use roster_controller_core::state::{ClusterState, CopyReason, SnapshotStep, VolumeCopy, command::Command};
use roster_model::{
    collect::CollectBTree,
    id::VolumeName,
    report::{CopyRole, VolumeView},
};
use roster_proto::wire;
use tokio::{sync::watch, time::sleep};

pub(crate) use self::{
    backup::{BackupRequest, BackupScope},
    group::SnapshotRequest,
};
use self::{
    default_schedule::{DefaultSchedule, Intervals, PastAttempts},
    group::{Group, GroupFailure},
};
use super::{volume_copies, volume_transfer::Failure};
use crate::{
    cluster::{ChangeError, Cluster, leadership::whenever_leading},
    nodes::broker::Broker,
};

/// A snapshot is tried this often, because a container that restarts during the last pass makes it fail.
const ATTEMPTS: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(crate) struct Snapshots {
    cluster: Cluster,
    broker: Arc<Broker>,
    /// The volumes of the running attempts. A default copy takes no lock, and ends when one of its volumes is locked.
    locked_volumes: watch::Sender<BTreeSet<VolumeName>>,
    intervals: Intervals,
    /// This leader's attempts at each volume's default copy.
    past_attempts: Mutex<BTreeMap<VolumeName, PastAttempts>>,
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
    /// `copy_interval` is the time between a volume's default copies.
    pub(crate) fn new(cluster: Cluster, broker: Arc<Broker>, copy_interval: Duration) -> Self {
        Self {
            cluster,
            broker,
            locked_volumes: watch::Sender::default(),
            intervals: Intervals::new(copy_interval),
            past_attempts: Mutex::default(),
        }
    }

    /// Runs whenever this controller is the leader, until the store stops.
    pub(crate) async fn run(self: Arc<Self>) {
        tokio::join!(
            whenever_leading(&self.cluster, || scheduled::lead(&self)),
            whenever_leading(&self.cluster, || default_copies::lead(&self)),
        );
    }

    /// Adds to each volume's view its newest copy on another node, and what keeps it from getting a newer one.
    pub(crate) fn describe_remote_copies(&self, state: &ClusterState, views: &mut [VolumeView]) {
        let (schedule, past_attempts) = (self.default_schedule(state), self.past_attempts.lock().clone());
        for view in views.iter_mut().filter(|view| view.copy.is_none()) {
            view.remote_copy = schedule.remote_copy(&view.name);
            view.copy_obstacle = schedule.describe_obstacle(&view.name, past_attempts.get(&view.name));
        }
    }

    fn default_schedule<'a>(&self, state: &'a ClusterState) -> DefaultSchedule<'a> {
        DefaultSchedule::new(state, self.intervals, self.cluster.now())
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
            self.abort_incoming(&volumes, request.reason).await?;
            // Deleting the copies of a failed attempt frees their names and their space.
            volume_copies::rename_or_delete_pending(&self.cluster, &self.broker, |copy| volumes.contains(&copy.of))
                .await;
            let result = moment::take(self, request, groups, may_reuse).await;
            self.abort_incoming(&volumes, request.reason).await?;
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

    async fn abort_incoming(&self, volumes: &BTreeSet<VolumeName>, reason: CopyReason) -> Result<(), Failure> {
        let state = self.cluster.read();
        let copies = incoming(&state, reason)
            .filter(|copy| volumes.contains(&copy.of))
            .map(|copy| copy.name.clone())
            .collect_set();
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

/// The incoming copies that an attempt with this reason is responsible for.
fn incoming(state: &ClusterState, reason: CopyReason) -> impl Iterator<Item = &Arc<VolumeCopy>> {
    state.volume_copies.values().filter(move |copy| copy.role == CopyRole::Incoming && is_same_kind(copy, reason))
}

/// Default copies and the other snapshots never abort or overwrite each other.
fn is_same_kind(copy: &VolumeCopy, reason: CopyReason) -> bool {
    copy.reason.is_snapshot() && copy.is_default() == (reason == CopyReason::DefaultCopy)
}
