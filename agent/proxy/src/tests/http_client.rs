//! A client with one connection.

use std::convert::Infallible;

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, Full, StreamBody, combinators::BoxBody};
use hyper::{
    body::{Frame, Incoming},
    client::conn::{http1, http2},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::mpsc,
};
use tokio_stream::{StreamExt, wrappers::UnboundedReceiverStream};

use super::*;

pub(super) type Body = BoxBody<Bytes, Infallible>;

pub(super) enum Client {
    Http1(http1::SendRequest<Body>),
    Http2(http2::SendRequest<Body>),
}

#[derive(Debug)]
pub(super) struct Answer {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) text: String,
    pub(super) trailers: HeaderMap,
}

pub(super) fn request(path: &str, headers: &[(&str, &str)]) -> Request<Body> {
    let mut request = Request::get(path);
    if !headers.iter().any(|(name, _)| *name == "host") {
        request = request.header("host", HOST);
    }
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    request.body(Body::default()).unwrap()
}

pub(super) fn post(path: &str, text: &str) -> Request<Body> {
    let mut request = request(path, &[]).map(|_| Full::from(text.to_owned()).boxed());
    *request.method_mut() = http::Method::POST;
    request
}

/// The request's body lasts until the sender is dropped.
pub(super) fn streaming(request: Request<Body>) -> (Request<Body>, mpsc::UnboundedSender<Frame<Bytes>>) {
    let (sender, receiver) = mpsc::unbounded_channel();
    (request.map(|_| StreamBody::new(UnboundedReceiverStream::new(receiver).map(Ok)).boxed()), sender)
}

pub(super) async fn next_data(response: &mut Response<Incoming>) -> Bytes {
    soon(response.frame()).await.unwrap().unwrap().into_data().unwrap()
}

impl Client {
    pub(super) async fn http1(address: SocketAddr) -> Self {
        Self::over(TcpStream::connect(address).await.unwrap(), false).await
    }

    pub(super) async fn http2(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        Self::over(stream, true).await
    }

    pub(super) async fn both(address: SocketAddr) -> [Self; 2] {
        [Self::http1(address).await, Self::http2(address).await]
    }

    pub(super) async fn over(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, is_http2: bool) -> Self {
        if is_http2 {
            let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
            tokio::spawn(connection);
            Self::Http2(sender)
        } else {
            let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.unwrap();
            tokio::spawn(connection);
            Self::Http1(sender)
        }
    }

    /// Sends the request, and returns the task that waits for the response's head.
    pub(super) async fn begin(&mut self, mut request: Request<Body>) -> Pending {
        match self {
            Self::Http1(sender) => {
                soon(sender.ready()).await.unwrap();
                Pending(tokio::spawn(sender.send_request(request)))
            }
            Self::Http2(sender) => {
                let host = request.headers_mut().remove("host").unwrap();
                *request.uri_mut() = format!("http://{}{}", host.to_str().unwrap(), request.uri()).parse().unwrap();
                Pending(tokio::spawn(sender.send_request(request)))
            }
        }
    }

    pub(super) async fn send(&mut self, request: Request<Body>) -> Answer {
        self.begin(request).await.answer().await
    }

    pub(super) async fn get(&mut self, path: &str) -> Answer {
        self.send(request(path, &[])).await
    }

    /// The numbers of the mocks that answer so many requests in a row.
    pub(super) async fn replicas(&mut self, count: usize) -> String {
        let mut replicas = String::new();
        for _ in 0..count {
            replicas += self.get("/").await.header("x-replica");
        }
        replicas
    }

    pub(super) fn is_closed(&self) -> bool {
        match self {
            Self::Http1(sender) => sender.is_closed(),
            Self::Http2(sender) => sender.is_closed(),
        }
    }
}

pub(super) struct Pending(pub(super) tokio::task::JoinHandle<hyper::Result<Response<Incoming>>>);

impl Pending {
    pub(super) async fn head(self) -> Response<Incoming> {
        soon(self.0).await.unwrap().unwrap()
    }

    pub(super) async fn answer(self) -> Answer {
        Answer::read(self.head().await).await
    }
}

impl Answer {
    pub(super) async fn read(response: Response<Incoming>) -> Self {
        let (head, body) = response.into_parts();
        let body = soon(body.collect()).await.unwrap();
        let trailers = body.trailers().cloned().unwrap_or_default();
        let text = String::from_utf8(body.to_bytes().into()).unwrap();
        Self { status: head.status, headers: head.headers, text, trailers }
    }

    /// Empty if it is absent.
    pub(super) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    /// The values with which a mock has received the header.
    pub(super) fn received(&self, name: &str) -> Vec<&str> {
        self.text.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(": ")).collect()
    }
}
