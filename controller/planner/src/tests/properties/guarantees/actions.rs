//! The users' commands, and the faults of hosts and applications.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use proptest::{
    collection::vec,
    prelude::*,
    sample::{select, subsequence},
    strategy::Union,
};
use roster_controller_core::state::{
    CopyReason, MoveStep, RestorePlan, RestoreStep, Service, VolumeCopy,
    command::{Command, ContainerChange, DataInventory, FaultEnd, Outcome, RolloutAction},
    settings::Settings,
};
use roster_model::{
    cause::Cause,
    container::Container,
    fault::{Fault, FaultKind},
    id::{NodeId, ServiceId, Slot, VolumeName},
    node::{Availability, Capacity, NodeDescription, NodeState},
    spec::{
        Condition, Dependency, FailureAction, HealthTest, Healthcheck, Mode, Mount, Plain, RestartCondition,
        ServiceSpec, StackSpec, UpdateOrder, UpdatePolicy, VolumeSpec,
    },
    task::{LocalRestarts, TaskState},
};

use super::{
    hosts::{Hosts, PROJECT},
    programs::{App, PORT},
    simulation::Simulation,
};
use crate::{
    tests::properties::acts::NODES,
    world::{World, connection, node_id, service_id, stack_of},
};

/// `web` avoids nodes with the label `excluded`, `worker` has no probes, `limited` has `max_attempts`, `shard` has a
/// volume for each replica and depends on `web`, and `db` has one volume and may be renamed to `pg`. `exporter`
/// is global, and `migration` is a job that `limited` waits for. The replicas of `site` share a project directory.
const SERVICES: [&str; 8] = ["web", "worker", "limited", "shard", "db", "exporter", "migration", "site"];
const VOLUMES: [&str; 3] = ["data", "shard-1", "shard-2"];

