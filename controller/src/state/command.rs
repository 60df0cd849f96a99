//! What the log holds. Moments, ids and randomness are part of a command: minted before it is proposed.

mod refusal;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use roster_model::{
    cause::Cause,
    fault::Fault,
    id::{
        ClusterId, ControllerName, FaultId, NetworkName, NodeId, PeerId, ServiceId, Slot, StackName, TaskId, Version,
        VolumeName,
    },
    incident::Incident,
    node::{Availability, NodeDescription},
    spec::{FileId, NetworkSpec, Sealed, ServiceSpec, StackSpec, VolumeSpec},
    task::{StopReason, TaskReport},
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

pub use self::refusal::Refusal;
use super::{
    AuthorityRecord, Directory, Grant, Holder, OneOff, Record, Secret, TokenRole, UserRole, controllers::Settings,
};

/// A command with the moment it was proposed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub at: Timestamp,
    /// The id that the client gave its request: the same one again does nothing and is answered as before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<String>,
    pub command: Command,
}

impl Entry {
    pub fn new(at: Timestamp, command: Command) -> Self {
        Self { at, request: None, command }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    PutStack {
        stack: StackSpec,
        /// Also take down the stack's services that are not in it.
        prune: bool,
        /// Refuse when specs or nodes changed since this version.
        base: Option<Version>,
        /// For the stack's history.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        record: Option<Record>,
        /// What the nodes already have of the stack's data.
        #[serde(default, skip_serializing_if = "Findings::is_empty")]
        found: Box<Findings>,
    },
    RemoveStack {
        stack: StackName,
    },
    RemoveService {
        service: ServiceId,
    },
    /// All or none.
    Scale {
        replicas: BTreeMap<ServiceId, u32>,
    },
    /// The number of replicas that a service's load asks for (`x-autoscale`), in words why. Nothing happens where it no
    /// longer has as many as it was measured with.
    Autoscale {
        service: ServiceId,
        from: u32,
        to: u32,
        why: String,
    },
    /// Why a service's load cannot be told; `None`: it can again.
    SetUnmeasured {
        service: ServiceId,
        why: Option<String>,
    },
    /// Replaces every task of the services, as an update does, and these single tasks at once. All or none.
    Restart {
        services: BTreeSet<ServiceId>,
        tasks: BTreeSet<TaskId>,
    },
    /// All or none.
    ChangeRollout {
        services: BTreeSet<ServiceId>,
        action: RolloutAction,
        by: String,
    },
    /// Spreads the services evenly, also where that is not done by itself. All or none.
    Rebalance {
        services: BTreeSet<ServiceId>,
    },
    /// One of no stack.
    CreateNetwork {
        name: NetworkName,
        spec: Box<NetworkSpec>,
    },
    RemoveNetwork {
        name: NetworkName,
    },
    /// A task that runs once, in the record of a service of its own.
    RunOnce {
        service: ServiceId,
        one_off: OneOff,
        spec: Box<ServiceSpec>,
    },
    /// Tasks that run stand still from now on, or go on. All or none; those that have ended are passed over.
    SetPaused {
        tasks: BTreeSet<TaskId>,
        paused: bool,
    },
    /// A node that is Down, or new, is not Ready by that: it must settle first.
    RegisterNode {
        node: NodeId,
        description: Box<NodeDescription>,
    },
    /// All at once: together they may engage the brake before anything is moved off one of them. Those that are
    /// unknown or Down already are passed over.
    SetNodesDown {
        nodes: Vec<NodeId>,
    },
    /// How much there really is to do on nodes, as [`roster_model::node::Node::busy`] has it. Unknown ones are passed
    /// over.
    SetNodesBusy {
        nodes: BTreeMap<NodeId, u8>,
    },
    /// What the node must no longer run by its set of this generation has ended: it is Ready, unless the set has
    /// changed since.
    SettleNode {
        node: NodeId,
        generation: Version,
    },
    Report {
        node: NodeId,
        reports: Vec<TaskReport>,
    },
    SetAvailability {
        node: NodeId,
        availability: Availability,
    },
    /// Nothing is moved off the node until then, although it may not answer.
    BeginMaintenance {
        node: NodeId,
        until: Timestamp,
    },
    /// People say that the host is off. Refused while the node answers.
    FenceNode {
        node: NodeId,
    },
    /// Merges: first `remove`, then `put`.
    SetNodeLabels {
        node: NodeId,
        put: BTreeMap<String, String>,
        remove: Vec<String>,
    },
    /// Forgets the node, gives up its tasks, and refuses its certificates.
    RemoveNode {
        node: NodeId,
        /// Although tasks may still run there.
        force: bool,
    },
    /// Nothing happens to a node that is Ready again.
    SetNodeFenced {
        node: NodeId,
    },
    /// By hand. Nothing happens when it is not engaged.
    ReleaseBrake,
    /// By hand. Nothing happens when it is there already.
    CreateVolume {
        volume: VolumeName,
        spec: VolumeSpec,
    },
    /// Their data is to be removed, by whoever proposes it: nobody may begin to use them. All or none.
    BeginRemovingVolumes {
        volumes: BTreeSet<VolumeName>,
        force: bool,
    },
    /// Their data is gone.
    ForgetVolumes {
        volumes: BTreeSet<VolumeName>,
    },
    /// The node got data of the volume by hand.
    FillVolume {
        volume: VolumeName,
        node: NodeId,
    },
    NoteFindings {
        found: Findings,
    },

    /// Its node is about to be told. Nothing happens when it is there already.
    BeginFault {
        fault: Box<Fault>,
    },
    /// Those that are gone already are passed over.
    EndFaults {
        faults: BTreeSet<FaultId>,
        end: FaultEnd,
    },

    /// Failures that are over.
    KeepIncidents {
        incidents: Vec<Incident>,
    },

    /// A secret or config of no stack.
    CreateFile {
        file: FileId,
        sealed: Sealed,
        /// Where there is one, it gets this content.
        replace: bool,
    },
    /// All or none.
    RemoveFiles {
        files: Vec<FileId>,
    },
    /// What contents are sealed with. Nothing happens when there is a key already.
    UseFilesKey {
        id: String,
    },

    /// Once in a cluster's life.
    InitCluster {
        cluster: ClusterId,
        authority: AuthorityRecord,
    },
    /// A controller joins, or is somewhere else or runs another release than before.
    PutController {
        id: PeerId,
        name: ControllerName,
        address: String,
        release: String,
        #[serde(default)]
        protocol: u32,
        /// Of one that joins.
        spare: bool,
    },
    /// A controller does not answer the leader, or answers again.
    SetControllerSilent {
        id: PeerId,
        silent: bool,
    },
    /// Who is to be a spare from now on, and who no longer. All or none.
    SetSpares {
        spares: BTreeMap<PeerId, bool>,
    },
    /// The controller is to be taken out of raft's configuration.
    DismissController {
        id: PeerId,
    },
    /// It is out of it, or never was in it.
    RemoveController {
        id: PeerId,
    },
    Configure {
        settings: Settings,
    },
    /// All that are to be trusted; the first signs.
    SetAuthorities {
        authorities: Vec<AuthorityRecord>,
    },
    PutToken {
        id: String,
        role: TokenRole,
        digest: Secret,
        expires: Timestamp,
        uses: u32,
    },
    RevokeToken {
        id: String,
    },
    /// Admits one member. Refused when the token is unknown, expired, used up, or its secret has another digest.
    UseToken {
        id: String,
        digest: Secret,
        /// Of whoever is admitted.
        name: String,
        grant: Grant,
    },
    /// A member has a newer certificate. Refused for one who was removed meanwhile.
    PutGrant {
        holder: Holder,
        grant: Grant,
    },
    PutUser {
        name: String,
        role: UserRole,
        grant: Grant,
    },
    RemoveUser {
        name: String,
    },

    /// Refused as a whole when `base` is not the state's `plan_base`.
    ApplyPlan {
        base: Version,
        changes: Vec<Change>,
    },
}

/// What the nodes said about the data on their disks. Whatever no longer exists is ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Findings {
    /// For each volume without a node: the nodes that have a directory of that name, with the epoch of its mark.
    pub volumes: BTreeMap<VolumeName, BTreeMap<NodeId, Option<Version>>>,
    pub directories: BTreeMap<ServiceId, BTreeMap<PathBuf, Directory>>,
    /// Services of which a replica has an anonymous volume.
    pub anonymous: BTreeSet<ServiceId>,
    /// Entries of [`super::Abandoned`] whose directories have been renamed.
    pub renamed: BTreeSet<(NodeId, VolumeName, Version)>,
}

