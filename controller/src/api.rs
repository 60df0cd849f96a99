//! Users' calls for stacks, services, containers and nodes. They validate, resolve names, and read or change the state.
//!
//! Guarantees: every request is validated syntactically and semantically before it is proposed; every stream is
//! bounded, ends when the controller stops, and returns an error when it cannot continue. Not here: authorisation,
//! which the listener does, and scheduling decisions.

mod certificates;
mod containers;
mod diagnostics;
mod events;
mod faults;
mod files;
mod incidents;
mod inspection;
mod internal_ports;
mod inventory;
mod kept;
pub(crate) mod live;
mod logs;
mod networks;
mod node_removal;
mod owners;
mod partial_stack;
mod placement;
pub(crate) mod plain;
mod plans;
mod put_service;
mod rollouts;
mod stored_form;
mod watch;

use std::{ops::RangeInclusive, sync::Arc, time::Duration};

use roster_controller_core::state::{
    ClusterState, MAX_NODE_LABELS,
    command::{Command, DataInventory},
};
use roster_controller_planner::never_up;
use roster_model::{
    id::{NodeId, ServiceId, StackName, Version},
    spec::StackSpec,
    time::Timestamp,
};
use roster_proto::{
    call,
    wire::{self, control_server::Control},
};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use crate::{
    cluster::{Cluster, Requester},
    images::{
        self, ImagesApi,
        resolve::{KnownImages, local_pins, refuse_missing_images},
    },
    leader::incidents::Incidents,
    membership::{self, member_problems},
    nodes::{broker::Broker, route_acks::RouteAcks},
    peers::Peers,
    requests::{filter::Selection, history, redaction::Redaction, refusals, validate},
    rpc::{
        forward::requester,
        pages::{self, Pages},
        reply::{self, Reply, ReplyStream, is_stale, read},
        status::{invalid_id, malformed},
    },
    security::{auth::access_of, vault::Vault},
    volumes::{self, api::VolumesApi},
};

/// How long a node may be under maintenance.
const MAINTENANCE: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(30 * 24 * 3600);

/// Allows setting a full set of labels and removing a full set in one call.
const MAX_LABELS_CHANGED: usize = 2 * MAX_NODE_LABELS;

/// The gRPC service.
#[derive(Clone, Debug)]
pub struct Api {
    pub(crate) cluster: Cluster,
    pub(crate) broker: Arc<Broker>,
    /// `None`: no cluster was ever initialised on this controller.
    pub(crate) peers: Option<Peers>,
    pub(crate) vault: Vault,
    pub(crate) route_acks: Arc<RouteAcks>,
    pub(crate) incidents: Arc<Incidents>,
    pub(crate) metric_history: Arc<crate::leader::metric_history::MetricHistory>,
    pub(crate) volumes: VolumesApi,
    pub(crate) images: ImagesApi,
    /// Held by the watch that is building a message.
    pub(crate) watch_lock: Arc<Mutex<()>>,
    pub(crate) shutdown: CancellationToken,
}

#[tonic::async_trait]
impl Control for Api {
    type ListServicesStream = ReplyStream<wire::ListServicesResponse>;
    type ListTasksStream = ReplyStream<wire::ListTasksResponse>;
    type ListNodesStream = ReplyStream<wire::ListNodesResponse>;
    type WatchStream = ReplyStream<wire::WatchResponse>;
    type EventsStream = ReplyStream<wire::Event>;
    type LogsStream = ReplyStream<wire::LogLine>;

