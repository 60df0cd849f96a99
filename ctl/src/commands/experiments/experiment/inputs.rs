//! Resolves everything that the runs depend on, so that results are never continued with other inputs.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use prost::Message;
use roster_client::{
    Client, ConnectOptions,
    apply::{StackSource, request_plan},
    images::{self, Purpose},
    warnings,
};
use roster_compose::Loaded;
use roster_ctl_common::{error::Error, image_archive::hex, notice};
use roster_ctl_project_files::{Consent, Policy, ProjectFiles, sent_files::SentFiles};
use roster_experiment::Input;
use roster_experiment_runner::{
    cells::{Cells, Combination},
    isolation::LABEL,
};
use roster_model::{
    spec::{FileSource, ServiceSpec, StackSpec},
    to_compose,
};
use roster_proto::wire;
use tonic::Code;

use crate::{
    images::registry::find_login,
    project::service_builds::{Choices, build_services},
    render::Format,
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
        provide_project_files(loaded, &mut cells.sent, inputs.is_empty(), client, options).await?;
        build_services(&mut loaded.stack, &loaded.builds, &Choices::default(), true, options).await?;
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
        let mut stack = wire::StackSpec::from(loaded.stack.clone());
        // Earlier releases did not have these, and their experiments can be resumed.
        for service in stack.services.values_mut() {
            service.project_sources.clear();
            service.sets_default_grace_period = false;
            service.restart.iter_mut().for_each(|policy| policy.is_omitted = false);
        }
        let mut content = stack.encode_to_vec();
        content.extend(images.values().flat_map(|digest| digest.bytes()));
        inputs.push(Input { cell: cell.clone(), stack: compose_text(&loaded.stack), images, digest: hex(&content) });
    }
    Ok(inputs)
}

/// Prints the plan's warnings for the cell with the most replicas, such as that they share a node.
pub(super) async fn warn_of_placement(cells: &Cells, client: &mut Client) -> Result<(), Error> {
    let is_affected = |spec: &ServiceSpec| !spec.project_sources.is_empty() || !spec.task.volume_files.is_empty();
    let replicas = |stack: &&StackSpec| {
        stack.services.values().filter(|spec| is_affected(spec)).filter_map(ServiceSpec::max_replicas).max()
    };
    let largest = cells.all.iter().map(|combination| &combination.loaded.stack).max_by_key(replicas);
    if let Some(stack) = largest.filter(|stack| replicas(stack) > Some(1)) {
        let plan = request_plan(client, &StackSource::File(stack.clone().into()), false).await?;
        plan.services.iter().flat_map(warnings::planned).for_each(|warning| notice::print_warning(&warning));
    }
    Ok(())
}

/// Each run gets a new stored directory for a writable source, which is deleted with the stack.
async fn provide_project_files(
    loaded: &mut Loaded,
    sent: &mut SentFiles,
    is_reported: bool,
    client: &Client,
    options: &ConnectOptions,
) -> Result<(), Error> {
    // Those that `x-send` selects are packed already.
    let packed = std::mem::take(&mut loaded.sent);
    loaded.project_mounts.retain(|project| !packed.contains(&project.mount));
    let mut project =
        ProjectFiles::decide(loaded, Policy { is_experiment: true, ..Policy::default() }, client, options).await?;
    sent.pack(loaded)?;
    project.pack(loaded, sent, Consent::Given).await?;
    if is_reported {
        project.report(loaded, sent, false).await;
        project.choose_additions(loaded, sent, Consent::NotNeeded).await?;
    }
    for volume in loaded.stack.volumes.values_mut().filter(|volume| !volume.external) {
        volume.labels.insert(LABEL.to_owned(), String::new());
    }
    Ok(())
}

/// The warning for resuming an experiment that has inputs whose content [`resolve`] cannot see.
pub(super) fn unchecked(cells: &Cells) -> Option<String> {
    let mut names = BTreeSet::new();
    for stack in cells.all.iter().map(|combination| &combination.loaded.stack) {
        let sources = stack.services.values().flat_map(|service| service.task.data_sources());
        names.extend(sources.map(|source| format!("bind mount {}", source.display())));
        names.extend(
            stack
                .volumes
                .iter()
                .filter(|(_, spec)| spec.external || spec.file_system.is_some())
                .map(|(name, _)| format!("volume {name}")),
        );
        let files = stack.files.iter().filter(|(_, source)| **source == FileSource::External);
        names.extend(files.map(|(id, _)| id.to_string()));
    }
    (!names.is_empty()).then(|| {
        format!(
            "changes since the earlier runs are not detected in: {}. After such a change, start again with another -o",
            Vec::from_iter(names).join(", ")
        )
    })
}

/// Refuses a run if an image that was loaded or built by hand, which each run pins again, has been replaced.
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
