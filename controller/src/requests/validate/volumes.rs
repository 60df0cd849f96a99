//! Volumes of a stack.

use std::path::{Component, Path};

use roster_model::{
    id::VolumeName,
    spec::{FileSystem, StackSpec, VolumeSpec},
};

use super::{MAX_PATH, Problems, brief, c_string};

impl Problems {
    pub(super) fn volumes(&mut self, stack: &StackSpec) {
        self.count("volumes", stack.volumes.len());
        if let Some(policy) = stack.snapshots {
            self.check("x-snapshots", policy.check().map_err(str::to_owned));
        }
        for (name, volume) in &stack.volumes {
            self.volume(&format!("volumes.{name}"), name, volume);
        }
        for (service, spec) in &stack.services {
            let conflict = match spec.task.plain {
                Some(_) => Some(("a plain container has no replicas", "use a fixed name")),
                None => spec.volume_template_conflict(),
            };
            if let Some((why, help)) = conflict.filter(|_| spec.task.has_volume_templates()) {
                self.0.push(format!(
                    "services.{service}.volumes: each replica is to have its own volume, but {why}: {help}"
                ));
            }
            for name in spec.task.volumes().filter(|name| !stack.volumes.contains_key(*name)) {
                self.0
                    .push(format!("services.{service}.volumes: volume {name} is not declared in the stack's volumes"));
            }
        }
    }

    pub(crate) fn volume(&mut self, at: &str, name: &VolumeName, volume: &VolumeSpec) {
        self.require(!name.is_of_replica(), at, || "a volume's name begins with a letter or digit".to_owned());
        self.require(!name.is_template() || volume.is_own_directory(), at, || {
            "a volume for each replica cannot be external or have driver options".to_owned()
        });
        if let Some(policy) = volume.snapshots {
            let at = format!("{at}.x-snapshots");
            self.check(&at, policy.check().map_err(str::to_owned));
            self.require(!volume.no_snapshots, &at, || "an exempt volume cannot have a policy".to_owned());
            self.require(volume.is_own_directory(), &at, || {
                "the volume cannot be external or have driver options".to_owned()
            });
        }
        self.pairs(&format!("{at}.labels"), &volume.labels);
        if let Some(FileSystem { kind, options, device }) = &volume.file_system {
            for text in [kind, options, device] {
                self.check(&format!("{at}.driver_opts"), c_string(text));
            }
        }
    }
}

/// Validates a manually created volume.
pub(crate) fn validated(name: &VolumeName, volume: &VolumeSpec) -> Result<(), String> {
    let mut problems = Problems::default();
    problems.volume("volume", name, volume);
    problems.require(!name.is_template(), "volume", || "a placeholder is allowed only in a Compose file".to_owned());
    problems.require(volume.snapshots.is_none() && !volume.no_snapshots, "volume", || {
        "`x-snapshots` is allowed only in a Compose file".to_owned()
    });
    if problems.0.is_empty() { Ok(()) } else { Err(problems.0.join("; ")) }
}

/// Validates a subpath inside a volume.
pub(super) fn inner(path: &Path) -> Result<(), String> {
    let plain = path.components().all(|part| matches!(part, Component::Normal(_)));
    let text = path.to_string_lossy();
    if plain && !text.is_empty() && !text.contains('\0') && text.len() <= MAX_PATH {
        return Ok(());
    }
    Err(format!("the subpath {:?} must be relative to the volume, without '..'", brief(&text)))
}
