//! What the cluster has of a project: its deployed services, and the nodes with its files.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use roster_client::{Client, ConnectOptions, Volumes};
use roster_compose::{Loaded, ProjectMount, SentMount};
use roster_ctl_common::{error::Error, service_list};
use roster_model::{
    collect::CollectBTree,
    id::{ServiceName, StackName, VolumeName},
    spec::{Mount, ServiceSpec, sent_files::is_placeholder},
};
use roster_project_files::identity;
use roster_proto::wire;
use tonic::Code;

use crate::mounts::StoredMount;

/// A controller waits only briefly for the nodes, which a busy host can miss.
const LOCATE_ATTEMPTS: usize = 3;

/// The name that stands for a volume's node if the controller has not reported it. A request for the volume's files
/// with this empty name lets the controller choose a node that has them.
const UNKNOWN_NODE: String = String::new();

#[derive(Debug, Default)]
pub struct Cluster {
    /// The stack's services.
    pub deployed: BTreeMap<ServiceName, ServiceSpec>,
    /// Those of them that have run to completion.
    pub finished: BTreeSet<ServiceName>,
    /// The stack's volumes, each with the nodes that have its data. An empty list means that no node has data yet. A
    /// list with only an empty name (`UNKNOWN_NODE`) means that the controller has not reported the nodes.
    pub volumes: BTreeMap<VolumeName, Vec<String>>,
    /// There are nodes, but none has responded.
    pub(crate) are_all_silent: bool,
    /// `None` if no node could be asked.
    pub nodes: Option<Nodes>,
}

#[derive(Debug, Default)]
pub struct Nodes {
    /// For each requested path, the nodes that have files at that path on their own file system. A node that has not
    /// responded is not listed. If no node has files at a path, its entry is absent or empty.
    pub(crate) with_files: BTreeMap<PathBuf, BTreeSet<String>>,
    /// The sources that may hold what a container wrote.
    pub written: BTreeSet<PathBuf>,
    /// The nodes that each service's constraints allow.
    pub(crate) eligible: BTreeMap<String, BTreeSet<String>>,
    /// The nodes that see this very checkout.
    pub with_checkout: BTreeSet<String>,
    pub(crate) is_any_silent: bool,
}

impl Cluster {
    pub async fn read(loaded: &Loaded, client: &Client, options: &ConnectOptions) -> Result<Self, Error> {
        let mut this = Self::default();
        for view in service_list::listed(client, false).await? {
            if view.id.stack == loaded.stack.name && !view.removing && view.one_off.is_none() {
                this.volumes.extend(view.spec.task.project_volumes().map(|name| (name.clone(), vec![UNKNOWN_NODE])));
                this.finished.extend((view.finished > 0).then(|| view.id.name.clone()));
                this.deployed.insert(view.id.name, view.spec);
            }
        }
        let mounts = || loaded.project_mounts.iter().map(|project| &project.mount);
        let deployed = mounts().filter_map(|mount| this.deployed_source(mount));
        let paths =
            mounts().map(|mount| mount.source.as_path()).chain(deployed).chain([&*loaded.directory]).collect_set();
        let placements =
            loaded.stack.services.iter().map(|(name, spec)| (name.to_string(), spec.placement.clone().into()));
        let request = wire::LocateFilesRequest {
            stack: loaded.stack.name.to_string(),
            paths: paths.into_iter().map(|path| path.display().to_string()).collect(),
            placements: placements.collect_map(),
        };
        let Some(mut found) = locate(roster_client::volumes(options).await?, request).await? else { return Ok(this) };
        for name in &found.volumes {
            let nodes = found.volume_nodes.remove(name).map_or_else(|| vec![UNKNOWN_NODE], |list| list.nodes);
            this.volumes.extend(name.parse().ok().map(|name| (name, nodes)));
        }
        this.are_all_silent = found.responded.is_empty() && !found.silent.is_empty();
        this.nodes = Nodes::new(found, &loaded.directory);
        Ok(this)
    }

    /// The mount of the existing stored directory that has the source.
    pub(crate) fn stored_mount(&self, stack: &StackName, project: &ProjectMount) -> Option<StoredMount> {
        StoredMount::find(stack, project, |volume| self.volumes.contains_key(volume))
    }

    /// The mount that the service now has at the same target.
    pub(crate) fn deployed_mount(&self, mount: &SentMount) -> Option<&Mount> {
        self.deployed.get(&mount.service)?.task.mounts.iter().find(|other| other.target() == mount.target)
    }

    pub(crate) fn deployed_source(&self, mount: &SentMount) -> Option<&Path> {
        match self.deployed_mount(mount)? {
            Mount::Bind { source, .. } => Some(source),
            Mount::Volume { .. } | Mount::Tmpfs { .. } | Mount::Sent { .. } => None,
        }
    }

