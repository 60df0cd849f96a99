//! Why a controller or a node is refused or unreachable.

use std::{collections::BTreeMap, time::Duration};

use roster_controller_core::state::ClusterState;
use roster_model::{
    collect::CollectBTree,
    id::{NodeId, PeerId},
};
use roster_proto::{RECONNECT_ADVICE, wire};
use roster_tls::Role;

use crate::{cluster::Cluster, peers::Peers};

/// The nodes that are Down and that this controller has refused, with the reasons.
pub(crate) fn refused_nodes(cluster: &Cluster, state: &ClusterState) -> BTreeMap<String, String> {
    let down = state.nodes.keys().filter(|node| !state.node_is_ready(node));
    down.filter_map(|node| Some((node.to_string(), cluster.refusals().last(Role::Agent, node.as_str())?))).collect_map()
}

/// Each node's refusal and certificate expiry. With `peers`, a follower also asks the leader, because only the leader
/// refuses sessions.
pub(crate) async fn node_connections(
    cluster: &Cluster,
    peers: Option<&Peers>,
    state: &ClusterState,
) -> BTreeMap<String, wire::NodeConnection> {
    let mut refused = refused_nodes(cluster, state);
    let any_down = state.nodes.keys().any(|node| !state.node_is_ready(node));
    let leader = cluster.raft_status().leader.filter(|leader| any_down && *leader != cluster.me());
    if let Some((peers, leader)) = peers.zip(leader)
        && let Some(status) = peers.ask(leader).await
    {
        refused.extend(status.refused_nodes);
    }
    let connection = |node: &NodeId| wire::NodeConnection {
        refusal: refused.get(node.as_str()).filter(|_| !state.node_is_ready(node)).cloned(),
        certificate_expires: state.certificate_expiry(node).map(|at| at.0),
    };
    state.nodes.keys().map(|node| (node.to_string(), connection(node))).collect_map()
}

/// The most specific problem of `controller` that this controller knows; empty if there is none.
pub(crate) fn controller_problem(
    cluster: &Cluster,
    peers: &Peers,
    controller: &wire::Controller,
    has_leader: bool,
) -> String {
    let id = PeerId(controller.id);
    let unreachable = || {
        // Without a leader there are no heartbeats, so only a probe shows that a controller does not respond.
        let is_silent = controller.answers.map_or(has_leader, |answers| !answers);
        let error = peers.connection_error(id, Duration::ZERO).filter(|_| controller.answers != Some(true));
        let cause = error.or_else(|| is_silent.then(|| format!("it does not respond at {}", controller.address)))?;
        Some(format!("{cause}. Check `systemctl status roster-controller` there, or {RECONNECT_ADVICE}"))
    };
    let problem = match cluster.history_problem(id) {
        Some(problem) => Some(problem),
        None if id == cluster.me() => peers.address_problem(),
        None if controller.reachable && controller.answers != Some(false) => None,
        None => cluster.refusals().last(Role::Controller, &controller.name).or_else(unreachable),
    };
    problem.unwrap_or_default()
}

/// Adds what another controller reports about itself, and about this one, which cannot see why others fail to reach it.
pub(crate) fn merge_problems(status: &mut wire::ClusterStatus, other: &wire::ClusterStatus) {
    let reported = |id: u64| other.controllers.iter().find(|it| it.id == id);
    let Some(reporter) = reported(other.answered_by) else { return };
    for controller in status.controllers.iter_mut().filter(|it| it.problem.is_empty()) {
        let Some(seen) = reported(controller.id).filter(|it| !it.problem.is_empty()) else { continue };
        if controller.id == reporter.id {
            controller.problem.clone_from(&seen.problem);
        } else if controller.id == status.answered_by {
            controller.problem = format!("{} reports: {}", reporter.name, seen.problem);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(answered_by: u64, problems: [&str; 3]) -> wire::ClusterStatus {
        let controller = |(id, problem): (u64, &str)| wire::Controller {
            id,
            name: format!("c{id}"),
            problem: problem.to_owned(),
            ..Default::default()
        };
        wire::ClusterStatus {
            answered_by,
            controllers: (1..).zip(problems).map(controller).collect(),
            ..Default::default()
        }
    }

    #[test]
    fn an_isolated_controller_learns_why_it_is_unreachable() {
        let mut own = status(1, [""; 3]);
        merge_problems(&mut own, &status(2, ["no route", "wrong address", "timeout"]));
        merge_problems(&mut own, &status(3, ["timeout", "timeout", ""]));
        assert_eq!(own, status(1, ["c2 reports: no route", "wrong address", ""]));
    }
}
