//! A task, which is one attempt to run a slot, and its status.

use std::{collections::BTreeMap, fmt, net::Ipv4Addr, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    cause::{Cause, StopReason},
    id::{ContainerName, NetworkName, NodeId, ServiceId, Slot, TaskId, Version, VolumeName},
    listeners::{Listeners, Predecessor},
    node::Node,
    spec::{is_default, placeholders},
    time::Timestamp,
};

/// A task is assigned to a node once. The leader never restarts it, but gives its slot a new task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    pub id: TaskId,
    pub service: ServiceId,
    pub slot: Slot,
    /// The version of the service's task spec that it runs.
    pub spec_version: Version,
    pub node: Option<NodeId>,
    pub desired: Desired,
    pub status: TaskStatus,
    pub created: Timestamp,
    /// The task is not placed before this time: the backoff after a failure.
    pub not_before: Option<Timestamp>,
    /// Restarts of the slot since its last healthy window.
    pub attempt: u32,
    /// The previous task of the same slot.
    pub replaces: Option<TaskId>,
    /// A user has requested that its processes be paused.
    #[serde(default)]
    pub paused: bool,
    /// The task of another service, on the same node, whose namespaces it shares.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shares_with: Option<TaskId>,
    /// Its IP address on each of its networks, from its assignment until it terminates.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub addresses: BTreeMap<NetworkName, Ipv4Addr>,
    /// The name of the plain container that it is a run of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<ContainerName>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub past: PastRuns,
    /// Kept until the task is up. Only the controllers know this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub predecessor: Option<Box<Predecessor>>,
    /// The CDI names of the GPUs that were chosen for its `gpu_counts`. Only the controllers know this.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gpus: Vec<String>,
}

/// A summary of the slot's earlier tasks with the same spec version, which outlives their records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastRuns {
    /// How many of them exited without being told to.
    pub restarts: u32,
    pub last_restart: Option<Timestamp>,
    /// One of them was up for its service's monitor period.
    pub was_stable: bool,
    /// The replica has been failing since before its update, with a version that worked in other replicas.
    #[serde(default, skip_serializing_if = "is_default")]
    pub was_broken: bool,
    /// The version before the update worked in the slot, and no later one has worked there or may have migrated its data.
    #[serde(default, skip_serializing_if = "is_default")]
    pub can_fall_back: bool,
    /// How many of them were stopped at the end of their start allowance, since one was last healthy.
    #[serde(default, skip_serializing_if = "is_default")]
    pub interrupted_starts: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Desired {
    Run,
    Stop(StopReason),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskStatus {
    pub state: TaskState,
    /// When `state` began, by the clock of the daemon that reported it.
    pub since: Timestamp,
    /// Why the task is not running. `None` only while it runs or is progressing normally.
    pub cause: Option<Cause>,
    pub health: Health,
    /// The container's main process, in the host's PID namespace.
    pub pid: Option<u32>,
    pub address: Option<Ipv4Addr>,
    pub started: Option<Timestamp>,
    pub finished: Option<Timestamp>,
    /// Its processes are paused.
    #[serde(default)]
    pub paused: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub readiness: Readiness,
    /// It is not ready, but has been. The controllers derive this from the reports.
    #[serde(default, skip_serializing_if = "is_default")]
    pub was_ready: bool,
    /// Its readiness changes so often that the changes are not logged.
    #[serde(default, skip_serializing_if = "is_default")]
    pub flapping: bool,
    /// While it is running, the number of its processes that the OOM killer has killed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub oom_kills: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub local_restarts: Option<Box<LocalRestarts>>,
    /// For a task that turned unhealthy: how long it was healthy before its probes began to fail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub healthy_for: Option<Duration>,
    /// Its node is Down. The controller adds this when it lists the task.
    #[serde(skip)]
    pub is_stale: bool,
    /// Its restart policy is `on-failure`, and it accepts TCP connections, so it is a server.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_listening: bool,
    /// The controller adds this when it lists the task.
    #[serde(skip)]
    pub data_left_behind: Option<Box<DataLeftBehind>>,
    /// Where it listens, from when it is up. The controllers keep this after it has terminated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listeners: Option<Box<Listeners>>,
    /// The controller adds this when it lists the task, from 0.5.0 on.
    #[serde(skip)]
    pub condition: Option<TaskCondition>,
    /// Set while it runs without being up, and its agent waits for the leader's `handling`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub impairment: Option<Impairment>,
    /// Only the controllers know this. It ends with the impairment.
    #[serde(default, skip_serializing_if = "is_default")]
    pub handling: Handling,
    /// A user has sent it a signal to terminate, so exit code 0 is no completion. Only the controllers know this.
    #[serde(default, skip_serializing_if = "is_default")]
    pub was_signaled: bool,
    /// When a user last sent it any signal, if its restart policy is omitted. Only the controllers know this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_signal: Option<Timestamp>,
    /// The grace period after which its agent killed it. Controllers before 0.7.0 only turn it into an event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub killed_after: Option<Duration>,
    /// The requests in flight when the wait before its stop timed out. Only in reports.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unfinished_requests: u32,
}

/// Why a running task is not up, although it may be able to serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Impairment {
    /// It listens on only some of its predecessor's ports. In all other cases, it has been healthy and no longer is.
    MissingPorts,
    /// Its agent has yet to find out whether it passes its probe without traffic.
    #[serde(rename = "Timeout")]
    Untested,
    /// Its probe is late, and it cannot be tested without traffic, because its open connections keep bringing requests.
    #[serde(rename = "Slow")]
    Busy,
    /// Like `Busy`, but its probe gets an error at once.
    Errors,
    /// It fails its probe without traffic too.
    #[serde(rename = "Unresponsive")]
    Broken,
}

