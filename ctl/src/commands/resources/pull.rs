//! `pull`: the images of the project's services, or other images.

use std::collections::BTreeMap;

use roster_client::ConnectOptions;
use roster_ctl_common::{
    error::{Error, Outcome},
    notice,
    output::write_out,
    project,
};
use roster_proto::wire;

use crate::{
    cli::Pull,
    console::failures::Failures,
    images::{image_transfer, registry::for_image},
    project::{ownership, sources::Sources},
};

/// Whether the project can build each image, by its name.
type Images = BTreeMap<String, bool>;

pub(crate) async fn run(args: Pull, options: &ConnectOptions) -> Result<Outcome, Error> {
    let images = select_images(&args.names)?;
    let client = roster_client::control(options).await?;
    let selected = wire::StackOwnersRequest { images: images.keys().cloned().collect(), ..Default::default() };
    ownership::confirm_new_tags(&client, selected, options).await?;
    let mut failures = Failures::default();
    for (reference, is_built) in images {
        let credentials = for_image(&reference);
        let request =
            wire::PullImageRequest { reference: reference.clone(), nodes: args.nodes.nodes.clone(), credentials };
        match image_transfer::pull(&client, request).await {
            Err(error) if is_built || args.ignore_pull_failures => {
                notice::warn(&format!("{reference} was not pulled: {error}"))
            }
            Ok(_) if args.quiet => {}
            pulled => {
                for image in failures.note(pulled).unwrap_or_default() {
                    write_out(&format!("pulled {reference} on {}\n", image.node))?;
                }
            }
        }
    }
    failures.finish()
}

fn select_images(names: &[String]) -> Result<Images, Error> {
    // A service's name has no tag or registry. If it may be one, a broken file must not make it a stranger's image.
    let may_be_service = |name: &String| !name.contains([':', '/', '@']);
    let project = if names.iter().any(may_be_service) { project::current()? } else { None };
    let is_service = |name: &String| project.as_ref().is_some_and(|project| project.has_service(name));
    let (services, others): (Vec<String>, Vec<String>) = names.iter().cloned().partition(is_service);
    let mut images: Images = others.into_iter().map(|image| (image, false)).collect();
    if names.is_empty() || !services.is_empty() {
        images.extend(images_of_services(&services)?);
    }
    Ok(images)
}

/// Omits the images that no registry should be asked for. Without names, all services count.
fn images_of_services(names: &[String]) -> Result<Images, Error> {
    let sources = Sources::load(&[], project::compose_options(), names)?;
    let loaded = &sources.loaded;
    let mut images = Images::new();
    for (name, service) in loaded.stack.services.iter().filter(|(name, _)| sources.is_selected(name)) {
        let image = &service.task.image;
        let builder = loaded.builds.iter().find(|(_, recipe)| recipe.names.contains(image));
        let has_default_name = builder.is_some_and(|(builder, _)| *image == loaded.default_image(builder));
        if !has_default_name && !loaded.never_pulled.contains(name) {
            images.insert(image.clone(), builder.is_some());
        }
    }
    Ok(images)
}
