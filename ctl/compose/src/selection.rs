//! Lets a command for some services work although the files of other services are missing, as in Compose.

use std::collections::BTreeSet;

use crate::{
    names,
    yaml::{Entry, Value},
};

/// Removes `env_file` and `label_file` from the services that the selected ones do not refer to, even indirectly.
pub(super) fn skip_files_of_others(services: &mut [Entry], selected: &[String]) {
    let mut needed = BTreeSet::new();
    let mut pending: Vec<String> = selected.iter().map(|name| names::normalized(name)).collect();
    while let Some(name) = pending.pop() {
        if let Some(service) = services.iter().find(|service| service.key == name)
            && needed.insert(name)
        {
            pending.extend(names::referenced(&service.value).into_iter().map(str::to_owned));
        }
    }
    // A name that is no service's may select anything.
    if selected.is_empty() || !selected.iter().all(|name| needed.contains(&names::normalized(name))) {
        return;
    }
    for service in services.iter_mut().filter(|service| !needed.contains(&service.key)) {
        if let Value::Mapping(fields) = &mut service.value.value {
            fields.retain(|field| !matches!(field.key.as_str(), "env_file" | "label_file"));
        }
    }
}
