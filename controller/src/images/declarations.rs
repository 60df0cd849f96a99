//! Finds what images declare, such as their `VOLUME`s: on a node that has the image, or else at its registry.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::future::join_all;
use rand::seq::IndexedRandom;
use roster_controller_core::state::ClusterState;
use roster_model::{
    collect::CollectBTree,
    database::ImageDeclarations,
    id::{NodeId, ServiceId},
    image::ImageConfig,
    spec::{Mount, StackSpec, TaskSpec},
};
use roster_proto::wire::{self, request::Request};
use tokio::time::timeout;

use super::resolve::{KnownImages, REGISTRY_TIMEOUT, Seen, able, has_digest, look, seen_by};
use crate::nodes::broker::{Broker, Part};

/// The declarations that the stack's services lack, to decide which of them are databases.
///
/// A request to a registry counts against its rate limit. So it is made only for a service that mounts storage, which a
/// second server could get, or init scripts, which could fail, and only if no other tag of the image has been inspected.
pub(crate) async fn of_stack(
    broker: &Arc<Broker>,
    state: &ClusterState,
    stack: &StackSpec,
    KnownImages(known): &KnownImages,
) -> BTreeMap<String, ImageDeclarations> {
    let (mut images, mut needed) = (BTreeSet::new(), BTreeSet::new());
    for (name, spec) in &stack.services {
        let stored = state.services.get(&ServiceId::new(stack.name.clone(), name.clone()));
        if stored.is_some_and(|stored| stored.has_inspected(&spec.task.image)) {
            continue;
        }
        images.insert(&spec.task.image);
        let has_other_tag = stored
            .is_some_and(|stored| stored.inspected_image.is_some() && stored.spec.task.has_same_repository(&spec.task));
        if !has_other_tag && (spec.task.storage_mounts().next().is_some() || has_init_scripts(&spec.task)) {
            needed.insert(spec.task.image.as_str());
        }
    }
    let seen: Vec<_> = known.iter().filter(|(image, _)| images.contains(image)).collect();
    read_declarations(broker, state, seen, |image| needed.contains(image)).await
}

fn has_init_scripts(spec: &TaskSpec) -> bool {
    let mut targets = spec.mounts.iter().map(Mount::target).chain(spec.files.iter().map(|file| file.target.as_path()));
    targets.any(|target| target.starts_with("/docker-entrypoint-initdb.d"))
}

/// Leaves out the images about which nothing is known in time. `may_ask`: whether an image's registry may be queried.
pub(crate) async fn find(
    broker: &Arc<Broker>,
    state: &ClusterState,
    images: &BTreeSet<&String>,
    may_ask: impl Fn(&str) -> bool,
) -> BTreeMap<String, ImageDeclarations> {
    read_declarations(broker, state, &look(broker, able(state), images).await, may_ask).await
}

async fn read_declarations<'a>(
    broker: &Arc<Broker>,
    state: &ClusterState,
    images: impl IntoIterator<Item = (&'a String, &'a Seen)>,
    may_ask: impl Fn(&str) -> bool,
) -> BTreeMap<String, ImageDeclarations> {
    let mut lookups = Vec::new();
    for (image, seen) in images {
        let may_ask = may_ask(image);
        lookups.push(async move {
            let config = timeout(REGISTRY_TIMEOUT, config(broker, state, image, seen, may_ask)).await.ok()??;
            Some((image.clone(), config.into()))
        });
    }
    join_all(lookups).await.into_iter().flatten().collect_map()
}

async fn config(
    broker: &Arc<Broker>,
    state: &ClusterState,
    image: &str,
    seen: &Seen,
    may_ask: bool,
) -> Option<ImageConfig> {
    if let Some(node) = seen.holders.keys().next() {
        return config_on_node(broker, node, image).await;
    }
    // A tag without a digest means that its registry has just failed to resolve it.
    if !may_ask || !has_digest(image) {
        return None;
    }
    let node = able(state).choose(&mut rand::rng()).copied()?;
    let request = wire::ImageResolve { reference: image.to_owned(), config: true, ..Default::default() };
    let response = seen_by(broker, node, Request::ImageResolve(request)).await.ok()?.pop()?;
    (!response.config.is_empty()).then(|| ImageConfig::from_json(&response.config))
}

async fn config_on_node(broker: &Arc<Broker>, node: &NodeId, image: &str) -> Option<ImageConfig> {
    let request = Request::ImageInspect(wire::ImageInspect { reference: image.to_owned() });
    let mut response = broker.request(node, request).await.ok()?;
    // Read the response to its end: dropping it earlier cancels the request.
    match (response.next().await?.ok()?, response.next().await) {
        (Part::ImageDetails(details), None) => Some(ImageConfig::from_json(&details.config)),
        _ => None,
    }
}
