//! `image load|import|pull|ls|rm`.

mod library;

use std::{collections::BTreeSet, path::Path};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use roster_client::{Client, ConnectOptions, all, now};
use roster_model::{
    id::NodeId,
    node::{Node, NodeState},
    report::ImageInfo,
};
use roster_proto::wire::{self, load_image_request::Part};
use roster_views::image::ImageView;
use tokio::io::AsyncRead;
use tokio_util::io::ReaderStream;

use super::{build::short, containers::commit::changes, node, print_listing, unknown, write_out};
use crate::{
    cli::{Image, Shape},
    error::{Error, Outcome},
    registry::for_image,
    render::{self, list, style::BUSY},
};

/// Well below gRPC's 4 MiB message limit, and large enough that the overhead is negligible.
const CHUNK: usize = 256 << 10;

pub(super) async fn run(args: Image, client: &mut Client, wishes: &ConnectOptions) -> Result<Outcome, Error> {
    match args {
        Image::Tag { reference, name } => library::tag(reference, name, wishes).await?,
        Image::Inspect { reference, node, format } => {
            library::inspect(reference, node, &Shape { format }, wishes).await?;
        }
        Image::History { reference } => library::history(reference, wishes).await?,
        Image::Save { reference, output, node } => library::save(reference, output, node, wishes).await?,
        Image::Prune { all, nodes } => library::prune(all, nodes.nodes, wishes).await?,
        Image::Load { file, nodes } => load(&file, nodes, None, client).await?,
        Image::Import { file, name, change, message, nodes } => {
            let import = wire::ImportImage {
                name: name.unwrap_or_default(),
                message: message.unwrap_or_default(),
                changes: changes(&change)?,
                created: now().to_string(),
            };
            load(&file, nodes, Some(import), client).await?;
        }
        Image::Pull { reference, nodes } => {
            let credentials = for_image(&reference)?;
            let request = wire::PullImageRequest { reference: reference.clone(), nodes: nodes.nodes, credentials };
            for image in super::registry::pull(client, request).await? {
                write_out(&format!("pulled {reference} on {}\n", image.node))?;
            }
        }
        Image::Ls { nodes, listing } => {
            let request = wire::ListImagesRequest { nodes: nodes.nodes };
            let images: Vec<ImageInfo> = all(client.list_images(request).await?.into_inner().images)?;
            print_listing(
                &listing,
                images,
                |image| ImageView::from(image),
                |images, wide| list::images(images, wide, now()),
            )?;
        }
        Image::Rm { references, nodes } => remove(references, &nodes.nodes, client).await?,
    }
    Ok(Outcome::Done)
}

/// As in Docker, a failure to remove one image does not stop the others from being removed.
async fn remove(references: Vec<String>, nodes: &[String], client: &mut Client) -> Result<(), Error> {
    let mut failure = None;
    for reference in references {
        let request = wire::RemoveImageRequest { reference: reference.clone(), nodes: nodes.to_vec() };
        match client.remove_image(request).await {
            Ok(removed) => {
                for node in removed.into_inner().nodes {
                    write_out(&format!("removed {reference} from {node}\n"))?;
                }
            }
            // `main` prints the last error.
            Err(status) => {
                if let Some(earlier) = failure.replace(Error::from(status)) {
                    anstream::eprintln!("{}", render::error(&earlier));
                }
            }
        }
    }
    failure.map_or(Ok(()), Err)
}

/// Uploads an image archive, or with `import` a filesystem archive.
async fn load(
    file: &Path,
    nodes: Vec<String>,
    import: Option<wire::ImportImage>,
    client: &mut Client,
) -> Result<(), Error> {
    let archive = open(file).await?;
    let message = |part| wire::LoadImageRequest { part: Some(part) };
    let is_import = import.is_some();
    let header = message(Part::Header(wire::LoadImageHeader { nodes, on_demand: true, import }));
    let (parts, failure) = pieces(archive, header, move |data| message(Part::Data(data)));
    let answer = match is_import {
        true => client.import_image(parts).await.map_err(|status| unknown(status, "import images")),
        false => client.load_image(parts).await.map_err(Error::from),
    };
    // A read error matters more than the controller's complaint about the truncated archive.
    if let Ok(error) = failure.await {
        return Err(Error::io(format!("cannot read {}", file.display()), error));
    }
    let answer = answer?.into_inner();
    let images: Vec<ImageInfo> = all(answer.images)?;
    report(if is_import { "imported" } else { "loaded" }, &images)?;
    report_distribution(&images, &answer.problems, client).await
}

