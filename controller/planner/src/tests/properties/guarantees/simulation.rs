//! Runs the planner, the autoscaler, the volume moves and restores, the agents and rctl against the model of the hosts.

use std::{collections::BTreeMap, time::Duration};

use roster_controller_autoscaler::{Load, Samples};
use roster_controller_core::state::{
    ClusterState, CopyReason, MovePhase, NextStop,
    command::{Command, Outcome},
    preparation::PreparationFailure,
};
use roster_model::{
    assignment::Assignment,
    cause::Cause,
    id::{NodeId, ServiceId, VolumeName},
    spec::{MILLI, ServiceSpec},
    task::{Desired, Task, TaskReport, TaskStatus},
};

use super::{
    agent::Agent,
    checker::Checker,
    client::Client,
    hosts::{BAD_NODE, Container, Hosts, PROJECT},
    programs::{App, Process, Program},
};
use crate::{
    VolumeGroup,
    world::{MAX_PASSES, World},
};

const MAX_ROUNDS: usize = 200;
const QUIET_SECONDS: u64 = 3600;
/// The leader polls what a volume move waits for, so the planner requests no wake-up for it.
const MOVE_POLL_SECONDS: u64 = 30;

#[derive(Debug, Default)]
pub(super) struct Simulation {
    pub(super) world: World,
    pub(super) hosts: Hosts,
    /// The user's Compose file.
    pub(super) file: BTreeMap<&'static str, ServiceSpec>,
    /// The services of the history. Empty: all.
    pub(super) services: Vec<&'static str>,
    /// The last apply, if the history waits for it.
    pub(super) client: Option<Client>,
    /// A service with `x-autoscale`, and the number of replicas that its load needs.
    pub(super) demand: Option<(ServiceId, u32)>,
    samples: Samples,
    /// When the leader must act although nothing is reported, in seconds since the history began.
    next_wake: Option<u64>,
}

impl Simulation {
    pub(super) fn new() -> Self {
        let mut simulation = Self::default();
        simulation.world.advance(Duration::from_secs(1_000_000));
        let cause = Cause::ImageUnavailable { image: App::MissingImage.image(), reason: String::new() };
        let missing = (App::MissingImage.image(), Some(PreparationFailure { cause, is_transient: false }));
        simulation.world.unavailable_images = [missing, (App::DownloadsSlowly.image(), None)].into();
        simulation
    }

