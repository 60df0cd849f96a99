//! The client side: a gRPC channel to whichever controller responds first.

use std::{io, sync::Arc, time::Duration};

use hyper_util::rt::TokioIo;
use nix::sys::socket::{setsockopt, sockopt};
use parking_lot::Mutex;
use roster_model::time::Timestamp;
use roster_util::task::staggered;
use rustls::{
    ClientConfig,
    pki_types::{ServerName, UnixTime},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpStream, UnixStream},
};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tonic::transport::{Channel, Endpoint, Uri};

use crate::{SERVER_NAME, Subject, tls::Impostor};

/// Timeout per address, for TCP and TLS together.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before the next address is tried in parallel. Earlier attempts continue until their timeout.
const STAGGER: Duration = Duration::from_millis(200);
/// TCP_USER_TIMEOUT: data unacknowledged for this long closes the connection, because the peer is dead or partitioned.
const USER_TIMEOUT: Duration = Duration::from_millis(2_500);
/// TCP keepalive interval on an idle connection. The user timeout counts from when the peer went silent.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// HTTP/2 ping interval and timeout. It detects a hung process, whose kernel still answers TCP; generous for busy
/// machines.
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// HTTP/2 flow control window per stream, in bytes.
const STREAM_WINDOW: u32 = 1 << 20;
/// The largest HTTP/2 frame. The default of 16 KiB would cost a system call for each 16 KiB of a large transfer.
pub const MAX_FRAME_BYTES: u32 = 256 << 10;
/// The connection window must never be the limit: a controller forwards responses for many callers, and one that does
/// not read must not block the others.
const CONNECTION_WINDOW: u32 = (1 << 31) - 1;

#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error("no controller's address is known")]
    NoAddress,
    #[error("{0:?} is not a valid address: use HOST:PORT")]
    Address(String),
    #[error("cannot connect to {address}")]
    Tcp { address: String, source: io::Error },
    #[error("{address} did not answer within {} s", CONNECT_TIMEOUT.as_secs())]
    Silent { address: String },
    #[error("{address} cannot be trusted: {why}")]
    Impostor { address: String, why: String },
    #[error("the controller at {address} is not {name}")]
    OtherController { address: String, name: String },
    #[error("the TLS handshake with {address} failed")]
    Tls { address: String, source: io::Error },
    #[error("no controller could be reached: {}", join(.0))]
    All(Vec<ConnectError>),
    #[error("the connection to the controller failed immediately")]
    Channel(#[source] tonic::transport::Error),
}

impl ConnectError {
    /// Whether an address did not answer in time.
    pub(crate) fn is_timeout(&self) -> bool {
        match self {
            Self::All(errors) => errors.iter().any(Self::is_timeout),
            error => matches!(error, Self::Silent { .. }),
        }
    }

    /// Whether the error is transient, so that a controller that comes up later would resolve it.
    pub fn passes(&self) -> bool {
        match self {
            Self::Silent { .. } | Self::OtherController { .. } | Self::Channel(_) => true,
            // A DNS failure has no OS error code.
            Self::Tcp { source, .. } => source.raw_os_error().is_some(),
            // The connection was interrupted, rather than rejected by either side.
            Self::Tls { source, .. } => source.kind() != io::ErrorKind::InvalidData,
            Self::All(errors) => errors.iter().any(Self::passes),
            Self::NoAddress | Self::Address(_) | Self::Impostor { .. } => false,
        }
    }
}

fn join(errors: &[ConnectError]) -> String {
    errors.iter().map(|error| with_sources(error)).collect::<Vec<_>>().join("; ")
}

fn with_sources(error: &dyn std::error::Error) -> String {
    match error.source() {
        Some(source) => format!("{error}: {}", with_sources(source)),
        None => error.to_string(),
    }
}

/// Connects to the first of `addresses` (HOST:PORT) that authenticates as a controller, trying the next whenever one is
/// slow. The channel reconnects automatically to any of them with the same `config`, so connect again after a renewal.
pub async fn connect(addresses: &[String], config: Arc<ClientConfig>) -> Result<Channel, ConnectError> {
    connect_to(addresses, None, config).await
}

/// Like [`connect`], but with a `name`, it accepts only the controller whose certificate has that name.
pub async fn connect_to(
    addresses: &[String],
    name: Option<String>,
    config: Arc<ClientConfig>,
) -> Result<Channel, ConnectError> {
    let first = dial_named(addresses, name.as_deref(), config.clone()).await?;
    let addresses: Arc<[String]> = addresses.into();
    let first = Arc::new(Mutex::new(Some(first)));
    let connector = tower::service_fn(move |_: Uri| {
        let ready = first.lock().take();
        let (addresses, name, config) = (addresses.clone(), name.clone(), config.clone());
        async move {
            match ready {
                Some(stream) => Ok(TokioIo::new(stream)),
                None => dial_named(&addresses, name.as_deref(), config).await.map(TokioIo::new),
            }
        }
    });
    endpoint().connect_with_connector(connector).await.map_err(ConnectError::Channel)
}

/// Like [`connect`], over a `stream` that already leads to the controller at `address`. The channel cannot reconnect.
pub async fn connect_over(
    address: &str,
    stream: UnixStream,
    config: Arc<ClientConfig>,
) -> Result<Channel, ConnectError> {
    let mut stream = Some(TokioIo::new(handshake(address, stream, config).await?));
    let connector = tower::service_fn(move |_: Uri| {
        std::future::ready(stream.take().ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected)))
    });
    endpoint().connect_with_connector(connector).await.map_err(ConnectError::Channel)
}

