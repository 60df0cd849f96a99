//! Each test modifies a base view and checks the resulting change.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use imbl::OrdMap;
use roster_controller_core::state::{command::Command, controllers::ControllerInfo};
use roster_controller_raft::{MemberChange, PeerProgress, RaftStatus};
use roster_model::{id::PeerId, time::Timestamp};

use super::decide::{LeaderView, MembershipStep, next};
use crate::peers::Announced;

/// Three healthy voters, 1 to 3, with 1 as the leader.
struct Cluster {
    controllers: OrdMap<PeerId, Arc<ControllerInfo>>,
    raft: RaftStatus,
    silent: BTreeMap<PeerId, Duration>,
    announced: BTreeMap<PeerId, Announced>,
}

impl Cluster {
    fn new() -> Self {
        let raft = RaftStatus {
            id: PeerId(1),
            term: 2,
            leader: Some(PeerId(1)),
            commit: 1000,
            applied: 1000,
            voters: vec![PeerId(1), PeerId(2), PeerId(3)],
            outgoing: Vec::new(),
            learners: Vec::new(),
            new_to_lead: false,
            diverged: Vec::new(),
            progress: BTreeMap::new(),
        };
        let mut cluster =
            Self { controllers: OrdMap::new(), raft, silent: BTreeMap::new(), announced: BTreeMap::new() };
        for id in 1..=3 {
            cluster.know(id, false);
            cluster.reaches(id, 1000);
        }
        cluster
    }

    fn know(&mut self, id: u64, spare: bool) {
        let info = ControllerInfo {
            id: PeerId(id),
            name: format!("c{id}").parse().expect("a name"),
            address: format!("10.0.0.{id}:7640"),
            release: "1".to_owned(),
            protocol: 1,
            spare,
            leaving: false,
            silent_since: None,
            joined: Timestamp(0),
        };
        self.controllers.insert(PeerId(id), Arc::new(info));
    }

    fn reaches(&mut self, id: u64, matched: u64) {
        self.raft.progress.insert(PeerId(id), PeerProgress { matched, active: true, snapshotting: false });
    }

    fn edit(&mut self, id: u64, edit: impl FnOnce(&mut ControllerInfo)) {
        edit(Arc::make_mut(self.controllers.get_mut(&PeerId(id)).expect("it is known")));
    }

    fn learner(&mut self, id: u64, spare: bool, matched: u64) {
        self.know(id, spare);
        self.raft.learners.push(PeerId(id));
        self.reaches(id, matched);
    }

    fn next(&self) -> Option<MembershipStep> {
        next(&LeaderView {
            me: PeerId(1),
            controllers: &self.controllers,
            raft: &self.raft,
            silent: &self.silent,
            recent_commit: 900,
            announced: &self.announced,
            replace_after: Some(Duration::from_secs(60)),
        })
    }
}

fn change(change: MemberChange) -> Option<MembershipStep> {
    Some(MembershipStep::Change(vec![change]))
}

#[test]
fn a_matching_configuration_needs_no_change() {
    assert_eq!(Cluster::new().next(), None);
}

#[test]
fn a_controller_without_an_initialised_cluster_needs_no_change() {
    let mut cluster = Cluster::new();
    cluster.controllers.clear();
    assert_eq!(cluster.next(), None);
}

#[test]
fn a_new_controller_joins_as_a_learner_and_is_promoted_once_it_has_caught_up() {
    let mut cluster = Cluster::new();
    cluster.know(4, false);
    assert_eq!(cluster.next(), change(MemberChange::AddLearner(PeerId(4))));
    cluster.learner(4, false, 100);
    assert_eq!(cluster.next(), None, "too far behind");
    cluster.reaches(4, 900);
    assert_eq!(cluster.next(), change(MemberChange::Promote(PeerId(4))));
    cluster.raft.outgoing = vec![PeerId(1)];
    assert_eq!(cluster.next(), None, "a change is under way");
}

