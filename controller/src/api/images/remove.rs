//! `image rm`. Every node checks the removal before any node carries it out, so a refusal removes nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::future::join_all;
use roster_controller_core::state::ClusterState;
use roster_model::id::NodeId;
use roster_proto::wire::{self, failure::Kind, request::Request};
use tonic::Status;

use super::{ask, checked, partial_failure, resolve};
use crate::dispatch::broker::{AskError, AskErrors, Broker};

/// Maps each image to the services whose specs name it, whether or not a replica is running.
type Users = BTreeMap<String, BTreeSet<String>>;

/// Returns the names of the nodes that had the image. A missing image is an error only if no node has it.
pub(in crate::api) async fn remove(
    state: &ClusterState,
    broker: &Arc<Broker>,
    nodes: &[NodeId],
    reference: String,
) -> Result<Vec<String>, Status> {
    checked(&reference)?;
    let refused = |status: Status| Status::new(status.code(), format!("{} (nothing was removed)", status.message()));
    let users = users(state);
    let check = wire::ImageRemoveCheck { reference: reference.clone(), needed: users.keys().cloned().collect() };
    let checks = nodes.iter().map(|node| resolve::seen_by(broker, node, Request::ImageRemoveCheck(check.clone())));
    let (mut holders, mut unchecked, mut lost) = (Vec::new(), Vec::new(), BTreeSet::new());
    let (mut absent, mut errors) = (Vec::new(), Vec::new());
    for (node, answer) in nodes.iter().zip(join_all(checks).await) {
        match answer {
            Ok(images) => {
                holders.push(node);
                lost.extend(images.into_iter().map(|image| image.reference));
            }
            Err(error @ AskError::Failed { kind: Kind::NotFound, .. }) => absent.push(error),
            // An older agent does not know the check. A malformed reference fails again in the removal.
            Err(AskError::Failed { kind: Kind::Invalid, .. }) => unchecked.push(node),
            Err(error) => errors.push(error),
        }
    }
    if !errors.is_empty() {
        return Err(refused(AskErrors(errors).into()));
    }
    let others = resolve::able(state).into_iter().filter(|node| !nodes.contains(node)).collect();
    let elsewhere = resolve::look(broker, others, &lost.iter().collect()).await;
    // An image from a registry can be pulled again.
    let here = resolve::look(broker, holders.clone(), &lost.iter().collect()).await;
    let last_copies = lost.iter().filter(|image| here[*image].given && !elsewhere[*image].is_here);
    let services: BTreeSet<&str> =
        last_copies.filter_map(|image| users.get(image)).flatten().map(String::as_str).collect();
    if !services.is_empty() {
        let services = Vec::from_iter(services).join(", ");
        return Err(refused(Status::failed_precondition(format!(
            "image {reference} is needed by {services}, and no node would have it any more: remove the service first"
        ))));
    }

    // Older agents may still refuse, so they go first, one at a time, and those with tasks before the others.
    unchecked.sort_by_key(|node| state.tasks_on(node).next().is_none());
    let request = Request::ImageRemove(wire::ImageRemove { reference });
    let mut removed = Vec::new();
    for batch in unchecked.chunks(1).chain([holders.as_slice()]) {
        let answers = join_all(batch.iter().map(|node| ask(broker, node, request.clone()))).await;
        for (node, answer) in batch.iter().zip(answers) {
            match answer {
                Ok(_) => removed.push(node.to_string()),
                Err(error @ AskError::Failed { kind: Kind::NotFound, .. }) => absent.push(error),
                Err(error) => errors.push(error),
            }
        }
        if !errors.is_empty() {
            return Err(partial_failure(errors, "it was removed from", &removed));
        }
    }
    if removed.is_empty() { Err(AskErrors(absent).into()) } else { Ok(removed) }
}

fn users(state: &ClusterState) -> Users {
    let mut users = Users::new();
    for service in state.services.values() {
        for image in service.specs.values().flat_map(|spec| spec.images()) {
            users.entry(image.to_owned()).or_default().insert(service.id.to_string());
        }
    }
    users
}
