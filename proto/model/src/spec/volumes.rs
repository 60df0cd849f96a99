//! Volumes: what they are, and which of them a task needs.

use std::{collections::BTreeMap, path::Path};

use serde::{Deserialize, Serialize};

use super::{Mode, Mount, ServiceSpec, TaskSpec};
use crate::id::VolumeName;

/// File systems whose data is on no node, so that every node has it. Whatever is not known counts as a node's own.
const REMOTE: [&str; 13] = [
    "9p",
    "afs",
    "beegfs",
    "ceph",
    "cifs",
    "fuse.sshfs",
    "gfs2",
    "glusterfs",
    "lustre",
    "nfs",
    "nfs4",
    "ocfs2",
    "smb3",
];

/// What a volume is, whoever uses it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeSpec {
    /// `None`: a folder of the node's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file_system: Option<FileSystem>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// It is not the stack's: it must be there already.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub external: bool,
}

/// Arguments of mount(8): `driver_opts` of the driver `local`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileSystem {
    #[serde(rename = "type")]
    pub kind: String,
    /// Separated by commas.
    pub options: String,
    pub device: String,
}

impl FileSystem {
    /// For screens, logs and viewers.
    pub fn options_without_password(&self) -> String {
        // Two commas are one of the password's.
        let options = self.options.replace(",,", "\0");
        let shown = options.split(',').map(|option| match option.split_once('=') {
            Some((key @ ("password" | "password2" | "pass" | "secret"), _)) => format!("{key}=********"),
            _ => option.to_owned(),
        });
        shown.collect::<Vec<_>>().join(",").replace('\0', ",,")
    }
}

impl VolumeSpec {
    /// Its data is where it was first used, and nowhere else.
    pub fn is_local(&self) -> bool {
        self.file_system.as_ref().is_none_or(|mounted| !REMOTE.contains(&mounted.kind.as_str()))
    }
}

impl Mount {
    /// Where it is in the container.
    pub fn target(&self) -> &Path {
        match self {
            Mount::Bind { target, .. } | Mount::Tmpfs { target, .. } | Mount::Volume { target, .. } => target,
        }
    }
}

impl TaskSpec {
    /// The volumes it names; a replica's own are not among them.
    pub fn volumes(&self) -> impl Iterator<Item = &VolumeName> {
        self.mounts.iter().filter_map(|mount| match mount {
            Mount::Volume { name, .. } => name.as_ref(),
            Mount::Bind { .. } | Mount::Tmpfs { .. } => None,
        })
    }

    /// The sources of its bind mounts.
    pub fn sources(&self) -> impl Iterator<Item = &Path> {
        self.mounts.iter().filter_map(|mount| match mount {
            Mount::Bind { source, .. } => Some(source.as_path()),
            Mount::Volume { .. } | Mount::Tmpfs { .. } => None,
        })
    }

    /// The sources of the bind mounts that it can store data in.
    pub fn writable_sources(&self) -> impl Iterator<Item = &Path> {
        self.mounts.iter().filter_map(|mount| match mount {
            Mount::Bind { source, read_only: false, .. } if !is_system_path(source) => Some(source.as_path()),
            Mount::Bind { .. } | Mount::Volume { .. } | Mount::Tmpfs { .. } => None,
        })
    }

    /// The named volumes that it can write to.
    pub fn writable_volumes(&self) -> impl Iterator<Item = &VolumeName> {
        self.mounts.iter().filter_map(|mount| match mount {
            Mount::Volume { name, read_only: false, .. } => name.as_ref(),
            Mount::Bind { .. } | Mount::Volume { .. } | Mount::Tmpfs { .. } => None,
        })
    }

    /// Only those in the spec: the image's `VOLUME`s are not known here.
    pub fn has_anonymous_volumes(&self) -> bool {
        self.mounts.iter().any(|mount| matches!(mount, Mount::Volume { name: None, .. }))
    }
}

/// Compose files often mount these without `ro`, but they hold no user data.
fn is_system_path(source: &Path) -> bool {
    const SYSTEM: [&str; 5] = ["/dev", "/proc", "/sys", "/etc/localtime", "/etc/timezone"];
    is_socket_name(source) || SYSTEM.iter().any(|system| source.starts_with(system))
}

/// By convention: the path may not exist yet, or only on another host.
pub fn is_socket_name(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "sock")
}

impl ServiceSpec {
    /// It never has more than one replica.
    pub fn is_single(&self) -> bool {
        self.most_replicas().is_some_and(|most| most <= 1)
    }

    /// The sources of the bind mounts that a replica only runs with the data of.
    pub fn pinned_sources(&self) -> impl Iterator<Item = &Path> {
        let by_default = |source: &Path| self.is_single() && self.task.writable_sources().any(|it| it == source);
        let is_pinned = move |source: &&Path| self.pins.get(*source).copied().unwrap_or_else(|| by_default(source));
        self.task.sources().filter(|_| self.mode != Mode::Global).filter(is_pinned)
    }

    pub fn is_job(&self) -> bool {
        self.job || self.schedule.is_some()
    }
}
