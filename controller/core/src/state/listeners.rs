//! Decides on which ports a new task must listen before it counts as up.
//!
//! The inputs are the ports that its spec publishes, exposes or routes to, and its *predecessor*: the ports on which an
//! earlier task of its slot, or another replica, listened when it was up. In [`Listeners`], `ports` has the declared
//! ports that were open, and `any` says whether the task listened at all. In [`AwaitedListeners`], `any` is satisfied by
//! any port.

use std::collections::BTreeSet;

use roster_model::{
    assignment::Assignment,
    cause::StopReason,
    collect::CollectBTree,
    id::{ServiceId, Slot, Version},
    listeners::{AwaitedListeners, Listeners, Predecessor, may_speak_http, only_port},
    spec::{ExposedPort, FailureAction, NetworkMode, Port, Protocol, ServiceSpec, TaskSpec},
    task::{Desired, Task, TaskState},
};
use serde::{Deserialize, Serialize};

use super::{ClusterState, HISTORY, Service};
use crate::{
    message_pack,
    protocol::{CONVERGENCE, ONLY_PORT, PROBES},
};

/// How many other replicas a predecessor is compared with. A limit keeps large updates linear.
const COMPARED_REPLICAS: usize = 2;
const MAX_PAST_LISTENERS: usize = 10;

/// Where the replicas of an earlier spec listened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastListeners {
    spec_checksum: u32,
    listeners: Listeners,
}

impl ClusterState {
    /// The predecessor of the slot's next task, which has this spec version. The first row that applies decides:
    ///
    /// | case | listeners |
    /// |---|---|
    /// | the spec is unchanged | those of the slot's last task |
    /// | that task had no declared port, and the first replica of the new spec listens nowhere | none |
    /// | the new spec has worked before | those that it had then, and not those of the spec in between |
    /// | otherwise | those of the slot's last task |
    ///
    /// The result always has the last task's version, because [`Service::can_task_fail_update`] recognises an update by
    /// it.
    pub(super) fn predecessor(&self, id: &ServiceId, slot: &Slot, version: Version) -> Option<Predecessor> {
        let (service, last) = (self.services.get(id)?, self.slot_predecessor(id, slot)?);
        if last.version == version || !self.controllers_support(CONVERGENCE) {
            return Some(last);
        }
        // Without declared ports, only the first new replica has to find out that the spec no longer listens.
        if last.listeners.ports.is_empty()
            && let Some(first) = self.first_replica_without_listeners(id, version)
        {
            return Some(Predecessor { version: last.version, ..first });
        }
        let checksum = checksum(service.specs.get(&version)?);
        match service.past_listeners.iter().find(|past| Some(past.spec_checksum) == checksum) {
            Some(past) => {
                Some(Predecessor::new(last.version, past.listeners.clone(), service.published.get(&version)?))
            }
            None => Some(last),
        }
    }

    /// The listeners of the service's first replica, if that had this spec version and listened nowhere.
    fn first_replica_without_listeners(&self, id: &ServiceId, version: Version) -> Option<Predecessor> {
        let first = self.last_listeners(id, self.slots_of(id).next()?)?;
        (first.version == version && !first.listeners.any).then_some(first)
    }

    /// Adds the service's latest spec to its `past_listeners`, if that has been up.
    pub(super) fn record_listeners(&self, service: &mut Service) {
        let mut predecessors = self.slots_of(&service.id).filter_map(|slot| self.slot_predecessor(&service.id, slot));
        if let Some(latest) = predecessors.find(|predecessor| predecessor.version == service.spec_version)
            && let Some(spec_checksum) = checksum(service.task_spec())
        {
            let history = &mut service.past_listeners;
            history.retain(|past| past.spec_checksum != spec_checksum);
            history.push(PastListeners { spec_checksum, listeners: latest.listeners });
            history.drain(..history.len().saturating_sub(MAX_PAST_LISTENERS));
        }
    }

