//! `inspect`: details of a service, a task or a node.

use std::collections::BTreeMap;

use roster_client::{Client, ConnectOptions, Networks, all, lookup, now};
use roster_ctl_common::{
    error::{Error, Outcome},
    node_list::listed,
    volume_list,
};
use roster_model::{
    collect::CollectBTree,
    id::NetworkName,
    node::Node,
    report::{NetworkInfo, ServiceView},
    spec::NetworkSpec,
    target_name::TargetName,
    task::Task,
    to_compose,
};
use roster_proto::wire;
use roster_views::{
    node::{Load, NodeView},
    service::{ServiceDocument, ServiceInfo},
    task::{TaskDocument, TaskView},
};

use crate::{
    cli::{Inspect, Kind},
    console::listing::{OutputOptions, show},
    render::{Format, inspect},
};

enum Found {
    Service(Box<ServiceView>),
    Tasks(Vec<Task>),
    Node(Box<Node>, Load),
}

pub(crate) async fn run(args: Inspect, client: &mut Client) -> Result<Outcome, Error> {
    let how = OutputOptions { format: args.output.output, shape: &args.shape };
    let has_registry = args.target.rsplit_once('/').is_some_and(|(before, _)| before.contains(['.', '/']));
    if has_registry || args.target.contains([':', '@']) {
        return Err(Error::NotFound(format!(
            "that can only be an image name: use `rctl image inspect {}`",
            args.target
        )));
    }
    if let TargetName::Stack(stack) = TargetName::parse(&args.target) {
        return Err(match services_of(client, stack).await? {
            Some(_) => is_a_stack(&args.target),
            None => Error::NotFound(format!("there is no stack {stack:?}: `rctl services` lists them")),
        });
    }
    let mut found = Vec::new();
    if matches!(args.kind, None | Some(Kind::Service)) && !lookup::is_replica(&args.target) {
        found.extend(service(client, &args.target).await?);
    }
    if matches!(args.kind, None | Some(Kind::Task)) && (found.is_empty() || lookup::is_replica(&args.target)) {
        found.extend(tasks(client, &args.target).await?);
    }
    if matches!(args.kind, None | Some(Kind::Node)) {
        found.extend(node(client, &args.target).await?);
    }
    let one = match (found.pop(), found.pop()) {
        (Some(one), None) => one,
        (None, _) if args.kind.is_none() && services_of(client, &args.target).await?.is_some() => {
            return Err(is_a_stack(&args.target));
        }
        (None, _) => {
            return Err(Error::NotFound(format!(
                "there is no {} {:?}: `rctl services`, `rctl ps` and `rctl node ls` list them. For other objects, \
                 use `rctl image inspect`, `rctl volume inspect` or `rctl network inspect`",
                match args.kind {
                    None => "service, task or node",
                    Some(Kind::Service) => "service",
                    Some(Kind::Task) => "task",
                    Some(Kind::Node) => "node",
                },
                args.target
            )));
        }
        (Some(_), Some(_)) => {
            return Err(Error::Usage(format!(
                "{:?} is ambiguous: choose the type with --type service, task or node",
                args.target
            )));
        }
    };
    match one {
        Found::Service(view) => show_service(client, *view, how).await,
        Found::Tasks(tasks) => show_task(client, tasks, how).await,
        Found::Node(node, load) => show_node(client, *node, load, how).await,
    }
}

fn is_a_stack(name: &str) -> Error {
    Error::Usage(format!(
        "{name} is a stack: `rctl services {name}` and `rctl ps {name}` show it, `inspect` takes one of its services"
    ))
}

/// Always prints the whole stack, because `apply --prune` removes the services that a file omits.
pub(crate) async fn compose_file(name: &str, options: &ConnectOptions) -> Result<Outcome, Error> {
    let client = &mut roster_client::control(options).await?;
    let (kind, mut stack) = (TargetName::parse(name), TargetName::stack(name).to_owned());
    let mut found = if kind == TargetName::Service { None } else { services_of(client, &stack).await? };
    if found.is_none()
        && !matches!(kind, TargetName::Stack(_))
        && let Some(Found::Service(view)) = service(client, name).await?
    {
        stack = view.id.stack.to_string();
        found = services_of(client, &stack).await?;
    }
    let services = found
        .ok_or_else(|| Error::NotFound(format!("there is no stack or service {name:?}: `rctl services` lists them")))?;
    // Omit the one-off tasks of `rctl run`, which exit on their own.
    let kept = services.iter().filter(|view| view.one_off.is_none());
    let kept: Vec<_> = kept.map(|view| (view.id.name.as_str(), &view.spec)).collect();
    let used = kept.iter().flat_map(|(_, spec)| spec.task.volumes_in(&roster_model::id::Slot::Replica(1)));
    let used: Vec<String> = used.map(Into::into).collect();
    // A request without names would list all volumes.
    let volumes = match used.is_empty() {
        true => Vec::new(),
        false => volume_list::listed(&mut roster_client::volumes(options).await?, used, false).await?,
    };
    let networks = match kept.iter().all(|(_, spec)| spec.task.networks.is_empty()) {
        true => BTreeMap::new(),
        false => own_networks(&roster_client::networks(options).await?.0, &stack).await?,
    };
    let file = to_compose::file(&stack, kept, &volumes, &networks);
    roster_ctl_common::output::write_out(&Format::Yaml.document(&file).unwrap_or_default())?;
    Ok(Outcome::Done)
}

