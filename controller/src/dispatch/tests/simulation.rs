//! Real stores, dispatchers and failure detectors, with simulated disks and agents.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use futures::future::select_all;
use roster_controller_core::state::{ClusterState, command::Command};
use roster_controller_planner::world::node_id;
use roster_controller_raft::simulated::{self, Peer};
use roster_model::{
    node::NodeDescription,
    task::{TaskReport, TaskState, TaskStatus},
    time::Timestamp,
};
use roster_proto::{
    AGENT_PROTOCOL,
    wire::{
        self, agent_message, controller_message::Message, dispatch_client::DispatchClient,
        dispatch_server::DispatchServer,
    },
};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, interval, sleep, sleep_until},
};
use tokio_stream::{StreamExt, wrappers::UnboundedReceiverStream};
use tokio_util::task::AbortOnDropHandle;
use tonic::Streaming;

use crate::{
    cluster::Cluster,
    dispatch::{Dispatcher, Rounds},
    host::{data_dir::DataDirectory, key::KeyFiles},
    leader::incidents::Incidents,
    nodes::{broker::Broker, liveness::Liveness, sessions::Sessions},
    security::vault::Vault,
};

pub(super) const PERIOD: Duration = Duration::from_secs(1);
pub(super) const NODES: [&str; 3] = ["a", "b", "c"];
const RECONNECT_DELAY: Duration = Duration::from_millis(200);

pub(super) struct Simulation {
    pub(super) peers: Vec<Peer<ClusterState>>,
    pub(super) dispatchers: Vec<Dispatcher>,
    /// In the order of [`NODES`]. Dropping one stops it.
    pub(super) agents: Vec<Agent>,
}

pub(super) struct Agent {
    lease: watch::Receiver<Instant>,
    _task: AbortOnDropHandle<()>,
}

impl Simulation {
    pub(super) async fn start(controllers: u64) -> Self {
        let peers = simulated::voters(controllers).await;
        let dispatchers = peers.iter().map(start_controller).collect();
        let mut simulation = Self { peers, dispatchers, agents: Vec::new() };
        simulation.start_agents().await;
        sleep(PERIOD).await;
        assert!(simulation.agents.iter().all(Agent::has_lease));
        simulation
    }

    /// Starts the agents one after another, so that their heartbeats are spread over the period.
    pub(super) async fn start_agents(&mut self) {
        for node in NODES {
            let (leases, lease) = watch::channel(Instant::now());
            let task = tokio::spawn(run_agent(node, self.dispatchers.clone(), leases));
            self.agents.push(Agent { lease, _task: AbortOnDropHandle::new(task) });
            sleep(PERIOD / 3).await;
        }
    }

    pub(super) fn set_flush_time(&self, time: Duration) {
        self.peers.iter().for_each(|peer| _ = peer.flush_time.send_replace(time));
    }

    /// Gives the leader a write every 500 ms, for this many seconds.
    pub(super) async fn write_for(&self, seconds: u32) {
        for _ in 0..2 * seconds {
            for cluster in self.dispatchers.iter().map(|dispatcher| dispatcher.cluster.clone()) {
                tokio::spawn(async move { cluster.change(Command::SetNodesDown { nodes: Vec::new() }).await });
            }
            sleep(Duration::from_millis(500)).await;
        }
    }

    /// The newest state of any controller.
    pub(super) fn state(&self) -> Arc<ClusterState> {
        self.peers.iter().map(|peer| peer.store.read()).max_by_key(|state| state.version).expect("a controller")
    }

    /// Asserts that exactly these nodes are Down, and that no other has ever been.
    #[track_caller]
    pub(super) fn assert_down(&self, expected: &[&str]) {
        let state = self.state();
        let events: Vec<&str> = state.events().map(|event| event.message.as_str()).collect();
        for node in NODES {
            let was_down = events.iter().any(|event| event.starts_with(&format!("node {node} is Down")));
            let found = [was_down, !state.node_is_ready(&node_id(node))];
            assert_eq!(found, [expected.contains(&node); 2], "{node}, {} controllers: {events:#?}", self.peers.len());
        }
    }
}

impl Drop for Simulation {
    fn drop(&mut self) {
        self.peers.iter().for_each(|peer| peer.shutdown.cancel());
    }
}

impl Agent {
    pub(super) fn has_lease(&self) -> bool {
        *self.lease.borrow() > Instant::now()
    }
}

