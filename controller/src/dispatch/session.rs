//! One agent's session, from Hello to its end.
//!
//! Four things run concurrently: reading messages; persisting and acknowledging statuses; acknowledging heartbeats once
//! a quorum has confirmed that this controller is still the leader; and sending the node's assignment set and the
//! cluster's controllers and CAs whenever they change. The session ends when any of them fails or this controller loses
//! leadership; the agent then opens a new one.

use std::sync::Arc;

use imbl::OrdMap;
use roster_controller_core::state::{
    CertificateHolder, ClusterState, Security, command::Command, controllers::ControllerInfo,
};
use roster_model::{
    assignment::AssignmentSet,
    collect::CollectBTree,
    id::{NodeId, PeerId, Version},
    node::{NodeDescription, NodeState},
    task::{Desired, TaskReport},
};
use roster_proto::{convert::ConvertError, wire};
use tokio::sync::{mpsc, watch};
use tonic::{Status, Streaming};

use super::{
    Dispatcher, FIRST_MESSAGE_TIMEOUT, duplicate, measure,
    remote::{self, RouteBatching},
    revocations,
};
use crate::{
    nodes::{
        old_agents,
        sessions::{Hello, OpenSession, Outbound, Session, send},
    },
    rpc::{forward::Origin, status::malformed},
    security::auth::is_root_here,
};

/// Status batches that were read but not yet proposed. An agent that sends more is blocked.
const BATCH_QUEUE: usize = 64;
/// Maximum batches merged into one command while the previous command is being persisted.
const MERGED_BATCHES: usize = 16;

pub(super) struct SessionTask {
    pub(super) dispatcher: Dispatcher,
    origin: Option<Origin>,
    pub(super) inbound: Streaming<wire::AgentMessage>,
    outbound: Outbound,
}

struct Batch {
    number: u64,
    reports: Vec<TaskReport>,
}

impl SessionTask {
    pub(super) fn new(
        dispatcher: Dispatcher,
        origin: Option<Origin>,
        inbound: Streaming<wire::AgentMessage>,
        outbound: Outbound,
    ) -> Self {
        Self { dispatcher, origin, inbound, outbound }
    }

    pub(super) async fn run(mut self) {
        let dispatcher = self.dispatcher.clone();
        let shutdown = dispatcher.shutdown.clone();
        let end = tokio::select! {
            end = self.run_session() => end,
            status = dispatcher.deposed() => Err(status),
            () = shutdown.cancelled() => Err(Status::unavailable("the controller is stopping: connect again")),
        };
        self.end(end);
    }

    pub(super) async fn run_without_leader(mut self) {
        let dispatcher = self.dispatcher.clone();
        let shutdown = dispatcher.shutdown.clone();
        let end = tokio::select! {
            end = self.visit() => end,
            status = dispatcher.led() => Err(status),
            () = shutdown.cancelled() => Err(Status::unavailable("the controller is stopping: connect again")),
        };
        self.end(end);
    }

    fn end(&self, end: Result<(), Status>) {
        if let Err(status) = end {
            tracing::info!(code = ?status.code(), reason = status.message(), "a session ends");
            // An agent that is not reading does not get the reason, but its stream still ends.
            let _full_or_gone = self.outbound.try_send(Err(status));
        }
    }

    async fn run_session(&mut self) -> Result<(), Status> {
        let hello = self.hello().await?;
        if let Err(refusal) = self.dispatcher.check_release(&hello) {
            self.dispatcher.keep_under_maintenance(&hello.node).await?;
            return Err(refusal);
        }
        duplicate::check(&self.dispatcher, &hello).await?;
        let Hello { node, description, generation, instance, certificate_serial, revocations, .. } = hello;
        let was_refused = old_agents::is_refused(&self.dispatcher.cluster.read(), &node);
        self.dispatcher
            .register(&node, description)
            .await
            .map_err(|error| self.dispatcher.refuse_node(&node, error))?;
        self.dispatcher.merge_revocations(&node, &revocations).await?;
        self.dispatcher.detect_lost_changes(&node, generation).await?;
        confirm_certificate(&self.dispatcher, &node, certificate_serial).await?;
        let session = self.welcome(node).await?;
        tracing::info!(node = %session.node, "an agent's session begins");
        if !instance.is_empty() {
            session.instance.get_or_init(|| instance);
        }
        let end = self.serve_session(&session, was_refused).await;
        tracing::info!(node = %session.node, "an agent's session ended");
        end
    }

