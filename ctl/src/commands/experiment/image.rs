//! The load generator's image: a single program, packaged by rctl and sent to the nodes.

use std::{env, fs, path::PathBuf};

use bytes::Bytes;
use roster_client::{Client, all};
use roster_model::report::ImageInfo;
use roster_proto::wire;
use serde_json::json;

use super::generators::PROGRAM;
use crate::{
    commands::image_archive::{self, hex},
    error::Error,
};

/// Environment variable with the generator's path, if it is not next to rctl.
const VARIABLE: &str = "ROSTER_LOAD";

/// Sends the image to the nodes that lack it, and returns its name.
pub(super) async fn provide(client: &mut Client, nodes: &[String]) -> Result<String, Error> {
    let path = program()?;
    let program = fs::read(&path).map_err(|error| Error::io(format!("cannot read {}", path.display()), error))?;
    let name = format!("roster-load:{}", &hex(&program)[..12]);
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
        let header = wire::LoadImageHeader { nodes: lacking, on_demand: false, import: None };
        image_archive::load(client, header, archive).await?;
    }
    Ok(name)
}

fn program() -> Result<PathBuf, Error> {
    if let Some(path) = env::var_os(VARIABLE) {
        return Ok(path.into());
    }
    let own = env::current_exe().map_err(|error| Error::io("cannot determine the path of rctl", error))?;
    let beside = own.with_file_name("roster-load");
    match beside.is_file() {
        true => Ok(beside),
        false => Err(Error::Refused(format!(
            "the load generator is missing: there is no {}. Install it there or set its path in {VARIABLE}, or use your \
             own generator with `load: {{image: ..., command: ...}}`",
            beside.display()
        ))),
    }
}

fn archive(name: &str, program: &[u8]) -> std::io::Result<Bytes> {
    let layer = image_archive::tar(&[(PROGRAM.trim_start_matches('/'), program, 0o755)])?;
    let config = json!({"architecture": architecture(program), "os": "linux", "config": {"Entrypoint": [PROGRAM]}});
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
