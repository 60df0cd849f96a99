//! Exports a volume's files from a node and imports them to one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use parking_lot::Mutex;
use roster_controller_core::state::{
    ClusterState,
    command::{Command, CommandError},
};
use roster_model::{
    collect::CollectBTree,
    id::{NodeId, VolumeName},
    spec::VolumeSpec,
};
use roster_proto::wire::{
    self, import_order::Mode, import_volume_request::Part as Sent, volume_answer::Answer,
    volume_request::Request as Asked,
};
use tokio::sync::{mpsc, oneshot};
use tonic::{Status, Streaming};

use super::{
    import_order,
    import_target::{self, Target},
    on_nodes, restores,
    upload::{self, EMPTY_ARCHIVE},
};
use crate::{
    cluster::{Cluster, Requester},
    nodes::broker::{Broker, Part},
    requests::{filter::resolve_node, validate::validated_volume},
    rpc::status::{invalid_id, refused},
    volumes::{
        api::VolumesApi,
        found_copies,
        survey::{self, place, request},
    },
};

/// The node to read the volume from.
pub(super) async fn source(
    state: &ClusterState,
    broker: &Arc<Broker>,
    name: &VolumeName,
    node: Option<&str>,
) -> Result<NodeId, Status> {
    let node = node.map(|node| resolve_node(state, node)).transpose()?;
    if let Some(copy) = state.volume_copies.get(name).filter(|copy| node.as_ref().is_none_or(|node| *node == copy.node))
    {
        if copy.reason.is_snapshot() && !copy.is_restorable() {
            return Err(Status::failed_precondition(format!(
                "{name} is incomplete or has expired: `rctl volume ls -o wide` lists the other snapshots"
            )));
        }
        if !state.node_is_ready(&copy.node) {
            return Err(Status::failed_precondition(format!(
                "{name} is on node {}, which is unreachable: start that host",
                copy.node
            )));
        }
    }
    let found: Vec<NodeId> = match state.volumes.get(name) {
        Some(volume) if !volume.spec.is_local() => survey::ready(state),
        Some(volume) if node.as_ref().map_or(!volume.nodes.is_empty(), |node| volume.nodes.contains_key(node)) => {
            volume.nodes.keys().cloned().collect()
        }
        recorded => {
            let here = on_nodes(broker, state, std::slice::from_ref(name), false).await;
            if here.is_empty() && recorded.is_none() && !name.is_of_replica() {
                return Err(refused(CommandError::NoSuchVolume(name.clone())));
            }
            let per_node = recorded.into_iter().flat_map(|volume| volume.per_node.iter().cloned());
            here.into_iter().map(|here| here.node).chain(per_node).collect_set().into_iter().collect()
        }
    };
    let is_local = state.volumes.get(name).is_none_or(|volume| volume.spec.is_local());
    match (node, &found[..]) {
        (Some(node), found) if found.contains(&node) => Ok(node),
        (Some(node), _) => Err(Status::failed_precondition(format!("node {node} has no data of volume {name}"))),
        (None, []) => Err(Status::failed_precondition(format!("volume {name} has no data yet"))),
        (None, [first, ..]) if found.len() == 1 || !is_local => Ok(first.clone()),
        (None, [first, ..]) => Err(Status::invalid_argument(format!(
            "{} nodes have data of volume {name}, each a separate copy: choose one, for example --node {first}",
            found.len()
        ))),
    }
}

