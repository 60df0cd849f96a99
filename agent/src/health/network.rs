//! HTTP, TCP and gRPC probes. Each uses one connection, which the runtime opens, so it cannot reach anything else.

use std::{io, sync::LazyLock, time::Duration};

use bytes::Bytes;
use http::{HeaderValue, Request, header};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use roster_model::spec::{HttpProbe, NetworkProbe, ProbeProtocol};
use roster_util::error::chain;
use rustls::pki_types::ServerName;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::{Instant, timeout_at},
};
use tokio_rustls::TlsConnector;
use tonic::transport::Endpoint;
use tonic_health::pb::{HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient};

/// Maximum bytes read of a response body. Closing with unread data resets the connection, which servers log as an error.
const MAX_BODY: usize = 16 << 10;
/// The status decides, so a body that is slow or endless must not delay the result for long.
const BODY_TIMEOUT: Duration = Duration::from_millis(100);
/// Maximum characters shown of a failed response's body.
const MAX_SHOWN: usize = 200;

static TLS: LazyLock<TlsConnector> = LazyLock::new(|| roster_tls::unverified::client_config().into());

#[derive(Debug, thiserror::Error)]
pub(super) enum ProbeError {
    #[error("no response within {0:?}")]
    Timeout(Duration),
    #[error("connection refused")]
    Refused,
    #[error(transparent)]
    Io(io::Error),
    #[error(transparent)]
    Request(#[from] http::Error),
    #[error(transparent)]
    Http(#[from] hyper::Error),
    #[error(transparent)]
    Transport(#[from] tonic::transport::Error),
    /// The server responded, but not as expected.
    #[error("{0}")]
    Response(String),
}

impl From<io::Error> for ProbeError {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::ConnectionRefused { Self::Refused } else { Self::Io(error) }
    }
}

pub(super) async fn probe(
    connect: impl Future<Output = io::Result<TcpStream>>,
    probe: &NetworkProbe,
    timeout: Duration,
) -> Result<(), ProbeError> {
    let deadline = Deadline { at: Instant::now() + timeout, timeout };
    let stream = deadline.bound(connect).await?;
    match &probe.protocol {
        ProbeProtocol::Tcp => Ok(()),
        ProbeProtocol::Http(http) if http.tls => {
            let name = ServerName::try_from("localhost").expect("it is a DNS name");
            get(deadline.bound(TLS.connect(name, stream)).await?, probe.port, http, deadline).await
        }
        ProbeProtocol::Http(http) => get(stream, probe.port, http, deadline).await,
        ProbeProtocol::Grpc { service } => deadline.bound(grpc(stream, service)).await,
    }
}

#[derive(Clone, Copy)]
struct Deadline {
    at: Instant,
    timeout: Duration,
}

impl Deadline {
    async fn bound<T, E: Into<ProbeError>>(self, work: impl Future<Output = Result<T, E>>) -> Result<T, ProbeError> {
        timeout_at(self.at, work).await.map_err(|_| ProbeError::Timeout(self.timeout))?.map_err(Into::into)
    }
}

async fn get(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    port: u16,
    probe: &HttpProbe,
    deadline: Deadline,
) -> Result<(), ProbeError> {
    let request = probe
        .headers
        .iter()
        .fold(Request::get(&probe.path), |request, (name, value)| request.header(name, value.as_bytes()));
    let mut request = request.body(Empty::<Bytes>::new())?;
    let host = HeaderValue::try_from(format!("localhost:{port}")).map_err(http::Error::from)?;
    let defaults = [
        (header::HOST, host),
        (header::USER_AGENT, HeaderValue::from_static("roster-probe")),
        (header::ACCEPT, HeaderValue::from_static("*/*")),
        (header::CONNECTION, HeaderValue::from_static("close")),
    ];
    for (name, value) in defaults {
        request.headers_mut().entry(name).or_insert(value);
    }
    // Some small servers know only the traditional spelling of header names.
    let handshake = hyper::client::conn::http1::Builder::new().title_case_headers(true).handshake(TokioIo::new(stream));
    let (mut sender, connection) = handshake.await?;
    let exchange = async {
        let response = deadline.bound(sender.send_request(request)).await?;
        let status = response.status();
        let body = body_prefix(response.into_body()).await;
        match body.split_whitespace().collect::<Vec<_>>().join(" ") {
            _ if probe.accepts(status.as_u16()) => Ok(()),
            // HTML bodies are omitted.
            text if text.is_empty() || text.starts_with('<') => Err(ProbeError::Response(status.to_string())),
            text => Err(ProbeError::Response(format!("{status}: {text:.MAX_SHOWN$}"))),
        }
    };
    let drive = async {
        // The connection's errors reach the request too.
        _ = connection.await;
        std::future::pending().await
    };
    tokio::select! {
        result = exchange => result,
        never = drive => never,
    }
}

async fn body_prefix(mut body: Incoming) -> String {
    let (mut bytes, deadline) = (Vec::new(), Instant::now() + BODY_TIMEOUT);
    while bytes.len() < MAX_BODY
        && let Ok(Some(Ok(frame))) = timeout_at(deadline, body.frame()).await
    {
        bytes.extend_from_slice(frame.data_ref().map_or(&[][..], |data| data));
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

async fn grpc(stream: TcpStream, service: &str) -> Result<(), ProbeError> {
    let mut stream = Some(TokioIo::new(stream));
    let connector = tower::service_fn(move |_| {
        std::future::ready(stream.take().ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected)))
    });
    let channel = Endpoint::from_static("http://localhost").connect_with_connector(connector).await?;
    let response = HealthClient::new(channel).check(HealthCheckRequest { service: service.to_owned() }).await;
    match response.map(|response| response.get_ref().status()) {
        Ok(ServingStatus::Serving) => Ok(()),
        Ok(status) => Err(ProbeError::Response(status.as_str_name().to_owned())),
        Err(status) => Err(ProbeError::Response(match std::error::Error::source(&status) {
            Some(source) => chain(source),
            None if status.code() == tonic::Code::Unimplemented => {
                "the server lacks the gRPC health service".to_owned()
            }
            None => format!("{:?}: {:.MAX_SHOWN$}", status.code(), status.message()),
        })),
    }
}

#[cfg(test)]
mod tests;
