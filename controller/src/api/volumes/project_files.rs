//! What rctl needs to know before it sends or copies a project's files.

use std::{collections::BTreeSet, path::Path, sync::Arc};

use roster_controller_core::{
    protocol::PROJECT_FILES,
    state::{ClusterState, Presence},
};
use roster_controller_planner::eligible_nodes;
use roster_model::{
    collect::CollectBTree,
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
    let (answers, written) = tokio::join!(
        survey::inspect_paths(broker, state, paths.clone()),
        survey::mounted_writable(broker, state, paths.clone())
    );
    for path in paths {
        // An answer lists only the paths that do not have a user's files.
        let with_files = answers
            .iter()
            .filter(|(listed, _)| listed.get(Path::new(&path)).is_none_or(|presence| *presence >= Presence::Files));
        let nodes = names(with_files.map(|(_, node)| node));
        response.with_files.insert(path, Nodes { nodes });
    }
    let responded: BTreeSet<&NodeId> = answers.iter().map(|(_, node)| node).collect_set();
    let volumes = state.volumes.keys().map(ToString::to_string).filter(|name| name.starts_with(&stack));
    Ok(wire::LocateFilesResponse {
        written,
        silent: names(state.nodes.keys().filter(|node| !responded.contains(node))),
        responded: names(responded),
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
