//! The web application of `mistakes`, as a Compose file and as Kubernetes objects.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{
    kubernetes::{config_map, deployment, host_path, service},
    sandbox::IMAGE,
    updates::CONTAINER_PORT,
};

pub(super) const SCRIPT: &str = include_str!("application.sh");
const DATABASE: [&str; 3] = ["sh", "-c", "trap exit TERM; touch /www/index.html; httpd -f -p 8088 -h /www & wait"];
/// The user `www` of the image.
const UNPRIVILEGED_USER: u32 = 33;

#[derive(Clone, Debug)]
pub(super) struct Application {
    /// Names the stack. It is also the port that clients use.
    pub id: u16,
    pub service: &'static str,
    pub replicas: usize,
    pub published: u16,
    pub target: u16,
    pub is_udp: bool,
    pub script: String,
    pub environment: BTreeMap<&'static str, &'static str>,
    pub config: &'static str,
    pub secret: Option<&'static str>,
    /// The directory on the host that is mounted at `/code`. `None`: an empty volume is.
    pub code: Option<&'static str>,
    pub working_directory: &'static str,
    /// Where its volume is mounted.
    pub data: Option<&'static str>,
    pub node: Option<&'static str>,
    pub memory_limit_mib: Option<u32>,
    pub is_read_only: bool,
    pub is_unprivileged: bool,
    pub drops_capabilities: bool,
    /// A healthcheck in Roster, and a readiness probe in Kubernetes.
    pub probe: Option<&'static str>,
    pub readiness_path: Option<&'static str>,
    /// A job that it waits for in Roster, and an init container in Kubernetes.
    pub migration: Option<&'static str>,
    pub has_database: bool,
    /// Kubernetes has one network, so there it only loses the database's name.
    pub is_on_other_network: bool,
}

impl Application {
    pub(super) fn new(id: u16, replicas: usize) -> Self {
        Self {
            id,
            service: "web",
            replicas,
            published: id,
            target: CONTAINER_PORT,
            is_udp: false,
            script: SCRIPT.to_owned(),
            environment: [("V", "0"), ("DB_URL", "good")].into(),
            config: "workers = 2\n",
            secret: Some("key-1"),
            code: Some("/run/bench/code"),
            working_directory: "/",
            data: None,
            node: None,
            memory_limit_mib: None,
            is_read_only: false,
            is_unprivileged: false,
            drops_capabilities: false,
            probe: None,
            readiness_path: None,
            migration: None,
            has_database: false,
            is_on_other_network: false,
        }
    }

    pub(super) fn set(&mut self, name: &'static str, value: &'static str) {
        self.environment.insert(name, value);
    }

    pub(super) fn compose_file(&self) -> Value {
        let mut volumes = vec![format!("{}:/code:ro", self.code.unwrap_or("empty"))];
        volumes.extend(self.data.map(|path| format!("data:{path}")));
        let protocol = if self.is_udp { "udp" } else { "tcp" };
        let mut web = json!({
            "image": IMAGE, "command": ["sh", "-c", self.script.replace('$', "$$")], "environment": self.environment,
            "ports": [format!("{}:{}/{protocol}", self.published, self.target)], "volumes": volumes,
            "configs": [{"source": "conf", "target": "/conf/app.conf"}], "working_dir": self.working_directory,
            "read_only": self.is_read_only, "deploy": {"replicas": self.replicas},
        });
        let mut file = json!({
            "name": format!("s{}", self.id), "configs": {"conf": {"content": self.config}},
            "volumes": {"data": {}, "empty": {}},
        });
        if let Some(secret) = self.secret {
            (web["secrets"], file["secrets"]["key"]["content"]) = (json!(["key"]), json!(secret));
        }
        if let Some(node) = self.node {
            web["deploy"]["placement"]["constraints"] = json!([format!("node.hostname == {node}")]);
        }
        if let Some(mib) = self.memory_limit_mib {
            web["mem_limit"] = json!(format!("{mib}m"));
        }
        if self.is_unprivileged {
            web["user"] = json!(UNPRIVILEGED_USER.to_string());
        }
        if self.drops_capabilities {
            web["cap_drop"] = json!(["ALL"]);
        }
        if let Some(probe) = self.probe {
            web["healthcheck"]["test"] = json!(probe);
        }
        if let Some(path) = self.readiness_path {
            web["x-readiness"]["x-http"] = json!({"port": CONTAINER_PORT, "path": path});
        }
        if let Some(script) = self.migration {
            file["services"]["migrate"] = json!({"image": IMAGE, "command": ["sh", "-c", script]});
            web["depends_on"]["migrate"]["condition"] = json!("service_completed_successfully");
        }
        if self.has_database {
            file["services"]["db"] = json!({"image": IMAGE, "command": DATABASE, "expose": [CONTAINER_PORT]});
            web["depends_on"] = json!(["db"]);
        }
        if self.is_on_other_network {
            (web["networks"], file["networks"]["backend"]) = (json!(["backend"]), json!({}));
        }
        file["services"][self.service] = web;
        file
    }

