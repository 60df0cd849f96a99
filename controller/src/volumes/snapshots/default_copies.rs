//! Takes the default copies that are due, the smallest first, and deletes the obsolete ones.
//!
//! A default copy holds no lock, so no command waits for it. It ends when a snapshot or a backup locks one of its
//! volumes, when one is moved, restored or removed, and when an experiment begins. The next attempt reuses what it has
//! sent.

use std::{
    collections::{BTreeMap, BTreeSet},
    slice,
    time::Duration,
};

use futures::{FutureExt, StreamExt, future::join_all, stream::FuturesUnordered};
use roster_controller_core::state::{ClusterState, CopyReason, SnapshotStep};
use roster_model::{collect::CollectBTree, id::VolumeName};
use tokio::time::{Instant, sleep, timeout};

use super::{
    Snapshots, attempt,
    group::{Group, SnapshotRequest},
    incoming, moment,
};
use crate::{
    cluster::leadership::Stopped,
    volumes::volume_transfer::{self, Failure},
};

const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(200);
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How soon a running copy notices that an experiment has begun.
const CANCEL_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Copies run one at a time. Another begins only beside those that take long, up to this number.
const MAX_RUNNING: usize = 4;
/// How many volumes are measured at once.
const MEASURED_TOGETHER: usize = 8;
/// A volume whose size takes longer to measure is copied last.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn lead(snapshots: &Snapshots) -> Result<(), Stopped> {
    snapshots.past_attempts.lock().clear();
    let (mut states, intervals) = (snapshots.cluster.watch(), snapshots.intervals);
    // After a cold start, a failover or an upgrade, the services get the disks and links first.
    sleep(intervals.settling).await;
    let mut jobs = FuturesUnordered::new();
    // For each volume that a job is working on, when that job began.
    let mut busy: BTreeMap<VolumeName, Instant> = BTreeMap::new();
    loop {
        let state = states.borrow_and_update().clone();
        if jobs.is_empty() && state.nodes.len() < 2 && state.volume_copies.is_empty() {
            states.wait_for(|state| state.nodes.len() >= 2).await.map_err(|_| Stopped)?;
            continue;
        }
        clean_up(snapshots, &state, &busy).await;
        let may_begin = jobs.len() < MAX_RUNNING && busy.values().all(|began| began.elapsed() >= intervals.settling);
        if may_begin && let Some(job) = next_job(snapshots, &state, &busy) {
            busy.extend(job.volumes().iter().map(|name| (name.clone(), Instant::now())));
            jobs.push(run(snapshots, job).boxed());
        }
        tokio::select! {
            Some(job) = jobs.next() => busy.retain(|name, _| !job.volumes().contains(name)),
            () = sleep(intervals.first_retry.clamp(MIN_CHECK_INTERVAL, MAX_CHECK_INTERVAL)) => {}
        }
    }
}

enum Job {
    /// Learns the sizes of these volumes, which decide the order of their copies.
    Measure(BTreeSet<VolumeName>),
    Copy(Group),
}

impl Job {
    fn volumes(&self) -> &BTreeSet<VolumeName> {
        match self {
            Self::Measure(volumes) | Self::Copy(Group { volumes, .. }) => volumes,
        }
    }
}

fn next_job(snapshots: &Snapshots, state: &ClusterState, busy: &BTreeMap<VolumeName, Instant>) -> Option<Job> {
    let (schedule, past_attempts) = (snapshots.default_schedule(state), snapshots.past_attempts.lock().clone());
    let locked_volumes = snapshots.locked_volumes.borrow().clone();
    let is_free = |name: &VolumeName| !busy.contains_key(name) && !locked_volumes.contains(name);
    let mut due = schedule.due(&past_attempts);
    due.retain(|name| is_free(name));
    let unmeasured = due.iter().copied().filter(|name| !past_attempts.contains_key(*name));
    let unmeasured = unmeasured.take(MEASURED_TOGETHER).cloned().collect_set();
    if !unmeasured.is_empty() {
        return Some(Job::Measure(unmeasured));
    }
    let size = |name: &VolumeName| past_attempts.get(name).map_or(0, |past| past.bytes);
    due.sort_by_key(|name| size(name));
    let mut smallest: Option<(u64, Group)> = None;
    for name in due {
        // A group is at least as large as each of its volumes, so no later one can be smaller.
        if smallest.as_ref().is_some_and(|(bytes, _)| *bytes <= size(name)) {
            break;
        }
        let Some(group) = schedule.group(name, &past_attempts).filter(|group| group.volumes.iter().all(is_free)) else {
            continue;
        };
        let bytes = group.volumes.iter().map(size).fold(0, u64::saturating_add);
        if smallest.as_ref().is_none_or(|(smallest_bytes, _)| bytes < *smallest_bytes) {
            smallest = Some((bytes, group));
        }
    }
    smallest.map(|(_, group)| Job::Copy(group))
}

