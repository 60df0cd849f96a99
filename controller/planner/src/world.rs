//! A model cluster for tests: the log, the clock, and agents that carry out their assignments.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use roster_controller_core::state::{
    ClusterState, CopyReason, MoveOptions, MovePhase, MoveStep, NextStop, OneOff, Restore, RestoreStep, SnapshotStep,
    command::{Change, Command, DataInventory, Entry, Outcome},
    preparation::{Preparation, PreparationFailure},
};
use roster_model::{
    cause::Cause,
    id::{NodeId, ServiceId, Slot, Version, VolumeName},
    node::{Availability, Capacity, NodeDescription, NodeState},
    report::CopyRole,
    report::ServiceView,
    spec::{
        Connection, FileSystem, NetworkSpec, RestartCondition, ServiceSpec, StackSpec, VolumeSpec,
        sent_files::SOURCE_LABEL,
    },
    task::{Desired, Health, Readiness, Task, TaskReport, TaskState, TaskStatus},
    time::Timestamp,
};

use crate::{Clock, Plan, PlanCache, Revert, VolumeGroup};

/// The command of a task that completes as soon as it is started.
pub const ENDS: &str = "ends";

/// The planner must reach an empty plan within this many passes, if no time passes and no agent reports.
pub const MAX_PASSES: usize = 5;

#[derive(Debug, Default)]
pub struct World {
    pub state: ClusterState,
    /// The controller's wall clock.
    pub now: Timestamp,
    /// Monotonic time, unaffected by clock adjustments.
    pub steady: Timestamp,
    pub clock: Clock,
    /// How far the hosts' clocks are ahead, in microseconds.
    ahead: BTreeMap<NodeId, i64>,
    pub log: Vec<(Version, Entry)>,
    pub events: Vec<String>,
    /// The images that nodes cannot prepare, with the failure. `None`: the download does not end. Others take no time.
    pub unavailable_images: BTreeMap<String, Option<PreparationFailure>>,
    /// The preparations that have met such a download.
    pub downloading: BTreeSet<Preparation>,
    /// When the last plan asked for the next one.
    pub next_wake: Option<Timestamp>,
    /// The leader's plan cache.
    cache: PlanCache,
    seed: u64,
}

pub fn node_id(name: &str) -> NodeId {
    name.parse().expect("a node name")
}

pub fn service_id(name: &str) -> ServiceId {
    ServiceId::new("s".parse().expect("a stack name"), name.parse().expect("a service name"))
}

pub fn anonymous_volume(service: &ServiceId, slot: &Slot) -> VolumeName {
    VolumeName::of_replica(service, slot, "/data".as_ref())
}

impl World {
    pub fn apply(&mut self, command: Command) -> Outcome {
        self.apply_at(self.now, command)
    }

    pub fn apply_at(&mut self, at: Timestamp, command: Command) -> Outcome {
        let version = Version(self.state.version.0 + 1);
        let entry = Entry { protocol: self.state.common_protocol(), ..Entry::new(at, command) };
        let applied = self.state.apply(version, &entry);
        self.log.push((version, entry));
        self.events.extend(applied.events.into_iter().map(|event| event.message));
        self.clock.observe(&self.state, self.now, self.steady);
        applied.outcome
    }

    pub fn advance(&mut self, by: Duration) {
        self.now = self.now.plus(by);
        self.steady = self.steady.plus(by);
        self.clock.observe(&self.state, self.now, self.steady);
    }

    /// The controller's clock is adjusted, or a new leader has a different clock.
    pub fn set_clock(&mut self, ahead: i64) {
        self.now = Timestamp(self.now.0.saturating_add_signed(ahead));
        self.clock.observe(&self.state, self.now, self.steady);
    }

    pub fn set_clock_of(&mut self, node: &str, ahead: i64) {
        self.ahead.insert(node_id(node), ahead);
    }

    /// The current time on the node's clock.
    fn now_at(&self, node: Option<&NodeId>) -> Timestamp {
        let ahead = node.and_then(|node| self.ahead.get(node)).copied().unwrap_or_default();
        Timestamp(self.now.0.saturating_add_signed(ahead))
    }

    pub fn view(&self, service: &str) -> Option<ServiceView> {
        crate::ServiceViews::new(&self.state, &self.clock).get(&service_id(service))
    }

    pub fn register(&mut self, node: &str, capacity: Capacity) -> Outcome {
        self.describe(node, NodeDescription { capacity, ..NodeDescription::default() })
    }

