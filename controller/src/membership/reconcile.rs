//! Membership reconciliation: the leader brings Raft's configuration in line with the controllers in the state.
//!
//! Level-triggered, like all leader loops: the desired membership is in the state, so the next leader continues. One
//! change at a time; failures are retried. It also records the addresses and releases that controllers announce and
//! which of them went silent, and it replaces a long-silent voter with a spare (a standby non-voter).
//!
//! Not here: the decisions, which are in [`decide`], and the safety checks on a change, which Raft makes itself.

mod decide;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use roster_controller_raft::RaftStatus;
use roster_model::{collect::CollectBTree, id::PeerId};
use roster_util::error::chain;
use tokio::time::Instant;

use self::decide::{LeaderView, MembershipStep, SILENT, next};
use crate::{
    cluster::{
        Cluster,
        leadership::{Stopped, whenever_leading},
    },
    peers::{Announced, Peers},
};

/// Poll interval if there are other controllers, which appear and disappear without notification.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Delay after a failed change.
const RETRY: Duration = Duration::from_millis(500);
/// A member that keeps up has every entry committed this long ago: several round trips and flushes.
const CATCH_UP_WINDOW: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(crate) struct Membership {
    cluster: Cluster,
    peers: Peers,
}

/// State kept for one term of leadership.
struct Term {
    /// When each member was first seen in the configuration. Silence counts only from then.
    members: BTreeMap<PeerId, Instant>,
    /// Recent commit indexes with their times, oldest first, covering [`CATCH_UP_WINDOW`].
    commits: VecDeque<(Instant, u64)>,
    /// Why the last change failed, so that it is logged only once.
    last_error: Option<String>,
}

impl Membership {
    pub(crate) fn new(cluster: Cluster, peers: Peers) -> Self {
        Self { cluster, peers }
    }

    /// Runs whenever this controller is the leader, until the store stops.
    pub(crate) async fn run(self) {
        whenever_leading(&self.cluster, || self.lead()).await;
    }

    async fn lead(&self) -> Result<(), Stopped> {
        let mut term = Term { members: BTreeMap::new(), commits: VecDeque::new(), last_error: None };
        let mut states = self.cluster.watch();
        let mut address = self.peers.watch_own_address();
        loop {
            let pause = match self.step(&mut term).await {
                Ok(true) => continue,
                Ok(false) => POLL_INTERVAL,
                Err(message) => {
                    if term.last_error.as_ref() != Some(&message) {
                        tracing::warn!(error = message, tried_every = ?RETRY, "the controllers could not be changed");
                    }
                    term.last_error = Some(message);
                    RETRY
                }
            };
            let is_only_controller = states.borrow_and_update().controllers.len() <= 1;
            tokio::select! {
                changed = states.changed(), if is_only_controller => changed.map_err(|_| Stopped)?,
                Ok(()) = address.changed() => {}
                () = tokio::time::sleep(pause), if !is_only_controller => {}
            }
        }
    }

    /// Makes the next change, and returns whether there was one.
    async fn step(&self, term: &mut Term) -> Result<bool, String> {
        let (state, raft) = (self.cluster.read(), self.cluster.raft_status());
        let me = self.peers.me();
        let mut announced = self.peers.announced();
        announced.insert(me.id, Announced::own(me, self.peers.own_address()));
        let now = Instant::now();
        let silent = self.silences(term, &raft, now);
        let replace_after = Some(state.settings.replace_controller_after).filter(|micros| *micros > 0);
        let view = LeaderView {
            me: me.id,
            controllers: &state.controllers,
            raft: &raft,
            silent: &silent,
            recent_commit: term.recent_commit(now, raft.commit),
            announced: &announced,
            replace_after: replace_after.map(Duration::from_micros),
        };
        let Some(step) = next(&view) else { return Ok(false) };
        let result = match &step {
            MembershipStep::Propose(command) => {
                self.cluster.change(command.clone()).await.map(drop).map_err(|error| chain(&error))
            }
            MembershipStep::Change(changes) => {
                self.cluster.change_members(changes.clone()).await.map_err(|error| chain(&error))
            }
            MembershipStep::TransferLeadership(to) => {
                self.cluster.transfer_leadership(*to).await.map_err(|error| chain(&error))
            }
        };
        result.map_err(|message| format!("{step}: {message}"))?;
        term.last_error = None;
        if step.needs_attention() {
            tracing::warn!(%step, "changed the controllers");
        } else {
            tracing::info!(%step, "changed the controllers");
        }
        Ok(true)
    }

    /// How long each other member has been silent, counting only while it was a member and this controller was the
    /// leader. A missing entry means not yet known.
    fn silences(&self, term: &mut Term, raft: &RaftStatus, now: Instant) -> BTreeMap<PeerId, Duration> {
        let others = raft.voters.iter().chain(&raft.learners).copied().filter(|peer| *peer != raft.id);
        let before = std::mem::take(&mut term.members);
        term.members = others.map(|peer| (peer, before.get(&peer).copied().unwrap_or(now))).collect_map();
        let mut silences = BTreeMap::new();
        for (peer, member_since) in &term.members {
            let heard = self.peers.heard(*peer).map(|(heard, _)| Instant::from_std(heard));
            // A controller with a different history responds, but does not vote, so it counts as silent.
            let heard = heard.filter(|heard| heard >= member_since && !raft.diverged.contains(peer));
            let silence = now.saturating_duration_since(heard.unwrap_or(*member_since));
            if heard.is_some() || silence >= SILENT {
                silences.insert(*peer, silence);
            }
        }
        silences
    }
}

impl Term {
    /// Records the commit index, and returns that of [`CATCH_UP_WINDOW`] ago.
    fn recent_commit(&mut self, now: Instant, commit: u64) -> u64 {
        self.commits.push_back((now, commit));
        while self.commits.get(1).is_some_and(|(at, _)| now.saturating_duration_since(*at) >= CATCH_UP_WINDOW) {
            self.commits.pop_front();
        }
        self.commits.front().map_or(commit, |(_, commit)| *commit)
    }
}
