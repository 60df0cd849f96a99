//! `image load|import|pull|ls|rm`.

mod archive;
pub(crate) mod library;
mod load;

use std::collections::BTreeSet;

use roster_client::{Client, ConnectOptions, all, lookup, now};
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
};
use roster_model::report::{ImageInfo, ServiceView};
use roster_proto::wire;
use roster_views::image::ImageView;

use super::commit::changes;
use crate::{
    cli::{Image, Shape},
    console::{failures::Failures, listing::print_listing},
    images::registry::for_image,
    project::targets::ignore_undeployed,
    render::list,
};

pub(crate) async fn run(args: Image, client: &mut Client, options: &ConnectOptions) -> Result<Outcome, Error> {
    match args {
        Image::Tag { reference, name } => library::tag(reference, name, options).await?,
        Image::Inspect { reference, node, format, output } => {
            library::inspect(reference, node, &Shape { format }, output, options).await?;
        }
        Image::History { reference } => library::history(reference, options).await?,
        Image::Save { reference, output, node } => library::save(reference, output, node, options).await?,
        Image::Prune { all, nodes, force } => {
            if all {
                library::confirm_prune_all(&nodes.nodes, force, options).await?;
            }
            library::prune(all, nodes.nodes, options).await?;
        }
        Image::Load { file, nodes } => load::load(&file, nodes, client).await?,
        Image::Import { file, name, change, message, nodes } => {
            let import = wire::ImportImage {
                name: name.unwrap_or_default(),
                message: message.unwrap_or_default(),
                changes: changes(&change)?,
                created: now().to_string(),
            };
            load::import(&file, nodes, import, client).await?;
        }
        Image::Pull { reference, nodes } => {
            let credentials = for_image(&reference);
            let request = wire::PullImageRequest { reference: reference.clone(), nodes: nodes.nodes, credentials };
            for image in crate::images::image_transfer::pull(client, request).await? {
                write_out(&format!("pulled {reference} on {}\n", image.node))?;
            }
        }
        Image::Ls { targets, nodes, listing } => {
            let request = wire::ListImagesRequest { nodes: nodes.nodes };
            let mut images: Vec<ImageInfo> = all(client.list_images(request).await?.into_inner().images)?;
            if !targets.is_empty() {
                let used = find_used_images(&targets, client, options).await?;
                images.retain(|image| used.contains(&image.id));
            }
            print_listing(
                &listing,
                images,
                |image| ImageView::from(image),
                |images, wide| list::images(images, wide, now()),
            )?;
        }
        Image::Rm { references, nodes } => return remove(references, &nodes.nodes, client).await,
    }
    Ok(Outcome::Done)
}

/// The IDs of the images of these services and stacks. An image that no node has yet is omitted.
async fn find_used_images(
    targets: &[String],
    client: &Client,
    options: &ConnectOptions,
) -> Result<BTreeSet<String>, Error> {
    let mut references = BTreeSet::new();
    for target in targets {
        let list = |filter| {
            roster_client::services(client, wire::ListServicesRequest { filter: Some(filter), containers: false })
        };
        let found = lookup::first_that_exists(lookup::readings(target), list).await;
        if let Some((_, listed)) = ignore_undeployed(target, found)? {
            references.extend(all::<_, ServiceView>(listed.services)?.into_iter().map(|view| view.spec.task.image));
        }
    }
    let mut ids = BTreeSet::new();
    for reference in references {
        match library::details(reference, None, options).await {
            Ok((image, ..)) => _ = ids.insert(image.id),
            Err(Error::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(ids)
}

async fn remove(references: Vec<String>, nodes: &[String], client: &mut Client) -> Result<Outcome, Error> {
    let mut failures = Failures::default();
    for reference in references {
        let request = wire::RemoveImageRequest { reference: reference.clone(), nodes: nodes.to_vec() };
        let removed = failures.note(client.remove_image(request).await.map_err(Error::from));
        for node in removed.into_iter().flat_map(|removed| removed.into_inner().nodes) {
            write_out(&format!("removed {reference} from {node}\n"))?;
        }
    }
    failures.finish()
}

fn report(done: &str, images: &[ImageInfo]) -> Result<(), Error> {
    for image in images {
        let name = if image.names.is_empty() { image.id.clone() } else { image.names.join(", ") };
        write_out(&format!("{done} {name} on {}\n", image.node))?;
    }
    Ok(())
}