    /// Whether a replica serves a port that this spec publishes too, or that its proxies may send requests to.
    pub(super) fn serves_port_of(&self, service: &ServiceId, spec: &ServiceSpec) -> bool {
        let mut replicas =
            self.tasks_of(service).filter(|task| task.is_up()).filter_map(|task| self.as_predecessor(task));
        replicas.any(|replica| serves_clients_of(&replica, spec))
    }

    /// The listeners of the slot's last task that was up or, for a new slot, those of another replica.
    fn slot_predecessor(&self, service: &ServiceId, slot: &Slot) -> Option<Predecessor> {
        let others: Vec<&Slot> =
            self.slots_of(service).filter(|other| *other != slot).take(COMPARED_REPLICAS).collect();
        let mut predecessor = [slot].iter().chain(&others).find_map(|slot| self.last_listeners(service, slot))?;
        // A port on which only some replicas listen belongs to a role, such as the leader's, which may not be passed
        // on.
        for other in others {
            let mut tasks = self.tasks_in(service, other).rev().filter(|task| task.spec_version == predecessor.version);
            if let Some(other) = tasks.find_map(|task| self.as_predecessor(task)) {
                predecessor.listeners.ports.retain(|port| other.listeners.ports.contains(port));
                predecessor.published.retain(|port| other.published.contains(port));
                predecessor.listeners.image_ports.retain(|port| other.listeners.image_ports.contains(port));
                predecessor.listeners.any &= other.listeners.any;
            }
        }
        Some(predecessor)
    }

    /// The listeners of the slot's last task that has any. A task that was never up passes on its own predecessor.
    fn last_listeners(&self, service: &ServiceId, slot: &Slot) -> Option<Predecessor> {
        for task in self.tasks_in(service, slot).rev() {
            let predecessor = self.as_predecessor(task).or_else(|| task.predecessor.as_deref().cloned());
            if task.desired == Desired::Stop(StopReason::Requested) && self.controllers_support(CONVERGENCE) {
                // After a user's stop, no clients depend on the ports. Knowing that a program never listens still saves
                // a wait.
                return predecessor.filter(|predecessor| !predecessor.listeners.any);
            } else if predecessor.is_some() {
                return predecessor;
            }
        }
        None
    }

    /// Whether the task's previous one shut down cleanly when it was told to. After a crash or a kill, a database may
    /// need a long recovery.
    fn follows_clean_stop(&self, task: &Task) -> bool {
        let last = task.replaces.as_ref().and_then(|last| self.tasks.get(last));
        last.is_some_and(|last| last.status.state == TaskState::Shutdown && last.status.killed_after.is_none())
    }

    /// Whether the task restarts a server that was up with the same version and data, and has then failed. A database
    /// may need a long recovery after that. If Roster or a user stopped the server, its data may have been replaced.
    fn restarts_failed_server(&self, service: &Service, task: &Task) -> bool {
        let Some(predecessor) = &task.predecessor else { return false };
        let has_listened = predecessor.version == task.spec_version && predecessor.listeners.any;
        let mut tasks = self.tasks_in(&service.id, &task.slot).rev();
        let has_failed = match tasks.find(|other| other.status.listeners.is_some() || other.desired != Desired::Run) {
            Some(last) => last.desired == Desired::Run && last.spec_version == task.spec_version,
            // After several failed starts, the task that was up is no longer stored.
            None => task.past.restarts as usize >= HISTORY,
        };
        has_listened && has_failed && !self.is_database(service)
    }

    fn as_predecessor(&self, task: &Task) -> Option<Predecessor> {
        let listeners = task.status.listeners.as_deref()?.clone();
        Some(Predecessor::new(task.spec_version, listeners, self.task_ports(task)))
    }