async fn run(snapshots: &Snapshots, job: Job) -> Job {
    match &job {
        Job::Measure(volumes) => {
            _ = join_all(Vec::from_iter(volumes.iter().map(|name| measure(snapshots, name)))).await
        }
        Job::Copy(group) => copy(snapshots, group).await,
    }
    job
}

/// A volume that cannot be measured counts as the largest. Its copy then reports the error.
async fn measure(snapshots: &Snapshots, name: &VolumeName) {
    let state = snapshots.cluster.read();
    let inspection = async {
        let (owner, epoch) = state.owner_of(name)?;
        attempt::content(snapshots, owner, &volume_transfer::source(&state, name, owner, epoch)).await
    };
    let content = timeout(MEASURE_TIMEOUT, inspection).await.ok().and_then(Result::ok);
    snapshots.past_attempts.lock().entry(name.clone()).or_default().bytes = content.map_or(u64::MAX, |it| it.bytes);
}

/// Makes one attempt, and records its result. [`clean_up`] aborts the incoming copies of one that has failed.
async fn copy(snapshots: &Snapshots, group: &Group) {
    let volumes = group.volumes.iter().map(|name| (name.clone(), None)).collect_map();
    let request = SnapshotRequest { volumes, reason: CopyReason::DefaultCopy, label: None, revision: None };
    let attempt = async {
        snapshots.abort_incoming(&group.volumes, request.reason).await?;
        moment::take(snapshots, &request, slice::from_ref(group), true).await
    };
    let result = tokio::select! {
        result = attempt => result,
        cause = await_cancellation(snapshots, &group.volumes) => Err(Failure::Transient(cause.to_owned())),
    };
    if let Err(failure) = &result {
        tracing::warn!(volume = %group.name, "a default copy has failed: {failure}");
    }
    let (mut past_attempts, now) = (snapshots.past_attempts.lock(), snapshots.cluster.now());
    for name in &group.volumes {
        let past = past_attempts.entry(name.clone()).or_default();
        match &result {
            Ok(responses) => past.record_copy(responses.first().and_then(|it| it.paused_ms).map(Duration::from_millis)),
            Err(Failure::PauseTooLong(_)) => past.record_exceeded_pause(group.max_pause, now),
            Err(failure) => past.record_failure(failure.to_string(), now),
        }
    }
}

/// Returns the cause, for users.
async fn await_cancellation(snapshots: &Snapshots, volumes: &BTreeSet<VolumeName>) -> &'static str {
    let mut locked_volumes = snapshots.locked_volumes.subscribe();
    loop {
        if !locked_volumes.borrow_and_update().is_disjoint(volumes) {
            return "the last attempt was cancelled for a snapshot or a backup";
        }
        if snapshots.default_schedule(&snapshots.cluster.read()).must_cancel(volumes) {
            return "the last attempt was cancelled";
        }
        tokio::select! {
            Ok(()) = locked_volumes.changed() => {}
            () = sleep(CANCEL_CHECK_INTERVAL) => {}
        }
    }
}

/// Aborts the incoming copies that no job fills, deletes the obsolete copies, and forgets the removed volumes.
async fn clean_up(snapshots: &Snapshots, state: &ClusterState, busy: &BTreeMap<VolumeName, Instant>) {
    snapshots.past_attempts.lock().retain(|name, _| state.owner_of(name).is_ok());
    let interrupted = incoming(state, CopyReason::DefaultCopy).filter(|copy| !busy.contains_key(&copy.of));
    let interrupted = interrupted.map(|copy| copy.name.clone()).collect_set();
    let obsolete = snapshots.default_schedule(state).obsolete_copies();
    let steps = [
        (!interrupted.is_empty()).then_some(SnapshotStep::Abort { copies: interrupted }),
        (!obsolete.is_empty()).then_some(SnapshotStep::EndDefaultCopies { copies: obsolete, is_data_lost: false }),
    ];
    for step in steps.into_iter().flatten() {
        if let Err(error) = snapshots.step(step).await {
            tracing::warn!(%error, "cannot give up default copies; trying again");
        }
    }
}