    /// Without an `agent_version`, the agent has the current one.
    pub fn describe(&mut self, node: &str, mut description: NodeDescription) -> Outcome {
        node.clone_into(&mut description.hostname);
        if description.agent_version.is_empty() {
            env!("CARGO_PKG_VERSION").clone_into(&mut description.agent_version);
        }
        let registered = self.apply(Command::RegisterNode { node: node_id(node), description: description.into() });
        let settled = self.set_node(node, NodeState::Ready);
        if settled == Outcome::Unchanged { registered } else { settled }
    }

    /// The task's node reports its anonymous volume at `/data`.
    pub fn report_volume(&mut self, task: &Task, is_written: bool) -> Outcome {
        let name = anonymous_volume(&task.service, &task.slot);
        let written = task.node.iter().map(|node| (node.clone(), name.clone(), Some(is_written))).collect();
        self.apply(Command::NoteFindings { found: DataInventory { written, ..DataInventory::default() } })
    }

    /// The user gives up the data of an anonymous volume whose node is lost.
    pub fn abandon_volume(&mut self, name: &VolumeName) -> Outcome {
        let node = self.state.anonymous_volume(name).and_then(|volume| volume.node);
        let written = node.into_iter().map(|node| (node.clone(), name.clone(), None)).collect();
        self.apply(Command::NoteFindings { found: DataInventory { written, ..DataInventory::default() } })
    }

    /// The node of a project directory reports whether it has only the sent files.
    pub fn report_project_directory(&mut self, name: &VolumeName, is_as_sent: bool) -> Outcome {
        let as_sent = self.state.owner_of(name).iter().map(|(_, epoch)| (name.clone(), *epoch, is_as_sent)).collect();
        self.apply(Command::NoteFindings { found: DataInventory { as_sent, ..DataInventory::default() } })
    }

    /// Records that the image is for these architectures.
    pub fn note_architectures(&mut self, image: &str, architectures: &[&str]) -> Outcome {
        let image_architectures = [(image.to_owned(), architectures.iter().map(ToString::to_string).collect())].into();
        let findings = DataInventory { image_architectures, ..Default::default() };
        self.apply(Command::NoteFindings { found: findings })
    }

    pub fn set_node(&mut self, node: &str, state: NodeState) -> Outcome {
        let id = node_id(node);
        match state {
            NodeState::Down => self.apply(Command::SetNodesDown { nodes: vec![id] }),
            NodeState::Ready => {
                let generation = self.state.nodes.get(&id).map_or(Version(0), |node| node.generation);
                self.apply(Command::SettleNode { node: id, generation })
            }
        }
    }

    pub fn set_availability(&mut self, node: &str, availability: Availability) -> Outcome {
        self.apply(Command::SetAvailability { node: node_id(node), availability })
    }

    pub fn put(&mut self, services: &[(&str, ServiceSpec)], prune: bool) -> Outcome {
        let stack = stack_of(services);
        let findings = Box::new(DataInventory {
            never_up: crate::never_up(&self.state, &stack.name, &self.clock),
            supports_convergence: true,
            supports_health_repairs: true,
            supports_fallback: true,
            ..DataInventory::default()
        });
        self.apply(Command::PutStack { stack, prune, base: None, record: None, found: findings })
    }

    /// Runs one task of a service's spec, as `rctl run` does.
    pub fn once(&mut self, name: &str, of: &str, remove_when_ended: bool) -> Outcome {
        let Some(service) = self.state.services.get(&service_id(of)) else { return Outcome::Unchanged };
        let mut spec = ServiceSpec::of_image(service.spec.task.image.clone(), 1);
        spec.task.resources = service.spec.task.resources.clone();
        spec.restart.condition = RestartCondition::Never;
        let one_off = OneOff { of: service_id(of).name, remove_when_ended };
        self.apply(Command::RunOnce { service: service_id(name), one_off, spec: Box::new(spec) })
    }

    /// Begins to move the volume's group, as `rctl volume move` does.
    pub fn begin_move(&mut self, volume: &VolumeName, to: Option<&str>) -> Outcome {
        let command = VolumeGroup::containing(&self.state, volume).and_then(|group| {
            let to = group.target(to.map(node_id).as_ref())?;
            Ok(Command::BeginMove { volumes: group.volumes, to, options: MoveOptions::default() })
        });
        command.map_or_else(Outcome::Refused, |command| self.apply(command))
    }

    /// Begins to return to the volume's newest copy, as `rctl volume revert` does.
    pub fn begin_revert(&mut self, volume: &VolumeName) -> Outcome {
        let Some(copy) = Revert::select(&self.state, volume) else { return Outcome::Unchanged };
        match Revert::new(&self.state, copy).map(|revert| revert.command(MoveOptions::default(), None)) {
            Ok(command) => self.apply(command),
            Err(refusal) => Outcome::Refused(refusal),
        }
    }

