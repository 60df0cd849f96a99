//! The metrics of this node's HTTP proxy. They are read from it for each scrape.

use std::{fmt, time::Duration};

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};
use roster_model::id::NodeId;
use roster_proxy::{LATENCY_BOUNDS, Statistics};

#[derive(Debug)]
pub(super) struct Proxy {
    pub(super) node: NodeId,
    pub(super) statistics: Statistics,
}

impl Collector for Proxy {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let node = ("node", self.node.as_str());
        let mut services = Vec::new();
        for (id, counts) in &self.statistics.services {
            let (stack, service) = id.split_once('/').unwrap_or(("", id));
            services.push(([("stack", stack), ("service", service), node], counts));
        }

        let help = "Responses by status class, including the proxy's own";
        let mut family = encoder.encode_descriptor("responses", help, None, MetricType::Counter)?;
        for ([stack, service, _], counts) in &services {
            for (class, count) in ["1xx", "2xx", "3xx", "4xx", "5xx"].into_iter().zip(counts.responses) {
                ConstCounter::new(count).encode(family.encode_family(&[
                    *stack,
                    *service,
                    node,
                    ("class", class),
                ])?)?;
            }
        }
        let help = "Requests that got a 503 because the service had no replica";
        let mut family = encoder.encode_descriptor("refused_requests", help, None, MetricType::Counter)?;
        for (labels, counts) in &services {
            ConstCounter::new(counts.refused).encode(family.encode_family(labels)?)?;
        }
        let help = "Requests that wait for a replica, or whose response has not ended";
        let mut family = encoder.encode_descriptor("requests_in_flight", help, None, MetricType::Gauge)?;
        for (labels, counts) in &services {
            ConstGauge::new(counts.in_flight).encode(family.encode_family(labels)?)?;
        }
        let help = "The time from a request to its response's headers";
        let mut family = encoder.encode_descriptor("latency_seconds", help, None, MetricType::Histogram)?;
        for (labels, counts) in &services {
            let bounds = LATENCY_BOUNDS.iter().map(Duration::as_secs_f64).chain([f64::INFINITY]);
            let buckets = Vec::from_iter(bounds.zip(counts.latency_buckets));
            let (sum, count) = (counts.latency_sum.as_secs_f64(), counts.latency_buckets.iter().sum());
            family.encode_family(labels)?.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
        }
        let mut family =
            encoder.encode_descriptor("connections", "Open connections of clients", None, MetricType::Gauge)?;
        ConstGauge::new(self.statistics.connections).encode(family.encode_family(&[node])?)
    }
}
