//! The session with the leader: receives the assignment set and leases, and sends statuses and heartbeats.
//!
//! Guarantees:
//! * Any protocol violation by the controller (a diff that does not apply, a message out of order, an invalid value)
//!   ends the session, and the next one starts with a full set. Nothing that is only partly understood is acted on.
//! * A status is sent as soon as the stream has capacity, and is retained until the controller confirms that it is on
//!   disk.
//! * The agent leaves a deposed or partitioned controller within 1.5 heartbeat periods ([`heartbeat`]), and finds the new
//!   leader as soon as any other controller knows it ([`discovery`]), also at a new address ([`moved_controllers`]).
//! * A node that has joined a cluster connects only to that cluster's controllers, over TLS ([`crate::membership`]).
//!   Otherwise it connects to the controller on its own machine. Joining takes effect without a restart.

mod address;
mod answer;
mod certificates;
mod discovery;
mod disk_pressure;
mod disk_users;
mod duplicate;
mod files;
mod handlers;
mod heartbeat;
mod live;
pub mod machine;
mod moved_controllers;
mod removal;
mod requests;
pub mod revocations;
mod stream;
mod usage;

use std::{net::Ipv4Addr, sync::Arc, time::Duration};

use parking_lot::Mutex;
use rand::seq::SliceRandom;
use roster_agent_containers::{cdi::Cdi, secrets::Files};
use roster_agent_network::{Subnet, Warnings, host};
use roster_model::{
    assignment::DiffMismatch,
    id::{NodeId, Version},
    node::NodeDescription,
    remote::{Remote, TunnelKey},
    subnet::Claim,
    subnet6::Route6,
};
use roster_proto::{
    AGENT_PROTOCOL,
    convert::ConvertError,
    wire::{self, controller_message, dispatch_client::DispatchClient},
};
use roster_shim::clock::BootTime;
use roster_util::error::Chain;
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;
use tonic::{
    Streaming,
    transport::{Channel, Endpoint},
};
use tracing::{info, warn};

use self::{
    discovery::{Opened, Search, Way},
    stream::ActiveSession,
};
use crate::{
    membership::{Member, Membership},
    metrics::Metrics,
    notice_file::NoticeFile,
    reconcile::{DesiredState, Settled, backoff::Backoff},
    status::StatusQueue,
};
pub use roster_agent_image::Archive;

pub use self::{
    disk_pressure::DiskPressure,
    duplicate::Duplicates,
    handlers::{Failure, Handlers},
    moved_controllers::ControllerDiscovery,
};

/// Backoff between sessions that end right after they start.
const RECONNECT: Backoff = Backoff { base: Duration::from_millis(10), cap: Duration::from_secs(1) };
/// Interval between checks whether this node has joined a cluster.
const JOIN_CHECK: Duration = Duration::from_secs(1);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Capacity of the queue between the session and its stream.
const OUTBOX: usize = 8;
/// Maximum message size, enough for a set of tens of thousands of tasks.
const MESSAGE_LIMIT: usize = 64 << 20;
/// HTTP/2 windows, large enough that uploads and log streams do not constantly wait for a window update.
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 4 << 20;

