//! What the controller tells people: services as they are, plans before they happen, events as they come.

use std::{collections::BTreeMap, net::Ipv4Addr, path::PathBuf};

use serde::{Deserialize, Serialize};

use crate::{
    assignment::PublishedPort,
    cause::Cause,
    id::{ControllerName, NetworkName, NodeId, ServiceId, ServiceName, Slot, StackName, TaskId, Version, VolumeName},
    spec::{FileId, NetworkSpec, ServiceSpec, VolumeSpec},
    subnet::Subnet,
    time::Timestamp,
};

/// A service with the count of its tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceView {
    pub id: ServiceId,
    pub spec: ServiceSpec,
    /// Of the last change to the spec.
    pub version: Version,
    /// Of the last change that replaces tasks.
    pub spec_version: Version,
    pub ports: Vec<PublishedPort>,
    /// Slots wanted.
    pub wanted: u32,
    /// Slots whose current task runs, and is healthy where it has a healthcheck.
    pub up: u32,
    /// Slots whose current task runs the latest task spec.
    pub updated: u32,
    /// Slots that ended for good, as their restart policy says.
    pub finished: u32,
    /// The service is being taken down.
    pub removing: bool,
    /// Nothing is left to do for it.
    pub converged: bool,
    /// What a rollout under way waits for.
    pub waits: Option<String>,
    pub created: Timestamp,
    pub updated_at: Timestamp,
    /// It is a one-off task of this service of its stack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub one_off: Option<ServiceName>,
    /// Its last update failed and was taken back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rolled_back: Option<RolledBack>,
    /// Of a job on a schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runs: Option<Runs>,
    /// The last change of its number of replicas by its load.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scaled: Option<Scaled>,
    /// Why its load, or a replica's part of it, cannot be told.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unmeasured: Option<String>,
    /// Why no further replica is updated for now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<RolloutHold>,
    /// People took its last update back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undone: Option<Undone>,
    /// What a replica leaves on its node when it moves, in words.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub local_data: Vec<String>,
    /// A node that does not answer, for which a replica waits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for_node: Option<NodeId>,
}

/// Why no further replica is updated until people resume the rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum RolloutHold {
    Paused(Paused),
    /// So many replicas are updated first.
    Canary {
        replicas: u32,
    },
}

/// Who paused a rollout, and when.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Paused {
    pub by: String,
    pub at: Timestamp,
}

/// An update that people took back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Undone {
    pub version: Version,
    pub at: Timestamp,
    pub by: String,
}

/// When a job ran last, and when it does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Runs {
    /// `None`: its schedule has no further moment.
    pub next: Option<Timestamp>,
    pub last: Option<LastRun>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastRun {
    pub began: Timestamp,
    pub ended: Option<Timestamp>,
    pub state: RunState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunState {
    Running,
    /// Every replica has.
    Succeeded,
    Failed,
}

/// A number of replicas that a service's load asked for (`x-autoscale`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scaled {
    pub replicas: u32,
    pub at: Timestamp,
    /// In words: `410 requests a second, 50 wanted for each`.
    pub why: String,
}

/// A stack as it was applied at some moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revision {
    pub stack: StackName,
    pub number: u32,
    pub at: Timestamp,
    /// Who applied it.
    pub by: String,
    /// It is this earlier one, applied again.
    pub again: Option<u32>,
    /// Against the one before that is kept; without slots.
    pub changes: Vec<ServicePlan>,
    /// A service could not be updated to it, and went back by itself.
    pub rolled_back: bool,
}

/// An update that was taken back, and for which task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolledBack {
    pub version: Version,
    pub at: Timestamp,
    pub task: TaskId,
    /// `web.2`
    pub name: String,
    pub cause: Cause,
}

/// What an apply would do, computed against one version of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackPlan {
    pub stack: StackName,
    /// An apply that names this version is refused when the cluster's specs or nodes changed since.
    pub base: Version,
    pub services: Vec<ServicePlan>,
    /// Those that an apply would make, change or remove.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<NetworkPlan>,
    /// The same of secrets and configs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<FilePlan>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilePlan {
    #[serde(flatten)]
    pub file: FileId,
    pub action: ServiceAction,
}