    /// Opens the session. Requests may be waiting for that, so the Welcome, which must be the first message, is sent before.
    pub(super) async fn welcome(&mut self, node: NodeId) -> Result<OpenSession, Status> {
        let welcome = wire::Welcome { heartbeat_period: micros(self.dispatcher.liveness.period()) };
        let message = wire::ControllerMessage { message: Some(wire::controller_message::Message::Welcome(welcome)) };
        self.outbound.send(Ok(message)).await.map_err(|_| Status::cancelled("the agent disconnected"))?;
        let by_root_here = self.origin.as_ref().is_some_and(is_root_here);
        Ok(self.dispatcher.sessions.open(node, by_root_here, self.outbound.clone()))
    }

    pub(super) async fn hello(&mut self) -> Result<Hello, Status> {
        let first = tokio::time::timeout(FIRST_MESSAGE_TIMEOUT, self.inbound.message())
            .await
            .map_err(|_| Status::deadline_exceeded("timed out waiting for Hello"))??;
        let Some(wire::agent_message::Message::Hello(hello)) = first.and_then(|first| first.message) else {
            return Err(Status::invalid_argument("the first message must be Hello"));
        };
        let node: NodeId = hello.node.parse().map_err(|error| Status::invalid_argument(format!("Hello: {error}")))?;
        let description: NodeDescription = hello.description.unwrap_or_default().try_into().map_err(malformed)?;
        check_origin(self.origin.as_ref(), &node)?;
        tracing::debug!(%node, generation = hello.generation, "hello");
        Ok(Hello {
            node,
            description,
            protocol: hello.protocol,
            generation: Version(hello.generation),
            instance: hello.instance,
            was_refused: hello.was_refused,
            certificate_serial: hello.certificate_serial,
            revocations: hello.revocations,
        })
    }

    /// `was_refused`: the node is under maintenance because its previous agent was too old.
    async fn serve_session(&mut self, session: &Session, was_refused: bool) -> Result<(), Status> {
        let dispatcher = &self.dispatcher;
        let (batches, proposals) = mpsc::channel(BATCH_QUEUE);
        let (beats, beats_here) = watch::channel(0);
        let routes = RouteBatching::default();
        let has_certificate = self.origin.as_ref().is_some_and(|origin| origin.caller.starts_with("agent/"));
        tokio::select! {
            end = receive(dispatcher, session, &mut self.inbound, batches, beats) => end,
            end = confirm(dispatcher, session, beats_here) => end,
            end = report(dispatcher, session, proposals) => end,
            end = assign(dispatcher, session, &routes) => end,
            end = remote::send_updates(dispatcher, session, &routes) => end,
            end = measure::tell(dispatcher, session) => end,
            status = dispatcher.wait_for_revocation(&session.node), if has_certificate => Err(status),
            Err(error) = dispatcher.end_maintenance_when_ready(&session.node), if was_refused => Err(error.into()),
            () = session.closed().cancelled() => {
                Err(Status::aborted("a newer session of this node replaced this one: two agents may have its name"))
            }
        }
    }
}

/// A node's certificate is valid only for that node.
pub(super) fn check_origin(origin: Option<&Origin>, node: &NodeId) -> Result<(), Status> {
    let caller = origin.map_or("", |origin| &origin.caller);
    match caller.strip_prefix("agent/") {
        Some(certified) if certified != node.as_str() => {
            tracing::warn!(caller, %node, "refused an agent that claimed to be another node");
            let reported = format!("the certificate is node {certified}'s and cannot act for node {node}");
            Err(Status::permission_denied(reported))
        }
        _ => Ok(()),
    }
}

/// Reads until the agent closes its side or stays silent for too long.
async fn receive(
    dispatcher: &Dispatcher,
    session: &Session,
    inbound: &mut Streaming<wire::AgentMessage>,
    batches: mpsc::Sender<Batch>,
    beats: watch::Sender<u64>,
) -> Result<(), Status> {
    let node = &session.node;
    loop {
        let message = tokio::time::timeout(dispatcher.liveness.grace(), inbound.message())
            .await
            .map_err(|_| Status::deadline_exceeded("heartbeat timed out: connect again"))??;
        let Some(message) = message else { return Ok(()) };
        dispatcher.liveness.heard(node);
        match message.message {
            Some(wire::agent_message::Message::Heartbeat(beat)) => {
                beats.send_replace(beat.number);
                if let Some(description) = beat.description {
                    let description: NodeDescription = description.try_into().map_err(malformed)?;
                    let command = Command::RegisterNode { node: node.clone(), description: description.into() };
                    dispatcher.commit(node, command).await.map_err(|error| dispatcher.refuse_node(node, error))?;
                }
            }
            Some(wire::agent_message::Message::Settled(settled)) => {
                settle(dispatcher, node, Version(settled.generation)).await?;
            }
            Some(wire::agent_message::Message::Applied(applied)) => {
                dispatcher.route_acks.confirm(session.number(), Version(applied.version));
            }
            Some(wire::agent_message::Message::Alive(_)) => session.alive.notify_waiters(),
            Some(wire::agent_message::Message::Figures(figures)) => dispatcher.usage.record(node, figures),
            Some(wire::agent_message::Message::Statuses(batch)) => {
                let reports: Result<Vec<TaskReport>, ConvertError> =
                    batch.reports.into_iter().map(TaskReport::try_from).collect();
                let reports = reports.map_err(malformed)?;
                dispatcher.incidents.note(&reports, &batch.timings);
                let batch = Batch { number: batch.number, reports };
                if batches.send(batch).await.is_err() {
                    return Ok(());
                }
            }
            Some(wire::agent_message::Message::Hello(_)) | None => {
                return Err(Status::invalid_argument("after Hello only heartbeats and statuses may follow"));
            }
        }
    }
}