    pub(super) fn checker(&self) -> Checker<'_> {
        Checker { world: &self.world, hosts: &self.hosts, file: &self.file }
    }

    pub(super) fn now(&self) -> u64 {
        self.hosts.environment.now
    }

    pub(super) fn run(&mut self, seconds: u64) {
        self.run_observed(seconds, |_| {});
    }

    /// `observe` is called at least after every second in which something has changed.
    pub(super) fn run_observed(&mut self, seconds: u64, mut observe: impl FnMut(&Self)) {
        // These are the stops that the user's command asked for.
        self.signal_stops();
        self.settle();
        observe(self);
        let end = self.now() + seconds;
        while self.now() < end {
            let is_waiting = self.client.as_ref().is_some_and(|client| client.exit.is_none());
            let step = match self.hosts.is_steady() && !is_waiting && self.unmet_demand().is_none() {
                true => end.min(self.next_wake.unwrap_or(end)) - self.now(),
                false => 1,
            };
            self.world.advance(Duration::from_secs(step));
            let has_changed = self.hosts.advance(step) | self.autoscale();
            let is_due = self.next_wake.is_some_and(|time| time <= self.now());
            if has_changed && self.run_agents() || is_due {
                self.settle();
            }
            self.notify_client();
            observe(self);
        }
    }

    /// Call it once the services have converged.
    pub(super) fn check_quiet_period(&mut self) {
        let before = self.world.events.len();
        self.run(QUIET_SECONDS);
        let events = &self.world.events[before..];
        assert!(events.is_empty(), "the cluster violates \"nothing changes after convergence\" with {events:#?}");
    }

    /// Runs the agents and the leader until neither has anything to do.
    fn settle(&mut self) {
        self.run_agents();
        assert!((0..MAX_ROUNDS).any(|_| !self.round()), "the cluster keeps changing while no time passes");
        self.checker().check_status();
        let wake = self.world.next_wake.map(|time| time.since(self.world.now).as_secs_f64().ceil().max(1.0) as u64);
        let has_move = self.world.state.volume_moves.values().any(|moved| moved.is_active());
        let downloads = self.hosts.downloads.values().copied().filter(|left| *left > 0);
        let wait = wake.into_iter().chain(has_move.then_some(MOVE_POLL_SECONDS)).chain(downloads).min();
        self.next_wake = wait.map(|seconds| self.now() + seconds);
    }

    fn notify_client(&mut self) {
        if let Some(client) = &mut self.client {
            client.observe(&self.world, self.hosts.environment.now);
        }
    }

    fn unmet_demand(&self) -> Option<(ServiceId, u32)> {
        self.demand.clone().filter(|(service, demand)| self.world.state.services[service].replicas() != Some(*demand))
    }

    /// Takes the autoscaler's sample of this second. Returns whether the replica count has changed.
    fn autoscale(&mut self) -> bool {
        let Some((id, demand)) = self.unmet_demand() else { return false };
        let service = &self.world.state.services[&id];
        let from = service.replicas().unwrap();
        // The metric comes from another service, so no replica is unmeasured.
        let load = Load { total: u64::from(demand) * MILLI, measured: from, ..Load::default() };
        let time = Duration::from_secs(self.now());
        let Some(decision) = self.samples.decide(service.spec.autoscale.as_ref().unwrap(), from, load, time) else {
            return false;
        };
        self.world.apply(Command::Autoscale { service: id, from, to: decision.to, why: decision.why });
        self.next_wake = Some(self.now());
        true
    }

    /// Returns whether anything happened.
    fn round(&mut self) -> bool {
        let before = self.world.state.clone();
        self.notify_client();
        let mut has_changed = self.plan();
        has_changed |= self.finish_downloads();
        has_changed |= self.advance_restores(&before);
        let moves: Vec<_> =
            self.world.state.volume_moves.values().filter(|volume_move| volume_move.is_active()).cloned().collect();
        for moved in moves {
            let volume = moved.volumes.keys().next().unwrap();
            let has_source = moved.reason == CopyReason::Abandoned || !self.hosts.off.contains(&moved.from);
            let can_copy = has_source && !self.hosts.off.contains(&moved.to);
            let group = VolumeGroup::containing(&self.world.state, volume);
            let waits = moved.phase == MovePhase::Copying
                && group.is_ok_and(|group| group.waits_for(&self.world.clock).is_some());
            if can_copy && !waits && self.world.advance_move(volume, None) == Outcome::Applied {
                has_changed = true;
                self.check_stops(&before);
                let has_data = volume.as_str() != PROJECT || self.hosts.data.contains_key(volume);
                if moved.phase == MovePhase::Switching && has_data {
                    self.hosts.data.insert(volume.clone(), moved.to.clone());
                }
            }
        }
        let state = &self.world.state;
        let exists = |container: &Container| {
            state.newest_task(&container.service, &container.slot).is_some()
                && !state.services[&container.service].removing
        };
        self.hosts
            .containers
            .retain(|container| container.exit.is_none() || container.is_isolated() || exists(container));
        for container in &mut self.hosts.containers {
            container.is_orphaned |= state.newest_task(&container.service, &container.slot).is_none();
            container.was_held |= container.exit.is_some() && was_held(&before, state, &container.service);
        }
        self.run_agents() || has_changed
    }

    /// Applies plans until one is empty, and checks the stops of each. Returns whether any had changes.
    fn plan(&mut self) -> bool {
        for pass in 0..MAX_PASSES {
            let before = self.world.state.clone();
            let changes = self.world.plan_once();
            self.notify_client();
            self.check_stops(&before);
            if changes.is_empty() {
                return pass > 0;
            }
        }
        panic!("no plan is empty after {MAX_PASSES} passes");
    }

    /// Returns whether a restore has stopped a replica or entered its next phase.
    fn advance_restores(&mut self, before: &ClusterState) -> bool {
        let mut has_changed = false;
        for restore in self.world.state.restores.clone().values().filter(|restore| restore.is_active()) {
            let is_staged = restore.volumes.values().all(|volume| !self.hosts.off.contains(&volume.to));
            if is_staged && self.world.state.next_stop(restore) != NextStop::Waiting {
                has_changed |= self.world.advance_restore(restore) == Outcome::Applied;
                self.check_stops(before);
            }
        }
        has_changed
    }

    /// Returns whether a node has reported that it is prepared.
    fn finish_downloads(&mut self) -> bool {
        let mut has_reported = false;
        for preparation in std::mem::take(&mut self.world.downloading) {
            if self.hosts.download(&preparation.node, App::DownloadsSlowly) {
                has_reported |=
                    self.world.apply(Command::NotePreparation { preparation, failure: None }) == Outcome::Applied;
            }
        }
        has_reported
    }

    fn check_stops(&mut self, before: &ClusterState) {
        for container in self.signal_stops() {
            if container.answers() {
                self.checker().check_stop_reason(&container, before);
                self.checker().check_stop(&container);
            } else {
                self.checker().check_interruption(&container);
            }
        }
    }

    /// Returns the containers that were meant to run until now.
    fn signal_stops(&mut self) -> Vec<Container> {
        let mut stopped = Vec::new();
        for container in self.hosts.running().filter(|container| container.stop.is_none()) {
            if let Desired::Stop(reason) = &self.world.state.tasks[&container.task].desired {
                container.stop = Some((reason.clone(), container.process.age));
                stopped.push(container.clone());
            }
        }
        stopped
    }

    /// Returns whether any agent had something to report.
    pub(super) fn run_agents(&mut self) -> bool {
        let (state, mut has_reported) = (self.world.state.clone(), false);
        let nodes: Vec<&NodeId> = state.nodes.keys().filter(|node| !self.hosts.off.contains(node)).collect();
        for node in nodes {
            let reports: Vec<_> = state.tasks_on(node).filter_map(|task| self.run_task(task, node, &state)).collect();
            if !reports.is_empty() {
                has_reported |= self.world.apply(Command::Report { node: node.clone(), reports }) == Outcome::Applied;
            }
        }
        self.report_project_directory() || has_reported
    }

    fn report_project_directory(&mut self) -> bool {
        let (state, name) = (&self.world.state, PROJECT.parse::<VolumeName>().unwrap());
        let is_as_sent = !self.hosts.data.contains_key(&name);
        state.owner_of(&name).is_ok_and(|(node, _)| !self.hosts.off.contains(node))
            && state.volumes.get(&name).is_some_and(|volume| volume.has_data() && volume.is_as_sent != is_as_sent)
            && self.world.report_project_directory(&name, is_as_sent) == Outcome::Applied
    }

    /// `planned` is the state before any agent's report of this round.
    fn run_task(&mut self, task: &Task, node: &NodeId, planned: &ClusterState) -> Option<TaskReport> {
        if !self.hosts.containers.iter().rev().any(|container| container.task == task.id) {
            let app = App::from_image(&self.world.state.task_spec(task)?.image);
            if task.desired == Desired::Run && !self.hosts.download(node, app) {
                return None;
            }
            self.start(task, node, planned);
        }
        let container = self.hosts.containers.iter_mut().rfind(|container| container.task == task.id)?;
        let service_version = self.world.state.services[&task.service].version;
        if std::mem::replace(&mut container.assigned_version, service_version) != service_version {
            container.agent.reassign(assignment(&self.world.state, task, node));
        }
        let handling = &mut container.agent.assignment.handling;
        *handling = handling.and(Some(task.status.handling));
        container.advance(0, &mut self.hosts.environment);
        let status = container.status(self.world.now);
        container.is_up = status.is_up();
        if container.is_up && container.answered_at.is_none() {
            container.answered_at = Some(container.process.age);
            let newest = self.world.state.newest_task(&task.service, &task.slot);
            container.was_overtaken = newest.is_some_and(|newest| newest.id != task.id);
        }
        if container.has_listened_on(&self.world.state.services[&task.service].spec.expose) {
            container.listened_at.get_or_insert(container.process.age);
        }
        let has_new_cause = std::mem::replace(&mut container.reported_cause, status.cause.clone()) != status.cause;
        self.hosts.observe_processes();
        (has_new_cause || has_news(&status, &task.status)).then(|| TaskReport { task: task.id.clone(), status })
    }

    fn start(&mut self, task: &Task, node: &NodeId, planned: &ClusterState) {
        let spec = self.world.state.task_spec(task).unwrap();
        let image = self.world.state.services[&task.service].image_architectures.get(&spec.image);
        let architecture = &self.world.state.nodes[node].description.architecture;
        // Whether the choice of the node was right can be judged only before a download has let time pass.
        let is_just_assigned = task.status.since == self.world.now && task.desired == Desired::Run;
        assert!(
            !is_just_assigned || image.is_none_or(|architectures| architectures.contains(architecture)),
            "{} cannot run on {node}",
            task.name()
        );
        let is_job = self.world.state.services[&task.service].spec.job;
        let program = self.hosts.environment.program(spec, is_job);
        // A container without an image runs no program that could exit.
        let is_broken = self.hosts.broken.contains(&task.service) && program.app != App::MissingImage;
        let app = if is_broken { App::ExitsAtOnce } else { program.app };
        let is_on_bad_node = app == App::UnhealthyOnBadNode && node.as_str() == BAD_NODE;
        let program = Program { app: if is_on_bad_node { App::NeverHealthy } else { app }, ..program };
        let container = Container {
            task: task.id.clone(),
            service: task.service.clone(),
            slot: task.slot.clone(),
            version: task.spec_version,
            image: spec.image.clone(),
            node: node.clone(),
            app,
            process: Process::new(program, task.service.clone(), task.slot.clone(), spec.image.clone(), is_job),
            agent: Agent::new(assignment(&self.world.state, task, node), None),
            is_job,
            volume: spec.volumes_in(&task.slot).next(),
            started: self.now(),
            is_move: self.hosts.running().any(|container| {
                (&container.service, &container.slot, container.version)
                    == (&task.service, &task.slot, task.spec_version)
            }),
            is_overloaded: false,
            answered_at: None,
            listened_at: None,
            was_overtaken: false,
            is_up: false,
            unhealthy_at: None,
            reported_cause: None,
            assigned_version: self.world.state.services[&task.service].version,
            isolated_since: None,
            is_orphaned: false,
            was_held: false,
            was_stopped: false,
            local_restarts: None,
            stop: if let Desired::Stop(reason) = &task.desired { Some((reason.clone(), 0)) } else { None },
            exit: None,
        };
        if task.desired == Desired::Run {
            self.checker().check_data(&container);
        }
        if is_just_assigned {
            self.checker().check_start(&container, task, planned);
            self.checker().check_listener_rule(&container);
        }
        if let Some(volume) = container
            .volume
            .clone()
            .filter(|_| !matches!(container.app, App::NeverStarts | App::MissingImage) && container.stop.is_none())
            && !container.mounts_project()
        {
            self.hosts.data.insert(volume, node.clone());
        }
        if container.agent.assignment.spec.has_anonymous_volumes() {
            self.world.report_volume(task, false);
        }
        self.hosts.containers.push(container);
    }
}

fn assignment(state: &ClusterState, task: &Task, node: &NodeId) -> Assignment {
    let mut set = state.assignment_set(node);
    set.tasks.retain(|id, _| *id == task.id);
    state.add_start_settings(node, &mut set);
    set.tasks.remove(&task.id).unwrap()
}

/// Whether the service's update is held as failed, or was until a retry within the same round.
fn was_held(before: &ClusterState, after: &ClusterState, service: &ServiceId) -> bool {
    let (Some(before), Some(after)) = (before.services.get(service), after.services.get(service)) else { return false };
    after.is_held_as_failed()
        || after.rollout.retries.finished_peers.len() > before.rollout.retries.finished_peers.len()
}

fn has_news(observed: &TaskStatus, stored: &TaskStatus) -> bool {
    observed.state != stored.state
        || observed.health != stored.health
        || observed.readiness != stored.readiness
        || observed.impairment != stored.impairment
        || observed.local_restart_count() != stored.local_restart_count()
        || observed.has_come_up() && observed.listeners != stored.listeners
}
