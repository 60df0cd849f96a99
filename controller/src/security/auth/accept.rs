//! Accepts connections on the unix socket and on TCP.

use std::{
    io,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures::{Stream, StreamExt};
use roster_tls::{AcceptError, Accepted, Certificate, Role};
use roster_util::error::chain;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::mpsc,
    task::JoinSet,
};
use tokio_stream::wrappers::ReceiverStream;

use super::{
    Caller, Connections, Principal, connections::Place, may_lack_user, refuse_certificate, signer::Signer,
    stream::AcceptedStream,
};
use crate::{
    cluster::Cluster,
    host::listen::{ACCEPT_PAUSE, UnixSocket},
    security::identity::OwnIdentity,
};

/// Timeout for the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum lifetime of a connection without a certificate, which can only enrol or run a health check.
const ANONYMOUS_LIFETIME: Duration = Duration::from_secs(30);
/// Connections accepted but not yet picked up by the server.
const ACCEPTED_QUEUE: usize = 16;

/// Connections from root and the controller's own user. The stream never ends.
pub(crate) fn local_connections(socket: &UnixSocket) -> impl Stream<Item = io::Result<AcceptedStream>> {
    let caller = Caller::new(Principal::Local, None);
    socket.connections().map(move |stream| stream.map(|stream| AcceptedStream::unix(stream, caller.clone())))
}

/// Plaintext loopback connections to a controller without an identity: any process that can connect has admin
/// privileges. The stream never ends.
pub(crate) fn plain_connections(listener: &TcpListener) -> impl Stream<Item = io::Result<AcceptedStream>> {
    futures::stream::unfold(listener, |listener| async move {
        let (stream, address) = accept(listener).await;
        let caller = Caller::new(Principal::Loopback, Some(address));
        Some((Ok(AcceptedStream::plain(stream, caller)), listener))
    })
}

/// Closes every connection immediately, for a controller that listens for others but has no identity yet. Never
/// returns.
pub(crate) async fn reject_connections(listener: &TcpListener) {
    loop {
        let (_, address) = accept(listener).await;
        tracing::debug!(%address, "closed a connection: this controller is not in a cluster yet");
    }
}

/// TLS connections, each using the identity that is current when it is accepted. Stops when the receiver is dropped.
pub(crate) fn tls_connections(
    listener: Arc<TcpListener>,
    own: OwnIdentity,
    connections: Connections,
    cluster: Cluster,
) -> impl Stream<Item = io::Result<AcceptedStream>> {
    let (auth, accepted) = mpsc::channel(ACCEPTED_QUEUE);
    tokio::spawn(async move {
        let mut shaking = JoinSet::new();
        loop {
            tokio::select! {
                (stream, address) = accept(&listener) => {
                    let (own, place, auth) = (own.clone(), connections.begin(), auth.clone());
                    let cluster = cluster.clone();
                    shaking.spawn(async move {
                        if let Some(door) = handshake(stream, address, &own, &cluster, place).await {
                            // The send fails if the server is stopping.
                            let _stopping = auth.send(Ok(door)).await;
                        }
                    });
                }
                Some(ended) = shaking.join_next() => {
                    if let Err(error) = ended {
                        tracing::error!(%error, "a handshake task failed");
                    }
                }
                () = auth.closed() => return,
            }
        }
    });
    ReceiverStream::new(accepted)
}

