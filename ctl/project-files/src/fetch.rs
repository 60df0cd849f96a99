//! Selects the files that `rctl fetch` brings from stored directories into the checkout, and plans their transfer.

use std::{
    collections::BTreeSet,
    env, io,
    path::{Component, Path, PathBuf},
};

use roster_compose::Loaded;
use roster_ctl_common::{error::Error, notice, output::write_out, text::clean};
use roster_model::spec::{Mount, StackSpec, sent_files::is_never_sent};
use roster_project_files::{
    fetch::{Fetch, OnConflict, REPLACED_DIRECTORY, is_in_repository, save_replaced, written_files},
    listing::{Listing, join, split_time},
    remote::Remote,
    tree::Tree,
};

use crate::{
    cache::FetchHistory,
    cluster::Cluster,
    git,
    mounts::{StoredMount, names, shown},
    node_files::NodeFiles,
};

/// What is to be fetched from one stored directory. All paths are relative to its root.
#[derive(Debug)]
pub struct Selection {
    /// A mount of the whole directory.
    pub root: StoredMount,
    paths: BTreeSet<PathBuf>,
    /// The user has named the paths, so Git's rules do not apply.
    pub is_named: bool,
    /// Those of the paths that the user has named themselves, and not by a directory above them.
    named: BTreeSet<PathBuf>,
    /// Only the container runtime has created these.
    mount_points: BTreeSet<PathBuf>,
}

impl Selection {
    /// `named` has absolute paths, or is empty for all that the mounts show.
    pub(crate) fn group(mounts: &[StoredMount], stack: &StackSpec, named: &[PathBuf]) -> Vec<Self> {
        let mut all: Vec<Self> = Vec::new();
        for mount in mounts {
            let index = all.iter().position(|known| known.root.volume == mount.volume).unwrap_or_else(|| {
                let is_named = !named.is_empty();
                let (paths, named, mount_points) = Default::default();
                all.push(Self { root: mount.whole_directory(), paths, is_named, named, mount_points });
                all.len() - 1
            });
            let (selection, inner) = (&mut all[index], mount.inner_path());
            if named.is_empty() || named.iter().any(|path| mount.source().starts_with(path)) {
                selection.paths.insert(inner.clone());
            }
            let inside = named.iter().filter(|path| path.starts_with(mount.source()));
            selection.named.extend(inside.filter_map(|path| path.strip_prefix(&mount.root).ok()).map(Path::to_owned));
            selection.paths.extend(selection.named.clone());
            let Some(task) = stack.services.get(&mount.project.mount.service).map(|spec| &spec.task) else { continue };
            let targets =
                task.mounts.iter().map(Mount::target).chain(task.files.iter().map(|file| file.target.as_path()));
            let targets = targets.filter_map(|target| target.strip_prefix(&mount.project.mount.target).ok());
            let is_source = |path: &PathBuf| mounts.iter().any(|other| other.source() == mount.root.join(path));
            selection.mount_points.extend(targets.map(|path| inner.join(path)).filter(|path| !is_source(path)));
        }
        all.retain(|selection| !selection.paths.is_empty());
        all
    }

    pub async fn plan(&self, nodes: &NodeFiles, node: &str, on_conflict: OnConflict) -> Result<Fetch, Error> {
        let remote = nodes.stored(&self.root, node);
        let written = written_files(&remote, self.paths.clone(), |found| self.skipped(found)).await?;
        let fetched = FetchHistory::read(&self.root, nodes).await?;
        let repository = git::Commits(self.root.source());
        let checkout = self.checkout()?;
        let mut plan = Fetch::plan(written, &checkout, &remote, &fetched, &repository, on_conflict).await?;
        if on_conflict == OnConflict::KeepLocal {
            let mut paths = deleted_files(&self.root, nodes, node).await?;
            paths.retain(|path| self.contains(path));
            paths.extend(self.named.clone());
            plan.keep_local(&paths, &checkout, &remote).await?;
        }
        Ok(plan)
    }

    fn contains(&self, path: &Path) -> bool {
        path.ancestors().any(|ancestor| self.paths.contains(ancestor))
    }

    /// Copies the containers' versions that applies have replaced into the project. Returns their number.
    pub async fn fetch_replaced(&self, project: &Path, remote: &Remote<'_>, is_dry_run: bool) -> Result<usize, Error> {
        let mut versions = remote.replaced().await?;
        versions.retain(|version, _| self.contains(split_time(version).1) && !is_in_repository(version));
        for version in versions.keys() {
            let (time, name) = split_time(version);
            let path = join(&join(time, &self.root.in_project()), name);
            if !is_dry_run {
                save_replaced(&remote.replaced_at(time)?, name, project, &path).await?;
            }
            write_out(&format!("add ./{REPLACED_DIRECTORY}/{}\n", clean(&path.to_string_lossy())))?;
        }
        Ok(versions.len())
    }

