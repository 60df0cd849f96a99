//! The agent's part in `rctl cluster check`, and the images of the probe and the load generator.

use std::{
    env, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use roster_agent_image::{Image, ImageStore, Wanted};
use roster_agent_network::Network;
use roster_model::time::Timestamp;
use roster_proto::wire;
use roster_util::{disk_space, error::chain};

use crate::session::Failure;

#[derive(Debug)]
pub struct Examiner {
    pub network: Arc<Network>,
    pub data_dir: PathBuf,
    pub image_port: u16,
}

impl Examiner {
    pub(super) async fn examine(&self) -> Result<wire::HostState, Failure> {
        let began = Timestamp::from(SystemTime::now()).0;
        let data_dir = self.data_dir.display().to_string();
        let room = disk_space::room(&self.data_dir)
            .map_err(|error| Failure::Unavailable(format!("cannot measure the disk of {data_dir}: {error}")))?;
        let firewall = self.network.firewall_warnings().await.map_err(|error| Failure::Unavailable(chain(&error)))?;
        let dns_servers = self.network.dns_servers().map_err(|error| Failure::Unavailable(chain(&error)))?;
        Ok(wire::HostState {
            began,
            data_dir,
            disk_free: room.free,
            disk_reserve: room.reserve,
            sync_latency: None,
            image_port: self.image_port.into(),
            bridge_subnet: self.network.bridge_subnet().to_string(),
            dns_servers: dns_servers.iter().map(ToString::to_string).collect(),
            firewall: firewall
                .into_iter()
                .map(|it| wire::FirewallWarning { cause: it.cause, remedy: it.remedy })
                .collect(),
            ended: Timestamp::from(SystemTime::now()).0,
        })
    }
}

pub(super) async fn make_program_image(images: &ImageStore, path: &str, name: String) -> Result<Image, Failure> {
    let own = env::current_exe().map_err(|error| Failure::Unavailable(format!("cannot find own program: {error}")))?;
    let file_name = path.trim_start_matches('/');
    let program = own.with_file_name(file_name);
    let layer = layer(&program, file_name)
        .await
        .map_err(|error| Failure::Precondition(format!("cannot read {}: {error}", program.display())))?;
    // With a fixed time, nodes with the same program make the same image.
    let created = Timestamp(0).to_string();
    let entrypoint = wire::image_change::Change::Entrypoint(wire::StringList { values: vec![path.to_owned()] });
    let changes = vec![wire::ImageChange { change: Some(entrypoint) }];
    let wanted = Wanted { name, message: String::new(), author: String::new(), created, changes };
    Ok(images.import(wanted, io::Cursor::new(layer)).await?)
}

async fn layer(program: &Path, file_name: &str) -> io::Result<Vec<u8>> {
    let data = tokio::fs::read(program).await?;
    let mut header = tar::Header::new_gnu();
    header.set_size(data.len() as u64);
    header.set_mode(0o755);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    let mut archive = tar::Builder::new(Vec::new());
    archive.append_data(&mut header, file_name, &data[..])?;
    archive.into_inner()
}
