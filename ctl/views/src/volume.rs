//! Volumes.

use std::collections::BTreeMap;

use roster_model::{
    collect::CollectBTree,
    report::{CopyView, VolumeView},
};
use serde::Serialize;

#[derive(Debug, Serialize)]
pub struct VolumeDocument {
    pub name: String,
    pub driver: &'static str,
    /// The same keys as in a Compose file.
    pub driver_opts: BTreeMap<&'static str, String>,
    pub labels: BTreeMap<String, String>,
    pub stack: Option<String>,
    pub services: Vec<String>,
    /// The nodes that have the volume's data.
    pub nodes: Vec<String>,
    /// The nodes that have data under this name that the cluster has no record of.
    pub unknown_on: Vec<String>,
    /// The path on each node.
    pub mountpoints: BTreeMap<String, String>,
    /// The size on each node, if it was measured.
    pub size: BTreeMap<String, u64>,
    pub created: Option<String>,
    /// The user who created it, or the volume of a copy, if that is known.
    pub creator: Option<String>,
    /// The node that it is being moved to.
    pub moving_to: Option<String>,
    /// It is a project directory with only the sent files, so its replicas can leave their node.
    pub as_sent: bool,
    /// For a snapshot or another copy: its volume.
    pub copy_of: Option<String>,
    /// For a copy: `incoming`, `old`, `kept`, `automatic`, `expired` or `discarded`.
    pub copy_role: Option<&'static str>,
    /// For a copy: why it exists, and the time of its data.
    pub copy_reason: Option<String>,
    pub copied: Option<String>,
    /// For a volume: the node of its newest default copy or snapshot on another node, and the time of that data.
    pub remote_copy_on: Option<String>,
    pub remote_copy_time: Option<String>,
    /// Why it has no such copy, or why that is not being updated.
    pub copy_obstacle: Option<String>,
}

impl From<&VolumeView> for VolumeDocument {
    fn from(view: &VolumeView) -> Self {
        let options = view.spec.file_system.iter().flat_map(|mounted| {
            [
                ("type", mounted.kind.clone()),
                ("o", mounted.options_without_password()),
                ("device", mounted.device.clone()),
            ]
        });
        Self {
            name: view.name.to_string(),
            driver: "local",
            driver_opts: options.filter(|(_, value)| !value.is_empty()).collect_map(),
            labels: view.spec.labels.clone(),
            stack: view.stack.as_ref().map(ToString::to_string),
            services: view.services.iter().map(ToString::to_string).collect(),
            nodes: view.nodes.iter().map(ToString::to_string).collect(),
            unknown_on: view.unknown().map(|here| here.node.to_string()).collect(),
            mountpoints: view.here.iter().map(|here| (here.node.to_string(), here.path.clone())).collect_map(),
            size: view.here.iter().filter_map(|here| Some((here.node.to_string(), here.bytes?))).collect_map(),
            created: view.is_recorded().then(|| view.created.to_string()),
            creator: view.creator.clone(),
            as_sent: view.is_as_sent,
            moving_to: view.moving_to.as_ref().map(ToString::to_string),
            copy_of: view.copy.as_ref().map(|copy| copy.of.to_string()),
            copy_role: view.copy.as_ref().map(|copy| copy.role.name()),
            copy_reason: view.copy.as_ref().map(CopyView::description),
            copied: view.copy.as_ref().map(|copy| copy.since.to_string()),
            remote_copy_on: view.remote_copy.as_ref().map(|copy| copy.node.to_string()),
            remote_copy_time: view.remote_copy.as_ref().map(|copy| copy.since.to_string()),
            copy_obstacle: view.copy_obstacle.clone(),
        }
    }
}