/// A secret or config; never what is in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileView {
    pub file: FileId,
    /// Whose file declares it.
    pub stack: Option<StackName>,
    pub size: u64,
    pub created: Timestamp,
    /// When its content last changed.
    pub updated: Timestamp,
    pub services: Vec<ServiceId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkPlan {
    pub network: NetworkName,
    pub action: ServiceAction,
    pub fields: Vec<FieldChange>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServicePlan {
    pub service: ServiceId,
    pub action: ServiceAction,
    pub fields: Vec<FieldChange>,
    pub slots: Vec<SlotPlan>,
    /// That say where its replicas can run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<VolumePin>,
    /// What its update will wait for after its first replicas, or altogether.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<RolloutHold>,
    /// What decides how many replicas it has, where that is its load.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scaling: Option<String>,
    /// Bind mounts that restrict where its replicas can run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub directories: Vec<DirectoryPin>,
    /// Ways in which it may lose data or leave it behind.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryPin {
    pub source: PathBuf,
    /// That have its data, or will.
    pub nodes: Vec<NodeId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumePin {
    pub volume: VolumeName,
    /// That have its data, or will.
    pub nodes: Vec<NodeId>,
    /// It has no data yet.
    #[serde(default)]
    pub is_new: bool,
    /// The cluster had no record of it, and takes over what is on the node's disk.
    #[serde(default)]
    pub is_found: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServiceAction {
    Create,
    Update,
    Remove,
    Unchanged,
    /// Runs in the stack but is not in the file; only `--prune` removes it.
    NotInFile,
}

/// One field of a spec that differs. `None`: the field is not set on that side.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FieldChange {
    /// As in the Compose file: `deploy.replicas`, `environment.MODE`.
    pub path: String,
    pub before: Option<String>,
    pub after: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotPlan {
    pub slot: Slot,
    pub action: SlotAction,
    /// Where its task runs, or would be placed.
    pub node: Option<NodeId>,
    /// Why it could not be placed.
    pub cause: Option<Cause>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SlotAction {
    Keep,
    Start,
    Replace,
    Stop,
}

impl StackPlan {
    pub fn changes_anything(&self) -> bool {
        !self.networks.is_empty()
            || !self.files.is_empty()
            || self
                .services
                .iter()
                .any(|service| !matches!(service.action, ServiceAction::Unchanged | ServiceAction::NotInFile))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The log position that caused it. Several events may share one.
    pub version: Version,
    pub at: Timestamp,
    pub subject: Subject,
    /// In words: `web.2 is Running on vm1`.
    pub message: String,
    pub cause: Option<Cause>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Subject {
    Stack {
        stack: StackName,
    },
    Service {
        service: ServiceId,
    },
    Task {
        task: TaskId,
        service: ServiceId,
        slot: Slot,
    },
    Node {
        node: NodeId,
    },
    Controller {
        controller: ControllerName,
    },
    /// The cluster as a whole.
    Cluster,
}

/// A network as it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkInfo {
    pub name: NetworkName,
    pub spec: NetworkSpec,
    /// Whose it is; `None`: it was made by itself.
    pub stack: Option<StackName>,
    pub subnet: Subnet,
    pub gateway: Ipv4Addr,
    pub created: Timestamp,
    /// How many there are to give to services and replicas.
    pub addresses: u32,
    pub taken: u32,
    /// Those on it, with their virtual addresses.
    pub services: BTreeMap<ServiceId, Option<Ipv4Addr>>,
}

/// A volume, with who uses it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeView {
    pub name: VolumeName,
    pub spec: VolumeSpec,
    /// Whose file declares it.
    pub stack: Option<StackName>,
    pub created: Timestamp,
    /// That have its data.
    pub nodes: Vec<NodeId>,
    pub services: Vec<ServiceId>,
    /// On the nodes that answered.
    pub here: Vec<NodeVolume>,
    /// Stacks that prevent its removal with its own stack: they declare it external, or no longer declare it.
    pub kept_for: Vec<StackName>,
}

impl VolumeView {
    /// What nodes have under its name that the cluster has no record of.
    pub fn unknown(&self) -> impl Iterator<Item = &NodeVolume> {
        self.here.iter().filter(|here| !self.nodes.contains(&here.node))
    }
}

/// What one node has of a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeVolume {
    pub name: VolumeName,
    pub node: NodeId,
    /// Empty where its files are on another file system.
    pub path: String,
    /// When it was asked for.
    pub bytes: Option<u64>,
    /// From its mark on disk, if it has one.
    pub epoch: Option<Version>,
    /// Other file systems that are mounted inside it.
    pub mount_points: Vec<String>,
}

/// An image of one node's store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageInfo {
    pub node: NodeId,
    /// Digest of the image's configuration, as Docker's image id: `sha256:…`.
    pub id: String,
    /// Names with tag that point to it.
    pub names: Vec<String>,
    /// Bytes on disk.
    pub size: u64,
    pub created: Option<String>,
    pub labels: BTreeMap<String, String>,
}

/// One line a container wrote.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLine {
    pub task: TaskId,
    /// `web.2`.
    pub name: String,
    /// Nanoseconds since 1970.
    pub nanos: u64,
    pub stream: LogStream,
    /// Without its line end; bytes, for a container may write anything.
    #[serde(with = "lossy")]
    pub line: Vec<u8>,
    /// The line went on: too long to be kept in one piece.
    pub partial: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogStream {
    Stdout,
    Stderr,
}

mod lossy {
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(line: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&String::from_utf8_lossy(line))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        String::deserialize(deserializer).map(String::into_bytes)
    }
}