    async fn plan(&self, request: Request<wire::PlanRequest>) -> Reply<wire::PlanResponse> {
        let state = read(&self.cluster, &request).await?;
        let caller = requester(&request)?.name();
        let request = request.into_inner();
        let (is_file, is_rollback) = (request.stack.is_some(), request.earlier.is_some());
        let mut known = KnownImages::default();
        let stack = match (request.earlier, request.service) {
            (Some(earlier), _) => self.earlier_stack(&state, &earlier).await?.0,
            (None, Some(_)) if request.prune => {
                return Err(Status::invalid_argument("field prune: cannot be used with `service`"));
            }
            (None, Some(service)) => put_service::stack_to_plan(&state, service)?,
            (None, None) => {
                let stack = stored_form::of_stack(&state, checked_stack(request.stack)?);
                let mut stack = partial_stack::select(stack, &request.services, request.prune)?;
                internal_ports::refuse_closing(&state, &stack)?;
                known = local_pins::pin(&state, &self.broker, &mut stack).await;
                stored_form::keep_numbered_gpus(&state, &mut stack);
                certificates::check_stack(&self.vault, &state, &stack).await?;
                self.vault.seal(&state, stack, true).await?
            }
        };
        let (mut found, inspection) =
            tokio::join!(self.findings(&state, &stack, known), inspection::inspect(self, &state, &stack),);
        if is_file || is_rollback {
            add_apply_rules(&mut found, is_rollback);
        }
        let mut response = self
            .plan_of(Arc::clone(&state), stack, request.prune, (found, inspection), request.choices, caller)
            .await?;
        if let Some(plan) = &mut response.plan {
            volumes::api::anonymous::warn_of_earlier_data(&self.broker, &state, plan).await;
        }
        Ok(Response::new(response))
    }

    async fn apply(&self, request: Request<wire::ApplyRequest>) -> Reply<wire::ApplyResponse> {
        let requester = requester(&request)?;
        let by = requester.name();
        let request = request.into_inner();
        let state = self.cluster.read();
        let mut known = KnownImages::default();
        let with_data = request.earlier.clone().filter(|earlier| earlier.with_data);
        let (stack, again) = match request.earlier {
            Some(earlier) => {
                let (stack, number) = self.earlier_stack(&state, &earlier).await?;
                refuse_missing_images(&state, &self.broker, &stack).await?;
                (stack, Some(number))
            }
            None => {
                let stack = stored_form::of_stack(&state, checked_stack(request.stack)?);
                let mut stack = partial_stack::select(stack, &request.services, request.prune)?;
                stored_form::refuse_unread_routes(&state, &stack)?;
                internal_ports::refuse_closing(&state, &stack)?;
                known = local_pins::pin(&state, &self.broker, &mut stack).await;
                stored_form::keep_numbered_gpus(&state, &mut stack);
                certificates::check_stack(&self.vault, &state, &stack).await?;
                (self.vault.seal(&state, stack, false).await?, None)
            }
        };
        let whole = (!request.services.is_empty()).then(|| partial_stack::completed(&state, stack.clone()));
        let mut record = history::record(&state, whole.as_ref().unwrap_or(&stack), by, again)?;
        record.commit = history::commit_to_record(&state, &stack.name, request.commit, again)?;
        let record = Some(record);
        let (prune, base) = (request.prune, request.base.map(Version));
        let mut found = self.findings(&state, &stack, known).await;
        add_apply_rules(&mut found, again.is_some());
        found.is_forced = request.force;
        found.project = owners::checked_project(request.project)?;
        found.variables = request.variables.map(owners::checked_variables).transpose()?;
        let command = Command::PutStack { stack: stack.clone(), prune, base, record, found: Box::new(found.clone()) };
        // Run both concurrently, so that the rollout does not wait for the plan that describes it.
        let plan = self.plan_of(state, stack, prune, (found, Default::default()), false, requester.name());
        let change = async {
            match (with_data, again) {
                (Some(earlier), Some(revision)) => {
                    volumes::api::roll_back(
                        &self.volumes,
                        requester,
                        &wire::EarlierStack { revision, ..earlier },
                        command,
                    )
                    .await
                }
                _ => Ok(refusals::propose(&self.cluster, requester, command).await?.version),
            }
        };
        let (plan, version) = tokio::join!(plan, change);
        Ok(Response::new(wire::ApplyResponse { version: version?.0, plan: plan?.plan }))
    }

    async fn put_service(&self, request: Request<wire::PutServiceRequest>) -> Reply<wire::ChangeResponse> {
        put_service::put(self, request).await
    }

    async fn listeners(&self, request: Request<wire::ListenersRequest>) -> Reply<wire::ListenersResponse> {
        Ok(Response::new(diagnostics::listeners(&self.cluster.read(), &self.broker, &request.into_inner().tasks).await))
    }

