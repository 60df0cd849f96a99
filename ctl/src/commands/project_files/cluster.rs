//! What the cluster has of a project: its deployed services, and the nodes with its files.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use roster_client::{Client, ConnectOptions};
use roster_compose::{Loaded, SentMount};
use roster_model::{
    collect::CollectBTree,
    id::{ServiceName, VolumeName},
    spec::{Mount, ServiceSpec, sent_files::is_placeholder},
};
use roster_proto::wire;
use tonic::Code;

use crate::{commands::plain, error::Error};

#[derive(Debug, Default)]
pub(super) struct Cluster {
    /// The stack's services.
    pub(super) deployed: BTreeMap<ServiceName, ServiceSpec>,
    /// Those of them that have run to completion.
    pub(super) finished: BTreeSet<ServiceName>,
    pub(super) volumes: BTreeSet<VolumeName>,
    /// `None` if no node could be asked.
    pub(super) nodes: Option<Nodes>,
}

#[derive(Debug, Default)]
pub(super) struct Nodes {
    pub(super) with_files: BTreeMap<PathBuf, BTreeSet<String>>,
    /// The sources that may hold what a container wrote.
    pub(super) written: BTreeSet<PathBuf>,
    /// The nodes that each service's constraints allow.
    pub(super) eligible: BTreeMap<String, BTreeSet<String>>,
    pub(super) is_any_silent: bool,
}

impl Cluster {
    pub(super) async fn read(loaded: &Loaded, client: &Client, options: &ConnectOptions) -> Result<Self, Error> {
        let mut this = Self::default();
        for view in plain::listed(client, false).await? {
            if view.id.stack == loaded.stack.name && !view.removing && view.one_off.is_none() {
                this.volumes.extend(view.spec.task.project_volumes().cloned());
                this.finished.extend((view.finished > 0).then(|| view.id.name.clone()));
                this.deployed.insert(view.id.name, view.spec);
            }
        }
        let mounts = || loaded.project_mounts.iter().map(|project| &project.mount);
        let deployed = mounts().filter_map(|mount| this.deployed_source(mount));
        let paths = mounts().map(|mount| mount.source.as_path()).chain(deployed).collect_set();
        let placements =
            loaded.stack.services.iter().map(|(name, spec)| (name.to_string(), spec.placement.clone().into()));
        let request = wire::LocateFilesRequest {
            stack: loaded.stack.name.to_string(),
            paths: paths.into_iter().map(|path| path.display().to_string()).collect(),
            placements: placements.collect_map(),
        };
        let mut found = match roster_client::volumes(options).await?.locate(request).await {
            Ok(response) => response.into_inner(),
            // A viewer may plan but not query the nodes, and an earlier release has only bind mounts.
            Err(status) if matches!(status.code(), Code::PermissionDenied | Code::Unimplemented) => return Ok(this),
            Err(status) => return Err(status.into()),
        };
        this.volumes.extend(found.volumes.iter().filter_map(|name| name.parse().ok()));
        // Once `./data` was created on a node, `.` exists there too. A directory that only groups such sources is the same.
        for (path, lacking) in found.with_only_created.iter().filter(|(path, _)| has_own_files(path.as_ref())) {
            if let Some(list) = found.with_files.get_mut(path) {
                list.nodes.retain(|node| !lacking.nodes.contains(node));
            }
        }
        let names = |list: wire::locate_files_response::Nodes| list.nodes.into_iter().collect_set();
        this.nodes = (!found.responded.is_empty()).then(|| Nodes {
            with_files: found.with_files.into_iter().map(|(path, list)| (path.into(), names(list))).collect_map(),
            written: found.written.into_iter().map(PathBuf::from).collect_set(),
            eligible: found.eligible.into_iter().map(|(service, list)| (service, names(list))).collect_map(),
            is_any_silent: !found.silent.is_empty(),
        });
        Ok(this)
    }

    /// The mount that the service now has at the same target.
    pub(super) fn deployed_mount(&self, mount: &SentMount) -> Option<&Mount> {
        self.deployed.get(&mount.service)?.task.mounts.iter().find(|other| other.target() == mount.target)
    }

    pub(super) fn deployed_source(&self, mount: &SentMount) -> Option<&Path> {
        match self.deployed_mount(mount)? {
            Mount::Bind { source, .. } => Some(source),
            Mount::Volume { .. } | Mount::Tmpfs { .. } | Mount::Sent { .. } => None,
        }
    }

    /// The image of the project's files that the service now has in a volume at the same target.
    pub(super) fn deployed_image(&self, mount: &SentMount) -> Option<&str> {
        Some(&self.deployed.get(&mount.service)?.task.volume_files.get(&mount.target)?.image)
    }
}

/// Whether the directory has files directly in it.
fn has_own_files(directory: &Path) -> bool {
    let mut entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.any(|entry| !entry.path().is_dir() && !is_placeholder(&entry.file_name()))
}

impl Nodes {
    pub(super) fn any_has(&self, source: &Path) -> bool {
        self.with_files.get(source).is_some_and(|nodes| !nodes.is_empty())
    }

    /// For each node that is eligible for the service, whether it has the source's files.
    pub(super) fn eligible_have(&self, mount: &SentMount) -> impl Iterator<Item = bool> {
        let with_files = self.with_files.get(&mount.source);
        let eligible = self.eligible.get(mount.service.as_str()).into_iter().flatten();
        eligible.map(move |node| with_files.is_some_and(|nodes| nodes.contains(node)))
    }
}
