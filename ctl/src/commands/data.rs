//! Warnings about data at risk in a plan: those from the controller, and those that require inspecting the images.

use std::{collections::BTreeSet, path::Path, time::Duration};

use futures::future::join_all;
use roster_client::ConnectOptions;
use roster_model::{
    collect::CollectBTree,
    id::Slot,
    image::ImageConfig,
    report::{ServiceAction, ServicePlan, StackPlan},
    spec::{Mount, StackSpec, TaskSpec},
};
use roster_proto::wire;

use crate::render::{style::BUSY, table::clean};

/// A node that has just failed must not delay an apply just for a warning.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn is_changed(service: &ServicePlan) -> bool {
    matches!(service.action, ServiceAction::Create | ServiceAction::Update)
}

/// Prints the warnings of the services that `wanted` selects. Returns the services whose images no node has yet.
pub(super) async fn warn<'a>(
    stack: &StackSpec,
    plan: &'a StackPlan,
    wanted: impl Fn(&ServicePlan) -> bool,
    options: &ConnectOptions,
) -> Vec<&'a ServicePlan> {
    let services: Vec<&ServicePlan> = plan.services.iter().filter(|service| wanted(service)).collect();
    services.iter().copied().for_each(print_warnings);
    warn_of_images(stack, services, options).await
}

/// Prints the warnings about images' `VOLUME`s. Returns the services whose images could not be inspected.
pub(super) async fn warn_of_images<'a>(
    stack: &StackSpec,
    services: Vec<&'a ServicePlan>,
    options: &ConnectOptions,
) -> Vec<&'a ServicePlan> {
    let task = |service: &ServicePlan| stack.services.get(&service.service.name).map(|spec| &spec.task);
    let images: BTreeSet<&str> =
        services.iter().filter_map(|service| task(service)).map(|it| it.image.as_str()).collect_set();
    if images.is_empty() {
        return Vec::new();
    }
    // A warning that cannot be checked does not stop the command.
    let Ok(client) = roster_client::library(options).await else { return Vec::new() };
    let declared = images.into_iter().map(async |image| {
        let request = wire::InspectImageRequest { reference: image.to_owned(), node: String::new() };
        let config = tokio::time::timeout(INSPECT_TIMEOUT, client.clone().inspect(request))
            .await
            .ok()?
            .ok()?
            .into_inner()
            .config;
        Some((image, ImageConfig::from_json(&config).volumes))
    });
    let declared: Vec<(&str, Vec<String>)> = join_all(declared).await.into_iter().flatten().collect();
    let mut unknown = Vec::new();
    for (service, task) in services.into_iter().filter_map(|service| Some((service, task(service)?))) {
        match declared.iter().find(|(image, _)| *image == task.image) {
            Some((_, paths)) => {
                paths.iter().filter_map(|path| risk(task, service, path)).for_each(|text| print_warning(service, &text))
            }
            None => unknown.push(service),
        }
    }
    unknown
}

/// Prints the controller's warnings.
pub(super) fn print_warnings(service: &ServicePlan) {
    service.warnings.iter().for_each(|text| print_warning(service, text));
}

fn print_warning(service: &ServicePlan, text: &str) {
    anstream::eprintln!("{BUSY}warning:{BUSY:#} {}: {}", service.service, clean(text));
}

/// The warning about one `VOLUME` of the image, if it puts data at risk.
fn risk(task: &TaskSpec, service: &ServicePlan, path: &str) -> Option<String> {
    let is_global = service.slots.iter().any(|slot| matches!(slot.slot, Slot::Node(_)));
    let above = task.mounts.iter().filter(|mount| Path::new(path).starts_with(mount.target()));
    let hidden = match above.max_by_key(|mount| mount.target().components().count()) {
        Some(mount) if mount.target() == Path::new(path) => return None,
        Some(Mount::Volume { name: Some(name), .. }) => format!("volume {name}"),
        Some(Mount::Bind { source, read_only: false, .. }) => source.display().to_string(),
        // The controller has already warned, or the replica stays on its node anyway.
        _ if !service.warnings.is_empty() || !service.volumes.is_empty() || is_global => return None,
        _ => {
            return Some(format!(
                "the image's VOLUME {path} is an anonymous volume, which a replica leaves behind when it moves to another \
                 node; mount a named volume there to keep it with its data"
            ));
        }
    };
    Some(format!(
        "the image's VOLUME {path} hides that part of {hidden}: what is written there goes to an anonymous volume; mount it \
         on {path} instead"
    ))
}