#[test]
fn a_spare_is_promoted_only_when_a_voter_is_dead() {
    let mut cluster = Cluster::new();
    cluster.learner(4, true, 1000);
    assert_eq!(cluster.next(), None);
    cluster.edit(3, |info| info.silent_since = Some(Timestamp(1)));
    cluster.silent.insert(PeerId(3), Duration::from_secs(59));
    assert_eq!(cluster.next(), None, "not yet");
    cluster.silent.insert(PeerId(3), Duration::from_secs(60));
    let spares = [(PeerId(3), true), (PeerId(4), false)].into();
    assert_eq!(cluster.next(), Some(MembershipStep::Propose(Command::SetSpares { spares })));

    // The state after that command: both changes happen at once.
    cluster.edit(3, |info| info.spare = true);
    cluster.edit(4, |info| info.spare = false);
    let both = vec![MemberChange::Promote(PeerId(4)), MemberChange::Demote(PeerId(3))];
    assert_eq!(cluster.next(), Some(MembershipStep::Change(both)));
}

#[test]
fn a_lagging_spare_replaces_no_voter() {
    let mut cluster = Cluster::new();
    cluster.learner(4, true, 10);
    cluster.edit(3, |info| info.silent_since = Some(Timestamp(1)));
    cluster.silent.insert(PeerId(3), Duration::from_secs(3600));
    assert_eq!(cluster.next(), None);
}

#[test]
fn a_leaving_controller_is_removed_and_then_forgotten() {
    let mut cluster = Cluster::new();
    cluster.edit(3, |info| info.leaving = true);
    assert_eq!(cluster.next(), change(MemberChange::Remove(PeerId(3))));
    cluster.raft.voters.pop();
    assert_eq!(cluster.next(), Some(MembershipStep::Propose(Command::RemoveController { id: PeerId(3) })));
    cluster.controllers.remove(&PeerId(3));
    assert_eq!(cluster.next(), None);
}

#[test]
fn a_leaving_leader_transfers_leadership_to_the_most_up_to_date_voter() {
    let mut cluster = Cluster::new();
    cluster.edit(1, |info| info.leaving = true);
    cluster.reaches(2, 990);
    assert_eq!(cluster.next(), Some(MembershipStep::TransferLeadership(PeerId(3))));
}

#[test]
fn the_last_voter_is_not_removed() {
    let mut cluster = Cluster::new();
    for id in 1..=3 {
        cluster.edit(id, |info| info.spare = true);
    }
    assert_eq!(cluster.next(), None);
}

#[test]
fn an_unknown_member_is_removed() {
    let mut cluster = Cluster::new();
    cluster.controllers.remove(&PeerId(2));
    assert_eq!(cluster.next(), change(MemberChange::Remove(PeerId(2))));
}

#[test]
fn a_new_address_or_release_is_recorded() {
    let mut cluster = Cluster::new();
    let same = Announced { address: String::new(), release: "1".to_owned(), protocol: 1 };
    cluster.announced.insert(PeerId(2), same);
    assert_eq!(cluster.next(), None, "it said nothing of where it is");
    let moved = Announced { address: "10.0.0.9:7640".to_owned(), release: "2".to_owned(), protocol: 2 };
    cluster.announced.insert(PeerId(2), moved);
    let Some(MembershipStep::Propose(Command::PutController { id, address, release, protocol, .. })) = cluster.next()
    else {
        panic!("{:?}", cluster.next());
    };
    assert_eq!((id, address.as_str(), release.as_str(), protocol), (PeerId(2), "10.0.0.9:7640", "2", 2));
}

#[test]
fn silence_and_recovery_are_reported() {
    let report = |id, silent| Some(MembershipStep::Propose(Command::SetControllerSilent { id: PeerId(id), silent }));
    let mut cluster = Cluster::new();
    cluster.learner(4, true, 1000);
    for id in [2, 4] {
        cluster.silent.insert(PeerId(id), Duration::from_millis(2_999));
        assert_eq!(cluster.next(), None);
        cluster.silent.insert(PeerId(id), Duration::from_secs(3));
        assert_eq!(cluster.next(), report(id, true));
        cluster.edit(id, |info| info.silent_since = Some(Timestamp(1)));
        assert_eq!(cluster.next(), None, "told once");
        cluster.silent.insert(PeerId(id), Duration::ZERO);
        assert_eq!(cluster.next(), report(id, false));
        cluster.edit(id, |info| info.silent_since = None);
    }
    // Recorded under a previous leader.
    cluster.edit(1, |info| info.silent_since = Some(Timestamp(1)));
    assert_eq!(cluster.next(), report(1, false));
}
