//! `image rm`. Every node checks the removal before any node carries it out, so a refusal removes nothing.

pub(crate) mod prune;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::future::join_all;
use roster_controller_core::state::{ClusterState, Service};
use roster_model::{collect::CollectBTree, id::NodeId};
use roster_proto::wire::{self, failure::Kind, request::Request};
use tonic::Status;

use super::{ask, checked, partial_failure, resolve};
use crate::nodes::broker::{AskErrors, Broker, NodeRequestError};

/// Returns the names of the nodes that had the image. A missing image is an error only if no node has it.
pub(crate) async fn remove(
    state: &ClusterState,
    broker: &Arc<Broker>,
    nodes: &[NodeId],
    reference: String,
    caller: &str,
) -> Result<Vec<String>, Status> {
    checked(&reference)?;
    let refused = |status: Status| Status::new(status.code(), format!("{} (nothing was removed)", status.message()));
    let mut users = state.image_users();
    // A pinned service also needs its tag, which its Compose file names.
    for service in state.image_users().into_values().flatten() {
        if let Some((tag, _)) = service.spec.local_pin() {
            users.entry(tag).or_default().push(service);
        }
    }
    let check = wire::ImageRemoveCheck {
        reference: reference.clone(),
        needed: users.keys().map(|image| (*image).to_owned()).collect(),
    };
    let checks = nodes.iter().map(|node| resolve::seen_by(broker, node, Request::ImageRemoveCheck(check.clone())));
    let (mut holders, mut lost) = (Vec::new(), BTreeMap::<_, BTreeSet<_>>::new());
    let (mut absent, mut errors) = (Vec::new(), Vec::new());
    for (node, answer) in nodes.iter().zip(join_all(checks).await) {
        match answer {
            Ok(images) => {
                holders.push(node);
                for image in images {
                    lost.entry(image.reference).or_default().insert(node);
                }
            }
            Err(error @ NodeRequestError::Failed { kind: Kind::NotFound, .. }) => absent.push(error),
            Err(error) => errors.push(error),
        }
    }
    if !errors.is_empty() {
        return Err(refused(AskErrors(errors).into()));
    }
    let others = resolve::able(state).into_iter().filter(|node| !nodes.contains(node)).collect();
    refuse_needed(state, broker, &users, &lost, others, &reference, caller).await.map_err(refused)?;

    let request = Request::ImageRemove(wire::ImageRemove { reference });
    let mut removed = Vec::new();
    let answers = join_all(holders.iter().map(|node| ask(broker, node, request.clone()))).await;
    for (node, answer) in holders.iter().zip(answers) {
        match answer {
            Ok(_) => removed.push(node.to_string()),
            Err(error @ NodeRequestError::Failed { kind: Kind::NotFound, .. }) => absent.push(error),
            Err(error) => errors.push(error),
        }
    }
    if !errors.is_empty() {
        return Err(partial_failure(errors, "it was removed from", &removed));
    }
    if removed.is_empty() { Err(AskErrors(absent).into()) } else { Ok(removed) }
}

/// Refuses if a service or container could not get its image again. `lost` has the references that would no longer
/// resolve, each with the nodes that lose it. `others` are the nodes that the removal does not affect.
async fn refuse_needed(
    state: &ClusterState,
    broker: &Arc<Broker>,
    users: &BTreeMap<&str, Vec<&Service>>,
    lost: &BTreeMap<String, BTreeSet<&NodeId>>,
    others: Vec<&NodeId>,
    reference: &str,
    caller: &str,
) -> Result<(), Status> {
    let (images, holders) = (lost.keys().collect_set(), lost.values().flatten().copied().collect_set());
    let (here, elsewhere) =
        tokio::join!(resolve::look(broker, Vec::from_iter(holders), &images), resolve::look(broker, others, &images));
    let (mut services, mut containers) = (BTreeSet::new(), BTreeSet::new());
    for (image, nodes) in lost {
        // If no node has said where the image came from, it may be in no registry.
        let is_available = elsewhere[image].is_here || here[image].is_here && !here[image].given;
        for user in users.get(image.as_str()).into_iter().flatten() {
            // A container's files can only be read together with the image, on its own node.
            if is_available && user.container.as_ref().is_none_or(|it| !nodes.contains(&it.node)) {
                continue;
            }
            if let Some(owner) = state.service_owner(&user.id).and_then(|owner| owner.other_than(caller)) {
                let message = format!("image {reference} is needed by {}, which belongs to {owner}", user.title());
                return Err(Status::failed_precondition(message));
            }
            match &user.container {
                Some(it) => _ = containers.insert(it.name.as_str()),
                None => _ = services.insert(user.id.to_string()),
            }
        }
    }
    let [services, containers] = [Vec::from_iter(services).join(", "), Vec::from_iter(containers).join(", ")];
    Err(Status::failed_precondition(match (services.is_empty(), containers.is_empty()) {
        (true, true) => return Ok(()),
        (true, false) => format!("image {reference} is used by container {containers}: remove the container first"),
        (false, _) => format!(
            "image {reference} is needed by {services}, and no node would have it any more: remove the service first"
        ),
    }))
}
