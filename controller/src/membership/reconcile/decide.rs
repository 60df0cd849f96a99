//! Decides the next membership change, from the controllers in the state, Raft's configuration and progress, and what
//! the leader has heard from each controller. Pure.
//!
//! The state says what each controller should be: a voter, a *spare* (a standby without a vote), or *leaving*. Raft's
//! configuration says what it is: a voter, or a *learner*, which gets the log but has no vote.
//!
//! For example, the voter c3 stops responding, and c4 is a spare that has caught up. The first step records that c3 is
//! silent. After `replace_after`, the second makes c3 a spare and c4 a voter in the state. The third then promotes c4
//! and demotes c3 in one change of Raft's configuration.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use imbl::OrdMap;
use roster_controller_core::state::{command::Command, controllers::ControllerInfo};
use roster_controller_raft::{MemberChange, RaftStatus};
use roster_model::{collect::CollectBTree, id::PeerId};

use crate::peers::Announced;

/// A controller that has been silent for this long is reported.
pub(super) const SILENT: Duration = Duration::from_secs(3);

/// The leader's view of the cluster.
pub(super) struct LeaderView<'a> {
    pub(super) me: PeerId,
    pub(super) controllers: &'a OrdMap<PeerId, Arc<ControllerInfo>>,
    pub(super) raft: &'a RaftStatus,
    /// How long each other member has been silent, if known.
    pub(super) silent: &'a BTreeMap<PeerId, Duration>,
    /// The commit index of a moment ago. A member that has reached it is caught up, however fast the log grows.
    pub(super) recent_commit: u64,
    pub(super) announced: &'a BTreeMap<PeerId, Announced>,
    pub(super) replace_after: Option<Duration>,
}

#[derive(Debug, PartialEq)]
// The size does not matter: each value is carried out at once, and none is stored.
#[allow(clippy::large_enum_variant)]
pub(super) enum MembershipStep {
    Propose(Command),
    /// Raft configuration changes, applied atomically.
    Change(Vec<MemberChange>),
    /// Transfer leadership: the leader is to lose its vote, which another leader must carry out.
    TransferLeadership(PeerId),
}

/// The next change, or `None` if nothing needs to change or it has to wait.
pub(super) fn next(view: &LeaderView) -> Option<MembershipStep> {
    // Without an initialised cluster there are no members to change. Raft has outgoing voters while a change is in
    // progress, and allows only one at a time.
    if view.controllers.is_empty() || !view.raft.outgoing.is_empty() {
        return None;
    }
    view.record_announcement()
        .or_else(|| view.record_silence())
        .or_else(|| view.forget_departed())
        .or_else(|| view.add_learner())
        .or_else(|| view.change_voters())
        .or_else(|| view.replace_dead_voter())
}