/// Forwards the archive chunk by chunk, with backpressure from the caller.
pub(super) async fn export(
    broker: &Arc<Broker>,
    node: &NodeId,
    place: wire::VolumePlace,
    replies: mpsc::Sender<Result<wire::ExportVolumeResponse, Status>>,
) -> Result<(), Status> {
    let mut answer = broker.request(node, request(Asked::Export(place))).await?;
    while let Some(part) = answer.next().await {
        let Part::Volume(wire::VolumeAnswer { answer: Some(Answer::Data(data)) }) = part? else {
            return Err(Status::internal(format!("node {node} sent an unexpected response")));
        };
        if replies.send(Ok(wire::ExportVolumeResponse { data })).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// Imports an archive. The volume's tasks are from then on scheduled on the node that receives it.
pub(super) async fn import(
    api: &VolumesApi,
    requester: &Requester,
    mode: Mode,
    mut archive: Streaming<wire::ImportVolumeRequest>,
) -> Result<wire::ImportVolumeResponse, Status> {
    let VolumesApi { cluster, broker, .. } = api;
    let Some(Sent::Header(header)) = archive.message().await?.and_then(|first| first.part) else {
        return Err(Status::invalid_argument("the first message must name the volume"));
    };
    if header.restore.is_some() {
        return Err(Status::failed_precondition("a restore needs rctl 0.7.0 or later: upgrade rctl"));
    }
    let name = VolumeName::new(header.name).map_err(invalid_id)?;
    let lock = import_lock(&name).lock_owned().await;
    let state = cluster.read();
    let wanted = header.node.as_deref().map(|node| resolve_node(&state, node)).transpose()?;
    let target = import_target::choose(&state, &name, wanted, mode)?;
    let node = match &target {
        Target::CertificateHolder => source(&state, broker, &name, header.node.as_deref()).await?,
        Target::New(node) | Target::ReplacesLostNode(node) => node.clone(),
    };
    let has_own_files = state.volumes.get(&name).is_none_or(|volume| volume.spec.file_system.is_none());
    let replaces_data = mode == Mode::Replace && has_own_files && !matches!(target, Target::New(_));
    if replaces_data {
        if !header.restarts_users {
            import_order::for_agent(&state, &name, &node, mode)?;
        }
        return restores::replace(api, requester.clone(), name, node, chunks(archive)).await;
    }
    let mode = if mode == Mode::Add && header.force { Mode::Force } else { mode };
    // Refuse before anything is recorded.
    import_order::for_agent(&state, &name, &node, mode)?;
    let is_first = is_first_data(&state, broker, &name, &node).await?;
    let creates = !state.volumes.contains_key(&name);
    // After a typo, the service would start again without the restored files.
    if mode == Mode::Replace && creates && is_first {
        return Err(refused(CommandError::NoSuchVolume(name)));
    }
    let (succeeded, outcome) = oneshot::channel::<()>();
    // A separate task, because this future is dropped if the caller aborts.
    let cleanup = tokio::spawn({
        let (cluster, broker, name, node) = (cluster.clone(), Arc::clone(broker), name.clone(), node.clone());
        async move {
            if outcome.await.is_err()
                && is_first
                && let Err(error) = undo(&cluster, &broker, &name, &node, creates).await
            {
                tracing::warn!(volume = %name, error = error.message(), "cannot undo a failed import");
            }
            drop(lock);
        }
    });
    let imported = match record(cluster, requester, &name, &node).await {
        Ok(()) => send(cluster, broker, &name, &node, mode, archive).await,
        Err(error) => Err(error),
    };
    match &imported {
        Ok(_) => _ = succeeded.send(()),
        Err(_) => drop(succeeded),
    }
    _ = cleanup.await;
    if let Ok(Some(old_content)) = &imported
        && let Err(error) = found_copies::search(cluster, broker, &node, Some(old_content)).await
    {
        tracing::warn!(volume = %name, %error, "cannot record the replaced data; it is listed as unknown");
    }
    imported.map(|old_content| wire::ImportVolumeResponse { node: node.to_string(), old_content, restore: None })
}

/// Serialises the imports into a volume, so that undoing one cannot remove the data of the next.
fn import_lock(name: &VolumeName) -> Arc<tokio::sync::Mutex<()>> {
    static LOCKS: Mutex<BTreeMap<VolumeName, Arc<tokio::sync::Mutex<()>>>> = Mutex::new(BTreeMap::new());
    let mut locks = LOCKS.lock();
    locks.retain(|_, lock| Arc::strong_count(lock) > 1);
    Arc::clone(locks.entry(name.clone()).or_default())
}

/// Whether the volume has had no data so far, neither in the state nor on the node's disk.
async fn is_first_data(
    state: &ClusterState,
    broker: &Arc<Broker>,
    name: &VolumeName,
    node: &NodeId,
) -> Result<bool, Status> {
    let is_used = state
        .volumes
        .get(name)
        .is_some_and(|volume| !volume.spec.is_local() || volume.has_data() || volume.per_node.contains(node));
    if is_used || name.is_of_replica() {
        return Ok(false);
    }
    let answers = survey::send_query(broker, node, survey::listing([name], false)).await?;
    Ok(survey::listed(node, answers).is_empty())
}

/// Keeps replicas from waiting for the data of a failed first import. Removes the volume if the import `created` it and
/// no service uses it. Otherwise the node gets an empty volume, because the record of its data cannot be withdrawn.
async fn undo(
    cluster: &Cluster,
    broker: &Arc<Broker>,
    name: &VolumeName,
    node: &NodeId,
    created: bool,
) -> Result<(), Status> {
    let state = cluster.read_linearizable().await.map_err(|error| Status::unavailable(error.to_string()))?;
    if state.volumes.get(name).is_none_or(|volume| volume.removing || !volume.nodes.contains_key(node)) {
        return Ok(());
    }
    let volumes = BTreeSet::from([name.clone()]);
    if created && cluster.change(Command::BeginRemovingVolumes { volumes: volumes.clone(), force: false }).await.is_ok()
    {
        // A node that does not respond is told later that its directory is abandoned.
        let remove = Asked::Remove(wire::VolumeNames { names: vec![name.to_string()] });
        _ = survey::query_briefly(broker, node, remove).await;
        cluster.change(Command::ForgetVolumes { volumes }).await?;
        return Ok(());
    }
    let (mut answer, upload) =
        broker.request_with_upload(node, request(Asked::Import(place(&state, name, node)))).await?;
    // If the node refuses the data, its response gives the reason.
    _ = upload.send(Bytes::from_static(EMPTY_ARCHIVE)).await;
    _ = upload.finish().await;
    while let Some(part) = answer.next().await {
        part?;
    }
    Ok(())
}

async fn record(cluster: &Cluster, requester: &Requester, name: &VolumeName, node: &NodeId) -> Result<(), Status> {
    if !name.is_of_replica() {
        let state = cluster.read();
        if !state.volumes.contains_key(name) {
            let spec = VolumeSpec::default();
            validated_volume(name, &spec).map_err(Status::invalid_argument)?;
            cluster.change_for(requester.without_id(), Command::CreateVolume { volume: name.clone(), spec }).await?;
        }
        // Before the data is sent, so that replicas wait for it on this node instead of starting empty on another.
        cluster.change(Command::FillVolume { volume: name.clone(), node: node.clone() }).await?;
    }
    Ok(())
}

/// Returns the name of the old content, if that was replaced.
async fn send(
    cluster: &Cluster,
    broker: &Arc<Broker>,
    name: &VolumeName,
    node: &NodeId,
    mode: Mode,
    archive: Streaming<wire::ImportVolumeRequest>,
) -> Result<Option<String>, Status> {
    upload::send(broker, node, import_order::for_agent(&cluster.read(), name, node, mode)?, chunks(archive)).await
}

fn chunks(archive: Streaming<wire::ImportVolumeRequest>) -> impl Stream<Item = Result<Bytes, Status>> {
    archive.map(|message| match message?.part {
        Some(Sent::Data(data)) => Ok(data),
        _ => Err(Status::invalid_argument("after the first message only data may follow")),
    })
}
