//! What a caller with `x-docker-api: discover` may see. Each function copies the allowed fields, so a new field is
//! hidden until it is added here. Commands, probes, mounts, extensions and error messages can all contain passwords.

use roster_model::{
    cause::Cause,
    container::Container,
    report::ServiceView,
    spec::{ServiceSpec, TaskSpec, docker_api},
    task::Task,
};
use serde_json::{Value, json};

pub(crate) fn service(view: ServiceView) -> ServiceView {
    ServiceView {
        id: view.id,
        spec: spec(view.spec),
        version: view.version,
        spec_version: view.spec_version,
        ports: view.ports,
        wanted: view.wanted,
        up: view.up,
        updated: view.updated,
        finished: view.finished,
        removing: view.removing,
        converged: view.converged,
        created: view.created,
        updated_at: view.updated_at,
        one_off: view.one_off,
        addresses: view.addresses,
        stopped: view.stopped,
        container: view.container.map(|container| Container { request: String::new(), creator: None, ..container }),
        waits: None,
        rolled_back: None,
        runs: None,
        scaled: None,
        unmeasured: None,
        hold: None,
        undone: None,
        local_data: Vec::new(),
        waits_for_node: None,
        last_update: None,
        assessment: view.assessment,
    }
}

fn spec(mut spec: ServiceSpec) -> ServiceSpec {
    spec.extensions.retain(|key, value| key == docker_api::KEY && docker_api::Grant::parse(value).is_some());
    ServiceSpec {
        mode: spec.mode,
        job: spec.job,
        restart: spec.restart,
        labels: spec.labels,
        extensions: spec.extensions,
        endpoint_mode: spec.endpoint_mode,
        expose: spec.expose,
        task: task_spec(spec.task),
        ..ServiceSpec::of_image("", 0)
    }
}

pub(crate) fn task_spec(task: TaskSpec) -> TaskSpec {
    TaskSpec {
        hostname: task.hostname,
        labels: task.labels,
        network: task.network,
        networks: task.networks,
        ports: task.ports,
        tty: task.tty,
        plain: task.plain,
        ..TaskSpec::of_image(task.image)
    }
}

pub(crate) fn task(mut task: Task) -> Task {
    task.status.data_left_behind = None;
    let has_ended = task.status.state.is_terminal();
    task.status.cause = task.status.cause.and_then(|cause| match cause {
        Cause::OomKilled { .. } => Some(cause),
        _ if cause.silent_node().is_some() => Some(cause),
        _ => has_ended.then(|| Cause::Exited { code: cause.exit_code() }),
    });
    task
}

/// The ports, labels and platform of an image's configuration.
pub(crate) fn image_config(config: &[u8]) -> Vec<u8> {
    let whole: Value = serde_json::from_slice(config).unwrap_or_default();
    let config = json!({"ExposedPorts": whole["config"]["ExposedPorts"], "Labels": whole["config"]["Labels"]});
    let allowed = json!({"architecture": whole["architecture"], "os": whole["os"], "created": whole["created"], "config": config});
    allowed.to_string().into_bytes()
}
