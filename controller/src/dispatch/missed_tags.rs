//! Gives a node the image tags that moved while it was unreachable.

use std::time::Duration;

use roster_controller_core::state::{
    MissedTags, MissedTagsChange,
    command::{Command, DataInventory},
};
use roster_model::id::NodeId;
use roster_proto::wire::{self, request::Request};

use super::Dispatcher;
use crate::{cluster::ChangeError, nodes::broker::NodeRequestError};

/// Timeout for a node to move one tag. Its assignments wait meanwhile.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

impl Dispatcher {
    /// Stops at the first failure, such as a full disk. The remaining tags stay recorded.
    pub(super) async fn send_missed_tags(&self, node: &NodeId, tags: &MissedTags) -> Result<(), ChangeError> {
        let mut found = DataInventory::default();
        for (tag, image) in tags {
            let request = Request::ImageName(wire::ImageName { image: image.clone(), names: vec![tag.clone()] });
            let moved = async { self.broker.request(node, request).await?.images().await };
            let moved = tokio::time::timeout(RESPONSE_TIMEOUT, moved).await;
            if let Err(error) = moved.unwrap_or_else(|_| Err(NodeRequestError::Stalled(node.clone()))) {
                tracing::warn!(%node, tag, %error, "cannot move a tag on the node, which may use an older image");
                break;
            }
            found.missed_tags.push(MissedTagsChange::Applied {
                node: node.clone(),
                tag: tag.clone(),
                image: image.clone(),
            });
        }
        if found.is_empty() { Ok(()) } else { self.cluster.change(Command::NoteFindings { found }).await.map(drop) }
    }
}