    /// Tells the agent which ports to observe, and which to wait for before it reports the task as up.
    pub(super) fn add_listener_settings(&self, service: &Service, assignment: &mut Assignment) {
        let Some(task) = self.tasks.get(&assignment.task).filter(|_| self.may_be_server(service)) else { return };
        let is_update = service.can_task_fail_update(task);
        assignment.update_retries = is_update.then_some(service.rollout.retries.by_users);
        // Another runtime may have its own network stack, whose sockets the agent cannot see.
        let has_visible_sockets = assignment.spec.network == NetworkMode::Bridge && assignment.spec.runtime.is_none();
        if !has_visible_sockets || !self.controllers_support(PROBES) {
            return;
        }
        assignment.listen_ports = Some(first_start_ports(service, assignment));
        assignment.exposed.clone_from(&service.spec.expose);
        assignment.exposed.extend(service.spec.named_http_ports().into_iter().map(tcp));
        let route_ports = service.named_ports(task.spec_version);
        assignment.exposed.extend(route_ports.iter().flatten().copied().map(tcp));
        assignment.detects_route_port = service.spec.detects_route_port() || route_ports.contains(&None);
        if let Some(awaited) = self.awaited_listeners(service, task, assignment, &route_ports) {
            assignment.awaited_listeners = Some(awaited);
        }
    }

    /// What the task must listen on because its predecessor did. `None` without a predecessor, or if the user has
    /// forced the update.
    fn awaited_listeners(
        &self,
        service: &Service,
        task: &Task,
        assignment: &Assignment,
        route_ports: &[Option<u16>],
    ) -> Option<AwaitedListeners> {
        let predecessor = task.predecessor.as_ref()?;
        let (old_spec, new_spec) = (service.specs.get(&predecessor.version), self.task_spec(task));
        if service.rollout.is_forced() && old_spec != new_spec {
            return None;
        }
        let (specs, is_update) = (old_spec.zip(new_spec), service.can_task_fail_update(task));
        let mut awaited = predecessor.awaited_by(&assignment.ports, &assignment.exposed, is_update);
        awaited.has_same_command = specs.is_some_and(|(old, new)| old.has_same_command(new));
        awaited.has_same_start = if is_update {
            self.follows_clean_stop(task) && specs.is_some_and(|(old, new)| old.has_same_start(new))
        } else {
            self.restarts_failed_server(service, task)
        };
        let declares_no_port = assignment.ports.is_empty() && assignment.exposed.is_empty();
        let has_dropped_ports = declares_no_port && !predecessor.listeners.ports.is_empty();
        // With another command and without its ports, a server has become a worker.
        awaited.any &= awaited.has_same_command || !has_dropped_ports;
        await_route_ports(service, route_ports, predecessor, is_update, &mut awaited);
        if is_update && self.controllers_support(ONLY_PORT) {
            await_only_port(assignment, predecessor, &mut awaited);
        }
        Some(awaited)
    }
}

impl Service {
    /// Whether the task has yet to come up in place of one with another spec, and fails the update if it does not.
    pub fn can_task_fail_update(&self, task: &Task) -> bool {
        let follows_other_spec = match &task.predecessor {
            Some(predecessor) => self.specs.get(&predecessor.version).is_none_or(|spec| **spec != self.spec.task),
            // Agents cannot observe the sockets of some containers, so such a task has no predecessor.
            None => task.past.can_fall_back && task.status.listeners.is_none() && !task.status.has_come_up(),
        };
        let is_rollback = self.rollout.goes_back() || self.rollout.is_rollback();
        let ignores_failures = self.spec.update.failure_action == FailureAction::Continue;
        task.spec_version == self.spec_version && follows_other_spec && !is_rollback && !ignores_failures
    }

    /// Whether its tasks would wait for other listeners than those of `other`.
    pub(super) fn awaits_other_listeners(&self, other: &Self) -> bool {
        self.spec.expose != other.spec.expose
            || self.spec.named_http_ports() != other.spec.named_http_ports()
            || self.spec.detects_route_port() != other.spec.detects_route_port()
            || self.spec.update.failure_action != other.spec.update.failure_action
            || self.rollout.is_forced() != other.rollout.is_forced()
    }
}

