//! Begins the snapshots that are due, and checks the disk of a volume whose node has returned.

use std::collections::{BTreeMap, BTreeSet};

use futures::{FutureExt, StreamExt, stream::FuturesUnordered};
use roster_controller_core::state::{ClusterState, CopyReason, SnapshotStep};
use roster_model::{collect::CollectBTree, id::VolumeName};
use tokio::time::{Duration, Instant, sleep};

use super::{
    Snapshots,
    attempt::Attempt,
    group::{GroupFailure, SnapshotRequest},
    incoming,
    schedule::{self, Uptime},
};
use crate::cluster::leadership::Stopped;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Limits the load on disks and links when many volumes are due at once.
const MAX_RUNNING: usize = 4;

/// A background job that has ended.
enum Ended {
    Snapshot(Vec<VolumeName>),
    /// The volume's disk was compared with its snapshots, which holds for as long as this uptime.
    DiskChecked(VolumeName, Uptime),
    DiskCheckFailed(VolumeName),
}

/// The last snapshot attempt or disk check of a volume.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LastRun {
    Running,
    EndedAt(Instant),
}

pub(super) async fn lead(snapshots: &Snapshots) -> Result<(), Stopped> {
    let (mut states, mut running) = (snapshots.cluster.watch(), FuturesUnordered::new());
    let mut last_attempts: BTreeMap<VolumeName, LastRun> = BTreeMap::new();
    let mut last_checks: BTreeMap<VolumeName, LastRun> = BTreeMap::new();
    // For each volume, its uptime at the last successful disk check.
    let mut checked: BTreeMap<VolumeName, Uptime> = BTreeMap::new();
    let mut ready_nodes = 0;
    loop {
        let (state, now) = (states.borrow_and_update().clone(), snapshots.cluster.now());
        if running.is_empty() && !has_work(&state) {
            states.changed().await.map_err(|_| Stopped)?;
        }
        // A node that returns may be the one that earlier attempts have lacked, so it ends their backoff.
        let ready = state.nodes.keys().filter(|node| state.node_is_ready(node)).count();
        let has_new_node = ready > std::mem::replace(&mut ready_nodes, ready);
        let has_policy = |name: &VolumeName| state.snapshot_policy(name).is_some();
        last_attempts.retain(|name, last| *last == LastRun::Running || !has_new_node && has_policy(name));
        last_checks.retain(|name, _| has_policy(name));
        checked.retain(|name, _| has_policy(name));
        for name in schedule::due(&state, now) {
            if running.len() < MAX_RUNNING && may_repeat(&state, &last_attempts, name) {
                let mut volumes = schedule::together_with(&state, name, now);
                volumes.retain(|other| last_attempts.get(*other) != Some(&LastRun::Running));
                let volumes: Vec<VolumeName> = volumes.into_iter().cloned().collect();
                last_attempts.extend(volumes.iter().map(|name| (name.clone(), LastRun::Running)));
                running.push(take(snapshots, name.clone(), volumes).boxed());
            }
        }
        for (name, uptime) in schedule::uptimes(&state) {
            let may_have_been_reverted = checked.get(name) != Some(&uptime);
            if may_have_been_reverted && running.len() < MAX_RUNNING && may_repeat(&state, &last_checks, name) {
                last_checks.insert(name.clone(), LastRun::Running);
                running.push(check_disk(snapshots, name.clone(), uptime).boxed());
            }
        }
        abort_interrupted(snapshots, &state).await;
        tokio::select! {
            Some(ended) = running.next() => {
                let just_now = LastRun::EndedAt(Instant::now());
                match ended {
                    Ended::Snapshot(names) => last_attempts.extend(names.into_iter().map(|name| (name, just_now))),
                    Ended::DiskChecked(name, uptime) => {
                        last_checks.insert(name.clone(), just_now);
                        checked.insert(name, uptime);
                    }
                    Ended::DiskCheckFailed(name) => _ = last_checks.insert(name, just_now),
                }
            }
            () = sleep(CHECK_INTERVAL) => {}
        }
    }
}

fn has_work(state: &ClusterState) -> bool {
    incoming(state, CopyReason::Schedule).next().is_some()
        || state.volumes.values().any(|volume| volume.spec.snapshots.is_some())
        || state.services.values().any(|service| service.snapshots.is_some())
}

fn may_repeat(state: &ClusterState, last_runs: &BTreeMap<VolumeName, LastRun>, name: &VolumeName) -> bool {
    match last_runs.get(name) {
        Some(LastRun::EndedAt(end)) => end.elapsed() >= schedule::retry_delay(state, name),
        Some(LastRun::Running) => false,
        None => true,
    }
}

/// Discards the incoming copies that no running attempt fills, such as those of an earlier leader.
async fn abort_interrupted(snapshots: &Snapshots, state: &ClusterState) {
    let idle: BTreeSet<VolumeName> = incoming(state, CopyReason::Schedule)
        .map(|copy| &copy.of)
        .filter(|name| !snapshots.locked_volumes.borrow().contains(*name))
        .cloned()
        .collect_set();
    if let Some(lock) = snapshots.try_lock(idle)
        && let Err(error) = snapshots.abort_incoming(&lock.volumes, CopyReason::Schedule).await
    {
        tracing::warn!(%error, "cannot give up an interrupted snapshot; trying again");
    }
}

fn request(volumes: &[VolumeName]) -> SnapshotRequest {
    let volumes = volumes.iter().map(|name| (name.clone(), None)).collect_map();
    SnapshotRequest { volumes, reason: CopyReason::Schedule, label: None, revision: None }
}

async fn take(snapshots: &Snapshots, due: VolumeName, volumes: Vec<VolumeName>) -> Ended {
    let (request, mut failures) = (request(&volumes), Vec::new());
    match snapshots.lock(&request).await {
        // The attempt that held the lock before may have included this volume.
        Ok(_) if !schedule::due(&snapshots.cluster.read(), snapshots.cluster.now()).contains(&&due) => {}
        Ok((_lock, groups)) => {
            let taken = snapshots.take_groups(&request, &groups).await;
            for (group, result) in groups.iter().zip(taken.results) {
                if let Err(failure) = result {
                    let missed = volumes.iter().filter(|name| group.volumes.contains(*name));
                    failures.extend(missed.map(|name| (name.clone(), failure.to_string())));
                }
            }
        }
        Err(GroupFailure { volume, failure }) => failures.push((volume, failure.to_string())),
    }
    for (volume, cause) in failures {
        tracing::warn!(%volume, "a scheduled snapshot has failed: {cause}");
        if let Err(error) = snapshots.step(SnapshotStep::Miss { volume: volume.clone(), cause }).await {
            tracing::warn!(%volume, %error, "cannot record a missed snapshot");
        }
    }
    Ended::Snapshot(volumes)
}

async fn check_disk(snapshots: &Snapshots, volume: VolumeName, uptime: Uptime) -> Ended {
    let request = request(std::slice::from_ref(&volume));
    let result = match snapshots.lock(&request).await {
        Ok((_lock, groups)) => Attempt::inspect(snapshots, &request, &groups[0]).await.map(drop),
        Err(GroupFailure { failure, .. }) => Err(failure),
    };
    if let Err(failure) = &result {
        tracing::debug!(%volume, "cannot compare the volume with its snapshots; trying again: {failure}");
        return Ended::DiskCheckFailed(volume);
    }
    Ended::DiskChecked(volume, uptime)
}
