//! Decides which snapshots a client takes before a change. Pure.

use std::collections::{BTreeMap, BTreeSet};

use roster_controller_core::state::{ClusterState, Service};
use roster_model::{
    collect::CollectBTree,
    id::{NodeId, ServiceId, VolumeName},
    report::{ServiceAction, ServicePlan, StackPlan},
    spec::RestartCondition,
};
use roster_proto::wire;

/// `None` if there is nothing to undo, or the stack has no data with `x-snapshots`.
pub(crate) fn before_undo(state: &ClusterState, services: &BTreeSet<ServiceId>) -> Option<wire::DueSnapshots> {
    let stack = &state.last_updated(services).next()?.0.stack;
    let users = state.volume_users();
    let mut max_pause_ms_by_volume = BTreeMap::new();
    for volume in state.protected_volumes() {
        let is_used = users.get(volume.name).iter().any(|(service, _)| service.id.stack == *stack);
        if is_used && state.owner_of(volume.name).is_ok() {
            let max_pause_ms = u64::try_from(volume.policy.max_pause.as_millis()).unwrap_or(u64::MAX);
            max_pause_ms_by_volume.insert(volume.name.to_string(), max_pause_ms);
        }
    }
    if max_pause_ms_by_volume.is_empty() {
        return None;
    }
    let revision = state.history.get(stack)?.revisions.last()?.number;
    Some(wire::DueSnapshots { stack: stack.to_string(), revision, max_pause_ms_by_volume })
}

/// Exempts the volumes on Down nodes from the snapshot, with a warning, if no change of the plan can affect their data.
/// Otherwise the snapshot would block the repair of the stack's other services.
pub(crate) fn skip_unreachable(plan: &mut StackPlan, before: &ClusterState, after: &ClusterState) {
    let mut unreachable: BTreeMap<VolumeName, &NodeId> = BTreeMap::new();
    for (volume, _) in plan.volumes_to_snapshot() {
        if let Ok((node, _)) = before.owner_of(volume)
            && !before.node_is_ready(node)
        {
            unreachable.insert(volume.clone(), node);
        }
    }
    if unreachable.is_empty() {
        return;
    }
    let users = before.volume_users();
    for service in plan.services.iter().filter(|service| is_changed(service, before, after)) {
        let next = if service.action == ServiceAction::Remove { None } else { after.services.get(&service.service) };
        let mounts = |volume: &VolumeName| {
            users.get(volume).iter().any(|(user, _)| user.id == service.service)
                || next.is_some_and(|next| next.spec.task.volumes().any(|mounted| mounted.matches(volume)))
        };
        // A migration reaches its database through the network.
        if unreachable.keys().any(mounts) || next.is_some_and(|next| !is_long_running(before, after, next)) {
            return;
        }
    }
    for snapshot in &mut plan.snapshots {
        snapshot.has_data &= !unreachable.contains_key(&snapshot.volume);
    }
    let volumes = Vec::from_iter(unreachable.keys().map(VolumeName::as_str)).join(", ");
    let nodes = Vec::from_iter(unreachable.values().map(|node| node.as_str()).collect_set());
    let verb = if nodes.len() == 1 { "is" } else { "are" };
    if let Some(service) = plan.services.iter_mut().find(|service| is_changed(service, before, after)) {
        service.warnings.push(format!(
            "{} {verb} Down, so no snapshot of {volumes} is taken, and `rctl rollback --data` cannot undo this change",
            nodes.join(", ")
        ));
    }
}

/// An apply also updates a long-running service only to retry it, which runs no new code.
fn is_changed(service: &ServicePlan, before: &ClusterState, after: &ClusterState) -> bool {
    match (service.action, before.services.get(&service.service), after.services.get(&service.service)) {
        (ServiceAction::Unchanged | ServiceAction::NotInFile, ..) => false,
        (ServiceAction::Update, Some(old), Some(new)) => old.spec != new.spec || !is_long_running(before, after, new),
        _ => true,
    }
}

/// With the restart policy of a one-shot, only a service that expects clients counts as long-running.
fn is_long_running(before: &ClusterState, after: &ClusterState, service: &Service) -> bool {
    let spec = &service.spec;
    let serves_clients = spec.expects_clients() && !before.has_completed(&service.id);
    !spec.is_job()
        && !after.runs_to_completion(&service.id)
        && (spec.restart.condition == RestartCondition::Always || serves_clients)
}
