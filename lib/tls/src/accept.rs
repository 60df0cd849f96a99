//! The server side of the TLS handshake.

use std::{cell::RefCell, io, sync::Arc};

use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsAcceptor, server::TlsStream};

use crate::{Certificate, Der, Subject, tls::SHOWN};

/// A connection after its handshake.
#[derive(Debug)]
pub struct Accepted<S> {
    pub stream: TlsStream<S>,
    /// The client's verified certificate, if it presented one.
    pub certificate: Option<Certificate>,
}

/// A failed handshake with a client.
#[derive(Debug, thiserror::Error)]
#[error("the TLS handshake failed")]
pub struct AcceptError {
    /// The subject of the certificate that the client presented; not verified.
    pub shown: Option<String>,
    /// That certificate itself.
    pub certificate: Option<Der>,
    pub source: io::Error,
}

/// Has no timeout: the caller must apply one.
pub async fn accept<S>(config: Arc<ServerConfig>, stream: S) -> Result<Accepted<S>, AcceptError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let (accepted, presented) = SHOWN
        .scope(RefCell::new(None), async {
            let accepted = TlsAcceptor::from(config).accept(stream).await;
            (accepted, SHOWN.with(RefCell::take))
        })
        .await;
    let failed = |source: io::Error| {
        let shown = presented.as_ref().map(|der| match Subject::from_certificate(der) {
            Ok(subject) => format!("{subject} of {:?}", subject.cluster),
            Err(error) => error.to_string(),
        });
        AcceptError { shown, certificate: presented.clone(), source }
    };
    let stream = accepted.map_err(failed)?;
    let certificate = match stream.get_ref().1.peer_certificates().and_then(<[_]>::first) {
        Some(der) => match Certificate::read(der) {
            Ok(certificate) => Some(certificate),
            // The verifier has already parsed it. Fail rather than treat its holder as anonymous.
            Err(error) => return Err(failed(io::Error::other(error))),
        },
        None => None,
    };
    Ok(Accepted { stream, certificate })
}
