//! Secrets as environment variables (`x-env`). Their values are only in the bundle in the run directory.

use std::{fs, path::PathBuf};

use oci_spec::runtime::Spec;
use roster_model::{
    cause::Cause,
    spec::{Content, FileMount},
};

use crate::{RuntimeError, linux::failure::failed};

/// Each variable has an annotation with this prefix and its name.
const ANNOTATION: &str = "roster.secret-variable.";

/// `files`: the source and the target of each mount.
pub(super) fn add(spec: &mut Spec, mounts: &[FileMount], files: &[(PathBuf, PathBuf)]) -> Result<(), RuntimeError> {
    for (FileMount { file, variable, .. }, (source, _)) in mounts.iter().zip(files) {
        let Some(name) = variable else { continue };
        let content = Content(fs::read(source).map_err(|error| failed(format!("read the {file}"), error))?.into());
        let value = content.as_variable(name).map_err(|reason| RuntimeError {
            cause: Cause::Impossible { what: format!("setting {name} to the {file}"), reason: reason.to_owned() },
            transient: false,
        })?;
        set(spec, name, Some(&value));
        spec.annotations_mut().get_or_insert_default().insert(format!("{ANNOTATION}{name}"), String::new());
    }
    Ok(())
}

/// Call this before the spec is written to disk.
pub(super) fn remove(spec: &mut Spec) {
    let annotations = spec.annotations().clone().unwrap_or_default();
    for name in annotations.keys().filter_map(|key| key.strip_prefix(ANNOTATION)) {
        set(spec, name, None);
    }
}

fn set(spec: &mut Spec, name: &str, value: Option<&str>) {
    let Some(process) = spec.process_mut() else { return };
    let environment = process.env_mut().get_or_insert_default();
    environment.retain(|variable| variable.split('=').next() != Some(name));
    environment.extend(value.map(|value| format!("{name}={value}")));
}
