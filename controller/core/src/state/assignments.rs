//! Computes a node's assignment set, which is all that its agent learns of the state: its tasks with their expanded
//! specs, their networks, and the failed containers to keep. The inputs are the node's tasks, and their services and
//! volumes.

use std::{collections::BTreeSet, path::Path, sync::Arc, time::Duration};

use roster_model::{
    assignment::{Assignment, AssignmentSet, VolumeIdentity},
    collect::CollectBTree,
    container::Container,
    id::{NodeId, ServiceId, ServiceName, Version},
    node::Node,
    spec::{Mount, NetworkMode, TaskSpec, placeholders},
    task::{Desired, Task},
};

use super::{ClusterState, Presence, ReplicaVolume, Service, Volume};
use crate::protocol::{CONVERGENCE, HEALTH_REPAIRS};

/// Hosts empty these directories when they boot, so no data is expected in them.
const TEMPORARY_DIRECTORIES: [&str; 3] = ["/tmp", "/run", "/var/run"];

impl ClusterState {
    /// Everything the node should run or still has to stop. Empty, with generation 0, for a node that never registered.
    pub fn assignment_set(&self, id: &NodeId) -> AssignmentSet {
        let node = self.nodes.get(id);
        let generation = node.map_or(Version(0), |node| node.generation);
        let assignment = |task: &Arc<Task>| Some((task.id.clone(), self.assignment(node?, task)?));
        let tasks = self.tasks_on(id).filter_map(assignment).collect_map();
        let kept = self.index.kept_on(id).cloned().collect_set();
        AssignmentSet { generation, tasks, kept, networks: self.network_views(id), ..AssignmentSet::default() }
    }

    /// Adds the settings whose changes need not raise the generation. Most matter only when a container starts.
    ///
    /// The exception is `handling`, by which the leader has an unhealthy container stopped. It is one of the
    /// `AssignmentFields`, so a change raises the generation and reaches the agent at once.
    pub fn add_start_settings(&self, node: &NodeId, set: &mut AssignmentSet) {
        for assignment in set.tasks.values_mut() {
            let Some(service) = self.services.get(&assignment.service) else { continue };
            assignment.container = service.container.as_ref().map(|container| container.name.clone());
            self.add_listener_settings(service, assignment);
            if service.is_applied() && !service.spec.is_job() && self.controllers_support(CONVERGENCE) {
                assignment.handling = self.tasks.get(&assignment.task).map(|task| task.status.handling);
            }
            if self.controllers_support(HEALTH_REPAIRS) {
                assignment.interrupted_starts =
                    self.tasks.get(&assignment.task).map(|task| task.past.interrupted_starts);
            }
            if service.is_applied() {
                assignment.pinned_sources = service.spec.pinned_sources().map(Path::to_owned).collect_set();
            }
            for volume in self.replica_anonymous_volumes(service, &assignment.slot) {
                if let Some(identity) = self.anonymous_identity(&volume, node) {
                    assignment.identities.insert(volume.name.clone(), identity);
                }
            }
            if let Some(hostname) = self.unambiguous_hostname(assignment) {
                Arc::make_mut(&mut assignment.spec).hostname = Some(hostname);
            }
            self.add_database_settings(service, assignment);
            if service.container.is_none() {
                self.extend_stop_grace_period(assignment);
            }
        }
    }

    /// The identity that the node must check for an anonymous volume. `None` if it may use whatever it has, or create
    /// it.
    fn anonymous_identity(&self, volume: &ReplicaVolume<'_>, node: &NodeId) -> Option<VolumeIdentity> {
        if let Some(epoch) = self.abandoned_before(volume.name, node) {
            return Some(VolumeIdentity { epoch, filled: false, abandoned_before: Some(epoch) });
        }
        let required = VolumeIdentity { epoch: volume.record.epoch, filled: true, abandoned_before: None };
        self.requires_anonymous_data(volume.name, node).then_some(required)
    }

    /// Gives a stopping task its [`Self::stop_grace_period`]. A task that is to run keeps the period of its own spec,
    /// because a singleton's fencing counts on that.
    fn extend_stop_grace_period(&self, assignment: &mut Assignment) {
        if assignment.desired == Desired::Run {
            return;
        }
        let grace = self.tasks.get(&assignment.task).and_then(|task| self.stop_grace_period(task));
        if let Some(grace) = grace.filter(|grace| *grace > assignment.spec.stop_grace_period) {
            Arc::make_mut(&mut assignment.spec).stop_grace_period = grace;
        }
    }

    /// The longer of the task's own period and its service's, so that the update that raises it cuts no work short.
    pub fn stop_grace_period(&self, task: &Task) -> Option<Duration> {
        let latest = self.services.get(&task.service)?.spec.task.stop_grace_period;
        Some(self.task_spec(task)?.stop_grace_period.max(latest))
    }

    /// Another host name for a replica whose default, such as `nats-1`, would hide a service of its stack.
    fn unambiguous_hostname(&self, assignment: &Assignment) -> Option<String> {
        let default = assignment.default_hostname();
        let hidden_service = ServiceId::new(assignment.service.stack.clone(), default.parse().ok()?);
        let has_default = assignment.spec.hostname.is_none() && assignment.spec.network == NetworkMode::Bridge;
        // The replacement is Compose's name for the container, which DNS also resolves.
        (has_default && self.services.contains_key(&hidden_service))
            .then(|| format!("{:.64}", format!("{}-{default}", hidden_service.stack)))
    }

