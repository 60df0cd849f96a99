//! The handle through which code with side effects reads, watches and changes the replicated state.
//!
//! This is the only place where commands are timestamped, so that applying a command never reads a clock.

pub mod clocks;
pub(crate) mod divergence;
pub(crate) mod leadership;
pub mod metrics;
pub mod refusals;

use std::{
    sync::Arc,
    time::{Instant, SystemTime},
};

use roster_controller_core::state::{
    ClusterState,
    command::{Command, CommandError, Entry, Outcome},
};
use roster_controller_planner::Clock;
use roster_controller_raft::{Leadership, MemberChange, MembersError, ProposeError, RaftStatus, ReadError, Store};
use roster_model::{
    id::{ControllerName, PeerId, Version},
    release::upgrade_first,
    time::Timestamp,
};
use tokio::sync::watch;

use crate::cluster::{clocks::Clocks, metrics::Metrics, refusals::Refusals};

/// Clones share everything.
#[derive(Clone, Debug)]
pub struct Cluster {
    store: Store<ClusterState>,
    metrics: Arc<Metrics>,
    clocks: Clocks,
    refusals: Arc<Refusals>,
}

/// The client that asks for a change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Requester {
    /// `ROLE/NAME`, for the change's events.
    pub user: Option<String>,
    pub request_id: Option<String>,
}

impl Requester {
    /// For the commands of a call that proposes several, which one request id cannot identify.
    pub fn without_id(&self) -> Self {
        Self { user: self.user.clone(), request_id: None }
    }

    /// The user's name, for commands that store it.
    pub fn name(&self) -> String {
        self.user.clone().unwrap_or_default()
    }
}

/// A command took effect, or nothing had to change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Changed {
    /// The version of the change, or the current version if nothing had to change.
    pub version: Version,
}

#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    #[error(transparent)]
    Refused(#[from] CommandError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error("{}", upgrade_first(controller.as_str(), release))]
    UpgradeIncomplete { controller: ControllerName, release: String },
}

impl Cluster {
    pub fn new(store: Store<ClusterState>, metrics: Arc<Metrics>) -> Self {
        Self { store, metrics, clocks: Clocks::default(), refusals: Arc::default() }
    }

    pub fn refusals(&self) -> &Refusals {
        &self.refusals
    }

    pub fn now(&self) -> Timestamp {
        SystemTime::now().into()
    }

    /// The clock used for planning and for reporting plans.
    pub fn clock(&self, state: &ClusterState) -> Clock {
        self.clocks.at(state)
    }

    /// Keeps [`Self::clock`] up to date until the store stops.
    pub async fn keep_time(&self) {
        self.clocks.clone().follow(self.watch()).await;
    }

    /// Returns the local state immediately. It may lack changes that other controllers acknowledged.
    pub fn read(&self) -> Arc<ClusterState> {
        self.store.read()
    }

    /// Returns a state with every change that any controller acknowledged before this call. If there is no leader,
    /// waits a while for one.
    pub async fn read_linearizable(&self) -> Result<Arc<ClusterState>, ReadError> {
        self.store.read_index().await
    }

    pub fn watch(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.store.watch()
    }

    /// The time since which this controller has known no leader; `None` while there is one.
    pub fn leaderless_since(&self) -> Option<Timestamp> {
        self.store.leaderless_since().map(Timestamp::from)
    }

    /// This controller's id.
    pub fn me(&self) -> PeerId {
        self.store.status().borrow().id
    }

    pub fn raft_status(&self) -> RaftStatus {
        self.store.status().borrow().clone()
    }

    /// The explanation and the remedy if `peer`, which may be this controller, has a different history.
    pub fn history_problem(&self, peer: PeerId) -> Option<String> {
        crate::cluster::divergence::problem(&self.store, peer)
    }

    pub async fn change_members(&self, changes: Vec<MemberChange>) -> Result<(), MembersError> {
        self.store.change_members(changes).await
    }

    pub async fn transfer_leadership(&self, to: PeerId) -> Result<(), MembersError> {
        self.store.transfer_leadership(to).await
    }

    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.store.leadership()
    }

    /// Returns once the command is durable and applied: a read that follows sees it.
    pub async fn change(&self, command: Command) -> Result<Changed, ChangeError> {
        self.change_at(self.now(), command).await
    }

    /// Like `change`, with the time of the decision as the command's timestamp.
    pub async fn change_at(&self, at: Timestamp, command: Command) -> Result<Changed, ChangeError> {
        self.propose(Entry::new(at, command)).await
    }

    /// Like `change`, on behalf of a client. With a request id, every retry gets the outcome of the first request.
    pub async fn change_for(&self, requester: Requester, command: Command) -> Result<Changed, ChangeError> {
        let Requester { user, request_id: request } = requester;
        let changed = self.propose(Entry { request, user: user.clone(), ..Entry::new(self.now(), command) }).await?;
        tracing::debug!(version = %changed.version, user, "applied a change");
        Ok(changed)
    }

    async fn propose(&self, mut entry: Entry) -> Result<Changed, ChangeError> {
        restrict_during_upgrade(&self.read(), &mut entry)?;
        let begun = Instant::now();
        let (_, applied) = self.store.propose(entry).await?;
        self.metrics.proposed(begun.elapsed());
        match applied.outcome {
            Outcome::Applied | Outcome::Unchanged => Ok(Changed { version: applied.version }),
            Outcome::Refused(refusal) => Err(refusal.into()),
        }
    }
}

/// While a controller runs an earlier release, all must apply the entry as that one does, and it may store no new spec.
fn restrict_during_upgrade(state: &ClusterState, entry: &mut Entry) -> Result<(), ChangeError> {
    let Some(oldest) = state.oldest_outdated_controller() else { return Ok(()) };
    if state.stores_new_spec(&entry.command) {
        return Err(ChangeError::UpgradeIncomplete {
            controller: oldest.name.clone(),
            release: oldest.release.clone(),
        });
    }
    entry.protocol = state.common_protocol();
    Ok(())
}
