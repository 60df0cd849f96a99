//! Takes each restore from phase to phase. The phase is in the log, so the next leader continues from there.
//!
//! | term | meaning |
//! |---|---|
//! | *part* | a host path, or a volume without one owning node. Other volumes are replaced by reverts |
//! | *submitted* | the request that began the restore has added all its data |
//! | *switch* | the one log entry that makes all of the new data take effect |
//! | *decided* | the restore has switched or was abandoned |
//! | *settled* | a part's node has deleted its staging directory, after a switch or an abort |
//!
//! For example, a restore replaces `/srv/uploads` on h2. Once it is submitted, the leader has h2 check the staged data,
//! stops the services, and proposes the switch. It then has h2 put the data in place, and settles the part.
//!
//! A failure before the switch abandons the restore, and its services start again with their old data. After the
//! switch, each node is asked until it has put its part in place.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::{
    StreamExt,
    future::{join_all, try_join_all},
    stream::FuturesUnordered,
};
use parking_lot::Mutex;
use roster_controller_core::state::{
    ClusterState, LocalPart, LocalTarget, MovePhase, NextStop, Restore, RestoreStep,
    command::{Command, CommandError},
};
use roster_model::id::Version;
use roster_proto::wire::{self, restore_order::Step, volume_answer::Answer, volume_request::Request};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{
    volume_moves::{self, VolumeMoves},
    volume_transfer::Failure,
};
use crate::{
    cluster::{
        ChangeError, Cluster, Requester,
        leadership::{Stopped, whenever_leading},
    },
    nodes::broker::Broker,
    volumes::survey,
};

const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How long a restore is retried without progress while its services run. This covers the restart of an agent.
const COPYING_RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// The same while its services are stopped. This covers the time that agents need to find a new leader.
const STOPPED_RETRY_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub(crate) struct Restores {
    cluster: Cluster,
    broker: Arc<Broker>,
    moves: Arc<VolumeMoves>,
    /// The tokens of the restores whose requests this controller is serving.
    requests: watch::Sender<BTreeSet<u64>>,
    /// The last failure of each restore in progress.
    failures: Mutex<BTreeMap<Version, String>>,
}

/// A restore that is not submitted when this is dropped is abandoned.
#[derive(Debug)]
pub(crate) struct OpenRequest {
    requests: watch::Sender<BTreeSet<u64>>,
    token: u64,
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.requests.send_modify(|tokens| _ = tokens.remove(&self.token));
    }
}

/// The order for one step of the part at this position.
pub(crate) fn part_order(restore: &Restore, index: usize, step: Step) -> wire::RestoreOrder {
    let part = &restore.plan.parts[index];
    let mut order = wire::RestoreOrder {
        step: step.into(),
        label: format!("{:x}-{index}", restore.plan.token),
        // Each node's old content needs a name of its own.
        number: restore.began.0 / 1000 + index as u64,
        source: part.source.clone(),
        epoch: part.epoch.map(|epoch| epoch.0),
        ..Default::default()
    };
    match &part.target {
        LocalTarget::Volume { name, .. } => order.volume = name.to_string(),
        LocalTarget::HostPath { path, resolved, is_file, .. } => {
            order.host_path = path.display().to_string();
            order.resolved_path = resolved.display().to_string();
            order.is_file = *is_file;
        }
    }
    order
}

impl Restores {
    pub(crate) fn new(cluster: Cluster, broker: Arc<Broker>, moves: Arc<VolumeMoves>) -> Self {
        Self { cluster, broker, moves, requests: watch::Sender::default(), failures: Mutex::default() }
    }

    /// Call this before the restore begins.
    pub(crate) fn open_request(&self, token: u64) -> OpenRequest {
        self.requests.send_modify(|tokens| _ = tokens.insert(token));
        OpenRequest { requests: self.requests.clone(), token }
    }

    pub(crate) fn last_failure(&self, id: Version) -> Option<String> {
        self.failures.lock().get(&id).cloned()
    }

    /// Runs whenever this controller is the leader, until the store stops.
    pub(crate) async fn run(self: Arc<Self>) {
        whenever_leading(&self.cluster, || self.lead()).await;
    }

