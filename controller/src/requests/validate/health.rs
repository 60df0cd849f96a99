//! Validation of probes and hooks.

use std::time::Duration;

use roster_model::spec::{
    HTTP_STATUSES, HealthTest, Healthcheck, Hook, HttpProbe, MAX_METRICS, MAX_PROBE_ITEMS, MIN_NETWORK_PROBE_INTERVAL,
    MetricProbe, NetworkProbe, ProbeProtocol, ServiceSpec, TaskSpec,
};

use super::Problems;

impl Problems {
    pub(super) fn probes_and_hooks(&mut self, service: &str, task: &TaskSpec) {
        if let Some(check) = &task.healthcheck {
            self.healthcheck(&format!("{service}.healthcheck"), check);
        }
        if let Some(check) = &task.readiness {
            let at = format!("{service}.x-readiness");
            self.require(check.test.defines_test(), &at, || "names no test".to_owned());
            self.healthcheck(&at, check);
        }
        for (key, hooks) in [("post_start", &task.post_start), ("pre_stop", &task.pre_stop)] {
            let at = format!("{service}.{key}");
            self.require(hooks.is_empty() || task.runtime.is_none(), &at, || {
                "cannot be used with `runtime`".to_owned()
            });
            self.require(hooks.len() <= MAX_PROBE_ITEMS, &at, || format!("has more than {MAX_PROBE_ITEMS} commands"));
            hooks.iter().take(MAX_PROBE_ITEMS).for_each(|hook| self.hook(&at, hook));
        }
    }

    /// References to metrics are not checked: their service may be removed separately, which the autoscaler reports.
    pub(super) fn metrics(&mut self, at: &str, service: &ServiceSpec) {
        self.require(service.metrics.len() <= MAX_METRICS, at, || format!("has more than {MAX_METRICS} metrics"));
        for (name, probe) in service.metrics.iter().take(MAX_METRICS) {
            self.check(
                at,
                MetricProbe::check_name(name).and_then(|()| probe.check()).map_err(|error| error.to_string()),
            );
            self.arguments(at, &probe.command);
        }
    }

    fn healthcheck(&mut self, at: &str, check: &Healthcheck) {
        match &check.test {
            HealthTest::Command(command) => {
                self.require(!command.is_empty(), &format!("{at}.test"), || "names no command".to_owned());
                self.arguments(&format!("{at}.test"), command);
            }
            HealthTest::Shell(line) => self.arguments(&format!("{at}.test"), std::slice::from_ref(line)),
            HealthTest::Network(probe) => {
                self.network_probe(at, probe);
                let mut intervals = check.interval.iter().chain(&check.start_interval);
                self.require(intervals.all(|interval| *interval >= MIN_NETWORK_PROBE_INTERVAL), at, || {
                    format!("intervals must be at least {MIN_NETWORK_PROBE_INTERVAL:?}")
                });
            }
            HealthTest::Inherit | HealthTest::Disabled => {}
        }
        let positive =
            [("interval", check.interval), ("timeout", check.timeout), ("start_interval", check.start_interval)];
        for (field, value) in positive {
            let Some(value) = value else { continue };
            self.duration(&format!("{at}.{field}"), value);
            self.require(value >= Duration::from_millis(1), &format!("{at}.{field}"), || {
                "must be at least 1ms".to_owned()
            });
        }
        if let Some(value) = check.start_period {
            self.duration(&format!("{at}.start_period"), value);
        }
        self.require(check.retries != Some(0), &format!("{at}.retries"), || "must be at least 1".to_owned());
    }

    fn network_probe(&mut self, at: &str, probe: &NetworkProbe) {
        self.require(probe.port != 0, at, || "the port must be from 1 to 65535".to_owned());
        match &probe.protocol {
            ProbeProtocol::Tcp => {}
            ProbeProtocol::Grpc { service } => self.arguments(at, std::slice::from_ref(service)),
            ProbeProtocol::Http(HttpProbe { path, tls: _, headers, statuses }) => {
                let mut checked = headers.iter().map(|(name, value)| HttpProbe::check_header(name, value));
                let checked = HttpProbe::check_path(path).and_then(|()| checked.try_for_each(|checked| checked));
                self.check(at, checked.map_err(|error| error.to_string()));
                self.require(headers.len().max(statuses.len()) <= MAX_PROBE_ITEMS, at, || {
                    format!("has more than {MAX_PROBE_ITEMS} headers or statuses")
                });
                self.require(statuses.iter().all(|status| HTTP_STATUSES.contains(status)), at, || {
                    format!("a status must be from {} to {}", HTTP_STATUSES.start(), HTTP_STATUSES.end())
                });
            }
        }
    }

    fn hook(&mut self, at: &str, Hook { command, user, privileged: _, working_dir, environment }: &Hook) {
        self.require(!command.is_empty(), at, || "names no command".to_owned());
        self.arguments(at, command);
        self.arguments(at, user.as_slice());
        self.arguments(at, working_dir.as_slice());
        self.require(working_dir.iter().all(|path| path.starts_with('/')), at, || {
            "`working_dir` must be absolute".to_owned()
        });
        self.pairs(at, environment);
        self.require(!environment.keys().any(|name| name.contains('=')), at, || {
            "a variable's name contains '='".to_owned()
        });
    }
}
