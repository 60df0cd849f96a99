//! Reports from the controller to users: the state of services, plans and events.

use std::{collections::BTreeMap, net::Ipv4Addr, path::PathBuf};

use serde::{Deserialize, Serialize};

use crate::{
    assignment::PublishedPort,
    cause::Cause,
    container::Container,
    event::{Action, Severity},
    id::{ControllerName, NetworkName, NodeId, ServiceId, ServiceName, Slot, StackName, TaskId, Version, VolumeName},
    service_state::{Assessment, Problem, ServiceState},
    spec::{FileId, NetworkSpec, ServiceSpec, SnapshotPolicy, VolumeSpec, docker_api::Access},
    subnet::Subnet,
    time::Timestamp,
};

/// A service with the count of its tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceView {
    pub id: ServiceId,
    pub spec: ServiceSpec,
    /// Version of the last change to the spec.
    pub version: Version,
    /// Version of the last change that replaces tasks.
    pub spec_version: Version,
    pub ports: Vec<PublishedPort>,
    /// Desired number of slots.
    pub wanted: u32,
    /// Slots whose current task runs, and is healthy where it has a healthcheck.
    pub up: u32,
    /// Slots whose current task runs the latest task spec.
    pub updated: u32,
    /// Slots that have terminated and that the restart policy does not restart.
    pub finished: u32,
    /// The service is being removed.
    pub removing: bool,
    /// The service has reached its desired state.
    pub converged: bool,
    /// What the current rollout is waiting for.
    pub waits: Option<String>,
    pub created: Timestamp,
    pub updated_at: Timestamp,
    /// Set for a one-off task: the service of the same stack that it was started from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub one_off: Option<ServiceName>,
    /// Its last update failed and was rolled back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rolled_back: Option<RolledBack>,
    /// Set for a scheduled job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runs: Option<Runs>,
    /// The autoscaler's last change to the replica count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scaled: Option<Scaled>,
    /// Why its load, or the load of one replica, cannot be measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unmeasured: Option<String>,
    /// Why no further replica is updated for now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<RolloutHold>,
    /// A user rolled back its last update.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undone: Option<Undone>,
    /// Descriptions of the data that a replica leaves behind on its node when it moves.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub local_data: Vec<String>,
    /// An unreachable node that a replica is waiting for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for_node: Option<NodeId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_update: Option<LastUpdate>,
    /// Its virtual IP address on each network.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub addresses: BTreeMap<NetworkName, Ipv4Addr>,
    /// It gets no new task until a user starts it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
    /// Set for a plain container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<Container>,
    #[serde(default)]
    pub assessment: Assessment,
}

impl ServiceView {
    pub fn state(&self) -> ServiceState {
        let last_run = self.runs.and_then(|runs| runs.last).map(|last| last.state);
        match self.assessment.problem.or(self.waits_for_node.as_ref().map(|_| Problem::Degraded)) {
            _ if self.removing => ServiceState::Removing,
            _ if self.stopped && self.converged => ServiceState::Stopped,
            _ if self.stopped => ServiceState::Stopping,
            Some(Problem::UpdateFailed) => ServiceState::Problem(Problem::UpdateFailed),
            _ if self.has_failed_permanently() || last_run == Some(RunState::Failed) => ServiceState::Failed,
            Some(problem) => ServiceState::Problem(problem),
            None if self.waits.is_some() => ServiceState::Updating,
            None if self.runs.is_some() && self.up == 0 => ServiceState::Scheduled,
            None if self.converged && self.finished > 0 && self.up == 0 => ServiceState::Finished,
            None if self.converged && self.spec.is_job() => ServiceState::Running,
            None if self.converged && self.assessment.closed_ports.is_some() => {
                ServiceState::Problem(Problem::Degraded)
            }
            None if self.converged && !self.assessment.lacks_certificate => ServiceState::Ok,
            None if self.converged && self.assessment.awaits_certificate => ServiceState::Starting,
            None if self.converged => ServiceState::Problem(Problem::Degraded),
            None if self.up < self.wanted => ServiceState::Starting,
            None => ServiceState::Updating,
        }
    }

    /// Says that no client can reach it, if that is so.
    pub fn closed_ports_warning(&self) -> Option<String> {
        let ports = self.assessment.closed_ports.as_ref()?;
        Some(format!("{} is unreachable, because it does not listen on {ports}, or only on localhost", self.title()))
    }

