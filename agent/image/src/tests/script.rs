//! A mock registry on loopback with scripted responses, which imitates the quirks of real ones.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Mutex},
    time::{Duration, SystemTime},
};

use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, Request, StatusCode, header},
    response::Response,
    serve::Listener,
};
use bytes::Bytes;
use futures::StreamExt;
use roster_tls::{Authority, Identity, KeyAndRequest, Role, Subject};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use super::build::{ImageSource, MANIFEST, gzip};
use crate::digest::Digest;

/// The first byte of every TLS connection.
const HANDSHAKE: u8 = 0x16;

/// Status, media type and content.
type Answer = (StatusCode, String, Bytes);
/// Part of a path, status and headers.
type Refusal = (&'static str, StatusCode, Vec<(HeaderName, String)>);

#[derive(Default)]
pub(super) struct Script {
    /// Responses by path.
    pub(super) answers: HashMap<String, Answer>,
    /// Cuts every blob response after this many bytes, as a proxy timeout does.
    pub(super) cut: Option<usize>,
    pub(super) ignores_ranges: bool,
    /// Requires a bearer token, and also acts as the token server.
    pub(super) wants_token: bool,
    /// Responses that are sent first, in order, to requests whose path contains the given text.
    pub(super) first: Mutex<VecDeque<Refusal>>,
    /// Path and range of each request: see [`Self::asked`].
    pub(super) log: Mutex<Vec<String>>,
}

impl Script {
    pub(super) fn blob(&mut self, digest: &Value, bytes: &[u8]) {
        let path = format!("/v2/web/blobs/{}", digest.as_str().unwrap());
        let answer = (StatusCode::OK, "application/octet-stream".to_owned(), Bytes::copy_from_slice(bytes));
        self.answers.insert(path, answer);
    }

    pub(super) fn manifest(&mut self, reference: &str, bytes: impl Into<Vec<u8>>, media_type: &str) {
        let path = format!("/v2/web/manifests/{reference}");
        self.answers.insert(path, (StatusCode::OK, media_type.to_owned(), bytes.into().into()));
    }

    /// Adds an image's blobs and manifest, and returns the manifest.
    pub(super) fn image(&mut self, source: &ImageSource) -> Value {
        let descriptor = |bytes: &[u8], kind: &str| {
            let media_type = format!("application/vnd.oci.image.{kind}");
            json!({"mediaType": media_type, "digest": Digest::of(bytes).to_string(), "size": bytes.len()})
        };
        let config = source.config_bytes();
        let layers: Vec<Vec<u8>> = source.layers.iter().map(|layer| gzip(layer)).collect();
        let listed: Vec<Value> = layers.iter().map(|layer| descriptor(layer, "layer.v1.tar+gzip")).collect();
        let manifest = json!({
            "schemaVersion": 2, "mediaType": MANIFEST,
            "config": descriptor(&config, "config.v1+json"), "layers": listed,
        });
        self.blob(&manifest["config"]["digest"], &config);
        for (layer, bytes) in listed.iter().zip(&layers) {
            self.blob(&layer["digest"], bytes);
        }
        self.manifest("latest", manifest.to_string(), MANIFEST);
        manifest
    }

    /// Starts serving. Returns the image's name.
    pub(super) async fn serve(self) -> (String, Arc<Self>) {
        self.serve_at("127.0.0.1:0").await
    }

    pub(super) async fn serve_at(self, address: &str) -> (String, Arc<Self>) {
        let listener = TcpListener::bind(address).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        self.serve_on(listener, &address)
    }

    /// Serves over TLS with an untrusted certificate. The first `ignored` connections get no response.
    pub(super) async fn serve_by_tls(self, address: &str, ignored: usize) -> (String, Arc<Self>) {
        let listener = Tls::bind(address, ignored).await;
        let address = listener.socket.local_addr().unwrap().to_string();
        self.serve_on(listener, &address)
    }

    fn serve_on<L: Listener>(self, listener: L, address: &str) -> (String, Arc<Self>)
    where
        L::Addr: std::fmt::Debug,
    {
        let script = Arc::new(self);
        let (shared, host) = (script.clone(), address.to_owned());
        let app = axum::Router::new().fallback(move |request: Request<Body>| {
            let (script, host) = (shared.clone(), host.clone());
            async move { script.answer(request.uri().path(), request.headers(), &host) }
        });
        tokio::spawn(async move { axum::serve(listener, app).await });
        (format!("{address}/web"), script)
    }

    /// The requests whose path contains `what`.
    pub(super) fn asked(&self, what: &str) -> Vec<String> {
        self.log.lock().unwrap().iter().filter(|line| line.contains(what)).cloned().collect()
    }

    fn answer(&self, path: &str, headers: &HeaderMap, host: &str) -> Response {
        let range = headers.get(header::RANGE).map(|range| range.to_str().unwrap()).unwrap_or_default();
        self.log.lock().unwrap().push(format!("{path} {range}").trim_end().to_owned());
        if headers.get(header::AUTHORIZATION).is_some_and(|value| value.as_bytes().starts_with(b"Basic")) {
            self.log.lock().unwrap().push("with a password".to_owned());
        }
        let mut response = Response::builder();
        let mut first = self.first.lock().unwrap();
        if first.front().is_some_and(|(what, ..)| path.contains(what)) {
            let (_, status, headers) = first.pop_front().unwrap();
            for (name, value) in headers {
                response = response.header(name, value);
            }
            return response.status(status).body(Body::empty()).unwrap();
        }
        if path == "/token" {
            return response.body(r#"{"access_token":"abc","expires_in":300}"#.into()).unwrap();
        }
        let is_authorized = headers.get(header::AUTHORIZATION).is_some_and(|value| value == "Bearer abc");
        if self.wants_token && !is_authorized {
            let realm = format!(r#"Bearer realm="http://{host}/token",service="here""#);
            let response = response.status(StatusCode::UNAUTHORIZED).header(header::WWW_AUTHENTICATE, realm);
            return response.body(Body::empty()).unwrap();
        }
        if path == "/v2/" {
            return response.body(Body::empty()).unwrap();
        }
        let Some((status, media_type, content)) = self.answers.get(path) else {
            return response.status(StatusCode::NOT_FOUND).body(Body::empty()).unwrap();
        };
        let mut content = content.clone();
        response = response.status(*status).header(header::CONTENT_TYPE, media_type);
        if let Some(begin) = range.strip_prefix("bytes=").filter(|_| !self.ignores_ranges) {
            let begin: usize = begin.trim_end_matches('-').parse().unwrap();
            let whole = content.len();
            content = content.slice(begin..);
            let range = format!("bytes {begin}-{}/{whole}", whole - 1);
            response = response.status(StatusCode::PARTIAL_CONTENT).header(header::CONTENT_RANGE, range);
        }
        let cut = self.cut.filter(|cut| path.contains("/blobs/") && *cut < content.len());
        let sent = content.slice(..cut.unwrap_or(content.len()));
        let pieces = sent.chunks(sent.len().div_ceil(3).max(1)).map(Bytes::copy_from_slice).map(Ok).collect::<Vec<_>>();
        let end = futures::stream::iter(cut).then(async |_| {
            // Let the preceding data be sent first.
            tokio::task::yield_now().await;
            Err(std::io::Error::other("broken off"))
        });
        response.body(Body::from_stream(futures::stream::iter(pieces).chain(end))).unwrap()
    }
}

struct Tls {
    socket: TcpListener,
    config: Arc<rustls::ServerConfig>,
    ignored: usize,
}

impl Tls {
    async fn bind(address: &str, ignored: usize) -> Self {
        let now = SystemTime::now();
        let authority = Authority::new("k3vq7m2xw5ot4zpa", now).unwrap();
        let key = KeyAndRequest::generate("registry").unwrap();
        let subject = Subject { cluster: "k3vq7m2xw5ot4zpa".into(), role: Role::Controller, name: "registry".into() };
        let certificate = authority.sign(&key.request_der, &subject, Duration::from_secs(3600), now).unwrap();
        let identity = Identity {
            certificates: vec![certificate],
            key_pem: key.key_pem,
            authorities: vec![authority.certificate().to_vec()],
            cluster: subject.cluster,
            controllers: Vec::new(),
            peer: None,
        };
        let mut config = Arc::unwrap_or_clone(roster_tls::server_config(&identity).unwrap());
        config.alpn_protocols.clear();
        Self { socket: TcpListener::bind(address).await.unwrap(), config: Arc::new(config), ignored }
    }
}

impl Listener for Tls {
    type Io = tokio_rustls::server::TlsStream<TcpStream>;
    type Addr = std::net::SocketAddr;

    async fn accept(&mut self) -> (Self::Io, Self::Addr) {
        loop {
            let (mut stream, address) = self.socket.accept().await.unwrap();
            let mut begin = [0];
            if stream.peek(&mut begin).await.is_ok_and(|length| length > 0) && begin[0] != HANDSHAKE {
                // Respond as Go servers do. Read the request first, because unread data would reset the connection.
                let _ = stream.read(&mut [0; 4096]).await;
                let _ = stream.write_all(b"HTTP/1.0 400 Bad Request\r\n\r\nthis is an HTTPS server\n").await;
                continue;
            }
            if self.ignored > 0 {
                self.ignored -= 1;
                // Wait until the client gives up.
                while stream.read(&mut [0; 4096]).await.is_ok_and(|length| length > 0) {}
                continue;
            }
            if let Ok(accepted) = roster_tls::accept(self.config.clone(), stream).await {
                return (accepted.stream, address);
            }
        }
    }

    fn local_addr(&self) -> std::io::Result<Self::Addr> {
        self.socket.local_addr()
    }
}
