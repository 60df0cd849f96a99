//! What rctl needs to know before it sends or copies a project's files.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

use futures::future::join_all;
use roster_controller_core::{
    protocol::PROJECT_FILES,
    state::{ClusterState, Presence},
};
use roster_controller_planner::eligible_nodes;
use roster_model::{
    feature::Feature,
    id::{NodeId, VolumeName},
    spec::Placement,
};
use roster_proto::wire::{self, locate_files_response::Nodes, volume_answer::Answer, volume_request::Request};
use tonic::Status;

use crate::{
    dispatch::broker::Broker,
    status::{invalid_id, malformed},
    survey,
};

pub(super) async fn locate(
    broker: &Arc<Broker>,
    state: &ClusterState,
    wire::LocateFilesRequest { stack, paths, placements }: wire::LocateFilesRequest,
) -> Result<wire::LocateFilesResponse, Status> {
    if !state.controllers_support(PROJECT_FILES) {
        return Err(Status::unimplemented("a controller runs an earlier release, which does not know project files"));
    }
    let mut response = wire::LocateFilesResponse::default();
    for (service, placement) in placements {
        let placement = Placement::try_from(placement).map_err(malformed)?;
        response.eligible.insert(service, Nodes { nodes: names(eligible_nodes(state, &placement)) });
    }
    let request = Request::Missing(wire::PathList { paths: paths.clone() });
    let ask = async |node: NodeId| Some((survey::ask_briefly(broker, &node, request.clone()).await?, node));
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
                _ => {}
            }
        }
        let listed = survey::presences(answers);
        let has_files =
            |path: &&String| listed.get(Path::new(path)).is_none_or(|presence| *presence >= Presence::Files);
        paths.iter().filter(has_files).for_each(|path| add(&mut response.with_files, path));
        responded.insert(node);
    }
    let volumes = state.volumes.keys().map(ToString::to_string).filter(|name| name.starts_with(&stack));
    Ok(wire::LocateFilesResponse {
        written: written.into_iter().collect(),
        silent: names(state.nodes.keys().filter(|node| !responded.contains(*node))),
        responded: names(&responded),
        volumes: volumes.collect(),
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
    for node in nodes.into_iter().filter(|node| state.node_knows(node, Feature::VolumeFiles)) {
        for answer in survey::ask(broker, node, Request::CheckFiles(request.clone())).await? {
            if let Answer::Conflicts(conflicts) = answer {
                paths.extend(conflicts.paths);
            }
        }
    }
    Ok(wire::FileConflicts { paths: paths.into_iter().collect() })
}

fn names<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> Vec<String> {
    nodes.into_iter().map(ToString::to_string).collect()
}