#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    Apply {
        service: &'static str,
        app: App,
        policy: Policy,
    },
    Rename,
    /// The file is applied and pruned while the profile of `worker` is not active.
    ApplyWithoutProfile,
    /// A container writes to the project directory.
    WriteProjectFile,
    RemoveStack,
    ReleaseBrake,
    /// All hosts lose power, and this one boots.
    ColdStart(&'static str),
    /// All clocks are stepped by this many seconds, and back.
    ClockStep(i64),
    Rebalancing(bool),
    /// The images of all services are found to have a variant for the arm64 node, or to lack it.
    ArmVariants(bool),
    Service(&'static str, ServiceAction),
    /// Applies to one of the service's running containers.
    Replica(&'static str, usize, ReplicaAction),
    Node(&'static str, NodeAction),
    Volume(&'static str, VolumeAction),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Policy {
    Default,
    TwoAtOnce,
    StartFirst,
    Canary,
    OnFailure(FailureAction),
    /// Rolls back automatically, with other settings.
    RollbackConfig,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum ServiceAction {
    Scale(u32),
    Rollout(RolloutAction),
    Restart,
    Stop,
    Start,
    Remove,
    Rebalance,
    RunOnce,
    /// From now on its program cannot start.
    Break,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum ReplicaAction {
    Kill,
    /// A user sends SIGTERM, and a server exits with code 0.
    Terminate,
    /// Its agent restarts it, and reports that when the leader is back.
    KillWithoutLeader,
    Restart,
    PauseBriefly,
    ToggleReadiness,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum NodeAction {
    Set(Availability),
    /// The drain of an experiment begins, and the previous one expires.
    DrainFault,
    Exclude,
    Maintain,
    PowerOff,
    /// Its host reports a shutdown, and then that its containers have stopped.
    ShutDown,
    /// Its containers keep running, but nothing reaches them.
    Partition,
    /// Also ends a partition.
    PowerOn,
    Fence,
    Remove,
    Busy,
    FillDisk,
    /// Runs a plain container there, or removes the one that exists.
    ToggleContainer,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum VolumeAction {
    Move,
    Cancel,
    Revert,
    /// Replaces the data with an upload, as `volume import --replace` does.
    Restore,
    /// Begins a snapshot, which completes at once or with the next such action.
    Snapshot {
        completes: bool,
    },
    /// A node reports data that was set aside.
    FindCopy,
    DiscardCopies,
    Remove,
    Import,
    Adopt,
    /// Its node reports that it has the data.
    Survey,
}

/// Each action is followed by its seconds.
#[derive(Clone, Debug)]
pub(super) struct History {
    pub(super) services: Vec<&'static str>,
    pub(super) steps: Vec<(Action, u64)>,
}

/// What the actions of a history choose from.
#[derive(Clone, Debug)]
struct Focus {
    services: Vec<&'static str>,
    apps: Vec<App>,
}

/// The kinds of action. Every history has `Apply`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Apply,
    Rename,
    AllHosts,
    Cluster,
    ProjectDirectory,
    Architectures,
    Service,
    Replica,
    Node,
    Volume,
    // These interrupt an update most often, so they are also kinds of their own.
    Drain,
    Power,
    Scale,
    Move,
}

/// A history has one or two services, a few programs and a few kinds of action, so that it often combines events in the
/// same replicas.
pub(super) fn history() -> impl Strategy<Value = History> {
    let any_services = subsequence(&SERVICES[..], 1..=2).prop_flat_map(|services| {
        let kinds = Vec::from_iter(Kind::BESIDES_APPLY.into_iter().filter(|kind| kind.concerns(&services)));
        (Just(services), subsequence(kinds, 1..=4))
    });
    // These two have the same image and separate data, like the members of a database.
    let member_kinds = vec![Kind::Replica, Kind::Power, Kind::Scale, Kind::Move];
    let members = (Just(vec!["shard", "db"]), subsequence(member_kinds, 1..=3));
    // The replicas of a global service come and go with their nodes.
    let global = (Just(vec!["exporter"]), subsequence(vec![Kind::Drain, Kind::Power, Kind::Architectures], 1..=2));
    let subject = prop_oneof![7 => any_services, 2 => members, 1 => global];
    // The planner acts soonest on these.
    let apps = prop_oneof![select(&App::ALL[..]), select(&[App::Works, App::NeverStarts, App::ExitsAtOnce][..])];
    // In some histories, all actions fall within one start.
    let pauses = prop_oneof![3 => Just(&[0, 0, 0, 2, 20, 20, 100, 400][..]), 1 => Just(&[0, 0, 2, 10][..])];
    (subject, vec(apps, 1..=3), pauses).prop_flat_map(|((services, kinds), apps, pauses)| {
        let action = actions(&kinds, &Focus { services: services.clone(), apps });
        vec((action, select(pauses)), 2..12).prop_map(move |steps| History { services: services.clone(), steps })
    })
}

pub(super) fn any_action() -> impl Strategy<Value = Action> {
    actions(&Kind::BESIDES_APPLY, &Focus { services: SERVICES.to_vec(), apps: App::ALL.to_vec() })
}

/// An apply, or an action of one of these kinds.
fn actions(kinds: &[Kind], focus: &Focus) -> Union<BoxedStrategy<Action>> {
    Union::new_weighted([Kind::Apply].iter().chain(kinds).map(|kind| (kind.weight(), kind.actions(focus))).collect())
}

/// The volumes of these services, apart from the project directory.
fn volumes_of(services: &[&str]) -> Vec<&'static str> {
    let owner = |volume: &str| if volume == "data" { "db" } else { "shard" };
    VOLUMES.into_iter().filter(|volume| services.contains(&owner(volume))).collect()
}

impl Kind {
    const BESIDES_APPLY: [Self; 13] = [
        Self::Rename,
        Self::AllHosts,
        Self::Cluster,
        Self::ProjectDirectory,
        Self::Architectures,
        Self::Service,
        Self::Replica,
        Self::Node,
        Self::Volume,
        Self::Drain,
        Self::Power,
        Self::Scale,
        Self::Move,
    ];

    /// Whether its actions can affect one of these services.
    fn concerns(self, services: &[&str]) -> bool {
        match self {
            Self::Rename => services.contains(&"db") || services.contains(&"worker"),
            Self::ProjectDirectory => services.contains(&"site"),
            Self::Volume | Self::Move => !volumes_of(services).is_empty(),
            _ => true,
        }
    }

    fn weight(self) -> u32 {
        match self {
            Self::Rename | Self::AllHosts | Self::Cluster | Self::ProjectDirectory | Self::Architectures => 1,
            Self::Replica | Self::Scale | Self::Move => 3,
            Self::Service | Self::Drain | Self::Power => 4,
            Self::Volume => 5,
            Self::Apply => 6,
            Self::Node => 7,
        }
    }

    fn actions(self, focus: &Focus) -> BoxedStrategy<Action> {
        let service = select(focus.services.clone());
        let node = select(&NODES[..]);
        let volume = || select(volumes_of(&focus.services));
        match self {
            Self::Apply => (service, select(focus.apps.clone()), policy())
                .prop_map(|(service, app, policy)| Action::Apply { service, app, policy })
                .boxed(),
            Self::Rename => select(&[Action::Rename, Action::Rename, Action::ApplyWithoutProfile][..]).boxed(),
            Self::AllHosts => {
                let clock_step = select(&[-7_200, 8_640_000][..]).prop_map(Action::ClockStep);
                prop_oneof![node.prop_map(Action::ColdStart), clock_step].boxed()
            }
            Self::Cluster => select(
                &[Action::RemoveStack, Action::ReleaseBrake, Action::Rebalancing(false), Action::Rebalancing(true)][..],
            )
            .boxed(),
            Self::ProjectDirectory => {
                select(&[Action::WriteProjectFile, Action::Volume(PROJECT, VolumeAction::Move)][..]).boxed()
            }
            Self::Architectures => any::<bool>().prop_map(Action::ArmVariants).boxed(),
            Self::Service => {
                (service, service_action()).prop_map(|(name, action)| Action::Service(name, action)).boxed()
            }
            Self::Replica => (service, 0..3_usize, replica_action())
                .prop_map(|(name, index, action)| Action::Replica(name, index, action))
                .boxed(),
            Self::Node => (node, node_action()).prop_map(|(name, action)| Action::Node(name, action)).boxed(),
            Self::Volume => (volume(), volume_action()).prop_map(|(name, action)| Action::Volume(name, action)).boxed(),
            Self::Drain => (node, select(&[Availability::Drain, Availability::Drain, Availability::Active][..]))
                .prop_map(|(name, availability)| Action::Node(name, NodeAction::Set(availability)))
                .boxed(),
            Self::Power => (node, select(&[NodeAction::PowerOff, NodeAction::PowerOn][..]))
                .prop_map(|(name, action)| Action::Node(name, action))
                .boxed(),
            Self::Scale => {
                (service, 0..5_u32).prop_map(|(name, count)| Action::Service(name, ServiceAction::Scale(count))).boxed()
            }
            Self::Move => volume().prop_map(|name| Action::Volume(name, VolumeAction::Move)).boxed(),
        }
    }
}

fn policy() -> impl Strategy<Value = Policy> {
    prop_oneof![
        Just(Policy::Default),
        select(&[Policy::TwoAtOnce, Policy::StartFirst, Policy::Canary, Policy::RollbackConfig][..]),
        select(&[FailureAction::Pause, FailureAction::Rollback, FailureAction::Continue][..])
            .prop_map(Policy::OnFailure),
    ]
}

fn service_action() -> impl Strategy<Value = ServiceAction> {
    use ServiceAction as S;
    prop_oneof![
        1 => (0..5_u32).prop_map(S::Scale),
        1 => select(&[RolloutAction::Pause, RolloutAction::Resume, RolloutAction::Undo][..]).prop_map(S::Rollout),
        3 => select(&[S::Restart, S::Stop, S::Start, S::Remove, S::Rebalance, S::RunOnce, S::Break, S::Break][..]),
    ]
}

fn replica_action() -> impl Strategy<Value = ReplicaAction> {
    use ReplicaAction as R;
    select(&[R::Kill, R::Terminate, R::KillWithoutLeader, R::Restart, R::PauseBriefly, R::ToggleReadiness][..])
}

fn node_action() -> impl Strategy<Value = NodeAction> {
    use NodeAction as N;
    prop_oneof![
        select(&[Availability::Drain, Availability::Drain, Availability::Active, Availability::Pause][..])
            .prop_map(N::Set),
        select(
            &[
                N::DrainFault,
                N::Exclude,
                N::Maintain,
                N::PowerOff,
                N::ShutDown,
                N::Partition,
                N::PowerOn,
                N::PowerOn,
                N::Fence,
                N::Remove,
                N::Busy,
                N::FillDisk,
                N::ToggleContainer,
                N::ToggleContainer
            ][..]
        ),
    ]
}

fn volume_action() -> impl Strategy<Value = VolumeAction> {
    use VolumeAction as V;
    prop_oneof![
        Just(V::Move),
        Just(V::Revert),
        any::<bool>().prop_map(|completes| V::Snapshot { completes }),
        select(
            &[
                V::Cancel,
                V::Revert,
                V::Restore,
                V::FindCopy,
                V::DiscardCopies,
                V::Remove,
                V::Import,
                V::Adopt,
                V::Survey
            ][..]
        )
    ]
}

fn spec(service: &str, app: App, policy: Policy) -> ServiceSpec {
    let replicas = match service {
        "web" => 3,
        "worker" | "shard" | "site" => 2,
        _ => 1,
    };
    let mut spec = ServiceSpec::of_image(app.image(), replicas);
    spec.task.networks = vec![connection("large")];
    spec.expose.insert(PORT);
    spec.restart.is_omitted = !matches!(service, "migration" | "limited");
    if matches!(service, "web" | "worker") {
        spec.balance = Some(Default::default());
        spec.routes = vec![roster_model::spec::Route::parse(&format!("http://shop.example/{service}")).unwrap()];
    }
    let probe = Healthcheck { test: HealthTest::Shell("probe".to_owned()), ..Healthcheck::default() };
    spec.task.healthcheck = (!matches!(service, "worker" | "exporter" | "migration")).then_some(probe);
    spec.task.readiness = spec.task.healthcheck.clone().map(|probe| Healthcheck { retries: Some(1), ..probe });
    spec.task.resources.reservations.memory = (app == App::FitsNowhere).then_some(1 << 40);
    let mount = |name: &str| vec![Mount::volume(Some(name.parse().unwrap()), "/data".into())];
    match service {
        "web" => spec.placement.constraints = vec!["node.labels.excluded != yes".parse().unwrap()],
        "worker" => {
            let (source, propagation) = (std::path::PathBuf::from("/shop/conf"), Default::default());
            spec.project_sources.insert(source.clone(), String::new());
            let target = source.clone();
            spec.task.mounts = vec![Mount::Bind { source, target, read_only: true, create_source: true, propagation }];
        }
        "site" => spec.task.mounts = mount(PROJECT),
        "exporter" => spec.mode = Mode::Global,
        "migration" => (spec.job, spec.restart.condition) = (true, RestartCondition::OnFailure),
        "limited" => {
            spec.restart.max_attempts = Some(2);
            let dependency = Dependency { condition: Condition::Completed, restart: false, required: true };
            spec.depends_on.insert(service_id("migration").name, dependency);
        }
        "shard" => {
            spec.task.mounts = mount("shard-{{.Task.Slot}}");
            let dependency = Dependency { condition: Condition::Healthy, restart: false, required: true };
            spec.depends_on.insert(service_id("web").name, dependency);
        }
        _ => spec.task.mounts = mount("data"),
    }
    set_policy(&mut spec, policy);
    spec
}

pub(super) fn set_policy(spec: &mut ServiceSpec, policy: Policy) {
    match policy {
        // With a volume, this would ask for two writers.
        Policy::StartFirst if !spec.task.has_writable_data() => spec.update.order = UpdateOrder::StartFirst,
        Policy::Default | Policy::StartFirst => {}
        Policy::TwoAtOnce => spec.update.parallelism = 2,
        Policy::Canary => spec.canary = 1,
        Policy::RollbackConfig => {
            spec.rollback =
                Some(UpdatePolicy { parallelism: 2, monitor: Duration::from_secs(1), ..spec.update.clone() });
            spec.update.failure_action = FailureAction::Rollback;
        }
        Policy::OnFailure(failure_action) => spec.update = UpdatePolicy { failure_action, ..spec.update.clone() },
    }
}

fn current_name(simulation: &Simulation, service: &'static str) -> &'static str {
    if service == "db" && simulation.file.contains_key("pg") { "pg" } else { service }
}

/// The history's services, and their dependencies.
fn services_of_history(Simulation { services, .. }: &Simulation) -> Vec<&'static str> {
    let is_needed = |service: &&str| match *service {
        "web" => services.contains(&"shard"),
        "migration" => services.contains(&"limited"),
        _ => false,
    };
    SERVICES
        .into_iter()
        .filter(|service| services.is_empty() || services.contains(service) || is_needed(service))
        .collect()
}

pub(super) fn apply_file(simulation: &mut Simulation) {
    let services: Vec<_> = simulation.file.clone().into_iter().collect();
    let Simulation { world, hosts, .. } = simulation;
    let outcome = world.put(&services, true);
    assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
    let is_new = |id: &ServiceId| {
        world.state.services.get(id).is_some_and(|service| service.spec_version == world.state.version)
    };
    hosts.disturbed.retain(|service| !is_new(service) || hosts.broken.contains(service));
}

fn apply_without_profile(Simulation { world, file, .. }: &mut Simulation) {
    if file.keys().all(|name| *name == "worker") {
        return;
    }
    let worker = service_id("worker");
    let enabled: Vec<_> = file.clone().into_iter().filter(|(name, _)| *name != "worker").collect();
    let stack = StackSpec { disabled_services: vec![worker.name.clone()], ..stack_of(&enabled) };
    let before = world.state.services.get(&worker).cloned();
    let outcome =
        world.apply(Command::PutStack { stack, prune: true, base: None, record: None, found: Box::default() });
    assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
    assert_eq!(world.state.services.get(&worker), before.as_ref());
}

/// Ends the faults of the hosts, and checks that applying the original file is all that it takes to repair the services.
pub(super) fn repair(simulation: &mut Simulation) {
    simulation.hosts.broken.clear();
    for node in NODES {
        on_node(simulation, node, NodeAction::PowerOn);
        on_node(simulation, node, NodeAction::Set(Availability::Active));
        let remove = vec!["excluded".to_owned()];
        simulation.world.apply(Command::SetNodeLabels { node: node_id(node), put: BTreeMap::new(), remove });
    }
    simulation.hosts.running().for_each(|container| container.is_overloaded = false);
    // A container that was started with a fault gets the time to fail.
    simulation.run(2);
    for service in services_of_history(simulation) {
        let service = current_name(simulation, service);
        simulation.file.insert(service, spec(service, App::StopsSlowly, Policy::Default));
        on_service(simulation, service_id(service), ServiceAction::Rollout(RolloutAction::Resume));
    }
    apply_file(simulation);
    perform(simulation, Action::ArmVariants(true));
    simulation.run(900);
    simulation.file.keys().for_each(|service| simulation.checker().check_repaired(&service_id(service)));
}

pub(super) fn perform(simulation: &mut Simulation, action: Action) {
    match action {
        Action::Apply { service, app, policy } => {
            simulation.file.insert(current_name(simulation, service), spec(service, app, policy));
            apply_file(simulation);
        }
        Action::Rename => {
            let old = current_name(simulation, "db");
            let Some(spec) = simulation.file.remove(old) else { return };
            simulation.file.insert(if old == "db" { "pg" } else { "db" }, spec);
            apply_file(simulation);
        }
        Action::ApplyWithoutProfile => apply_without_profile(simulation),
        Action::WriteProjectFile => {
            let node = simulation
                .hosts
                .running()
                .find(|container| container.mounts_project())
                .map(|writer| writer.node.clone());
            simulation.hosts.data.extend(node.map(|node| (PROJECT.parse().unwrap(), node)));
        }
        Action::RemoveStack => _ = simulation.world.apply(Command::RemoveStack { stack: service_id("web").stack }),
        Action::ReleaseBrake => _ = simulation.world.apply(Command::ReleaseBrake),
        Action::ColdStart(first) => {
            simulation.world.apply(Command::AwaitNodes { nodes: NODES.map(node_id).into() });
            NODES.into_iter().for_each(|node| on_node(simulation, node, NodeAction::PowerOff));
            on_node(simulation, first, NodeAction::PowerOn);
        }
        Action::ClockStep(seconds) => {
            for step in [seconds * 1_000_000, seconds * -1_000_000] {
                simulation.world.set_clock(step);
                simulation.world.apply(Command::CorrectTimes { step });
            }
        }
        Action::Rebalancing(rebalance) => {
            let settings = Settings { rebalance, ..simulation.world.state.settings.clone() };
            simulation.world.apply(Command::Configure { settings });
        }
        Action::ArmVariants(exist) => {
            let architectures: &[&str] = if exist { &["aarch64", "x86_64"] } else { &["x86_64"] };
            for app in App::ALL {
                simulation.world.note_architectures(&app.image(), architectures);
            }
        }
        Action::Service(name, action) => on_service(simulation, service_id(current_name(simulation, name)), action),
        Action::Replica(name, index, action) => {
            on_replica(simulation, &service_id(current_name(simulation, name)), index, action);
        }
        Action::Node(name, action) => on_node(simulation, name, action),
        Action::Volume(name, action) => on_volume(simulation, name.parse().unwrap(), action),
    }
}

fn on_service(Simulation { world, hosts, .. }: &mut Simulation, service: ServiceId, action: ServiceAction) {
    let services = [service.clone()].into();
    let command = match action {
        ServiceAction::Scale(replicas) => {
            // More replicas on one volume would ask for more writers.
            let most = if matches!(service.name.as_str(), "db" | "pg") { 1 } else { replicas };
            Command::Scale { replicas: [(service, replicas.min(most))].into() }
        }
        ServiceAction::Rollout(action) => Command::ChangeRollout { services, action, by: "admin".to_owned() },
        ServiceAction::Restart => Command::Restart { services, tasks: [].into(), images: Default::default() },
        ServiceAction::Stop => {
            for container in hosts.containers.iter_mut().filter(|container| container.service == service) {
                container.was_stopped = true;
            }
            Command::Stop { services, grace: None }
        }
        ServiceAction::Start => Command::Start { services, attended: false, restart: false, grace: None },
        ServiceAction::Remove => Command::RemoveService { service },
        ServiceAction::Rebalance => Command::Rebalance { services },
        ServiceAction::RunOnce => return drop(world.once("once", service.name.as_str(), true)),
        ServiceAction::Break => {
            hosts.disturbed.insert(service.clone());
            return hosts.broken.extend([service]);
        }
    };
    world.apply(command);
}

fn on_replica(
    Simulation { world, hosts, .. }: &mut Simulation,
    service: &ServiceId,
    index: usize,
    action: ReplicaAction,
) {
    let running =
        hosts.containers.iter_mut().filter(|container| container.service == *service && container.exit.is_none());
    let Some(container) = running.take(index + 1).last() else { return };
    if container.version == world.state.services[service].spec_version {
        hosts.disturbed.insert(service.clone());
    }
    let tasks = || [container.task.clone()].into();
    match action {
        ReplicaAction::Kill => container.exit = Some((TaskState::Failed, Cause::Signaled { signal: 9 })),
        ReplicaAction::Terminate => {
            world.apply(Command::MarkSignaled { tasks: tasks() });
            container.exit = Some(match container.is_job {
                true => (TaskState::Failed, Cause::Signaled { signal: 15 }),
                false => (TaskState::Complete, Cause::Exited { code: 0 }),
            });
        }
        ReplicaAction::KillWithoutLeader if container.stop.is_some() => {}
        ReplicaAction::KillWithoutLeader => {
            let count = container.local_restarts.as_ref().map_or(1, |restarts| restarts.count + 1);
            let failures = world.state.tasks[&container.task].attempt + 1;
            let restarts = LocalRestarts { count, failures, at: world.now, cause: Cause::Signaled { signal: 9 } };
            container.restart(restarts);
        }
        ReplicaAction::Restart => {
            _ = world.apply(Command::Restart { services: [].into(), tasks: tasks(), images: Default::default() })
        }
        ReplicaAction::PauseBriefly => {
            _ = [true, false].map(|paused| world.apply(Command::SetPaused { tasks: tasks(), paused }))
        }
        ReplicaAction::ToggleReadiness => container.is_overloaded ^= true,
    }
}

fn on_node(simulation: &mut Simulation, name: &str, action: NodeAction) {
    let (Simulation { world, hosts, .. }, node) = (&mut *simulation, node_id(name));
    let command = match action {
        NodeAction::Set(availability) => Command::SetAvailability { node, availability },
        NodeAction::DrainFault => {
            let faults = world.state.faults.keys().cloned().collect();
            world.apply(Command::EndFaults { faults, end: FaultEnd::Time });
            let (id, since, until) = ("1a".parse().unwrap(), world.now, world.now.plus(Duration::from_secs(60)));
            let fault = Fault { id, what: FaultKind::Drain { node }, by: "admin".to_owned(), since, until };
            Command::BeginFault { fault: Box::new(fault) }
        }
        NodeAction::Exclude => {
            Command::SetNodeLabels { node, put: [("excluded".to_owned(), "yes".to_owned())].into(), remove: Vec::new() }
        }
        NodeAction::Maintain => Command::BeginMaintenance { node, until: world.now.plus(Duration::from_secs(60)) },
        NodeAction::PowerOff | NodeAction::Partition => {
            disconnect(hosts, &node, matches!(action, NodeAction::Partition));
            world.set_node(name, NodeState::Down);
            Command::SetNodeFenced { node }
        }
        NodeAction::ShutDown if hosts.off.contains(&node) => return,
        NodeAction::ShutDown => {
            let stopping: BTreeSet<_> = world.state.tasks_on(&node).map(|task| task.id.clone()).collect();
            disconnect(hosts, &node, false);
            world.apply(Command::NoteShutdown { node: node.clone(), stopping: stopping.clone() });
            simulation.run(0);
            let is_kept =
                |task| simulation.world.state.tasks.get(task).is_some_and(|task| !task.status.state.is_terminal());
            assert!(stopping.iter().all(is_kept), "a replica was given up while its host was stopping it");
            return drop(simulation.world.apply(Command::NoteShutdown { node, stopping: BTreeSet::new() }));
        }
        NodeAction::PowerOn => {
            hosts.off.remove(&node);
            for container in hosts.containers.iter_mut().filter(|container| container.node == node) {
                let Some(since) = container.isolated_since.take() else { continue };
                // The agent stops those that were given up before its node is Ready.
                if world.state.tasks.get(&container.task).is_some_and(|task| !task.status.state.is_terminal()) {
                    container.exit = None;
                    for _ in since..hosts.environment.now {
                        container.advance(1, &mut hosts.environment);
                    }
                }
            }
            hosts.containers.retain(|container| world.state.services.contains_key(&container.service));
            simulation.run_agents();
            let capacity = Capacity { nano_cpus: 1_000_000_000, memory: 1 << 30 };
            let architecture = if name == NODES[2] { "aarch64" } else { "x86_64" }.to_owned();
            return drop(
                simulation.world.describe(name, NodeDescription { capacity, architecture, ..Default::default() }),
            );
        }
        NodeAction::FillDisk => {
            let Some(mut description) = world.state.nodes.get(&node).map(|node| node.description.clone()) else {
                return;
            };
            description.disk_pressure = Some("no inodes".to_owned());
            Command::RegisterNode { node, description: description.into() }
        }
        NodeAction::Fence => Command::FenceNode { node },
        NodeAction::Remove => Command::RemoveNode { node, force: false },
        NodeAction::Busy => Command::SetNodesBusy { nodes: [(node, 3)].into() },
        NodeAction::ToggleContainer => return toggle_container(simulation, name),
    };
    world.apply(command);
}

fn disconnect(hosts: &mut Hosts, node: &NodeId, keeps_running: bool) {
    for container in hosts.containers.iter_mut().filter(|container| container.node == *node) {
        if !keeps_running {
            container.isolated_since = None;
        } else if container.exit.is_none() {
            container.isolated_since = Some(hosts.environment.now);
        }
        container.exit.get_or_insert((TaskState::Failed, Cause::ShimLost { host_restarted: true }));
    }
    hosts.off.insert(node.clone());
}

fn toggle_container(Simulation { world, .. }: &mut Simulation, node: &str) {
    if let Some(service) = world.state.container_named("plain").map(|container| container.id.clone()) {
        let change = ContainerChange::Remove { force: true, volumes: false };
        return drop(world.apply(Command::ChangeContainer { service, change }));
    }
    let mut spec = ServiceSpec::of_image(App::Works.image(), 1);
    (spec.task.plain, spec.restart.condition) = (Some(Plain::default()), RestartCondition::Never);
    spec.placement.constraints = vec![format!("node.id == {node}").parse().unwrap()];
    let container = Container {
        id: format!("{:a<64}", world.state.version.0).parse().unwrap(),
        name: "plain".parse().unwrap(),
        node: node_id(node),
        image: spec.task.image.clone(),
        request: String::new(),
        stop_grace: None,
        remove_volumes: false,
        creator: None,
    };
    world.apply(Command::CreateContainer { container, spec: Box::new(spec), volumes: BTreeMap::new() });
    let services = world.state.container_named("plain").map(|container| container.id.clone()).into_iter().collect();
    world.apply(Command::Start { services, attended: false, restart: false, grace: None });
}

fn on_volume(Simulation { world, hosts, .. }: &mut Simulation, volume: VolumeName, action: VolumeAction) {
    match action {
        VolumeAction::Move => _ = world.begin_move(&volume, None),
        VolumeAction::Cancel => _ = world.advance_move(&volume, Some(MoveStep::Abort { reason: String::new() })),
        VolumeAction::Revert => _ = world.begin_revert(&volume),
        VolumeAction::Restore => begin_restore(world, volume),
        VolumeAction::Snapshot { completes } => {
            let before = world.state.automatic_snapshots(&volume).len();
            for _ in 0..=u8::from(completes) {
                world.advance_snapshot(&volume, CopyReason::Schedule, None);
            }
            assert!((before.min(2)..=before + 1).contains(&world.state.automatic_snapshots(&volume).len()));
        }
        VolumeAction::FindCopy => {
            let Some(node) = hosts.data.get(&volume).cloned() else { return };
            let (name, epoch) = (format!("{volume}-replaced-1").parse().unwrap(), world.state.unused_epoch(&volume));
            let copy =
                VolumeCopy { reason: CopyReason::Import, ..VolumeCopy::new(name, volume, node, epoch, world.now) };
            world.apply(Command::RecordCopies { copies: vec![copy] });
        }
        VolumeAction::DiscardCopies => {
            let copies = world.state.copies_of(&volume).map(|copy| copy.name.clone()).collect();
            world.apply(Command::DiscardCopies { copies, expired: false });
        }
        VolumeAction::Remove => {
            let needs_it = |service: &Arc<Service>| {
                let mut slots = (1..=service.replicas().unwrap_or_default()).map(Slot::Replica);
                !service.removing && slots.any(|slot| service.spec.task.volumes_in(&slot).any(|name| name == volume))
            };
            let is_needed = world.state.services.values().any(needs_it);
            assert!(!is_needed || !world.state.volume_users().get(&volume).is_empty(), "a prune would remove {volume}");
            let volumes = || [volume.clone()].into();
            if world.apply(Command::BeginRemovingVolumes { volumes: volumes(), force: false }) == Outcome::Applied {
                assert!(
                    hosts.running().all(|container| container.volume.as_ref() != Some(&volume)),
                    "{volume} is in use"
                );
                assert!(!is_needed, "a service needs {volume}");
                hosts.data.remove(&volume);
            }
            world.apply(Command::ForgetVolumes { volumes: volumes() });
        }
        VolumeAction::Import => {
            let node = hosts.data.get(&volume).cloned().unwrap_or_else(|| node_id(NODES[0]));
            world.apply(Command::CreateVolume { volume: volume.clone(), spec: VolumeSpec::default() });
            if world.apply(Command::FillVolume { volume: volume.clone(), node: node.clone() }) == Outcome::Applied {
                hosts.data.insert(volume, node);
            }
        }
        VolumeAction::Adopt => {
            if let Some(node) = hosts.data.get(&volume).cloned() {
                world.apply(Command::AdoptVolume { volume, node, mark: None, base: world.state.version });
            }
        }
        VolumeAction::Survey => {
            let epoch = world.state.volumes.get(&volume).and_then(|volume| volume.epoch);
            let node = hosts.data.get(&volume).filter(|_| world.state.move_of(&volume).is_none());
            let volumes = node.map(|node| (volume, [(node.clone(), epoch)].into())).into_iter().collect();
            world.apply(Command::NoteFindings { found: DataInventory { volumes, ..DataInventory::default() } });
        }
    }
}

fn begin_restore(world: &mut World, volume: VolumeName) {
    let Ok(node) = world.state.owner_of(&volume).map(|(node, _)| node.clone()) else { return };
    assert_eq!(world.apply(Command::BeginRestore { plan: RestorePlan::default() }), Outcome::Applied);
    let id = world.state.version;
    for step in [RestoreStep::AddUpload { volume, node }, RestoreStep::Submit] {
        if world.apply(Command::AdvanceRestore { id, step }) != Outcome::Applied {
            return drop(world.abort_restore(id));
        }
    }
}
