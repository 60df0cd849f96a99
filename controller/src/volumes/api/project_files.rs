//! What rctl needs to know before it sends or fetches a project's files.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

use futures::future::join_all;
use roster_controller_core::state::{ClusterState, Presence};
use roster_controller_planner::eligible_nodes;
use roster_model::{
    id::{NodeId, VolumeName},
    spec::Placement,
};
use roster_proto::wire::{
    self, locate_files_response::Nodes, project_files_request::Location, volume_answer::Answer, volume_request::Request,
};
use tokio::sync::mpsc;
use tonic::{Code, Status};

use crate::{
    nodes::broker::{Broker, Part},
    requests::filter::resolve_node,
    rpc::status::{invalid_id, malformed},
    volumes::survey,
};

pub(super) async fn locate(
    broker: &Arc<Broker>,
    state: &ClusterState,
    wire::LocateFilesRequest { stack, paths, placements }: wire::LocateFilesRequest,
) -> Result<wire::LocateFilesResponse, Status> {
    let mut response = wire::LocateFilesResponse::default();
    for (service, placement) in placements {
        let placement = Placement::try_from(placement).map_err(malformed)?;
        response.eligible.insert(service, Nodes { nodes: names(eligible_nodes(state, &placement)) });
    }
    let request = Request::Missing(wire::PathList { paths: paths.clone() });
    let ask = async |node: NodeId| Some((survey::query_briefly(broker, &node, request.clone()).await?, node));
    let (mut responded, mut written) = (BTreeSet::new(), BTreeSet::new());
    for (answers, node) in join_all(survey::ready(state).into_iter().map(ask)).await.into_iter().flatten() {
        let add = |lists: &mut BTreeMap<String, Nodes>, path: &String| {
            lists.entry(path.clone()).or_default().nodes.push(node.to_string());
        };
        for answer in &answers {
            match answer {
                Answer::MountedWritable(list) => written.extend(list.paths.iter().cloned()),
                Answer::ParentsOfCreated(list) => {
                    list.paths.iter().for_each(|path| add(&mut response.with_only_created, path))
                }
                Answer::Identities(paths) => _ = response.identities.insert(node.to_string(), paths.clone()),
                _ => {}
            }
        }
        let listed = survey::presences(answers);
        let has_files =
            |path: &&String| listed.get(Path::new(path)).is_none_or(|presence| *presence >= Presence::Files);
        paths.iter().filter(has_files).for_each(|path| add(&mut response.with_files, path));
        responded.insert(node);
    }
    for (name, volume) in state.volumes.iter().filter(|(name, _)| name.as_str().starts_with(&stack)) {
        response.volumes.push(name.to_string());
        response.volume_nodes.insert(name.to_string(), Nodes { nodes: names(volume.all_nodes()) });
    }
    Ok(wire::LocateFilesResponse {
        written: written.into_iter().collect(),
        silent: names(state.nodes.keys().filter(|node| !responded.contains(*node))),
        responded: names(&responded),
        ..response
    })
}

/// Asks each node that has data of the volume. With a global service, there are several.
pub(super) async fn check(
    broker: &Arc<Broker>,
    state: &ClusterState,
    request: wire::CheckFilesRequest,
) -> Result<wire::FileConflicts, Status> {
    let name = VolumeName::new(request.volume.clone()).map_err(invalid_id)?;
    let nodes = state.volumes.get(&name).map(|volume| volume.all_nodes()).unwrap_or_default();
    let mut paths = BTreeSet::new();
    for node in nodes {
        for answer in survey::send_query(broker, node, Request::CheckFiles(request.clone())).await? {
            if let Answer::Conflicts(conflicts) = answer {
                paths.extend(conflicts.paths);
            }
        }
    }
    Ok(wire::FileConflicts { paths: paths.into_iter().collect() })
}

/// The nodes that may have the files, and can be asked for them.
pub(super) fn candidates(state: &ClusterState, request: &wire::ProjectFilesRequest) -> Result<Vec<NodeId>, Status> {
    let mut nodes = match &request.location {
        Some(_) if !request.node.is_empty() => vec![resolve_node(state, &request.node)?],
        Some(Location::Volume(name)) => {
            let volume = state.volumes.get(&VolumeName::new(name.as_str()).map_err(invalid_id)?);
            volume.into_iter().flat_map(|volume| volume.all_nodes()).cloned().collect()
        }
        Some(Location::Image(_)) => survey::ready(state),
        _ => return Err(Status::invalid_argument("name a volume, an image, or a host path and its node")),
    };
    let Some(first) = nodes.first().cloned() else { return Ok(nodes) };
    nodes.retain(|node| state.node_is_ready(node));
    if !nodes.is_empty() {
        Ok(nodes)
    } else {
        Err(Status::failed_precondition(format!("node {first} is unreachable: start that host")))
    }
}

/// Forwards the response of the first node that has the files.
pub(super) async fn forward(
    broker: &Arc<Broker>,
    nodes: Vec<NodeId>,
    request: wire::ProjectFilesRequest,
    replies: mpsc::Sender<Result<wire::ProjectFilesResponse, Status>>,
) -> Result<(), Status> {
    for node in nodes {
        let mut answer = broker.request(&node, survey::request(Request::ProjectFiles(request.clone()))).await?;
        loop {
            match answer.next().await.transpose().map_err(Status::from) {
                Ok(Some(Part::Volume(wire::VolumeAnswer { answer: Some(Answer::ProjectFiles(response)) }))) => {
                    if replies.send(Ok(response)).await.is_err() {
                        return Ok(());
                    }
                }
                Ok(Some(_)) => return Err(Status::internal(format!("node {node} sent an unexpected response"))),
                Ok(None) => return Ok(()),
                Err(status) if status.code() == Code::NotFound => break,
                Err(status) => return Err(status),
            }
        }
    }
    Err(Status::not_found("no node has these files"))
}

fn names<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> Vec<String> {
    nodes.into_iter().map(ToString::to_string).collect()
}
