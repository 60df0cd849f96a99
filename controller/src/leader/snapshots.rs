//! Takes snapshots, on schedule and on request. An attempt that fails or loses its leader is discarded, and changes no
//! complete snapshot.

mod attempt;
mod schedule;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, stream::FuturesUnordered};
use roster_controller_core::state::{ClusterState, CopyReason, SnapshotStep, VolumeCopy, command::Command};
use roster_controller_planner::VolumeGroup;
use roster_model::{collect::CollectBTree, id::VolumeName, report::CopyRole, time::Timestamp};
use roster_proto::wire;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use self::attempt::Attempt;
use super::{Stopped, volume_copies, volume_transfer::Failure, whenever_leading};
use crate::{
    cluster::{ChangeError, Cluster},
    dispatch::broker::Broker,
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Limits the load on disks and links when many volumes are due at once.
const MAX_SCHEDULED: usize = 4;
/// A requested snapshot is tried this often, because a container that restarts during the last pass makes it fail.
const ATTEMPTS: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub struct Snapshots {
    cluster: Cluster,
    broker: Arc<Broker>,
    /// The volumes of the running attempts.
    busy: watch::Sender<BTreeSet<VolumeName>>,
}

#[derive(Debug)]
pub(crate) struct SnapshotRequest {
    pub volume: VolumeName,
    pub reason: CopyReason,
    pub label: Option<String>,
    /// The time of the revision that ends with this snapshot.
    pub revision: Option<Timestamp>,
    /// Replaces that of the volumes' policies.
    pub max_pause: Option<Duration>,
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
        whenever_leading(&self.cluster, || self.lead()).await;
    }

    async fn lead(&self) -> Result<(), Stopped> {
        let (mut states, mut running) = (self.cluster.watch(), FuturesUnordered::new());
        // `None` while the attempt runs.
        let mut last_attempts: BTreeMap<VolumeName, Option<Instant>> = BTreeMap::new();
        loop {
            let state = states.borrow_and_update().clone();
            if running.is_empty() && !has_work(&state) {
                states.changed().await.map_err(|_| Stopped)?;
            }
            last_attempts.retain(|name, _| state.volumes.contains_key(name));
            for name in schedule::due(&state, self.cluster.now()) {
                let delay = schedule::retry_delay(&state, name);
                let may_begin =
                    last_attempts.get(name).is_none_or(|ended| ended.is_some_and(|at| at.elapsed() >= delay));
                if may_begin && running.len() < MAX_SCHEDULED {
                    last_attempts.insert(name.clone(), None);
                    running.push(self.take_scheduled(name.clone()));
                }
            }
            let idle = incoming(&state).filter(|copy| !self.busy.borrow().contains(&copy.of));
            if let Some(lock) = self.try_lock(idle.map(|copy| copy.of.clone()).collect_set())
                && let Err(error) = self.abort_incoming(&lock).await
            {
                tracing::warn!(%error, "cannot give up an interrupted snapshot; trying again");
            }
            tokio::select! {
                Some(name) = running.next() => {
                    last_attempts.insert(name, Some(Instant::now()));
                }
                () = sleep(CHECK_INTERVAL) => {}
            }
        }
    }

    /// Returns the volume's name.
    async fn take_scheduled(&self, volume: VolumeName) -> VolumeName {
        let request = SnapshotRequest {
            volume: volume.clone(),
            reason: CopyReason::Schedule,
            label: None,
            revision: None,
            max_pause: None,
        };
        let is_due = || schedule::due(&self.cluster.read(), self.cluster.now()).contains(&&volume);
        let result = match self.lock(&volume).await {
            // The attempt that it has waited for may have included this volume.
            Ok(_) if !is_due() => Ok(()),
            Ok(lock) => self.attempt(&request, &lock).await.map(drop),
            Err(failure) => Err(failure),
        };
        if let Err(failure) = result {
            tracing::warn!(%volume, "a scheduled snapshot has failed: {failure}");
            if let Err(error) =
                self.step(SnapshotStep::Miss { volume: volume.clone(), cause: failure.to_string() }).await
            {
                tracing::warn!(%volume, %error, "cannot record a missed snapshot");
            }
        }
        volume
    }

    /// Dropping the future cancels the snapshot.
    pub(crate) async fn take(&self, request: &SnapshotRequest) -> Result<wire::SnapshotResponse, Failure> {
        let lock = self.lock(&request.volume).await?;
        for _ in 1..ATTEMPTS {
            match self.attempt(request, &lock).await {
                Err(Failure::Transient(_)) => sleep(RETRY_DELAY).await,
                result => return result,
            }
        }
        self.attempt(request, &lock).await
    }

    async fn attempt(
        &self,
        request: &SnapshotRequest,
        lock: &GroupLock<'_>,
    ) -> Result<wire::SnapshotResponse, Failure> {
        self.abort_incoming(lock).await?;
        // Deleting the copies of a failed attempt frees their names and their space.
        volume_copies::settle(&self.cluster, &self.broker, |copy| lock.volumes.contains(&copy.of)).await;
        let result = Attempt::inspect(self, request, lock).await?.run().await;
        self.abort_incoming(lock).await?;
        result
    }

    async fn lock(&self, volume: &VolumeName) -> Result<GroupLock<'_>, Failure> {
        let mut busy = self.busy.subscribe();
        loop {
            if let Some(lock) = self.try_lock(VolumeGroup::in_place(&self.cluster.read(), volume)?.volumes) {
                return Ok(lock);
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

    async fn abort_incoming(&self, lock: &GroupLock<'_>) -> Result<(), Failure> {
        let state = self.cluster.read();
        let copies =
            incoming(&state).filter(|copy| lock.volumes.contains(&copy.of)).map(|copy| copy.name.clone()).collect_set();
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

fn has_work(state: &ClusterState) -> bool {
    incoming(state).next().is_some() || state.volumes.values().any(|volume| volume.spec.snapshots.is_some())
}