    async fn lead(&self) -> Result<(), Stopped> {
        let (mut states, mut started, mut running) = (self.cluster.watch(), BTreeSet::new(), FuturesUnordered::new());
        self.failures.lock().clear();
        loop {
            let state = states.borrow_and_update().clone();
            started.retain(|id| state.restores.contains_key(id));
            running.extend(state.restores.keys().filter(|id| started.insert(**id)).map(|id| self.complete(*id)));
            tokio::select! {
                changed = states.changed() => changed.map_err(|_| Stopped)?,
                Some(()) = running.next() => {}
            }
        }
    }

    async fn complete(&self, id: Version) {
        let is_decided = |state: &ClusterState| state.restores.get(&id).is_none_or(|restore| !restore.may_abort());
        tokio::select! {
            biased;
            () = self.wait_until(is_decided) => {}
            () = self.decide(id) => {}
        }
        self.settle(id).await;
        self.failures.lock().remove(&id);
    }

    /// Returns once the restore has switched or was abandoned.
    async fn decide(&self, id: Version) {
        let mut failing_since = None;
        while let Some(restore) = self.undecided(id) {
            let Err(failure) = self.advance(&restore).await else {
                failing_since = None;
                self.failures.lock().remove(&id);
                continue;
            };
            let since = *failing_since.get_or_insert_with(Instant::now);
            let is_final = matches!(failure, Failure::Permanent(_)) || self.has_stalled(&restore, since);
            self.record_failure(id, &failure);
            if is_final
                && let Err(error) = self.step(&restore, RestoreStep::Abort { reason: failure.to_string() }).await
            {
                self.record_failure(id, &error);
            }
            sleep(RETRY_DELAY).await;
        }
    }

    fn undecided(&self, id: Version) -> Option<Arc<Restore>> {
        self.cluster.read().restores.get(&id).filter(|restore| restore.may_abort()).cloned()
    }

    /// Whether the restore has been failing for its whole retry timeout. Progress of any of its reverts restarts that
    /// time.
    fn has_stalled(&self, restore: &Restore, failing_since: Instant) -> bool {
        let progress = restore.volumes.values().filter_map(|volume| self.moves.progress(volume.move_id).last_progress);
        let timeout = if restore.phase == MovePhase::Copying { COPYING_RETRY_TIMEOUT } else { STOPPED_RETRY_TIMEOUT };
        progress.fold(failing_since, Instant::max).elapsed() >= timeout
    }

    /// Takes the next step before the switch: waits for the data, fills the copies, stops the services, or switches.
    async fn advance(&self, restore: &Restore) -> Result<(), Failure> {
        if !restore.is_submitted {
            return self.await_submission(restore).await;
        }
        if restore.phase == MovePhase::Copying {
            let mut moves = self.cluster.read().moves_of(restore);
            moves.retain(|moved| moved.volumes.values().any(|volume| volume.source.is_some()));
            try_join_all(moves.iter().map(|moved| self.moves.fill_copies(moved))).await?;
            self.check(restore, Step::Check).await?;
            return self.step(restore, RestoreStep::Stop).await;
        }
        self.wait_until(|state| state.next_stop(restore) != NextStop::Waiting).await;
        if self.cluster.read().next_stop(restore) != NextStop::Nothing {
            return self.step(restore, RestoreStep::Stop).await;
        }
        let base = self.cluster.read().version;
        self.check(restore, Step::CheckUnused).await?;
        self.step(restore, RestoreStep::Switch { base }).await
    }

    async fn await_submission(&self, restore: &Restore) -> Result<(), Failure> {
        let is_submitted =
            |state: &ClusterState| state.restores.get(&restore.id).is_none_or(|current| current.is_submitted);
        let mut requests = self.requests.subscribe();
        tokio::select! {
            () = self.wait_until(is_submitted) => {}
            _ = requests.wait_for(|tokens| !tokens.contains(&restore.plan.token)) => {}
        }
        // The request ends only after its submission has been applied here.
        if is_submitted(&self.cluster.read()) {
            return Ok(());
        }
        Err(Failure::Permanent("its request ended before all data was staged".to_owned()))
    }

    /// Fails if a node lacks its new data, or could not use it.
    async fn check(&self, restore: &Restore, step: Step) -> Result<(), Failure> {
        let state = self.cluster.read();
        let moves = state.moves_of(restore);
        if restore.plan.is_rollback {
            moves.iter().try_for_each(|moved| volume_moves::validated_group(&state, moved).map(drop))?;
        }
        try_join_all(moves.iter().map(|moved| self.moves.check_copies(moved))).await?;
        let parts = restore.plan.parts.iter().enumerate();
        try_join_all(Vec::from_iter(parts.map(|(index, part)| self.send_order(restore, index, part, step))))
            .await
            .map(drop)
    }

