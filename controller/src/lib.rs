//! The controller daemon: serves the gRPC API, replicates the cluster state, and assigns tasks to the agents.
//!
//! The state machine is in `roster-controller-core`, the planner in `roster-controller-planner`, and the Raft log in
//! `roster-controller-raft`.
//! This crate connects them to the network and the clock. [`run`] is the whole controller, so tests can start one in
//! their own process, as `tests/server/harness.rs` does.
//!
//! Each module uses only those below it in this list:
//!
//! * `server` accepts calls, and serves Prometheus metrics. Each call is authorised, and then forwarded to the leader if
//!   necessary.
//! * [`api`] serves users' calls for stacks and containers, and [`dispatch`] the agents' sessions.
//! * [`leader`] plans and proposes changes, and scales services.
//! * `volumes`, `images` and `membership` each have the API and the leader's work for their feature.
//! * `nodes` monitors the nodes, and sends requests to their agents.
//! * `requests` resolves names and validates specs.
//! * `security` authorises calls, issues certificates, and encrypts secrets and configs.
//! * [`peers`] is the Raft transport between controllers, and `rpc` has what all gRPC services share.
//! * [`cluster`] is the handle on the replicated state, and [`host`] has the configuration and the data directory.
//!
//! Guarantees: every call is authorised, and every request is validated before it is proposed. A change is acknowledged
//! only when a quorum has it on disk, and is applied once per request ID. Reads of the state are linearizable unless
//! the caller asks for a stale one. No log entry or snapshot contains the plaintext of a secret.

pub mod api;
pub mod cluster;
pub mod dispatch;
pub mod host;
mod images;
pub mod leader;
mod membership;
mod nodes;
pub mod peers;
mod requests;
pub mod rpc;
mod security;
pub mod server;
mod volumes;

use std::{os::unix::fs::DirBuilderExt, sync::Arc, time::Duration};

use roster_controller_core::state::ClusterState;
use roster_controller_raft::{Alone, Begin, Fault, OpenError, Store, StoreConfig, StoreTask};
use roster_model::id::PeerId;
use roster_util::error;
use roster_util::task::blocking;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

pub use self::host::{data_dir::Step, listen::Listeners};
use self::{
    api::Api,
    cluster::{Cluster, metrics::Metrics},
    dispatch::{Dispatcher, Rounds},
    host::{
        config::Config,
        data_dir::{ClusterRole, DataDirectory},
        key::KeyFiles,
        listen::ListenError,
    },
    images::ImagesApi,
    images::maintenance::Images,
    leader::{Reconciler, autoscale::Autoscaler, faults::Faults, incidents::Incidents, metric_history::MetricHistory},
    membership::{
        api::ClusterApi,
        checks::ChecksApi,
        discovery::Discovery,
        enroll::EnrollApi,
        local::{Local, LocalRole, RestartSignal},
        reconcile::Membership,
    },
    nodes::{
        broker::Broker, liveness::Liveness, node_load::NodeLoad, route_acks::RouteAcks, sessions::Sessions,
        usage::UsageStore,
    },
    peers::{LocalPeer, Peers},
    rpc::forward::Forward,
    security::{
        auth::{AuthLayer, Connections},
        identity::OwnIdentity,
        vault::Vault,
    },
    server::serve::{Apis, Middleware, ServeError, Services},
    volumes::api::VolumesApi,
};

/// Grace period for calls in progress once the controller is told to stop.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the leadership transfer before this controller stops. A transfer takes a few round trips, and an
/// election without one takes little longer than this.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

