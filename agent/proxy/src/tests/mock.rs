//! A replica that speaks HTTP/1 and HTTP/2.
//!
//! It echoes the body for `/echo`, holds `/wait` until it is released, and otherwise responds with the request's head.

use std::sync::atomic::{AtomicU16, AtomicUsize, Ordering::SeqCst};

use http::{Request, Response};
use http_body_util::{BodyExt, Either, Full};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use tokio::sync::Semaphore;
use tokio_util::task::TaskTracker;

use super::*;

pub(super) struct Mock {
    pub(super) backend: Backend,
    shared: Arc<Shared>,
}

struct Shared {
    number: u8,
    status: AtomicU16,
    accepted: AtomicUsize,
    requests: AtomicUsize,
    connections: TaskTracker,
    waiting: TaskTracker,
    released: Semaphore,
}

impl Mock {
    pub(super) async fn start(number: u8) -> Self {
        Self::start_on(bind(number), 200)
    }

    pub(super) fn start_on((socket, backend): (TcpSocket, Backend), max_streams: u32) -> Self {
        let listener = socket.listen(1024).unwrap();
        let shared = Arc::new(Shared {
            number: backend.address.octets()[3],
            status: 200.into(),
            accepted: 0.into(),
            requests: 0.into(),
            connections: TaskTracker::new(),
            waiting: TaskTracker::new(),
            released: Semaphore::new(0),
        });
        let mock = Self { backend, shared: shared.clone() };
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                shared.accepted.fetch_add(1, SeqCst);
                let own = shared.clone();
                shared.connections.spawn(async move {
                    let mut builder = auto::Builder::new(TokioExecutor::new());
                    builder.http2().max_concurrent_streams(max_streams).max_header_list_size(1 << 20);
                    let service = service_fn(move |request| respond(own.clone(), request));
                    builder.serve_connection(TokioIo::new(stream), service).await
                });
            }
        });
        mock
    }

    pub(super) fn set_status(&self, status: u16) {
        self.shared.status.store(status, SeqCst);
    }

    pub(super) fn release(&self, count: usize) {
        self.shared.released.add_permits(count);
    }

    pub(super) fn accepted(&self) -> usize {
        self.shared.accepted.load(SeqCst)
    }

    pub(super) fn requests(&self) -> usize {
        self.shared.requests.load(SeqCst)
    }

    pub(super) fn connections(&self) -> usize {
        self.shared.connections.len()
    }

    pub(super) async fn until_waiting(&self, count: usize) {
        until(&format!("{count} requests wait"), || self.shared.waiting.len() == count).await;
    }
}

async fn respond(
    shared: Arc<Shared>,
    request: Request<Incoming>,
) -> hyper::Result<Response<Either<Incoming, Full<bytes::Bytes>>>> {
    shared.requests.fetch_add(1, SeqCst);
    let response = Response::builder().status(shared.status.load(SeqCst)).header("x-replica", u16::from(shared.number));
    let (head, body) = request.into_parts();
    if head.uri.path() == "/echo" {
        return Ok(response.body(Either::Left(body)).unwrap());
    }
    let body = body.collect().await?.to_bytes();
    if head.uri.path() == "/wait" {
        shared.waiting.track_future(shared.released.acquire()).await.unwrap().forget();
    }
    let mut text = format!("{} {} {:?}\n", head.method, head.uri, head.version);
    for (name, value) in &head.headers {
        text += &format!("{name}: {}\n", value.to_str().unwrap());
    }
    text += &format!("body: {}\n", String::from_utf8_lossy(&body));
    Ok(response.body(Either::Right(text.into())).unwrap())
}
