//! Decides where each item of an archive goes. Pure.
//!
//! A path in the archive is never written to. A bind mount's destination is what the same service now mounts at the same
//! target, in its deployed spec or in the user's Compose file.
//!
//! A *checkout* is the project's directory on the user's machine. A mount of a path in it is deployed as a bind mount
//! if a node sees the checkout, and otherwise as a *stored directory*: a volume that holds a copy of that path.
//! A restore converts between the two. For example, `./uploads:/data` was a bind mount when the backup was made. If the
//! service now has a stored directory at `/data`, the item goes into that volume.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use roster_backup::{Item, Location, MountPoint};
use roster_model::{
    id::{ServiceName, StackName, VolumeName},
    spec::{Mount, ServiceSpec, sent_files::STORED_ENTRY},
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Step {
    /// The item's position in the archive.
    pub(super) index: usize,
    /// The item as it is restored. It has the node of the backup until it has been given one.
    pub(super) item: Item,
    /// What containers mount is a regular file.
    pub(super) is_file: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Destination {
    Volume { name: VolumeName, project_source: Option<String> },
    HostPath(PathBuf),
}

/// How the stack mounts its data now, or will after its apply.
#[derive(Debug, Default)]
pub(super) struct Mounts {
    pub(super) specs: BTreeMap<ServiceName, ServiceSpec>,
    /// The sources in the project of the stored directories.
    pub(super) stored: BTreeMap<VolumeName, String>,
    /// The volumes that the cluster has.
    pub(super) existing: BTreeSet<VolumeName>,
    /// For services that are not deployed: the sources of the project's mounts in this checkout, by target.
    pub(super) checkout: BTreeMap<(ServiceName, PathBuf), PathBuf>,
    pub(super) renaming: Option<Renaming>,
}

/// The data of one stack is restored as that of another.
#[derive(Debug)]
pub(super) struct Renaming {
    pub(super) from: StackName,
    pub(super) to: StackName,
}

/// Why an item cannot be restored.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Obstacle {
    #[error(
        "no deployed service shows where this bind mount is now; run this in the project's directory, or name its \
         Compose file with -f"
    )]
    UnknownMount,
    #[error("{0} now has another kind of mount there, which cannot be replaced as a whole")]
    OtherMount(ServiceName),
}

impl Step {
    pub(super) fn new(index: usize, archived: &Item, destination: Destination, is_file: bool) -> Self {
        let item = match destination {
            Destination::Volume { name, project_source } => {
                Item { location: Location::Volume(name), project_source, is_file: false, ..archived.clone() }
            }
            Destination::HostPath(path) => {
                Item { location: Location::HostPath(path), project_source: None, is_file, ..archived.clone() }
            }
        };
        Self { index, item, is_file }
    }

    pub(super) fn host_path(&self) -> Option<&PathBuf> {
        match &self.item.location {
            Location::HostPath(path) => Some(path),
            Location::Volume(_) => None,
        }
    }

    pub(super) fn volume(&self) -> Option<&VolumeName> {
        match &self.item.location {
            Location::Volume(name) => Some(name),
            Location::HostPath(_) => None,
        }
    }
}

impl Renaming {
    /// The name of the archived volume in the new stack. If `mount`, which the new stack has at the same target, names
    /// a volume, it is that one. Otherwise the stack's prefix is replaced, as from `shop_db` to `test_db`. A name
    /// without that prefix stays as it is.
    fn volume(&self, name: &VolumeName, mount: Option<&Mount>) -> VolumeName {
        if let Some(Mount::Volume { name: Some(mounted), .. }) = mount
            && !mounted.is_template()
        {
            return mounted.clone();
        }
        let prefix = if name.is_of_replica() { "_" } else { "" };
        let rest = name.as_str().strip_prefix(&format!("{prefix}{}_", self.from));
        rest.and_then(|rest| VolumeName::new(format!("{prefix}{}_{rest}", self.to)).ok())
            .unwrap_or_else(|| name.clone())
    }
}

impl Mounts {
    /// Where the item is restored. `is_file`: the containers mounted a regular file, not a directory.
    pub(super) fn destination(&self, item: &Item, is_file: bool) -> Result<Destination, Obstacle> {
        // The present mount at the place where one of the services had the item when the backup was made.
        let now = item.mounts.iter().find_map(|MountPoint { service, target }| {
            let mounts = &self.specs.get(service)?.task.mounts;
            Some((service, mounts.iter().find(|mount| Some(mount.target()) == target.as_deref())?))
        });
        if let Location::Volume(name) = &item.location {
            let name = match &self.renaming {
                Some(renaming) => renaming.volume(name, now.map(|(_, mount)| mount)),
                None => name.clone(),
            };
            // The item was a stored directory, but the deployed service now has a bind mount in its place.
            return Ok(match now {
                Some((service, Mount::Bind { source, target, read_only: false, .. }))
                    if item.project_source.is_some()
                        && !self.checkout.contains_key(&(service.clone(), target.clone())) =>
                {
                    Destination::HostPath(source.clone())
                }
                _ => Destination::Volume { name, project_source: item.project_source.clone() },
            });
        }
        let (service, mount) = now.ok_or(Obstacle::UnknownMount)?;
        let in_checkout = self.checkout.get(&(service.clone(), mount.target().to_owned()));
        match mount {
            Mount::Bind { source, .. } => return Ok(Destination::HostPath(source.clone())),
            Mount::Volume { name: Some(name), subpath, .. } if !name.is_template() => {
                let project_source = self.stored.get(name).cloned();
                // A restore replaces a volume entirely, so the item may go there only if the mount covers all its data.
                let is_whole = match project_source {
                    // The checkout's own version of a single file would conflict with it in a new stored directory.
                    Some(_) if is_file && !self.existing.contains(name) && in_checkout.is_some() => false,
                    Some(_) => subpath.as_deref() == Some(Path::new(STORED_ENTRY)),
                    None => subpath.is_none() && !is_file,
                };
                if is_whole {
                    return Ok(Destination::Volume { name: name.clone(), project_source });
                }
            }
            _ => {}
        }
        // The service is not deployed, and mounts a path of the checkout. The data is restored to that path on a node,
        // because the next apply prefers a node's own files there to a new stored directory.
        in_checkout.cloned().map(Destination::HostPath).ok_or_else(|| Obstacle::OtherMount(service.clone()))
    }

    pub(super) fn is_in_project(&self, path: &Path) -> bool {
        self.checkout.values().any(|source| source == path)
            || self.specs.values().any(|spec| spec.project_sources.contains_key(path))
    }
}
