//! Keeps a volume's copy of a project's files up to date, with a three-way merge.
//!
//! Guarantees: a file changes only if the project changed it since it was last merged, and no container did. What a
//! container wrote is never overwritten or deleted. No symlink in the volume is followed. A merge that was interrupted
//! completes at the next start.
//!
//! ```text
//! data/SUBPATH     what containers mount
//! data/sent.json   the files as they were last merged. It is in `data`, so that moves and exports include it
//! data/incoming    the file that is being written
//! ```

#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    fs::{self, File},
    io,
    os::{
        fd::OwnedFd,
        unix::{ffi::OsStringExt, fs::MetadataExt},
    },
    path::{Path, PathBuf},
    sync::Arc,
};

use nix::{
    errno::Errno,
    fcntl::{AtFlags, OFlag, ResolveFlag, renameat},
    sys::stat::{FchmodatFlags, Mode, fchmodat, fstat, mkdirat},
    unistd::{Gid, Uid, UnlinkatFlags, fchownat, syncfs, unlinkat},
};
use roster_archive::{fd, open_beneath};
use roster_model::{
    assignment::Assignment,
    id::VolumeName,
    spec::{
        Mount,
        sent_files::{DIRECTORY_FINGERPRINT, ENTRY, VolumeFiles, is_placeholder, symlink_fingerprint},
    },
};
use roster_util::{
    atomic::{self, Durability},
    task::blocking,
};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{VolumeError, Volumes, Wanted, failed};

const MANIFEST: &str = "sent.json";
const INCOMING: &str = "incoming";
/// The fingerprint of a socket, named pipe or device, which no project has.
const SPECIAL: &str = "special";

impl Volumes {
    /// `layers` has one layer for each of the spec's sent files.
    pub(in crate::linux) async fn merge_project_files(
        self: &Arc<Self>,
        assignment: &Assignment,
        layers: &[PathBuf],
    ) -> Result<(), VolumeError> {
        let spec = &assignment.spec;
        for ((target, _), layer) in spec.sent_files().zip(layers) {
            let Some(files) = spec.volume_files.get(target).cloned() else { continue };
            let mount = spec.mounts.iter().find(|mount| mount.target() == target).cloned();
            let Some(Mount::Volume { name: Some(name), subpath: Some(subpath), .. }) = mount else { continue };
            let (file_system, identity) =
                (assignment.volumes.get(&name).cloned(), assignment.identities.get(&name).copied());
            let volume = self.mount(&Wanted { name: name.clone(), file_system, identity }).await?;
            let (this, source) = (Arc::clone(self), layer.join(ENTRY));
            blocking(move || {
                let merge = || ProjectCopy::open(&volume.path)?.merge(&files, &source, &subpath);
                let conflicts = this.imports.changing.with(&name, merge);
                for path in conflicts.map_err(failed(format!("update the project's files in volume {name}")))? {
                    tracing::warn!(volume = %name, ?path, "a container has changed this file, so it is not updated");
                }
                Ok::<_, VolumeError>(())
            })
            .await?;
        }
        Ok(())
    }

    /// Those of the files, each with its new fingerprint, that a merge would not update. Blocks on disk I/O.
    pub(in crate::linux) fn conflicts(
        &self,
        name: &VolumeName,
        files: Vec<(PathBuf, String)>,
    ) -> Result<Vec<PathBuf>, VolumeError> {
        let check = || match ProjectCopy::open(&self.home(name).join("data")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            copy => copy?.conflicts(files),
        };
        self.imports.changing.with(name, check).map_err(failed(format!("compare the files in volume {name}")))
    }
}

/// A file as it is in the project.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Original {
    fingerprint: String,
    is_executable: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Manifest {
    /// By path, in hexadecimal because a name need not be UTF-8.
    files: BTreeMap<String, Original>,
    /// The image that each service last merged, by service and subpath.
    images: BTreeMap<String, String>,
}

struct ProjectCopy {
    path: PathBuf,
    root: File,
    files: BTreeMap<PathBuf, Original>,
    images: BTreeMap<String, String>,
}

impl ProjectCopy {
    fn open(path: &Path) -> io::Result<Self> {
        let root = File::open(path)?;
        let Manifest { files, images } = match fs::read(path.join(MANIFEST)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Manifest::default(),
            bytes => serde_json::from_slice(&bytes?)?,
        };
        let decode = |(path, original): (String, Original)| {
            Ok((OsString::from_vec(hex::decode(path).map_err(io::Error::other)?).into(), original))
        };
        Ok(Self {
            path: path.to_owned(),
            root,
            files: files.into_iter().map(decode).collect::<io::Result<_>>()?,
            images,
        })
    }

    fn save(self) -> io::Result<()> {
        // The files go first: a file that the manifest has but the disk lacks would count as deleted by a container.
        syncfs(&self.root)?;
        let encode = |(path, original): (PathBuf, Original)| (hex::encode(path.into_os_string().into_vec()), original);
        let manifest = Manifest { files: self.files.into_iter().map(encode).collect(), images: self.images };
        atomic::write(&self.path.join(MANIFEST), &serde_json::to_vec(&manifest)?, 0o600, Durability::PowerCut)
    }

