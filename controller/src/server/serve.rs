//! The gRPC server: the same services on the unix socket and on TCP, with per-connection limits.

use std::{sync::Arc, time::Duration};

use roster_proto::wire::{
    self, builds_server::BuildsServer, checks_server::ChecksServer, cluster_server::ClusterServer,
    containers_server::ContainersServer, control_server::ControlServer, dispatch_server::DispatchServer,
    enroll_server::EnrollServer, faults_server::FaultsServer, files_server::FilesServer,
    inventory_server::InventoryServer, library_server::LibraryServer, live_server::LiveServer,
    local_server::LocalServer, networks_server::NetworksServer, raft_server::RaftServer,
    scheduler_server::SchedulerServer, volumes_server::VolumesServer,
};
use tokio_util::sync::CancellationToken;
use tonic::{
    service::Routes,
    transport::{Server, server::Router},
};
use tower::{
    layer::util::{Identity, Stack},
    util::{Either, MapResponseLayer, option_layer},
};

use crate::{
    api::Api,
    cluster::Cluster,
    dispatch::Dispatcher,
    host::listen::UnixSocket,
    membership::{api::ClusterApi, checks::ChecksApi, enroll::EnrollApi, local::Local},
    peers::RaftService,
    rpc::{forward::Forward, status::retry_elsewhere},
    security::{
        auth::{self, AuthLayer, Connections},
        identity::OwnIdentity,
    },
    server::trace::TraceLayer,
};

/// The largest message that a caller or an agent may send: a stack, a batch of statuses, a chunk of an archive or of a
/// log.
pub const MAX_MESSAGE: usize = 4 * 1024 * 1024;
/// The largest message from an anonymous caller: a token, a signing request and a name.
const MAX_ENROLMENT: usize = 32 * 1024;
/// Maximum streams per connection. An agent has one for each log that is followed on its node.
const MAX_STREAMS: u32 = 8_192;
/// Flow control window per stream, in bytes: how far a sender may be ahead of a slow reader.
const STREAM_WINDOW: u32 = 512 * 1024;
/// Flow control window per connection, large enough never to be the limit. Otherwise a few responses with slow readers
/// would block the agent's session, and its heartbeats, on the same connection.
const CONNECTION_WINDOW: u32 = (1 << 31) - 1;
/// The largest message between controllers: the largest command plus Raft's overhead.
const MAX_RAFT_MESSAGE: usize = 16 * 1024 * 1024;
const MAX_HEADERS: u32 = 16 * 1024;
/// Streams reset before they were accepted; more end the connection (the rapid-reset attack, CVE-2023-44487).
const MAX_PENDING_RESETS: usize = 64;
const KEEPALIVE: Duration = Duration::from_secs(20);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);

const NO_CLUSTER: &str = "this controller is in no cluster yet: `rctl cluster init` or `rctl cluster join TOKEN \
                          --controller`. If this host's cluster has lost its controllers, see `rctl cluster restore --help`";

/// All gRPC services. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Services {
    routes: Routes,
    middleware: Middleware,
}

/// The implementations of the services.
pub(crate) struct Apis {
    pub(crate) api: Api,
    pub(crate) dispatcher: Dispatcher,
    pub(crate) cluster: ClusterApi,
    pub(crate) checks: ChecksApi,
    pub(crate) enroll: EnrollApi,
    pub(crate) raft: Option<RaftService>,
    pub(crate) local: Local,
}

/// The layers that every call passes through, in this order.
#[derive(Clone, Debug)]
pub(crate) struct Middleware {
    pub(crate) auth: AuthLayer,
    /// `None`: there are no other controllers.
    pub(crate) forward: Option<Forward>,
}

type Layers = Stack<
    MapResponseLayer<fn(HttpResponse) -> HttpResponse>,
    Stack<Either<Forward, Identity>, Stack<AuthLayer, Stack<TraceLayer, Identity>>>,
>;
type HttpResponse = http::Response<tonic::body::Body>;

