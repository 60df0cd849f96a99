//! Dry runs of an apply and of other changes, and explanations of task placement.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use roster_controller_core::state::{
    ClusterState, Service,
    command::{Command, ContainerChange, DataInventory, RolloutAction},
};
use roster_controller_planner::{Inspection, choice_of_slots, choices, dry_run, effects};
use roster_model::{
    choice::Choice,
    collect::CollectBTree,
    id::{NodeId, ServiceId},
    protocol::PROTOCOL,
    report::ServiceAction,
    spec::{Mode, StackSpec},
};
use roster_proto::wire::{self, preview_request::Change};
use roster_util::task::blocking;
use tonic::Status;

use super::{Api, rollouts};
use crate::{
    requests::{filter::Selection, redaction::Redaction, refusals::refused_for, validate},
    rpc::status::{invalid_id, malformed, refused},
    volumes::due_snapshots,
};

impl Api {
    /// Runs on a blocking thread: planning a large stack takes many rounds.
    pub(super) async fn plan_of(
        &self,
        state: Arc<ClusterState>,
        stack: StackSpec,
        prune: bool,
        (found, inspection): (DataInventory, Inspection),
        with_choices: bool,
        caller: String,
    ) -> Result<wire::PlanResponse, Status> {
        let now = self.cluster.now();
        let planned = blocking(move || {
            let planned = dry_run(&state, &stack, prune, found, &inspection, now);
            let (mut plan, after) = planned.map_err(|refusal| refused_for(&state, &caller, refusal))?;
            due_snapshots::skip_unreachable(&mut plan, &state, &after);
            for file in plan.files.iter_mut().filter(|file| file.action == ServiceAction::Update) {
                let wanted = after.files.get(&file.file).map_or("", |wanted| &wanted.revision);
                file.replaced_by = state.other_user_who_replaced(&file.file, wanted, &caller).map(str::to_owned);
            }
            let choices = if with_choices { choice_of_slots(&after, &stack.name) } else { BTreeMap::new() };
            Ok::<_, Status>((plan, choices))
        })
        .await;
        let (plan, choices) = planned?;
        Ok(wire::PlanResponse { plan: Some(plan.into()), choices: to_wire(choices), protocol: PROTOCOL })
    }

    pub(super) async fn preview_of(
        &self,
        state: Arc<ClusterState>,
        request: wire::PreviewRequest,
        redaction: Redaction,
    ) -> Result<wire::PreviewResponse, Status> {
        let change = request.change.ok_or_else(|| Status::invalid_argument("field change: is missing"))?;
        let ((command, services), now) = (command(&state, change)?, self.cluster.now());
        if request.only_snapshots {
            let is_undo = matches!(command, Command::ChangeRollout { action: RolloutAction::Undo, .. });
            let due_snapshots = if is_undo { due_snapshots::before_undo(&state, &services) } else { None };
            return Ok(wire::PreviewResponse { services: Vec::new(), due_snapshots });
        }
        let planned = blocking(move || effects(&state, command, &services, now)).await;
        let services = redaction.redact_changes(planned.map_err(refused)?).into_iter().map(Into::into).collect();
        Ok(wire::PreviewResponse { services, due_snapshots: None })
    }
}

/// The command for a change, and the services that it affects.
fn command(state: &ClusterState, change: Change) -> Result<(Command, BTreeSet<ServiceId>), Status> {
    Ok(match change {
        Change::Scale(request) => {
            let replicas = replicas(request)?;
            let services = replicas.keys().cloned().collect_set();
            (Command::Scale { replicas }, services)
        }
        Change::Restart(service) => {
            let services = BTreeSet::from([service.parse().map_err(invalid_id)?]);
            (
                Command::Restart { services: services.clone(), tasks: BTreeSet::new(), images: Default::default() },
                services,
            )
        }
        Change::Rollout(request) => rollouts::command(state, &request, String::new())?,
        Change::Availability(request) => {
            let availability = request.availability().try_into().map_err(malformed)?;
            let node = NodeId::new(request.node).map_err(invalid_id)?;
            let live = state.tasks_on(&node).filter(|task| !task.status.state.is_terminal());
            let is_global = |service: &&Arc<Service>| service.spec.mode == Mode::Global;
            let global = state.services.values().filter(is_global).map(|service| &service.id);
            let services = live.map(|task| &task.service).chain(global).cloned().collect_set();
            (Command::SetAvailability { node, availability }, services)
        }
        Change::Stop(filter) => {
            let services = whole_services(state, &filter)?.1;
            (Command::Stop { services: services.clone(), grace: None }, services)
        }
        Change::Start(filter) => {
            let services = whole_services(state, &filter)?.1;
            (Command::Start { services: services.clone(), attended: false, restart: false, grace: None }, services)
        }
        Change::Remove(filter) => {
            let (selection, services) = whole_services(state, &filter)?;
            let command = match (selection.single_service().cloned(), selection.single_stack().cloned()) {
                (Some(service), _) if selection.container(state).is_some() => Command::ChangeContainer {
                    service,
                    change: ContainerChange::Remove { force: true, volumes: false },
                },
                (Some(service), _) => Command::RemoveService { service },
                (None, Some(stack)) => Command::RemoveStack { stack },
                (None, None) => return Err(Status::invalid_argument("name a stack or a service to remove")),
            };
            (command, services)
        }
    })
}

/// The one service or plain container that the filter names, or the applied services of its stack.
fn whole_services(state: &ClusterState, filter: &wire::Filter) -> Result<(Selection, BTreeSet<ServiceId>), Status> {
    let selection = Selection::resolve(state, filter)?;
    if !selection.names_services() || selection.narrows_tasks() {
        return Err(Status::invalid_argument("name a stack or a service, but no task or node"));
    }
    let services = selection.whole_services(state).cloned().collect_set();
    Ok((selection, services))
}

pub(super) fn replicas(request: wire::ScaleRequest) -> Result<BTreeMap<ServiceId, u32>, Status> {
    let mut replicas = BTreeMap::new();
    for (name, wanted) in request.replicas {
        let service: ServiceId = name.parse().map_err(invalid_id)?;
        validate::replicas_allowed(wanted)
            .map_err(|problem| Status::invalid_argument(format!("service {service}: {problem}")))?;
        replicas.insert(service, wanted);
    }
    if replicas.is_empty() {
        return Err(Status::invalid_argument("name at least one service to scale"));
    }
    Ok(replicas)
}

/// Runs on a blocking thread: each task is scored against every node.
pub(super) async fn choices_of(
    state: Arc<ClusterState>,
    selection: Selection,
) -> Result<wire::ChoicesResponse, Status> {
    let chosen = blocking(move || {
        let services = state.services.keys().filter(|id| selection.has_service(id));
        let tasks = services.flat_map(|id| state.tasks_of(id)).filter(|task| selection.has_task(task));
        choices(&state, tasks)
    })
    .await;
    Ok(wire::ChoicesResponse { choices: to_wire(chosen) })
}

fn to_wire<K: ToString>(choices: BTreeMap<K, Choice>) -> BTreeMap<String, wire::Choice> {
    choices.into_iter().map(|(key, choice)| (key.to_string(), choice.into())).collect_map()
}
