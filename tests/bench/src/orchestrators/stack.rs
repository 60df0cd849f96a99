//! A stack of several services, and its Compose file.

mod apply;
pub(super) mod containers;
pub(super) mod healthcheck;
mod manifest;

use std::collections::BTreeMap;

use serde_json::{Value, json};

pub(super) use self::apply::TIMEOUT;
use self::healthcheck::Healthcheck;
use super::{
    sandbox::{IMAGE, LIMITED},
    updates::CONTAINER_PORT,
};

pub(super) const SERVER: &str = include_str!("stack/server.sh");
const DATA_DIRECTORY: &str = "/www/data";
const CACHE_DIRECTORY: &str = "/cache";

#[derive(Debug)]
pub(super) struct Stack {
    /// Names the stack, which may publish this port and the next.
    pub id: u16,
    pub services: BTreeMap<&'static str, Service>,
    /// The content of the project's file `src/main`, which the services mount at `/src/main`.
    pub code: Option<&'static str>,
    pub network: Option<&'static str>,
}

#[derive(Debug, Default)]
pub(super) struct Service {
    pub version: u32,
    /// `None`: one on every host.
    pub replicas: Option<usize>,
    pub command: Vec<String>,
    pub environment: BTreeMap<&'static str, &'static str>,
    /// The published port and the container port.
    pub ports: Vec<(u16, u16)>,
    pub has_host_ports: bool,
    pub is_exposed: bool,
    /// The port and path of a healthcheck in Roster, and of a readiness probe in Kubernetes.
    pub probe: Option<(u16, &'static str)>,
    pub start_period: Option<&'static str>,
    /// In place of `probe`, if Kubernetes is to restart replicas too.
    pub healthcheck: Option<Healthcheck>,
    /// Compose's restart policy. Kubernetes always restarts.
    pub restart: Option<&'static str>,
    /// Its replica must stop before the next starts, which is Roster's default.
    pub is_exclusive: bool,
    pub volume: Option<&'static str>,
    /// An anonymous volume in Roster, and an `emptyDir` in Kubernetes. Nothing writes to it.
    pub has_anonymous_volume: bool,
    /// It has [`LIMITED`] at `/limited`.
    pub mounts_limited: bool,
    /// `update_config.monitor`, which Kubernetes does not have.
    pub monitor: Option<&'static str>,
    /// `restart_policy.window`, which Kubernetes does not have.
    pub restart_window: Option<&'static str>,
    /// It waits until these are healthy, if they have a probe.
    pub dependencies: Vec<&'static str>,
    /// A one-shot that it waits for in Roster, and an init container in Kubernetes.
    pub migration: Option<&'static str>,
    /// The service whose network namespace it shares.
    pub sidecar_of: Option<&'static str>,
    pub has_canary: bool,
}

impl Service {
    pub(super) fn set(&mut self, name: &'static str, value: &'static str) -> &mut Self {
        self.environment.insert(name, value);
        self
    }

    /// Both systems read `$$` as `$`.
    pub(super) fn set_script(&mut self, script: &str) {
        self.command = vec!["sh".to_owned(), "-c".to_owned(), script.replace('$', "$$")];
    }
}

impl Stack {
    /// Only the service `web`, with a published port.
    pub(super) fn new(id: u16, replicas: usize) -> Self {
        let mut stack = Self { id, services: BTreeMap::new(), code: None, network: None };
        stack.web().replicas = Some(replicas);
        stack.web().ports = vec![(id, CONTAINER_PORT)];
        stack
    }

    pub(super) fn name(&self) -> String {
        format!("s{}", self.id)
    }

    /// Adds the service if it is missing.
    pub(super) fn service(&mut self, name: &'static str) -> &mut Service {
        self.services.entry(name).or_insert_with(|| {
            let mut service = Service { version: 1, replicas: Some(1), ..Service::default() };
            service.set_script(SERVER);
            service
        })
    }

    pub(super) fn web(&mut self) -> &mut Service {
        self.service("web")
    }

    /// The value of the variable `REPLICA_OF`, which identifies a container in the process list.
    pub(super) fn marker(&self, service: &str, version: u32) -> String {
        format!("{}/{service}:{version}", self.name())
    }

    fn environment(&self, name: &str) -> BTreeMap<&'static str, String> {
        let Service { version, environment, .. } = &self.services[name];
        let mut all = BTreeMap::from([("VERSION", version.to_string()), ("REPLICA_OF", self.marker(name, *version))]);
        all.extend(environment.iter().map(|(name, value)| (*name, (*value).to_owned())));
        all
    }

    fn compose_file(&self) -> Value {
        let mut file = json!({"name": self.name(), "x-send": true});
        for (name, service) in &self.services {
            let mut keys = self.compose_service(name, service);
            if let Some(command) = service.migration {
                file["services"]["migrate"] =
                    json!({"image": IMAGE, "command": command, "depends_on": keys["depends_on"]});
                keys["depends_on"]["migrate"]["condition"] = json!("service_completed_successfully");
            }
            if let Some(volume) = service.volume {
                file["volumes"][volume] = json!({});
            }
            if let Some(network) = self.network {
                (keys["networks"], file["networks"][network]) = (json!([network]), json!({}));
            }
            file["services"][name] = keys;
        }
        file
    }

    fn compose_service(&self, name: &str, service: &Service) -> Value {
        let mode = if service.has_host_ports { "host" } else { "ingress" };
        let ports = service
            .ports
            .iter()
            .map(|(published, target)| json!({"published": published, "target": target, "mode": mode}));
        let mut volumes = Vec::from_iter(service.volume.map(|volume| format!("{volume}:{DATA_DIRECTORY}")));
        volumes.extend(self.code.map(|_| "./src:/src:ro".to_owned()));
        if service.has_anonymous_volume {
            volumes.push(CACHE_DIRECTORY.to_owned());
        }
        if service.mounts_limited {
            volumes.push(format!("{LIMITED}:/limited:ro"));
        }
        let mut keys = json!({
            "image": IMAGE, "init": true, "command": service.command, "environment": self.environment(name),
            "ports": ports.collect::<Vec<_>>(), "volumes": volumes,
        });
        keys["deploy"] = match service.replicas {
            Some(replicas) => json!({"replicas": replicas}),
            None => json!({"mode": "global"}),
        };
        if let Some(period) = service.monitor {
            keys["deploy"]["update_config"]["monitor"] = json!(period);
        }
        if let Some(period) = service.restart_window {
            keys["deploy"]["restart_policy"]["window"] = json!(period);
        }
        if service.is_exposed {
            keys["expose"] = json!([CONTAINER_PORT]);
        }
        if let Some((port, path)) = service.probe {
            keys["healthcheck"] = json!({"x-http": {"port": port, "path": path}, "interval": "5s", "timeout": "4s"});
        }
        if let Some(period) = service.start_period {
            keys["healthcheck"]["start_period"] = json!(period);
        }
        if let Some(healthcheck) = service.healthcheck {
            keys["healthcheck"] = healthcheck.compose_keys();
        }
        if let Some(policy) = service.restart {
            keys["restart"] = json!(policy);
        }
        for dependency in &service.dependencies {
            let condition =
                if self.services[dependency].probe.is_some() { "service_healthy" } else { "service_started" };
            keys["depends_on"][dependency]["condition"] = json!(condition);
        }
        if let Some(owner) = service.sidecar_of {
            keys["network_mode"] = json!(format!("service:{owner}"));
        }
        if service.has_canary {
            keys["x-canary"] = json!(1);
        }
        keys
    }
}