#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error("the descriptors for gRPC reflection are broken: this build is unusable")]
    Reflection(#[from] tonic_reflection::server::Error),
    #[error("cannot continue to serve calls")]
    Transport(#[from] tonic::transport::Error),
}

impl Services {
    pub(crate) async fn new(apis: Apis, middleware: Middleware) -> Result<Self, ServeError> {
        let Apis { api, dispatcher, cluster, checks, enroll, raft, local } = apis;
        let containers = ContainersServer::new(api.clone()).max_decoding_message_size(MAX_MESSAGE);
        let live = LiveServer::new(api.clone()).max_decoding_message_size(MAX_MESSAGE);
        let files = FilesServer::new(api.clone()).max_decoding_message_size(MAX_MESSAGE);
        let networks = NetworksServer::new(api.clone()).max_decoding_message_size(MAX_MESSAGE);
        let volumes = VolumesServer::new(api.volumes.clone()).max_decoding_message_size(MAX_MESSAGE);
        let builds = BuildsServer::new(api.images.clone()).max_decoding_message_size(MAX_MESSAGE);
        let faults = FaultsServer::new(api.clone()).max_decoding_message_size(MAX_MESSAGE);
        let scheduler = SchedulerServer::new(api.clone()).max_decoding_message_size(MAX_MESSAGE);
        let library = LibraryServer::new(api.images.clone()).max_decoding_message_size(MAX_MESSAGE);
        let inventory = InventoryServer::new(api.clone());
        let control = ControlServer::new(api).max_decoding_message_size(MAX_MESSAGE);
        let dispatch = DispatchServer::new(dispatcher).max_decoding_message_size(MAX_MESSAGE);
        let (health, health_service) = tonic_health::server::health_reporter();
        // The store leads and is replayed before anything is served.
        health.set_serving::<ControlServer<Api>>().await;
        health.set_serving::<DispatchServer<Dispatcher>>().await;
        let reflection = tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(wire::DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            .build_v1()?;
        let mut routes = Routes::builder();
        routes.add_service(control).add_service(dispatch).add_service(health_service).add_service(reflection);
        routes.add_service(containers).add_service(live).add_service(networks).add_service(volumes).add_service(files);
        routes
            .add_service(builds)
            .add_service(library)
            .add_service(faults)
            .add_service(scheduler)
            .add_service(inventory);
        routes.add_service(ClusterServer::new(cluster)).add_service(ChecksServer::new(checks));
        routes.add_service(EnrollServer::new(enroll).max_decoding_message_size(MAX_ENROLMENT));
        routes.add_service(LocalServer::new(local).max_decoding_message_size(MAX_MESSAGE));
        if let Some(raft) = raft {
            routes.add_service(RaftServer::new(raft).max_decoding_message_size(MAX_RAFT_MESSAGE));
        }
        Ok(Self { routes: routes.routes(), middleware })
    }

    /// The services of a controller that waits for `init`, `join` or `restore`. Other calls are refused with an
    /// explanation.
    pub(crate) async fn waiting(local: Local) -> Result<Self, ServeError> {
        let (health, health_service) = tonic_health::server::health_reporter();
        health.set_serving::<LocalServer<Local>>().await;
        let mut routes = Routes::builder();
        routes.add_service(LocalServer::new(local).max_decoding_message_size(MAX_MESSAGE)).add_service(health_service);
        let refuse = || async { retry_elsewhere(NO_CLUSTER).into_http::<tonic::body::Body>() };
        let router = routes.routes().into_axum_router().fallback(refuse);
        let middleware = Middleware { auth: AuthLayer::without_state(), forward: None };
        Ok(Self { routes: router.into(), middleware })
    }

    pub(crate) async fn on_unix(self, socket: Arc<UnixSocket>, shutdown: CancellationToken) -> Result<(), ServeError> {
        let connections = Box::pin(auth::local_connections(&socket));
        Ok(self.router().serve_with_incoming_shutdown(connections, shutdown.cancelled_owned()).await?)
    }

    pub(crate) async fn on_tcp(
        self,
        listener: Arc<tokio::net::TcpListener>,
        shutdown: CancellationToken,
    ) -> Result<(), ServeError> {
        let open = listener.local_addr().is_ok_and(|address| address.ip().is_loopback());
        if !open {
            tracing::warn!("connections to --listen are refused: this controller is not in a cluster yet");
            shutdown.run_until_cancelled(auth::reject_connections(&listener)).await;
            return Ok(());
        }
        let connections = Box::pin(auth::plain_connections(&listener));
        Ok(self.router().serve_with_incoming_shutdown(connections, shutdown.cancelled_owned()).await?)
    }

    pub(crate) async fn on_tls(
        self,
        listener: Arc<tokio::net::TcpListener>,
        own: OwnIdentity,
        connections: Connections,
        cluster: Cluster,
        shutdown: CancellationToken,
    ) -> Result<(), ServeError> {
        let connections = Box::pin(auth::tls_connections(listener, own, connections, cluster));
        Ok(self.router().serve_with_incoming_shutdown(connections, shutdown.cancelled_owned()).await?)
    }

    fn router(self) -> Router<Layers> {
        Server::builder()
            .max_concurrent_streams(MAX_STREAMS)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_frame_size(roster_tls::MAX_FRAME_BYTES)
            .http2_max_header_list_size(MAX_HEADERS)
            .http2_max_pending_accept_reset_streams(Some(MAX_PENDING_RESETS))
            .http2_keepalive_interval(Some(KEEPALIVE))
            .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
            .layer(TraceLayer)
            .layer(self.middleware.auth)
            .layer(option_layer(self.middleware.forward))
            .layer(MapResponseLayer::new(with_date as _))
            .add_routes(self.routes)
    }
}

/// Clients compute ages from the `date` header. hyper caches its own, which stands still after the clock is set back.
fn with_date(mut response: HttpResponse) -> HttpResponse {
    let date = httpdate::fmt_http_date(std::time::SystemTime::now());
    response.headers_mut().insert(http::header::DATE, date.parse().expect("a date is visible ASCII"));
    response
}
