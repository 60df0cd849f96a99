//! Reaches project files on the nodes, through a controller.

use std::{os::unix::ffi::OsStringExt, path::Path, time::Duration};

use futures::{StreamExt, TryFutureExt};
use roster_client::{ConnectOptions, Volumes};
use roster_ctl_common::error::Error;
use roster_project_files::{
    Error as FilesError,
    listing::Listing,
    remote::{Channel, Remote, Responses},
};
use roster_proto::wire::{self, project_files_request::Location};
use tonic::{Code, Response, Status};

use crate::mounts::StoredMount;

/// The limit for a comparison that an apply can do without. Its node may have just failed.
pub(crate) const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub struct NodeFiles(pub(crate) Volumes);

impl Channel for NodeFiles {
    fn call(&self, request: wire::ProjectFilesRequest) -> Responses {
        let mut volumes = self.0.clone();
        async move { volumes.project_files(request).await.map(Response::into_inner) }.try_flatten_stream().boxed_local()
    }
}

impl NodeFiles {
    pub async fn connect(options: &ConnectOptions) -> Result<Self, Error> {
        Ok(Self(roster_client::volumes(options).await?))
    }

    /// An empty `node` means any that has the directory.
    pub fn stored(&self, mount: &StoredMount, node: &str) -> Remote<'_> {
        let mut remote = self.remote(Location::Volume(mount.volume.to_string()), node);
        remote.location.subpath = mount.subpath().into_os_string().into_vec().into();
        remote
    }

    /// Tells the volume's present data from other data under the same name.
    pub async fn identity(&self, mount: &StoredMount) -> Result<String, Error> {
        let name = mount.volume.to_string();
        let request = wire::ListVolumesRequest { names: vec![name.clone()], ..Default::default() };
        let volumes = self.0.clone().list(request).await?.into_inner().volumes;
        let Some(volume) = volumes.iter().find(|volume| volume.name == name) else { return Ok(String::new()) };
        let epoch = volume.here.iter().filter_map(|here| here.epoch).max().unwrap_or_default();
        Ok(format!("{}-{epoch}", volume.created))
    }

    pub fn host_path(&self, path: &Path, node: &str) -> Remote<'_> {
        self.remote(Location::HostPath(path.display().to_string()), node)
    }

    /// `None` if no node can list the image.
    pub(crate) async fn list_image(&self, id: &str) -> Option<Listing> {
        optional(self.remote(Location::Image(id.to_owned()), "").list()).await.ok()
    }

    pub(crate) async fn has_image(&self, id: &str, node: &str) -> bool {
        optional(self.remote(Location::Image(id.to_owned()), node).inspect(&["".into()].into())).await.is_ok()
    }

    fn remote(&self, location: Location, node: &str) -> Remote<'_> {
        let location =
            wire::ProjectFilesRequest { location: Some(location), node: node.to_owned(), ..Default::default() };
        Remote { channel: self, location }
    }
}

/// Gives up after [`OPTIONAL_TIMEOUT`].
pub(crate) async fn optional<T>(request: impl Future<Output = Result<T, FilesError>>) -> Result<T, FilesError> {
    let result = tokio::time::timeout(OPTIONAL_TIMEOUT, request).await;
    result.unwrap_or_else(|_| Err(Status::deadline_exceeded("its node does not respond").into()))
}

pub(crate) fn has_code(error: &FilesError, codes: &[Code]) -> bool {
    matches!(error, FilesError::Node(status) if codes.contains(&status.code()))
}