async fn own_networks(client: &Networks, stack: &str) -> Result<BTreeMap<NetworkName, NetworkSpec>, Error> {
    let networks: Vec<NetworkInfo> = all(roster_client::all_networks(client).await?.networks)?;
    let own = networks.into_iter().filter(|network| network.stack.as_ref().is_some_and(|it| it.as_str() == stack));
    Ok(own.map(|network| (network.name, network.spec)).collect_map())
}

/// Maps `NotFound` to `None`; other errors remain errors.
fn if_found<T>(answer: Result<T, tonic::Status>) -> Result<Option<T>, Error> {
    match answer {
        Ok(answer) => Ok(Some(answer)),
        Err(status) if status.code() == tonic::Code::NotFound => Ok(None),
        Err(status) => Err(status.into()),
    }
}

async fn service(client: &mut Client, name: &str) -> Result<Option<Found>, Error> {
    let request = wire::ListServicesRequest { filter: Some(lookup::by_service(name)), containers: false };
    let services: Vec<ServiceView> = all(if_found(roster_client::services(client, request).await)?
        .map(|answer| answer.services)
        .unwrap_or_default())?;
    Ok(services.into_iter().next().map(|view| Found::Service(Box::new(view))))
}

async fn services_of(client: &mut Client, stack: &str) -> Result<Option<Vec<ServiceView>>, Error> {
    let request =
        wire::ListServicesRequest { filter: Some(lookup::by_stack(Some(stack.to_owned()))), containers: false };
    Ok(if_found(roster_client::services(client, request).await)?.map(|answer| all(answer.services)).transpose()?)
}

async fn list_tasks(client: &mut Client, filter: wire::Filter, whole: bool) -> Result<Vec<Task>, Error> {
    let request = wire::ListTasksRequest { filter: Some(filter), all: whole };
    Ok(all(if_found(roster_client::tasks(client, request).await)?.map(|answer| answer.tasks).unwrap_or_default())?)
}

async fn tasks(client: &mut Client, name: &str) -> Result<Option<Found>, Error> {
    let tasks = list_tasks(client, lookup::by_task(name), true).await?;
    Ok((!tasks.is_empty()).then_some(Found::Tasks(tasks)))
}

async fn node(client: &mut Client, name: &str) -> Result<Option<Found>, Error> {
    let listed = listed(client).await?;
    let found = listed.nodes.into_iter().find(|node| node.id.as_str() == name);
    Ok(found.map(|node| {
        let load = listed.load.get(&node.id).copied().unwrap_or_default();
        Found::Node(Box::new(node), load)
    }))
}

/// Implements `node inspect`.
pub(crate) async fn one_node(client: &mut Client, name: &str, how: OutputOptions<'_>) -> Result<Outcome, Error> {
    match node(client, name).await? {
        Some(Found::Node(node, load)) => show_node(client, *node, load, how).await,
        _ => Err(roster_ctl_common::node_list::no_such(name)),
    }
}

async fn show_service(client: &mut Client, view: ServiceView, how: OutputOptions<'_>) -> Result<Outcome, Error> {
    let tasks = list_tasks(client, lookup::by_service(&view.id.to_string()), how.format != Format::Table).await?;
    let document =
        ServiceDocument { service: ServiceInfo::new(&view, true), tasks: tasks.iter().map(TaskView::from).collect() };
    show(how, &document, || inspect::service(&view, &tasks, now()))
}

/// Shows the newest of a slot's tasks, with the older ones as its history. A task id selects that task.
async fn show_task(client: &mut Client, tasks: Vec<Task>, how: OutputOptions<'_>) -> Result<Outcome, Error> {
    let Some(newest) = tasks.into_iter().max_by_key(|task| task.created) else {
        return Err(Error::NotFound("the task no longer exists".to_owned()));
    };
    let filter = lookup::by_service(&newest.service.to_string());
    let mut history: Vec<Task> = list_tasks(client, filter, true)
        .await?
        .into_iter()
        .filter(|task| task.slot == newest.slot && task.created < newest.created)
        .collect();
    history.sort_by_key(|task| std::cmp::Reverse(task.created));
    let document =
        TaskDocument { task: TaskView::from(&newest), history: history.iter().map(TaskView::from).collect() };
    show(how, &document, || inspect::task(&newest, &history, now()))
}

async fn show_node(client: &mut Client, node: Node, load: Load, how: OutputOptions<'_>) -> Result<Outcome, Error> {
    let filter = wire::Filter { node: Some(node.id.to_string()), ..Default::default() };
    let tasks = list_tasks(client, filter, false).await?;
    let document = NodeView::with_tasks(&node, load, Vec::from_iter(tasks.iter().map(TaskView::from)));
    show(how, &document, || inspect::node(&node, load, &tasks, now()))
}
