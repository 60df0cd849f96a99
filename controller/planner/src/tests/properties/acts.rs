//! The user actions, agent reports and crashes that the property tests generate.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use proptest::prelude::*;
use roster_controller_core::state::{
    command::{Command, CommandError, Outcome, RolloutAction},
    settings::Settings,
};
use roster_model::{
    id::TaskId,
    node::{Availability, Capacity, NodeState},
    spec::{
        Attribute, Condition, Dependency, FailureAction, HealthTest, Healthcheck, Mode, Mount, PidMode, Port, Protocol,
        RestartCondition, ServiceSpec, UpdateOrder,
    },
    task::{Health, TaskState, TaskStatus},
};

use super::rules::{assert_brake_holds, assert_order_holds};
use crate::world::{ENDS, World, node_id, service_id};

pub(super) const NODES: [&str; 3] = ["a", "b", "c"];
/// `calm` updates stop-first, `eager` start-first, `everywhere` is global, `open` publishes a port, `only` is a
/// singleton, `beside` shares the namespaces of `calm`, and `ends` runs to completion. `late` depends on `ends`, on
/// `calm`, and optionally on `eager`. `open` and `only` use the same volume. Some specs of `eager` exclude the first
/// node, and some of `ends` limit the replicas per node.
pub(super) const SERVICES: [&str; 8] = ["calm", "eager", "everywhere", "open", "only", "beside", "ends", "late"];
pub(super) const ONE_OFFS: [&str; 3] = ["once", "job", "last"];

#[derive(Clone, Debug)]
pub(super) enum Act {
    Put {
        service: usize,
        replicas: u32,
        image: u8,
        parallelism: u32,
    },
    Scale {
        service: usize,
        replicas: u32,
    },
    Remove {
        service: usize,
    },
    Restart {
        service: usize,
    },
    RestartTask {
        task: usize,
    },
    Rollout {
        service: &'static str,
        action: RolloutAction,
    },
    /// Runs a one-off, with or without automatic removal. Its name may already be in use.
    Once {
        name: usize,
        service: usize,
        remove_when_ended: bool,
    },
    RemoveOnce {
        name: usize,
    },
    Node {
        node: usize,
        up: bool,
    },
    Availability {
        node: usize,
        availability: u8,
    },
    Maintain {
        node: usize,
        seconds: u64,
    },
    /// The node's leases have expired.
    Fence {
        node: usize,
    },
    RemoveNode {
        node: usize,
        force: bool,
    },
    ReleaseBrake,
    /// The user requests rebalancing.
    Rebalance {
        service: usize,
    },
    /// Turns automatic rebalancing on or off.
    Rebalancing {
        on: bool,
    },
    /// Planned and applied.
    Plan,
    /// Planned, and the leader crashed before, or after, its proposal went through.
    PlanLost,
    /// Planned, and something else was applied first.
    PlanStale {
        node: usize,
    },
    /// An agent reports any state of one of its tasks.
    Report {
        task: usize,
        state: u8,
        health: u8,
    },
    SimulateAgents,
    Advance {
        millis: u64,
    },
    /// The controller's clock is adjusted, or a new leader has a different clock.
    SetClock {
        seconds: i64,
    },
    /// How far a node's clock is ahead.
    SetClockOf {
        node: usize,
        seconds: i64,
    },
}

