//! Runs the planner, the volume moves and the agents against the model of the hosts.

use std::{collections::BTreeMap, time::Duration};

use roster_controller_core::state::{
    ClusterState, CopyReason, MovePhase,
    command::{Command, Outcome},
    preparation::PreparationFailure,
};
use roster_model::{
    cause::Cause,
    id::{NodeId, VolumeName},
    spec::ServiceSpec,
    task::{Desired, Task, TaskReport, TaskStatus},
};

use super::{
    checker::Checker,
    hosts::{App, Container, Hosts, PROJECT},
};
use crate::{VolumeGroup, world::World};

const MAX_ROUNDS: usize = 200;

#[derive(Debug, Default)]
pub(super) struct Simulation {
    pub(super) world: World,
    pub(super) hosts: Hosts,
    /// The user's Compose file.
    pub(super) file: BTreeMap<&'static str, ServiceSpec>,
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

    pub(super) fn run(&mut self, mut seconds: u64) {
        // These are the stops that the user's command asked for.
        self.signal_stops();
        self.run_agents();
        loop {
            assert!((0..MAX_ROUNDS).any(|_| !self.round()), "the cluster keeps changing while no time passes");
            self.checker().check_status();
            if seconds == 0 {
                return;
            }
            let wake = self.world.think().next_wake.map(|at| at.since(self.world.now).as_secs().max(1));
            let changes = self.hosts.containers.iter().filter_map(Container::seconds_to_next_change);
            let downloads = self.hosts.downloads.values().copied().filter(|left| *left > 0);
            // The leader polls what a volume move waits for, so the planner requests no wake-up for it.
            let move_poll = self.world.state.volume_moves.values().any(|moved| moved.is_active()).then_some(30);
            let step = changes.chain(wake).chain(downloads).chain(move_poll).fold(seconds, u64::min);
            self.world.advance(Duration::from_secs(step));
            self.hosts.running().for_each(|container| container.advance(step));
            self.hosts.downloads.values_mut().for_each(|left| *left = left.saturating_sub(step));
            self.run_agents();
            seconds -= step;
        }
    }

    /// Returns whether anything happened.
    fn round(&mut self) -> bool {
        let before = self.world.state.clone();
        let mut has_changed = !self.world.plan().is_empty();
        self.check_stops(&before);
        has_changed |= self.finish_downloads();
        let moves: Vec<_> = self.world.state.volume_moves.values().filter(|it| it.is_active()).cloned().collect();
        for moved in moves {
            let volume = moved.volumes.keys().next().unwrap();
            let has_source = moved.reason == CopyReason::Abandoned || !self.hosts.off.contains(&moved.from);
            let can_copy = has_source && !self.hosts.off.contains(&moved.to);
            let group = VolumeGroup::of(&self.world.state, volume);
            let waits =
                moved.phase == MovePhase::Copying && group.is_ok_and(|it| it.waits_for(&self.world.clock).is_some());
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
        let exists = |it: &Container| {
            state.newest_task(&it.service, &it.slot).is_some() && !state.services[&it.service].removing
        };
        self.hosts.containers.retain(|it| it.exit.is_none() || it.is_isolated || exists(it));
        for container in &mut self.hosts.containers {
            container.is_orphaned |= state.newest_task(&container.service, &container.slot).is_none();
            container.was_held |= container.exit.is_some()
                && state.services.get(&container.service).is_some_and(|service| service.is_held_as_failed());
        }
        self.run_agents() || has_changed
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
            self.checker().check_stop_reason(&container, before);
            self.checker().check_stop(&container);
        }
    }

    /// Returns the containers that served until now.
    fn signal_stops(&mut self) -> Vec<Container> {
        let mut stopped = Vec::new();
        for container in self.hosts.running().filter(|container| container.stop.is_none()) {
            if let Desired::Stop(reason) = &self.world.state.tasks[&container.task].desired {
                container.stop = Some((reason.clone(), container.age));
                stopped.extend(container.answers().then(|| container.clone()));
            }
        }
        stopped
    }

    /// Returns whether any agent had something to report.
    pub(super) fn run_agents(&mut self) -> bool {
        let (state, mut has_reported) = (self.world.state.clone(), false);
        let nodes: Vec<&NodeId> = state.nodes.keys().filter(|node| !self.hosts.off.contains(node)).collect();
        for node in nodes {
            let reports: Vec<_> = state.tasks_on(node).filter_map(|task| self.run_task(task, node)).collect();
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

    fn run_task(&mut self, task: &Task, node: &NodeId) -> Option<TaskReport> {
        if !self.hosts.containers.iter().rev().any(|container| container.task == task.id) {
            let app = App::from_image(&self.world.state.task_spec(task)?.image);
            if task.desired == Desired::Run && !self.hosts.download(node, app) {
                return None;
            }
            self.start(task, node);
        }
        let container = self.hosts.containers.iter_mut().rfind(|container| container.task == task.id)?;
        container.handling = task.status.handling;
        container.advance(0);
        container.has_answered |= container.answers();
        let status = container.status(self.world.now);
        let observed =
            |status: &TaskStatus| (status.state, status.health, status.readiness, status.local_restart_count());
        (observed(&status) != observed(&task.status)).then(|| TaskReport { task: task.id.clone(), status })
    }

    fn start(&mut self, task: &Task, node: &NodeId) {
        let spec = self.world.state.task_spec(task).unwrap();
        let image = self.world.state.services[&task.service].image_architectures.get(&spec.image);
        let architecture = &self.world.state.nodes[node].description.architecture;
        // Whether the choice of the node was right can be judged only before a download has let time pass.
        let is_just_assigned = task.status.since == self.world.now && task.desired == Desired::Run;
        assert!(
            !is_just_assigned || image.is_none_or(|it| it.contains(architecture)),
            "{} cannot run on {node}",
            task.name()
        );
        let app = App::from_image(&spec.image);
        let mut set = self.world.state.assignment_set(node);
        self.world.state.add_start_settings(node, &mut set);
        let container = Container {
            task: task.id.clone(),
            service: task.service.clone(),
            slot: task.slot.clone(),
            version: task.spec_version,
            image: spec.image.clone(),
            node: node.clone(),
            app: if self.hosts.broken.contains(&task.service) { App::ExitsAtOnce } else { app },
            has_probes: spec.healthcheck.is_some(),
            is_job: self.world.state.services[&task.service].spec.job,
            volume: spec.volumes_in(&task.slot).next(),
            age: 0,
            is_move: self
                .hosts
                .running()
                .any(|it| (&it.service, &it.slot, it.version) == (&task.service, &task.slot, task.spec_version)),
            is_overloaded: false,
            has_answered: false,
            awaited: set.tasks[&task.id].awaited_listeners.clone(),
            is_update: set.tasks[&task.id].update_retries.is_some(),
            handling: task.status.handling,
            is_isolated: false,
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
            self.checker().check_start(&container, task);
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
        self.hosts.containers.push(container);
    }
}