    /// Whether the service is already deployed with this mount as a plain path on the node, not as a project file.
    ///
    /// Release 0.7.0 deployed every absolute path outside the project directory that way. Later releases treat some of
    /// those paths as project files, but leave a mount that is already deployed as it is.
    pub(crate) fn has_as_node_path(&self, ProjectMount { mount, is_absolute_outside, .. }: &ProjectMount) -> bool {
        *is_absolute_outside
            && self.deployed_source(mount) == Some(&mount.source)
            && !self.deployed[&mount.service].project_sources.contains_key(&mount.source)
    }

    /// The image of the project's files that the service now has in a volume at the same target.
    pub(crate) fn deployed_image(&self, mount: &SentMount) -> Option<&str> {
        Some(&self.deployed.get(&mount.service)?.task.volume_files.get(&mount.target)?.image)
    }
}

/// `None` for a viewer, who may plan but not query the nodes.
pub async fn locate(
    mut volumes: Volumes,
    request: wire::LocateFilesRequest,
) -> Result<Option<wire::LocateFilesResponse>, Error> {
    let mut attempts = 1;
    loop {
        match volumes.locate(request.clone()).await.map(tonic::Response::into_inner) {
            Ok(found) if (found.responded.is_empty() || !found.silent.is_empty()) && attempts < LOCATE_ATTEMPTS => {
                attempts += 1
            }
            Err(status) if status.code() == Code::PermissionDenied => return Ok(None),
            found => return Ok(Some(found?)),
        }
    }
}

/// Whether the directory has files directly in it.
fn has_own_files(directory: &Path) -> bool {
    let mut entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.any(|entry| !entry.path().is_dir() && !is_placeholder(&entry.file_name()))
}

impl Nodes {
    /// `checkout` was among the requested paths. `None` if no node has responded.
    pub fn new(mut found: wire::LocateFilesResponse, checkout: &Path) -> Option<Self> {
        // When an agent creates a missing bind mount source such as `./data`, it creates the parent `.` too. The node
        // then reports `.` as having files, although it lacks the project's files in it, so it must not be listed.
        // The exception is a local directory with no files directly in it, such as a `./volumes` that holds only the
        // sources `./volumes/db` and `./volumes/cache`. The node lacks no file of that directory, so it stays listed.
        for (path, lacking) in found.with_only_created.iter().filter(|(path, _)| has_own_files(path.as_ref())) {
            if let Some(list) = found.with_files.get_mut(path) {
                list.nodes.retain(|node| !lacking.nodes.contains(node));
            }
        }
        let (local, key) = (identity::read(checkout, false), checkout.display().to_string());
        let sees_checkout = |node: &&String| {
            let remote = found.identities.get(*node).and_then(|known| known.paths.get(&key));
            local.as_ref().zip(remote).is_some_and(|(local, remote)| identity::is_same(local, remote))
        };
        let with_checkout = found.responded.iter().filter(sees_checkout).cloned().collect_set();
        let names = |list: wire::locate_files_response::Nodes| list.nodes.into_iter().collect_set();
        (!found.responded.is_empty()).then(|| Self {
            with_files: found.with_files.into_iter().map(|(path, list)| (path.into(), names(list))).collect_map(),
            written: found.written.into_iter().map(PathBuf::from).collect_set(),
            eligible: found.eligible.into_iter().map(|(service, list)| (service, names(list))).collect_map(),
            with_checkout,
            is_any_silent: !found.silent.is_empty(),
        })
    }

    fn eligible_for(&self, mount: &SentMount) -> impl Iterator<Item = &String> {
        self.eligible.get(mount.service.as_str()).into_iter().flatten()
    }

    pub(crate) fn eligible_see_checkout(&self, mount: &SentMount) -> impl Iterator<Item = bool> {
        self.eligible_for(mount).map(|node| self.with_checkout.contains(node))
    }

    /// The eligible nodes that have files of their own at the source's path.
    pub(crate) fn with_other_files(&self, mount: &SentMount) -> impl Iterator<Item = &String> {
        let nodes = self.eligible_for(mount).zip(self.eligible_have(mount));
        nodes.filter(|(node, has)| *has && !self.with_checkout.contains(*node)).map(|(node, _)| node)
    }

    pub fn any_has(&self, source: &Path) -> bool {
        self.with_files.get(source).is_some_and(|nodes| !nodes.is_empty())
    }

    /// For each node that is eligible for the service, whether it has the source's files.
    pub(crate) fn eligible_have(&self, mount: &SentMount) -> impl Iterator<Item = bool> {
        let with_files = self.with_files.get(&mount.source);
        self.eligible_for(mount).map(move |node| with_files.is_some_and(|nodes| nodes.contains(node)))
    }
}
