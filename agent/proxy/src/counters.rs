//! Counts a service's requests.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use http::StatusCode;
use tokio::time::Instant;

use crate::{
    limits::MAX_REQUESTS,
    statistics::{LATENCY_BOUNDS, ServiceStatistics},
};

#[derive(Debug, Default)]
pub(crate) struct Counters {
    requests: AtomicU64,
    responses: [AtomicU64; 5],
    refused: AtomicU64,
    in_flight: AtomicU64,
    latency_buckets: [AtomicU64; LATENCY_BOUNDS.len() + 1],
    latency_micros: AtomicU64,
}

/// Counts one request as in flight until it is dropped.
#[derive(Debug)]
pub(crate) struct InFlight {
    counters: Arc<Counters>,
    pub(crate) since: Instant,
    pub(crate) exceeds_limit: bool,
}

impl Counters {
    pub(crate) fn begin(self: &Arc<Self>) -> InFlight {
        self.requests.fetch_add(1, Relaxed);
        let exceeds_limit = self.in_flight.fetch_add(1, Relaxed) >= MAX_REQUESTS;
        InFlight { counters: self.clone(), since: Instant::now(), exceeds_limit }
    }

    pub(crate) fn read(&self) -> ServiceStatistics {
        ServiceStatistics {
            requests: self.requests.load(Relaxed),
            responses: self.responses.each_ref().map(|count| count.load(Relaxed)),
            refused: self.refused.load(Relaxed),
            in_flight: self.in_flight.load(Relaxed),
            latency_buckets: self.latency_buckets.each_ref().map(|count| count.load(Relaxed)),
            latency_sum: Duration::from_micros(self.latency_micros.load(Relaxed)),
        }
    }
}

impl InFlight {
    pub(crate) fn count_response(&self, status: StatusCode) {
        let latency = self.since.elapsed();
        let class = usize::from(status.as_u16() / 100).clamp(1, 5);
        self.counters.responses[class - 1].fetch_add(1, Relaxed);
        self.counters.latency_buckets[LATENCY_BOUNDS.partition_point(|bound| *bound < latency)].fetch_add(1, Relaxed);
        self.counters.latency_micros.fetch_add(latency.as_micros() as u64, Relaxed);
    }

    pub(crate) fn count_refusal(&self) {
        self.counters.refused.fetch_add(1, Relaxed);
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.counters.in_flight.fetch_sub(1, Relaxed);
    }
}
