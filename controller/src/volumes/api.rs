//! The volume API. Volume records are in the state; the data is on the agents.

mod adopt;
pub(crate) mod anonymous;
mod backup;
mod files;
mod import_order;
mod import_target;
mod moves;
mod project_files;
mod restores;
mod revision_data;
mod snapshots;
mod upload;
mod view;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::future::join_all;
use roster_controller_core::state::{ClusterState, command::Command};
use roster_model::{
    collect::CollectBTree,
    id::{NodeId, VolumeName},
    report::NodeVolume,
    spec::VolumeSpec,
};
use roster_proto::wire::{
    self, import_order::Mode, volume_answer::Answer, volume_request::Request as Asked, volumes_server::Volumes,
};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

pub(crate) use self::restores::roll_back;
use super::{restores::Restores, snapshots::Snapshots, volume_moves::VolumeMoves};
use crate::{
    cluster::Cluster,
    nodes::broker::{AskErrors, Broker, NodeRequestError},
    requests::{redaction::Redaction, refusals, validate::validated_volume},
    rpc::{
        forward::requester,
        reply::{self, Reply, ReplyStream},
        status::invalid_id,
    },
    volumes::{
        survey::{self, send_query},
        volume_copies,
    },
};

/// The gRPC service.
#[derive(Clone, Debug)]
pub(crate) struct VolumesApi {
    pub(crate) cluster: Cluster,
    pub(crate) broker: Arc<Broker>,
    pub(crate) volume_moves: Arc<VolumeMoves>,
    pub(crate) restores: Arc<Restores>,
    pub(crate) snapshots: Arc<Snapshots>,
    pub(crate) shutdown: CancellationToken,
}

#[tonic::async_trait]
impl Volumes for VolumesApi {
    type BackupDataStream = ReplyStream<wire::BackupDataResponse>;
    type ExportStream = ReplyStream<wire::ExportVolumeResponse>;
    type ProjectFilesStream = ReplyStream<wire::ProjectFilesResponse>;

    async fn list(&self, request: Request<wire::ListVolumesRequest>) -> Reply<wire::ListVolumesResponse> {
        let redaction = Redaction::for_caller(request.extensions());
        let wire::ListVolumesRequest { names, measure, spares_data } = request.into_inner();
        let names = parsed(names)?;
        let state = self.cluster.read();
        let mut volumes = view::all(&state, &names, on_nodes(&self.broker, &state, &names, measure).await);
        self.snapshots.describe_remote_copies(&state, &mut volumes);
        if !spares_data {
            volumes.retain(|view| view.name.is_of_replica() || state.volumes.contains_key(&view.name));
            volumes.iter_mut().filter(|view| !view.kept_for.is_empty()).for_each(|view| view.stack = None);
        }
        for mounted in volumes.iter_mut().filter_map(|view| view.spec.file_system.as_mut()) {
            redaction.redact_file_system(mounted);
        }
        let volumes = volumes.into_iter().map(Into::into).collect();
        Ok(Response::new(wire::ListVolumesResponse { volumes }))
    }

    async fn create(&self, request: Request<wire::CreateVolumeRequest>) -> Reply<wire::ChangeResponse> {
        let requester = requester(&request)?;
        let wire::CreateVolumeRequest { name, spec } = request.into_inner();
        let volume = VolumeName::new(name).map_err(invalid_id)?;
        let spec = VolumeSpec { external: false, ..spec.unwrap_or_default().into() };
        validated_volume(&volume, &spec).map_err(Status::invalid_argument)?;
        refusals::change(&self.cluster, requester, Command::CreateVolume { volume, spec }).await
    }

