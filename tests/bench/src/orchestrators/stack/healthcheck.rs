//! A probe that restarts replicas: a healthcheck in Roster, and a liveness and a readiness probe in Kubernetes.

use serde_json::{Value, json};

use crate::orchestrators::updates::CONTAINER_PORT;

/// The default of both systems.
const RETRIES: u32 = 3;
/// The default `interval` and `timeout` of a healthcheck.
pub(in crate::orchestrators) const DEFAULT_SECONDS: u32 = 30;

/// Times are in seconds.
#[derive(Clone, Copy, Debug)]
pub(in crate::orchestrators) struct Healthcheck {
    pub test: Test,
    pub interval: u32,
    pub timeout: u32,
    /// A startup probe in Kubernetes.
    pub start_period: Option<u32>,
}

#[derive(Clone, Copy, Debug)]
pub(in crate::orchestrators) enum Test {
    /// A GET of this path.
    Http(&'static str),
    Shell(&'static str),
}

impl Healthcheck {
    pub(super) fn compose_keys(self) -> Value {
        let mut keys = match self.test {
            Test::Http(path) => json!({"x-http": {"port": CONTAINER_PORT, "path": path}}),
            Test::Shell(script) => json!({"test": script}),
        };
        // Defaults are left out, because Roster probes differently if a file sets no interval.
        for (key, seconds) in [("interval", self.interval), ("timeout", self.timeout)] {
            if seconds != DEFAULT_SECONDS {
                keys[key] = json!(format!("{seconds}s"));
            }
        }
        if let Some(period) = self.start_period {
            keys["start_period"] = json!(format!("{period}s"));
        }
        keys
    }

    pub(super) fn add_to_kubernetes_container(self, container: &mut Value) {
        let mut probe = match self.test {
            Test::Http(path) => json!({"httpGet": {"port": CONTAINER_PORT, "path": path}}),
            Test::Shell(script) => json!({"exec": {"command": ["sh", "-c", script]}}),
        };
        probe["periodSeconds"] = json!(self.interval);
        probe["timeoutSeconds"] = json!(self.timeout);
        container["livenessProbe"] = probe.clone();
        container["readinessProbe"] = probe.clone();
        if let Some(period) = self.start_period {
            // A healthcheck begins to count failures after its start period.
            probe["failureThreshold"] = json!(period.div_ceil(self.interval) + RETRIES);
            container["startupProbe"] = probe;
        }
    }
}