/// Otherwise, a snapshot of the host from before it had this certificate could get another with the pending key.
async fn confirm_certificate(dispatcher: &Dispatcher, node: &NodeId, serial: String) -> Result<(), Status> {
    let (state, holder) = (dispatcher.cluster.read(), CertificateHolder::Agent(node.to_string()));
    let is_unconfirmed =
        state.security.grants.get(&holder).is_some_and(|grant| grant.serial == serial && grant.request != [0; 32]);
    if is_unconfirmed {
        dispatcher.commit(node, Command::ConfirmGrant { holder, serial }).await?;
    }
    Ok(())
}

/// Records that a new or previously Down node has stopped everything that it must no longer run.
async fn settle(dispatcher: &Dispatcher, node: &NodeId, generation: Version) -> Result<(), Status> {
    if !dispatcher.cluster.read().node_is_ready(node) {
        dispatcher.commit(node, Command::SettleNode { node: node.clone(), generation }).await?;
    }
    Ok(())
}

/// Acknowledges heartbeats and grants leases with them. Heartbeats that arrive during a round share the next one.
async fn confirm(dispatcher: &Dispatcher, session: &Session, mut beats: watch::Receiver<u64>) -> Result<(), Status> {
    while beats.changed().await.is_ok() {
        dispatcher.rounds.next().await;
        let number = *beats.borrow_and_update();
        if let Some(lease) = dispatcher.lease(&session.node).await {
            let ack = wire::HeartbeatAck { number, lease: micros(lease) };
            send(session, wire::controller_message::Message::HeartbeatAck(ack)).await?;
        }
    }
    Ok(())
}

/// Makes statuses durable, then acknowledges them. One proposal at a time keeps their order; what arrives meanwhile
/// goes into the next.
async fn report(
    dispatcher: &Dispatcher,
    session: &Session,
    mut proposals: mpsc::Receiver<Batch>,
) -> Result<(), Status> {
    let mut merged = Vec::with_capacity(MERGED_BATCHES);
    // Only a session's first statuses can be retransmissions, so later ones skip the check.
    let mut may_be_resent = true;
    while proposals.recv_many(&mut merged, MERGED_BATCHES).await > 0 {
        let numbers: Vec<u64> = merged.iter().map(|batch| batch.number).collect();
        let reports: Vec<TaskReport> = merged.drain(..).flat_map(|batch| batch.reports).collect();
        if !reports.is_empty() {
            let command = Command::Report { node: session.node.clone(), reports };
            may_be_resent = may_be_resent && dispatcher.is_redundant(&session.node, &command);
            if !may_be_resent {
                dispatcher.commit(&session.node, command).await?;
            }
        }
        for number in numbers {
            send(session, wire::controller_message::Message::StatusAck(wire::StatusAck { number })).await?;
        }
    }
    Ok(())
}

/// Delays a new node of a new architecture until the leader knows which images it can run. A node becomes Ready only
/// after its first set, so nothing is placed on it meanwhile.
async fn await_architecture_lookup(dispatcher: &Dispatcher, node: &NodeId) -> Result<(), Status> {
    let state = dispatcher.cluster.read();
    let Some(node) = state.nodes.get(node).filter(|node| node.since == node.joined) else { return Ok(()) };
    let architecture = &node.description.architecture;
    if state.nodes.values().all(|other| other.description.architecture == *architecture) {
        return Ok(());
    }
    let mut checked = dispatcher.checked_architectures.clone();
    let done = checked.wait_for(|checked| checked.contains(architecture)).await.map(drop);
    done.map_err(|_| Status::unavailable("the controller is stopping: connect again"))
}

