//! Reads the counters of this node's HTTP proxy.

use std::time::Duration;

use roster_agent_containers::linux::LinuxRuntime;
use roster_model::collect::CollectBTree;
use roster_proto::wire::{self, proxy_figures};
use roster_proxy::{LATENCY_BOUNDS, ServiceStatistics, Statistics};
use roster_util::error::chain;
use tokio::time::timeout;

use crate::session::Failure;

/// A proxy that hangs must not hold up the node's other metrics, which are stale after 3 s.
const TIMEOUT: Duration = Duration::from_secs(1);

/// `None`: no proxy runs.
pub(super) async fn statistics(runtime: &LinuxRuntime) -> Result<Option<Statistics>, Failure> {
    match timeout(TIMEOUT, runtime.proxy_statistics()).await {
        Ok(result) => result.map_err(|error| Failure::Unavailable(chain(&error))),
        Err(_) => Err(Failure::Unavailable(format!("the proxy has not responded within {TIMEOUT:?}"))),
    }
}

/// `None` if the counters cannot be read. The leader tells users that this node's are missing.
pub(super) async fn figures(runtime: &LinuxRuntime) -> Option<wire::ProxyFigures> {
    let Statistics { instance, services, .. } = match statistics(runtime).await {
        Ok(statistics) => statistics.unwrap_or_default(),
        Err(failure) => {
            tracing::debug!(?failure, "cannot read the proxy's statistics");
            return None;
        }
    };
    let used = services.into_iter().filter(|(_, counts)| counts.requests > 0);
    Some(wire::ProxyFigures {
        instance,
        services: used.map(|(service, counts)| (service, service_figures(&counts))).collect_map(),
        latency_bounds: LATENCY_BOUNDS.into_iter().chain([Duration::MAX]).map(micros).collect(),
    })
}

fn service_figures(counts: &ServiceStatistics) -> proxy_figures::Service {
    let [.., errors] = counts.responses;
    proxy_figures::Service {
        requests: counts.requests,
        errors,
        refused: counts.refused,
        in_flight: counts.in_flight,
        latencies: counts.latency_buckets.to_vec(),
        latency_sum: micros(counts.latency_sum),
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