    /// Makes `subpath` match `source`. Returns the files that it left alone because a container has changed them.
    fn merge(mut self, files: &VolumeFiles, source: &Path, subpath: &Path) -> io::Result<Vec<PathBuf>> {
        let key = format!("{} {}", files.service, subpath.display());
        if self.images.get(&key) == Some(&files.image) && self.fingerprint(subpath)?.is_some() {
            return Ok(Vec::new());
        }
        let wanted = list(source, subpath)?;
        let is_directory = |original: &Original| original.fingerprint == DIRECTORY_FINGERPRINT;
        // The image lacks what Git ignores, which a mount inside this one may provide.
        let mounts = self.images.keys().filter_map(|key| Some(Path::new(key.split_once(' ')?.1)));
        let nested: Vec<&Path> = mounts.filter(|mount| *mount != subpath && mount.starts_with(subpath)).collect();
        let is_own = |path: &Path| path.starts_with(subpath) && !nested.iter().any(|mount| path.starts_with(mount));
        // An empty source may be that of a checkout without the data that the copy began with.
        let has_content = wanted.keys().any(|path| path != subpath && !path.file_name().is_some_and(is_placeholder));
        let may_delete = has_content || !source.is_dir();
        let mut obsolete: Vec<PathBuf> = Vec::new();
        for (path, merged) in self.files.iter().filter(|(path, _)| may_delete && is_own(path)) {
            if wanted.get(path).is_none_or(|(_, next)| is_directory(next) != is_directory(merged)) {
                obsolete.push(path.clone());
            }
        }
        // A directory sorts before its contents.
        obsolete.iter().rev().try_for_each(|path| self.remove(path))?;
        let (mut conflicts, is_missing) = (Vec::new(), self.fingerprint(subpath)?.is_none());
        for (path, (from, next)) in wanted {
            if self.files.get(&path) == Some(&next) && !is_missing {
                continue;
            }
            if self.is_conflict(&path, &next.fingerprint)? {
                conflicts.push(path);
                continue;
            }
            let current = self.fingerprint(&path)?;
            let merged = self.files.get(&path).map(|merged| &merged.fingerprint);
            if current.is_none() || current.as_ref() == merged {
                self.write(&from, &path)?;
            }
            self.files.insert(path, next);
        }
        self.images.insert(key, files.image.clone());
        self.save()?;
        Ok(conflicts)
    }

    fn conflicts(&self, files: Vec<(PathBuf, String)>) -> io::Result<Vec<PathBuf>> {
        let mut conflicts = Vec::new();
        for (path, next) in files {
            let is_changed = self.files.get(&path).is_none_or(|merged| merged.fingerprint != next);
            if is_changed && self.is_conflict(&path, &next)? {
                conflicts.push(path);
            }
        }
        Ok(conflicts)
    }

    /// Whether giving the path this fingerprint would destroy something that a container wrote.
    fn is_conflict(&self, path: &Path, next: &str) -> io::Result<bool> {
        if let Some(current) = self.fingerprint(path)? {
            return Ok(current != next && self.is_written(path)?);
        }
        for ancestor in path.ancestors().skip(1).filter(|ancestor| ancestor.file_name().is_some()) {
            if let Some(current) = self.fingerprint(ancestor)? {
                return Ok(current != DIRECTORY_FINGERPRINT && self.is_written(ancestor)?);
            }
        }
        Ok(false)
    }

