//! Plain containers, as `rctl run IMAGE` and `docker run` create them.
//!
//! A plain container is stored as a service with one slot, in the stack [`StackName::of_containers`]. Each start is a new
//! task, always on the same node and on the same files.
//!
//! [`StackName::of_containers`]: crate::id::StackName::of_containers

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    id::{ContainerId, ContainerName, NodeId},
    spec::is_default,
};

/// What a plain container has in addition to a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Container {
    pub id: ContainerId,
    pub name: ContainerName,
    /// The node that has its files.
    pub node: NodeId,
    /// The image as the user named it. The spec has the image's ID.
    pub image: String,
    /// The request of the Docker API that created it, as JSON, because clients expect to read back what they wrote.
    #[serde(default, skip_serializing_if = "is_default")]
    pub request: String,
    /// Replaces the spec's grace period for the stop in progress.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stop_grace: Option<Duration>,
    /// Its anonymous volumes are removed with it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub remove_volumes: bool,
    /// The name of the user who created it, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub creator: Option<String>,
}
