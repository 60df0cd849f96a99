//! The documents for the page's views, in the shapes of `rctl -o json`.

use std::collections::{BTreeMap, VecDeque};

use axum::{
    Json,
    extract::{Query, State},
};
use roster_client::{all, now};
use roster_model::{
    choice::Choice,
    collect::CollectBTree,
    fault::Fault,
    incident::Incident,
    node::{Availability, Node, NodeState},
    report::{ImageInfo, NetworkInfo, Revision, ServicePlan, ServiceView},
    spec::sent_files::NAME_PREFIX,
    task::Task,
    time::Timestamp,
    to_compose,
};
use roster_proto::{call, wire};
use roster_views::{
    cluster::ClusterView,
    drain,
    event::{Placed, PlacedView},
    failed_requests::FailedRequestsView,
    fault::FaultView,
    history::RevisionInfo,
    image::ImageView,
    incident::IncidentsView,
    network::NetworkView,
    node::{Load, NodeView},
    time::moment,
    why::ChoiceView,
};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    app::{Filter, Range, Shared},
    error::{Error, Result},
};

/// The number of groups of events that a view gets.
const EVENTS: u32 = 1_000;

fn views<T, V: for<'a> From<&'a T>>(items: &[T]) -> Json<Vec<V>> {
    Json(items.iter().map(V::from).collect())
}

pub(crate) async fn session(State(app): Shared) -> Json<Value> {
    let options = &app.options;
    Json(json!({
        "write": options.write,
        "experiments": options.experiments,
        "context": options.context,
        "cluster_name": options.cluster_name,
    }))
}

#[derive(Deserialize)]
pub(crate) struct SpecOptions {
    #[serde(default)]
    show_values: bool,
}

/// A service's spec as Compose YAML.
pub(crate) async fn spec(
    State(app): Shared,
    Query(filter): Query<Filter>,
    Query(options): Query<SpecOptions>,
) -> Result<Json<String>> {
    let request = wire::ListServicesRequest { filter: filter.into(), containers: false };
    let services: Vec<ServiceView> = all(roster_client::services(&app.control(), request).await?.services)?;
    let service = services.first().ok_or_else(|| Error::not_found("there is no such service".to_owned()))?;
    let mut spec = service.spec.clone();
    if !options.show_values {
        spec.hide_values();
    }
    serde_saphyr::to_string(&to_compose::service(&spec)).map(Json).map_err(Error::internal)
}

/// Why tasks are on their nodes, by task ID.
pub(crate) async fn choices(
    State(app): Shared,
    Query(filter): Query<Filter>,
) -> Result<Json<BTreeMap<String, ChoiceView>>> {
    let choices = app.control().choices(wire::ChoicesRequest { filter: filter.into() }).await?.into_inner().choices;
    let view = |(task, choice)| Ok((task, ChoiceView::from(&Choice::try_from(choice)?)));
    choices.into_iter().map(view).try_collect_map().map(Json)
}

/// Why replicas stay on a node, by `STACK/SERVICE.SLOT`. Before a drain, this lists only those that never move.
pub(crate) async fn drain_reasons(
    State(app): Shared,
    Query(filter): Query<Filter>,
) -> Result<Json<BTreeMap<String, String>>> {
    let control = app.control();
    let nodes: Vec<Node> = all(roster_client::nodes(&control).await?.nodes)?;
    let is_drained =
        |node: &Node| Some(node.id.as_str()) == filter.node.as_deref() && node.availability == Availability::Drain;
    let is_drained = nodes.iter().any(is_drained);
    let request = wire::ListTasksRequest { filter: filter.into(), all: true };
    let tasks: Vec<Task> = all(roster_client::tasks(&control, request).await?.tasks)?;
    let request = wire::ListServicesRequest::default();
    let services: Vec<ServiceView> = all(roster_client::services(&control, request).await?.services)?;
    let explain = |task: &Task| {
        let reason = match is_drained {
            true => drain::explain_wait(task, &services, ToString::to_string),
            false => drain::explain_never_moved(task, &services)?,
        };
        Some((format!("{}.{}", task.service, task.slot), reason))
    };
    Ok(Json(tasks.iter().filter(|task| !task.status.state.is_terminal()).filter_map(explain).collect_map()))
}

/// The last user of each stack, if there are several users.
pub(crate) async fn owners(State(app): Shared) -> Result<Json<BTreeMap<String, String>>> {
    Ok(Json(roster_client::owners::users_if_several(&app.control()).await?))
}

/// Why the user should think twice before entering a container of the service.
pub(crate) async fn owner_warnings(State(app): Shared, Query(filter): Query<Filter>) -> Result<Json<Vec<String>>> {
    let service = filter.service.ok_or_else(|| Error::invalid("name a service"))?;
    let request = roster_client::owners::by_targets(vec![service]);
    Ok(Json(roster_client::owners::warnings(&app.control(), request, None).await?.into_values().collect()))
}