/// Prints any problems, and how the nodes without the image will get it.
pub(super) async fn report_distribution(
    images: &[ImageInfo],
    problems: &[String],
    client: &mut Client,
) -> Result<(), Error> {
    warn_of(problems);
    let has_it: BTreeSet<&NodeId> = images.iter().map(|image| &image.node).collect();
    let nodes = node::listed(client).await?.nodes;
    let without = nodes.iter().filter(|node| !has_it.contains(&node.id));
    let (ready, away): (Vec<&Node>, Vec<&Node>) = without.partition(|node| node.state == NodeState::Ready);
    if !ready.is_empty() {
        anstream::eprintln!("Other nodes fetch the image from there when they need it.");
    }
    if !away.is_empty() {
        anstream::eprintln!("{BUSY}warning:{BUSY:#} {}", unreachable_warning(&away, images));
    }
    Ok(())
}

pub(super) fn warn_of(problems: &[String]) {
    problems.iter().for_each(|problem| anstream::eprintln!("{BUSY}warning:{BUSY:#} {problem}"));
}

/// The warning for unreachable nodes, which do not learn about the moved tags.
fn unreachable_warning(away: &[&Node], images: &[ImageInfo]) -> String {
    let names: Vec<&str> = away.iter().map(|node| node.id.as_str()).collect();
    let (they, go, are) = if names.len() == 1 { ("it", "goes", "it is") } else { ("they", "go", "they are") };
    let tags = images.iter().flat_map(|image| image.names.iter().map(move |name| (name, image)));
    let again: BTreeSet<String> = tags
        .filter(|(name, _)| !name.contains('@'))
        .map(|(name, image)| format!("rctl image tag {} {name}", short(&image.id)))
        .collect();
    format!(
        "{} could not be reached, so {they} {go} on using any older image of that name. When {are} Ready: {}",
        names.join(", "),
        again.into_iter().collect::<Vec<_>>().join(" && "),
    )
}

fn report(done: &str, images: &[ImageInfo]) -> Result<(), Error> {
    for image in images {
        let name = if image.names.is_empty() { image.id.clone() } else { image.names.join(", ") };
        write_out(&format!("{done} {name} on {}\n", image.node))?;
    }
    Ok(())
}

pub(super) async fn open(file: &Path) -> Result<Box<dyn AsyncRead + Send + Unpin>, Error> {
    if file == Path::new("-") {
        return Ok(Box::new(tokio::io::stdin()));
    }
    let archive = tokio::fs::File::open(file)
        .await
        .map_err(|error| Error::io(format!("cannot open the archive {}", file.display()), error))?;
    Ok(Box::new(archive))
}

type Failure = tokio::sync::oneshot::Receiver<std::io::Error>;

/// Streams the header, then the archive. A read error ends the stream early and is sent to the returned receiver.
pub(super) fn pieces<M: Send + 'static>(
    archive: Box<dyn AsyncRead + Send + Unpin>,
    header: M,
    data: impl Fn(Bytes) -> M + Send + 'static,
) -> (impl Stream<Item = M> + Send + 'static, Failure) {
    let (tell, failure) = tokio::sync::oneshot::channel();
    let mut tell = Some(tell);
    let rest = ReaderStream::with_capacity(archive, CHUNK)
        .map(move |chunk| match chunk {
            Ok(piece) => Some(data(piece)),
            Err(error) => {
                if let Some(tell) = tell.take() {
                    // Fails only if the call has already failed.
                    let _ = tell.send(error);
                }
                None
            }
        })
        .take_while(|part| std::future::ready(part.is_some()))
        .filter_map(std::future::ready);
    (futures::stream::once(std::future::ready(header)).chain(rest), failure)
}