pub(super) fn act() -> impl Strategy<Value = Act> {
    prop_oneof![
        3 => (0..8_usize, 0..5_u32, 0..3_u8, 0..3_u32).prop_map(|(service, replicas, image, parallelism)| {
            Act::Put { service, replicas, image, parallelism }
        }),
        1 => (0..8_usize, 0..6_u32).prop_map(|(service, replicas)| Act::Scale { service, replicas }),
        1 => (0..8_usize).prop_map(|service| Act::Remove { service }),
        1 => (0..8_usize).prop_map(|service| Act::Restart { service }),
        1 => (0..20_usize).prop_map(|task| Act::RestartTask { task }),
        2 => (0..8_usize, 0..3_usize).prop_map(|(service, action)| {
            let actions = [RolloutAction::Pause, RolloutAction::Resume, RolloutAction::Undo];
            Act::Rollout { service: SERVICES[service], action: actions[action] }
        }),
        2 => (0..3_usize, 0..8_usize, any::<bool>()).prop_map(|(name, service, remove_when_ended)| {
            Act::Once { name, service, remove_when_ended }
        }),
        1 => (0..3_usize).prop_map(|name| Act::RemoveOnce { name }),
        2 => (0..3_usize, any::<bool>()).prop_map(|(node, up)| Act::Node { node, up }),
        1 => (0..3_usize, 0..3_u8).prop_map(|(node, availability)| Act::Availability { node, availability }),
        1 => (0..3_usize, 1..60_u64).prop_map(|(node, seconds)| Act::Maintain { node, seconds }),
        1 => (0..3_usize).prop_map(|node| Act::Fence { node }),
        1 => (0..3_usize, any::<bool>()).prop_map(|(node, force)| Act::RemoveNode { node, force }),
        1 => Just(Act::ReleaseBrake),
        1 => (0..8_usize).prop_map(|service| Act::Rebalance { service }),
        1 => any::<bool>().prop_map(|on| Act::Rebalancing { on }),
        6 => Just(Act::Plan),
        1 => Just(Act::PlanLost),
        1 => (0..3_usize).prop_map(|node| Act::PlanStale { node }),
        6 => (0..20_usize, 0..11_u8, 0..4_u8).prop_map(|(task, state, health)| Act::Report { task, state, health }),
        3 => Just(Act::SimulateAgents),
        3 => (0..20_000_u64).prop_map(|millis| Act::Advance { millis }),
        1 => (-4_000..4_000_i64).prop_map(|seconds| Act::SetClock { seconds }),
        1 => (0..3_usize, -4_000..4_000_i64).prop_map(|(node, seconds)| Act::SetClockOf { node, seconds }),
    ]
}

pub(super) fn spec(service: usize, replicas: u32, image: u8, parallelism: u32) -> ServiceSpec {
    let mut spec = ServiceSpec::of_image(format!("app:{image}"), replicas);
    spec.update.parallelism = parallelism;
    spec.canary = if image == 2 { parallelism } else { 0 };
    spec.task.resources.reservations.nano_cpus = Some(100_000_000);
    if matches!(service, 3 | 4) {
        let (name, target) = (Some("data".parse().expect("a name")), "/data".into());
        spec.task.mounts = vec![Mount::volume(name, target)];
    }
    match service {
        0 => {
            let test = HealthTest::Shell("true".to_owned());
            spec.task.healthcheck = Some(Healthcheck { test, ..Healthcheck::default() });
            spec.update.failure_action =
                [FailureAction::Pause, FailureAction::Rollback, FailureAction::Continue][usize::from(image % 3)];
        }
        1 => {
            if image > 0 {
                spec.update.failure_action = FailureAction::Rollback;
                spec.update.max_failure_ratio = 300_000;
            }
            spec.update.order = UpdateOrder::StartFirst;
            spec.placement.spread = vec![Attribute::Hostname];
            if image == 2 {
                spec.placement.constraints = vec!["node.id != a".parse().expect("a constraint")];
            }
        }
        2 => spec.mode = Mode::Global,
        3 => {
            spec.restart.condition = RestartCondition::OnFailure;
            let published = (image != 0).then_some(8080);
            spec.task.ports =
                vec![Port { target: 80, published, host_ip: None, protocol: Protocol::Tcp, host_mode: false }];
        }
        4 => {
            spec.task.singleton = true;
            spec.mode = Mode::Replicated { replicas: replicas.min(1) };
        }
        5 => spec.task.rights.pid = PidMode::Service(service_id("calm").name),
        6 => {
            match image {
                1 => spec.restart.is_omitted = true,
                _ => spec.restart.condition = RestartCondition::OnFailure,
            }
            spec.placement.max_replicas_per_node = [0, 2, 3][usize::from(image % 3)];
            spec.task.command = Some(vec![ENDS.to_owned()]);
        }
        7 => {
            let waits = [
                ("calm", Dependency { condition: Condition::Healthy, restart: true, required: true }),
                ("ends", Dependency { condition: Condition::Completed, restart: false, required: true }),
                ("eager", Dependency { condition: Condition::Started, restart: false, required: false }),
            ];
            spec.depends_on = waits.map(|(name, dependency)| (service_id(name).name, dependency)).into();
        }
        _ => {}
    }
    spec
}