/// The leader's decision about a task with an [`Impairment`], which depends on the service's other replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Handling {
    #[default]
    NoTraffic,
    KeepTraffic,
    /// Its agent stops it as unhealthy.
    Replace,
}

/// The controller's conclusion about whether a task works.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskCondition {
    /// It fits on no node.
    Unplaced,
    Starting,
    /// It is up, but has yet to run for `monitor`.
    Monitored,
    Stable,
    /// It is not up, and has failed or follows a failure.
    Failing,
    /// It is up, but has yet to run long enough since a failure.
    Recovering,
    Completed,
    /// It has failed, and is not restarted.
    Abandoned,
    /// Its node is Down.
    Lost,
    Stopping,
}

/// An anonymous volume that the replica has written to on another node than its present one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DataLeftBehind {
    pub volume: VolumeName,
    pub node: NodeId,
}

/// The restarts of a task's container that its agent has made while it had no leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalRestarts {
    pub count: u32,
    /// The new value of [`Task::attempt`].
    pub failures: u32,
    /// The time and the cause of the last restart.
    pub at: Timestamp,
    pub cause: Cause,
}

/// A task's state only moves forward, in the order of these variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TaskState {
    New,
    /// Waiting for a node or for a point in time. The cause says which.
    Pending,
    /// Assigned to a node whose agent has not started on it yet.
    Assigned,
    /// The agent fetches the image.
    Preparing,
    Starting,
    Running,
    /// Exited on its own with code 0.
    Complete,
    /// Exited on its own in any other way, or became unhealthy and was stopped.
    Failed,
    /// The container could not be created because of the image, the spec or the host.
    Rejected,
    /// Stopped on request.
    Shutdown,
    /// Its node is lost, so it is unknown whether it still runs.
    Orphaned,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Health {
    /// It has no healthcheck.
    #[default]
    None,
    /// No probe has decided yet or, without one, it does not listen yet.
    Starting,
    Healthy,
    Unhealthy,
}

/// Whether a running task may receive traffic, apart from its health.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Readiness {
    /// It has no readiness probe, and its `post_start` hooks, if any, have succeeded.
    #[default]
    None,
    Ready,
    NotReady,
}

/// An agent's report about one of its tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskReport {
    pub task: TaskId,
    pub status: TaskStatus,
}

impl Readiness {
    pub fn is_ready(self) -> Option<bool> {
        (self != Self::None).then_some(self == Self::Ready)
    }
}

impl TaskState {
    pub fn is_terminal(self) -> bool {
        self >= TaskState::Complete
    }
}