    /// How messages name it: `shop/web`, or `container db`.
    pub fn title(&self) -> String {
        self.container.as_ref().map_or_else(|| self.id.to_string(), |container| format!("container {}", container.name))
    }

    /// What users call it: `shop/web`, or a plain container's name.
    pub fn name(&self) -> String {
        self.container.as_ref().map_or_else(|| self.id.to_string(), |container| container.name.to_string())
    }

    /// Whether a replica failed and will not be restarted: every slot is up or finished, but the service has not converged.
    pub fn has_failed_permanently(&self) -> bool {
        // During an update, the first replicas may have done their work while the others still run.
        let is_updating = self.updated < self.wanted && self.assessment.problem.is_none();
        let is_each_slot_done = self.finished > 0 && self.up + self.finished >= self.wanted;
        !self.converged && !self.removing && !is_updating && is_each_slot_done
    }
}

/// Why no further replica is updated until a user resumes the rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum RolloutHold {
    Paused(Paused),
    /// This many replicas are updated first.
    Canary {
        replicas: u32,
    },
    /// The update has failed, and is no longer retried.
    Failed,
}

/// Who paused a rollout, and when.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Paused {
    pub by: String,
    pub at: Timestamp,
}

/// An update that a user rolled back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Undone {
    pub version: Version,
    pub at: Timestamp,
    pub by: String,
}

/// The last and the next run of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Runs {
    /// `None`: the schedule has no further run.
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
    /// Every replica has succeeded.
    Succeeded,
    Failed,
}

/// A replica count that the autoscaler chose (`x-autoscale`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scaled {
    pub replicas: u32,
    pub at: Timestamp,
    /// The reason for users: the total load and the target per replica.
    pub why: String,
}

/// One applied version of a stack.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revision {
    pub stack: StackName,
    pub number: u32,
    pub at: Timestamp,
    /// Who applied it.
    pub by: String,
    /// Set if this revision reapplies an earlier one: the number of that revision.
    pub again: Option<u32>,
    /// Changes since the previous retained revision, without slots.
    pub changes: Vec<ServicePlan>,
    /// The update of a service to this revision failed and was rolled back automatically.
    pub rolled_back: bool,
    /// The services that did not come up with this revision.
    pub never_up: Vec<ServiceName>,
    /// A rollback without a number applies this revision.
    pub is_rollback_target: bool,
    pub commit: Option<GitCommit>,
    /// The stack's own secrets and configs that differ from the previous retained revision.
    pub files: Vec<FilePlan>,
}

/// The checkout from which a Compose file was applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GitCommit {
    pub id: String,
    /// The work tree differed from the commit.
    pub has_edits: bool,
}

/// The last change that gave a service another task spec. Restarts and scaling are not such changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastUpdate {
    pub version: Version,
    /// If the change was an apply, its revision has the same time.
    pub at: Timestamp,
}

/// An update that was rolled back, and the task whose failure caused that.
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
    /// An apply that names this version is rejected if the cluster's specs or nodes have changed since.
    pub base: Version,
    pub services: Vec<ServicePlan>,
    /// Networks that an apply would create, change or remove.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<NetworkPlan>,
    /// Secrets and configs that an apply would create, change or remove.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<FilePlan>,
    /// The volumes that have `x-snapshots` before or after an apply.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub snapshots: Vec<SnapshotPlan>,
    #[serde(default, skip_serializing_if = "SnapshotCoverage::is_empty")]
    pub coverage: SnapshotCoverage,
}

/// What snapshots protect of a whole stack.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotCoverage {
    /// `x-snapshots` at the top of the file, before and after an apply.
    pub before: Option<SnapshotPolicy>,
    pub after: Option<SnapshotPolicy>,
    /// If the stack has any snapshots: the data that they leave out, each with the way to cover it.
    pub gaps: Vec<String>,
    /// The volumes with data for which the apply turns the default copy on (true) or off (false).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub default_copies: BTreeMap<VolumeName, bool>,
}