    async fn remove(&self, request: Request<wire::RemoveVolumesRequest>) -> Reply<wire::RemoveVolumesResponse> {
        let requester = requester(&request)?;
        let wire::RemoveVolumesRequest { names, force } = request.into_inner();
        let state = self.cluster.read();
        let (copies, names): (Vec<_>, Vec<_>) =
            parsed(names)?.into_iter().partition(|it| state.volume_copies.contains_key(it));
        let here = if names.is_empty() { Vec::new() } else { on_nodes(&self.broker, &state, &names, false).await };
        let is_unrecorded = |name: &VolumeName| {
            name.is_of_replica() || !state.volumes.contains_key(name) && here.iter().any(|here| here.name == *name)
        };
        let (mut unrecorded, named): (BTreeSet<_>, BTreeSet<_>) = names.into_iter().partition(is_unrecorded);
        view::refuse_mount_points(&here)?;
        if !force {
            view::refuse_unreachable(&state, &named)?;
        }
        let mut abandoned = BTreeSet::new();
        if force {
            abandoned.extend(anonymous::abandon_missing(self, &requester, &unrecorded).await?);
            abandoned.extend(anonymous::abandon_lost(self, &requester, &unrecorded).await?);
            snapshots::end_default_copies(self, &abandoned, true).await?;
            unrecorded.retain(|name| !abandoned.contains(name));
        }
        // A service may have been created while the nodes responded.
        let state = self.cluster.read();
        let users = state.volume_users();
        unrecorded
            .iter()
            .chain(&named)
            .try_for_each(|name| view::refuse_used(&state, &users, name, force, &requester.name()))?;
        let to_remove = Command::BeginRemovingVolumes { volumes: named.clone(), force };
        let mut version = match named.is_empty() {
            true => state.version,
            false => refusals::propose(&self.cluster, requester.without_id(), to_remove).await?.version,
        };
        if !copies.is_empty() {
            let discard = Command::DiscardCopies { copies: copies.into_iter().collect_set(), expired: false };
            version = self.cluster.change_for(requester.without_id(), discard).await?.version;
        }
        let state = self.cluster.read();
        // Volumes that are still in use were given up only on the nodes where they are lost.
        let gone: BTreeSet<VolumeName> = named
            .into_iter()
            .filter(|name| state.volumes.get(name).is_some_and(|volume| volume.removing))
            .collect_set();
        let mut of_nodes: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
        for volume in gone.iter().filter_map(|name| state.volumes.get(name)) {
            for node in volume.all_nodes().into_iter().filter(|node| state.node_is_ready(node)) {
                of_nodes.entry(node.clone()).or_default().push(volume.name.to_string());
            }
        }
        // On every node, so that one whose listing has failed reports an error instead of keeping its copy.
        for node in survey::ready(&state).into_iter().filter(|_| !unrecorded.is_empty()) {
            of_nodes.entry(node).or_default().extend(unrecorded.iter().map(ToString::to_string));
        }
        let removals = of_nodes.into_iter().map(async |(node, names)| {
            send_query(&self.broker, &node, Asked::Remove(wire::VolumeNames { names })).await
        });
        let errors: Vec<NodeRequestError> = join_all(removals).await.into_iter().filter_map(Result::err).collect();
        if !errors.is_empty() && !force {
            return Err(AskErrors(errors).into());
        }
        snapshots::end_default_copies(self, &unrecorded, false).await?;
        anonymous::forget(&self.cluster, &unrecorded).await?;
        // The data may have been lost, or be on a node that is Down. The snapshots are then all that is left of it.
        if !force && state.nodes.keys().all(|node| state.node_is_ready(node)) {
            anonymous::discard_snapshots(&self.cluster, &unrecorded).await?;
        }
        if !gone.is_empty() {
            version = self
                .cluster
                .change_for(requester.without_id(), Command::ForgetVolumes { volumes: gone })
                .await?
                .version;
        }
        volume_copies::rename_or_delete_pending(&self.cluster, &self.broker, |_| true).await;
        let abandoned = abandoned.into_iter().map(Into::into).collect();
        Ok(Response::new(wire::RemoveVolumesResponse { version: version.0, abandoned }))
    }

