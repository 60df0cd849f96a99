//! Mock controllers for the layer's tests: servers on loopback that record the calls they receive.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicUsize},
    },
    time::SystemTime,
};

use roster_model::id::PeerId;
use roster_proto::wire::control_client::ControlClient;
use tokio::sync::Notify;
use tokio_stream::StreamExt;
use tokio_util::sync::CancellationToken;
use tonic::{Streaming, transport::Channel};

use super::*;

/// Length of a stream that its reader never drains.
const ENDLESS: usize = 1_000_000;

/// The calls that a peer's services received, and how they behave.
#[derive(Debug, Default)]
pub(super) struct Behaviour {
    /// Request ids and callers of the changes received, in order.
    asked: Mutex<Vec<(String, String)>>,
    /// While set, changes are accepted but never answered.
    pub(super) stuck: AtomicBool,
    pub(super) arrived: Notify,
    pub(super) sent: AtomicUsize,
    pub(super) gone: Notify,
}

#[derive(Clone, Debug)]
pub(super) struct Peer {
    pub(super) address: SocketAddr,
    pub(super) leadership: watch::Sender<Leadership>,
    pub(super) service: Arc<Behaviour>,
    pub(super) stop: CancellationToken,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Addresses {
    pub(super) known: Arc<Mutex<BTreeMap<u64, SocketAddr>>>,
    removed: Arc<AtomicBool>,
}

impl Peers for Addresses {
    fn connect(&self, peer: u64) -> BoxFuture<'static, Result<Channel, Unreachable>> {
        let address = self.known.lock().unwrap().get(&peer).copied();
        Box::pin(async move {
            let address = address.ok_or(Unreachable::NoAddress(peer))?;
            let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("an address");
            endpoint.connect().await.map_err(|error| Unreachable::Connect {
                name: format!("c{peer}"),
                address: address.to_string(),
                reason: chain(&error),
            })
        })
    }

    fn failed(&self, _peer: u64) {}

    fn refused(&self, answer: &Status) {
        if answer.metadata().contains_key(call::REMOVED) {
            self.removed.store(true, Ordering::Relaxed);
        }
    }

    fn leaderless_since(&self) -> Option<SystemTime> {
        Some(SystemTime::UNIX_EPOCH + Duration::from_secs(7))
    }

    fn history_problem(&self) -> Option<String> {
        None
    }

    fn is_removed(&self) -> bool {
        self.removed.load(Ordering::Relaxed)
    }
}

pub(super) fn leads(leader: Option<u64>, term: u64, own: u64) -> Leadership {
    Leadership { leader: leader.map(PeerId), term, is_self: leader == Some(own) }
}

/// Starts peers 1 to `count`, with no leader yet.
pub(super) async fn peers(count: u64) -> Vec<Peer> {
    let addresses = Addresses::default();
    let mut peers = Vec::new();
    for id in 1..=count {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("loopback");
        let address = listener.local_addr().expect("bound");
        addresses.known.lock().unwrap().insert(id, address);
        let (leadership, seen) = watch::channel(leads(None, 1, id));
        let service = Arc::new(Behaviour::default());
        let stop = CancellationToken::new();
        let routes = Routes::from(axum::Router::new().fallback(answer).with_state(service.clone()));
        let auth = tower::util::MapRequestLayer::new(|mut request: Request<Body>| {
            let forwarded = request.headers().get(call::FORWARDED_FOR).map(|who| who.to_str().unwrap().to_owned());
            let origin =
                Origin { forwarded: forwarded.is_some(), caller: forwarded.unwrap_or_else(|| "admin/ann".to_owned()) };
            request.extensions_mut().insert(origin);
            request
        });
        let server = Server::builder()
            .layer(auth)
            .layer(Forward::new(seen, Arc::new(addresses.clone())))
            .add_routes(routes)
            .serve_with_incoming(tokio_stream::wrappers::TcpListenerStream::new(listener));
        // Killed instead of shut down gracefully, so that its connections break.
        tokio::spawn(stop.clone().run_until_cancelled_owned(server));
        peers.push(Peer { address, leadership, service, stop });
    }
    peers
}

pub(super) fn elect(peers: &[Peer], leader: u64, term: u64) {
    for (id, peer) in (1..).zip(peers) {
        peer.leadership.send_replace(leads(Some(leader), term, id));
    }
}

