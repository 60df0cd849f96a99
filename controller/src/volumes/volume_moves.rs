//! Takes each volume move from phase to phase. The phase is in the log, so the next leader continues from there.
//!
//! A failure before the switch restarts the replicas on the old node at once. The move is then retried, unless the
//! failure is permanent or keeps recurring. After the switch, the rename is retried until it succeeds.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, stream::FuturesUnordered};
use parking_lot::Mutex;
use roster_controller_core::state::{
    ClusterState, MoveOptions, MovePhase, MoveStep, VolumeCopy, VolumeMove,
    command::{Command, CommandError},
};
use roster_controller_planner::{Revert, VolumeGroup};
use roster_model::{
    id::{Version, VolumeName},
    units::HumanDuration,
};
use roster_proto::wire;
use roster_util::error::chain;
use tokio::time::{Instant, timeout};

use super::{
    volume_copies,
    volume_transfer::{self, Failure, Transfer},
    written_volumes,
};
use crate::{
    cluster::{
        ChangeError, Cluster,
        leadership::{Stopped, whenever_leading},
    },
    nodes::broker::{Broker, NodeRequestError},
    volumes::survey,
};

const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How long a move is retried without completing a pass or sending data. This covers the restart of an agent.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a move may stop its replicas.
const MAX_STOPS: u32 = 3;
/// If the nodes have not reached each other in this many attempts, the cause is a firewall rather than a busy host.
const CONNECTION_ATTEMPTS: u32 = 3;
/// The interval between passes while the move may not stop its replicas.
const IDLE_PASS_INTERVAL: Duration = Duration::from_secs(10);

/// What the leader knows about a move beyond the log.
#[derive(Clone, Debug, Default)]
pub(crate) struct MoveProgress {
    pub sent: u64,
    pub passes: u32,
    pub waits_for: String,
    /// The move waits for a disruption budget.
    pub is_blocked: bool,
    /// When the nodes last made progress; `None` until they have connected.
    pub(crate) last_progress: Option<Instant>,
    /// The attempts that have failed before the first connection.
    failed_connections: u32,
}

#[derive(Debug)]
pub(crate) struct VolumeMoves {
    cluster: Cluster,
    broker: Arc<Broker>,
    progress: Mutex<BTreeMap<Version, MoveProgress>>,
    /// Held from the check of the budgets until the stop, so that two moves do not spend the same budget.
    stopping: tokio::sync::Mutex<()>,
}

impl VolumeMoves {
    pub(crate) fn new(cluster: Cluster, broker: Arc<Broker>) -> Self {
        Self { cluster, broker, progress: Mutex::default(), stopping: tokio::sync::Mutex::default() }
    }

    pub(crate) fn progress(&self, id: Version) -> MoveProgress {
        self.progress.lock().get(&id).cloned().unwrap_or_default()
    }

    /// Lets the move ignore the disruption budgets.
    pub(crate) async fn force(&self, id: Version) -> Result<(), ChangeError> {
        self.cluster.change(Command::AdvanceMove { id, step: MoveStep::Force }).await.map(drop)
    }

    fn update(&self, id: Version, change: impl FnOnce(&mut MoveProgress)) {
        change(self.progress.lock().entry(id).or_default());
    }

    /// Runs whenever this controller is the leader, until the store stops.
    pub(crate) async fn run(self: Arc<Self>) {
        whenever_leading(&self.cluster, || self.lead()).await;
    }

    async fn lead(&self) -> Result<(), Stopped> {
        let (mut states, mut started, mut running) = (self.cluster.watch(), BTreeSet::new(), FuturesUnordered::new());
        self.progress.lock().clear();
        loop {
            let state = states.borrow_and_update().clone();
            started.retain(|id| state.volume_moves.contains_key(id));
            self.progress.lock().retain(|id, _| *id > state.version || state.volume_moves.contains_key(id));
            let is_due = |volume_move: &&Arc<VolumeMove>| {
                volume_move.is_active() && state.restore_with_move(volume_move.id).is_none()
            };
            let active = state.volume_moves.values().filter(is_due);
            running.extend(
                active
                    .filter(|volume_move| started.insert(volume_move.id))
                    .map(|volume_move| self.complete(volume_move.id)),
            );
            tokio::select! {
                changed = states.changed() => changed.map_err(|_| Stopped)?,
                Some(()) = running.next() => {}
            }
        }
    }

