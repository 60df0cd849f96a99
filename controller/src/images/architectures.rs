//! Finds out which CPU architectures images are for, so that the scheduler can skip the other nodes.
//!
//! The nodes know that for images that users loaded or built. A registry is asked only if the nodes have several
//! architectures, because the request counts against its rate limit. Guarantees: an image about which nothing is known
//! may be placed anywhere; an architecture is never dropped while a task runs the image on it, or while one of its nodes
//! does not respond.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::future::join_all;
use rand::seq::IndexedRandom;
use roster_controller_core::state::{
    ClusterState, Service,
    command::{Command, DataInventory},
};
use roster_model::{
    architecture::{Architectures, normalize, runs_any},
    id::NodeId,
    spec::StackSpec,
    task::TaskState,
};
use roster_proto::wire::{self, failure::Kind, request::Request};
use roster_util::error::chain;

use super::{
    resolve::{KnownImages, REGISTRY_TIMEOUT, Seen, able, has_digest, look, seen_by},
    share,
};
use crate::{
    cluster::Cluster,
    nodes::broker::{Broker, NodeRequestError},
};

/// A log entry has a maximum size.
const MAX_IMAGES_PER_COMMAND: usize = 256;

/// What a registry says about an image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Registry {
    Lists(Architectures),
    /// The nodes cannot pull it, so they have only the variants that were pulled with a user's login.
    Refuses,
    Unknown,
}

/// The architectures of the cluster's nodes.
pub(super) fn of_nodes(state: &ClusterState) -> BTreeSet<&String> {
    state.nodes.values().map(|node| &node.description.architecture).filter(|it| !it.is_empty()).collect()
}

pub(crate) fn is_mixed(state: &ClusterState) -> bool {
    of_nodes(state).len() > 1
}

/// Whether a change to the nodes' images can change where replicas are placed.
pub(crate) fn affect_placement(state: &ClusterState) -> bool {
    let nodes = of_nodes(state);
    let mut recorded = state.services.values().flat_map(|service| service.image_architectures.values());
    nodes.len() > 1 || recorded.any(|image| nodes.iter().any(|node| !runs_any(node, image)))
}

/// The services whose images' architectures are recorded. A plain container never changes its node.
fn services(state: &ClusterState) -> impl Iterator<Item = &Arc<Service>> {
    state.services.values().filter(|service| service.container.is_none() && !service.removing)
}

/// The architectures of the images of a stack that is being applied.
pub(crate) async fn of_stack(
    state: &ClusterState,
    broker: &Arc<Broker>,
    stack: &StackSpec,
    known: KnownImages,
) -> BTreeMap<String, Architectures> {
    let images = stack.services.values().map(|service| &service.task.image).collect();
    // A tag may have moved since it was looked up.
    find(state, broker, &images, known, |image, is_known| !(is_known && has_digest(image))).await
}

/// Updates the records of all services. `may_ask`: whether registries may be queried about unknown images.
pub(crate) async fn refresh(cluster: &Cluster, broker: &Arc<Broker>, may_ask: bool) {
    let state = cluster.read();
    let images = services(&state).flat_map(|service| service.task_images()).collect();
    let found = find(&state, broker, &images, KnownImages::default(), |_, is_known| may_ask && !is_known).await;
    let mut changed = BTreeMap::new();
    for service in services(&state) {
        let entries = service.task_images().filter_map(|image| found.get_key_value(image));
        changed.extend(entries.filter(|(image, found)| service.image_architectures.get(*image) != Some(*found)));
    }
    for batch in Vec::from_iter(changed).chunks(MAX_IMAGES_PER_COMMAND) {
        let image_architectures = batch.iter().map(|&(image, found)| (image.clone(), found.clone())).collect();
        let found = DataInventory { image_architectures, ..DataInventory::default() };
        if let Err(error) = cluster.change(Command::NoteFindings { found }).await {
            return tracing::warn!(error = chain(&error), "cannot record the architectures of images");
        }
    }
}

/// Updates the records after a user has added an image, which may be a new variant of a service's.
pub(crate) async fn note_new_image(cluster: &Cluster, broker: &Arc<Broker>) {
    if affect_placement(&cluster.read()) {
        refresh(cluster, broker, false).await;
    }
}

/// The architectures of the variants that the nodes have. `None` if no node reports the image.
pub(crate) async fn on_nodes(state: &ClusterState, broker: &Arc<Broker>, image: &String) -> Option<Architectures> {
    let seen = look(broker, able(state), &[image].into()).await;
    Some(held(state, &seen[image])).filter(|held| !held.is_empty())
}

