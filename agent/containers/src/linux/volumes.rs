//! Volumes: directories on this node that outlive containers, and other file systems on which containers store data.
//!
//! ```text
//! DATA/volumes/NAME/data     its files
//! DATA/volumes/NAME/mark     its identity: see [`mark`]
//! DATA/volumes/NAME/initial  see [`written`]
//! DATA/volumes/NAME/image    see [`renewal`]
//! DATA/volumes/NAME/labels   see [`labels`]
//! DATA/volumes/NAME/restored see [`labels`]
//! DATA/volumes/NAME/snapshot see [`snapshots`]
//! DATA/volumes/NAME/...      staging for the image's files and for archives: see [`fill`] and [`import`]
//! DATA/volumes/NAME.failed-start  see [`first_starts`]
//! RUN/volumes/N              temporary mounts, while a container is created or a volume's files are read
//! ```
//!
//! Another file system (NFS, CIFS, a host directory, ...) is mounted with mount(8) only while a container is being
//! created. The container then has its own mount, so nothing is left on the host when the last one exits. The exception
//! is tmpfs, which would lose its files: it stays mounted on `data` until the volume is removed or the host reboots.

mod archive;
mod backup_archives;
mod backup_copies;
mod declared;
mod fill;
mod first_starts;
mod first_use;
mod host_paths;
mod import;
mod kept;
mod labels;
mod locks;
mod mark;
mod mounting;
mod mounts_of;
mod moves;
mod project_files;
mod renewal;
mod replace;
mod restores;
mod snapshots;
mod sources;
#[cfg(test)]
mod tests;
mod written;

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read, Write},
    os::fd::{AsRawFd, OwnedFd},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use nix::{
    errno::Errno,
    fcntl::OFlag,
    mount::{MsFlags, mount},
    sys::stat::fstat,
};
use parking_lot::Mutex;
use roster_archive::{TreeError, links};
use roster_model::{
    assignment::{Assignment, VolumeIdentity},
    cause::Cause,
    id::{NodeId, VolumeName},
    spec::{FileSystem, Mount},
};
use roster_util::task::blocking;

use self::{first_starts::FirstStarts, first_use::FirstUses, import::Imports, locks::Locks};
use super::disk::{self, private_dir};
use crate::RuntimeError;

pub use self::{
    backup_copies::HeldCopies,
    host_paths::HostPath,
    import::{ImportLayout, ImportMode},
    moves::{CopyPurpose, VolumeMoves},
    restores::{Replacement, Restores, Target as RestoreTarget},
    sources::Source,
    written::WriteScanner,
};
pub(super) use self::{
    declared::{declared_paths, with_declared},
    first_starts::FirstStart,
    sources::without_absent_sockets,
};

/// The file system type, in mount(8) and Compose, whose files exist only while it is mounted.
const TMPFS: &str = "tmpfs";

#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    /// A permanent error, until the user intervenes.
    #[error("{what} is impossible here: {reason}")]
    Impossible { what: String, reason: String },
    #[error("the data of volume {volume} is missing: {found}")]
    Missing { volume: VolumeName, found: String },
    #[error(
        "the archive would overwrite {file:?} in volume {volume}, which {user} has mounted, so nothing was imported: \
         stop it and restore with --replace, or overwrite its files with --force"
    )]
    OverwritesMounted { volume: VolumeName, file: PathBuf, user: String },
    #[error("volume {volume} cannot be replaced while {user} has it mounted: stop it first")]
    ReplacesMounted { volume: VolumeName, user: String },
    #[error("cannot {step}: {source}")]
    Failed { step: String, source: io::Error },
    #[error(transparent)]
    Tree(#[from] TreeError),
}

