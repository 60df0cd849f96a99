//! Records and reports who has given tags to images. The records are in the cluster's state, because images travel
//! between nodes.

use std::collections::BTreeMap;

use roster_controller_core::state::{ClusterState, Owner, command::Command};
use roster_model::{
    collect::CollectBTree,
    image::ImageName,
    spec::{docker_api::Access, sent_files},
};
use roster_proto::wire;
use roster_util::error::chain;

use crate::cluster::{Cluster, Requester};

/// Image IDs by the familiar form of a tag.
type Tags = BTreeMap<String, String>;

/// The tags among the `names` that users have chosen.
pub(crate) fn tags(names: &[String], image: &str) -> Tags {
    let chosen = names
        .iter()
        .filter(|name| !name.is_empty() && !name.contains('@') && !name.starts_with(sent_files::NAME_PREFIX));
    chosen.map(|name| (ImageName::split(name).familiar(), image.to_owned())).collect_map()
}

pub(crate) fn tags_of(images: &[wire::ImageInfo]) -> Tags {
    images.iter().flat_map(|image| tags(&image.names, &image.id)).collect_map()
}

/// A failure is only logged, because the tags have moved and the caller must learn that.
pub(crate) async fn record(cluster: &Cluster, requester: &Requester, images: Tags, is_for_service: bool) {
    if images.is_empty() {
        return;
    }
    let command = Command::NoteTags { images, is_for_service };
    if let Err(error) = cluster.change_for(requester.without_id(), command).await {
        tracing::warn!(error = chain(&error), "cannot record who has tagged an image");
    }
}

/// A warning for each of the tags that another user had given to another image.
pub(crate) fn moved(state: &ClusterState, caller: &str, tags: &Tags) -> Vec<String> {
    let mut warnings = Vec::new();
    for (tag, image) in tags {
        if let Some(record) = state.tags.get(tag).filter(|record| record.image != *image)
            && let Some(user) = Owner::Creator(&record.creator).other_than(caller)
        {
            warnings.push(format!("{user} had given the tag {tag} to another image, {}", record.image));
        }
    }
    warnings
}

/// Adds the creators to the nodes' reports, unless the caller may not see users.
pub(crate) fn add(state: &ClusterState, access: Access, images: &mut [wire::ImageInfo]) {
    if access == Access::Discover {
        return;
    }
    for image in images {
        let creator = |tag: &String| Some((tag.clone(), state.tag_creator(tag, &image.id)?.to_owned()));
        let creators = image.names.iter().filter_map(creator).collect_map();
        image.creators = creators;
    }
}