    /// With a mount of the whole project, a mistyped service looks like a path.
    pub async fn require_named_paths(&self, nodes: &NodeFiles, node: &str) -> Result<(), Error> {
        let is_unknown = |path: &&PathBuf| self.is_named && !self.root.source().join(path).exists();
        let unknown = BTreeSet::from_iter(self.paths.iter().filter(is_unknown).cloned());
        let found = nodes.stored(&self.root, node).inspect(&unknown).await?;
        let Some(path) = unknown.iter().find(|path| !found.contains_key(*path)) else { return Ok(()) };
        Err(Error::NotFound(clean(&format!(
            "{} is no service, and exists neither here nor in the stored directory: check its spelling",
            self.root.shown(path)
        ))))
    }

    fn skipped(&self, found: &Listing) -> Result<BTreeSet<PathBuf>, Error> {
        let source = self.root.source();
        let mut skipped = match self.is_named {
            true => BTreeSet::new(),
            false => git::would_ignore(source, found).map_err(git::failure(source))?,
        };
        for (path, entry) in found {
            let is_credential = path.file_name().is_some_and(is_never_sent) && !self.paths.contains(path);
            if is_credential || !entry.is_directory() && self.mount_points.contains(path) {
                skipped.insert(path.clone());
            }
        }
        Ok(skipped)
    }

    pub fn checkout(&self) -> Result<Tree, Error> {
        let (source, in_project) = (self.root.source(), self.root.in_project());
        let tree = match source.ancestors().nth(in_project.iter().count()) {
            _ if is_in_repository(&source.canonicalize().unwrap_or(in_project.clone())) => {
                Err(io::Error::other("it is inside `.git`"))
            }
            Some(top) if !source.exists() => Tree::open(top, &in_project),
            _ => Tree::at(source),
        };
        tree.map_err(|error| Error::io(format!("cannot fetch into {}", source.display()), error))
    }
}

/// The checkout's tracked files that a container has deleted, relative to the mount's source.
pub(crate) async fn deleted_files(
    mount: &StoredMount,
    nodes: &NodeFiles,
    node: &str,
) -> Result<BTreeSet<PathBuf>, Error> {
    let (source, deleted) = (mount.source(), nodes.stored(mount, node).deleted().await?);
    if deleted.is_empty() {
        return Ok(BTreeSet::new());
    }
    let mut tracked = git::tracked(source).map_err(git::failure(source))?;
    tracked.retain(|path| deleted.contains_key(path) && source.join(path).symlink_metadata().is_ok());
    Ok(tracked)
}

/// The first target is a service if the file has one of that name. The others are paths.
pub fn select(loaded: &Loaded, cluster: &Cluster, targets: &[String]) -> Result<Vec<Selection>, Error> {
    let stack = &loaded.stack;
    let service = stack.services.keys().find(|name| targets.first().is_some_and(|first| first == name.as_str()));
    let mut mounts = Vec::new();
    for project in
        loaded.project_mounts.iter().filter(|project| service.is_none_or(|name| project.mount.service == *name))
    {
        if cluster.deployed_source(&project.mount).is_none() {
            mounts.extend(cluster.stored_mount(&stack.name, project));
        } else if !project.mount.read_only
            && cluster.nodes.iter().any(|nodes| nodes.with_other_files(&project.mount).next().is_some())
        {
            notice::note(&format!(
                "{} is a path on a node, and not a stored directory: `rctl cp {}:{}/FILE .` reads a file from it",
                shown(project, &project.mount.source),
                project.mount.service,
                project.mount.target.display()
            ));
        }
    }
    let mut named = Vec::new();
    for target in targets.iter().skip(usize::from(service.is_some())) {
        let path = absolute(target).map_err(|error| Error::io("cannot determine the working directory", error))?;
        if !mounts.iter().any(|mount| path.starts_with(mount.source()) || mount.source().starts_with(&path)) {
            let stored = names(mounts.iter().map(|mount| mount.shown("")));
            return Err(Error::Usage(clean(&format!(
                "{target} is neither a service of the Compose file nor a path in a stored directory: {}",
                if stored.is_empty() { "none is stored".to_owned() } else { format!("those are {stored}") }
            ))));
        }
        named.push(path);
    }
    Ok(Selection::group(&mounts, stack, &named))
}

/// Resolves `..` by name, as for the sources in a Compose file.
fn absolute(path: &str) -> io::Result<PathBuf> {
    let mut resolved = env::current_dir()?;
    for component in Path::new(path).components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir => _ = resolved.pop(),
            other => resolved.push(other),
        }
    }
    Ok(resolved)
}