    /// Has the nodes put their parts in place or, after an abort, delete them. Returns when all have.
    async fn settle(&self, id: Version) {
        loop {
            self.wait_until(|state| state.restores.get(&id).is_none_or(|restore| can_settle(state, restore))).await;
            let state = self.cluster.read();
            let Some(restore) = state.restores.get(&id) else { return };
            let is_switching = restore.phase == MovePhase::Switching;
            let results = if is_switching && state.has_switched(restore) {
                vec![self.step(restore, RestoreStep::Finish).await]
            } else if is_switching || state.unsettled_parts(restore).next().is_some() {
                let reachable = state.unsettled_parts(restore).filter(|(_, part)| state.node_is_ready(&part.node));
                join_all(Vec::from_iter(reachable.map(|(index, part)| self.settle_part(restore, index, part)))).await
            } else {
                return;
            };
            if let Some(failure) = results.into_iter().find_map(Result::err) {
                self.record_failure(id, &failure);
                sleep(RETRY_DELAY).await;
            }
        }
    }

    async fn settle_part(&self, restore: &Restore, index: usize, part: &LocalPart) -> Result<(), Failure> {
        if restore.phase == MovePhase::Switching && !part.is_switched {
            let kept = self.send_order(restore, index, part, Step::Switch).await?;
            // Record the replaced data as a copy now, because a revert to it needs that record. The leader otherwise
            // searches a node for unrecorded copies only at certain events.
            if part.volume().is_some() {
                super::found_copies::search(&self.cluster, &self.broker, &part.node, kept.as_deref()).await?;
            }
            self.step(restore, RestoreStep::NoteSwitch { part: index, kept }).await?;
        }
        self.send_order(restore, index, part, Step::Discard).await?;
        self.step(restore, RestoreStep::Settle { part: index }).await
    }

    /// Has the part's node carry out the step. After a switch that has replaced data, returns the volume or path under
    /// which the node keeps that data.
    async fn send_order(
        &self,
        restore: &Restore,
        index: usize,
        part: &LocalPart,
        step: Step,
    ) -> Result<Option<String>, Failure> {
        let request = Request::Restore(part_order(restore, index, step));
        match survey::send_query(&self.broker, &part.node, request).await.map_err(Failure::from) {
            Ok(mut responses) => {
                Ok(if let Some(Answer::OldContent(kept)) = responses.pop() { Some(kept) } else { None })
            }
            Err(Failure::Permanent(reason)) => Err(Failure::Permanent(format!("{}: {reason}", part.target))),
            Err(transient) => Err(transient),
        }
    }

    async fn step(&self, restore: &Restore, step: RestoreStep) -> Result<(), Failure> {
        // The stack's events and its new volumes belong to the user, although the request has ended.
        let requester = Requester { user: restore.user.clone(), request_id: None };
        match self.cluster.change_for(requester, Command::AdvanceRestore { id: restore.id, step }).await {
            Ok(_) => Ok(()),
            Err(ChangeError::Refused(refusal)) if !matches!(refusal, CommandError::Stale { .. }) => Err(refusal.into()),
            Err(error) => Err(error.into()),
        }
    }

    fn record_failure(&self, id: Version, failure: &Failure) {
        tracing::debug!(%id, %failure, "a step of a restore failed");
        self.failures.lock().insert(id, failure.to_string());
    }

    async fn wait_until(&self, condition: impl Fn(&ClusterState) -> bool) {
        if self.cluster.watch().wait_for(|state| condition(state)).await.is_err() {
            // The store has stopped, which also ends the leader's loop.
            std::future::pending::<()>().await;
        }
    }
}

/// Whether a decided restore has a step that can be taken now, or none left.
fn can_settle(state: &ClusterState, restore: &Restore) -> bool {
    let parts = Vec::from_iter(state.unsettled_parts(restore));
    match parts.is_empty() {
        true => restore.phase != MovePhase::Switching || state.has_switched(restore),
        false => parts.iter().any(|(_, part)| state.node_is_ready(&part.node)),
    }
}
