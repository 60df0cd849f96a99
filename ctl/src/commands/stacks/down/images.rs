//! `down --rmi`.

use std::collections::BTreeSet;

use roster_client::{Client, ConnectOptions, all, owners};
use roster_ctl_common::{error::Error, notice, output::write_out, service_list};
use roster_model::{image::ImageName, report::ImageInfo};
use roster_proto::wire;
use tonic::Code;

use crate::{
    cli::{DownStack, RemovedImages},
    project::sources::Sources,
};

/// The images that the option selects in the Compose file.
pub(super) fn select(args: &DownStack) -> Result<BTreeSet<String>, Error> {
    let Some(which) = args.rmi else { return Ok(BTreeSet::new()) };
    let sources = Sources::load(&args.files, args.reading.options(), &args.services)?;
    let loaded = &sources.loaded;
    let mut images = BTreeSet::new();
    for (name, service) in loaded.stack.services.iter().filter(|(name, _)| sources.is_selected(name)) {
        let is_local = loaded.builds.contains_key(name) && service.task.image == loaded.default_image(name);
        if is_local || which == RemovedImages::All {
            images.insert(service.task.image.clone());
        }
    }
    Ok(images)
}

/// Keeps an image that a remaining service or container names, and one of another user.
pub(super) async fn remove_unused(images: BTreeSet<String>, options: &ConnectOptions) -> Result<(), Error> {
    if images.is_empty() {
        return Ok(());
    }
    let mut client = roster_client::control(options).await?;
    let remaining = service_list::listed(&client, true).await?;
    let stored: Vec<ImageInfo> =
        all(client.list_images(wire::ListImagesRequest::default()).await?.into_inner().images)?;
    for reference in images {
        if let Some(user) = remaining.iter().find(|view| tag(&view.spec.task.image) == tag(&reference)) {
            let name =
                user.container.as_ref().map_or_else(|| user.id.to_string(), |container| container.name.to_string());
            notice::note(&format!("the image {reference} is kept, because {name} uses it"));
            continue;
        }
        let selected = wire::StackOwnersRequest { images: vec![reference.clone()], ..Default::default() };
        if let Some((_, warning)) = owners::warnings(&client, selected, None).await?.pop_first() {
            notice::note(&format!("the image {reference} is kept: {warning}"));
            continue;
        }
        remove(&mut client, &reference).await?;
        // An earlier build has no tag, so it may be what a service with another tag would roll back to.
        if remaining.iter().all(|view| repository(&view.spec.task.image) != repository(&reference)) {
            for build in earlier_builds(&reference, &stored) {
                remove(&mut client, build).await?;
            }
        }
    }
    Ok(())
}

/// The names of the builds of this repository that have lost their tag to a later one. Such a name has the image's own ID as its digest.
fn earlier_builds<'a>(reference: &str, stored: &'a [ImageInfo]) -> BTreeSet<&'a str> {
    let mut builds = BTreeSet::new();
    for image in stored {
        let is_build =
            |name: &&String| name.ends_with(&format!("@{}", image.id)) && repository(name) == repository(reference);
        builds.extend(image.names.iter().filter(is_build).map(String::as_str));
    }
    builds
}

async fn remove(client: &mut Client, reference: &str) -> Result<(), Error> {
    match client.remove_image(wire::RemoveImageRequest { reference: reference.to_owned(), nodes: Vec::new() }).await {
        Ok(_) => write_out(&format!("removed the image {reference}\n"))?,
        Err(status) if status.code() == Code::NotFound => {}
        Err(status) if status.code() == Code::FailedPrecondition => {
            notice::note(&format!("the image {reference} is kept: {}", status.message()));
        }
        Err(status) => return Err(status.into()),
    }
    Ok(())
}

fn repository(image: &str) -> &str {
    ImageName::split(image).short_path()
}

/// The name and tag of an image that may be pinned to a digest.
fn tag(image: &str) -> String {
    ImageName::split(image.split_once('@').map_or(image, |(name, _)| name)).familiar()
}