#[derive(Debug, thiserror::Error)]
enum SessionError {
    #[error("cannot reach it: {0}")]
    Unreachable(#[from] tonic::transport::Error),
    #[error(transparent)]
    Connect(#[from] roster_tls::ConnectError),
    #[error("it says: {}", .0.message())]
    Refused(tonic::Status),
    #[error("it closed the session")]
    Closed,
    #[error("it did not respond to the handshake within {0:?}")]
    Silent(Duration),
    #[error("it did not acknowledge a heartbeat")]
    Lost,
    #[error("it sent {0}")]
    Unexpected(&'static str),
    #[error("it sent an invalid message: {0}")]
    Malformed(#[from] ConvertError),
    #[error("it sent a diff that does not apply: {0}")]
    Mismatch(#[from] DiffMismatch),
    #[error("this node's identity has changed")]
    NewIdentity,
    #[error("this host's address has changed")]
    NewAddress,
}

impl From<tonic::Status> for SessionError {
    fn from(status: tonic::Status) -> Self {
        SessionError::Refused(status)
    }
}

/// The state that successive sessions share.
#[derive(Debug)]
pub struct Sessions<S> {
    /// The address of this machine's controller, as configured. Used until the node joins a cluster.
    pub controller: String,
    pub endpoint: Endpoint,
    pub membership: Membership,
    pub discovery: ControllerDiscovery,
    pub revocations: revocations::Revocations,
    pub node: NodeId,
    /// Distinguishes this host from a clone with the same node name.
    pub instance: String,
    pub machine: machine::Machine,
    pub duplicates: Duplicates,
    /// The description from when the agent started. Addresses are reread, because a host may get them after boot or
    /// change them later.
    pub description: NodeDescription,
    /// The container bridge, whose addresses other hosts cannot use to reach this one.
    pub bridge: String,
    /// The bridge's subnet.
    pub subnet: Subnet,
    /// Warnings about host settings that interfere with container networking. Part of the description.
    pub warnings: Warnings,
    pub disk_pressure: Mutex<DiskPressure>,
    /// Says why the controllers refuse this node, while they do.
    pub notice: Mutex<NoticeFile>,
    /// Whether containers of other hosts cannot be reached.
    pub is_cut_off: watch::Receiver<bool>,
    /// The tunnel's address, if the operator has set it. Otherwise it is `source_address`.
    pub advertise: Option<Ipv4Addr>,
    /// The source address of this host's connections to the controllers.
    pub source_address: Mutex<Option<Ipv4Addr>>,
    /// This host's public WireGuard key.
    pub tunnel_key: watch::Receiver<Option<TunnelKey>>,
    /// Start time of the current session, if there is one.
    pub since: watch::Sender<Option<Instant>>,
    pub statuses: Arc<StatusQueue>,
    pub wanted: watch::Sender<DesiredState>,
    /// What runs on other hosts.
    pub remote: watch::Sender<Arc<Remote>>,
    pub lease: watch::Sender<Option<BootTime>>,
    /// Since when there has been no session with a leader. Other controllers also accept sessions, but send no set.
    pub leader_lost: watch::Sender<Option<BootTime>>,
    pub settled: watch::Receiver<Settled>,
    pub applied: watch::Receiver<Version>,
    pub services: Arc<S>,
    /// The secrets and configs received from the controller.
    pub files: Arc<Files>,
    /// The CDI devices. Part of the description.
    pub cdi: Arc<Cdi>,
    pub metrics: Arc<Metrics>,
}

/// The parts of the node description that are rechecked with each heartbeat.
#[derive(Debug, PartialEq, Eq)]
struct Changing {
    warnings: Vec<String>,
    disk_pressure: Option<String>,
    claims: Vec<Claim>,
    routes6: Vec<Route6>,
    public_subnets: Vec<roster_model::private_ports::Cidr>,
    devices: Vec<String>,
    tunnel: Option<Ipv4Addr>,
    tunnel_key: Option<TunnelKey>,
}

/// Hints from earlier sessions for the next leader discovery.
#[derive(Debug, Default)]
struct LeaderHints {
    /// The reported leader, or the last known one.
    leader: Option<String>,
    /// The former leader, which has stepped down or is unreachable.
    lost: Option<String>,
    failures: u32,
    reported: Option<String>,
}

/// `unix:///path` or `http://address:port`.
pub fn endpoint(controller: &str) -> Result<Endpoint, tonic::transport::Error> {
    Ok(Endpoint::from_shared(controller.to_owned())?
        .connect_timeout(CONNECT_TIMEOUT)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(roster_tls::MAX_FRAME_BYTES)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(Duration::from_secs(10))
        .keep_alive_timeout(Duration::from_secs(5)))
}

impl<S: Handlers> Sessions<S> {
    /// Maintains a session, reconnecting as needed, until shutdown.
    pub async fn run(self, shutdown: CancellationToken) {
        let mut trail = LeaderHints::default();
        let hold = async {
            loop {
                self.hold(&mut trail).await;
                tokio::time::sleep(RECONNECT.delay(trail.failures, rand::random())).await;
            }
        };
        tokio::select! {
            () = hold => {}
            never = self.discover() => match never {},
            () = shutdown.cancelled() => {}
        }
    }

    /// Finds the leader and runs one session.
    async fn hold(&self, trail: &mut LeaderHints) {
        let member = match self.membership.look() {
            Ok(member) => member,
            Err(error) => {
                trail.failures += 1;
                return self.log_problem(trail, &Chain(&error).to_string());
            }
        };
        let controllers = self.membership.controllers();
        self.find_address(&controllers).await;
        let reported = self.changing();
        let opened = tokio::select! {
            opened = self.find_leader(member.as_deref(), trail) => opened,
            () = self.address_replaced(controllers) => None,
        };
        self.notice.lock().write(String::new());
        let Some(opened) = opened else { return };
        let controller = opened.controller.clone();
        self.metrics.session_opened();
        info!(controller, "session with the controller");
        self.statuses.rewind();
        let begun = Instant::now();
        self.since.send_replace(Some(begun));
        let channel = opened.channel.clone();
        self.services.connected(Some(opened.client.clone()));
        let contents =
            files::keep(self.node.clone(), opened.client.clone(), self.wanted.subscribe(), Arc::clone(&self.files));
        let route_certificates =
            certificates::keep(self.node.clone(), opened.client.clone(), self.remote.subscribe(), &*self.services);
        let (measure, asked) = watch::channel(None);
        let figures = usage::keep(Arc::clone(&self.services), asked, opened.outbox.clone());
        let mut conversation = ActiveSession::new(self, opened, reported, measure);
        let certificate = async {
            match &member {
                Some(_) => self.membership.renew_when_due(channel).await,
                None => std::future::pending().await,
            }
        };
        let end = tokio::select! {
            end = conversation.run_until_error() => end,
            () = certificate => Err(SessionError::NewIdentity),
            // Look up the address again immediately: the route to the controllers may have appeared during discovery.
            () = self.address_replaced(Vec::new()) => Err(SessionError::NewAddress),
            never = contents => match never {},
            never = route_certificates => match never {},
            never = figures => match never {},
        };
        self.since.send_replace(None);
        if self.leader_lost.borrow().is_none() {
            self.leader_lost.send_replace(Some(BootTime::now()));
        }
        self.services.connected(None);
        self.metrics.session_closed();
        let Err(error) = end;
        trail.follow(&controller, &error, begun.elapsed());
        match error {
            SessionError::NewIdentity => info!(controller, "this node's identity has changed: opening a new session"),
            error => self.log_problem(trail, &format!("{controller}: {}", Chain(&error))),
        }
    }

    /// Finds the leader and opens a session. `None`: this node's identity has changed in the meantime, or another host
    /// is using it.
    async fn find_leader(&self, member: Option<&Member>, trail: &mut LeaderHints) -> Option<Opened> {
        let (way, addresses) = match member {
            Some(member) => (Way::Tls(member.tls.clone()), trail.order(&member.identity.controllers)),
            None => (Way::Plain(Box::new(self.endpoint.clone())), vec![self.controller.clone()]),
        };
        if addresses.is_empty() {
            self.log_problem(trail, "this node's identity names no controller: join the cluster again");
        }
        let search = Search::new(way, self.hello(member), trail.lost.as_deref());
        let mut hopeless = search.hopeless.subscribe();
        let mut join_check = tokio::time::interval(JOIN_CHECK);
        let candidates = watch::Sender::new(addresses.clone());
        let mut update = std::pin::pin!(self.update_candidates(&addresses, &candidates));
        let mut renewal = std::pin::pin!(self.membership.renew_if_invalid(candidates.subscribe()));
        let mut find = std::pin::pin!(search.find(candidates.subscribe()));
        loop {
            tokio::select! {
                opened = &mut find => {
                    trail.reported = None;
                    return Some(opened);
                }
                () = &mut renewal => return None,
                never = &mut update, if member.is_some() => match never {},
                Ok(()) = hopeless.changed() => {
                    let troubles = hopeless.borrow_and_update().clone();
                    self.log_problem(trail, &troubles);
                }
                () = search.duplicate.notified(), if !self.was_refused() => {
                    self.give_up_tasks();
                    return None;
                }
                () = search.removed.notified() => self.leave_cluster().await,
                () = self.membership.removed.notified() => self.leave_cluster().await,
                _ = join_check.tick() => {
                    let refusal = self.membership.renewal_refusal().or_else(|| search.refusal.lock().clone());
                    let notice = refusal.map(|reason| format!("The cluster refuses this host's agent: {reason}\n"));
                    self.notice.lock().write(notice.unwrap_or_default());
                    if self.membership.is_stale() {
                        return None;
                    }
                }
            }
        }
    }

    /// Logs a connection problem, unless it is the same as the last one.
    fn log_problem(&self, trail: &mut LeaderHints, problem: &str) {
        if trail.reported.as_deref() != Some(problem) {
            warn!("no session with a controller: {problem}; the ledger's set stays in force");
            trail.reported = Some(problem.to_owned());
        }
    }

    fn description(&self) -> NodeDescription {
        let mut description = self.description.clone();
        match host::addresses(&self.bridge) {
            Ok(addresses) => description.addresses = addresses,
            Err(error) => warn!("{error}; reporting the previous addresses to the controllers"),
        }
        let Changing { warnings, disk_pressure, claims, routes6, public_subnets, devices, tunnel, tunnel_key } =
            self.changing();
        NodeDescription {
            warnings,
            disk_pressure,
            claims,
            routes6,
            public_subnets,
            devices,
            tunnel,
            tunnel_key,
            ..description
        }
    }

    fn changing(&self) -> Changing {
        let unknown = |error| warn!("{error}; networks may collide with this host's");
        let claims = host::claims(&self.bridge, self.subnet).map_err(unknown).unwrap_or_default();
        let routes6 = host::routes6(&self.bridge).map_err(unknown).unwrap_or_default();
        let public_subnets = host::public_subnets(&self.bridge).unwrap_or_else(|error| {
            warn!("{error}; private ports may reject clients in this host's subnets");
            Vec::new()
        });
        let found = self.cdi.refresh();
        let mut warnings = [self.warnings.borrow().as_slice(), &found.problems].concat();
        warnings.extend(self.address_warning());
        warnings.extend(self.duplicates.warnings(Instant::now()));
        warnings.extend(crate::capacity::memory_cgroup_warning());
        warnings.extend(self.machine.check(&self.node));
        let disk_pressure = self.disk_pressure.lock().check();
        if let Some(shortage) = &disk_pressure {
            let set = self.wanted.borrow().set.clone().unwrap_or_default();
            warnings.push(self.disk_pressure.lock().warning(shortage, set));
        }
        let (tunnel, tunnel_key) = (self.tunnel(), *self.tunnel_key.borrow());
        Changing {
            warnings,
            disk_pressure,
            claims,
            routes6,
            public_subnets,
            devices: found.names(),
            tunnel,
            tunnel_key,
        }
    }

    fn hello(&self, member: Option<&Member>) -> wire::AgentMessage {
        let was_refused = self.was_refused();
        discovery::hello(wire::Hello {
            node: self.node.to_string(),
            description: Some(self.description().into()),
            generation: self.wanted.borrow().set.as_ref().map_or(0, |set| set.generation.0),
            protocol: AGENT_PROTOCOL,
            instance: self.instance.clone(),
            certificate_serial: member
                .and_then(|member| Some(member.identity.certificate().ok()?.serial))
                .unwrap_or_default(),
            was_refused,
            revocations: self.revocations.lists(),
        })
    }
}

impl LeaderHints {
    /// A session that lasts this long resets the reconnect backoff.
    const LASTING: Duration = Duration::from_secs(5);

    fn follow(&mut self, controller: &str, error: &SessionError, lasted: Duration) {
        // A heartbeat timeout has already used up half of the time after which the node is marked Down.
        let is_urgent = matches!(error, SessionError::Lost) || error.leader().is_some();
        self.failures = if lasted >= Self::LASTING || is_urgent { 0 } else { self.failures + 1 };
        self.leader = Some(error.leader().unwrap_or_else(|| controller.to_owned()));
        let lost = matches!(error, SessionError::Refused(_) | SessionError::Closed | SessionError::Lost);
        self.lost = lost.then(|| controller.to_owned());
    }

    /// Puts the likely leader first and shuffles the rest, so that many agents do not all contact the same controller.
    fn order(&self, controllers: &[String]) -> Vec<String> {
        let mut others: Vec<String> = controllers.to_vec();
        others.shuffle(&mut rand::rng());
        let first = self.leader.clone().filter(|leader| controllers.contains(leader));
        others.retain(|other| Some(other) != first.as_ref());
        first.into_iter().chain(others).collect()
    }
}

fn client(channel: Channel) -> DispatchClient<Channel> {
    DispatchClient::new(channel).max_decoding_message_size(MESSAGE_LIMIT).max_encoding_message_size(MESSAGE_LIMIT)
}

async fn next(inbound: &mut Streaming<wire::ControllerMessage>) -> Result<controller_message::Message, SessionError> {
    let message = inbound.message().await?.ok_or(SessionError::Closed)?;
    message.message.ok_or(SessionError::Unexpected("a message of a kind this agent does not know"))
}
