//! Refuses to send a new spec to a cluster that is not upgraded yet.
//!
//! A leader of this release refuses such a request itself. An older leader would accept it, and drop the fields that it
//! does not know.

use std::sync::atomic::Ordering;

use roster_model::{
    protocol::PROTOCOL,
    release::{Release, upgrade_first},
};
use roster_proto::wire::{self, cluster_client::ClusterClient, control_client::ControlClient};
use tonic::Status;

use super::Transport;

/// Whether the transport checks every call of this method. For `Apply` and `PutService`, the plan decides.
pub(super) fn always_stores_spec(path: &str) -> bool {
    matches!(path.strip_prefix("/roster.v1.Containers/"), Some("Run" | "Create"))
}

pub(crate) fn is_outdated(protocol: u32) -> bool {
    protocol < PROTOCOL
}

impl Transport {
    /// Fails if a controller is older than this client. A success is remembered, because a cluster cannot be
    /// downgraded.
    pub async fn require_upgraded(&self) -> Result<(), Status> {
        if self.0.is_upgraded.load(Ordering::Relaxed) {
            return Ok(());
        }
        let (mut cluster, mut control) = (ClusterClient::new(self.clone()), ControlClient::new(self.clone()));
        let (status, version) =
            tokio::try_join!(cluster.status(wire::ClusterStatusRequest {}), control.version(wire::VersionRequest {}))?;
        if let Some(refusal) = refusal(&status.get_ref().controllers, &version.get_ref().version) {
            return Err(Status::failed_precondition(refusal));
        }
        self.0.is_upgraded.store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// `version` is that of the connected controller. A standalone one is not among the `controllers`.
fn refusal(controllers: &[wire::Controller], version: &str) -> Option<String> {
    match controllers.iter().min_by_key(|controller| controller.protocol) {
        Some(oldest) => is_outdated(oldest.protocol).then(|| upgrade_first(&oldest.name, &oldest.release)),
        None => (Release::of(version) < Release::current()).then(|| upgrade_first("at this endpoint", version)),
    }
}

#[cfg(test)]
mod tests;
