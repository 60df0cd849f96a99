//! The metrics of the whole host. They are measured for each scrape.

use std::fmt;

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};
use roster_model::id::NodeId;
use roster_proto::wire::Usage;

type Metric = (&'static str, &'static str, fn(&Usage) -> Option<f64>);

const COUNTERS: [Metric; 5] = [
    ("cpu_seconds", "Busy time of all CPUs", |it| Some(it.cpu? as f64 / 1e9)),
    ("network_receive_bytes", "Bytes received from other machines", |it| Some(it.network?.r#in as f64)),
    ("network_transmit_bytes", "Bytes sent to other machines", |it| Some(it.network?.out as f64)),
    ("disk_read_bytes", "Bytes read from disks", |it| Some(it.block?.r#in as f64)),
    ("disk_written_bytes", "Bytes written to disks", |it| Some(it.block?.out as f64)),
];

const GAUGES: [Metric; 5] = [
    ("cpus", "The number of CPUs", |it| Some(it.host?.cpus.into())),
    ("memory_bytes", "Memory in use that cannot be reclaimed", |it| Some(it.memory? as f64)),
    ("memory_size_bytes", "All memory", |it| Some(it.memory_limit as f64)),
    ("filesystem_used_bytes", "Used space on the data directory's file system", |it| Some(it.files?.used as f64)),
    ("filesystem_size_bytes", "The size of that file system", |it| Some(it.files?.limit as f64)),
];

#[derive(Debug)]
pub(super) struct Host {
    pub(super) node: NodeId,
    /// `None`: it could not be measured.
    pub(super) usage: Option<Usage>,
}

impl Collector for Host {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let labels = [("node", self.node.as_str())];
        for (kind, metrics) in [(MetricType::Counter, &COUNTERS), (MetricType::Gauge, &GAUGES)] {
            for (name, help, value) in metrics {
                let Some(value) = self.usage.as_ref().and_then(value) else { continue };
                let mut family = encoder.encode_descriptor(name, help, None, kind)?;
                match kind {
                    MetricType::Counter => ConstCounter::new(value).encode(family.encode_family(&labels)?)?,
                    _ => ConstGauge::new(value).encode(family.encode_family(&labels)?)?,
                }
            }
        }
        Ok(())
    }
}