/// If an update changes a service's only published port, requires the new task to listen on it. This detects that the
/// host's port and the container's are swapped.
fn await_only_port(assignment: &Assignment, predecessor: &Predecessor, awaited: &mut AwaitedListeners) {
    let [port] = assignment.ports.as_slice() else { return };
    if awaited.ports.is_empty() && !awaited.is_required && !predecessor.published.is_empty() {
        awaited.ports.insert(port.container_port());
        awaited.is_required = true;
        awaited.timeout = predecessor.timeout();
    }
}

/// Adds the ports of the service's routes to `awaited`. A route is like a published host port: if it was served, an
/// update must serve it too, also from another port. `route_ports` has each route's `port` for the new task.
fn await_route_ports(
    service: &Service,
    route_ports: &[Option<u16>],
    predecessor: &Predecessor,
    is_update: bool,
    awaited: &mut AwaitedListeners,
) {
    if route_ports.is_empty() {
        return;
    }
    let (declared, listeners) = (service.spec.declared_tcp_ports(&service.spec.task), &predecessor.listeners);
    let detected = listeners.open_route_port(&declared, service.earlier_detected_port);
    let was_served = detected.is_some() || !listeners.ports.is_empty();
    let have_routes_changed = service.named_ports(predecessor.version) != route_ports;
    let awaits_http = awaited.ports.iter().any(|port| may_speak_http(port.port));
    if was_served && (have_routes_changed || !awaits_http) {
        let expected = expected_route_port(&declared, listeners, detected);
        awaited.ports.extend(route_ports.iter().filter_map(|port| port.or(expected)).map(tcp));
        awaited.any = true;
        awaited.is_required = is_update;
        if is_update {
            awaited.timeout = predecessor.timeout();
            awaited.earlier_route_port = service.earlier_detected_port;
        }
    }
}

/// The port on which a route without `port` must be served, if the predecessor's `listeners` make that certain.
fn expected_route_port(declared: &BTreeSet<u16>, listeners: &Listeners, detected: Option<u16>) -> Option<u16> {
    if only_port(declared).is_some() {
        return listeners.route_port(declared, detected);
    }
    // A program with several ports may open another one first, which would be taken for the route's.
    detected.filter(|_| listeners.tcp_ports.len() > 1)
}

fn tcp(port: u16) -> ExposedPort {
    ExposedPort { port, protocol: Protocol::Tcp }
}

fn checksum(spec: &TaskSpec) -> Option<u32> {
    let mut bytes = Vec::new();
    message_pack::write(&mut bytes, spec).ok().map(|()| crc32fast::hash(&bytes))
}

/// The TCP ports on which a task without a predecessor should listen: those that clients reach, or else the exposed
/// ones.
fn first_start_ports(service: &Service, assignment: &Assignment) -> BTreeSet<u16> {
    let published = assignment.ports.iter().filter(|port| port.protocol == Protocol::Tcp);
    let served = published.map(|port| port.target).chain(service.spec.named_http_ports()).collect_set();
    if !served.is_empty() {
        return served;
    }
    service.spec.expose.iter().filter(|port| port.protocol == Protocol::Tcp).map(|port| port.port).collect_set()
}

/// Whether the predecessor listens where the clients of this spec connect.
fn serves_clients_of(predecessor: &Predecessor, spec: &ServiceSpec) -> bool {
    if spec.expects_requests() && predecessor.listeners.any {
        return true;
    }
    let serves_host_port = |port: &Port| predecessor.published.iter().any(|served| Some(served.port) == port.published);
    let serves_target = |port: &Port| predecessor.listeners.ports.iter().any(|served| served.port == port.target);
    spec.task.ports.iter().any(|port| serves_host_port(port) || serves_target(port))
}
