//! `image load` and `image import`.

use std::{
    io::{self, SeekFrom},
    ops::Range,
    path::Path,
};

use roster_client::{Client, all};
use roster_ctl_common::{
    error::Error,
    upload::{open, pieces},
};
use roster_model::report::ImageInfo;
use roster_proto::wire::{self, load_image_request::Part};
use roster_util::task::blocking;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncSeekExt};
use tonic::Code;

use super::{archive::ArchiveIndex, report};
use crate::images::distribution::report_distribution;

type Upload = Box<dyn AsyncRead + Send + Unpin>;

/// Uploads an image archive, without the layers that the nodes have.
pub(super) async fn load(file: &Path, nodes: Vec<String>, client: &mut Client) -> Result<(), Error> {
    let mut header = wire::LoadImageHeader { nodes, on_demand: true, ..Default::default() };
    let mut archive = open(file).await?;
    let path = file.to_owned();
    if let Some(index) = blocking(move || ArchiveIndex::read(&path)).await {
        let found = find_layers(&index, &header.nodes, client).await?;
        if !found.layers.is_empty() {
            let ranges = index.ranges_without(&found.layers);
            archive = open_ranges(file, ranges).await.map_err(|error| cannot_read(file, error))?;
            header.holders = found.nodes;
        }
    }
    upload(file, archive, header, client).await
}

/// Uploads a tar archive of files, which becomes an image.
pub(super) async fn import(
    file: &Path,
    nodes: Vec<String>,
    import: wire::ImportImage,
    client: &mut Client,
) -> Result<(), Error> {
    let header = wire::LoadImageHeader { nodes, on_demand: true, import: Some(import), ..Default::default() };
    upload(file, open(file).await?, header, client).await
}

async fn find_layers(
    index: &ArchiveIndex,
    nodes: &[String],
    client: &mut Client,
) -> Result<wire::FindLayersResponse, Error> {
    let request = wire::FindLayersRequest { nodes: nodes.to_vec(), layers: index.chain_ids() };
    match client.find_layers(request).await {
        Ok(found) => Ok(found.into_inner()),
        // During an upgrade, the controller may lack this call.
        Err(status) if status.code() == Code::Unimplemented => Ok(wire::FindLayersResponse::default()),
        Err(status) => Err(status.into()),
    }
}

/// Reads these parts of the file, one after the other.
async fn open_ranges(file: &Path, ranges: Vec<Range<u64>>) -> io::Result<Upload> {
    let mut joined: Upload = Box::new(tokio::io::empty());
    for range in ranges {
        let mut part = tokio::fs::File::open(file).await?;
        part.seek(SeekFrom::Start(range.start)).await?;
        joined = Box::new(joined.chain(part.take(range.end - range.start)));
    }
    Ok(joined)
}

async fn upload(file: &Path, archive: Upload, header: wire::LoadImageHeader, client: &mut Client) -> Result<(), Error> {
    let is_import = header.import.is_some();
    let message = |part| wire::LoadImageRequest { part: Some(part) };
    let (parts, failure) = pieces(archive, message(Part::Header(header)), move |data| message(Part::Data(data)));
    let answer = if is_import { client.import_image(parts).await } else { client.load_image(parts).await };
    // A read error matters more than the controller's complaint about the truncated archive.
    if let Ok(error) = failure.await {
        return Err(cannot_read(file, error));
    }
    let answer = answer?.into_inner();
    let images: Vec<ImageInfo> = all(answer.images)?;
    report(if is_import { "imported" } else { "loaded" }, &images)?;
    report_distribution(&images, &answer.problems, client).await
}

fn cannot_read(file: &Path, error: io::Error) -> Error {
    Error::io(format!("cannot read {}", file.display()), error)
}