/// Why the controller could not start or could not continue.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error("cannot create --data-dir: run as root, or choose a directory that this user may create")]
    DataDir(#[source] std::io::Error),
    #[error(transparent)]
    Open(OpenError),
    #[error(
        "the store in {dir} is damaged: {damage}. Run `mv {dir} {dir}.damaged` and start the controller. If other \
         controllers have a quorum, join it to them again. Otherwise restore the last daily backup: \
         `rctl cluster restore {dir}.damaged/{backup}`"
    )]
    Damaged { dir: String, damage: String, backup: String },
    #[error(transparent)]
    Serve(#[from] ServeError),
    #[error(transparent)]
    Home(#[from] host::data_dir::DataDirError),
    #[error(transparent)]
    Found(#[from] membership::local::BootstrapError),
    #[error("{0} contains no controller id: it is not a controller's identity")]
    NoPeer(std::path::PathBuf),
    #[error("the controller's identity cannot be used")]
    Tls(#[source] roster_tls::TlsError),
    #[error("the controller cannot continue with its store; containers keep running")]
    Store(#[source] Arc<Fault>),
    #[error("cannot continue to serve metrics")]
    Metrics(#[source] std::io::Error),
}

impl From<OpenError> for RunError {
    fn from(error: OpenError) -> Self {
        if let OpenError::Damaged { dir, damage } = &error
            && let Some(backup) = host::data_dir::last_backup(dir)
        {
            return Self::Damaged {
                dir: dir.components().as_path().display().to_string(),
                damage: damage.to_string(),
                backup,
            };
        }
        Self::Open(error)
    }
}

/// Whether to exit or to restart in the same process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    Stop,
    /// The controller's role changed: restart with the current contents of the data directory.
    Again,
}

/// Runs the whole controller until `shutdown` or a fatal error. The data directory and the socket are released on
/// return.
pub async fn run(config: Config, listeners: Listeners, shutdown: CancellationToken) -> Result<(), RunError> {
    private_directory(&config.data_dir).map_err(RunError::DataDir)?;
    let mut config = Arc::new(Config { is_after_boot: is_first_start(&config.socket), ..config });
    while run_once(&config, &listeners, &shutdown).await? == Next::Again {
        tracing::info!("the controller restarts in its new role");
        Arc::make_mut(&mut config).is_after_boot = false;
    }
    Ok(())
}

/// Creates a marker file next to the socket, in a directory that a reboot empties. Returns whether it was missing.
fn is_first_start(socket: &std::path::Path) -> bool {
    match std::fs::File::create_new(socket.with_extension("started")) {
        Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => return false,
        Err(error) => tracing::warn!(%error, "cannot record this start: every restart counts as a cold start"),
        Ok(_) => {}
    }
    true
}

/// Runs the controller once, in the role that the data directory records.
async fn run_once(config: &Arc<Config>, listeners: &Listeners, shutdown: &CancellationToken) -> Result<Next, RunError> {
    let home = config.home();
    let standing = blocking({
        let home = home.clone();
        move || home.standing()
    });
    match standing.await? {
        ClusterRole::Blank if config.wait => wait(config, listeners, shutdown).await,
        standing => run_member(config, home, standing, listeners, shutdown).await,
    }
}

/// Waits until a user initialises, joins or restores a cluster.
async fn wait(config: &Arc<Config>, listeners: &Listeners, shutdown: &CancellationToken) -> Result<Next, RunError> {
    let life = RestartSignal::default();
    let stopping = shutdown.child_token();
    let services = Services::waiting(Local::new(config.clone(), life.clone(), LocalRole::Waiting)).await?;
    let (unix, token) = (listeners.unix.clone(), stopping.clone());
    let mut servers = JoinSet::new();
    servers.spawn(async move { Ok(services.on_unix(unix, token).await?) });
    if let Some(tcp) = listeners.tcp.clone() {
        let token = stopping.clone();
        servers.spawn(async move {
            token.run_until_cancelled(security::auth::reject_connections(&tcp)).await;
            Ok(())
        });
    }
    tracing::info!(socket = %config.socket.display(), "the controller waits for `rctl cluster init`, `join` or `restore`");
    let served = tokio::select! {
        served = first_error(&mut servers) => served.map(|()| Next::Stop),
        () = shutdown.cancelled() => Ok(Next::Stop),
        () = life.ends() => Ok(Next::Again),
    };
    stopping.cancel();
    close(&mut servers).await;
    served
}

/// Opens the store, serves, and closes the store again.
async fn run_member(
    config: &Arc<Config>,
    home: DataDirectory,
    standing: ClusterRole,
    listeners: &Listeners,
    shutdown: &CancellationToken,
) -> Result<Next, RunError> {
    let life = RestartSignal::default();
    // Not a child of `shutdown`, because leadership is transferred before anything stops.
    let stopping = CancellationToken::new();
    let (identity, address) = match &standing {
        ClusterRole::Blank | ClusterRole::Alone => (None, None),
        ClusterRole::Joining(identity, join) => (Some(identity), Some(join.address.clone())),
        ClusterRole::Member(identity) => (Some(identity), None),
    };
    let own = match identity {
        Some(identity) => Some(OwnIdentity::new(home.identity(), (**identity).clone()).map_err(RunError::Tls)?),
        None => None,
    };
    let peers = match &own {
        Some(own) => Some(start_peers(config, &home, own, address, &stopping)?),
        None => None,
    };
    // The store outlives the servers, so that their calls in progress can complete.
    let (store, store_task) = open(&home, &standing, peers.as_ref(), &life).await?;
    if matches!(standing, ClusterRole::Joining(..))
        && let Err(error) = home.end_join()
    {
        life.store_shutdown().cancel();
        store_task.ended().await.map_err(RunError::Store)?;
        return Err(error.into());
    }
    let metrics = Arc::new(Metrics::default());
    let cluster = Cluster::new(store.clone(), metrics.clone());
    let store_task = store_task.ended();
    tokio::pin!(store_task);
    let here = match &peers {
        Some(peers) => {
            peers.attach(store);
            LocalRole::Member(cluster.clone(), peers.clone())
        }
        None if take_identity(&home, &cluster)? => {
            life.store_shutdown().cancel();
            store_task.await.map_err(RunError::Store)?;
            return Ok(Next::Again);
        }
        None => LocalRole::Alone(cluster.clone()),
    };
    let local = Local::new(config.clone(), life.clone(), here);
    let mut servers = serve(config, listeners.clone(), &cluster, local, own, &metrics, &stopping).await?;
    tracing::info!(socket = %config.socket.display(), data = %config.data_dir.display(), "the controller serves");
    let mut closed = false;
    let served = loop {
        tokio::select! {
            ended = &mut store_task, if !closed => {
                let asked = life.is_closing_store();
                if let (Ok(()), true) = (&ended, asked) {
                    closed = true;
                    life.store_closed();
                    continue;
                }
                stopping.cancel();
                close(&mut servers).await;
                return ended.map(|()| Next::Stop).map_err(RunError::Store);
            }
            served = first_error(&mut servers) => break served.map(|()| Next::Stop),
            () = shutdown.cancelled() => break Ok(Next::Stop),
            () = life.ends() => break Ok(Next::Again),
        }
    };
    // Everything still works during the transfer: calls are forwarded to the next leader.
    if !closed {
        hand_over(&cluster).await;
    }
    stopping.cancel();
    close(&mut servers).await;
    life.store_shutdown().cancel();
    if !closed {
        store_task.await.map_err(RunError::Store)?;
    }
    served
}

/// Transfers leadership to another voter, so that the others need not wait for an election timeout.
async fn hand_over(cluster: &Cluster) {
    let status = cluster.raft_status();
    let Some(next) = status.successor().filter(|_| status.leader == Some(status.id)) else { return };
    match tokio::time::timeout(TRANSFER_TIMEOUT, cluster.transfer_leadership(next)).await {
        Ok(Ok(())) => tracing::info!(%next, "transferred leadership"),
        Ok(Err(error)) => tracing::warn!(%next, error = error::chain(&error), "could not transfer leadership"),
        Err(_) => tracing::warn!(%next, "the leadership transfer timed out"),
    }
}

async fn open(
    home: &DataDirectory,
    standing: &ClusterRole,
    peers: Option<&Peers>,
    life: &RestartSignal,
) -> Result<(Store<ClusterState>, StoreTask), RunError> {
    let begin = if matches!(standing, ClusterRole::Joining(..)) { Begin::Joining } else { Begin::Alone };
    let config = StoreConfig { begin, peer: peers.map(|peers| peers.me().id), ..StoreConfig::new(home.dir()) };
    let shutdown = life.store_shutdown();
    Ok(match peers {
        Some(peers) => Store::open(config, peers.outbox(), shutdown).await?,
        None => Store::open(config, Alone, shutdown).await?,
    })
}

/// Sets up the transport to the other controllers.
fn start_peers(
    config: &Config,
    home: &DataDirectory,
    own: &OwnIdentity,
    joined_as: Option<String>,
    stopping: &CancellationToken,
) -> Result<Peers, RunError> {
    let identity = own.identity();
    let id = identity.peer.map(PeerId).ok_or_else(|| RunError::NoPeer(home.identity().path()))?;
    let (cluster, address) = (identity.cluster.clone(), config.advertised());
    let me = LocalPeer { id, cluster, address, protocols: config.protocols.clone() };
    let own = own.clone();
    let dial: peers::Dial = Arc::new(move |address, name| {
        let client = own.client();
        Box::pin(async move { roster_tls::connect_to(&[address], name, client).await })
    });
    let peers = Peers::new(me, dial, home.incoming(), stopping.clone());
    if let Some(address) = joined_as {
        peers.set_own_address(address);
    }
    Ok(peers)
}

/// If the store belongs to a cluster but this controller has no identity, signs one. Returns whether it did.
fn take_identity(home: &DataDirectory, cluster: &Cluster) -> Result<bool, RunError> {
    let Some(identity) = membership::local::own_identity(&cluster.read(), cluster.me())? else { return Ok(false) };
    home.identity().save(&identity).map_err(host::data_dir::DataDirError::from)?;
    Ok(true)
}

/// Creates the directory for its owner only, because specs contain users' environment variables. An existing one keeps
/// its mode.
fn private_directory(path: &std::path::Path) -> std::io::Result<()> {
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Starts the servers and background loops that run alongside the store.
async fn serve(
    config: &Config,
    listeners: Listeners,
    cluster: &Cluster,
    local: Local,
    own: Option<OwnIdentity>,
    metrics: &Arc<Metrics>,
    stopping: &CancellationToken,
) -> Result<JoinSet<Result<(), RunError>>, RunError> {
    let sessions = Arc::new(Sessions::default());
    let broker = Arc::new(Broker::new(sessions.clone(), cluster.leadership(), cluster.watch()));
    let liveness = Arc::new(match config.is_after_boot {
        false => Liveness::new(config.heartbeat),
        true => Liveness::after_boot(config.heartbeat),
    });
    let peers = match &local.here {
        LocalRole::Member(_, peers) => Some(peers.clone()),
        LocalRole::Waiting | LocalRole::Alone(_) => None,
    };
    let keys = KeyFiles::new(config.home());
    let vault = Vault::new(keys.clone(), cluster.clone(), peers.clone());
    let route_acks: Arc<RouteAcks> = Arc::default();
    let incidents = Arc::new(Incidents::new(cluster.clone(), liveness.clone()));
    let volume_moves = Arc::new(volumes::volume_moves::VolumeMoves::new(cluster.clone(), broker.clone()));
    let restores = Arc::new(volumes::restores::Restores::new(cluster.clone(), broker.clone(), volume_moves.clone()));
    let volume_copies = volumes::volume_copies::run(cluster.clone(), broker.clone());
    let found_copies = volumes::found_copies::run(cluster.clone(), broker.clone());
    let snapshots = Arc::new(volumes::snapshots::Snapshots::new(cluster.clone(), broker.clone(), config.copy_interval));
    let metric_history: Arc<MetricHistory> = Arc::default();
    let volumes = VolumesApi {
        cluster: cluster.clone(),
        broker: broker.clone(),
        volume_moves: volume_moves.clone(),
        restores: restores.clone(),
        snapshots: snapshots.clone(),
        shutdown: stopping.clone(),
    };
    let api = Api {
        metric_history: metric_history.clone(),
        volumes,
        images: ImagesApi { cluster: cluster.clone(), broker: broker.clone(), shutdown: stopping.clone() },
        peers: peers.clone(),
        cluster: cluster.clone(),
        broker: broker.clone(),
        vault: vault.clone(),
        route_acks: route_acks.clone(),
        incidents: incidents.clone(),
        watch_lock: Arc::default(),
        shutdown: stopping.clone(),
    };
    let faults = Faults::new(cluster.clone(), broker.clone());
    let reconciler = Reconciler::new(cluster.clone(), broker.clone(), metrics.clone());
    let data = volumes::data::Data::new(cluster.clone(), broker.clone());
    let written_volumes = volumes::written_volumes::run(cluster.clone(), broker.clone());
    let certificates =
        leader::certificates::run(cluster.clone(), vault.clone(), route_acks.clone(), config.orders_certificates);
    let deletions = leader::containers::run(cluster.clone(), broker.clone());
    let images = Images::new(cluster.clone(), broker.clone(), config.image_care);
    let usage: Arc<UsageStore> = Arc::default();
    let data_dir = config.home().dir().to_owned();
    let checks = ChecksApi {
        cluster: cluster.clone(),
        broker: broker.clone(),
        peers: peers.clone(),
        data_dir: data_dir.clone(),
    };
    let initial_generations = Arc::new(dispatch::InitialGenerations::default());
    let dispatcher = Dispatcher {
        cluster: cluster.clone(),
        sessions: sessions.clone(),
        broker,
        liveness: liveness.clone(),
        proposals: Arc::default(),
        initial_generations: initial_generations.clone(),
        rounds: Rounds::new(config.heartbeat),
        overviews: Arc::default(),
        route_acks,
        usage: usage.clone(),
        incidents: incidents.clone(),
        search_locks: Arc::default(),
        checked_architectures: images.checked_architectures(),
        vault: vault.clone(),
        shutdown: stopping.clone(),
    };
    let of_cluster = ClusterApi {
        cluster: cluster.clone(),
        peers: peers.clone(),
        shutdown: stopping.clone(),
        vault: vault.clone(),
        rotation: Arc::default(),
    };
    let protocols = config.protocols.clone();
    let enroll = EnrollApi { cluster: cluster.clone(), sessions: sessions.clone(), protocols };
    let raft = peers.as_ref().map(|peers| peers.service(keys, data_dir));
    let ways_in = Middleware {
        auth: AuthLayer::new(cluster.watch(), own.clone()),
        forward: peers.clone().map(|peers| Forward::new(cluster.leadership(), Arc::new(peers))),
    };
    let services =
        Services::new(Apis { api, dispatcher, cluster: of_cluster, checks, enroll, raft, local }, ways_in).await?;

    let mut servers = JoinSet::new();
    let until_stopped = |work: futures::future::BoxFuture<'static, ()>| {
        let stopping = stopping.clone();
        async move {
            stopping.run_until_cancelled_owned(work).await;
            Ok(())
        }
    };
    servers.spawn(until_stopped(Box::pin(initial_generations.record(cluster.clone()))));

    servers.spawn(until_stopped(Box::pin(reconciler.run())));
    let backups = membership::backups::run(cluster.clone(), vault.clone(), config.home().backups());
    servers.spawn(until_stopped(Box::pin(backups)));
    servers.spawn(until_stopped(Box::pin(certificates)));
    servers.spawn(until_stopped(Box::pin(vault.keep())));
    servers.spawn(until_stopped(Box::pin(faults.run())));
    servers.spawn(until_stopped(Box::pin(data.run())));
    servers.spawn(until_stopped(Box::pin(volume_moves.run())));
    servers.spawn(until_stopped(Box::pin(restores.run())));
    servers.spawn(until_stopped(Box::pin(volume_copies)));
    servers.spawn(until_stopped(Box::pin(found_copies)));
    servers.spawn(until_stopped(Box::pin(snapshots.run())));
    servers.spawn(until_stopped(Box::pin(deletions)));
    servers.spawn(until_stopped(Box::pin(written_volumes)));
    servers.spawn(until_stopped(Box::pin(images.run())));
    servers
        .spawn(until_stopped(Box::pin(Autoscaler::new(cluster.clone(), usage.clone(), metric_history.clone()).run())));
    servers.spawn(until_stopped(Box::pin(NodeLoad::new(cluster.clone(), usage).run())));
    servers.spawn(until_stopped(Box::pin(async move { incidents.run().await })));
    let watched = cluster.clone();
    servers.spawn(until_stopped(Box::pin(async move { liveness.monitor_nodes(&watched).await })));
    if let Some(peers) = peers {
        let (followed, file) = (peers.clone(), config.home().interface_file());
        servers.spawn(until_stopped(Box::pin(async move { membership::own_address::follow(&followed, &file).await })));
        if let Some(discovery) = Discovery::new(config, cluster.clone(), peers.clone()) {
            servers.spawn(until_stopped(Box::pin(discovery.run())));
        }
        let membership = Membership::new(cluster.clone(), peers);
        servers.spawn(until_stopped(Box::pin(membership.run())));
    }
    let Listeners { unix, tcp, metrics: scrapes } = listeners;
    let (on_unix, token) = (services.clone(), stopping.clone());
    servers.spawn(async move { Ok(on_unix.on_unix(unix, token).await?) });
    if let Some(tcp) = tcp {
        let token = stopping.clone();
        match own {
            Some(own) => {
                let connections = Connections::default();
                let fresh = security::renewal::run_renewal(own.clone(), cluster.clone(), connections.clone());
                servers.spawn(until_stopped(Box::pin(fresh)));
                let cluster = cluster.clone();
                servers.spawn(async move { Ok(services.on_tls(tcp, own, connections, cluster, token).await?) });
            }
            None => {
                servers.spawn(async move { Ok(services.on_tcp(tcp, token).await?) });
            }
        }
    }
    if let Some(scrapes) = scrapes {
        let served = server::scrape::serve(
            scrapes,
            metrics.clone(),
            cluster.clone(),
            sessions,
            metric_history,
            stopping.clone(),
        );
        servers.spawn(async move { served.await.map_err(RunError::Metrics) });
    }
    Ok(servers)
}

/// Returns the first server error. Never returns while all servers keep running.
async fn first_error(servers: &mut JoinSet<Result<(), RunError>>) -> Result<(), RunError> {
    while let Some(ended) = servers.join_next().await {
        match ended {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return Err(error),
            Err(panicked) => std::panic::resume_unwind(panicked.into_panic()),
        }
    }
    std::future::pending().await
}

/// Waits for the servers' calls to finish, and aborts them after the grace period.
async fn close(servers: &mut JoinSet<Result<(), RunError>>) {
    let closed = tokio::time::timeout(SHUTDOWN_TIMEOUT, async {
        while let Some(ended) = servers.join_next().await {
            if let Ok(Err(error)) = ended {
                tracing::warn!(error = error::chain(&error), "a server did not shut down cleanly");
            }
        }
    });
    if closed.await.is_err() {
        tracing::warn!("aborting calls that are still in progress");
        servers.shutdown().await;
    }
}