    async fn r#move(&self, request: Request<wire::MoveVolumeRequest>) -> Reply<wire::VolumeMove> {
        let requester = requester(&request)?;
        Ok(Response::new(moves::begin(self, requester, request.into_inner()).await?))
    }

    async fn list_moves(&self, _: Request<wire::ListVolumeMovesRequest>) -> Reply<wire::ListVolumeMovesResponse> {
        let state = self.cluster.read();
        let moves = state.volume_moves.values().map(|moved| moves::view(self, &state, moved)).collect();
        let restores = state.restores.values().map(|restore| restores::status(self, &state, restore)).collect();
        Ok(Response::new(wire::ListVolumeMovesResponse { moves, restores }))
    }

    async fn cancel_move(&self, request: Request<wire::CancelVolumeMoveRequest>) -> Reply<wire::ChangeResponse> {
        let requester = requester(&request)?;
        let name = VolumeName::new(request.into_inner().name).map_err(invalid_id)?;
        let command = moves::cancellation(&self.cluster.read(), &name)?;
        refusals::change(&self.cluster, requester, command).await
    }

    async fn adopt(&self, request: Request<wire::AdoptVolumeRequest>) -> Reply<wire::ChangeResponse> {
        let requester = requester(&request)?;
        refusals::change(
            &self.cluster,
            requester,
            adopt::command(&self.cluster.read(), &self.broker, request.into_inner()).await?,
        )
        .await
    }

    async fn snapshot(&self, request: Request<wire::SnapshotRequest>) -> Reply<wire::SnapshotResponse> {
        snapshots::take(self, request.into_inner()).await.map(Response::new)
    }

    async fn revision_snapshots(&self, request: Request<wire::EarlierStack>) -> Reply<wire::RevisionSnapshotsResponse> {
        revision_data::find(self, request.get_ref()).await.map(Response::new)
    }

    async fn stack_data(&self, request: Request<wire::StackDataRequest>) -> Reply<wire::DataItems> {
        backup::list(self, request.into_inner()).await.map(Response::new)
    }

    async fn backup_data(&self, request: Request<wire::BackupDataRequest>) -> Reply<Self::BackupDataStream> {
        backup::stream(self, request.into_inner()).await
    }

    async fn plan_restore(&self, request: Request<wire::RestorePlan>) -> Reply<wire::RestorePlan> {
        restores::plan(self, request.into_inner()).await.map(Response::new)
    }

    async fn restore_data(&self, request: Request<Streaming<wire::RestoreDataRequest>>) -> Reply<wire::RestoreStatus> {
        restores::restore(self, requester(&request)?, request.into_inner()).await.map(Response::new)
    }

    async fn undo_restore(&self, request: Request<wire::UndoRestoreRequest>) -> Reply<wire::RestoreStatus> {
        restores::undo(self, requester(&request)?, request.into_inner()).await.map(Response::new)
    }

    async fn export(&self, request: Request<wire::ExportVolumeRequest>) -> Reply<Self::ExportStream> {
        let wire::ExportVolumeRequest { name, node } = request.into_inner();
        let name = VolumeName::new(name).map_err(invalid_id)?;
        let state = self.cluster.read();
        let node = files::source(&state, &self.broker, &name, node.as_deref()).await?;
        let (place, broker) = (survey::place(&state, &name, &node), Arc::clone(&self.broker));
        Ok(reply::stream(&self.shutdown, async move |replies| files::export(&broker, &node, place, replies).await))
    }

    async fn import(
        &self,
        request: Request<Streaming<wire::ImportVolumeRequest>>,
    ) -> Reply<wire::ImportVolumeResponse> {
        let requester = requester(&request)?;
        files::import(self, &requester, Mode::Add, request.into_inner()).await.map(Response::new)
    }

    async fn replace(
        &self,
        request: Request<Streaming<wire::ImportVolumeRequest>>,
    ) -> Reply<wire::ImportVolumeResponse> {
        let requester = requester(&request)?;
        files::import(self, &requester, Mode::Replace, request.into_inner()).await.map(Response::new)
    }

    async fn locate(&self, request: Request<wire::LocateFilesRequest>) -> Reply<wire::LocateFilesResponse> {
        project_files::locate(&self.broker, &self.cluster.read(), request.into_inner()).await.map(Response::new)
    }

    async fn check_files(&self, request: Request<wire::CheckFilesRequest>) -> Reply<wire::FileConflicts> {
        project_files::check(&self.broker, &self.cluster.read(), request.into_inner()).await.map(Response::new)
    }

    async fn project_files(&self, request: Request<wire::ProjectFilesRequest>) -> Reply<Self::ProjectFilesStream> {
        let (request, broker) = (request.into_inner(), Arc::clone(&self.broker));
        let nodes = project_files::candidates(&self.cluster.read(), &request)?;
        Ok(reply::stream(&self.shutdown, async move |replies| {
            project_files::forward(&broker, nodes, request, replies).await
        }))
    }

    async fn missing(&self, request: Request<wire::MissingPathsRequest>) -> Reply<wire::MissingPathsResponse> {
        let wire::MissingPathsRequest { paths, find_created } = request.into_inner();
        let asked = paths.into_iter().map(async |(name, paths)| {
            let node = NodeId::new(name).ok()?;
            let answers = send_query(&self.broker, &node, Asked::Missing(paths)).await.ok()?;
            let missing = answers.into_iter().find_map(|answer| match answer {
                Answer::Missing(paths) => Some(paths),
                _ => None,
            });
            Some((node.to_string(), missing?))
        });
        let paths = join_all(asked).await.into_iter().flatten().collect_map();
        let state = self.cluster.read();
        let (created, mounted_writable) = tokio::join!(
            survey::created(&self.broker, &state, find_created.clone()),
            survey::mounted_writable(&self.broker, &state, find_created)
        );
        Ok(Response::new(wire::MissingPathsResponse { paths, created, mounted_writable }))
    }
}

fn parsed(names: Vec<String>) -> Result<Vec<VolumeName>, Status> {
    names.into_iter().map(|name| VolumeName::new(name).map_err(invalid_id)).collect()
}

/// The copies of these volumes, or of all if `names` is empty, on the nodes that respond.
pub(crate) async fn on_nodes(
    broker: &Arc<Broker>,
    state: &ClusterState,
    names: &[VolumeName],
    measure: bool,
) -> Vec<NodeVolume> {
    let asked = survey::listing(names, measure);
    let of_node =
        async |node: NodeId| Some(survey::listed(&node, send_query(broker, &node, asked.clone()).await.ok()?));
    join_all(survey::ready(state).into_iter().map(of_node)).await.into_iter().flatten().flatten().collect()
}