    /// Completes the volume's incoming snapshot, or else begins one.
    pub fn advance_snapshot(
        &mut self,
        volume: &VolumeName,
        reason: CopyReason,
        revision: Option<Timestamp>,
    ) -> Outcome {
        let all = self.state.volume_copies.values();
        let incoming = all.filter(|copy| copy.role == CopyRole::Incoming && copy.group.contains(volume));
        let copies: BTreeSet<VolumeName> = incoming.map(|copy| copy.name.clone()).collect();
        let step = match VolumeGroup::in_place(&self.state, volume) {
            _ if !copies.is_empty() => {
                SnapshotStep::Complete { copies: copies.iter().map(|name| (name.clone(), None)).collect(), revision }
            }
            Ok(group) => {
                let node = self.state.snapshot_nodes(group.node)[0].clone();
                SnapshotStep::Begin { volumes: group.volumes, node, reason, label: None }
            }
            Err(refusal) => return Outcome::Refused(refusal),
        };
        let outcome = self.apply(Command::AdvanceSnapshot { step });
        if matches!(outcome, Outcome::Refused(_)) {
            self.apply(Command::AdvanceSnapshot { step: SnapshotStep::Abort { copies } });
        }
        outcome
    }

    /// Proposes this step of the volume's move, or else the step that follows if nothing fails.
    pub fn advance_move(&mut self, volume: &VolumeName, step: Option<MoveStep>) -> Outcome {
        let Some(moved) = self.state.move_of(volume) else { return Outcome::Unchanged };
        let step = step.unwrap_or(match moved.phase {
            MovePhase::Copying => MoveStep::StopIfUnchanged { base: self.state.plan_base },
            MovePhase::Stopping => MoveStep::Switch { stop: moved.stops, base: self.state.version },
            _ => MoveStep::Finish,
        });
        self.apply(Command::AdvanceMove { id: moved.id, step })
    }

    /// Proposes the restore's next step, and abandons the restore if that is refused, as the leader does.
    pub fn advance_restore(&mut self, restore: &Restore) -> Outcome {
        let unsettled = restore.plan.parts.iter().position(|part| !part.is_settled);
        let step = match restore.phase {
            MovePhase::Switching => unsettled.map_or(RestoreStep::Finish, |part| RestoreStep::Settle { part }),
            _ if self.state.next_stop(restore) == NextStop::Nothing => RestoreStep::Switch { base: self.state.version },
            _ => RestoreStep::Stop,
        };
        match self.apply(Command::AdvanceRestore { id: restore.id, step }) {
            Outcome::Refused(_) => self.abort_restore(restore.id),
            outcome => outcome,
        }
    }

    pub fn abort_restore(&mut self, id: Version) -> Outcome {
        self.apply(Command::AdvanceRestore { id, step: RestoreStep::Abort { reason: String::new() } })
    }

    /// Computes one plan without applying it, and asserts that it equals the uncached plan.
    pub fn think(&mut self) -> Plan {
        self.seed += 1;
        let plan = self.cache.plan(&self.state, &self.clock, self.seed);
        let uncached = crate::plan_without_cache(&self.state, &self.clock, self.seed);
        assert_eq!(plan, uncached, "the cache changes the plan");
        self.next_wake = plan.next_wake;
        plan
    }

    /// Lets the nodes respond to the plan's preparations; true if the state changed.
    fn prepare(&mut self, plan: &Plan) -> bool {
        let mut has_changed = false;
        for preparation in plan.preparations.iter().cloned() {
            let assignment = self.state.assignment_to_prepare(&preparation);
            let failure = match assignment.and_then(|assignment| self.unavailable_images.get(&assignment.spec.image)) {
                Some(None) => {
                    self.downloading.insert(preparation);
                    continue;
                }
                failure => failure.cloned().flatten(),
            };
            has_changed |= self.apply(Command::NotePreparation { preparation, failure }) == Outcome::Applied;
        }
        has_changed
    }

    /// Applies plans until one is empty, as the leader does. Returns the changes of all of them.
    pub fn plan(&mut self) -> Vec<Change> {
        self.plan_observed(|_, _, _| {})
    }

    /// Like [`Self::plan`], but calls `observe` after each pass, with the state before that pass and its changes.
    pub fn plan_observed(&mut self, mut observe: impl FnMut(&Self, &ClusterState, &[Change])) -> Vec<Change> {
        let mut all_changes = Vec::new();
        for _ in 0..MAX_PASSES {
            let before = self.state.clone();
            let changes = self.plan_once();
            observe(self, &before, &changes);
            if changes.is_empty() {
                return all_changes;
            }
            all_changes.extend(changes);
        }
        panic!("no plan is empty after {MAX_PASSES} passes: {all_changes:#?}");
    }

