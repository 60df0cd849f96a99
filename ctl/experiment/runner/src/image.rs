//! The load generator's image: a single program, which the nodes supply, or else rctl uploads.

use std::{env, fs, path::Path};

use bytes::Bytes;
use futures::future::try_join_all;
use roster_client::{Client, ConnectOptions, Transport, all};
use roster_ctl_common::{
    error::Error,
    image_archive::{self, hex},
};
use roster_model::{collect::CollectBTree, probe::GENERATOR, report::ImageInfo};
use roster_proto::wire::{self, checks_client::ChecksClient};
use serde_json::json;
use tonic::{Code, Status};

/// Environment variable with the path of a generator to use instead of the nodes' own.
const VARIABLE: &str = "ROSTER_LOAD";

/// Ensures that the nodes have the image, and returns its name.
pub async fn provide(client: &mut Client, options: &ConnectOptions, nodes: &[String]) -> Result<String, Error> {
    if let Some(path) = env::var_os(VARIABLE) {
        return upload(client, Path::new(&path), nodes).await;
    }
    let status = match make_on_nodes(&roster_client::connected(options).await?, nodes).await {
        Ok(name) => return Ok(name),
        Err(status) => status,
    };
    let reason = match status.code() {
        // An agent lacks the program.
        Code::InvalidArgument | Code::FailedPrecondition => status.message(),
        _ => return Err(status.into()),
    };
    let own = env::current_exe().map_err(|error| Error::io("cannot determine the path of rctl", error))?;
    let path = own.with_file_name("roster-load");
    if !path.is_file() {
        return Err(Error::Refused(format!(
            "the nodes cannot supply the load generator ({reason}), and there is no {}: set {VARIABLE} to \
             the path of a roster-load that runs on the nodes",
            path.display()
        )));
    }
    upload(client, &path, nodes).await
}

/// Each node makes the image from its own program, so the one name works on all architectures.
async fn make_on_nodes(transport: &Transport, nodes: &[String]) -> Result<String, Status> {
    let make = |node: &str, name: &str| {
        let request = wire::ProbeImageRequest { node: node.to_owned(), name: name.to_owned() };
        let mut client = ChecksClient::new(transport.clone());
        async move { client.make_generator_image(request).await.map(|response| response.into_inner().id) }
    };
    // The name depends on the images' IDs, so that it never refers to a copy from before an upgrade.
    let ids = try_join_all(nodes.iter().map(|node| make(node, ""))).await?.into_iter().collect_set();
    let name = image_name(String::from_iter(ids).as_bytes());
    try_join_all(nodes.iter().map(|node| make(node, &name))).await?;
    Ok(name)
}

fn image_name(content: &[u8]) -> String {
    format!("roster-load:{}", &hex(content)[..12])
}

/// Sends an image of the program at `path` to the nodes that lack it.
async fn upload(client: &mut Client, path: &Path, nodes: &[String]) -> Result<String, Error> {
    let program = fs::read(path).map_err(|error| Error::io(format!("cannot read {}", path.display()), error))?;
    let name = image_name(&program);
    let request = wire::ListImagesRequest { nodes: nodes.to_vec() };
    let there: Vec<ImageInfo> = all(client.list_images(request).await?.into_inner().images)?;
    let has_it = |node: &String| {
        let is_it = |image: &&ImageInfo| image.names.iter().any(|known| known.ends_with(&name));
        there.iter().filter(is_it).any(|image| image.node.as_str() == node)
    };
    let lacking: Vec<String> = nodes.iter().filter(|node| !has_it(node)).cloned().collect();
    if !lacking.is_empty() {
        let archive =
            archive(&name, &program).map_err(|error| Error::io("cannot build the generator's image", error))?;
        let header = wire::LoadImageHeader { nodes: lacking, ..Default::default() };
        image_archive::load(client, header, archive).await?;
    }
    Ok(name)
}

fn archive(name: &str, program: &[u8]) -> std::io::Result<Bytes> {
    let layer = image_archive::tar(&[(GENERATOR.trim_start_matches('/'), program, 0o755)])?;
    let config = json!({"architecture": architecture(program), "os": "linux", "config": {"Entrypoint": [GENERATOR]}});
    image_archive::archive(name, &image_archive::config(config, &layer), &layer)
}

/// The OCI architecture name, from the ELF header's `e_machine`, because the program may be built for other machines.
fn architecture(program: &[u8]) -> &'static str {
    match program.get(18..20) {
        Some([0xb7, 0]) => "arm64",
        Some([0xf3, 0]) => "riscv64",
        _ => "amd64",
    }
}