fn endpoint() -> Endpoint {
    // https only sets the scheme in requests; the connector does the TLS.
    Endpoint::from_static("https://controller.roster")
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(MAX_FRAME_BYTES)
        .http2_keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_INTERVAL)
        .keep_alive_while_idle(true)
}

async fn dial_named(
    addresses: &[String],
    name: Option<&str>,
    config: Arc<ClientConfig>,
) -> Result<TlsStream<TcpStream>, ConnectError> {
    let stream = dial(addresses, config).await?;
    let Some(name) = name else { return Ok(stream) };
    let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    match certificate.and_then(|certificate| Subject::from_certificate(certificate).ok()) {
        Some(subject) if subject.name == name => Ok(stream),
        _ => Err(ConnectError::OtherController { address: addresses.join(" or "), name: name.to_owned() }),
    }
}

/// Opens a TLS stream to the first of `addresses` that `config` trusts.
pub async fn dial(addresses: &[String], config: Arc<ClientConfig>) -> Result<TlsStream<TcpStream>, ConnectError> {
    let attempts: Vec<_> =
        addresses.iter().map(|address| (STAGGER, dial_one(address.clone(), config.clone()))).collect();
    staggered(attempts).await.map_err(|mut errors| match errors.len() {
        0 => ConnectError::NoAddress,
        1 => errors.remove(0),
        _ => ConnectError::All(errors),
    })
}

async fn dial_one(address: String, config: Arc<ClientConfig>) -> Result<TlsStream<TcpStream>, ConnectError> {
    let connect = async {
        if address.rsplit_once(':').is_none_or(|(host, port)| host.is_empty() || port.parse::<u16>().is_err()) {
            return Err(ConnectError::Address(address.clone()));
        }
        let tcp = TcpStream::connect(&address).await.and_then(|stream| tune(&stream).map(|()| stream));
        let tcp = tcp.map_err(|source| ConnectError::Tcp { address: address.clone(), source })?;
        handshake(&address, tcp, config).await
    };
    match tokio::time::timeout(CONNECT_TIMEOUT, connect).await {
        Ok(done) => done,
        Err(_) => Err(ConnectError::Silent { address }),
    }
}

async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
    address: &str,
    stream: S,
    config: Arc<ClientConfig>,
) -> Result<TlsStream<S>, ConnectError> {
    let name = ServerName::try_from(SERVER_NAME).expect("a constant that is a DNS name");
    TlsConnector::from(config).connect(name, stream).await.map_err(|source| explain(address.to_owned(), source))
}

/// Translates a certificate error from rustls into a message for users.
fn explain(address: String, source: io::Error) -> ConnectError {
    use rustls::{CertificateError as Bad, Error};
    let refused = match source.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(Error::InvalidCertificate(refused)) => refused,
        _ => return ConnectError::Tls { address, source },
    };
    let why = match refused {
        Bad::Other(rustls::OtherError(other)) => match other.downcast_ref::<Impostor>() {
            Some(impostor) => impostor.to_string(),
            None => other.to_string(),
        },
        Bad::UnknownIssuer | Bad::BadSignature => {
            "its certificate was not issued by this cluster's CA: is it another cluster's controller?".to_owned()
        }
        Bad::ExpiredContext { time, not_after } => {
            outside_validity("has expired: it was valid until", *not_after, *time)
        }
        Bad::NotValidYetContext { time, not_before } => outside_validity("is not valid before", *not_before, *time),
        Bad::NotValidForName
        | Bad::NotValidForNameContext { .. }
        | Bad::InvalidPurpose
        | Bad::InvalidPurposeContext { .. } => "its certificate is not a controller's".to_owned(),
        other => other.to_string(),
    };
    ConnectError::Impostor { address, why }
}

fn outside_validity(problem: &str, limit: UnixTime, now: UnixTime) -> String {
    let [limit, now] = [limit, now].map(|time| Timestamp(time.as_secs().saturating_mul(1_000_000)));
    format!(
        "its certificate {problem} {limit}, and this machine's clock shows {now}: correct the clock that is wrong; \
         if both are right, the certificate is replaced automatically"
    )
}

/// Configures a socket on either side to detect a dead peer within three seconds and to send small messages
/// immediately.
pub fn tune(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let seconds = u32::try_from(KEEPALIVE_INTERVAL.as_secs()).unwrap_or(1);
    setsockopt(stream, sockopt::KeepAlive, &true)?;
    setsockopt(stream, sockopt::TcpKeepInterval, &seconds)?;
    #[cfg(target_os = "linux")]
    {
        setsockopt(stream, sockopt::TcpKeepIdle, &seconds)?;
        setsockopt(stream, sockopt::TcpUserTimeout, &u32::try_from(USER_TIMEOUT.as_millis()).unwrap_or(u32::MAX))?;
    }
    // Without a user timeout, keepalives cover an idle connection, and HTTP/2 pings one with unacknowledged data.
    #[cfg(target_os = "macos")]
    {
        setsockopt(stream, sockopt::TcpKeepAlive, &seconds)?;
        setsockopt(stream, sockopt::TcpKeepCount, &u32::try_from(USER_TIMEOUT.as_secs()).unwrap_or(u32::MAX))?;
    }
    Ok(())
}
