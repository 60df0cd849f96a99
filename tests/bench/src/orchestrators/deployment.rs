//! One service, in the terms of each orchestrator.

use std::{fs, process::Command};

use serde_json::{Value, json};

use super::{
    sandbox::{IMAGE, Result},
    systems::{self, System, command, run},
};

/// In Kubernetes's range for node ports.
pub(super) const FIRST_PORT: u16 = 30080;
const PROBE: [&str; 4] = ["wget", "-qO", "/dev/null", "http://127.0.0.1/"];
/// Nomad requires a reservation.
const NOMAD_MEMORY_MIB: u64 = 32;

/// What is not set here has the system's default.
#[derive(Clone, Debug, Default)]
pub(super) struct Deployment {
    /// The published port, which also names the service.
    pub port: u16,
    pub replicas: usize,
    pub image: String,
    pub command: Vec<String>,
    /// 0 creates the service. The containers get it as a variable, so every update replaces them. Swarm gets no updates.
    pub version: u32,
    /// Without a grace period or a restart delay.
    pub is_immediate: bool,
    /// A healthcheck in Roster and a readiness probe in Kubernetes.
    pub has_probe: bool,
}

impl Deployment {
    pub(super) fn new(port: u16, replicas: usize, script: &str) -> Self {
        Self { port, replicas, image: IMAGE.to_owned(), command: shell(script), ..Self::default() }
    }

    /// Creates or updates the service, without waiting for its replicas.
    pub(super) fn submit(&self, system: System) -> Result<()> {
        let status = systems::spawn(self.submit_command(system)?)?.wait()?;
        if status.success() { Ok(()) } else { Err(format!("cannot submit {self:?}: {status}").into()) }
    }

    pub(super) fn submit_command(&self, system: System) -> Result<Command> {
        let (line, spec) = match system {
            System::Roster | System::Previous => ("rctl apply --detach -q", self.compose_file()),
            System::Nomad => ("nomad job run -detach -json", self.nomad_job()),
            System::Kubernetes if self.version > 0 => {
                ("kubectl replace --validate=false -f", self.kubernetes_deployment())
            }
            System::Kubernetes => {
                let items = [self.kubernetes_deployment(), self.kubernetes_service()];
                ("kubectl create --validate=false -f", json!({"apiVersion": "v1", "kind": "List", "items": items}))
            }
            System::Swarm | System::SwarmCrun => return self.swarm_command(system),
        };
        fs::write("service", spec.to_string())?;
        Ok(command(&format!("{line} ./service")))
    }

    fn name(&self) -> String {
        format!("s{}", self.port)
    }

    fn compose_file(&self) -> Value {
        let command: Vec<String> = self.command.iter().map(|word| word.replace('$', "$$")).collect();
        let mut file = json!({"name": self.name(), "services": {"s": {
            "image": self.image, "command": command, "environment": {"V": self.version},
            "ports": [format!("{}:80", self.port)], "deploy": {"replicas": self.replicas},
        }}});
        let service = &mut file["services"]["s"];
        if self.is_immediate {
            service["stop_grace_period"] = json!("0s");
            service["deploy"]["restart_policy"]["delay"] = json!("0s");
        }
        if self.has_probe {
            service["healthcheck"]["test"] = json!(PROBE.join(" "));
        }
        file
    }

    fn nomad_job(&self) -> Value {
        let task = json!({
            "Name": "s", "Driver": "docker", "Config": {"image": self.image, "args": self.command},
            "Env": {"V": self.version.to_string()},
            "KillSignal": self.is_immediate.then_some("SIGKILL"), "LogConfig": {"MaxFiles": 1, "MaxFileSizeMB": 1},
            "Resources": {"CPU": 20, "MemoryMB": NOMAD_MEMORY_MIB},
        });
        json!({"Job": {"ID": self.name(), "TaskGroups": [{
            "Name": "s", "Count": self.replicas, "Tasks": [task], "EphemeralDisk": {"SizeMB": 10},
            "RestartPolicy": self.is_immediate.then(|| json!({"Delay": 0})),
        }]}})
    }

    fn kubernetes_deployment(&self) -> Value {
        let container = json!({
            "name": "s", "image": self.image, "args": self.command, "env": [{"name": "V", "value": self.version.to_string()}],
            "readinessProbe": self.has_probe.then(|| json!({"exec": {"command": PROBE}})),
        });
        let pod = json!({
            "containers": [container], "automountServiceAccountToken": false,
            "terminationGracePeriodSeconds": self.is_immediate.then_some(0),
        });
        let labels = json!({"app": self.name()});
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": self.name()}, "spec": {
            "replicas": self.replicas, "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod},
        }})
    }

    fn kubernetes_service(&self) -> Value {
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": self.name()}, "spec": {
            "type": "NodePort", "selector": {"app": self.name()}, "ports": [{"port": 80, "nodePort": self.port}],
        }})
    }

    fn swarm_command(&self, system: System) -> Result<Command> {
        // With a name instead of the ID, Swarm would ask a registry for every task.
        let id = run(&format!("docker images --quiet --no-trunc {}", self.image))?;
        let image = if id.trim().is_empty() { &self.image } else { id.trim() };
        let mut docker =
            command(&format!("docker service create --detach --no-resolve-image --replicas={}", self.replicas));
        if self.is_immediate {
            docker.args(["--restart-delay=0s", "--stop-grace-period=0s"]);
        }
        docker.args((system == System::Swarm).then_some("--network=bench"));
        docker.args(["--name", &self.name(), image]).args(&self.command);
        Ok(docker)
    }
}

fn shell(script: &str) -> Vec<String> {
    ["sh", "-c", script].map(str::to_owned).into()
}

/// Makes a script exit on SIGTERM, which PID 1 would otherwise ignore.
pub(super) fn stoppable(script: &str) -> String {
    format!("trap exit TERM; ({script}) & wait")
}
