//! How long a command watches the replicas that it has started.

use std::{collections::BTreeSet, time::Duration};

use roster_controller_core::state::command::Command;
use roster_model::{
    id::VolumeName,
    listeners::Listeners,
    node::Capacity,
    spec::{FailureAction, Mount, ServiceSpec, UpdatePolicy},
    task::{Desired, Task, TaskState, TaskStatus},
};

use crate::world::{World, service_id};

const MONITOR: Duration = Duration::from_secs(5);
const MINUTE: Duration = Duration::from_secs(60);

/// The service `web` on two nodes, whose program starts at once.
struct Cluster {
    world: World,
    listens: bool,
}

impl Cluster {
    /// The service has just been applied for the first time.
    fn new(spec: ServiceSpec, listens: bool) -> Self {
        let mut world = World::default();
        for node in ["a", "b"] {
            world.register(node, Capacity::default());
        }
        world.put(&[("web", spec)], false);
        let mut cluster = Self { world, listens };
        cluster.run_until_idle();
        cluster
    }

    fn stable(spec: ServiceSpec) -> Self {
        let mut cluster = Self::new(spec, true);
        cluster.pass(MINUTE);
        cluster
    }

    fn tasks(&self) -> Vec<Task> {
        self.world.state.tasks_of(&service_id("web")).map(|task| Task::clone(task)).collect()
    }

    fn run_until_idle(&mut self) {
        for _ in 0..100 {
            let is_idle = self.world.plan().is_empty();
            let is_new = |task: &Task| task.desired == Desired::Run && task.status.state < TaskState::Running;
            for task in self.tasks().into_iter().filter(is_new) {
                let listeners = Some(Box::new(Listeners { any: self.listens, ..Listeners::default() }));
                let status = TaskStatus { listeners, ..TaskStatus::new(TaskState::Running, self.world.now) };
                self.world.report_status(&task, status);
            }
            if !self.world.simulate_agents() && is_idle {
                return;
            }
        }
        panic!("the cluster does not become idle");
    }

    fn pass(&mut self, time: Duration) {
        self.world.advance(time);
        self.run_until_idle();
    }

    /// The time until a command that waits for the service ends.
    fn time_to_finish(&mut self) -> Duration {
        self.run_until_idle();
        for seconds in 0..100 {
            let view = self.world.view("web").unwrap();
            if view.converged && view.assessment.stable_in.is_zero() {
                return Duration::from_secs(seconds);
            }
            self.pass(Duration::from_secs(1));
        }
        panic!("the service does not converge");
    }

    fn scale(&mut self, replicas: u32) -> Duration {
        self.world.apply(Command::Scale { replicas: [(service_id("web"), replicas)].into() });
        self.time_to_finish()
    }

    fn restart(&mut self) -> Duration {
        let services = [service_id("web")].into();
        self.world.apply(Command::Restart { services, tasks: BTreeSet::new(), images: [].into() });
        self.time_to_finish()
    }

    fn update(&mut self, spec: ServiceSpec) -> Duration {
        self.world.put(&[("web", spec)], false);
        self.time_to_finish()
    }
}

fn web(replicas: u32) -> ServiceSpec {
    ServiceSpec::of_image("web:1", replicas)
}

#[test]
fn a_stable_version_that_listens_is_not_watched_again() {
    let mut cluster = Cluster::stable(web(1));
    assert_eq!(cluster.scale(10), Duration::ZERO);
    assert_eq!(cluster.restart(), Duration::ZERO);

    let services = BTreeSet::from([service_id("web")]);
    cluster.world.apply(Command::Stop { services: services.clone(), grace: None });
    cluster.run_until_idle();
    cluster.pass(MINUTE);
    cluster.world.apply(Command::Start { services, attended: false, restart: false, grace: None });
    assert_eq!(cluster.time_to_finish(), Duration::ZERO);
}

#[test]
fn a_first_start_and_an_update_are_watched_once() {
    let mut cluster = Cluster::new(web(10), true);
    assert_eq!(cluster.time_to_finish(), MONITOR);
    assert_eq!(cluster.update(ServiceSpec::of_image("web:2", 10)), MONITOR);
}

#[test]
fn a_return_to_an_earlier_version_is_watched() {
    let mut cluster = Cluster::stable(web(2));
    cluster.update(ServiceSpec::of_image("web:2", 2));
    cluster.pass(MINUTE);
    assert_eq!(cluster.update(web(2)), MONITOR);
}

#[test]
fn a_version_that_has_not_lasted_yet_is_watched() {
    assert_eq!(Cluster::new(web(1), true).restart(), MONITOR);
}

#[test]
fn a_program_that_does_not_listen_is_watched() {
    let mut cluster = Cluster::new(web(1), false);
    cluster.pass(MINUTE);
    assert_eq!(cluster.restart(), MONITOR);
}

#[test]
fn an_explicit_monitor_is_always_awaited() {
    let monitor = Duration::from_secs(8);
    let spec = ServiceSpec { update: UpdatePolicy { monitor, ..UpdatePolicy::default() }, ..web(1) };
    assert_eq!(Cluster::stable(spec).scale(2), monitor);
}

#[test]
fn the_last_replica_is_watched_while_a_rollback_is_possible() {
    let update = UpdatePolicy { failure_action: FailureAction::Rollback, ..UpdatePolicy::default() };
    let mut cluster = Cluster::stable(ServiceSpec { update: update.clone(), ..web(2) });
    assert_eq!(cluster.update(ServiceSpec { update, ..ServiceSpec::of_image("web:2", 2) }), MONITOR * 2);
}

#[test]
fn a_version_is_watched_again_after_a_crash() {
    let mut cluster = Cluster::stable(web(1));
    let task = cluster.tasks().remove(0);
    cluster.world.report(&task, TaskState::Failed, None);
    cluster.run_until_idle();
    assert_eq!(cluster.scale(2), MONITOR);
}

#[test]
fn a_moved_volume_needs_no_wait_but_reverted_data_does() {
    let volume: VolumeName = "data".parse().unwrap();
    let mut spec = web(1);
    spec.task.mounts = vec![Mount::volume(Some(volume.clone()), "/data".into())];
    let mut cluster = Cluster::stable(spec);
    let finish_move = |cluster: &mut Cluster| {
        assert!(cluster.world.state.move_of(&volume).is_some());
        for _ in 0..3 {
            cluster.world.advance_move(&volume, None);
            cluster.run_until_idle();
        }
        let World { state, clock, .. } = &cluster.world;
        let task = state.tasks_of(&service_id("web")).find(|task| task.is_up()).unwrap();
        let is_watched = crate::must_be_watched(state, task, clock);
        (is_watched, cluster.time_to_finish())
    };
    cluster.world.begin_move(&volume, None);
    assert_eq!(finish_move(&mut cluster), (false, Duration::ZERO));
    cluster.pass(MINUTE);
    cluster.world.begin_revert(&volume);
    assert_eq!(finish_move(&mut cluster), (true, MONITOR));
}
