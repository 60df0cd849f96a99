//! Recovers from a permanent loss of quorum, using this controller's data.
//!
//! Every entry that a quorum acknowledged and this controller received is in its log and is kept. The lost controllers
//! are removed and their certificates revoked, so that they cannot return with their data. Healthy controllers need not
//! be given up: they receive this controller's data and keep their role. All of this is one step in the log, so a crash
//! leaves the controller either unchanged or recovered.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::SystemTime,
};

use futures::future::join_all;
use roster_controller_core::state::{CertificateHolder, ClusterState, controllers::ControllerInfo};
use roster_controller_raft::OpenError;
use roster_model::{
    collect::CollectBTree,
    id::{PeerId, Version},
};
use roster_proto::wire;
use roster_util::task::blocking;

use super::{Local, LocalError, LocalRole};
use crate::{cluster::Cluster, host::data_dir::Step, peers::Peers};

/// Which of the other controllers are given up and which are kept, by id and name.
struct Plan {
    lost: BTreeMap<PeerId, String>,
    kept: BTreeMap<PeerId, String>,
}

impl Local {
    pub(super) async fn plan_recovery(self, lost: Vec<String>) -> Result<wire::RecoveryPlan, LocalError> {
        let LocalRole::Member(cluster, peers) = &self.here else { return Err(LocalError::NoMember) };
        refuse_with_leader(cluster)?;
        let Plan { lost, kept } = plan(cluster, peers, &lost).await?;
        let by_name = |all: BTreeMap<PeerId, String>| all.into_values().collect_set().into_iter().collect();
        Ok(wire::RecoveryPlan { lost: by_name(lost), kept: by_name(kept) })
    }

    pub(super) async fn recover_cluster(self, lost: Vec<String>) -> Result<wire::RecoverResponse, LocalError> {
        let LocalRole::Member(cluster, peers) = &self.here else { return Err(LocalError::NoMember) };
        let state = cluster.read();
        // This may be a retry after a lost response.
        let was_given_up = |lost: &String| state.security.is_removed(&CertificateHolder::Controller(lost.clone()));
        let is_done = state.controllers.len() == 1 || lost.iter().all(was_given_up);
        if is_done && cluster.leadership().borrow().is_self {
            return Ok(wire::RecoverResponse { version: state.version.0 });
        }
        refuse_with_leader(cluster)?;
        let Plan { lost, .. } = plan(cluster, peers, &lost).await?;
        self.close_store().await;
        let home = self.home.clone();
        let recovered = blocking(move || recover_store(home.dir(), lost.into_keys().collect_set())).await;
        // Restart even after a failure, because the store is closed.
        self.life.request_restart();
        let version = recovered?;
        self.home.pass(Step::Recovered)?;
        tracing::warn!(%version, "recovered: the cluster continues with this controller's data");
        Ok(wire::RecoverResponse { version: version.0 })
    }
}

fn is(known: &ControllerInfo, name: &str) -> bool {
    known.name.as_str() == name || known.id.to_string() == name
}

fn refuse_with_leader(cluster: &Cluster) -> Result<(), LocalError> {
    cluster.raft_status().leader.map_or(Ok(()), |leader| Err(has_leader(&cluster.read(), leader)))
}

fn has_leader(state: &ClusterState, leader: PeerId) -> LocalError {
    let known = state.controllers.get(&leader);
    LocalError::HasLeader(known.map_or_else(|| leader.to_string(), |known| known.name.to_string()))
}

async fn plan(cluster: &Cluster, peers: &Peers, named: &[String]) -> Result<Plan, LocalError> {
    let (state, me) = (cluster.read(), peers.me().id);
    let others = || state.controllers.values().filter(|other| other.id != me);
    let names = || others().map(|other| other.name.to_string()).collect_set();
    if let Some(unknown) = named.iter().find(|named| !others().any(|other| is(other, named))) {
        return Err(LocalError::NotAnother { named: unknown.clone(), others: listed(names()) });
    }
    let (lost, rest): (Vec<_>, Vec<_>) = others().partition(|other| named.iter().any(|named| is(other, named)));
    let answers = join_all(rest.iter().map(|other| peers.ask(other.id))).await;
    let by_name = |others: &[&std::sync::Arc<ControllerInfo>]| {
        others.iter().map(|other| (other.id, other.name.to_string())).collect_map()
    };
    let silent = rest.iter().zip(&answers).filter(|(_, answer)| answer.is_none());
    let silent: BTreeSet<String> = silent.map(|(other, _)| other.name.to_string()).collect_set();
    if !silent.is_empty() {
        let all = lost.iter().map(|other| other.name.to_string()).chain(silent.iter().cloned());
        return Err(LocalError::AlsoSilent { silent: listed(silent.clone()), all: listed(all.collect_set()) });
    }
    let own = cluster.raft_status().commit;
    for (other, answer) in rest.iter().zip(answers.into_iter().flatten()) {
        let name = || other.name.to_string();
        match answer {
            answer if answer.leader != 0 => return Err(has_leader(&state, PeerId(answer.leader))),
            answer if answer.commit > own => {
                return Err(LocalError::HasMore { name: name(), more: answer.commit - own });
            }
            _ => {}
        }
    }
    Ok(Plan { lost: by_name(&lost), kept: by_name(&rest) })
}

fn listed(names: BTreeSet<String>) -> String {
    names.into_iter().collect::<Vec<_>>().join(", ")
}

fn recover_store(dir: &Path, lost: BTreeSet<PeerId>) -> Result<Version, OpenError> {
    let edit = |state: &mut ClusterState, me: PeerId, _| {
        *state = state.recovered(me, &lost, SystemTime::now().into())?;
        Ok(state.version)
    };
    roster_controller_raft::recover(dir, Box::new(edit)).map(|(_, version)| version)
}