    async fn downloads(&self, _: Request<wire::DownloadsRequest>) -> Reply<wire::DownloadsResponse> {
        Ok(Response::new(diagnostics::downloads(&self.cluster.read(), &self.broker).await))
    }

    async fn revisions(&self, request: Request<wire::RevisionsRequest>) -> Reply<wire::RevisionsResponse> {
        let state = read(&self.cluster, &request).await?;
        let redaction = Redaction::for_caller(request.extensions());
        history::list(&self.cluster, state, request.into_inner().stack, redaction).await
    }

    async fn stack_owners(&self, request: Request<wire::StackOwnersRequest>) -> Reply<wire::StackOwnersResponse> {
        let state = read(&self.cluster, &request).await?;
        owners::list(&state, request.get_ref(), &requester(&request)?.name()).map(Response::new)
    }

    async fn compare_revisions(
        &self,
        request: Request<wire::CompareRevisionsRequest>,
    ) -> Reply<wire::CompareRevisionsResponse> {
        let state = read(&self.cluster, &request).await?;
        Ok(Response::new(history::compare(&state, request.get_ref(), Redaction::for_caller(request.extensions()))?))
    }

    async fn change_rollout(&self, request: Request<wire::ChangeRolloutRequest>) -> Reply<wire::ChangeRolloutResponse> {
        rollouts::change_rollout(self, request).await
    }

    async fn remove_stack(&self, request: Request<wire::RemoveStackRequest>) -> Reply<wire::ChangeResponse> {
        let requester = requester(&request)?;
        let stack = StackName::new(request.into_inner().stack).map_err(invalid_id)?;
        self.change(requester, Command::RemoveStack { stack }).await
    }

    async fn remove_service(&self, request: Request<wire::RemoveServiceRequest>) -> Reply<wire::ChangeResponse> {
        let requester = requester(&request)?;
        let service: ServiceId = request.into_inner().service.parse().map_err(invalid_id)?;
        self.change(requester, Command::RemoveService { service }).await
    }

    async fn scale(&self, request: Request<wire::ScaleRequest>) -> Reply<wire::ChangeResponse> {
        let requester = requester(&request)?;
        self.change(requester, Command::Scale { replicas: plans::replicas(request.into_inner())? }).await
    }

    async fn preview(&self, request: Request<wire::PreviewRequest>) -> Reply<wire::PreviewResponse> {
        let state = read(&self.cluster, &request).await?;
        let redaction = Redaction::for_caller(request.extensions());
        Ok(Response::new(self.preview_of(state, request.into_inner(), redaction).await?))
    }

    async fn list_services(&self, request: Request<wire::ListServicesRequest>) -> Reply<Self::ListServicesStream> {
        let state = read(&self.cluster, &request).await?;
        let redaction = Redaction::for_caller(request.extensions());
        let wire::ListServicesRequest { filter, containers } = request.into_inner();
        let selection = selected(&state, filter)?;
        let (version, clock) = (state.version.0, self.cluster.clock(&state));
        Ok(reply::stream(&self.shutdown, async move |replies| {
            let pages = Pages::of(watch::services(&state, &selection, &clock, containers, redaction));
            let answers = pages.map(|services| wire::ListServicesResponse { services, version });
            pages::send(answers, replies).await
        }))
    }

    async fn list_tasks(&self, request: Request<wire::ListTasksRequest>) -> Reply<Self::ListTasksStream> {
        let state = read(&self.cluster, &request).await?;
        let request = request.into_inner();
        let selection = selected(&state, request.filter)?;
        let (version, clock) = (state.version.0, self.cluster.clock(&state));
        Ok(reply::stream(&self.shutdown, async move |replies| {
            let tasks = match request.all {
                true => watch::all_tasks(&state, &selection, &clock),
                false => watch::current_tasks(&state, &selection, &clock),
            };
            let (mut faults, mut held) = (faults::list_for_response(&state), rollouts::held(&state, &selection));
            let mut warning = state.lost_changes.warning(clock.now);
            let mut next_runs = watch::next_runs(&state, &selection, &clock);
            let answers = Pages::of(tasks).map(|tasks| {
                let (faults, held) = (std::mem::take(&mut faults), std::mem::take(&mut held));
                let next_runs = std::mem::take(&mut next_runs);
                let warnings = warning.take().into_iter().map(str::to_owned).collect();
                wire::ListTasksResponse { tasks, version, faults, held, next_runs, warnings }
            });
            pages::send(answers, replies).await
        }))
    }