fn start_controller(peer: &Peer<ClusterState>) -> Dispatcher {
    let cluster = Cluster::new(peer.store.clone(), Arc::default());
    let (sessions, liveness) = (Arc::new(Sessions::default()), Arc::new(Liveness::new(PERIOD)));
    let dispatcher = Dispatcher {
        cluster: cluster.clone(),
        broker: Arc::new(Broker::new(sessions.clone(), cluster.leadership(), cluster.watch())),
        sessions,
        liveness: liveness.clone(),
        proposals: Arc::default(),
        initial_generations: Arc::default(),
        rounds: Rounds::new(PERIOD),
        overviews: Arc::default(),
        route_acks: Arc::default(),
        usage: Arc::default(),
        incidents: Arc::new(Incidents::new(cluster.clone(), liveness.clone())),
        search_locks: Arc::default(),
        checked_architectures: tokio::sync::watch::Sender::default().subscribe(),
        vault: Vault::new(KeyFiles::new(DataDirectory::new("unused".into(), None)), cluster.clone(), None),
        shutdown: peer.shutdown.clone(),
    };
    let monitor = async move { liveness.monitor_nodes(&cluster).await };
    tokio::spawn(peer.shutdown.clone().run_until_cancelled_owned(monitor));
    dispatcher
}

type Connection = (mpsc::UnboundedSender<agent_message::Message>, Streaming<wire::ControllerMessage>);

/// Like a real agent: asks all controllers for a session, and is silent until one of them sends Welcome.
async fn run_agent(node: &'static str, dispatchers: Vec<Dispatcher>, lease: watch::Sender<Instant>) {
    loop {
        let attempts = dispatchers.iter().map(|dispatcher| Box::pin(connect(node, dispatcher.clone())));
        let (connection, ..) = select_all(attempts).await;
        run_session(connection, &lease).await;
        sleep(RECONNECT_DELAY).await;
    }
}

async fn connect(node: &str, dispatcher: Dispatcher) -> Connection {
    let mut client = DispatchClient::new(DispatchServer::new(dispatcher));
    let description = NodeDescription { agent_version: env!("CARGO_PKG_VERSION").to_owned(), ..Default::default() };
    let (description, protocol) = (Some(description.into()), AGENT_PROTOCOL);
    let hello = wire::Hello { node: node.to_owned(), description, protocol, ..Default::default() };
    loop {
        let (outbox, messages) = mpsc::unbounded_channel();
        outbox.send(agent_message::Message::Hello(hello.clone())).expect("the channel is new");
        let messages = UnboundedReceiverStream::new(messages).map(|it| wire::AgentMessage { message: Some(it) });
        if let Ok(mut inbound) = client.session(messages).await.map(tonic::Response::into_inner)
            && let Ok(Some(_welcome)) = inbound.message().await
        {
            return (outbox, inbound);
        }
        sleep(RECONNECT_DELAY).await;
    }
}

/// Returns when the controller ends the session, or has not acknowledged a heartbeat within 1.5 periods.
async fn run_session((outbox, mut inbound): Connection, lease: &watch::Sender<Instant>) -> Option<()> {
    // A status that changes nothing, like one that is resent because its acknowledgement was lost.
    let status = TaskStatus::new(TaskState::Running, Timestamp(1));
    let reports = vec![TaskReport { task: "0123456789".parse().expect("a task id"), status }.into()];
    outbox
        .send(agent_message::Message::Statuses(wire::StatusBatch { number: 1, reports, ..Default::default() }))
        .ok()?;
    let (mut ticks, mut number) = (interval(PERIOD), 0);
    let mut unanswered: VecDeque<(u64, Instant)> = VecDeque::new();
    loop {
        let oldest = unanswered.front().map_or_else(Instant::now, |(_, sent)| *sent);
        tokio::select! {
            biased;
            () = sleep_until(oldest + PERIOD * 3 / 2) => return None,
            sent = ticks.tick() => {
                number += 1;
                unanswered.push_back((number, sent));
                outbox.send(agent_message::Message::Heartbeat(wire::Heartbeat { number, description: None })).ok()?;
            }
            message = inbound.message() => match message.ok()??.message? {
                Message::Set(set) => {
                    outbox.send(agent_message::Message::Settled(wire::Settled { generation: set.generation })).ok()?;
                }
                Message::HeartbeatAck(ack) => {
                    let (_, sent) = *unanswered.iter().find(|(number, _)| *number == ack.number)?;
                    unanswered.retain(|(number, _)| *number > ack.number);
                    lease.send_replace(sent + Duration::from_micros(ack.lease));
                }
                _ => {}
            },
        }
    }
}
