//! The controller's latency metrics, recorded as they occur. [`crate::server::scrape`] exposes them.

use std::time::Duration;

use prometheus_client::{
    metrics::{
        counter::Counter,
        histogram::{Histogram, exponential_buckets},
    },
    registry::Registry,
};

/// The controller's own measurements.
#[derive(Debug)]
pub struct Metrics {
    propose_seconds: Histogram,
    plan_seconds: Histogram,
    stale_plans: Counter,
}

impl Default for Metrics {
    fn default() -> Self {
        Self {
            // 100 µs to 3.3 s: covers memory, a fast disk, a slow disk and a failing one.
            propose_seconds: Histogram::new(exponential_buckets(0.0001, 2.0, 16)),
            // 10 µs to 0.3 s.
            plan_seconds: Histogram::new(exponential_buckets(0.00001, 2.0, 16)),
            stale_plans: Counter::default(),
        }
    }
}

impl Metrics {
    /// Records the time from proposing a command until it is durable and applied.
    pub fn proposed(&self, took: Duration) {
        self.propose_seconds.observe(took.as_secs_f64());
    }

    pub fn planned(&self, took: Duration) {
        self.plan_seconds.observe(took.as_secs_f64());
    }

    pub fn stale_plan(&self) {
        self.stale_plans.inc();
    }

    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register(
            "propose_seconds",
            "Time from proposing a command until it is durable and applied",
            self.propose_seconds.clone(),
        );
        registry.register("plan_seconds", "Time to compute one plan", self.plan_seconds.clone());
        registry.register("stale_plans", "Plans refused because the state had changed", self.stale_plans.clone());
    }
}
