//! Finds the `VOLUME`s of images: on a node that has the image, or else at its registry.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use futures::future::join_all;
use rand::seq::IndexedRandom;
use roster_controller_core::state::ClusterState;
use roster_model::{collect::CollectBTree, image::ImageConfig};
use roster_proto::wire::{self, request::Request};
use tokio::time::timeout;

use super::resolve::{REGISTRY_TIMEOUT, Seen, able, has_digest, look, seen_by};
use crate::api::Api;

/// Leaves out the images about which nothing is known in time. `may_ask`: whether registries may be queried too.
pub(in crate::api) async fn find(
    api: &Api,
    state: &ClusterState,
    images: &BTreeSet<&String>,
    may_ask: bool,
) -> BTreeMap<String, Vec<PathBuf>> {
    let mut lookups = Vec::new();
    for (image, seen) in look(&api.broker, able(state), images).await {
        lookups.push(async move {
            let config = timeout(REGISTRY_TIMEOUT, config(api, state, &image, &seen, may_ask)).await.ok()??;
            Some((image, config.volumes.into_iter().map(PathBuf::from).collect()))
        });
    }
    join_all(lookups).await.into_iter().flatten().collect_map()
}

async fn config(api: &Api, state: &ClusterState, image: &str, seen: &Seen, may_ask: bool) -> Option<ImageConfig> {
    if let Some(node) = seen.holders.keys().next() {
        let (_, details) = api.found(image, node.as_str()).await.ok()?;
        return Some(ImageConfig::from_json(&details.config));
    }
    // A tag without a digest means that its registry has just failed to resolve it.
    if !may_ask || !has_digest(image) {
        return None;
    }
    let node = able(state).choose(&mut rand::rng()).copied()?;
    let request = wire::ImageResolve { reference: image.to_owned(), config: true, ..Default::default() };
    let response = seen_by(&api.broker, node, Request::ImageResolve(request)).await.ok()?.pop()?;
    (!response.config.is_empty()).then(|| ImageConfig::from_json(&response.config))
}