impl SnapshotCoverage {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Describes the change of the policy, if there is one.
    pub fn change(&self) -> Option<String> {
        match self.after {
            _ if self.after == self.before => None,
            Some(policy) => Some(policy.to_string()),
            None => Some("turned off".to_owned()),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotPlan {
    pub volume: VolumeName,
    pub before: Option<SnapshotPolicy>,
    pub after: Option<SnapshotPolicy>,
    pub has_data: bool,
    /// The cluster has no other node for its snapshots.
    pub is_local: bool,
}

impl SnapshotPlan {
    /// Describes the change of its policy, if there is one.
    pub fn change(&self) -> Option<String> {
        match self.after {
            _ if self.after == self.before => None,
            Some(policy) if self.is_local => Some(format!("{policy}; on the same node, because there is no other")),
            Some(policy) => Some(policy.to_string()),
            None => Some("turned off".to_owned()),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilePlan {
    #[serde(flatten)]
    pub file: FileId,
    pub action: ServiceAction,
    /// The secret would return to a content that this user, who is not the caller, has replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_by: Option<String>,
}

impl FilePlan {
    pub fn new(file: FileId, action: ServiceAction) -> Self {
        Self { file, action, replaced_by: None }
    }

    /// What the user must confirm before the plan is applied.
    pub fn reversion_warning(&self) -> Option<String> {
        let user = self.replaced_by.as_ref()?;
        Some(format!("the {} would return to the value that {user} has replaced", self.file))
    }
}

/// The metadata of a secret or config, without its content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileView {
    pub file: FileId,
    /// The stack whose Compose file declares it.
    pub stack: Option<StackName>,
    pub size: u64,
    pub created: Timestamp,
    /// When its content last changed.
    pub updated: Timestamp,
    pub services: Vec<ServiceId>,
    pub labels: BTreeMap<String, String>,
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
    /// Volumes that restrict where its replicas can run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<VolumePin>,
    /// Set if the update will wait after its canary replicas, or is paused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<RolloutHold>,
    /// With autoscaling: a description of what determines the replica count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scaling: Option<String>,
    /// Bind mounts that restrict where its replicas can run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub directories: Vec<DirectoryPin>,
    /// Ways in which it may lose data or leave it behind.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// What its containers may do with the Docker API, if they mount its socket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub docker_api: Option<Access>,
    /// It has written data, or may have, which a new image would get.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_data: bool,
    /// Snapshots from an earlier cluster, of volumes that it would start with empty. `warnings` describes them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub found_snapshots: Vec<VolumeName>,
    /// It is a database after the change.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_database: bool,
    /// Its replicas have data in anonymous volumes before the change.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_anonymous_data: bool,
    /// It would get an empty volume in place of its data. `warnings` describes that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replaces_data: bool,
    /// Why its replicas would wait for a Down node, apart from `volumes`, and how to change that.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failover: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryPin {
    pub source: PathBuf,
    /// Nodes that have its data, or will have it.
    pub nodes: Vec<NodeId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumePin {
    pub volume: VolumeName,
    /// Nodes that have its data, or will have it.
    pub nodes: Vec<NodeId>,
    /// It has no data yet.
    #[serde(default)]
    pub is_new: bool,
    /// The cluster had no record of the volume, and adopts the data on the node's disk.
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
    /// Neither value is one that [`ServiceSpec::hide_values`] hides.
    #[serde(skip)]
    pub is_public: bool,
}

impl FieldChange {
    /// The text for a variable that is removed from the image's environment.
    pub(crate) const NOT_SET: &str = "(not set)";

    pub fn hide_values(&mut self) {
        for value in self.before.iter_mut().chain(&mut self.after) {
            if !self.is_public && value != Self::NOT_SET {
                crate::spec::HIDDEN.clone_into(value);
            }
        }
    }
}

impl ServicePlan {
    /// Hides the changed values that can contain a password.
    pub fn hide_values(&mut self) {
        self.fields.iter_mut().for_each(FieldChange::hide_values);
    }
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
        self.affects_services()
            || self.coverage.before != self.coverage.after
            || !self.coverage.default_copies.is_empty()
            || self.snapshots.iter().any(|plan| plan.before != plan.after)
    }

    /// The volumes that need a snapshot before the plan is applied.
    pub fn volumes_to_snapshot(&self) -> impl Iterator<Item = (&VolumeName, SnapshotPolicy)> {
        let at_risk = self.snapshots.iter().filter(|plan| plan.has_data && self.affects_services());
        at_risk.filter_map(|plan| Some((&plan.volume, plan.after.or(plan.before)?)))
    }

    fn affects_services(&self) -> bool {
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
    /// For example `web.2 is Running on vm1`.
    pub message: String,
    pub cause: Option<Cause>,
    /// Who requested the change, as `ROLE/NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// `None`, like `user` and `node`, if a controller of an earlier release was a member at the time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub action: Option<Action>,
    /// The node of the task that it is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
}

impl Event {
    /// An event without a cause, user, action or node.
    pub fn new(version: Version, at: Timestamp, subject: Subject, message: String) -> Self {
        Self { version, at, subject, message, cause: None, user: None, action: None, node: None }
    }

    /// The node that it is about, or that it happened on.
    pub fn location(&self) -> Option<&NodeId> {
        if let Subject::Node { node } = &self.subject { Some(node) } else { self.node.as_ref() }
    }

    pub fn severity(&self) -> Severity {
        use Action::{
            Brake, Down, Fail, Fault, Fence, GiveUp, Lost, NotReady, Oom, Rollback, Skip, Unhealthy, Wait, Warn,
        };
        let is_stuck = |cause: &Cause| {
            cause.silent_node().is_some()
                || matches!(cause, Cause::NoNode { .. } | Cause::NetworkFull { .. } | Cause::VolumeMissing { .. })
        };
        let is_failure = |cause: &Cause| match cause {
            Cause::Exited { code } => *code != 0,
            _ => matches!(cause, Cause::Signaled { .. } | Cause::OomKilled { .. } | Cause::Unhealthy { .. }),
        };
        match (self.action, &self.cause) {
            // Only an automatic rollback has a cause.
            (Some(Down | Fail | GiveUp | Lost | Oom | Unhealthy), _) | (Some(Rollback), Some(_)) => Severity::Error,
            (Some(Brake | Fault | Fence | NotReady | Skip | Warn), _) => Severity::Warning,
            (Some(Wait) | None, Some(cause)) if is_stuck(cause) => Severity::Warning,
            (None, Some(cause)) if is_failure(cause) => Severity::Error,
            _ => Severity::Info,
        }
    }

    /// The message, followed by the cause as formatted by `words`.
    pub fn text(&self, words: impl FnOnce(&Cause) -> String) -> String {
        let cause = match &self.cause {
            None => return self.message.clone(),
            Some(Cause::Stopped { reason }) => reason.to_string(),
            Some(cause) => words(cause),
        };
        match self.message.strip_suffix("waits") {
            Some(who) if cause.starts_with("waits") || cause.starts_with("restarts") => format!("{who}{cause}"),
            _ if self.message.ends_with(&cause) => self.message.clone(),
            _ => format!("{}: {cause}", self.message),
        }
    }

    /// Whether its text, subject, user, action or node contains `search`, which must be in lower case.
    pub fn contains(&self, search: &str) -> bool {
        let has = |text: &str| text.to_lowercase().contains(search);
        search.is_empty()
            || has(&self.text(Cause::to_string))
            || has(&self.subject.to_string())
            || matches!(&self.subject, Subject::Task { task, .. } if has(task.as_str()))
            || [self.user.as_deref(), self.action.map(Action::name), self.node.as_ref().map(NodeId::as_str)]
                .into_iter()
                .flatten()
                .any(has)
    }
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

/// The kind and the name; a task is named by its replica.
impl std::fmt::Display for Subject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Stack { stack } => write!(f, "stack {stack}"),
            Self::Service { service } => write!(f, "service {service}"),
            Self::Task { service, slot, .. } => write!(f, "task {service}.{slot}"),
            Self::Node { node } => write!(f, "node {node}"),
            Self::Controller { controller } => write!(f, "controller {controller}"),
            Self::Cluster => write!(f, "cluster"),
        }
    }
}

/// The current state of a network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkInfo {
    pub name: NetworkName,
    pub spec: NetworkSpec,
    /// The stack that owns the network. `None`: it was created separately.
    pub stack: Option<StackName>,
    pub subnet: Subnet,
    pub gateway: Ipv4Addr,
    pub created: Timestamp,
    /// Number of addresses available for services and replicas.
    pub addresses: u32,
    pub taken: u32,
    /// The services on the network, with their virtual IP addresses.
    pub services: BTreeMap<ServiceId, Option<Ipv4Addr>>,
}

/// A volume, with the services that use it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeView {
    pub name: VolumeName,
    pub spec: VolumeSpec,
    /// The stack whose Compose file declares it.
    pub stack: Option<StackName>,
    pub created: Timestamp,
    /// Nodes that have its data.
    pub nodes: Vec<NodeId>,
    pub services: Vec<ServiceId>,
    /// The volume on each node that responded.
    pub here: Vec<NodeVolume>,
    /// Stacks that prevent its removal with its own stack: they declare it external, or no longer declare it.
    pub kept_for: Vec<StackName>,
    /// The node that it is being moved to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moving_to: Option<NodeId>,
    /// Set if this is not a volume but a copy of one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<CopyView>,
    /// It is a project directory that had only the sent files when its node last reported.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_as_sent: bool,
    /// The name of the user who created it, or the volume of a copy, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub creator: Option<String>,
    /// Its newest default copy or snapshot on another node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote_copy: Option<RemoteCopy>,
    /// Why it has no such copy, or why that is not being updated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_obstacle: Option<String>,
}

/// The copy that is left of a volume if its node is lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteCopy {
    pub node: NodeId,
    /// The time of its data.
    pub since: Timestamp,
}

/// A copy of a volume, which is never mounted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyView {
    pub of: VolumeName,
    pub role: CopyRole,
    pub since: Timestamp,
    /// Why it exists, for users. Empty from controllers before 0.5.0.
    pub reason: String,
    pub is_snapshot: bool,
    /// It is a default copy that the cluster updates and deletes automatically.
    pub is_default: bool,
    /// A prune of all unused volumes deletes it, unless its volume stays.
    pub is_prunable: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyRole {
    /// A move or a snapshot is writing it.
    Incoming,
    /// The volume as it was when it left the node. It is deleted once the service has been up elsewhere for a while.
    Old,
    /// It may have data that the volume lacks, so only a user deletes it.
    Kept,
    /// It is deleted as soon as its node responds.
    Discarded,
    /// A snapshot that expires when there are enough newer ones.
    Automatic,
    /// An expired or incomplete snapshot. The next one overwrites it, so that only differences are sent.
    Expired,
}

impl CopyView {
    pub fn description(&self) -> String {
        match self.role {
            CopyRole::Expired if self.is_default => "space for the next default copy".to_owned(),
            CopyRole::Expired => "space for the next snapshot".to_owned(),
            role if !role.is_restorable() || self.reason.is_empty() => format!("{} copy", role.name()),
            CopyRole::Kept => format!("{}, kept", self.reason),
            _ => self.reason.clone(),
        }
    }
}

impl CopyRole {
    /// Whether the copy is complete, so that its volume can return to it.
    pub fn is_restorable(self) -> bool {
        matches!(self, Self::Old | Self::Kept | Self::Automatic)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Incoming => "incoming",
            Self::Old => "old",
            Self::Kept => "kept",
            Self::Discarded => "discarded",
            Self::Automatic => "automatic",
            Self::Expired => "expired",
        }
    }
}

