//! Removes from responses what their caller may not see.
//!
//! | caller | does not get |
//! |---|---|
//! | a user with the role `viewer` | the values that [`ServiceSpec::hide_values`] hides, also in images and processes |
//! | a container with `x-docker-api: view` | the passwords of volumes |
//! | a container with `x-docker-api: discover` | anything that [`super::discover`] does not list |

use roster_model::{
    report::{ServicePlan, ServiceView},
    spec::{FileSystem, HIDDEN, ServiceSpec, TaskSpec, docker_api::Access},
};
use roster_proto::wire;
use serde_json::{Value, json};
use tonic::Extensions;

use super::discover;
use crate::security::auth::{access_of, is_viewing_user};

/// The keys of an image's `config` that cannot contain a password.
const PUBLIC_IMAGE_SETTINGS: [&str; 6] = ["ExposedPorts", "Labels", "StopSignal", "User", "Volumes", "WorkingDir"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Redaction {
    Nothing,
    MountPasswords,
    Values,
    AllButDiscovery,
}

impl Redaction {
    pub(crate) fn for_caller(extensions: &Extensions) -> Self {
        match access_of(extensions) {
            Access::Operate => Self::Nothing,
            Access::View if is_viewing_user(extensions) => Self::Values,
            Access::View => Self::MountPasswords,
            Access::Discover => Self::AllButDiscovery,
        }
    }

    pub(crate) fn redact_service(self, mut view: ServiceView) -> ServiceView {
        match (self, &mut view.container) {
            (Self::AllButDiscovery, _) => return discover::service(view),
            (Self::Values, Some(container)) => container.request.clear(),
            (Self::MountPasswords, Some(container)) => {
                if let Ok(mut request) = serde_json::from_str(&container.request) {
                    redact_mount_options(&mut request);
                    container.request = request.to_string();
                }
            }
            (Self::Nothing, _) | (_, None) => {}
        }
        self.redact_spec(&mut view.spec);
        view
    }

    pub(crate) fn redact_spec(self, spec: &mut ServiceSpec) {
        if self == Self::Values {
            spec.hide_values();
        }
    }

    pub(crate) fn redact_task_spec(self, mut spec: TaskSpec) -> TaskSpec {
        match self {
            Self::AllButDiscovery => return discover::task_spec(spec),
            Self::Values => spec.hide_values(),
            Self::Nothing | Self::MountPasswords => {}
        }
        spec
    }

    pub(crate) fn redact_changes(self, mut services: Vec<ServicePlan>) -> Vec<ServicePlan> {
        if self == Self::Values {
            services.iter_mut().for_each(ServicePlan::hide_values);
        }
        services
    }

    pub(crate) fn redact_file_system(self, file_system: &mut FileSystem) {
        match self {
            Self::Nothing => {}
            Self::MountPasswords => file_system.options = file_system.options_without_password(),
            Self::Values | Self::AllButDiscovery => file_system.hide_values(),
        }
    }

    /// Keeps only the first word of each command line, which names the program.
    pub(crate) fn redact_processes(self, processes: &mut wire::Processes) {
        for process in processes.processes.iter_mut().filter(|_| self == Self::Values) {
            if let Some(end) = process.command.iter().position(u8::is_ascii_whitespace) {
                process.command = [&process.command[..end], b" ", HIDDEN.as_bytes()].concat().into();
            }
        }
    }

    pub(crate) fn redact_image(self, details: &mut wire::ImageDetails) {
        match self {
            Self::Nothing | Self::MountPasswords => {}
            Self::Values => details.config = image_config_without_values(&details.config).into(),
            Self::AllButDiscovery => details.config = discover::image_config(&details.config).into(),
        }
    }
}

/// Searches a Docker API request for the driver option `o` at any depth, because its field names are case-insensitive.
fn redact_mount_options(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(redact_mount_options),
        Value::Object(fields) => {
            if let Some(Value::String(options)) = fields.get_mut("o") {
                let mounted = FileSystem { kind: String::new(), options: options.clone(), device: String::new() };
                *options = mounted.options_without_password();
            }
            fields.values_mut().for_each(redact_mount_options);
        }
        _ => {}
    }
}

/// Copies the fields that cannot contain a password. An image's history has its commands and build arguments, and a
/// committed image has the variables of its container.
fn image_config_without_values(config: &[u8]) -> Vec<u8> {
    let whole: Value = serde_json::from_slice(config).unwrap_or_default();
    let mut public = copy_fields(&whole, &["architecture", "variant", "os", "created", "rootfs"]);
    let mut settings = copy_fields(&whole["config"], &PUBLIC_IMAGE_SETTINGS);
    let variables = whole["config"]["Env"].as_array().into_iter().flatten();
    let names = variables.filter_map(|variable| Some(variable.as_str()?.split_once('=')?.0));
    settings["Env"] = names.map(|name| format!("{name}={HIDDEN}")).collect();
    for key in ["Entrypoint", "Cmd"].into_iter().filter(|key| whole["config"][key].is_array()) {
        settings[key] = json!([HIDDEN]);
    }
    public["config"] = settings;
    let hide_step = |step: &Value| {
        let mut step = copy_fields(step, &["created", "empty_layer"]);
        step["created_by"] = HIDDEN.into();
        step
    };
    public["history"] = whole["history"].as_array().into_iter().flatten().map(hide_step).collect();
    public.to_string().into_bytes()
}

fn copy_fields(object: &Value, keys: &[&str]) -> Value {
    Value::Object(keys.iter().filter_map(|&key| Some((key.to_owned(), object.get(key)?.clone()))).collect())
}
