//! Plans and makes changes. The page shows an action's plan, and runs the action once the user has confirmed it.

mod action;
mod base;
mod compose;
mod drain;

use std::collections::BTreeMap;

use axum::{Json, extract::State};
use roster_client::{
    all,
    apply::{Apply, DueSnapshots, StackSource, request_plan},
    images::Purpose,
    lookup, owners,
    warnings::{Warning, check},
};
use roster_compose::Loaded;
use roster_model::{
    collect::CollectBTree,
    fault::{MILLION, USUAL_LIMIT},
    report::{FilePlan, NetworkPlan, ServicePlan, ServiceView},
};
use roster_proto::wire::{
    self, begin_fault_request::Fault, change_rollout_request, node::Availability, preview_request::Change,
};
use roster_views::plan::{PlanView, ServicePlanView};
use serde::{Deserialize, Serialize};

use self::{
    action::{Action, Target},
    base::Confirmation,
};
use crate::{
    app::{App, Shared},
    error::{Error, Result},
};

#[derive(Default, Serialize)]
pub(crate) struct Plan {
    /// The `rctl` command that does the same.
    command: String,
    services: Vec<ServicePlanView>,
    networks: Vec<NetworkPlan>,
    files: Vec<FilePlan>,
    snapshots: BTreeMap<String, String>,
    warnings: Vec<String>,
    /// What the plan is valid for: see [`base`].
    base: String,
}

#[derive(Deserialize)]
pub(crate) struct Confirmed {
    action: Action,
    base: String,
}

/// The call to the controller that an action stands for.
enum Call {
    Apply { wanted: StackSource, prune: bool, file: Option<Box<Loaded>>, warnings: Vec<String> },
    Change(Change),
    Drain(String),
    RemoveContainer(String),
    Kill(String),
    BeginFault(wire::BeginFaultRequest),
    EndFault(String),
}

async fn call(app: &App, action: Action, purpose: Purpose) -> Result<Call> {
    let rollout = |target, action: change_rollout_request::Action| {
        Call::Change(Change::Rollout(wire::ChangeRolloutRequest { target, action: action.into() }))
    };
    Ok(match action {
        Action::Apply { text, stack, prune } => {
            let (file, warnings) = compose::load(app, text, stack, purpose).await?;
            Call::Apply {
                wanted: StackSource::File(file.stack.clone().into()),
                prune,
                file: Some(Box::new(file)),
                warnings,
            }
        }
        Action::Rollback { stack, revision } => {
            let wanted = StackSource::Earlier(wire::EarlierStack { stack, revision, with_data: false });
            Call::Apply { wanted, prune: false, file: None, warnings: Vec::new() }
        }
        Action::Scale { service, replicas } => Call::Change(Change::Scale(wire::ScaleRequest {
            replicas: [(service, replicas)].into_iter().collect_map(),
        })),
        Action::Restart { service } => Call::Change(Change::Restart(service)),
        Action::Stop { target } => Call::Change(Change::Stop(filter(target))),
        Action::Start { target } => Call::Change(Change::Start(filter(target))),
        Action::Remove { target: Target::Container { id, .. } } => Call::RemoveContainer(id),
        Action::Remove { target } => Call::Change(Change::Remove(filter(target))),
        Action::Resume { service } => rollout(service, change_rollout_request::Action::Resume),
        Action::Undo { service } => rollout(service, change_rollout_request::Action::Undo),
        Action::Drain { node } => Call::Drain(node),
        Action::Activate { node } => Call::Change(Change::Availability(wire::SetAvailabilityRequest {
            node,
            availability: Availability::Active.into(),
        })),
        Action::Kill { replica } => Call::Kill(replica),
        Action::Freeze { replica, seconds } => {
            begin_fault(Fault::Squeeze(wire::SqueezeFault { target: replica, nano_cpus: 0, freeze: true }), seconds)?
        }
        Action::Cut { node, seconds } => begin_fault(Fault::Cut(wire::CutFault { node, from: None }), seconds)?,
        Action::Loss { node, percent: percent @ 1..=100, seconds } => {
            let loss = percent * (MILLION / 100);
            begin_fault(Fault::Slow(wire::SlowFault { node, loss, ..Default::default() }), seconds)?
        }
        Action::Loss { .. } => return Err(Error::invalid("Percent must be from 1 to 100.")),
        Action::EndFault { id } => Call::EndFault(id),
    })
}

fn filter(target: Target) -> wire::Filter {
    match target {
        Target::Stack(stack) => lookup::by_stack(Some(stack)),
        Target::Service(id) | Target::Container { id, .. } => lookup::by_service(&id),
    }
}

fn begin_fault(fault: Fault, seconds: u64) -> Result<Call> {
    let limit = USUAL_LIMIT.as_secs();
    if !(1..=limit).contains(&seconds) {
        return Err(Error::invalid(format!(
            "Seconds must be from 1 to {limit}. `rctl fault` can inject longer faults."
        )));
    }
    Ok(Call::BeginFault(wire::BeginFaultRequest { fault: Some(fault), lasts: seconds * 1_000_000, long: false }))
}

/// The services that a call affects. An apply has a plan of its own, and a fault has none.
async fn preview(app: &App, call: &Call) -> Result<Vec<ServicePlan>> {
    let change = match call {
        Call::Change(change) => change.clone(),
        Call::RemoveContainer(id) => Change::Remove(lookup::by_service(id)),
        Call::Drain(node) => return drain::plan(app, node).await,
        Call::Apply { .. } | Call::Kill(_) | Call::BeginFault(_) | Call::EndFault(_) => return Ok(Vec::new()),
    };
    let response = app.control().preview(wire::PreviewRequest { change: Some(change), ..Default::default() }).await?;
    Ok(all(response.into_inner().services)?)
}