impl From<VolumeError> for RuntimeError {
    fn from(error: VolumeError) -> Self {
        match error {
            VolumeError::Impossible { what, reason } => {
                RuntimeError { cause: Cause::Impossible { what, reason }, transient: false }
            }
            VolumeError::Missing { volume, found } => {
                RuntimeError { cause: Cause::VolumeMissing { volume, found }, transient: true }
            }
            VolumeError::Failed { step, source } => super::failure::failed(step, source),
            error @ (VolumeError::OverwritesMounted { .. } | VolumeError::ReplacesMounted { .. }) => {
                super::failure::failed("import into a volume".to_owned(), error)
            }
            VolumeError::Tree(error) => super::failure::failed("copy a volume's files".to_owned(), error),
        }
    }
}

fn failed(step: String) -> impl FnOnce(io::Error) -> VolumeError {
    move |source| VolumeError::Failed { step, source }
}

#[derive(Debug)]
pub(super) struct Volumes {
    dir: PathBuf,
    /// See [`sources`].
    sources: PathBuf,
    /// The directory for temporary mount points.
    places: PathBuf,
    node: NodeId,
    next: AtomicU64,
    imports: Arc<Imports>,
    /// Held while a mark is compared or written.
    marking: Mutex<()>,
    /// In use during an export, so that a snapshot that expires meanwhile is neither overwritten nor deleted.
    exporting: Locks,
    /// In use for the copies of a running backup.
    held: Locks,
    pub(super) first_starts: FirstStarts,
    first_uses: FirstUses,
}

/// A volume as the controller specifies it.
#[derive(Clone, Debug)]
pub struct Wanted {
    pub name: VolumeName,
    pub file_system: Option<FileSystem>,
    pub identity: Option<VolumeIdentity>,
}

/// The host paths of a task's volumes, by mount point in the container. Temporary mounts last until this is dropped.
#[derive(Debug, Default)]
pub(super) struct Ready {
    pub(super) sources: BTreeMap<PathBuf, PathBuf>,
    mounted: Vec<TempMount>,
    /// Tells imports that the volumes are about to be mounted.
    mounting: Vec<Arc<Mutex<()>>>,
}

/// The root of a volume on the host.
#[derive(Debug)]
pub(super) struct Volume {
    pub(super) path: PathBuf,
    /// The volume's directory on the node's own disk, if it has one. Files can be renamed from there into the volume.
    home: Option<PathBuf>,
    /// The temporary mount, if the volume is on another file system.
    mounted: Option<TempMount>,
}

/// A temporary mount point, unmounted and removed on drop.
#[derive(Debug)]
struct TempMount(PathBuf);

impl Drop for TempMount {
    fn drop(&mut self) {
        // Anything that cannot be removed now is removed at the agent's next start.
        _ = disk::unmount(&self.0);
        _ = if self.0.is_dir() { fs::remove_dir(&self.0) } else { fs::remove_file(&self.0) };
    }
}

impl Volumes {
    /// Removes what an earlier agent left mounted.
    pub(super) fn open(data_dir: &Path, run_dir: &Path, node: NodeId) -> io::Result<Self> {
        let places = run_dir.join("volumes");
        private_dir(&places)?;
        for place in fs::read_dir(&places)? {
            drop(TempMount(place?.path()));
        }
        let (dir, sources) = (data_dir.join("volumes"), data_dir.join("sources"));
        let imports = Imports::open(dir.clone(), &node)?;
        Ok(Self {
            dir,
            sources,
            places,
            node,
            next: AtomicU64::new(0),
            imports,
            marking: Mutex::default(),
            exporting: Locks::default(),
            held: Locks::default(),
            first_starts: FirstStarts::default(),
            first_uses: FirstUses::default(),
        })
    }