/// `asks` decides whether an image's registry is queried, given whether the image has a record.
async fn find(
    state: &ClusterState,
    broker: &Arc<Broker>,
    images: &BTreeSet<&String>,
    KnownImages(known): KnownImages,
    asks: impl Fn(&str, bool) -> bool,
) -> BTreeMap<String, Architectures> {
    if state.nodes.is_empty() {
        return BTreeMap::new();
    }
    let mut users: BTreeMap<&String, Vec<&Service>> = BTreeMap::new();
    for service in services(state) {
        let own: BTreeSet<&String> = service.task_images().filter(|image| images.contains(image)).collect();
        own.into_iter().for_each(|image| users.entry(image).or_default().push(service));
    }
    let (is_mixed, mut lookups) = (is_mixed(state), Vec::new());
    let mut unknown = images.clone();
    unknown.retain(|image| !known.contains_key(*image));
    for (image, seen) in look(broker, able(state), &unknown).await.into_iter().chain(known) {
        let users = users.remove(&image).unwrap_or_default();
        let is_known = users.iter().any(|service| service.image_architectures.contains_key(&image));
        let asks = is_mixed && !seen.is_local(&image) && asks(&image, is_known);
        lookups.push(async move {
            let registry = if asks { ask_registry(state, broker, &image, None).await } else { Registry::Unknown };
            let architectures = decide(state, &image, &users, &seen, registry)?;
            Some((image, architectures))
        });
    }
    join_all(lookups).await.into_iter().flatten().collect()
}

/// The image's architectures, or `None` if they are unknown. `users` are the services that have the image.
fn decide(
    state: &ClusterState,
    image: &str,
    users: &[&Service],
    seen: &Seen,
    registry: Registry,
) -> Option<Architectures> {
    let recorded = users.iter().find_map(|service| service.image_architectures.get(image));
    let mut found = held(state, seen);
    match registry {
        Registry::Lists(listed) => found = listed,
        _ if found.is_empty() => return recorded.cloned(),
        Registry::Unknown if !seen.is_local(image) => found.extend(recorded?.iter().cloned()),
        Registry::Unknown | Registry::Refuses => {}
    }
    let is_silent = |node: &NodeId| !seen.responded.contains(node);
    let silent = state.nodes.keys().filter(|node| is_silent(node));
    let kept = silent.filter(|node| recorded.is_some_and(|it| runs_any(&share::kind(state, node.as_str()), it)));
    let tasks = users.iter().flat_map(|service| state.tasks_of(&service.id));
    let tasks = tasks.filter(|task| state.task_spec(task).is_some_and(|spec| spec.image == image));
    let running = tasks.filter(|task| task.status.state == TaskState::Running).filter_map(|task| task.node.as_ref());
    for node in kept.chain(running) {
        let architecture = share::kind(state, node.as_str());
        if !runs_any(&architecture, &found) {
            found.insert(normalize(&architecture));
        }
    }
    Some(found)
}

fn held(state: &ClusterState, seen: &Seen) -> Architectures {
    let of_holder = |(node, reported): (&NodeId, &Architectures)| match reported.is_empty() {
        // An image that states no architecture is assumed to be for its node's.
        true => [normalize(&share::kind(state, node.as_str()))].into(),
        false => reported.clone(),
    };
    seen.holders.iter().flat_map(of_holder).filter(|it: &String| !it.is_empty()).collect()
}

pub(super) async fn ask_registry(
    state: &ClusterState,
    broker: &Arc<Broker>,
    image: &str,
    credentials: Option<wire::RegistryLogin>,
) -> Registry {
    let nodes = able(state);
    let Some(node) = nodes.choose(&mut rand::rng()).copied() else { return Registry::Unknown };
    let resolve = wire::ImageResolve {
        reference: image.to_owned(),
        credentials,
        download: true,
        architectures: true,
        ..Default::default()
    };
    let reason = match tokio::time::timeout(REGISTRY_TIMEOUT, seen_by(broker, node, Request::ImageResolve(resolve)))
        .await
    {
        Ok(Ok(seen)) => {
            let listed: Architectures = seen.iter().flat_map(|it| &it.architectures).map(|it| normalize(it)).collect();
            return if listed.is_empty() { Registry::Unknown } else { Registry::Lists(listed) };
        }
        Ok(Err(NodeRequestError::Failed { kind: Kind::Precondition, .. })) => return Registry::Refuses,
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no answer within {} s", REGISTRY_TIMEOUT.as_secs()),
    };
    tracing::warn!(image, %node, reason, "cannot look up the image's architectures at its registry");
    Registry::Unknown
}

#[cfg(test)]
mod tests;