impl Findings {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// What people do with the rollouts of services.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RolloutAction {
    /// The batch that is under way ends, and no other begins.
    Pause,
    Resume,
    /// Goes back to the spec before the last update. Of several services, those that were updated last.
    Undo,
}

/// How a fault ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FaultEnd {
    /// Its time was over.
    Time,
    /// Somebody ended it.
    By(String),
    /// Its node has it no longer.
    Gone,
    /// It never began, for this reason.
    Refused(String),
}

/// One edit inside a plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    CreateTask {
        task: TaskId,
        service: ServiceId,
        slot: Slot,
        spec_version: Version,
        not_before: Option<Timestamp>,
        attempt: u32,
        replaces: Option<TaskId>,
        /// What it waits for, when it is not assigned by the same plan.
        cause: Option<Cause>,
    },
    AssignTask {
        task: TaskId,
        node: NodeId,
        /// Whose namespaces it is to share there.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        shares_with: Option<TaskId>,
    },
    /// Say what a pending task waits for.
    Explain {
        task: TaskId,
        cause: Cause,
    },
    StopTask {
        task: TaskId,
        reason: StopReason,
    },
    /// Its node is lost for it: it will not be heard of again.
    OrphanTask {
        task: TaskId,
        cause: Cause,
    },
    /// A slot's restart policy is used up: say so on its last task.
    GiveUp {
        task: TaskId,
        cause: Cause,
    },
    /// Forget a finished task that nothing needs any more.
    RemoveTask {
        task: TaskId,
    },
    /// Forget a service whose removal is complete.
    ForgetService {
        service: ServiceId,
    },
    /// The brake's time has run out.
    EndBrake,
    /// So has that of the node's maintenance.
    EndMaintenance {
        node: NodeId,
    },
    /// A job begins to run, as its schedule says.
    BeginRun {
        service: ServiceId,
        /// When it was to.
        due: Timestamp,
        /// Others that were due since the last one.
        missed: u32,
        /// Of the run's tasks.
        spec_version: Version,
    },
    /// The runs of a job up to this one do not take place.
    LeaveOutRuns {
        service: ServiceId,
        due: Timestamp,
        count: u32,
        reason: LeftOut,
    },
    /// Take down what ran once and was to be forgotten then.
    Retire {
        service: ServiceId,
    },
    /// Take back the service's update, in which this task failed.
    RollBack {
        service: ServiceId,
        task: TaskId,
        cause: Cause,
    },
    /// Its update has shown that it works.
    Settle {
        service: ServiceId,
    },
    /// It is spread as evenly as it can be, which people asked for.
    Balanced {
        service: ServiceId,
    },
}

/// Why a run did not take place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeftOut {
    /// The last one went on.
    Overlap,
    /// Nobody could begin it for longer than it may be late.
    TooLate,
    /// The clock had been far ahead: what was reckoned with then says nothing.
    Clock,
}

/// What applying a command returned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// Something changed.
    Applied,
    /// The state was so already.
    Unchanged,
    Refused(Refusal),
}