pub(crate) async fn revisions(State(app): Shared, Query(filter): Query<Filter>) -> Result<Json<Vec<RevisionInfo>>> {
    let request = wire::RevisionsRequest { stack: filter.stack.unwrap_or_default() };
    let mut revisions: Vec<Revision> = all(app.control().revisions(request).await?.into_inner().revisions)?;
    revisions.iter_mut().flat_map(|revision| &mut revision.changes).for_each(ServicePlan::hide_values);
    Ok(views(&revisions))
}

#[derive(Deserialize)]
pub(crate) struct EventSearch {
    #[serde(default)]
    search: String,
    #[serde(default)]
    severity: String,
}

/// The last groups of events, newest first, and the time up to which requested events are no longer kept.
pub(crate) async fn events(
    State(app): Shared,
    Query(filter): Query<Filter>,
    Query(range): Query<Range>,
    Query(EventSearch { search, severity }): Query<EventSearch>,
) -> Result<Json<Value>> {
    let (filter, since, until) = (filter.into(), range.since(), range.until());
    let request = wire::EventsRequest {
        filter,
        since,
        until,
        search,
        severity,
        group: true,
        limit: EVENTS,
        ..Default::default()
    };
    let response = app.control().events(request).await?;
    let forgotten = response.metadata().get(call::FORGOTTEN).and_then(|at| at.to_str().ok()?.parse::<u64>().ok());
    let forgotten = forgotten.filter(|at| since.is_none_or(|since| since <= *at)).map(|at| moment(Timestamp(at)));
    let (mut stream, mut events) = (response.into_inner(), VecDeque::new());
    while let Some(event) = stream.message().await? {
        events.push_front(PlacedView::from(&Placed::try_from(event)?));
    }
    Ok(Json(json!({"has_more": events.len() >= EVENTS as usize, "events": events, "forgotten": forgotten})))
}

pub(crate) async fn incidents(
    State(app): Shared,
    Query(filter): Query<Filter>,
    Query(range): Query<Range>,
) -> Result<Json<IncidentsView>> {
    let request = wire::IncidentsRequest { filter: filter.into(), since: range.since().unwrap_or(0) };
    let mut incidents: Vec<Incident> = all(app.control().incidents(request).await?.into_inner().incidents)?;
    incidents.retain(|incident| range.until().is_none_or(|until| incident.at.0 <= until));
    Ok(Json(IncidentsView::from(&incidents[..])))
}

pub(crate) async fn failed_requests(
    State(app): Shared,
    Query(filter): Query<Filter>,
    Query(range): Query<Range>,
) -> Result<Json<FailedRequestsView>> {
    let since = range.since().unwrap_or(0);
    let request = wire::FailedRequestsRequest { filter: filter.into(), since, ..Default::default() };
    let mut response = roster_client::logs::failed_requests(app.containers(), request).await?;
    response.requests.retain(|request| range.until().is_none_or(|until| request.time <= until));
    Ok(Json(response.into()))
}

/// The nodes with their reservations, and the active faults.
pub(crate) async fn nodes(State(app): Shared) -> Result<Json<Value>> {
    let response = roster_client::nodes(&app.control()).await?;
    let (nodes, faults): (Vec<Node>, Vec<Fault>) = (all(response.nodes)?, all(response.faults)?);
    let view = |node: &Node| {
        let load = response.load.get(node.id.as_str()).copied().unwrap_or_default();
        let load = Load { tasks: load.tasks, nano_cpus: load.nano_cpus, memory: load.memory };
        NodeView::with_connection(node, load, response.connections.get(node.id.as_str()))
    };
    let is_node_down =
        |fault: &Fault| nodes.iter().any(|it| it.id == *fault.what.node() && it.state == NodeState::Down);
    Ok(Json(json!({
        "nodes": nodes.iter().map(view).collect::<Vec<_>>(),
        "faults": faults.iter().map(|fault| FaultView::new(fault, is_node_down(fault))).collect::<Vec<_>>(),
        "rescheduling_paused": response.brake.is_some(),
    })))
}

pub(crate) async fn cluster(State(app): Shared) -> Result<Json<ClusterView>> {
    let status = roster_client::cluster_over(app.transport.clone()).status(wire::ClusterStatusRequest {}).await?;
    Ok(Json(ClusterView::new(status.get_ref(), now())))
}

pub(crate) async fn networks(State(app): Shared) -> Result<Json<Vec<NetworkView>>> {
    let response = roster_client::all_networks(&roster_client::networks_over(app.transport.clone())).await?;
    Ok(views::<NetworkInfo, _>(&all(response.networks)?))
}

/// Omits the images that only carry a project's files.
pub(crate) async fn images(State(app): Shared) -> Result<Json<Vec<ImageView>>> {
    let response = app.control().list_images(wire::ListImagesRequest::default()).await?;
    let mut images: Vec<ImageInfo> = all(response.into_inner().images)?;
    images.retain(|image| image.names.is_empty() || !image.names.iter().all(|name| name.starts_with(NAME_PREFIX)));
    Ok(views(&images))
}