    async fn choices(&self, request: Request<wire::ChoicesRequest>) -> Reply<wire::ChoicesResponse> {
        let state = read(&self.cluster, &request).await?;
        let selection = selected(&state, request.into_inner().filter)?;
        Ok(Response::new(plans::choices_of(state, selection).await?))
    }

    async fn list_nodes(&self, request: Request<wire::ListNodesRequest>) -> Reply<Self::ListNodesStream> {
        let state = read(&self.cluster, &request).await?;
        let peers = if is_stale(&request)? { None } else { self.peers.as_ref() };
        let mut connections = member_problems::node_connections(&self.cluster, peers, &state).await;
        let mut settling = placement::settling(&state, &self.cluster.clock(&state));
        Ok(reply::stream(&self.shutdown, async move |replies| {
            let (mut brake, mut faults) =
                (state.brake.as_ref().map(membership::api::brake_to_wire), faults::list_for_response(&state));
            let nodes = state.nodes.values().map(|node| wire::Node::from(node.as_ref().clone()));
            let answers = Pages::of(nodes).map(|nodes| {
                let loads = nodes.iter().filter_map(|node| NodeId::new(node.id.as_str()).ok());
                let load = loads.map(|node| (node.to_string(), load(&state, &node))).collect();
                let connections = nodes.iter().filter_map(|node| connections.remove_entry(&node.id)).collect();
                let (brake, faults, settling) =
                    (brake.take(), std::mem::take(&mut faults), std::mem::take(&mut settling));
                wire::ListNodesResponse { nodes, version: state.version.0, load, brake, faults, settling, connections }
            });
            pages::send(answers, replies).await
        }))
    }

    async fn set_availability(&self, request: Request<wire::SetAvailabilityRequest>) -> Reply<wire::ChangeResponse> {
        let requester = requester(&request)?;
        let request = request.into_inner();
        let availability = request.availability().try_into().map_err(malformed)?;
        let node = NodeId::new(request.node).map_err(invalid_id)?;
        if availability == roster_model::node::Availability::Drain {
            crate::volumes::written_volumes::refresh_before_drain(&self.cluster, &self.broker, &node).await;
        }
        self.change(requester, Command::SetAvailability { node, availability }).await
    }

    async fn begin_maintenance(&self, request: Request<wire::BeginMaintenanceRequest>) -> Reply<wire::ChangeResponse> {
        let requester = requester(&request)?;
        let wire::BeginMaintenanceRequest { node, duration } = request.into_inner();
        let node = NodeId::new(node).map_err(invalid_id)?;
        let duration = Duration::from_micros(duration);
        if !MAINTENANCE.contains(&duration) {
            return Err(Status::invalid_argument("maintenance lasts from a second to 30 days"));
        }
        self.change(requester, Command::BeginMaintenance { node, until: self.cluster.now().plus(duration) }).await
    }

    async fn fence_node(&self, request: Request<wire::FenceNodeRequest>) -> Reply<wire::ChangeResponse> {
        let requester = requester(&request)?;
        let node = NodeId::new(request.into_inner().node).map_err(invalid_id)?;
        self.change(requester, Command::FenceNode { node }).await
    }

    async fn set_node_labels(&self, request: Request<wire::SetNodeLabelsRequest>) -> Reply<wire::ChangeResponse> {
        let requester = requester(&request)?;
        let wire::SetNodeLabelsRequest { node, put, remove } = request.into_inner();
        let node = NodeId::new(node).map_err(invalid_id)?;
        if put.is_empty() && remove.is_empty() {
            return Err(Status::invalid_argument("name at least one label to set or to remove"));
        }
        if put.len() + remove.len() > MAX_LABELS_CHANGED {
            return Err(Status::invalid_argument(format!("up to {MAX_LABELS_CHANGED} labels can be changed at once")));
        }
        self.change(requester, Command::SetNodeLabels { node, put: put.into_iter().collect(), remove }).await
    }