impl LeaderView<'_> {
    fn is_voter(&self, peer: PeerId) -> bool {
        self.raft.voters.contains(&peer)
    }

    fn is_learner(&self, peer: PeerId) -> bool {
        self.raft.learners.contains(&peer)
    }

    /// Records a controller's announced address or release, if it differs from the one in the state.
    fn record_announcement(&self) -> Option<MembershipStep> {
        for controller in self.controllers.values() {
            let Some(announced) = self.announced.get(&controller.id) else { continue };
            let address = if announced.address.is_empty() { &controller.address } else { &announced.address };
            let has_same_release = announced.release == controller.release && announced.protocol == controller.protocol;
            if *address != controller.address || !has_same_release {
                return Some(MembershipStep::Propose(Command::PutController {
                    id: controller.id,
                    name: controller.name.clone(),
                    address: address.clone(),
                    release: announced.release.clone(),
                    protocol: announced.protocol,
                    spare: controller.spare,
                }));
            }
        }
        None
    }

    /// Records that a controller has gone silent, or responds again.
    fn record_silence(&self) -> Option<MembershipStep> {
        self.controllers.values().find_map(|controller| {
            let silence = if controller.id == self.me { Duration::ZERO } else { *self.silent.get(&controller.id)? };
            let silent = silence >= SILENT;
            (silent != controller.silent_since.is_some())
                .then_some(MembershipStep::Propose(Command::SetControllerSilent { id: controller.id, silent }))
        })
    }

    /// Removes a leaving controller from the state once it has left the Raft configuration.
    fn forget_departed(&self) -> Option<MembershipStep> {
        let departed = self.outside_configuration().find(|controller| controller.leaving)?;
        Some(MembershipStep::Propose(Command::RemoveController { id: departed.id }))
    }

    /// Adds a new controller without a vote, which it gets once it has caught up.
    fn add_learner(&self) -> Option<MembershipStep> {
        let new = self.outside_configuration().find(|controller| !controller.leaving)?;
        Some(MembershipStep::Change(vec![MemberChange::AddLearner(new.id)]))
    }

    /// The controllers in the state that Raft does not know.
    fn outside_configuration(&self) -> impl Iterator<Item = &Arc<ControllerInfo>> {
        self.controllers.values().filter(|controller| !self.is_voter(controller.id) && !self.is_learner(controller.id))
    }

    fn should_vote(&self, peer: PeerId) -> bool {
        self.controllers.get(&peer).is_some_and(|controller| controller.votes())
    }

    fn is_caught_up(&self, peer: PeerId) -> bool {
        self.raft
            .progress
            .get(&peer)
            .is_some_and(|progress| progress.active && !progress.snapshotting && progress.matched >= self.recent_commit)
    }

    /// Promotions and demotions in one step, so that a spare gains its vote exactly when the voter it replaces loses
    /// it.
    fn change_voters(&self) -> Option<MembershipStep> {
        let mut changes = Vec::new();
        for learner in &self.raft.learners {
            match self.controllers.get(learner) {
                Some(controller) if controller.votes() && self.is_caught_up(*learner) => {
                    changes.push(MemberChange::Promote(*learner));
                }
                Some(controller) if !controller.leaving => {}
                _ => changes.push(MemberChange::Remove(*learner)),
            }
        }
        let promoted = changes.iter().filter(|change| matches!(change, MemberChange::Promote(_))).count();
        let (mut lost_votes, mut leader_loses_vote) = (Vec::new(), false);
        for voter in &self.raft.voters {
            let change = match self.controllers.get(voter) {
                Some(controller) if controller.votes() => continue,
                Some(controller) if !controller.leaving => MemberChange::Demote(*voter),
                _ => MemberChange::Remove(*voter),
            };
            if *voter == self.me {
                leader_loses_vote = true;
            } else {
                lost_votes.push(change);
            }
        }
        // At least one voter must remain.
        if lost_votes.len() + usize::from(leader_loses_vote) < self.raft.voters.len() + promoted {
            changes.extend(lost_votes);
        }
        match changes.is_empty() {
            false => Some(MembershipStep::Change(changes)),
            true if leader_loses_vote => self.successor().map(MembershipStep::TransferLeadership),
            true => None,
        }
    }

    /// The most up-to-date voter among those that stay voters.
    fn successor(&self) -> Option<PeerId> {
        let others = self.raft.voters.iter().copied().filter(|peer| *peer != self.me);
        let candidates = others.filter(|peer| self.should_vote(*peer) && self.is_caught_up(*peer));
        candidates.max_by_key(|peer| self.raft.progress.get(peer).map(|progress| progress.matched))
    }

    /// Replaces the longest-silent voter with a spare, if it has been silent for too long.
    fn replace_dead_voter(&self) -> Option<MembershipStep> {
        let replace_after = self.replace_after?;
        let is_dead = |peer: &PeerId| self.silent.get(peer).is_some_and(|silence| *silence >= replace_after);
        let dead =
            self.raft.voters.iter().copied().filter(is_dead).max_by_key(|peer| self.silent.get(peer).copied())?;
        // The voter is already about to lose its vote.
        if !self.should_vote(dead) {
            return None;
        }
        let spare = self.raft.learners.iter().copied().find(|peer| self.is_usable_spare(*peer))?;
        let spares = [(dead, true), (spare, false)].into_iter().collect_map();
        Some(MembershipStep::Propose(Command::SetSpares { spares }))
    }

    fn is_usable_spare(&self, peer: PeerId) -> bool {
        let is_spare = self.controllers.get(&peer).is_some_and(|controller| controller.spare && !controller.leaving);
        is_spare && self.is_caught_up(peer)
    }
}

impl MembershipStep {
    /// Whether an operator should investigate.
    pub(super) fn needs_attention(&self) -> bool {
        match self {
            Self::Propose(Command::SetControllerSilent { silent, .. }) => *silent,
            Self::Propose(Command::SetSpares { .. }) => true,
            _ => false,
        }
    }
}

impl fmt::Display for MembershipStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TransferLeadership(to) => write!(f, "transfer leadership to {to}"),
            Self::Change(changes) => {
                for (at, change) in changes.iter().enumerate() {
                    let (verb, peer) = match change {
                        MemberChange::AddLearner(peer) => ("add learner", peer),
                        MemberChange::Promote(peer) => ("promote", peer),
                        MemberChange::Demote(peer) => ("demote", peer),
                        MemberChange::Remove(peer) => ("remove", peer),
                    };
                    write!(f, "{}{verb} {peer}", if at > 0 { ", " } else { "" })?;
                }
                Ok(())
            }
            Self::Propose(Command::PutController { name, address, .. }) => {
                write!(f, "record that {name} is at {address}")
            }
            Self::Propose(Command::SetControllerSilent { id, silent: true }) => write!(f, "report that {id} is silent"),
            Self::Propose(Command::SetControllerSilent { id, .. }) => write!(f, "report that {id} answers again"),
            Self::Propose(Command::RemoveController { id }) => write!(f, "forget {id}"),
            Self::Propose(Command::SetSpares { .. }) => f.write_str("replace a dead voter with a spare"),
            Self::Propose(_) => f.write_str("record the change"),
        }
    }
}
