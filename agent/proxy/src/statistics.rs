//! What a proxy has counted since it started, as data.

use std::{collections::BTreeMap, net::Ipv4Addr, time::Duration};

use serde::{Deserialize, Serialize};

/// The TTL of the proxy's packets to replicas. It is far from every system's default, so that the replica's host can
/// tell which requests a proxy has already counted. Addresses cannot: other programs on a host have the same.
pub const UPSTREAM_TTL: u32 = 160;

/// The upper bounds of the latency histogram's buckets. One more bucket takes the slower responses.
pub const LATENCY_BOUNDS: [Duration; 14] = {
    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }
    [
        ms(1),
        ms(2),
        ms(5),
        ms(10),
        ms(25),
        ms(50),
        ms(100),
        ms(250),
        ms(500),
        ms(1000),
        ms(2500),
        ms(5000),
        ms(10_000),
        ms(30_000),
    ]
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Statistics {
    /// Changes when another process takes over, whose totals begin at zero.
    pub instance: u64,
    /// By `STACK/SERVICE`.
    pub services: BTreeMap<String, ServiceStatistics>,
    /// The replicas that are in a pool or have requests in flight.
    pub backends: BTreeMap<Ipv4Addr, BackendStatistics>,
    /// Open connections of clients.
    pub connections: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceStatistics {
    /// Counted on arrival, so also those that wait, and those whose client gives up. The autoscaler uses it.
    pub requests: u64,
    /// Responses by status class, from 1xx to 5xx, including the proxy's own.
    pub responses: [u64; 5],
    /// Requests that got a 503 because the service had no replica.
    pub refused: u64,
    /// Requests that wait for a replica or a connection, or whose response has not ended.
    pub in_flight: u64,
    /// Responses by the time until their headers, in the buckets of [`LATENCY_BOUNDS`]. Not cumulative.
    pub latency_buckets: [u64; LATENCY_BOUNDS.len() + 1],
    pub latency_sum: Duration,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackendStatistics {
    /// Requests that were sent to it.
    pub requests: u64,
    pub in_flight: u64,
}
