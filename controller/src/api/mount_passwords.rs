//! Hides the passwords of volumes in the Docker API request that is stored with a plain container.

use roster_model::spec::{FileSystem, docker_api::Access};
use roster_proto::wire;
use serde_json::Value;

/// Operators get the request unchanged, because tools recreate a container from what `docker inspect` shows.
pub(super) fn redact(mut view: wire::ServiceView, access: Access) -> wire::ServiceView {
    if access < Access::Operate
        && let Some(container) = &mut view.container
        && let Ok(mut request) = serde_json::from_str(&container.request)
    {
        redact_mount_options(&mut request);
        container.request = request.to_string();
    }
    view
}

/// Searches for the driver option `o` at any depth, because Docker's field names are case-insensitive.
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
