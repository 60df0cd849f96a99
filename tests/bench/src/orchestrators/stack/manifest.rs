//! A stack as Kubernetes objects. Kubernetes has no equivalent of networks or of `depends_on`.

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::{CACHE_DIRECTORY, DATA_DIRECTORY, Service, Stack};
use crate::orchestrators::{
    deployment::FIRST_PORT,
    kubernetes::{self, config_map, deployment, host_path},
    sandbox::{IMAGE, LIMITED},
    updates::CONTAINER_PORT,
};

/// The services that others connect to. They have fixed addresses, because the sandbox's Kubernetes has no DNS server.
const HOSTNAMES: [&str; 4] = ["web", "api", "db", "pg"];

/// Every object has the label `stack`.
pub(super) fn objects(stack: &Stack) -> Value {
    let mut items = Vec::from_iter(stack.code.map(|code| config_map(&config_map_name(code), "main", code)));
    for (name, service) in stack.services.iter().filter(|(_, service)| service.sidecar_of.is_none()) {
        let app = format!("{}-{name}", stack.name());
        items.push(workload(&app, service, &pod(stack, name, service)));
        if let Some(address) = address(stack, name) {
            let spec = json!({"clusterIP": address, "selector": {"app": app}, "ports": [{"port": CONTAINER_PORT}]});
            items.push(kubernetes::service(&app, &spec));
        }
        // Each published port is a Service, so that moving the port only changes a selector.
        for (published, target) in &service.ports {
            let spec = json!({
                "type": "NodePort", "selector": {"app": app}, "ports": [{"port": 80, "targetPort": target, "nodePort": published}],
                "externalTrafficPolicy": if service.has_host_ports { "Local" } else { "Cluster" },
            });
            items.push(kubernetes::service(&format!("port-{published}"), &spec));
        }
    }
    for item in &mut items {
        item["metadata"]["labels"]["stack"] = json!(stack.name());
    }
    json!({"apiVersion": "v1", "kind": "List", "items": items})
}

fn workload(name: &str, service: &Service, pod: &Value) -> Value {
    let mut object = deployment(name, service.replicas.unwrap_or(1), pod);
    match service.replicas {
        None => {
            object["kind"] = json!("DaemonSet");
            object["spec"] = json!({"selector": object["spec"]["selector"], "template": object["spec"]["template"]});
        }
        Some(replicas) if service.has_canary => {
            object["kind"] = json!("StatefulSet");
            object["spec"]["updateStrategy"]["rollingUpdate"]["partition"] = json!(replicas - 1);
        }
        // The default strategy would run two replicas, and give a volume two writers.
        Some(1) if service.volume.is_some() || service.is_exclusive => {
            object["spec"]["strategy"]["type"] = json!("Recreate")
        }
        Some(_) => {}
    }
    object
}

fn pod(stack: &Stack, name: &str, service: &Service) -> Value {
    let (mut volumes, mut mounts) = (Vec::new(), Vec::new());
    if let Some(volume) = service.volume {
        volumes.push(json!({"name": "data", "hostPath": host_path(&format!("/run/bench/{}-{volume}", stack.name()))}));
        mounts.push(json!({"name": "data", "mountPath": DATA_DIRECTORY}));
    }
    if service.has_anonymous_volume {
        volumes.push(json!({"name": "cache", "emptyDir": {}}));
        mounts.push(json!({"name": "cache", "mountPath": CACHE_DIRECTORY}));
    }
    if service.mounts_limited {
        volumes.push(json!({"name": "limited", "hostPath": {"path": LIMITED, "type": "File"}}));
        mounts.push(json!({"name": "limited", "mountPath": "/limited", "readOnly": true}));
    }
    if let Some(code) = stack.code {
        volumes.push(json!({"name": "code", "configMap": {"name": config_map_name(code)}}));
        mounts.push(json!({"name": "code", "mountPath": "/src"}));
    }
    let mut containers = vec![container(stack, name, &mounts)];
    for (sidecar, _) in stack.services.iter().filter(|(_, other)| other.sidecar_of == Some(name)) {
        containers.push(container(stack, sidecar, &[]));
    }
    json!({
        "containers": containers, "volumes": volumes, "automountServiceAccountToken": false,
        "initContainers": service.migration.map(|script| json!([{"name": "migrate", "image": IMAGE, "args": ["sh", "-c", script]}])),
        "hostAliases": HOSTNAMES.map(|name| json!({"ip": address(stack, name), "hostnames": [name]})),
    })
}

fn container(stack: &Stack, name: &str, mounts: &[Value]) -> Value {
    let Service { command, probe, healthcheck, .. } = &stack.services[name];
    let environment = stack.environment(name).into_iter().map(|(name, value)| json!({"name": name, "value": value}));
    let probe = probe
        .map(|(port, path)| json!({"httpGet": {"port": port, "path": path}, "periodSeconds": 5, "timeoutSeconds": 4}));
    let mut container = json!({
        "name": name, "image": IMAGE, "args": command, "env": environment.collect::<Vec<_>>(), "volumeMounts": mounts,
        "readinessProbe": probe,
    });
    if let Some(healthcheck) = healthcheck {
        healthcheck.add_to_kubernetes_container(&mut container);
    }
    container
}

/// As with Kustomize, new content gets a new name, which replaces the pods.
fn config_map_name(code: &str) -> String {
    format!("code-{}", hex::encode(Sha256::digest(code)))
}

/// Kubernetes allocates the first 256 addresses last.
fn address(stack: &Stack, name: &str) -> Option<String> {
    let index = HOSTNAMES.iter().position(|hostname| *hostname == name)?;
    Some(format!("10.96.0.{}", 10 + usize::from(stack.id - FIRST_PORT) * HOSTNAMES.len() + index))
}