    /// Prepares the task's volumes and bind mount sources on this node. `layers` are the image's, topmost first.
    pub(super) async fn ready(
        self: &Arc<Self>,
        assignment: &Assignment,
        layers: Vec<PathBuf>,
    ) -> Result<Ready, VolumeError> {
        let mut ready = Ready::default();
        for mount in &assignment.spec.mounts {
            if let Mount::Bind { source, target, create_source, read_only, .. } = mount.clone() {
                let (this, is_pinned) = (Arc::clone(self), assignment.pinned_sources.contains(&source));
                blocking(move || {
                    if is_pinned {
                        this.require_file_system(&source, &target)?;
                    }
                    if !read_only {
                        this.record_writable_mount(&source);
                    }
                    this.provide(&source, &target, create_source)
                })
                .await?;
            }
            let Mount::Volume { name, target, no_copy, subpath, labels, .. } = mount else { continue };
            let own = || VolumeName::of_replica(&assignment.service, &assignment.slot, target);
            let name = name.clone().unwrap_or_else(own);
            ready.mounting.push(self.imports.mounting.of(&name));
            self.first_starts.note_use(&name, Some(&assignment.task));
            let (file_system, identity) =
                (assignment.volumes.get(&name).cloned(), assignment.identities.get(&name).copied());
            let volume = self.mount(&Wanted { name: name.clone(), file_system, identity }).await?;
            let (this, target, labels) = (Arc::clone(self), target.clone(), labels.clone());
            let (no_copy, subpath, layers) = (*no_copy, subpath.clone(), layers.clone());
            let work = move || {
                labels::write(&this.home(&name), &labels).map_err(failed(format!("label volume {name}")))?;
                let place = match subpath {
                    Some(directory) => Some(this.within(&name, &volume, &directory)?),
                    None if no_copy => None,
                    None => this.fill(&name, &volume, &layers, &target).map(|()| None)?,
                };
                Ok::<_, VolumeError>((target, volume, place))
            };
            let (target, volume, place) = blocking(work).await?;
            let source = place.as_ref().map_or(&volume.path, |place| &place.0).clone();
            ready.sources.insert(target, source);
            // Drop order: the subpath mount must be removed before the volume's own mount.
            ready.mounted.extend(place.into_iter().chain(volume.mounted));
        }
        Ok(ready)
    }

    fn home(&self, name: &VolumeName) -> PathBuf {
        self.dir.join(name.as_str())
    }

    /// Returns the volume's root, mounting it if necessary.
    async fn mount(self: &Arc<Self>, wanted: &Wanted) -> Result<Volume, VolumeError> {
        let Wanted { name, file_system, identity } = wanted;
        let data = self.home(name).join("data");
        let claim = || {
            let (this, name, identity) = (Arc::clone(self), name.clone(), *identity);
            blocking(move || this.claim(&name, identity).and_then(|()| this.imports.settle(&name)))
        };
        match file_system {
            None => {
                if self.is_importing(name) && !data.exists() {
                    let found = format!("its import on node {} has not finished", self.node);
                    return Err(VolumeError::Missing { volume: name.clone(), found });
                }
                claim().await?;
                Ok(Volume { path: data, home: Some(self.home(name)), mounted: None })
            }
            Some(memory) if memory.kind == TMPFS => {
                claim().await?;
                let is_mounted = disk::is_mounted(&data).map_err(failed(format!("inspect {}", data.display())))?;
                if !is_mounted {
                    mounting::mount(name, memory, &data, &self.node).await?;
                }
                Ok(Volume { path: data, home: None, mounted: None })
            }
            Some(other) => {
                let place = self.place(true)?;
                mounting::mount(name, other, &place.0, &self.node).await?;
                Ok(Volume { path: place.0.clone(), home: None, mounted: Some(place) })
            }
        }
    }

    /// Writes the volume's files as a tar archive.
    pub(super) async fn export(
        self: &Arc<Self>,
        wanted: &Wanted,
        to: impl Write + Send + 'static,
    ) -> Result<(), VolumeError> {
        let _exporting = self.exporting.of(&wanted.name);
        let step = || failed(format!("read the archive {}", wanted.name));
        let (this, name) = (Arc::clone(self), wanted.name.clone());
        if let Some(file) = blocking(move || this.open_backup_archive(&name)).await.map_err(step())? {
            return blocking(move || archive::copy(file, to)).await.map_err(step());
        }
        let volume = self.mount(wanted).await?;
        blocking(move || Ok(archive::write(&volume.path, to)?)).await
    }