    async fn remove_node(&self, request: Request<wire::RemoveNodeRequest>) -> Reply<wire::ChangeResponse> {
        let requester = requester(&request)?;
        let wire::RemoveNodeRequest { node, force } = request.into_inner();
        let node = NodeId::new(node).map_err(invalid_id)?;
        let notes = node_removal::prepare(self, &requester, &node, force).await?;
        let mut response = self.change(requester, Command::RemoveNode { node, force }).await?;
        response.get_mut().notes = notes;
        Ok(response)
    }

    async fn watch(&self, request: Request<wire::WatchRequest>) -> Reply<Self::WatchStream> {
        let redaction = Redaction::for_caller(request.extensions());
        let state = read(&self.cluster, &request).await?;
        let request = request.into_inner();
        let selection = selected(&state, request.filter)?;
        let after = Version(request.after);
        let lock = Arc::clone(&self.watch_lock);
        Ok(reply::stream(&self.shutdown, |replies| {
            watch::follow(self.cluster.clone(), lock, selection, after, redaction, replies)
        }))
    }

    async fn events(&self, request: Request<wire::EventsRequest>) -> Reply<Self::EventsStream> {
        events::asked(self, request).await
    }

    async fn incidents(&self, request: Request<wire::IncidentsRequest>) -> Reply<wire::IncidentsResponse> {
        let state = self.cluster.read();
        let wire::IncidentsRequest { filter, since } = request.into_inner();
        let selection = Selection::resolve_past(&state, &filter.unwrap_or_default())?;
        Ok(Response::new(incidents::listed(&state, self.incidents.open(), &selection, Timestamp(since))))
    }

    async fn logs(&self, request: Request<wire::LogsRequest>) -> Reply<Self::LogsStream> {
        let (batches, request) = (request.get_ref().batches, request.into_inner());
        let logs = logs::Logs::new(self.cluster.clone(), self.broker.clone(), request)?;
        let mut response = reply::stream(&self.shutdown, |replies| logs.send(replies, batches));
        response.metadata_mut().insert(call::LOG_HISTORY, 1.into());
        Ok(response)
    }

    async fn load_image(&self, request: Request<Streaming<wire::LoadImageRequest>>) -> Reply<wire::LoadImageResponse> {
        let requester = requester(&request)?;
        let mut loaded = images::load(&self.cluster, &self.broker, request.into_inner()).await?;
        // The client cannot ask first, because only the nodes read the archive's tags.
        let tags = images::creators::tags_of(&loaded.images);
        loaded.problems.extend(images::creators::moved(&self.cluster.read(), &requester.name(), &tags));
        images::creators::record(&self.cluster, &requester, tags, false).await;
        images::architectures::note_new_image(&self.cluster, &self.broker).await;
        Ok(Response::new(wire::LoadImageResponse { images: loaded.images, problems: loaded.problems }))
    }

    async fn find_layers(&self, request: Request<wire::FindLayersRequest>) -> Reply<wire::FindLayersResponse> {
        Ok(Response::new(images::layers::find(&self.cluster.read(), &self.broker, request.into_inner()).await?))
    }

    async fn import_image(
        &self,
        request: Request<Streaming<wire::LoadImageRequest>>,
    ) -> Reply<wire::LoadImageResponse> {
        // The header distinguishes an import from a load.
        self.load_image(request).await
    }

    async fn pull_image(&self, request: Request<wire::PullImageRequest>) -> Reply<wire::PullImageResponse> {
        let wire::PullImageRequest { reference, nodes, credentials } = request.into_inner();
        let state = self.cluster.read();
        let nodes = images::nodes(&state, &nodes)?;
        let images = images::pull(&state, &self.broker, &nodes, reference, credentials).await?;
        images::architectures::note_new_image(&self.cluster, &self.broker).await;
        Ok(Response::new(wire::PullImageResponse { images }))
    }

    async fn resolve_images(&self, request: Request<wire::ResolveImagesRequest>) -> Reply<wire::ResolveImagesResponse> {
        let state = self.cluster.read();
        let resolved = images::resolve::resolve(&state, &self.broker, request.into_inner());
        Ok(Response::new(resolved.await?))
    }

