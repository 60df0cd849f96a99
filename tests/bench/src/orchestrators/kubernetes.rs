//! The Kubernetes objects that several benchmarks need.

use serde_json::{Value, json};

pub(super) fn deployment(name: &str, replicas: usize, pod: &Value) -> Value {
    let labels = json!({"app": name});
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": {
        "replicas": replicas, "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod},
    }})
}

pub(super) fn service(name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec})
}

pub(super) fn config_map(name: &str, file: &str, content: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {file: content}})
}

pub(super) fn host_path(path: &str) -> Value {
    json!({"path": path, "type": "DirectoryOrCreate"})
}