    /// Imports a tar archive. A new volume appears only once it is complete, because replicas may be waiting for it.
    pub(super) async fn import(
        self: &Arc<Self>,
        wanted: &Wanted,
        mode: ImportMode,
        layout: Option<ImportLayout>,
        from: impl Read + Send + 'static,
    ) -> Result<Option<String>, VolumeError> {
        let running = self.imports.running.of(&wanted.name);
        self.first_starts.note_use(&wanted.name, None);
        self.keep_volume(&wanted.name);
        let other = if wanted.file_system.is_some() { Some(self.mount(wanted).await?) } else { None };
        let (this, name, identity) = (Arc::clone(self), wanted.name.clone(), wanted.identity);
        // The thread owns the lock and the mount, because it continues if this future is dropped.
        blocking(move || {
            let _guard = running.lock();
            match &other {
                Some(volume) => this.imports.import_inside(&name, &volume.path, &mode, layout, from).map(|()| None),
                None => this.import_local(&name, identity, &mode, layout, from),
            }
        })
        .await
    }

    fn import_local(
        &self,
        name: &VolumeName,
        identity: Option<VolumeIdentity>,
        mode: &ImportMode,
        layout: Option<ImportLayout>,
        from: impl Read,
    ) -> Result<Option<String>, VolumeError> {
        let data = self.home(name).join("data");
        let is_new = match identity {
            Some(identity) => self.reserve(name, identity)?,
            None => !data.exists(),
        };
        if !is_new {
            self.claim(name, identity)?;
            if import::is_elsewhere(&data).map_err(failed(format!("inspect {}", data.display())))? {
                return self.imports.import_inside(name, &data, mode, layout, from).map(|()| None);
            }
            if *mode == ImportMode::Replace {
                self.refuse_inner_mounts(name, "replacing")?;
            }
            self.settle(name)?;
        }
        self.imports.import_beside(name, mode, layout, from)
    }

    pub(super) fn mark_restored(&self, name: &VolumeName) -> Result<(), VolumeError> {
        labels::mark_restored(&self.home(name)).map_err(failed(format!("label volume {name}")))
    }

    /// Whether an import into the volume is waiting or running. A cancelled one counts until its thread has ended.
    pub(super) fn is_importing(&self, name: &VolumeName) -> bool {
        self.imports.running.is_in_use(name)
    }

    /// Completes an import or a copy of the image's files that was interrupted after its commit. Blocks on disk I/O.
    pub(super) fn settle(&self, name: &VolumeName) -> Result<(), VolumeError> {
        let home = self.home(name);
        let filled = self.imports.changing.with(name, || fill::complete(&home, &home.join("data")));
        filled.map_err(failed(format!("complete the copy of the image's files to volume {name}")))?;
        self.imports.settle(name)
    }

    fn place(&self, directory: bool) -> Result<TempMount, VolumeError> {
        let path = self.places.join(self.next.fetch_add(1, Ordering::Relaxed).to_string());
        let made = if directory { private_dir(&path) } else { File::create_new(&path).map(drop) };
        made.map_err(failed(format!("create the mount point {}", path.display())))?;
        Ok(TempMount(path))
    }

    /// Bind-mounts a subpath of the volume. Symlinks, which containers may have created, cannot lead out of the volume.
    fn within(&self, name: &VolumeName, volume: &Volume, directory: &Path) -> Result<TempMount, VolumeError> {
        let step = || format!("mount {} of volume {name}", directory.display());
        let found = open_within(&volume.path, directory).map_err(failed(step()))?;
        let found = found.ok_or_else(|| VolumeError::Impossible {
            what: format!("mounting {} of volume {name}", directory.display()),
            reason: format!("there is no such directory in it on node {}", self.node),
        })?;
        let stat = fstat(&found).map_err(|errno| failed(step())(errno.into()))?;
        let place = self.place(nix::libc::S_IFMT & stat.st_mode == nix::libc::S_IFDIR)?;
        let source = format!("/proc/self/fd/{}", found.as_raw_fd());
        mount(Some(source.as_str()), &place.0, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&str>)
            .map_err(|errno| failed(step())(errno.into()))?;
        Ok(place)
    }