    async fn list_images(&self, request: Request<wire::ListImagesRequest>) -> Reply<wire::ListImagesResponse> {
        let (state, access) = (self.cluster.read(), access_of(request.extensions()));
        let nodes = images::nodes(&state, &request.into_inner().nodes)?;
        let mut images = images::list(&self.broker, &nodes).await?;
        images::creators::add(&state, access, &mut images);
        Ok(Response::new(wire::ListImagesResponse { images }))
    }

    async fn remove_image(&self, request: Request<wire::RemoveImageRequest>) -> Reply<wire::RemoveImageResponse> {
        let caller = requester(&request)?.name();
        let wire::RemoveImageRequest { reference, nodes } = request.into_inner();
        let state = self.cluster.read();
        let nodes = images::nodes(&state, &nodes)?;
        let nodes = images::remove::remove(&state, &self.broker, &nodes, reference, &caller).await?;
        Ok(Response::new(wire::RemoveImageResponse { nodes }))
    }

    async fn version(&self, _request: Request<wire::VersionRequest>) -> Reply<wire::VersionResponse> {
        let leadership = *self.cluster.leadership().borrow();
        Ok(Response::new(wire::VersionResponse {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            state_version: self.cluster.read().version.0,
            leader: leadership.leader.map_or(0, |leader| leader.0),
            term: leadership.term,
            // Without the flag, the rctl of 0.7.0 warns of every node that is Down.
            records_missed_tags: true,
        }))
    }
}

impl Api {
    /// What the nodes know about the stack's data and images.
    async fn findings(&self, state: &ClusterState, stack: &StackSpec, mut known: KnownImages) -> DataInventory {
        let inspect_images = async {
            known.complete(state, &self.broker, stack).await;
            tokio::join!(
                images::architectures::of_stack(state, &self.broker, stack, known.clone()),
                images::declarations::of_stack(&self.broker, state, stack, &known),
            )
        };
        let (data, (image_architectures, image_declarations)) =
            tokio::join!(crate::volumes::survey::of_stack(&self.broker, state, stack), inspect_images);
        DataInventory {
            image_architectures,
            image_declarations,
            never_up: never_up(state, &stack.name, &self.cluster.clock(state)),
            ignores_other_stacks: true,
            ..data
        }
    }

    /// The stack that a rollback applies, and the number of its revision.
    async fn earlier_stack(
        &self,
        state: &ClusterState,
        earlier: &wire::EarlierStack,
    ) -> Result<(StackSpec, u32), Status> {
        let (mut stack, number) = history::earlier(state, earlier)?;
        certificates::restore_if_needed(&self.vault, state, &mut stack, number).await;
        Ok((stored_form::of_stack(state, stack), number))
    }

    async fn change(&self, requester: Requester, command: Command) -> Reply<wire::ChangeResponse> {
        refusals::change(&self.cluster, requester, command).await
    }
}

/// Selects the current rules for applying a file or a revision. Log entries of earlier releases lack these flags.
fn add_apply_rules(found: &mut DataInventory, is_rollback: bool) {
    found.supports_fallback = true;
    found.supports_convergence = true;
    found.supports_health_repairs = true;
    found.is_rollback = is_rollback;
}

fn load(state: &ClusterState, node: &NodeId) -> wire::NodeLoad {
    let mut load = wire::NodeLoad::default();
    for task in state.tasks_on(node) {
        load.tasks += 1;
        if let Some(spec) = state.task_spec(task) {
            let reserved = &spec.resources.reservations;
            load.nano_cpus = load.nano_cpus.saturating_add(reserved.nano_cpus.unwrap_or(0));
            load.memory = load.memory.saturating_add(reserved.memory.unwrap_or(0));
        }
    }
    load
}

fn checked_stack(stack: Option<wire::StackSpec>) -> Result<StackSpec, Status> {
    let stack = stack.ok_or_else(|| Status::invalid_argument("field stack: is missing"))?;
    let mut stack = StackSpec::try_from(stack).map_err(malformed)?;
    stack.services.values_mut().for_each(|service| service.task.plain = None);
    Ok(validate::validated(stack)?)
}

fn selected(state: &ClusterState, filter: Option<wire::Filter>) -> Result<Selection, Status> {
    Ok(Selection::resolve(state, &filter.unwrap_or_default())?)
}