pub(super) fn perform(world: &mut World, act: &Act) {
    match *act {
        Act::Put { service, replicas, image, parallelism } => {
            world.put(&[(SERVICES[service], spec(service, replicas, image, parallelism))], false);
        }
        Act::Scale { service, replicas } => {
            world.apply(Command::Scale { replicas: BTreeMap::from([(service_id(SERVICES[service]), replicas)]) });
        }
        Act::Remove { service } => {
            world.apply(Command::RemoveService { service: service_id(SERVICES[service]) });
        }
        Act::Restart { service } => {
            let services = BTreeSet::from([service_id(SERVICES[service])]);
            world.apply(Command::Restart { services, tasks: BTreeSet::new(), images: Default::default() });
        }
        Act::RestartTask { task } => {
            let ids: Vec<TaskId> = world.state.tasks.keys().cloned().collect();
            if let Some(id) = ids.get(task % ids.len().max(1)) {
                let tasks = BTreeSet::from([id.clone()]);
                world.apply(Command::Restart { services: BTreeSet::new(), tasks, images: Default::default() });
            }
        }
        Act::Rollout { service, action } => {
            let services = BTreeSet::from([service_id(service)]);
            world.apply(Command::ChangeRollout { services, action, by: "ann".to_owned() });
        }
        Act::Once { name, service, remove_when_ended } => {
            world.once(ONE_OFFS[name], SERVICES[service], remove_when_ended);
        }
        Act::RemoveOnce { name } => {
            world.apply(Command::RemoveService { service: service_id(ONE_OFFS[name]) });
        }
        Act::Node { node, up: true } => {
            world.register(NODES[node], Capacity { nano_cpus: 1_000_000_000, memory: 1 << 30 });
        }
        Act::Node { node, up: false } => {
            world.set_node(NODES[node], NodeState::Down);
        }
        Act::Availability { node, availability } => {
            let all = [Availability::Active, Availability::Pause, Availability::Drain];
            world.set_availability(NODES[node], all[usize::from(availability)]);
        }
        Act::Maintain { node, seconds } => {
            let until = world.now.plus(Duration::from_secs(seconds));
            world.apply(Command::BeginMaintenance { node: node_id(NODES[node]), until });
        }
        Act::Fence { node } => {
            world.apply(Command::SetNodeFenced { node: node_id(NODES[node]) });
        }
        Act::RemoveNode { node, force } => {
            world.apply(Command::RemoveNode { node: node_id(NODES[node]), force });
        }
        Act::ReleaseBrake => {
            world.apply(Command::ReleaseBrake);
        }
        Act::Rebalance { service } => {
            world.apply(Command::Rebalance { services: BTreeSet::from([service_id(SERVICES[service])]) });
        }
        Act::Rebalancing { on } => {
            let settings = Settings { rebalance: on, ..world.state.settings.clone() };
            world.apply(Command::Configure { settings });
        }
        Act::Plan => {
            world.plan_observed(|world, before, changes| {
                assert_brake_holds(before, changes, &world.clock);
                assert_order_holds(before, changes);
            });
        }
        Act::PlanLost => {
            world.think();
        }
        Act::PlanStale { node } => {
            let plan = world.think();
            let node = NODES[node];
            world.register(node, Capacity { nano_cpus: 1_000_000_000, memory: 2 << 30 });
            world.register(node, Capacity { nano_cpus: 1_000_000_000, memory: 1 << 30 });
            let outcome = world.apply(Command::ApplyPlan { base: plan.base, changes: plan.changes });
            let refused = matches!(outcome, Outcome::Refused(CommandError::Stale { base, .. }) if base == plan.base);
            assert!(refused, "{outcome:?}");
        }
        Act::Report { task, state, health } => report(world, task, state, health),
        Act::SimulateAgents => {
            world.simulate_agents();
        }
        Act::Advance { millis } => world.advance(Duration::from_millis(millis)),
        Act::SetClock { seconds } => world.set_clock(seconds * 1_000_000),
        Act::SetClockOf { node, seconds } => world.set_clock_of(NODES[node], seconds * 1_000_000),
    }
}

/// Reports an arbitrary state, even an earlier one, for a task that may have terminated long ago.
pub(super) fn report(world: &mut World, task: usize, state: u8, health: u8) {
    let count = world.state.tasks.len();
    let Some(task) = (count > 0).then(|| world.state.tasks.values().nth(task % count)).flatten().cloned() else {
        return;
    };
    let states = [
        TaskState::New,
        TaskState::Pending,
        TaskState::Assigned,
        TaskState::Preparing,
        TaskState::Starting,
        TaskState::Running,
        TaskState::Complete,
        TaskState::Failed,
        TaskState::Rejected,
        TaskState::Shutdown,
        TaskState::Orphaned,
    ];
    let mut status = TaskStatus::new(states[usize::from(state)], world.now);
    status.health = [Health::None, Health::Starting, Health::Healthy, Health::Unhealthy][usize::from(health)];
    world.report_status(&task, status);
}
