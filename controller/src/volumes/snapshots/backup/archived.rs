//! Copies the volumes that nothing writes to, each as one archive and without a pause.
//!
//! Such a volume has the same data from before its archive until after the other items were copied, which its
//! fingerprint proves. So it has the data of their moment too.

use roster_model::id::NodeId;
use roster_proto::wire::{self, volume_request::Request};

use super::Copies;
use crate::volumes::{
    snapshots::{Snapshots, attempt::content},
    survey,
    volume_transfer::Failure,
};

/// A volume whose files have not changed recently.
pub(super) struct IdleVolume {
    pub node: NodeId,
    pub place: wire::VolumePlace,
    pub fingerprint: String,
}

impl IdleVolume {
    /// Has the volume's node store its archive. `None` if that fails, for example for lack of space.
    pub(super) async fn archive(
        &self,
        snapshots: &Snapshots,
        item: &wire::DataItem,
    ) -> Result<Option<Copies>, Failure> {
        let copies = snapshots.hold_copies(&self.node, std::slice::from_ref(item)).await?;
        let (_, copy) = &copies.items[0];
        let order = wire::ArchiveVolume { volume: Some(self.place.clone()), copy: copy.to_string(), bytes: item.bytes };
        let Err(error) = survey::send_query(&snapshots.broker, &self.node, Request::ArchiveVolume(order)).await else {
            return Ok(Some(copies));
        };
        tracing::info!(volume = self.place.name, %error, "cannot archive a volume; copying its files instead");
        copies.release().await?;
        Ok(None)
    }

    pub(super) async fn check_unchanged(&self, snapshots: &Snapshots) -> Result<(), Failure> {
        if content(snapshots, &self.node, &self.place).await?.fingerprint.as_ref() == Some(&self.fingerprint) {
            return Ok(());
        }
        Err(Failure::Transient(format!("volume {} was written to meanwhile", self.place.name)))
    }
}
