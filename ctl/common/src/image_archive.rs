//! Creates images of one layer in memory, and loads them into the cluster.

use std::io::{self, Write};

use bytes::Bytes;
use roster_archive::image::ImageArchive;
use roster_client::Client;
use roster_proto::wire::{self, load_image_request::Part};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::{error::Error, upload::CHUNK};

/// The image configuration with these fields and this layer. Its digest is the image's ID.
pub fn config(mut fields: Value, layer: &[u8]) -> String {
    // The keys are sorted, so that the ID does not depend on whether serde_json preserves their order.
    fields["rootfs"] = json!({"diff_ids": [format!("sha256:{}", hex(layer))], "type": "layers"});
    fields.to_string()
}

/// An image archive in the format of `docker save`.
pub fn archive(name: &str, config: &str, layer: &[u8]) -> io::Result<Bytes> {
    archive_with_layer_name(name, config, "layer.tar", layer)
}

/// Like [`archive`], with this file name for the layer.
pub fn archive_with_layer_name(name: &str, config: &str, layer_name: &str, layer: &[u8]) -> io::Result<Bytes> {
    let mut bytes = Vec::new();
    let config = ("config.json", config.as_bytes());
    let mut archive = ImageArchive::begin(&mut bytes, &[name.to_owned()], config, &[layer_name])?;
    archive.add(layer_name, layer.len() as u64, |to| to.write_all(layer))?;
    archive.finish()?;
    Ok(bytes.into())
}

/// Each file is its path, content and mode.
pub fn tar(files: &[(&str, &[u8], u32)]) -> io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(Vec::new());
    for (path, data, mode) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(data.len() as u64);
        header.set_mode(*mode);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        archive.append_data(&mut header, path, *data)?;
    }
    archive.into_inner()
}

/// The SHA-256 digest in hexadecimal.
pub fn hex(data: &[u8]) -> String {
    hex::encode(Sha256::digest(data))
}

/// Returns the problems of nodes that did not get the image.
pub async fn load(client: &mut Client, header: wire::LoadImageHeader, archive: Bytes) -> Result<Vec<String>, Error> {
    let chunks =
        (0..archive.len()).step_by(CHUNK).map(|at| Part::Data(archive.slice(at..archive.len().min(at + CHUNK))));
    let parts = std::iter::once(Part::Header(header)).chain(chunks);
    let messages: Vec<_> = parts.map(|part| wire::LoadImageRequest { part: Some(part) }).collect();
    Ok(client.load_image(futures::stream::iter(messages)).await?.into_inner().problems)
}
