//! The mounts of stored directories. Each directory is a named volume, into which the agent merges the checkout's files.

use std::{
    collections::{BTreeMap, BTreeSet},
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use roster_compose::{Loaded, ProjectMount, SentMount};
use roster_ctl_common::image_archive::hex;
use roster_model::{
    id::{StackName, VolumeName},
    spec::{
        Mount, VolumeSpec,
        sent_files::{SOURCE_LABEL, STORED_ENTRY},
    },
};

/// Further names are only counted.
const MAX_NAMES: usize = 5;

#[derive(Clone, Debug)]
pub struct StoredMount {
    pub project: ProjectMount,
    pub volume: VolumeName,
    /// The source for which the directory is stored. The mount's own may be inside it.
    pub root: PathBuf,
    /// Where other stored directories are mounted inside this mount.
    pub(crate) mount_points: BTreeSet<PathBuf>,
}

/// `root` is relative to the project directory, so that every checkout gives the same name.
pub(crate) fn volume_name(stack: &StackName, root: &Path) -> VolumeName {
    let readable = |c: char| if c.is_ascii_alphanumeric() { c } else { '-' };
    let name: String = root.to_string_lossy().chars().map(readable).take(40).collect();
    let name = Some(name.trim_start_matches('-')).filter(|name| !name.is_empty()).unwrap_or("project");
    let hash = hex(root.as_os_str().as_bytes());
    VolumeName::new(format!("{stack}_{name}-{hash:.8}")).expect("a stack's name is short, and the rest is ASCII")
}

impl StoredMount {
    pub fn new(stack: &StackName, project: &ProjectMount, root: &Path) -> Self {
        let volume = volume_name(stack, &project.relative(root));
        Self { project: project.clone(), volume, root: root.to_owned(), mount_points: BTreeSet::new() }
    }

    /// The mount of the innermost existing directory that contains the source.
    pub fn find(stack: &StackName, project: &ProjectMount, exists: impl Fn(&VolumeName) -> bool) -> Option<Self> {
        project.mount.source.ancestors().map(|root| Self::new(stack, project, root)).find(|mount| exists(&mount.volume))
    }

    pub fn source(&self) -> &Path {
        &self.project.mount.source
    }

    pub fn mount(&self) -> Mount {
        let SentMount { target, read_only, .. } = &self.project.mount;
        Mount::Volume {
            name: Some(self.volume.clone()),
            target: target.clone(),
            read_only: *read_only,
            no_copy: false,
            subpath: Some(self.subpath()),
            labels: BTreeMap::new(),
        }
    }

    pub(crate) fn volume_spec(&self) -> VolumeSpec {
        let labels = [(SOURCE_LABEL.to_owned(), shown(&self.project, &self.root))].into();
        VolumeSpec { labels, ..VolumeSpec::default() }
    }

    pub(crate) fn subpath(&self) -> PathBuf {
        Path::new(STORED_ENTRY).iter().chain(&self.inner_path()).collect()
    }

    /// The source's path below the root.
    pub(crate) fn inner_path(&self) -> PathBuf {
        self.source().iter().skip(self.root.iter().count()).collect()
    }

    /// The source's path relative to the project directory, without `..`.
    pub(crate) fn in_project(&self) -> PathBuf {
        self.project.relative(self.source()).iter().filter(|name| *name != "..").collect()
    }

    pub(crate) fn whole_directory(&self) -> Self {
        let mut whole = self.clone();
        whole.project.mount.source.clone_from(&self.root);
        whole
    }

    /// A path below the source, as a Compose file would have it.
    pub fn shown(&self, path: impl AsRef<Path>) -> String {
        shown(&self.project, &self.source().join(path))
    }
}

/// An absolute path as a Compose file would have it.
pub(crate) fn shown(project: &ProjectMount, path: &Path) -> String {
    let relative = project.relative(path);
    format!("{}{}", if relative.starts_with("..") { "" } else { "./" }, relative.display())
}

/// Only these sources leave out what Git ignores. One that is only read gets all its files.
pub(crate) fn writable_sources(loaded: &Loaded) -> BTreeSet<PathBuf> {
    let mounts = loaded.project_mounts.iter().map(|project| &project.mount);
    mounts.filter(|mount| !mount.read_only).map(|mount| mount.source.clone()).collect()
}

/// The absolute paths that no container sees, because every mount that has them is covered there by another one.
pub(crate) fn hidden_paths(loaded: &Loaded) -> BTreeSet<PathBuf> {
    let (mut hidden, mut mounts) = (BTreeSet::new(), Vec::new());
    for ProjectMount { mount, .. } in &loaded.project_mounts {
        let covered = BTreeSet::from_iter(covered_paths(loaded, mount).iter().map(|path| mount.source.join(path)));
        hidden.extend(covered.clone());
        mounts.push((&mount.source, covered));
    }
    for (source, covered) in mounts {
        hidden.retain(|path| covered.contains(path) || !path.starts_with(source) && !source.starts_with(path));
    }
    hidden
}

/// Those of the absolute paths that are below `top`, relative to it.
pub(crate) fn below(top: &Path, paths: &BTreeSet<PathBuf>) -> BTreeSet<PathBuf> {
    paths
        .iter()
        .filter(|path| *path != top)
        .filter_map(|path| path.strip_prefix(top).ok())
        .map(Path::to_owned)
        .collect()
}

/// The first few names, for a message.
pub fn names(names: impl IntoIterator<Item = String>) -> String {
    let names = BTreeSet::from_iter(names);
    let more = names.len().saturating_sub(MAX_NAMES);
    let listed = Vec::from_iter(names.into_iter().take(MAX_NAMES)).join(", ");
    if more > 0 { format!("{listed} and {more} more") } else { listed }
}

/// The paths below the mount's source at which its service has other mounts.
pub(crate) fn covered_paths(loaded: &Loaded, mount: &SentMount) -> BTreeSet<PathBuf> {
    let mounts = loaded.stack.services.get(&mount.service).into_iter().flat_map(|spec| &spec.task.mounts);
    let others = mounts.map(Mount::target).filter(|target| *target != mount.target);
    others.filter_map(|target| target.strip_prefix(&mount.target).ok()).map(Path::to_owned).collect()
}