    /// Returns once the move has ended, which a user may bring about at any time.
    async fn complete(&self, id: Version) {
        tokio::select! {
            () = self.advance_with_retries(id) => {}
            () = self.wait_until(|state| active_move(state, id).is_none()) => {}
        }
    }

    async fn advance_with_retries(&self, id: Version) {
        let started_at = Instant::now();
        while let Some(volume_move) = active_move(&self.cluster.read(), id) {
            let Err(failure) = self.advance(&volume_move).await else { continue };
            // The attempt may have changed the move's phase.
            let Some(volume_move) = active_move(&self.cluster.read(), id) else { return };
            let stalled = self.progress(id).last_progress.unwrap_or(started_at).elapsed();
            if let Some(step) = after_failure(&volume_move, &failure, stalled)
                && let Err(error) = self.step(&volume_move, step).await
            {
                tracing::warn!(error = chain(&error), "cannot record a failure in the move of {}", volume_move.title());
            }
            let reason = failure.to_string();
            tracing::debug!(reason, "a step in the move of {} failed", volume_move.title());
            self.update(id, |progress| progress.waits_for = reason);
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn advance(&self, volume_move: &VolumeMove) -> Result<(), Failure> {
        match volume_move.phase {
            MovePhase::Copying if volume_move.is_revert => self.prepare_revert(volume_move).await,
            MovePhase::Copying => self.copy_and_switch(volume_move).await,
            MovePhase::Stopping if volume_move.is_revert => {
                self.await_databases(volume_move).await;
                within_max_stop(volume_move, self.revert(volume_move)).await
            }
            // The connection belonged to an earlier leader's requests.
            MovePhase::Stopping => Err(Failure::Transient("the transfer was interrupted".to_owned())),
            MovePhase::Switching => self.finish(volume_move).await,
            MovePhase::Done | MovePhase::Aborted { .. } => Ok(()),
        }
    }

    async fn copy_and_switch(&self, volume_move: &VolumeMove) -> Result<(), Failure> {
        self.rename_old_data(volume_move).await;
        let mut transfer = self.connect(volume_move).await?;
        loop {
            let is_ready_for_final_pass =
                transfer.live_pass(|report| self.record_progress(volume_move.id, report)).await?;
            if is_ready_for_final_pass && self.try_stop(volume_move).await? {
                break;
            }
        }
        self.await_databases(volume_move).await;
        within_max_stop(volume_move, async {
            self.await_stop(volume_move).await;
            transfer.final_pass(|report| self.record_progress(volume_move.id, report)).await?;
            self.record_last_writes(volume_move).await?;
            self.switch(volume_move, volume_move.stops + 1).await
        })
        .await
    }

    /// Records whether the replicas have written to their anonymous volumes for the first time while they stopped.
    async fn record_last_writes(&self, volume_move: &VolumeMove) -> Result<(), Failure> {
        let state = self.cluster.read();
        if !volume_move.volumes.keys().any(|name| state.is_new_write(&volume_move.from, name)) {
            return Ok(());
        }
        let refreshed = written_volumes::refresh(&self.cluster, &self.broker, &volume_move.from).await;
        refreshed.map_err(|status| Failure::Transient(status.message().to_owned()))
    }

    /// Fills a revert's incoming copies while the replicas still run, and then stops them.
    async fn prepare_revert(&self, volume_move: &VolumeMove) -> Result<(), Failure> {
        self.fill_copies(volume_move).await?;
        Ok(self.step(volume_move, MoveStep::Stop).await?)
    }

    pub(crate) async fn fill_copies(&self, volume_move: &VolumeMove) -> Result<(), Failure> {
        self.rename_old_data(volume_move).await;
        self.connect(volume_move).await?.final_pass(|report| self.record_progress(volume_move.id, report)).await
    }

    /// The new node may still have earlier data under the volumes' names, and so may the node of a revert's source.
    async fn rename_old_data(&self, volume_move: &VolumeMove) {
        volume_copies::rename_or_delete_pending(&self.cluster, &self.broker, |copy| {
            must_be_renamed_first(copy, volume_move)
        })
        .await;
    }

    async fn connect(&self, volume_move: &VolumeMove) -> Result<Transfer, Failure> {
        let state = self.cluster.read();
        let group = validated_group(&state, volume_move)?;
        let receive = wire::ReceiveVolumes {
            copies: volume_move.volumes.values().map(|volume| volume.incoming.to_string()).collect(),
            epoch: volume_move.epoch.0,
            bytes: volume_move.options.bytes,
            images: if volume_move.from == volume_move.to { Vec::new() } else { group.images().into_iter().collect() },
            ..Default::default()
        };
        let (mut from, mut volumes) = (&volume_move.from, Vec::new());
        for (name, volume) in &volume_move.volumes {
            let (name, epoch) = match &volume.source {
                Some(source) => {
                    let copy = state
                        .volume_copies
                        .get(source)
                        .ok_or_else(|| Failure::Permanent(format!("{source} is gone")))?;
                    from = &copy.node;
                    (source, copy.epoch)
                }
                None => (name, volume.old_epoch),
            };
            volumes.push(volume_transfer::source(&state, name, from, epoch));
        }
        let MoveOptions { bits_per_second, verify, .. } = volume_move.options;
        let send = wire::SendVolumes { volumes, bits_per_second, verify, ..Default::default() };
        let mut transfer = Transfer::open(&self.broker, &state, [from, &volume_move.to], send, receive).await?;
        let MoveProgress { last_progress, failed_connections, .. } = self.progress(volume_move.id);
        match transfer.await_connection().await {
            Err(error @ NodeRequestError::Failed { .. }) if last_progress.is_none() => {
                self.update(volume_move.id, |progress| progress.failed_connections += 1);
                let is_last = failed_connections + 1 >= CONNECTION_ATTEMPTS;
                return Err(if is_last { Failure::Permanent(error.to_string()) } else { error.into() });
            }
            connected => connected?,
        }
        self.update(volume_move.id, |progress| {
            (progress.sent, progress.passes) = (0, 0);
            progress.waits_for.clear();
            progress.last_progress.get_or_insert_with(Instant::now);
        });
        Ok(transfer)
    }

    fn record_progress(&self, id: Version, wire::SendProgress { sent, passes, .. }: wire::SendProgress) {
        self.update(id, |progress| {
            if (sent, passes) != (progress.sent, progress.passes) {
                (progress.sent, progress.passes, progress.last_progress) = (sent, passes, Some(Instant::now()));
            }
        });
    }

    /// Stops the replicas if that is allowed now. Otherwise returns false when it is time for another pass.
    async fn try_stop(&self, volume_move: &VolumeMove) -> Result<bool, Failure> {
        let stopping = self.stopping.lock().await;
        let state = self.cluster.read();
        if !self.must_wait(&state, volume_move)? {
            let step = MoveStep::StopIfUnchanged { base: state.plan_base };
            return match self.step(volume_move, step).await {
                Err(ChangeError::Refused(CommandError::Stale { .. })) => Ok(false),
                stopped => Ok(stopped.map(|()| true)?),
            };
        }
        drop(stopping);
        let started_at = Instant::now();
        while started_at.elapsed() < IDLE_PASS_INTERVAL && self.must_wait(&self.cluster.read(), volume_move)? {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Ok(false)
    }

    /// Whether the replicas must keep running for now. Records the reason.
    fn must_wait(&self, state: &ClusterState, volume_move: &VolumeMove) -> Result<bool, Failure> {
        let group = validated_group(state, volume_move)?;
        // `volume_move` is the record from the start of this attempt, which a user may have forced since.
        let is_forced = state.volume_moves.get(&volume_move.id).is_some_and(|current| current.is_forced);
        let (reason, is_blocked) = if let Some(task) = group.awaited_task() {
            (Some(format!("{} must exit first; `rctl stop {}` stops it", task.name(), task.service)), false)
        } else if is_forced {
            (None, false)
        } else if let Some(budget) = group.waits_for(&self.cluster.clock(state)) {
            (Some(format!("its replicas keep running, because the move needs {budget}")), true)
        } else {
            (None, false)
        };
        let must_wait = reason.is_some();
        self.update(volume_move.id, |progress| {
            progress.waits_for = reason.unwrap_or_default();
            progress.is_blocked = is_blocked;
        });
        Ok(must_wait)
    }

    async fn revert(&self, volume_move: &VolumeMove) -> Result<(), Failure> {
        self.await_stop(volume_move).await;
        self.check_copies(volume_move).await?;
        self.switch(volume_move, volume_move.stops).await
    }

    /// Fails unless the new node has the revert's complete incoming copies.
    pub(crate) async fn check_copies(&self, volume_move: &VolumeMove) -> Result<(), Failure> {
        let names = volume_move.volumes.values().map(|volume| &volume.incoming);
        volume_copies::rename_or_delete_pending(&self.cluster, &self.broker, |copy| {
            names.clone().any(|name| *name == copy.name)
        })
        .await;
        let directories = survey::listed(
            &volume_move.to,
            survey::send_query(&self.broker, &volume_move.to, survey::listing(names, false)).await?,
        );
        for volume in volume_move.volumes.values() {
            if !directories
                .iter()
                .any(|directory| directory.name == volume.incoming && directory.epoch == Some(volume.incoming_epoch))
            {
                return Err(Failure::Permanent(format!("node {} no longer has {}", volume_move.to, volume.incoming)));
            }
        }
        Ok(())
    }

    /// Also returns if the old node is lost, so that the next step fails at once.
    async fn await_stop(&self, volume_move: &VolumeMove) {
        let is_lost = |state: &ClusterState| !state.is_accounted_for(&volume_move.from);
        self.wait_until(|state| state.tasks_holding(volume_move).next().is_none() || is_lost(state)).await;
    }

    /// Waits while a database saves its data. `--max-stop` does not count that time, because an abort would not start the
    /// database any sooner. Its agent kills it at the end of its grace period.
    async fn await_databases(&self, volume_move: &VolumeMove) {
        self.wait_until(|state| {
            let mut services = state.tasks_holding(volume_move).filter_map(|task| state.services.get(&task.service));
            !state.node_is_ready(&volume_move.from)
                || services.all(|service| state.database_grace_period(service).is_none())
        })
        .await;
    }

    async fn switch(&self, volume_move: &VolumeMove, stop: u32) -> Result<(), Failure> {
        // A refusal means that specs or nodes changed after the check, which is rare twice in a row.
        for _ in 0..MAX_STOPS {
            let state = self.cluster.read();
            validated_group(&state, volume_move)?;
            match self.step(volume_move, MoveStep::Switch { stop, base: state.version }).await {
                Err(ChangeError::Refused(CommandError::Stale { .. })) => {}
                switched => return Ok(switched?),
            }
        }
        Err(Failure::Transient("the cluster kept changing".to_owned()))
    }

    async fn finish(&self, volume_move: &VolumeMove) -> Result<(), Failure> {
        self.rename_old_data(volume_move).await;
        for (name, volume) in &volume_move.volumes {
            if self.cluster.read().copies_of(name).any(|copy| copy.node == volume_move.to && !copy.is_renamed) {
                return Err(Failure::Transient(format!(
                    "node {} has not yet renamed the earlier data of {name}",
                    volume_move.to
                )));
            }
            let epochs = [volume.incoming_epoch, volume_move.epoch];
            let is_unwritten = is_moved_unwritten(&self.cluster.read(), volume_move, name);
            volume_copies::rename(&self.broker, &volume_move.to, [&volume.incoming, name], epochs, is_unwritten)
                .await?;
        }
        Ok(self.step(volume_move, MoveStep::Finish).await?)
    }

    async fn step(&self, volume_move: &VolumeMove, step: MoveStep) -> Result<(), ChangeError> {
        self.cluster.change(Command::AdvanceMove { id: volume_move.id, step }).await.map(drop)
    }

    async fn wait_until(&self, condition: impl Fn(&ClusterState) -> bool) {
        // It fails only if the store has stopped, and then every later step fails too.
        _ = self.cluster.watch().wait_for(|state| condition(state)).await;
    }
}

fn active_move(state: &ClusterState, id: Version) -> Option<Arc<VolumeMove>> {
    state.volume_moves.get(&id).filter(|volume_move| volume_move.is_active()).cloned()
}

/// Whether the move has copied an anonymous volume with only its image's files. An agent of the previous release may
/// report a volume as unwritten before it has scanned it.
fn is_moved_unwritten(state: &ClusterState, volume_move: &VolumeMove, name: &VolumeName) -> bool {
    let is_reliable = state.nodes.get(&volume_move.from).is_some_and(|node| !node.description.has_outdated_agent());
    let is_written = state.anonymous_volume(name).and_then(|volume| volume.record.nodes.get(&volume_move.to));
    !volume_move.is_revert && is_reliable && is_written == Some(&false)
}

/// Whether the copy must have its final name before the move can use the volume's name, or the copy as its source.
fn must_be_renamed_first(copy: &VolumeCopy, volume_move: &VolumeMove) -> bool {
    let Some(volume) = volume_move.volumes.get(&copy.of) else { return false };
    copy.node == volume_move.to || volume.source.as_ref() == Some(&copy.name)
}

/// Fails the move if `work`, during which its replicas are stopped, takes longer than `--max-stop`.
async fn within_max_stop(
    volume_move: &VolumeMove,
    work: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let limit = HumanDuration(volume_move.options.max_stop);
    let too_long = || format!("stopping its replicas and copying the last changes took over {limit}; raise --max-stop");
    timeout(volume_move.options.max_stop, work).await.map_err(|_| Failure::Permanent(too_long()))?
}

/// The move's group, if that is still exactly its volumes and the new node can still run their replicas.
pub(crate) fn validated_group<'a>(
    state: &'a ClusterState,
    volume_move: &VolumeMove,
) -> Result<VolumeGroup<'a>, Failure> {
    if state.nodes.contains_key(&volume_move.to) && !state.node_is_ready(&volume_move.to) {
        return Err(Failure::Transient(format!("node {} is unreachable", volume_move.to)));
    }
    let changed = || Failure::Permanent("its services now use other volumes; move it again".to_owned());
    let first = volume_move.volumes.keys().next().ok_or_else(changed)?;
    if volume_move.is_revert {
        return Ok(Revert::check(state, volume_move, first)?);
    }
    let group = VolumeGroup::containing(state, first)?;
    if !group.volumes.iter().eq(volume_move.volumes.keys()) {
        return Err(changed());
    }
    group.target(Some(&volume_move.to))?;
    Ok(group)
}

/// The step that a failure calls for. `stalled` is the time since the move last made progress.
fn after_failure(volume_move: &VolumeMove, failure: &Failure, stalled: Duration) -> Option<MoveStep> {
    let abort = |reason: &String| Some(MoveStep::Abort { reason: reason.clone() });
    match (&volume_move.phase, failure) {
        (MovePhase::Copying | MovePhase::Stopping, Failure::Permanent(reason)) => abort(reason),
        (MovePhase::Copying, Failure::Transient(reason)) if stalled >= RETRY_TIMEOUT => abort(reason),
        (MovePhase::Stopping, Failure::Transient(reason))
            if volume_move.is_revert || volume_move.stops >= MAX_STOPS =>
        {
            abort(reason)
        }
        (MovePhase::Stopping, Failure::Transient(reason)) => Some(MoveStep::Resume { reason: reason.clone() }),
        _ => None,
    }
}