    /// The DNS names that an assigned task has because of a templated host name.
    pub fn replica_host_names(&self, task: &Task) -> Vec<String> {
        let node = task.node.as_ref().and_then(|node| self.nodes.get(node));
        let (Some(service), Some(spec), Some(node)) = (self.services.get(&task.service), self.task_spec(task), node)
        else {
            return Vec::new();
        };
        let hostname = placeholders::hostname(spec, &task.placeholder_values(&service.spec.labels, node));
        spec.replica_host_names(hostname.as_deref())
    }

    pub(super) fn assignment(&self, node: &Node, task: &Task) -> Option<Assignment> {
        let (service, spec) = (self.services.get(&task.service)?, self.task_spec(task)?);
        let values = task.placeholder_values(&service.spec.labels, node);
        let mut spec = match &service.container {
            Some(container) => container_run_spec(container, task, Arc::clone(spec)),
            None => placeholders::expand(spec, &values).map_or_else(|| Arc::clone(spec), Arc::new),
        };
        if spec.has_volume_templates() {
            Arc::make_mut(&mut spec).expand_volumes(&task.slot);
        }
        for gpu in &task.gpus {
            if !spec.rights.cdi.contains(gpu) {
                Arc::make_mut(&mut spec).rights.cdi.push(gpu.clone());
            }
        }
        let mounted = |volume: &Arc<Volume>| Some((volume.name.clone(), volume.spec.file_system.clone()?));
        let identity = |volume: &Arc<Volume>| Some((volume.name.clone(), self.identity(volume, &node.id)?));
        Some(Assignment {
            task: task.id.clone(),
            service: task.service.clone(),
            slot: task.slot.clone(),
            desired: task.desired.clone(),
            spec: with_required_sources(service, &node.id, Arc::clone(&spec)),
            ports: self.ports_of(task),
            paused: task.paused,
            shares_with: task.shares_with.clone(),
            volumes: self.volumes_of(&spec, &task.slot).filter_map(mounted).collect_map(),
            addresses: task.addresses.clone(),
            identities: self.volumes_of(&spec, &task.slot).filter_map(identity).collect_map(),
            depends_on: if self.tracks_data() {
                service.stops_before().cloned().collect_set()
            } else {
                BTreeSet::new()
            },
            log_limits: service.spec.log_limits,
            unlimited_pids: service.spec.unlimited_pids,
            restarts: task.attempt,
            // See `add_restart_policies` and `add_start_settings`.
            restart_policy: None,
            container: None,
            database_grace_period: None,
            resettable_volumes: None,
            listen_ports: None,
            exposed: BTreeSet::new(),
            awaited_listeners: None,
            update_retries: None,
            interrupted_starts: None,
            detects_route_port: false,
            handling: None,
            pinned_sources: BTreeSet::new(),
        })
    }
}

/// The spec for one run of a plain container.
fn container_run_spec(container: &Container, task: &Task, mut spec: Arc<TaskSpec>) -> Arc<TaskSpec> {
    // No client waits for a restart by the policy.
    if spec.attended && task.attempt > 0 {
        Arc::make_mut(&mut spec).attended = false;
    }
    if let Some(grace) = container.stop_grace.filter(|_| task.desired != Desired::Run) {
        Arc::make_mut(&mut spec).stop_grace_period = grace;
    }
    spec
}

/// Disables `create_source` for bind mounts in which the service has data on the node, so that it does not start
/// without that data.
fn with_required_sources(service: &Service, node: &NodeId, mut spec: Arc<TaskSpec>) -> Arc<TaskSpec> {
    if spec.sources().any(|source| is_source_expected(service, source, node)) {
        for mount in &mut Arc::make_mut(&mut spec).mounts {
            if let Mount::Bind { source, create_source, .. } = mount {
                *create_source &= !is_source_expected(service, source, node);
            }
        }
    }
    spec
}

/// Whether the node should have the service's data at this source of a bind mount.
fn is_source_expected(service: &Service, source: &Path, node: &NodeId) -> bool {
    let Some(record) = service.directories.get(source) else { return false };
    if TEMPORARY_DIRECTORIES.iter().any(|directory| source.starts_with(directory)) {
        return false;
    }
    if service.spec.only_reads_project_source(source) {
        record.presence >= Presence::Files && record.nodes.contains(node)
    } else {
        record.is_expected_on(node)
    }
}

impl Service {
    /// The services of the same stack that this one needs until it has stopped.
    pub fn stops_before(&self) -> impl Iterator<Item = &ServiceName> {
        self.spec.depends_on.keys().chain(self.spec.task.shares_with())
    }

    /// Whether `other` must keep running until this service has stopped.
    pub(super) fn needs_until_stopped(&self, other: &ServiceId) -> bool {
        self.id.stack == other.stack && self.stops_before().any(|name| *name == other.name)
    }
}