    /// Computes and applies one plan.
    pub fn plan_once(&mut self) -> Vec<Change> {
        let mut plan = self.think();
        while self.prepare(&plan) {
            // The IDs of new tasks do not depend on how many nodes had to prepare.
            self.seed -= 1;
            plan = self.think();
        }
        if plan.changes.is_empty() {
            return plan.changes;
        }
        let outcome = self.apply_at(plan.at, Command::ApplyPlan { base: plan.base, changes: plan.changes.clone() });
        assert_eq!(outcome, Outcome::Applied);
        plan.changes
    }

    /// Every Ready node's agent carries out its assignments at once; true if the state changed.
    pub fn simulate_agents(&mut self) -> bool {
        let nodes: Vec<NodeId> =
            self.state.nodes.keys().filter(|node| self.state.node_is_ready(node)).cloned().collect();
        let mut has_changed = false;
        for node in nodes {
            let reports = self.state.tasks_on(&node).filter_map(|task| self.simulated_report(task)).collect();
            has_changed |= self.apply(Command::Report { node, reports }) == Outcome::Applied;
        }
        has_changed
    }

    /// What the task's agent reports after carrying out its assignment. `None` if there is nothing to do.
    fn simulated_report(&self, task: &Task) -> Option<TaskReport> {
        let spec = self.state.task_spec(task);
        let completes = spec.and_then(|spec| spec.command.as_ref()).is_some_and(|command| command == &[ENDS]);
        let state = match task.desired {
            Desired::Stop(_) => TaskState::Shutdown,
            Desired::Run if completes => TaskState::Complete,
            Desired::Run if task.status.state < TaskState::Running => TaskState::Running,
            Desired::Run => return None,
        };
        let health = if spec.is_some_and(|spec| spec.healthcheck.is_some()) { Health::Healthy } else { Health::None };
        let readiness =
            if spec.is_some_and(|spec| spec.readiness.is_some()) { Readiness::Ready } else { Readiness::None };
        let status = TaskStatus { health, readiness, ..TaskStatus::new(state, self.now_at(task.node.as_ref())) };
        Some(TaskReport { task: task.id.clone(), status })
    }

    /// Reports this state for the task, as its node's agent would.
    pub fn report(&mut self, task: &Task, state: TaskState, cause: Option<Cause>) -> Outcome {
        let mut status = TaskStatus::new(state, self.now_at(task.node.as_ref()));
        status.cause = cause;
        self.report_status(task, status)
    }

    pub fn report_status(&mut self, task: &Task, status: TaskStatus) -> Outcome {
        let Some(node) = task.node.clone() else { return Outcome::Unchanged };
        self.apply(Command::Report { node, reports: vec![TaskReport { task: task.id.clone(), status }] })
    }
}

pub fn stack_of(services: &[(&str, ServiceSpec)]) -> StackSpec {
    let services: BTreeMap<_, _> = services.iter().map(|(name, spec)| (service_id(name).name, spec.clone())).collect();
    let specs = services.values().map(|service: &ServiceSpec| &service.task);
    let networks = specs
        .clone()
        .flat_map(|task| &task.networks)
        .map(|connection| (connection.network.clone(), network(connection)))
        .collect();
    let volumes = specs.flat_map(|task| task.volumes()).map(|name| (name.clone(), volume(name))).collect();
    StackSpec { volumes, networks, ..StackSpec::of_services(service_id("x").stack, services) }
}

/// A volume whose name begins with `nfs` is remote, and so not tied to a node. One that begins with `project` is a
/// project directory.
fn volume(name: &VolumeName) -> VolumeSpec {
    let remote = || FileSystem { kind: "nfs".to_owned(), options: String::new(), device: "files:/".to_owned() };
    let label = name.as_str().starts_with("project").then(|| (SOURCE_LABEL.to_owned(), format!("./{name}")));
    VolumeSpec {
        file_system: name.as_str().starts_with("nfs").then(remote),
        labels: label.into_iter().collect(),
        ..VolumeSpec::default()
    }
}

pub fn connection(network: &str) -> Connection {
    Connection { network: network.parse().expect("a name"), aliases: [].into(), address: None, gateway_priority: 0 }
}

/// The network named `small` has five usable addresses.
fn network(connection: &Connection) -> NetworkSpec {
    let subnet = (connection.network.as_str() == "small").then(|| "10.1.0.0/29".parse().expect("a subnet"));
    NetworkSpec { subnet, ..NetworkSpec::default() }
}