    /// Mounts an image's layers, topmost first, for the duration of `read`.
    pub(super) fn with_image<T>(&self, layers: &[PathBuf], read: impl FnOnce(&Path) -> T) -> Result<T, VolumeError> {
        let place = self.place(true)?;
        fill::mount_image(layers, &place.0).map_err(failed("mount the image".to_owned()))?;
        Ok(read(&place.0))
    }

    /// Populates an empty volume with the image's files at the mount point.
    fn fill(&self, name: &VolumeName, volume: &Volume, layers: &[PathBuf], at: &Path) -> Result<(), VolumeError> {
        let lock = self.imports.changing.of(name);
        let _guard = lock.lock();
        let read = || failed(format!("read volume {name}"));
        let home = match volume.home.as_deref() {
            Some(_) if import::is_elsewhere(&volume.path).map_err(read())? => None,
            home => home,
        };
        if let Some(home) = home.filter(|_| name.is_of_replica()) {
            self.restore_baseline(name, home, layers, at)?;
            renewal::empty_if_outdated(home, layers).map_err(failed(format!("renew volume {name}")))?;
        }
        if !fill::is_wanted(home, &volume.path).map_err(read())? {
            return Ok(());
        }
        let place = self.place(true)?;
        let step = || format!("copy the image's files in {} to volume {name}", at.display());
        fill::mount_image(layers, &place.0).map_err(failed(step()))?;
        let Some(from) = open_within(&place.0, at).map_err(failed(step()))? else { return Ok(()) };
        let filled = match home {
            Some(home) if name.is_of_replica() => fill::copy_staged(&from, home, &volume.path)
                .and_then(|()| written::record_initial_files(home))
                .and_then(|()| renewal::record_image(home, layers)),
            Some(home) => fill::copy_staged(&from, home, &volume.path),
            None => fill::copy_to_external(&from, &volume.path),
        };
        filled.map_err(failed(step()))
    }

    /// A copy of an anonymous volume has no baseline. Comparing it with the image again lets one that was never written
    /// to follow later images, as the original does.
    fn restore_baseline(
        &self,
        name: &VolumeName,
        home: &Path,
        layers: &[PathBuf],
        at: &Path,
    ) -> Result<(), VolumeError> {
        let step = || failed(format!("compare volume {name} with the image's files in {}", at.display()));
        if written::has_baseline(home) || fill::is_wanted(Some(home), &home.join("data")).map_err(step())? {
            return Ok(());
        }
        let recorded = self.with_image(layers, |image| {
            let directory = open_within(image, at)?;
            let path = directory.as_ref().map(|opened| PathBuf::from(format!("/proc/self/fd/{}", opened.as_raw_fd())));
            written::record_image_files(home, path.as_deref())
        });
        recorded?.map_err(step())
    }
}

/// Opens `path` with `top` as the root directory. Returns `None` if it does not exist.
fn open_within(top: &Path, path: &Path) -> io::Result<Option<OwnedFd>> {
    let top = File::open(top)?.into();
    loop {
        return match links::open(&top, path, OFlag::O_PATH) {
            Ok(found) => Ok(Some(found)),
            Err(Errno::ENOENT | Errno::ENOTDIR) => Ok(None),
            // openat2(2) returns EAGAIN after a concurrent rename on the host.
            Err(Errno::EAGAIN | Errno::EINTR) => continue,
            Err(errno) => Err(errno.into()),
        };
    }
}
