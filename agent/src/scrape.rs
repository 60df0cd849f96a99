//! The Prometheus endpoint, on a loopback port.

mod host;
mod proxy;
mod replicas;

use std::{net::SocketAddr, sync::Arc};

use axum::{
    Router,
    http::{HeaderMap, HeaderValue, header},
    routing::get,
};
use prometheus_client::{
    encoding::text::{encode_eof, encode_registry},
    registry::Registry,
};
use roster_util::metrics::negotiate;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

pub(crate) use self::replicas::Source;
use self::{host::Host, proxy::Proxy};
use crate::{metrics::Metrics, session::Handlers};

#[derive(Debug, thiserror::Error)]
#[error("cannot serve metrics on {address}: {source}; choose another address with --metrics, or none")]
pub struct MetricsError {
    address: SocketAddr,
    source: std::io::Error,
}

pub(crate) async fn listen(address: SocketAddr) -> Result<TcpListener, MetricsError> {
    TcpListener::bind(address).await.map_err(|source| MetricsError { address, source })
}

/// Serves `GET /metrics` until shutdown.
pub(crate) async fn serve<S: Handlers>(
    listener: TcpListener,
    metrics: Arc<Metrics>,
    source: Source<S>,
    shutdown: CancellationToken,
) -> std::io::Result<()> {
    let source = Arc::new(source);
    let answer = move |headers: HeaderMap| async move {
        let statuses = metrics.statuses().clone();
        let measured = source.measure(statuses).await;
        let (mut text, mut replicas) = (String::new(), Registry::with_prefix("roster_replica"));
        replicas.register_collector(Box::new(measured));
        let mut host = Registry::with_prefix("roster_host");
        host.register_collector(Box::new(Host { node: source.node.clone(), usage: source.host_usage().await }));
        let mut proxy = Registry::with_prefix("roster_proxy");
        match source.handlers.proxy_statistics().await {
            Ok(Some(statistics)) => proxy.register_collector(Box::new(Proxy { node: source.node.clone(), statistics })),
            Ok(None) => {}
            Err(failure) => tracing::warn!(?failure, "cannot read the proxy's statistics for a scrape"),
        }
        let encoded = [metrics.registry(), &replicas, &host, &proxy]
            .into_iter()
            .try_for_each(|it| encode_registry(&mut text, it));
        encoded.and_then(|()| encode_eof(&mut text)).expect("writing to a string cannot fail");
        let (content_type, text) = negotiate(headers.get(header::ACCEPT).map(HeaderValue::as_bytes), text);
        ([(header::CONTENT_TYPE, content_type)], text)
    };
    let router = Router::new().route("/metrics", get(answer));
    axum::serve(listener, router).with_graceful_shutdown(shutdown.cancelled_owned()).await
}