    pub(super) fn kubernetes_objects(&self) -> Value {
        let (stack, name) = (format!("s{}", self.id), format!("s{}-{}", self.id, self.service));
        let protocol = if self.is_udp { "UDP" } else { "TCP" };
        let port = json!({"port": 80, "targetPort": self.target, "nodePort": self.published, "protocol": protocol});
        let mut items = vec![
            config_map(&stack, "app.conf", self.config),
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": stack}, "stringData": {"key": self.secret}}),
            deployment(&name, self.replicas, &self.pod(&stack)),
            service(&name, &json!({"type": "NodePort", "selector": {"app": name}, "ports": [port]})),
        ];
        if self.has_database {
            let name = format!("{stack}-db");
            let (address, ports) = (self.database_address(), json!([{"port": CONTAINER_PORT}]));
            items.push(deployment(
                &name,
                1,
                &json!({"containers": [{"name": "db", "image": IMAGE, "args": DATABASE}]}),
            ));
            items.push(service(&name, &json!({"clusterIP": address, "selector": {"app": name}, "ports": ports})));
        }
        json!({"apiVersion": "v1", "kind": "List", "items": items})
    }

    fn pod(&self, stack: &str) -> Value {
        let mut mounts = vec![
            ("/conf", json!({"name": "conf", "configMap": {"name": stack}})),
            ("/code", json!({"name": "code", "hostPath": host_path(self.code.unwrap_or("/run/bench/empty"))})),
        ];
        if self.secret.is_some() {
            mounts.push(("/run/secrets", json!({"name": "key", "secret": {"secretName": stack}})));
        }
        if let Some(path) = self.data {
            mounts.push((path, json!({"name": "data", "hostPath": host_path(&format!("/run/bench/{stack}"))})));
        }
        let readiness = match (self.probe, self.readiness_path) {
            (Some(probe), _) => json!({"exec": {"command": ["sh", "-c", probe]}}),
            (None, Some(path)) => json!({"httpGet": {"port": CONTAINER_PORT, "path": path}}),
            (None, None) => Value::Null,
        };
        let environment = self.environment.iter().map(|(name, value)| json!({"name": name, "value": value}));
        let targets = mounts.iter().map(|(path, volume)| json!({"name": volume["name"], "mountPath": path}));
        let container = json!({
            "name": "web", "image": IMAGE, "args": ["sh", "-c", self.script.replace('$', "$$")],
            "env": environment.collect::<Vec<_>>(), "volumeMounts": targets.collect::<Vec<_>>(),
            "workingDir": self.working_directory, "readinessProbe": readiness,
            "resources": self.memory_limit_mib.map(|mib| json!({"limits": {"memory": format!("{mib}Mi")}})),
            "securityContext": {
                "readOnlyRootFilesystem": self.is_read_only, "runAsUser": self.is_unprivileged.then_some(UNPRIVILEGED_USER),
                "capabilities": self.drops_capabilities.then(|| json!({"drop": ["ALL"]})),
            },
        });
        let knows_database = self.has_database && !self.is_on_other_network;
        json!({
            "containers": [container], "volumes": mounts.into_iter().map(|(_, volume)| volume).collect::<Vec<_>>(),
            "initContainers": self.migration.map(|it| json!([{"name": "migrate", "image": IMAGE, "args": ["sh", "-c", it]}])),
            "hostAliases": knows_database.then(|| json!([{"ip": self.database_address(), "hostnames": ["db"]}])),
            "nodeSelector": self.node.map(|node| json!({"kubernetes.io/hostname": node})),
            "automountServiceAccountToken": false,
        })
    }

    /// The sandbox's Kubernetes has no DNS server.
    fn database_address(&self) -> String {
        format!("10.96.0.{}", self.id % 200 + 20)
    }
}
