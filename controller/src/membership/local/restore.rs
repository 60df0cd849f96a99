//! Restores a cluster from a backup. This controller becomes its only member, under the cluster's old id and CA, so
//! that agents and users trust it.

use std::time::SystemTime;

use bytes::Bytes;
use roster_controller_core::state::{ClusterState, controllers::ControllerInfo};
use roster_model::id::PeerId;
use roster_proto::wire;
use roster_util::task::blocking;
use tonic::Streaming;

use super::{
    Local, LocalError, LocalRole,
    backup::{self, BackupError, MAX_BACKUP},
};
use crate::host::data_dir::Step;

impl Local {
    pub(super) async fn restore_cluster(
        self,
        mut parts: Streaming<wire::RestoreRequest>,
    ) -> Result<wire::RestoreResponse, LocalError> {
        let first = next(&mut parts).await?.unwrap_or_default();
        self.refuse_unless_free(first.force).await?;
        let (name, address) = (self.name(&first.name)?, self.address(&first.address, &[]).await?);
        let bytes = receive(first.data, parts).await?;
        let (header, state) = blocking(move || backup::read(&bytes)).await?;
        let cluster = header.cluster.clone().ok_or(BackupError::NoCluster)?;
        let now = SystemTime::now().into();
        let id = PeerId(rand::random::<u64>().max(1));
        let me = ControllerInfo {
            id,
            name,
            address,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            protocol: *self.config.protocols.end(),
            spare: false,
            leaving: false,
            silent_since: None,
            joined: now,
        };
        let (services, nodes) = (state.services.len(), state.nodes.len());
        // Users are told to empty these, which must not include this host.
        let others = state.controllers.values().filter(|known| known.name != me.name && known.address != me.address);
        let mut forgotten: Vec<_> = others.map(|known| known.name.to_string()).collect();
        forgotten.sort();
        let mut state = state.restored(me, now);
        let key = header.key();
        let without_files = key.is_none() && !state.files.is_empty();
        if key.is_none() {
            state.forget_files();
        }
        let version = state.version;
        self.close_store().await;
        let home = self.home.clone();
        let made = blocking(move || {
            home.empty()?;
            home.pass(Step::RestoreEmptied)?;
            if let Some(key) = &key {
                home.write_key(&key.id(), key.bytes())?;
            }
            roster_controller_raft::restore::<ClusterState>(home.dir(), Some(id), version, &state.encode())?;
            Ok::<_, LocalError>(home.pass(Step::RestoreWritten)?)
        });
        let made = made.await;
        // Restart even after a failure, because the store is closed.
        self.life.request_restart();
        made?;
        tracing::info!(%cluster, backed_up_at = %header.at, by = header.release, %version, "restored a cluster");
        Ok(wire::RestoreResponse {
            cluster: cluster.to_string(),
            version: version.0,
            backed_up_at: header.at.0,
            backed_up_version: header.version.0,
            release: header.release,
            services: u32::try_from(services).unwrap_or(u32::MAX),
            nodes: u32::try_from(nodes).unwrap_or(u32::MAX),
            forgotten,
            without_files,
        })
    }

    /// Data may be discarded only with `force`, and a cluster that continues elsewhere must not also continue here.
    async fn refuse_unless_free(&self, force: bool) -> Result<(), LocalError> {
        let LocalRole::Member(cluster, _) = &self.here else {
            return if force { Ok(()) } else { self.refuse_unless_blank("restore").await };
        };
        let state = cluster.read();
        if force && state.controllers.len() <= 1 {
            return Ok(());
        }
        Err(LocalError::Member { verb: "restore", cluster: state.security.cluster.clone() })
    }
}

async fn next(parts: &mut Streaming<wire::RestoreRequest>) -> Result<Option<wire::RestoreRequest>, LocalError> {
    parts.message().await.map_err(|status| LocalError::Stream(Box::new(status)))
}

async fn receive(first: Bytes, mut parts: Streaming<wire::RestoreRequest>) -> Result<Vec<u8>, LocalError> {
    let mut bytes = Vec::from(first);
    while let Some(part) = next(&mut parts).await? {
        if bytes.len() + part.data.len() > MAX_BACKUP {
            return Err(LocalError::TooLarge(MAX_BACKUP));
        }
        bytes.extend_from_slice(&part.data);
    }
    Ok(bytes)
}
