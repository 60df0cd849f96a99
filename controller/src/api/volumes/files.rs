//! Exports a volume's files from a node and imports them to one.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use roster_controller_core::state::{
    ClusterState,
    command::{Command, Refusal},
};
use roster_model::{
    id::{NodeId, VolumeName},
    node::Availability,
    spec::VolumeSpec,
};
use roster_proto::wire::{
    self, import_volume_request::Part as Sent, volume_answer::Answer, volume_request::Request as Asked,
};
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

use super::on_nodes;
use crate::{
    api::{
        filter::resolve_node,
        validate::validated_volume,
        version_gate::{FEATURES, all_know},
    },
    cluster::Cluster,
    dispatch::{
        broker::{Broker, Part},
        not_cancelled,
    },
    status::{invalid_id, refused},
    survey::{self, request},
};

/// Maximum chunk size when forwarding an archive.
const CHUNK: usize = 256 * 1024;

/// The information that a node needs about the volume.
pub(super) fn place(state: &ClusterState, name: &VolumeName, node: &NodeId) -> wire::VolumePlace {
    let volume = state.volumes.get(name);
    // Data under this name on other nodes is not the volume, and can be exported whatever its identity marker says.
    let identity = volume.filter(|volume| volume.all_nodes().contains(node)).and_then(|it| state.identity(it, node));
    let spec = volume.map(|volume| volume.spec.clone().into());
    wire::VolumePlace { name: name.to_string(), spec, identity: identity.map(Into::into) }
}

/// The node to read the volume from.
pub(super) async fn source(
    state: &ClusterState,
    broker: &Arc<Broker>,
    name: &VolumeName,
    node: Option<&str>,
) -> Result<NodeId, Status> {
    let node = node.map(|node| resolve_node(state, node)).transpose()?;
    let found: Vec<NodeId> = match state.volumes.get(name) {
        Some(volume) if !volume.spec.is_local() => survey::ready(state),
        Some(volume) if node.as_ref().map_or(!volume.nodes.is_empty(), |node| volume.nodes.contains_key(node)) => {
            volume.nodes.keys().cloned().collect()
        }
        recorded => {
            let here = on_nodes(broker, state, std::slice::from_ref(name), false).await;
            if here.is_empty() && recorded.is_none() && !name.is_of_replica() {
                return Err(refused(Refusal::NoSuchVolume(name.clone())));
            }
            let per_node = recorded.into_iter().flat_map(|volume| volume.per_node.iter().cloned());
            here.into_iter().map(|here| here.node).chain(per_node).collect::<BTreeSet<_>>().into_iter().collect()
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
    let mut answer = broker.ask(node, request(Asked::Export(place))).await?;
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
    cluster: &Cluster,
    broker: &Arc<Broker>,
    mut archive: Streaming<wire::ImportVolumeRequest>,
) -> Result<NodeId, Status> {
    let Some(Sent::Header(header)) = archive.message().await?.and_then(|first| first.part) else {
        return Err(Status::invalid_argument("the first message must name the volume"));
    };
    let name = VolumeName::new(header.name).map_err(invalid_id)?;
    let state = cluster.read();
    let node = target(&state, broker, &name, header.node.as_deref()).await?;
    if !name.is_of_replica() {
        if !state.volumes.contains_key(&name) {
            let spec = VolumeSpec::default();
            validated_volume(&name, &spec).map_err(Status::invalid_argument)?;
            all_know(&state, FEATURES, "does not know volumes")?;
            cluster.change(Command::CreateVolume { volume: name.clone(), spec }).await?;
        }
        cluster.change(Command::FillVolume { volume: name.clone(), node: node.clone() }).await?;
    }
    let asked = request(Asked::Import(place(&cluster.read(), &name, &node)));
    let (mut answer, upload) = broker.ask_with_upload(&node, asked).await?;
    let sent = async {
        while let Some(message) = archive.message().await? {
            let Some(Sent::Data(mut data)) = message.part else {
                return Err(Status::invalid_argument("after the first message only data may follow"));
            };
            while !data.is_empty() {
                let piece: Bytes = data.split_to(data.len().min(CHUNK));
                // The node refused the data; its response gives the reason.
                if upload.send(piece).await.is_err() {
                    return Ok(());
                }
            }
        }
        not_cancelled().await;
        let _refused = upload.finish().await;
        Ok(())
    };
    let answered = async {
        while let Some(part) = answer.next().await {
            part?;
        }
        Ok(())
    };
    // If the caller aborts, both futures are cancelled; dropping them notifies the agent.
    futures::try_join!(sent, answered)?;
    Ok(node)
}

/// The node to import the volume to.
async fn target(
    state: &ClusterState,
    broker: &Arc<Broker>,
    name: &VolumeName,
    node: Option<&str>,
) -> Result<NodeId, Status> {
    let holders = state.volumes.get(name).map(|volume| volume.all_nodes()).unwrap_or_default();
    let wanted = node.map(|node| resolve_node(state, node)).transpose()?;
    if let (Some(wanted), Some(holder)) = (wanted.filter(|wanted| !holders.contains(wanted)), holders.first()) {
        return Err(Status::failed_precondition(format!(
            "volume {name} is on node {holder}: to move it to {wanted}, remove the services that use it, export it, and \
             remove it with `rctl volume rm {name}` before the import"
        )));
    }
    if !holders.is_empty() || name.is_of_replica() {
        return source(state, broker, name, node).await;
    }
    if let Some(node) = node {
        return Ok(resolve_node(state, node)?);
    }
    let takes = state
        .nodes
        .values()
        .find(|node| state.node_is_ready(&node.id) && node.current_availability() == Availability::Active);
    let none = || Status::unavailable("no node is Ready: start an agent; `rctl node ls` lists the nodes");
    takes.map(|node| node.id.clone()).ok_or_else(none)
}