async fn handshake(
    stream: TcpStream,
    address: SocketAddr,
    own: &OwnIdentity,
    cluster: &Cluster,
    place: Place,
) -> Option<AcceptedStream> {
    let (config, identity) = own.server();
    let shaken = tokio::select! {
        shaken = tokio::time::timeout(HANDSHAKE_TIMEOUT, roster_tls::accept(config, stream)) => shaken,
        () = place.ended.cancelled() => {
            tracing::debug!(%address, "evicted a connection before its handshake: newer ones are waiting");
            return None;
        }
    };
    let Accepted { stream, certificate } = match shaken {
        Ok(Ok(accepted)) => accepted,
        Ok(Err(error)) => {
            record_clock_difference(cluster, address, &error);
            let ours = error.certificate.as_ref().filter(|der| identity.signer_of(der).is_some());
            let ours = ours.and_then(|der| Certificate::read(der).ok());
            log_refused(address, &error, ours.and_then(|certificate| record_refusal(cluster, &certificate)));
            return None;
        }
        Err(_) => {
            tracing::debug!(%address, "the TLS handshake timed out");
            return None;
        }
    };
    let shown = stream.get_ref().1.peer_certificates();
    let member = certificate.map(Arc::new).zip(shown.and_then(|chain| Signer::find(&identity, chain)));
    let may_be_lagging = match &member {
        // Catching up comes first, because a member's connection is closed while its certificate is refused.
        Some((certificate, _)) if may_lack_user(&cluster.read(), certificate) => {
            let caught_up = tokio::time::timeout(HANDSHAKE_TIMEOUT, cluster.read_linearizable());
            !matches!(place.ended.run_until_cancelled(caught_up).await?, Ok(Ok(_)))
        }
        _ => false,
    };
    if let Err(full) = place.settle(member.as_ref()) {
        let subject = member.map(|(certificate, _)| certificate.subject.to_string());
        tracing::warn!(%address, subject, reason = %full, "refused a connection");
        return None;
    }
    let (who, stays) = match member {
        None => (Principal::Stranger, ANONYMOUS_LIFETIME),
        Some((certificate, signer)) => {
            // A refused member keeps its connection, so that its calls are answered with the reason.
            if record_refusal(cluster, &certificate).is_none() {
                cluster.refusals().clear(certificate.subject.role, &certificate.subject.name);
            }
            let left = certificate.expires.since(SystemTime::now().into());
            (Principal::Member(certificate, signer), left)
        }
    };
    let caller = Caller { who, address: Some(address), may_be_lagging };
    Some(AcceptedStream::tls(stream, caller, place, tokio::time::sleep(stays)))
}

/// A host whose clock is far off rejects this controller's certificate before it presents its own, so only its address
/// suggests which member it is.
fn record_clock_difference(cluster: &Cluster, address: SocketAddr, error: &AcceptError) {
    let alert = error.source.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    if alert != Some(&rustls::Error::AlertReceived(rustls::AlertDescription::CertificateExpired)) {
        return;
    }
    let (state, ip) = (cluster.read(), address.ip().to_canonical());
    let at_address = state.nodes.values().filter(|node| node.description.tunnel.is_some_and(|it| it == ip));
    for node in at_address.filter(|node| !state.node_is_ready(&node.id)) {
        let reason = format!(
            "by the clock of the host at {ip}, the controller's certificate has expired or is not valid yet: compare \
             `date -u` on both hosts, and correct the wrong clock"
        );
        cluster.refusals().record_connection(Role::Agent, node.id.as_str(), reason);
    }
}

/// Records and returns why a certificate that the cluster's CA signed is refused, if it is.
fn record_refusal(cluster: &Cluster, certificate: &Certificate) -> Option<String> {
    let reason = refuse_certificate(&cluster.read(), certificate, cluster.now()).err()?;
    cluster.refusals().record_connection(certificate.subject.role, &certificate.subject.name, reason.clone());
    Some(reason)
}

/// Logs a failed handshake: as a warning if the peer presented a certificate, otherwise at debug level, because it may
/// be a port scanner.
fn log_refused(address: SocketAddr, error: &AcceptError, explanation: Option<String>) {
    let reason = chain(error);
    match &error.shown {
        Some(shown) => tracing::warn!(%address, shown, explanation, reason, "refused a connection"),
        None => tracing::debug!(%address, reason, "refused a connection"),
    }
}

/// The next connection, with its socket options set. Never fails: accept errors are logged.
async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        let (stream, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                // Without free file descriptors this would be a busy loop. A client that aborts early must not delay
                // others.
                if error.kind() != io::ErrorKind::ConnectionAborted {
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
                continue;
            }
        };
        match roster_tls::tune(&stream) {
            Ok(()) => return (stream, address),
            Err(error) => tracing::debug!(%error, %address, "lost a connection at once"),
        }
    }
}