/// Sends the node's assignment set, then a diff for every generation observed; also the cluster's controllers and CAs
/// whenever they change. A slow agent skips generations.
async fn assign(dispatcher: &Dispatcher, session: &Session, routes: &RouteBatching) -> Result<(), Status> {
    await_architecture_lookup(dispatcher, &session.node).await?;
    let mut states = dispatcher.cluster.watch();
    let mut sent: Option<AssignmentSet> = None;
    let (mut reported, mut seen, mut sent_controllers) = (None, None, None);
    let mut previous = states.borrow().clone();
    loop {
        let state = states.borrow_and_update().clone();
        let Some(node) = state.nodes.get(&session.node) else {
            return Err(Status::failed_precondition("this node was removed from the cluster"));
        };
        let now = (node.state, node.since);
        if node.state == NodeState::Down && seen.is_some_and(|seen| seen != now) {
            // The agent sends Settled once per set, so only a new session sends it again.
            return Err(Status::aborted("this node missed its heartbeats and counts as Down: connect again"));
        }
        seen = Some(now);
        // Tags come before each set, whose containers may need them.
        if let Some(tags) = state.missed_tags.get(&node.id)
            && (previous.missed_tags.get(&node.id) != Some(tags)
                || sent.as_ref().is_none_or(|set| set.generation != node.generation))
        {
            dispatcher.send_missed_tags(&node.id, tags).await?;
        }
        if sent.as_ref().is_none_or(|it| {
            it.generation != node.generation
                || state.has_new_restart_policies(&previous, it)
                || !previous.services.ptr_eq(&state.services) && is_scaled_up_from_one(it, &state)
        }) {
            let mut next = state.assignment_set(&session.node);
            state.add_restart_policies(&mut next);
            state.add_start_settings(&node.id, &mut next);
            if sent.as_ref().is_some_and(|sent| stops_more(sent, &next) || joins_network(sent, &next)) {
                // The node must route its ports and DNS names to the replacements before it stops its own tasks, and
                // must know a network's other replicas before it starts a client of them.
                routes.flush(state.version).await;
            }
            let message = match &sent {
                None => {
                    let tasks = state.tasks_on(&session.node);
                    let started = tasks.filter_map(|task| Some((task.id.clone(), task.status.started?))).collect_map();
                    wire::controller_message::Message::Set(AssignmentSet { started, ..next.clone() }.into())
                }
                Some(sent) => wire::controller_message::Message::Diff(sent.diff_to(&next).into()),
            };
            send(session, message).await?;
            sent = Some(next);
        }
        if reported.as_ref().is_none_or(|reported| !is_same_cluster(reported, &state)) {
            // Most renewals of certificates change nothing in the message.
            let message = state.security.cluster.is_some().then(|| controllers(&state));
            if let Some(message) = message.filter(|message| sent_controllers.as_ref() != Some(message)) {
                sent_controllers = Some(message.clone());
                send(session, wire::controller_message::Message::Controllers(message)).await?;
            }
            reported = Some((state.controllers.clone(), state.security.clone()));
        }
        previous = state;
        states.changed().await.map_err(|_| Status::unavailable("the controller's store stopped: connect again"))?;
    }
}

/// Whether a task in the set is no longer its service's only replica. That raises no generation, but changes what the
/// service's name resolves to in the container.
fn is_scaled_up_from_one(sent: &AssignmentSet, state: &ClusterState) -> bool {
    sent.tasks.values().any(|task| {
        let mut endpoints =
            task.addresses.keys().filter_map(|network| sent.networks.get(network)?.services.get(&task.service));
        endpoints.any(|endpoint| endpoint.single)
            && state.services.get(&task.service).is_some_and(|service| !service.spec.is_single())
    })
}

fn joins_network(sent: &AssignmentSet, next: &AssignmentSet) -> bool {
    next.networks.keys().any(|network| !sent.networks.contains_key(network))
}

fn stops_more(sent: &AssignmentSet, next: &AssignmentSet) -> bool {
    let ran = |task| sent.tasks.get(task).is_some_and(|before| before.desired == Desired::Run);
    next.tasks.iter().any(|(task, assignment)| assignment.desired != Desired::Run && ran(task))
}

type SentClusterInfo = (OrdMap<PeerId, Arc<ControllerInfo>>, Arc<Security>);

/// Compares pointers instead of contents, because this runs for each agent at every state change.
fn is_same_cluster((controllers, security): &SentClusterInfo, state: &ClusterState) -> bool {
    controllers.ptr_eq(&state.controllers) && Arc::ptr_eq(security, &state.security)
}

fn controllers(state: &ClusterState) -> wire::Controllers {
    let addresses = state.controllers.values().map(|controller| controller.address.clone());
    let authorities = state.security.authorities.iter().map(|authority| authority.certificate.clone().into());
    let hosts = state.controllers.values().map(|it| wire::ControllerHost {
        id: it.id.0,
        name: it.name.to_string(),
        address: it.address.clone(),
    });
    wire::Controllers {
        hosts: hosts.collect(),
        addresses: addresses.filter(|address| !address.is_empty()).collect(),
        authorities: authorities.collect(),
        revocations: revocations::sign(&state.security),
    }
}

pub(super) fn micros(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
