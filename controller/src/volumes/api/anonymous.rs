//! Handles the data of anonymous volumes for the API. A replica must never start without that data unless the user has
//! given it up or was warned.
//!
//! A volume is *missing* if the replica's node reports that it does not have the data, and *lost* if that node is not
//! Ready. The user can *abandon* it in both cases, which removes the record of its data, so that the replica starts
//! with an empty volume.

use std::{collections::BTreeSet, sync::Arc};

use futures::future::join_all;
use roster_controller_core::state::{
    ClusterState,
    command::{Command, CommandError, DataInventory},
};
use roster_model::{
    cause::Cause,
    collect::CollectBTree,
    id::{NodeId, VolumeName},
    report::{CopyRole, ServicePlan},
};
use roster_proto::wire;
use tonic::Status;

use crate::{
    cluster::{Cluster, Requester},
    nodes::broker::Broker,
    rpc::status::refused,
    volumes::{api::VolumesApi, survey},
};

/// Lets the replicas that wait for these anonymous volumes start empty. Returns the volumes that were waited for.
pub(super) async fn abandon_missing(
    api: &VolumesApi,
    requester: &Requester,
    names: &BTreeSet<VolumeName>,
) -> Result<BTreeSet<VolumeName>, Status> {
    let (mut missing, mut tasks) = (BTreeSet::new(), BTreeSet::new());
    for task in api.cluster.read().tasks.values().filter(|task| !task.status.state.is_terminal()) {
        if let Some(Cause::VolumeMissing { volume, .. }) = &task.status.cause
            && names.contains(volume)
        {
            missing.insert(volume.clone());
            tasks.insert(task.id.clone());
        }
    }
    if !missing.is_empty() {
        forget(&api.cluster, &missing).await?;
        api.cluster
            .change_for(
                requester.without_id(),
                Command::Restart { services: BTreeSet::new(), tasks, images: Default::default() },
            )
            .await?;
    }
    Ok(missing)
}

/// Lets the replicas whose anonymous volumes are on a lost node start elsewhere. Returns those volumes. Their data stays
/// on that node, and is reported as earlier data if it returns.
pub(super) async fn abandon_lost(
    api: &VolumesApi,
    requester: &Requester,
    names: &BTreeSet<VolumeName>,
) -> Result<BTreeSet<VolumeName>, Status> {
    let (state, mut written) = (api.cluster.read(), Vec::new());
    for name in names {
        let node = state.anonymous_volume(name).and_then(|volume| volume.node);
        let Some(node) = node.filter(|node| !state.node_is_ready(node)) else { continue };
        if state.move_of(name).is_some() {
            return Err(refused(CommandError::VolumeMoving(name.clone())));
        }
        written.push((node.clone(), name.clone(), None));
    }
    let lost = written.iter().map(|(_, name, _)| name.clone()).collect_set();
    if !written.is_empty() {
        let found = DataInventory { written, ..DataInventory::default() };
        api.cluster.change_for(requester.without_id(), Command::NoteFindings { found }).await?;
    }
    Ok(lost)
}

/// Records that the user has given up these volumes' data. A node's report that it is gone is not enough.
pub(super) async fn forget(cluster: &Cluster, names: &BTreeSet<VolumeName>) -> Result<(), Status> {
    let (state, mut written) = (cluster.read(), Vec::new());
    for name in names {
        if let Some(node) = state.anonymous_volume(name).and_then(|volume| volume.node)
            && state.node_is_ready(node)
        {
            written.push((node.clone(), name.clone(), None));
        }
    }
    if !written.is_empty() {
        cluster.change(Command::NoteFindings { found: DataInventory { written, ..DataInventory::default() } }).await?;
    }
    Ok(())
}

/// Deletes the automatic snapshots of anonymous volumes that were removed, as happens for named ones.
pub(super) async fn discard_snapshots(cluster: &Cluster, names: &BTreeSet<VolumeName>) -> Result<(), Status> {
    let (state, mut copies) = (cluster.read(), BTreeSet::new());
    for copy in state.volume_copies.values().filter(|copy| names.contains(&copy.of) && !copy.is_default()) {
        // A snapshot that was taken together with a named volume stays, because a revert of that group needs it.
        let is_own = copy.group.iter().all(VolumeName::is_of_replica);
        if is_own && matches!(copy.role, CopyRole::Automatic | CopyRole::Expired) {
            copies.insert(copy.name.clone());
        }
    }
    if !copies.is_empty() {
        cluster.change(Command::DiscardCopies { copies, expired: false }).await?;
    }
    Ok(())
}

/// Warns if a service that was removed and is created again starts away from the anonymous volumes that it has left.
pub(crate) async fn warn_of_earlier_data(broker: &Arc<Broker>, state: &ClusterState, plan: &mut wire::StackPlan) {
    let mut created = Vec::new();
    for service in plan.services.iter_mut().filter(|service| service.action() == wire::service_plan::Action::Create) {
        created.extend(ServicePlan::try_from(service.clone()).map(|parsed| (parsed, &mut service.warnings)));
    }
    if created.is_empty() || state.nodes.len() < 2 {
        return;
    }
    let list = async |node: NodeId| {
        Some(survey::listed(&node, survey::query_briefly(broker, &node, survey::listing([], false)).await?))
    };
    let nodes = survey::ready(state).into_iter();
    let mut found: Vec<_> = join_all(nodes.map(list)).await.into_iter().flatten().flatten().collect();
    found.retain(|volume| volume.name.is_of_replica());
    for (ServicePlan { service, slots, .. }, warnings) in created {
        for slot in slots {
            let prefix = VolumeName::prefix_of_replica(&service, &slot.slot);
            let nodes = found
                .iter()
                .filter(|volume| volume.name.as_str().starts_with(&prefix))
                .map(|volume| &volume.node)
                .collect_set();
            if let (Some(from), Some(to)) = (nodes.first(), &slot.node)
                && !nodes.contains(to)
            {
                warnings.push(format!(
                    "{}.{} starts on {to} without the anonymous volumes that it has left on {from}; `rctl ps` will show \
                     how to return to their data",
                    service.name, slot.slot
                ));
            }
        }
    }
}
