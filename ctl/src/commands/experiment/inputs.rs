//! Resolves everything that the runs depend on, so that results are never continued with other inputs.

use std::collections::{BTreeMap, btree_map::Entry};

use prost::Message;
use roster_client::{
    Client, ConnectOptions,
    images::{self, Purpose},
};
use roster_experiment::Input;
use roster_model::{spec::StackSpec, to_compose};
use roster_proto::wire;
use tonic::Code;

use super::cells::{Cells, Combination};
use crate::{
    commands::{build, image_archive::hex},
    error::Error,
    registry::find_login,
    render::{Format, notice},
};

/// Builds the services' images and pins their tags, as `apply` does.
pub(super) async fn resolve(
    cells: &mut Cells,
    client: &mut Client,
    options: &ConnectOptions,
) -> Result<Vec<Input>, Error> {
    // Registries limit requests, and most combinations have the same images.
    let mut resolved: BTreeMap<String, (String, Option<String>)> = BTreeMap::new();
    let mut inputs = Vec::new();
    for Combination { cell, loaded, .. } in &mut cells.all {
        build::services(&mut loaded.stack, &loaded.builds, &build::Choices::default(), true, options).await?;
        let written: Vec<String> = loaded.stack.services.values().map(|it| it.task.image.clone()).collect();
        if !written.iter().all(|image| resolved.contains_key(image)) {
            images::pin_file(client, loaded, Purpose::Apply, find_login, notice::print).await?;
        }
        let mut images = BTreeMap::new();
        for (service, written) in loaded.stack.services.values_mut().zip(written) {
            let (pinned, digest) = match resolved.entry(written) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => {
                    entry.insert((service.task.image.clone(), digest(&service.task.image, options).await?))
                }
            };
            service.task.image.clone_from(pinned);
            let name = pinned.split_once('@').map_or(pinned.as_str(), |(name, _)| name);
            images.extend(digest.clone().map(|digest| (name.to_owned(), digest)));
        }
        // Unlike the Compose text, this includes the contents of secrets and configs.
        let mut content = wire::StackSpec::from(loaded.stack.clone()).encode_to_vec();
        content.extend(images.values().flat_map(|digest| digest.bytes()));
        inputs.push(Input { cell: cell.clone(), stack: compose_text(&loaded.stack), images, digest: hex(&content) });
    }
    Ok(inputs)
}

/// Refuses a run if an image that was loaded or built by hand, and therefore is not pinned, has been replaced.
pub(super) async fn check_images(input: &Input, stack: &StackSpec, options: &ConnectOptions) -> Result<(), Error> {
    for (image, recorded) in &input.images {
        if stack.services.values().any(|service| service.task.image == *image)
            && digest(image, options).await?.is_some_and(|current| current != *recorded)
        {
            return Err(Error::Refused(format!(
                "the image {image} was replaced during the experiment: restore it with `rctl image tag {recorded} {image}` \
                 and resume, or start again with another -o"
            )));
        }
    }
    Ok(())
}

/// `None` if the image is not pinned and no node has it.
async fn digest(image: &str, options: &ConnectOptions) -> Result<Option<String>, Error> {
    if let Some((_, digest)) = image.split_once('@') {
        return Ok(Some(digest.to_owned()));
    }
    let request = wire::InspectImageRequest { reference: image.to_owned(), node: String::new() };
    match roster_client::library(options).await?.inspect(request).await {
        Ok(details) => Ok(details.into_inner().image.map(|image| image.id)),
        Err(status) if status.code() == Code::NotFound => Ok(None),
        Err(status) => Err(status.into()),
    }
}

fn compose_text(stack: &StackSpec) -> String {
    let services = stack.services.iter().map(|(name, spec)| (name.as_str(), spec));
    let mut file = to_compose::file(stack.name.as_str(), services, &[], &stack.networks);
    // The stack's volumes do not exist yet, so `to_compose` takes them for external ones.
    for volume in file.get_mut("volumes").and_then(|it| it.as_object_mut()).into_iter().flat_map(|it| it.values_mut()) {
        let is_own = stack.volumes.iter().any(|(name, spec)| !spec.external && volume["name"] == name.as_str());
        volume["external"] = (!is_own).into();
    }
    Format::Yaml.document(&file).unwrap_or_default()
}
