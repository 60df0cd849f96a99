//! The guarantees, stated in terms of containers and disks. The cluster state only supplies what users have asked for,
//! and the status that is being checked.

use std::{collections::BTreeMap, sync::Arc};

use roster_controller_core::state::{ClusterState, CopyReason, MovePhase, Service};
use roster_model::{
    cause::{Cause, StopReason},
    id::{ServiceId, Slot, Version},
    node::{Availability, Node},
    service_state::ServiceState,
    spec::{Condition, FailureAction, ServiceSpec, UpdateOrder, UpdatePolicy},
    task::{Desired, Task, TaskState},
};

use super::{
    hosts::{Container, Hosts},
    programs::App,
};
use crate::world::{World, service_id};

/// With the default restart policy, a version that exits at once gets this many attempts.
const MAX_ATTEMPTS: usize = 6;

pub(super) struct Checker<'a> {
    pub(super) world: &'a World,
    pub(super) hosts: &'a Hosts,
    pub(super) file: &'a BTreeMap<&'static str, ServiceSpec>,
}

impl Checker<'_> {
    #[track_caller]
    pub(super) fn require(&self, holds: bool, rule: &str, service: &ServiceId) {
        if !holds {
            for run in &self.hosts.containers {
                let name = format!("{}.{}", run.service.name, run.slot);
                let (started, age) = (run.started, run.process.age);
                let Container { image, version, answered_at, exit, .. } = run;
                eprintln!("{name} {image} of version {version} from {started} for {age}, up {answered_at:?}: {exit:?}");
            }
            let is_relevant = |event: &&str| event.contains(service.name.as_str()) || event.starts_with("node");
            let events: Vec<&str> = self.world.events.iter().map(String::as_str).filter(is_relevant).collect();
            panic!("{service} violates \"{rule}\" after:\n{}", events[events.len().saturating_sub(40)..].join("\n"));
        }
    }

    fn spec(&self, service: &ServiceId) -> &ServiceSpec {
        &self.world.state.services[service].spec
    }

    fn serving(&self, service: &ServiceId) -> usize {
        self.hosts.replicas(service).values().filter(|runs| runs.iter().any(|run| run.serves())).count()
    }

    fn accepts(&self, node: &Node, spec: &ServiceSpec) -> bool {
        let is_allowed = spec.placement.constraints.is_empty() || !node.labels.contains_key("excluded");
        let is_active =
            node.availability == Availability::Active && node.maintenance.is_none() && node.disk_pressure().is_none();
        let mut architectures =
            self.world.state.services.values().filter_map(|service| service.image_architectures.get(&spec.task.image));
        let has_variant = architectures.all(|image| image.contains(&node.description.architecture));
        is_allowed && has_variant && is_active && !self.hosts.off.contains(&node.id)
    }

    /// The reasons that exempt a stop from the other rules must follow from what users have asked for. `before` is the
    /// state before the plan, whose rollback may change the number of replicas before or after the stop.
    pub(super) fn check_stop_reason(&self, stopped: &Container, before: &ClusterState) {
        let (state, service) = (&self.world.state, &self.world.state.services[&stopped.service]);
        let is_true = match (&stopped.slot, stopped.stop.as_ref().map(|(reason, _)| reason)) {
            (_, Some(StopReason::Removed)) => service.removing,
            (Slot::Replica(_), Some(StopReason::ScaledDown)) => {
                let tasks = state.slots_of(&service.id).filter_map(|slot| state.current_task(&service.id, slot));
                let remaining = tasks.filter(|task| task.desired != Desired::Stop(StopReason::ScaledDown));
                let desired = service.replicas().min(before.services[&service.id].replicas());
                desired.is_some_and(|desired| remaining.count() >= desired as usize)
            }
            (Slot::Node(node), Some(StopReason::Moved | StopReason::ScaledDown)) => {
                !self.accepts(&state.nodes[node], &service.spec)
            }
            _ => true,
        };
        self.require(is_true, "a replica is surplus only if it is not wanted", &service.id);
    }

    /// Roster has chosen to stop a container that served.
    pub(super) fn check_stop(&self, stopped: &Container) {
        let (service, spec) = (&stopped.service, self.spec(&stopped.service));
        let replicas = self.hosts.replicas(service);
        let slot_runs = &replicas[&stopped.slot];
        let is_move = stopped.version == self.world.state.services[service].spec_version;
        let is_repair =
            !is_move && slot_runs.iter().filter(|run| run.exit.is_some() && run.stop.is_none()).count() >= 2;
        if is_surplus(stopped) {
            return;
        }
        if matches!(stopped.stop, Some((StopReason::Updated, _))) {
            self.check_update_step(stopped);
        }
        if is_repair || stopped.is_job || slot_runs.iter().any(|run| run.serves()) {
            return;
        }
        let volume_move = stopped.volume.as_ref().and_then(|volume| self.world.state.move_of(volume));
        // Data: the user has asked to replace this replica's data, and it must not write any more.
        if volume_move.is_some_and(|moved| moved.reason == CopyReason::Import && moved.phase == MovePhase::Stopping) {
            return;
        }
        for dependency in servers_needed_by(spec) {
            let desired =
                self.world.state.services.get(&dependency).filter(|service| !service.removing && !service.stopped);
            let answers =
                self.hosts.containers.iter().any(|container| container.service == dependency && container.answers());
            let has_host = self
                .hosts
                .replicas(&dependency)
                .values()
                .any(|runs| !self.hosts.off.contains(&runs[runs.len() - 1].node));
            let is_met = answers || !has_host || desired.is_none_or(|service| service.replicas() == Some(0));
            self.require(is_met, "no stop while a dependency is failing", service);
        }
        // The move of a volume stops all the replicas that share it.
        if stopped.mounts_project() && volume_move.is_some_and(|moved| moved.phase == MovePhase::Stopping) {
            return;
        }
        // A replica that was already stopping is not told that it has been scaled away.
        let count = replicas.values().filter(|runs| !is_surplus(runs[runs.len() - 1])).count();
        let is_shrinking =
            self.world.state.services[service].replicas().is_some_and(|desired| count > desired as usize);
        if is_shrinking || spec.update.failure_action == FailureAction::Continue && !is_move {
            return;
        }
        // A replica without a container counts only if its node could run it.
        let is_down = |runs: &&Vec<&Container>| {
            let last = runs[runs.len() - 1];
            let has_node = self.world.state.nodes.get(&last.node).is_some_and(|node| self.accepts(node, spec));
            !runs.iter().any(|run| run.serves())
                && !is_surplus(last)
                && (has_node || !matches!(last.slot, Slot::Node(_)))
                && !self.will_not_recover(runs)
                && (last.exit.is_none() || last.has_crashed() && has_node)
        };
        let down = replicas.values().filter(is_down).count();
        let parallelism = self.world.state.services[service].update_policy().parallelism as usize;
        // Replicas that share one directory do not replicate it.
        if stopped.volume.is_some() && !stopped.mounts_project() && parallelism == 1 {
            self.check_majority(service, count);
        }
        self.require(down <= parallelism, "at most `parallelism` replicas are down after a stop", service);
        let has_spare = count > parallelism;
        self.require(!is_move || !has_spare || self.serving(service) > 0, "a move leaves a replica serving", service);
        // An update may make room for replicas that have no node, so only those count that have one.
        let placed = replicas
            .iter()
            .filter(|(_, runs)| !self.is_absent(runs[0]))
            .filter_map(|(slot, _)| self.world.state.current_task(service, slot))
            .filter(|task| task.node.is_some() && task.desired == Desired::Run);
        self.require(
            placed.count() < parallelism || self.serving(service) > 0,
            "an update leaves a replica serving",
            service,
        );
    }

    /// Roster has stopped one of the service's `count` members. Those of other services belong to the same database,
    /// because all images have the same repository.
    fn check_majority(&self, service: &ServiceId, count: usize) {
        let (serving, members) = self.count_members();
        let has_majority_with_others = members > count && 2 * serving > members;
        let keeps_own = keeps_majority(self.serving(service), count);
        self.require(keeps_own || has_majority_with_others, "a database keeps its majority", service);
        let is_exempt = self.world.state.services.values().any(|other| {
            // Availability: a member that depends on the service may be unable to start before this update.
            other.spec.depends_on.contains_key(&service.name)
                // Its file accepts the loss of several members at once.
                || other.update_policy().parallelism != 1 && other.spec.task.has_writable_data()
        });
        let keeps_all = keeps_majority(serving, members);
        self.require(keeps_all || is_exempt, "a database in several services keeps its majority", service);
    }

    /// How many of the replicas with their own volume serve, and how many there are. A member joins when its first
    /// start ends.
    fn count_members(&self) -> (usize, usize) {
        let (mut serving, mut members) = (0, 0);
        for member in self.world.state.services.values().filter(|member| !member.removing && !member.stopped) {
            for runs in self.hosts.replicas(&member.id).values() {
                let last = runs[runs.len() - 1];
                let has_joined = runs.iter().any(|run| run.answered_at.is_some() || run.exit.is_some());
                let is_wanted = last.slot <= Slot::Replica(member.replicas().unwrap_or_default()) && !is_surplus(last);
                if last.volume.is_some() && !last.mounts_project() && is_wanted && has_joined {
                    members += 1;
                    serving += usize::from(runs.iter().any(|run| run.serves()));
                }
            }
        }
        (serving, members)
    }

    /// Roster has chosen to stop a container that did not serve.
    pub(super) fn check_interruption(&self, stopped: &Container) {
        let volume_move = stopped.volume.as_ref().and_then(|volume| self.world.state.move_of(volume));
        let is_for_move =
            volume_move.is_some_and(|moved| moved.reason == CopyReason::Move && moved.phase == MovePhase::Stopping);
        let may_be_migrating = stopped.app.works()
            && stopped.answered_at.is_none()
            && stopped.agent.assignment.update_retries.is_some()
            && !self.hosts.disturbed.contains(&stopped.service);
        self.require(!is_for_move || !may_be_migrating, "a volume move interrupts no migration", &stopped.service);
    }

    /// Whether the replica has used up its attempts, or has crashed with a version before the latest too.
    fn will_not_recover(&self, runs: &[&Container]) -> bool {
        let service = &self.world.state.services[&runs[0].service];
        let crashes = |run: &&Container| {
            u32::from(run.exit.is_some() && run.stop.is_none())
                + run.local_restarts.as_ref().map_or(0, |restarts| restarts.count)
        };
        let earlier_crashes: u32 = runs.iter().filter(|run| run.version != service.spec_version).map(crashes).sum();
        let exits = runs.iter().rev().take_while(|run| run.exit.is_some() && run.stop.is_none());
        let failures: u32 = exits.map(|run| 1 + run.local_restarts.as_ref().map_or(0, |restarts| restarts.count)).sum();
        service.spec.restart.max_attempts.is_some_and(|most| failures > most) || earlier_crashes >= 2
    }

    /// Whether the container's replica is a global one that has left its node, and is therefore not retried.
    fn is_absent(&self, container: &Container) -> bool {
        let (state, Slot::Node(node)) = (&self.world.state, &container.slot) else { return false };
        state.nodes.get(node).is_some_and(|node| !self.accepts(node, self.spec(&container.service)))
            && state.tasks_in(&container.service, &container.slot).all(|task| task.status.state.is_terminal())
    }

    /// Roster has stopped a container that served, for the latest version.
    fn check_update_step(&self, stopped: &Container) {
        let service = &self.world.state.services[&stopped.service];
        let (replicas, policy) = (self.hosts.replicas(&service.id), service.update_policy());
        // A start-first replacement that is itself outdated leaves the older container running.
        if replicas[&stopped.slot].iter().any(|other| {
            other.exit.is_none()
                && other.stop.is_none()
                && (other.version != service.spec_version || other.version < stopped.version)
        }) {
            return;
        }
        // The file has returned to the spec of a job's earlier run, whose node is still getting the image.
        let mut tasks =
            self.world.state.tasks_in(&service.id, &stopped.slot).take_while(|task| task.id != stopped.task);
        if stopped.is_job && tasks.any(|task| task.desired == Desired::Run && !task.status.state.is_terminal()) {
            return;
        }
        let is_prepared = match App::from_image(&service.spec.task.image) {
            // A replica that serves with the image shows that a node has it.
            App::MissingImage => {
                replicas.values().flatten().any(|run| run.image == service.spec.task.image && run.serves())
            }
            App::FitsNowhere => false,
            App::DownloadsSlowly => self.hosts.downloads.values().any(|left| *left == 0),
            _ => true,
        };
        self.require(is_prepared, "a replica stops only for a prepared replacement", &service.id);
        let updated = || {
            replicas
                .values()
                .filter(|runs| !self.will_not_recover(runs))
                .flatten()
                .filter(|run| run.version == service.spec_version)
        };
        let has_lasted =
            |run: &&Container| run.version == service.spec_version && run.has_lasted(policy.monitor.as_secs());
        let is_exempt = policy.failure_action == FailureAction::Continue || self.hosts.disturbed.contains(&service.id);
        let is_proved = replicas.values().flatten().any(has_lasted) || !updated().any(|run| run.serves());
        // With the default `monitor`, a spec that has lasted under an earlier version, as before a restart, needs no new
        // proof. That ends once another spec has started.
        let has_current_spec =
            |run: &Container| service.specs.get(&run.version).is_some_and(|spec| **spec == service.spec.task);
        let runs = || replicas.values().flatten();
        let last_other_start = runs().filter(|run| !has_current_spec(run)).map(|run| run.started).max();
        let has_been_stable = policy.monitor == UpdatePolicy::default().monitor
            && runs().any(|run| {
                has_current_spec(run)
                    && run.has_lasted(policy.monitor.as_secs())
                    && Some(run.started) >= last_other_start
            });
        self.require(
            is_exempt || is_proved || has_been_stable,
            "the first new replica lasts for `monitor`",
            &service.id,
        );
    }

    /// An agent is about to start a container.
    pub(super) fn check_data(&self, new: &Container) {
        let service = &new.service;
        if let Some(volume) = &new.volume {
            let has_data = self.hosts.data.get(volume).is_none_or(|node| *node == new.node);
            self.require(has_data, "a container starts with its data", service);
            let users = || self.hosts.containers.iter().filter(|other| other.volume == new.volume);
            let is_on_one_node = users().all(|other| other.exit.is_some() || other.node == new.node);
            self.require(is_on_one_node, "a volume is used on one node", service);
            // The file asks for several writers of the project directory, so these rules apply to each of its replicas.
            let predecessors = || users().filter(|other| !new.mounts_project() || other.slot == new.slot);
            let has_writer =
                predecessors().any(|other| other.exit.is_none() || other.is_isolated() && other.node == new.node);
            self.require(!has_writer, "a volume has one writer", service);
            let record = &self.world.state.services[service];
            let is_fallback = record.is_held_as_failed() && new.version < record.spec_version;
            let last = predecessors().rfind(|other| other.process.age > 0);
            let has_migrated = last.is_some_and(|last| last.version > new.version && last.image != new.image);
            self.require(!is_fallback || !has_migrated, "no fallback runs on data that another image has had", service);
        }
    }

    /// A container is about to start with what its agent was told to wait for.
    pub(super) fn check_listener_rule(&self, new: &Container) {
        let service = &self.world.state.services[&new.service];
        let mut all = self.hosts.containers.iter().filter(|run| run.service == new.service && !run.is_orphaned);
        let last = all.clone().rfind(|run| run.slot == new.slot && run.answered_at.is_some());
        // A task learns its predecessor's ports when it is created, which may be a backoff before its start.
        let waited = self.world.now.since(self.world.state.tasks[&new.task].created).as_secs();
        let last = last.filter(|last| last.started + last.answered_at.unwrap_or(0) + waited <= new.started);
        let replaces_server = last.is_some_and(|last| last.app.works() && last.version < new.version && !last.is_job)
            && !all.any(|run| matches!(run.app, App::NeverListens | App::WrongPort) && run.version < new.version);
        let mut runs = self.hosts.containers.iter().filter(|run| run.service == new.service && run.slot == new.slot);
        let is_restart = last.is_some_and(|last| {
            // With start-first, two tasks overlap, and either may count as the last that answered.
            runs.any(|run| {
                (last.was_overtaken || run.started + run.process.age >= last.started + last.process.age)
                    && run.answered_at.is_some()
                    && service.specs.get(&run.version) == service.specs.get(&new.version)
            })
        });
        let was_stopped = self
            .world
            .state
            .tasks_in(&new.service, &new.slot)
            .any(|task| task.desired == Desired::Stop(StopReason::Requested))
            || self
                .hosts
                .replicas(&new.service)
                .get(&new.slot)
                .is_some_and(|runs| runs.iter().any(|run| run.was_stopped));
        // Availability after a rollback: a spec that has been up without listening is compared with that run.
        let has_run_without_ports = self.hosts.containers.iter().any(|run| {
            (&run.service, &run.image) == (&new.service, &new.image)
                && run.answered_at.is_some()
                && !run.has_listened_on(&service.spec.expose)
        });
        let is_update = new.version == service.spec_version
            && !has_run_without_ports
            && last
                .is_some_and(|last| self.have_all_listened(service, last.version, new.started.saturating_sub(waited)))
            && !was_stopped
            && !is_restart
            && !service.rollout.goes_back()
            && service.spec.update.failure_action != FailureAction::Continue;
        let is_required = new.agent.assignment.awaited_listeners.as_ref().is_some_and(|awaited| awaited.is_required);
        self.require(!replaces_server || !is_update || is_required, "a replacement must listen", &new.service);
    }

    /// A port that only some replicas open may belong to a role. `time` is when the new task was created.
    fn have_all_listened(&self, service: &Service, version: Version, time: u64) -> bool {
        let runs = self.hosts.containers.iter().filter(|run| run.service == service.id && run.version == version);
        // The replica was up without the port at that time, and has opened it since.
        let was_late = |run: &Container| {
            let is_before = |age: u64| run.started + age <= time;
            run.answered_at.is_some_and(is_before) && !run.listened_at.is_some_and(is_before)
        };
        let mut answered = runs.filter(|run| run.answered_at.is_some());
        answered.all(|run| run.has_listened_on(&service.spec.expose) && !was_late(run))
    }

    /// A failed update that has had its attempts does not leave the service without a replica, if its earlier version
    /// could run.
    fn check_fallback(&self, service: &Service) {
        let mut replicas = self.hosts.replicas(&service.id);
        replicas.retain(|_, runs| !self.is_absent(runs[0]));
        let is_stuck = |runs: &Vec<&Container>| {
            let Some(index) = runs.iter().rposition(|run| run.version != service.spec_version) else { return false };
            let (earlier, failed) = (runs[index], &runs[index + 1..]);
            let fails_early =
                |run: &&Container| run.has_crashed() && run.process.age < service.spec.update.monitor.as_secs();
            earlier.app.works()
                && earlier.has_lasted(service.spec.update.monitor.as_secs() + 1)
                && matches!(earlier.stop, Some((StopReason::Updated, _)))
                && service.rollout.earlier.as_ref().is_some_and(|stored| stored.version == earlier.version)
                && !earlier.has_volume()
                && !earlier.is_job
                // A stop and a start ask for the latest version without any check.
                && !earlier.was_stopped
                // Each apply begins a new attempt, perhaps with another policy.
                && failed.iter().filter(|run| run.assigned_version == service.version).count() > MAX_ATTEMPTS
                && failed.iter().all(fails_early)
        };
        let is_exempt = service.spec.update.failure_action == FailureAction::Continue || service.is_held_as_failed();
        let is_updated = |runs: &Vec<&Container>| runs[runs.len() - 1].version == service.spec_version;
        let is_down = !replicas.values().flatten().any(|run| run.answers())
            && replicas.values().any(is_stuck)
            && replicas.values().all(|runs| is_stuck(runs) || !is_updated(runs));
        self.require(is_exempt || !is_down, "the earlier version runs again after a failed update", &service.id);
    }

    /// The planner has just chosen the node and the version of this container. `planned` is the state after its plan.
    pub(super) fn check_start(&self, new: &Container, task: &Task, planned: &ClusterState) {
        let (service, spec) = (&new.service, self.spec(&new.service));

        let replicas = self.hosts.replicas(service);
        let Some(slot_runs) = replicas.get(&new.slot) else {
            let has_space = self.world.state.nodes[&new.node].disk_pressure().is_none();
            return self.require(has_space, "a full node gets no new replica", service);
        };
        let last = slot_runs[slot_runs.len() - 1];
        let never_works = |run: &&Container| run.version == new.version && run.has_crashed() && !run.has_run_well();
        // A user who ends a hold asks for a new attempt, which is judged by its own failures.
        let is_held = self.world.state.services[service].is_held_as_failed();
        let fails_this_attempt = |run: &&Container| never_works(run) && (is_held || !run.was_held);
        let keeps_failing = |runs: &Vec<&Container>| {
            !runs.iter().any(|run| run.answers())
                && !self.is_absent(runs[0])
                && !self.will_not_recover(runs)
                && runs.iter().rev().take(2).any(fails_this_attempt)
                && runs[runs.len() - 1].stop.is_none()
        };
        let has_failed = spec.update.failure_action == FailureAction::Pause
            && replicas.iter().any(|(slot, runs)| **slot != new.slot && keeps_failing(runs));
        // The update has reached a replica once it has stopped it, or has created its next task.
        let was_reached = matches!(last.stop, Some((StopReason::Updated, _)))
            || is_surplus(last)
            || task.created < self.world.now
            || task.replaces.as_ref() != Some(&last.task);
        // A task that had not started when the plan was made has failed only afterwards, however long it had waited.
        let is_new = |task: &Arc<Task>| task.created >= self.world.now || task.status.state < TaskState::Running;
        let is_instant = replicas
            .values()
            .filter(|runs| keeps_failing(runs))
            .flatten()
            .filter(|run| fails_this_attempt(run))
            .all(|run| planned.tasks.get(&run.task).is_some_and(is_new));
        let is_latest = new.version == self.world.state.services[service].spec_version;
        let spreads = !new.is_job && is_latest && has_failed && !is_instant && !was_reached && last.image != new.image;
        self.require(!spreads, "a failed update does not spread", service);
        let is_needless = last.image != new.image
            && last.process.age > 0
            && last.stop.is_none()
            && last.exit.is_some()
            && !new.is_job
            && spec.restart.max_attempts.is_none()
            && spec.update.order == UpdateOrder::StopFirst
            && !was_reached;
        self.require(!is_needless || new.app != App::MissingImage, "a replica keeps a version that can start", service);

        let failures: Vec<&Container> =
            slot_runs.iter().rev().copied().take_while(|run| never_works(run) && !run.is_move).collect();
        // Whatever stops a waiting task, such as `rctl restart`, begins a new count.
        let tasks = || self.world.state.tasks_in(service, &new.slot);
        if tasks().all(|task| task.desired == Desired::Run) && slot_runs.iter().all(|run| run.exit.is_some()) {
            let is_allowed = spec.restart.max_attempts.is_none_or(|most| failures.len() <= most as usize);
            self.require(is_allowed, "`max_attempts` limits the restarts", service);
            let is_stuck = failures.iter().take_while(|run| run.node == new.node).count() >= 3;
            // A fallback runs an earlier image, which may exist for fewer architectures.
            let mut own_spec = spec.clone();
            own_spec.task.image.clone_from(&new.image);
            let has_choice =
                self.world.state.nodes.values().any(|node| node.id != new.node && self.accepts(node, &own_spec));
            self.require(
                !is_stuck || !has_choice || new.has_volume() || matches!(new.slot, Slot::Node(_)),
                "a failing replica tries another node",
                service,
            );
        }
    }

    pub(super) fn check_status(&self) {
        let applied = self.world.state.services.values().filter(|service| service.is_applied());
        for service in applied.filter(|service| !service.removing && !service.stopped) {
            let (id, view) = (&service.id, self.world.view(service.id.name.as_str()).unwrap());
            let (replicas, state) = (self.hosts.replicas(id), view.state());
            let is_looping = |runs: &Vec<&Container>| {
                let is_like_last =
                    |run: &&Container| run.app == runs[runs.len() - 1].app && run.version == service.spec_version;
                let had_no_pause =
                    |run: &Container| self.world.state.tasks_in(id, &run.slot).all(|task| task.desired == Desired::Run);
                matches!(runs[..], [.., first, second, last] if [first, second].iter().all(|run| run.has_crashed() && is_like_last(run))
                    && is_like_last(&last) && last.app != App::UnhealthyOnBadNode && !last.app.works() && (last.app != App::NeverHealthy || last.agent.assignment.spec.healthcheck.is_some()) && last.exit.is_none() && had_no_pause(last))
                    && runs.iter().filter(|run| run.exit.is_none()).count() == 1
            };
            let is_calm = matches!(state, ServiceState::Ok | ServiceState::Starting);
            self.require(!is_calm || !replicas.values().any(is_looping), "a crash loop is shown", id);
            let all_serve = self.serving(id) == service.replicas().unwrap_or(view.wanted) as usize;
            self.require(state != ServiceState::Ok || all_serve, "`ok` means that all replicas serve", id);
            let answering = replicas.values().filter(|runs| runs.iter().any(|run| run.answers())).count();
            self.require((self.serving(id)..=answering).contains(&(view.up as usize)), "the count is true", id);
            self.check_verdict(service);
            self.check_fallback(service);
            self.check_repairs(service);
        }
    }

    fn check_verdict(&self, service: &Service) {
        let works = |spec: &ServiceSpec| {
            // The comparison with the plain orchestrator judges the programs that are drawn from parts.
            let is_drawn = self.hosts.environment.programs.contains_key(&spec.task.image);
            App::from_image(&spec.task.image).works() && !is_drawn && !self.hosts.disturbed.contains(&service.id)
        };
        // A file that has returned to the earlier spec does not have the version that failed.
        let desired = self.file.get(service.id.name.as_str()).filter(|spec| spec.task != service.spec.task);
        let is_rolled_back = service.rollout.rolled_back.is_some() && desired.is_some_and(works);
        let is_held = service.is_held_as_failed() && works(&service.spec);
        self.require(!is_rolled_back && !is_held, "a working version is never rolled back or held", &service.id);
    }

    fn check_repairs(&self, service: &Service) {
        let state = &self.world.state;
        let waits = self.hosts.replicas(&service.id).into_iter().any(|(slot, runs)| {
            let (last, task) = (runs[runs.len() - 1], state.newest_task(&service.id, slot));
            let is_repair =
                |task: &&Arc<Task>| last.exit.is_some() && last.stop.is_none() && task.spec_version == last.version;
            task.filter(is_repair).is_some_and(|task| matches!(task.status.cause, Some(Cause::Dependencies { .. })))
        });
        let is_starting = |id: ServiceId| {
            let can_start = |task: &Arc<Task>| {
                !task.status.state.is_terminal() && task.node.as_ref().is_none_or(|node| !self.hosts.off.contains(node))
            };
            self.serving(&id) == 0 && (state.brake.is_some() || state.tasks_of(&id).any(can_start))
        };
        self.require(
            !waits || servers_needed_by(&service.spec).any(is_starting),
            "a repair waits only for a dependency that is starting",
            &service.id,
        );
    }

    /// Every host is on, and a file that works has had time to roll out.
    pub(super) fn check_repaired(&self, service: &ServiceId) {
        let (desired, expected) = match self.world.state.services[service].replicas() {
            _ if self.spec(service).job => (0, ServiceState::Finished),
            Some(replicas) => (replicas as usize, ServiceState::Ok),
            None => (self.world.state.nodes.len(), ServiceState::Ok),
        };
        let running = || {
            self.hosts.containers.iter().filter(|container| container.service == *service && container.exit.is_none())
        };
        let is_updated = running().all(|run| run.version == self.world.state.services[service].spec_version);
        self.require(is_updated && self.serving(service) == desired, "a corrected file rolls out", service);
        let state = self.world.view(service.name.as_str()).unwrap().state();
        self.require(state == expected, "a repaired service is `ok`", service);
    }
}

/// `serving` is the number of members after one was stopped. Fewer than three have no majority to protect.
fn keeps_majority(serving: usize, members: usize) -> bool {
    let is_majority = |count: usize| 2 * count > members;
    members < 3 || is_majority(serving) || !is_majority(serving + 1)
}

fn is_surplus(container: &Container) -> bool {
    let leaves_its_node = matches!((&container.slot, &container.stop), (Slot::Node(_), Some((StopReason::Moved, _))));
    leaves_its_node || matches!(container.stop, Some((StopReason::ScaledDown | StopReason::Removed, _)))
}

fn servers_needed_by(spec: &ServiceSpec) -> impl Iterator<Item = ServiceId> {
    spec.depends_on
        .iter()
        .filter(|(_, dependency)| dependency.condition == Condition::Healthy)
        .map(|(name, _)| service_id(name.as_str()))
}
