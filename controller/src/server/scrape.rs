//! The Prometheus endpoint.
//!
//! Latencies are recorded as they occur ([`crate::cluster::metrics`]). Metrics derived from the state are computed per scrape,
//! so they cost nothing without scrapes.

mod leader;

use std::{collections::BTreeMap, fmt, future::IntoFuture, net::SocketAddr, sync::Arc};

use axum::{
    Router,
    extract::State,
    http::{HeaderMap, HeaderValue, header},
    response::IntoResponse,
    routing::get,
};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric, text::encode},
    metrics::gauge::ConstGauge,
    registry::Registry,
};
use roster_util::metrics::negotiate;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use crate::{
    cluster::{Cluster, metrics::Metrics},
    host::listen::ACCEPT_PAUSE,
    leader::metric_history::MetricHistory,
    nodes::sessions::Sessions,
};

/// The metrics that are computed at every scrape.
#[derive(Debug)]
struct Observed {
    cluster: Cluster,
    sessions: Arc<Sessions>,
    history: Arc<MetricHistory>,
}

impl Collector for Observed {
    fn encode(&self, mut encoder: DescriptorEncoder) -> Result<(), fmt::Error> {
        let state = self.cluster.read();
        let leadership = *self.cluster.leadership().borrow();
        gauge(&mut encoder, "raft_term", "The current term", leadership.term)?;
        gauge(&mut encoder, "raft_leader", "1 when this controller leads", u64::from(leadership.is_self))?;
        if leadership.is_self {
            leader::encode(&state, &self.cluster.clock(&state), &self.history, &mut encoder)?;
        }
        gauge(&mut encoder, "raft_applied", "Log position of the last command applied", state.version.0)?;
        gauge(&mut encoder, "sessions", "Agents connected now", self.sessions.count() as u64)?;
        gauge(&mut encoder, "services", "Services", state.services.len() as u64)?;
        let tasks = state.tasks.values().map(|task| task.status.state.to_string());
        by_state(&mut encoder, "tasks", "Tasks that are kept, by state", tasks)?;
        let nodes = state.nodes.values().map(|node| node.state.to_string());
        by_state(&mut encoder, "nodes", "Nodes by state", nodes)
    }
}

fn gauge(encoder: &mut DescriptorEncoder, name: &str, help: &str, value: u64) -> Result<(), fmt::Error> {
    use prometheus_client::metrics::TypedMetric;

    let value = ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX));
    value.encode(encoder.encode_descriptor(name, help, None, <ConstGauge<i64> as TypedMetric>::TYPE)?)
}

fn by_state(
    encoder: &mut DescriptorEncoder,
    name: &str,
    help: &str,
    states: impl Iterator<Item = String>,
) -> Result<(), fmt::Error> {
    use prometheus_client::metrics::TypedMetric;

    let mut counts: BTreeMap<String, i64> = BTreeMap::new();
    for state in states {
        *counts.entry(state).or_default() += 1;
    }
    let mut family = encoder.encode_descriptor(name, help, None, <ConstGauge<i64> as TypedMetric>::TYPE)?;
    for (state, count) in counts {
        ConstGauge::new(count).encode(family.encode_family(&[("state", state)])?)?;
    }
    Ok(())
}

/// A listener that outlives the server.
struct Shared(Arc<TcpListener>);

impl axum::serve::Listener for Shared {
    type Io = TcpStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, Self::Addr) {
        loop {
            match self.0.accept().await {
                Ok(accepted) => return accepted,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection to the metrics");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    fn local_addr(&self) -> std::io::Result<Self::Addr> {
        self.0.local_addr()
    }
}

/// `GET /metrics`, until `shutdown`.
pub(crate) async fn serve(
    listener: Arc<TcpListener>,
    metrics: Arc<Metrics>,
    cluster: Cluster,
    sessions: Arc<Sessions>,
    history: Arc<MetricHistory>,
    shutdown: CancellationToken,
) -> std::io::Result<()> {
    let mut registry = Registry::with_prefix("roster");
    metrics.register(&mut registry);
    registry.register_collector(Box::new(Observed { cluster, sessions, history }));
    let app = Router::new().route("/metrics", get(scrape)).with_state(Arc::new(registry));
    tokio::select! {
        served = axum::serve(Shared(listener), app).into_future() => served,
        () = shutdown.cancelled() => Ok(()),
    }
}

async fn scrape(State(registry): State<Arc<Registry>>, headers: HeaderMap) -> impl IntoResponse {
    let mut text = String::new();
    encode(&mut text, &registry).expect("a String takes whatever is written");
    let (content_type, text) = negotiate(headers.get(header::ACCEPT).map(HeaderValue::as_bytes), text);
    ([(header::CONTENT_TYPE, content_type)], text)
}