pub(crate) async fn plan(State(app): Shared, Json(action): Json<Action>) -> Result<Json<Plan>> {
    let command = action.command(app.options.context.as_deref());
    let replica = action.replica().cloned();
    let mut selected = owners::by_targets(Vec::from_iter(replica.clone()));
    let mut plan = match call(&app, action, Purpose::Plan).await? {
        Call::Apply { wanted, prune, file, mut warnings } => {
            let mut plan = request_plan(&mut app.control(), &wanted, prune).await?;
            selected = owners::for_apply(plan.stack.as_str());
            warnings.extend(plan.files.iter().filter_map(FilePlan::reversion_warning));
            if let Some(file) = file {
                compose::check_variables(&app, &file).await?;
                selected = owners::for_file(&file.stack);
                let report = check(&app.transport, &file.stack, &plan, |_| true, Some(&file.directory)).await;
                // The page shows the controller's warnings with each service.
                let others = report.warnings.iter().filter(|warning| !matches!(warning, Warning::Planned(..)));
                warnings.extend(others.map(ToString::to_string));
            }
            let base = base::for_apply(&app, &wanted, &plan).await?;
            plan.services.iter_mut().for_each(ServicePlan::hide_values);
            let PlanView { services, networks, files, snapshots, .. } = PlanView::from(&plan);
            Plan { command, services, networks, files, snapshots, warnings, base }
        }
        call => {
            let mut services = preview(&app, &call).await?;
            let base = base::for_services(&app, &services, replica.as_deref()).await?;
            services.iter_mut().for_each(ServicePlan::hide_values);
            Plan { command, services: services.iter().map(ServicePlanView::from).collect(), base, ..Plan::default() }
        }
    };
    selected.targets.extend(plan.services.iter().map(|planned| planned.service.clone()));
    plan.warnings.extend(owners::warnings(&app.control(), selected, None).await?.into_values());
    Ok(Json(plan))
}

/// Returns warnings, once the controller has accepted the change. The page shows its progress.
pub(crate) async fn run(
    State(app): Shared,
    Json(Confirmed { action, base }): Json<Confirmed>,
) -> Result<Json<Vec<String>>> {
    let (mut control, mut faults) = (app.control(), roster_client::faults_over(app.transport.clone()));
    let mut failures = Vec::new();
    let mut warnings = Vec::new();
    let replica = action.replica().cloned();
    let call = call(&app, action, Purpose::Apply).await?;
    let affected = preview(&app, &call).await?;
    let mut confirmation = Confirmation { app: &app, base: &base };
    if !matches!(call, Call::Apply { .. }) {
        confirmation.check(&base::for_services(&app, &affected, replica.as_deref()).await?)?;
    }
    // The services' full names are the targets, because a stack's name could also be that of a service.
    let targets: Vec<String> = affected.iter().map(|plan| plan.service.to_string()).collect();
    match call {
        Call::Apply { wanted, prune, file, .. } => {
            let variables = match file {
                Some(file) => Some(compose::check_variables(&app, &file).await?),
                None => None,
            };
            Apply { prune, variables, ..Apply::new(&wanted) }.run(&app.transport, &mut confirmation).await?;
        }
        Call::Change(Change::Scale(request)) => _ = control.scale(request).await?,
        Call::Change(Change::Rollout(request)) => {
            if request.action() == change_rollout_request::Action::Undo
                && let Some(due) = DueSnapshots::before_undo(&mut control, &request.target).await?
            {
                warnings = due.try_take(&app.transport, |_| {}).await;
            }
            control.change_rollout(request).await?;
        }
        Call::Change(Change::Availability(request)) => _ = control.set_availability(request).await?,
        Call::Change(Change::Restart(service)) => {
            app.containers().restart(wire::RestartRequest { targets: vec![service] }).await?;
        }
        Call::Change(Change::Stop(_)) => {
            let request = wire::ListServicesRequest { filter: None, containers: true };
            let mut views: Vec<ServiceView> = all(roster_client::services(&control, request).await?.services)?;
            views.retain(|view| targets.contains(&view.id.to_string()));
            // A task of its own continues if the page is closed.
            let stopping = tokio::spawn(async move {
                roster_client::stop::in_order(app.containers(), control, &views, None, |_| {}).await
            });
            stopping.await.map_err(|error| tonic::Status::internal(error.to_string()))??;
        }
        Call::Change(Change::Start(_)) => {
            app.containers().start(wire::StartRequest { targets, ..Default::default() }).await?;
        }
        Call::Change(Change::Remove(wire::Filter { service: Some(service), .. })) => {
            control.remove_service(wire::RemoveServiceRequest { service }).await?;
        }
        Call::Change(Change::Remove(filter)) => {
            control.remove_stack(wire::RemoveStackRequest { stack: filter.stack.unwrap_or_default() }).await?;
        }
        Call::Drain(node) => failures = drain::begin(&app, &node).await?,
        Call::RemoveContainer(container) => {
            app.containers().remove(wire::RemoveContainerRequest { container, force: true, volumes: false }).await?;
        }
        Call::Kill(replica) => {
            let request = wire::KillRequest { targets: vec![replica], signal: "SIGKILL".to_owned() };
            failures = app.containers().kill(request).await?.into_inner().failures;
        }
        Call::BeginFault(request) => _ = faults.begin(request).await?,
        Call::EndFault(id) => {
            failures = faults.end(wire::EndFaultsRequest { ids: vec![id] }).await?.into_inner().failures
        }
    }
    if failures.is_empty() { Ok(Json(warnings)) } else { Err(Error::invalid(failures.join("\n"))) }
}
