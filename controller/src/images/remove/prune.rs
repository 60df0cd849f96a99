//! Tells users which images a prune would remove for good, and records what it has removed.

use std::sync::Arc;

use roster_controller_core::state::{ClusterState, command::Command};
use roster_model::{collect::CollectBTree, id::NodeId, spec::sent_files};
use roster_proto::wire;
use roster_util::error::chain;
use tonic::Status;

use crate::{
    cluster::{Cluster, Requester},
    images::{
        in_use, list,
        resolve::{able, has_digest, look},
    },
    nodes::broker::Broker,
};

const MAX_TAGS_IN_EVENT: usize = 20;

/// The tags of the nodes' unused images that no registry is known to have.
pub(crate) async fn local_tags(
    state: &ClusterState,
    broker: &Arc<Broker>,
    nodes: &[NodeId],
) -> Result<Vec<String>, Status> {
    let (mut images, in_use) = (list(broker, nodes).await?, in_use(state)?);
    let seen = look(broker, able(state), &images.iter().flat_map(tags).chain(&in_use).collect_set()).await;
    let used_ids = in_use.iter().flat_map(|image| &seen[image].ids).collect_set();
    images.retain(|image| !used_ids.contains(&image.id));
    let is_in_registry = |tag: &String| seen[tag].is_here && !seen[tag].is_local(tag) || !seen[tag].pushed.is_empty();
    images.retain(|image| !tags(image).any(is_in_registry));
    Ok(Vec::from_iter(images.iter().flat_map(tags).cloned().collect_set()))
}

/// A failure is only logged, because the images are gone and the caller must learn which.
pub(crate) async fn record(cluster: &Cluster, requester: Requester, pruned: &[wire::PrunedImages]) {
    let images: Vec<&wire::ImageInfo> = pruned.iter().flat_map(|node| &node.images).collect();
    if images.is_empty() {
        return;
    }
    let count = images.iter().map(|image| &image.id).collect_set().len();
    let tags = images.into_iter().flat_map(tags).collect_set().into_iter().take(MAX_TAGS_IN_EVENT).cloned().collect();
    if let Err(error) = cluster.change_for(requester, Command::NoteImagePrune { count, tags }).await {
        tracing::warn!(error = chain(&error), "cannot record a prune of images");
    }
}

/// The tags that users have chosen.
fn tags(image: &wire::ImageInfo) -> impl Iterator<Item = &String> {
    image.names.iter().filter(|name| !has_digest(name) && !name.starts_with(sent_files::NAME_PREFIX))
}