impl Task {
    /// The values of Swarm's placeholders. `labels` are the service's, and `node` is the task's.
    pub fn placeholder_values<'a>(
        &'a self,
        labels: &'a BTreeMap<String, String>,
        node: &'a Node,
    ) -> placeholders::Values<'a> {
        placeholders::Values {
            service: &self.service,
            labels,
            node: node.id.as_str(),
            hostname: &node.description.hostname,
            architecture: &node.description.architecture,
            task: self.id.as_str(),
            slot: &self.slot,
        }
    }

    /// Whether the task's node is unresponsive, so that its last report may be out of date.
    pub fn is_unknown(&self) -> bool {
        // Controllers before 0.4.0 show it only in the cause.
        let is_stale = self.status.is_stale || self.status.cause.as_ref().and_then(Cause::silent_node).is_some();
        is_stale && !self.status.state.is_terminal()
    }

    /// Whether it was told to stop so that another task takes its place. A global replica that must leave its node gets none.
    pub fn is_stopped_for_replacement(&self) -> bool {
        match self.desired {
            Desired::Stop(StopReason::Updated | StopReason::Restarted) => true,
            Desired::Stop(StopReason::Moved) => matches!(self.slot, Slot::Replica(_)),
            _ => false,
        }
    }

    /// Says where the replica's earlier data is, if it runs without that, and how to choose between the two.
    pub fn data_warning(&self) -> Option<String> {
        let (DataLeftBehind { volume, node }, own) = (self.status.data_left_behind.as_deref()?, self.node.as_ref()?);
        Some(format!(
            "runs without its earlier data, which is on {node}: `rctl volume revert --node {node} {volume}` returns to \
             it, and `--node {own}` keeps the present data"
        ))
    }

    /// The replica's restarts since its last update. Earlier releases counted only consecutive ones.
    pub fn total_restarts(&self) -> u32 {
        self.past.restarts.max(self.attempt)
    }

    /// `web.2`: the replica's name within its stack. Or the name of its plain container.
    pub fn name(&self) -> String {
        self.container.as_ref().map_or_else(|| format!("{}.{}", self.service.name, self.slot), ToString::to_string)
    }

    /// The ID that lists show: a plain container's short ID, or else the task's.
    pub fn shown_id(&self) -> &str {
        if self.container.is_some() { self.service.name.as_str() } else { self.id.as_str() }
    }

    /// Whether the task is running, and neither its health nor its readiness keeps it out of load balancing.
    pub fn is_up(&self) -> bool {
        self.status.is_up() || self.container.is_some() && self.status.state == TaskState::Running
    }
}

impl TaskStatus {
    pub fn new(state: TaskState, since: Timestamp) -> Self {
        Self {
            state,
            since,
            cause: None,
            health: Health::None,
            pid: None,
            address: None,
            started: None,
            finished: None,
            paused: false,
            readiness: Readiness::None,
            was_ready: false,
            flapping: false,
            oom_kills: 0,
            local_restarts: None,
            healthy_for: None,
            is_stale: false,
            is_listening: false,
            data_left_behind: None,
            listeners: None,
            condition: None,
            impairment: None,
            handling: Handling::NoTraffic,
            was_signaled: false,
            last_signal: None,
            killed_after: None,
            unfinished_requests: 0,
        }
    }

    pub fn local_restart_count(&self) -> u32 {
        self.local_restarts.as_ref().map_or(0, |restarts| restarts.count)
    }

    pub fn is_up(&self) -> bool {
        self.has_come_up() && self.readiness != Readiness::NotReady
    }

    /// Whether the task has finished starting: it is up, or has been and has only lost its readiness.
    pub fn has_come_up(&self) -> bool {
        let is_starting = self.readiness == Readiness::NotReady && !self.was_ready;
        self.state == TaskState::Running && matches!(self.health, Health::None | Health::Healthy) && !is_starting
    }

    /// Whether the task is up and a probe has confirmed that it works.
    pub fn is_confirmed(&self) -> bool {
        self.is_up() && (self.health == Health::Healthy || self.readiness == Readiness::Ready)
    }
}

impl fmt::Display for TaskState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            TaskState::New => "New",
            TaskState::Pending => "Pending",
            TaskState::Assigned => "Assigned",
            TaskState::Preparing => "Preparing",
            TaskState::Starting => "Starting",
            TaskState::Running => "Running",
            TaskState::Complete => "Complete",
            TaskState::Failed => "Failed",
            TaskState::Rejected => "Rejected",
            TaskState::Shutdown => "Shutdown",
            TaskState::Orphaned => "Orphaned",
        })
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Health::None => "-",
            Health::Starting => "starting",
            Health::Healthy => "healthy",
            Health::Unhealthy => "unhealthy",
        })
    }
}

impl fmt::Display for Readiness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Readiness::None => "-",
            Readiness::Ready => "ready",
            Readiness::NotReady => "not ready",
        })
    }
}
