//! Resolves the tags of a stack's images to digests, once for all replicas.

use std::collections::BTreeMap;

use roster_client::Client;
use roster_compose::Loaded;
use roster_model::collect::CollectBTree;
use roster_proto::wire;
use tonic::Code;

use super::distribution::warn_of;
use crate::{error::Error, registry::for_image};

/// Pins the spec to the images that its tags refer to now, so that a service is replaced if its tag has moved. With
/// `pull`, also pulls the images that need this user's credentials into the cluster.
pub(super) async fn look_up(loaded: &mut Loaded, pull: bool, client: &mut Client) -> Result<(), Error> {
    let services = &mut loaded.stack.services;
    // Skip images that were just built: no registry knows their digests.
    let images = services
        .iter()
        .filter(|(name, service)| !loaded.builds.contains_key(*name) || !service.task.image.contains('@'));
    let images = images.map(|(name, service)| (name.to_string(), service.task.image.clone()));
    let mut request = wire::ResolveImagesRequest {
        stack: loaded.stack.name.to_string(),
        images: images.collect_map(),
        settled: loaded.settled.iter().map(ToString::to_string).collect(),
        logins: BTreeMap::new(),
    };
    if request.images.is_empty() {
        return Ok(());
    }
    let mut answer = match client.resolve_images(request.clone()).await {
        Ok(answer) => answer.into_inner(),
        // A controller of an earlier release leaves this to each node. It may deny unknown methods with
        // `PermissionDenied`.
        Err(status) if matches!(status.code(), Code::Unimplemented | Code::PermissionDenied) => return Ok(()),
        Err(status) => return Err(status.into()),
    };
    for image in &answer.refused {
        request.logins.extend(for_image(image)?.map(|login| (image.clone(), login)));
    }
    for image in answer.absent.iter().filter(|_| pull) {
        match for_image(image) {
            Ok(login) => request.logins.extend(login.map(|login| (image.clone(), login))),
            // Only warn, because most images need no login.
            Err(error) => warn_of(&[format!("{image} is pulled without a login: {error}")]),
        }
    }
    if !request.logins.is_empty() {
        answer = client.resolve_images(request.clone()).await?.into_inner();
    }
    warn_of(&answer.problems);
    for (name, service) in services {
        if let Some(image) = answer.images.remove(name.as_str()) {
            service.task.image = image;
        }
    }
    for wire::PrivateImage { image, pinned, nodes } in answer.private.into_iter().filter(|_| pull) {
        anstream::eprintln!("Pulling {image} with your login, because the nodes cannot pull it anonymously.");
        let credentials = request.logins.get(&image).cloned();
        super::registry::pull(client, wire::PullImageRequest { reference: pinned, nodes, credentials }).await?;
    }
    Ok(())
}