impl Peer {
    pub(super) async fn client(&self) -> ControlClient<Channel> {
        let endpoint = Endpoint::from_shared(format!("http://{}", self.address)).expect("an address");
        let channel = within("a connection", endpoint.connect()).await.expect("it listens");
        ControlClient::new(channel).max_decoding_message_size(8 << 20)
    }

    pub(super) fn asked(&self) -> Vec<(String, String)> {
        self.service.asked.lock().unwrap().clone()
    }
}

/// The services behind the layer, for any method.
async fn answer(
    axum::extract::State(service): axum::extract::State<Arc<Behaviour>>,
    request: axum::extract::Request,
) -> Response<Body> {
    let method = request.uri().path().rsplit('/').next().unwrap_or_default().to_owned();
    match method.as_str() {
        "Scale" | "RemoveStack" => {
            let mut grpc =
                tonic::server::Grpc::new(ProstCodec::default()).apply_max_message_size_config(Some(8 << 20), None);
            grpc.unary(tower::service_fn(move |request| change(service.clone(), request)), request).await
        }
        "CreateToken" => {
            let mut grpc = tonic::server::Grpc::new(ProstCodec::default());
            grpc.unary(tower::service_fn(move |request| change(service.clone(), request)), request).await
        }
        "Logs" => {
            let mut grpc = tonic::server::Grpc::new(ProstCodec::default());
            grpc.server_streaming(tower::service_fn(move |request| lines(service.clone(), request)), request).await
        }
        "LoadImage" => {
            let mut grpc = tonic::server::Grpc::new(ProstCodec::default());
            grpc.streaming(tower::service_fn(echo), request).await
        }
        _ => Status::unimplemented(method).into_http(),
    }
}

/// Responds with the number of bytes received. A service named `refused` is refused.
async fn change(
    service: Arc<Behaviour>,
    request: tonic::Request<wire::ScaleRequest>,
) -> Result<tonic::Response<wire::ChangeResponse>, Status> {
    let text = |key: &str| request.metadata().get(key).map_or("", |value| value.to_str().unwrap()).to_owned();
    service.asked.lock().unwrap().push((text(call::REQUEST_ID), text(call::FORWARDED_FOR)));
    service.arrived.notify_one();
    if service.stuck.load(Ordering::SeqCst) {
        std::future::pending::<()>().await;
    }
    if request.get_ref().replicas.contains_key("refused") {
        let mut status =
            Status::with_details(Code::FailedPrecondition, "not like this: Überlauf", vec![1, 2, 3].into());
        status.metadata_mut().insert("x-why", MetadataValue::from_static("because"));
        return Err(status);
    }
    let bytes: usize = request.get_ref().replicas.keys().map(String::len).sum();
    let mut response = tonic::Response::new(wire::ChangeResponse { version: bytes as u64, notes: Vec::new() });
    response.metadata_mut().insert("x-asked-with", request.metadata().get("x-extra").cloned().expect("the extra"));
    Ok(response)
}

/// Streams lines endlessly.
async fn lines(
    service: Arc<Behaviour>,
    _request: tonic::Request<wire::LogsRequest>,
) -> Result<tonic::Response<ReceiverStream<Result<wire::LogLine, Status>>>, Status> {
    let (lines, stream) = mpsc::channel(1);
    tokio::spawn(async move {
        for nanos in 0..ENDLESS {
            let line = wire::LogLine { nanos: nanos as u64, line: vec![b'.'; 1024].into(), ..Default::default() };
            if lines.send(Ok(line)).await.is_err() {
                service.gone.notify_one();
                return;
            }
            service.sent.fetch_add(1, Ordering::SeqCst);
        }
    });
    Ok(tonic::Response::new(ReceiverStream::new(stream)))
}

/// Echoes every part until the caller finishes, then returns an error.
async fn echo(
    request: tonic::Request<Streaming<wire::LoadImageRequest>>,
) -> Result<tonic::Response<impl tokio_stream::Stream<Item = Result<wire::LoadImageRequest, Status>>>, Status> {
    let end = tokio_stream::once(Err(Status::data_loss("the end")));
    Ok(tonic::Response::new(request.into_inner().chain(end)))
}