impl VolumeView {
    /// Whether the cluster records it as a named volume. Anonymous volumes, copies, and volumes that only a node
    /// reports have no time of creation.
    pub fn is_recorded(&self) -> bool {
        self.created.0 != 0
    }

    /// Whether a prune deletes it: an unused anonymous volume, or with `all` an unused named one. A volume that the
    /// cluster has no record of stays, because after a restore it may be the only copy of a database.
    pub fn is_prunable(&self, all: bool) -> bool {
        self.services.is_empty()
            && (self.name.is_of_replica() || all && self.is_recorded())
            && !self.may_have_project_data()
    }

    /// Whether it is a project directory that may have more than the sent files. Only a list with sizes rules that out.
    pub fn may_have_project_data(&self) -> bool {
        let is_as_sent = |node: &NodeId| self.here.iter().any(|here| here.node == *node && here.is_as_sent);
        self.spec.project_source().is_some() && !self.nodes.iter().all(is_as_sent)
    }

    /// Data under the volume's name on nodes for which the cluster has no record of it.
    pub fn unknown(&self) -> impl Iterator<Item = &NodeVolume> {
        self.here.iter().filter(|here| !self.nodes.contains(&here.node))
    }
}

/// A volume on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeVolume {
    pub name: VolumeName,
    pub node: NodeId,
    /// Empty if its files are on another file system.
    pub path: String,
    /// Size, if it was requested.
    pub bytes: Option<u64>,
    /// The epoch in its marker on disk, if it has one.
    pub epoch: Option<Version>,
    /// When its directory was last renamed or marked, by the node's clock.
    pub marked: Option<Timestamp>,
    /// Other file systems that are mounted inside it.
    pub mount_points: Vec<String>,
    /// The labels of an anonymous volume, which only its node stores.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// It is a project directory with only the sent files. Checked only if the size was requested.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_as_sent: bool,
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
    /// By tag: the user who gave it to the image, if that is known. Only the controller knows them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub creators: BTreeMap<String, String>,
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
    /// Without the newline. Bytes, because a container may write anything.
    #[serde(with = "lossy")]
    pub line: Vec<u8>,
    /// The line was too long for one record and continues in the next.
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