    /// Whether a container has changed the file, or created anything in the directory.
    fn is_written(&self, path: &Path) -> io::Result<bool> {
        let Some(current) = self.fingerprint(path)? else { return Ok(false) };
        if self.files.get(path).is_none_or(|merged| merged.fingerprint != current) {
            return Ok(true);
        }
        if current == DIRECTORY_FINGERPRINT {
            for name in fd::names(self.open_path(path)?)? {
                if self.is_written(&path.join(name?))? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    fn open_path(&self, path: &Path) -> nix::Result<OwnedFd> {
        let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
        open_beneath(&self.root, path, OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, ResolveFlag::empty())
    }

    /// `None` if nothing is at the path.
    fn fingerprint(&self, path: &Path) -> io::Result<Option<String>> {
        match self.open_path(path) {
            Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP) => Ok(None),
            file => fingerprint(&file?.into()).map(Some),
        }
    }

    /// Forgets a file that the project no longer has. Deletes it unless it holds what a container wrote.
    fn remove(&mut self, path: &Path) -> io::Result<()> {
        let Some(merged) = self.files.remove(path) else { return Ok(()) };
        if self.fingerprint(path)?.as_ref() != Some(&merged.fingerprint) {
            return Ok(());
        }
        let flag = match merged.fingerprint == DIRECTORY_FINGERPRINT {
            true => UnlinkatFlags::RemoveDir,
            false => UnlinkatFlags::NoRemoveDir,
        };
        let (parent, name) = split(path)?;
        match unlinkat(self.open_path(parent)?, name, flag) {
            Err(Errno::ENOTEMPTY | Errno::EBUSY) => Ok(()),
            result => Ok(result?),
        }
    }

    /// Creates or replaces one file, or creates one directory. It gets the owner of what it replaces, or else that of
    /// its directory, because many entrypoints give all files to the user that they run as.
    fn write(&self, from: &Path, path: &Path) -> io::Result<()> {
        let (original, (parent, name)) = (fs::symlink_metadata(from)?, split(path)?);
        let directory = self.create_directories(parent, from)?;
        let owner = match fd::stat_at(&directory, name)? {
            Some(stat) if fd::is_dir(&stat) => return Ok(()),
            Some(stat) => (stat.st_uid, stat.st_gid),
            None if self.files.contains_key(parent) => fstat(&directory).map(|stat| (stat.st_uid, stat.st_gid))?,
            None => (original.uid(), original.gid()),
        };
        let incoming = self.path.join(INCOMING);
        if fs::symlink_metadata(&incoming).is_ok() {
            roster_archive::remove::remove(&self.root, &incoming)?;
        }
        if original.is_dir() {
            fs::create_dir(&incoming)?;
        } else if original.is_symlink() {
            std::os::unix::fs::symlink(fs::read_link(from)?, &incoming)?;
        } else {
            let mut file = File::create_new(&incoming)?;
            io::copy(&mut File::open(from)?, &mut file)?;
            // After a power failure, a truncated replacement would count as written by a container.
            if self.files.contains_key(path) {
                file.sync_data()?;
            }
        }
        set_permissions(&self.root, INCOMING.as_ref(), owner, &original)?;
        Ok(renameat(&self.root, INCOMING, &directory, name)?)
    }

    /// Opens a directory, and creates it and its parents if a container has deleted them, or another service has not
    /// merged them yet. They get the owner of `file`.
    fn create_directories(&self, path: &Path, file: &Path) -> io::Result<OwnedFd> {
        match self.open_path(path) {
            Err(Errno::ENOENT) => {}
            directory => return Ok(directory?),
        }
        let ((parent, name), file_metadata) = (split(path)?, fs::symlink_metadata(file)?);
        let parent = self.create_directories(parent, file)?;
        mkdirat(&parent, name, Mode::from_bits_truncate(0o755))?;
        let (uid, gid) = (Uid::from_raw(file_metadata.uid()), Gid::from_raw(file_metadata.gid()));
        fchownat(&parent, name, Some(uid), Some(gid), AtFlags::AT_SYMLINK_NOFOLLOW)?;
        let created = fd::open_dir_at(&parent, name)?;
        // The agent's umask is not the project's.
        nix::sys::stat::fchmod(&created, Mode::from_bits_truncate(0o755))?;
        Ok(created.into())
    }
}

fn split(path: &Path) -> io::Result<(&Path, &OsStr)> {
    Ok(path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?)
}

fn set_permissions(directory: &File, name: &OsStr, (uid, gid): (u32, u32), original: &fs::Metadata) -> nix::Result<()> {
    fchownat(directory, name, Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)), AtFlags::AT_SYMLINK_NOFOLLOW)?;
    if original.is_symlink() {
        return Ok(());
    }
    fchmodat(directory, name, Mode::from_bits_truncate(original.mode()), FchmodatFlags::FollowSymlink)
}

/// `file` is an `O_PATH` descriptor, so that no named pipe or device is opened.
fn fingerprint(file: &File) -> io::Result<String> {
    let metadata = file.metadata()?;
    if metadata.is_dir() {
        Ok(DIRECTORY_FINGERPRINT.to_owned())
    } else if metadata.is_symlink() {
        Ok(symlink_fingerprint(nix::fcntl::readlinkat(file, "")?.as_ref()))
    } else if metadata.is_file() {
        let (mut file, mut hash, mut buffer) = (File::open(fd::proc_path(file))?, Sha256::new(), vec![0; 64 << 10]);
        loop {
            match io::Read::read(&mut file, &mut buffer)? {
                0 => return Ok(hex::encode(hash.finalize())),
                length => hash.update(&buffer[..length]),
            }
        }
    } else {
        Ok(SPECIAL.to_owned())
    }
}

/// The files of an image by their paths in the volume, each with its path in the image.
fn list(source: &Path, subpath: &Path) -> io::Result<BTreeMap<PathBuf, (PathBuf, Original)>> {
    let (mut files, mut pending) = (BTreeMap::new(), vec![(source.to_owned(), subpath.to_owned())]);
    while let Some((from, path)) = pending.pop() {
        let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let file = File::from(nix::fcntl::open(&from, flags, Mode::empty())?);
        let metadata = file.metadata()?;
        if metadata.is_dir() {
            for entry in fs::read_dir(&from)? {
                let name = entry?.file_name();
                pending.push((from.join(&name), path.join(name)));
            }
        }
        let is_executable = metadata.is_file() && metadata.mode() & 0o100 != 0;
        files.insert(path, (from, Original { fingerprint: fingerprint(&file)?, is_executable }));
    }
    Ok(files)
}
