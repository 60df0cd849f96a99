//! Assembles the directory of a build context from its file list, files of earlier contexts, and uploads of the rest.
//!
//! ```text
//! HEX/list    the file list; `HEX` is its digest
//! HEX/files   the files that steps copy from
//! ```
//!
//! Guarantees: the directory matches the list, whatever the client sends; no path outside the directory is accessed. An
//! unchanged file is hard-linked between contexts, so context files must never be written to.

use std::{
    collections::{HashMap, HashSet},
    ffi::{OsStr, OsString},
    fs::{self, File},
    io::{self, Read},
    os::{fd::OwnedFd, unix::ffi::OsStrExt},
    path::{Component, Path, PathBuf},
    time::SystemTime,
};

use bytes::{Buf, Bytes};
use nix::{
    errno::Errno,
    fcntl::{AT_FDCWD, AtFlags, OFlag, openat},
    sys::{
        stat::{Mode, SFlag, UtimensatFlags, fchmod, fstat, futimens, mkdirat, utimensat},
        time::TimeSpec,
    },
    unistd::{linkat, symlinkat},
};
use prost::Message;
use roster_agent_image::{Digest, Hashing};
use roster_proto::wire::ContextFile;
use roster_util::task::blocking_in_place;

use super::{
    error::BuildError,
    tree::{Owner, Tree, fd_path, open_dir},
};

const LIST: &str = "list";
pub(super) const FILES: &str = "files";
const MAX_LIST: u64 = 256 << 20;
const ROOT: Owner = Owner { uid: 0, gid: 0 };

#[derive(Debug)]
pub(super) struct Delivery {
    dir: PathBuf,
    tree: Tree,
    list: Bytes,
    files: Vec<ContextFile>,
    /// Indexes of the files that must be uploaded.
    pub(super) missing: Vec<u32>,
}

impl Delivery {
    /// Creates everything that needs no data from the caller. `dir` must not exist yet. Blocks.
    pub(super) fn begin(contexts: &Path, digest: Digest, dir: &Path, list: &mut dyn Read) -> Result<Self, BuildError> {
        let mut bytes = Vec::new();
        let read = list.take(MAX_LIST + 1).read_to_end(&mut bytes);
        read.map_err(BuildError::io("receive the file list"))?;
        if bytes.len() as u64 > MAX_LIST {
            return Err(BuildError::ContextTooLarge);
        }
        if Digest::of(&bytes) != digest {
            return Err(BuildError::ListMismatch);
        }
        let list = Bytes::from(bytes);
        let files = decode(list.clone()).map_err(BuildError::MalformedList)?;
        let mut delivery = Self { dir: dir.to_owned(), tree: open(dir)?, list, files, missing: Vec::new() };
        let known = Known::among(contexts, &delivery.files).map_err(BuildError::io("search earlier build contexts"))?;
        delivery.missing = delivery.lay_out(known)?;
        Ok(delivery)
    }

    fn lay_out(&self, mut known: Known) -> Result<Vec<u32>, BuildError> {
        let (mut missing, mut places) = (Vec::new(), ParentCache::new(&self.tree));
        for (number, file) in (0..).zip(&self.files) {
            let made = places.find(file).and_then(|(parent, name)| match kind(file) {
                SFlag::S_IFDIR => Ok(mkdirat(parent, &*name, Mode::S_IRWXU)?),
                SFlag::S_IFLNK => {
                    symlinkat(OsStr::from_bytes(&file.link), parent, &*name)?;
                    let time = time(file);
                    Ok(utimensat(parent, &*name, &time, &time, UtimensatFlags::NoFollowSymlink)?)
                }
                SFlag::S_IFREG => {
                    if !known.give(file, parent, &name)? {
                        missing.push(number);
                    }
                    Ok(())
                }
                _ => Err(io::ErrorKind::InvalidInput.into()),
            });
            made.map_err(|error| cannot_store(file, error))?;
        }
        Ok(missing)
    }

    /// Reads the concatenated contents of these files from `bytes`. Blocks.
    pub(super) fn fill(&self, numbers: &[u32], bytes: &mut dyn Read) -> Result<(), BuildError> {
        let mut places = ParentCache::new(&self.tree);
        for number in numbers {
            let file = &self.files[*number as usize];
            let written = places.find(file).and_then(|(parent, name)| {
                let mut hashing = Hashing::new(bytes.take(file.size));
                let to = create(parent, &name)?;
                io::copy(&mut hashing, &mut &to)?;
                set_attributes(&to, file)?;
                Ok(hashing.finish().0.as_bytes() == file.digest)
            });
            if !written.map_err(|error| cannot_store(file, error))? {
                return Err(BuildError::FileChanged(String::from_utf8_lossy(&file.path).into_owned()));
            }
        }
        Ok(())
    }

    /// Moves the finished context to the directory named by its digest. Blocks.
    pub(super) fn finish(&self, contexts: &Path, digest: Digest) -> io::Result<PathBuf> {
        let mut places = ParentCache::new(&self.tree);
        // Children before parents, because changing a child can update the parent's mtime.
        for file in self.files.iter().rev().filter(|file| kind(file) == SFlag::S_IFDIR) {
            let (parent, name) = places.find(file)?;
            set_attributes(&open_dir(parent, &name)?, file)?;
        }
        fs::write(self.dir.join(LIST), &self.list)?;
        let dir = contexts.join(digest.hex());
        match fs::rename(&self.dir, &dir) {
            // Another build created it first.
            Err(_) if dir.is_dir() => {}
            renamed => renamed?,
        }
        Ok(dir.join(FILES))
    }
}

impl Drop for Delivery {
    /// Removes an unfinished context. A finished one has already been moved away.
    fn drop(&mut self) {
        if let Err(error) = blocking_in_place(|| remove(&self.dir)) {
            tracing::warn!(dir = %self.dir.display(), %error, "cannot remove an unfinished build context");
        }
    }
}

/// Returns the digests of a finished context's files of at least `min_size` bytes, by inode. They were verified when the
/// files were stored. Blocks.
pub(super) fn read_digests(files: &Path, min_size: u64) -> io::Result<HashMap<u64, Bytes>> {
    let tree = Tree::open(files)?;
    let list = decode(fs::read(files.with_file_name(LIST))?.into()).map_err(io::Error::other)?;
    let mut digests = HashMap::new();
    for file in list.into_iter().filter(|file| kind(file) == SFlag::S_IFREG && file.size >= min_size) {
        let found = tree.find(Path::new(OsStr::from_bytes(&file.path)), false)?;
        digests.insert(fstat(&found)?.st_ino, file.digest);
    }
    Ok(digests)
}

fn open(dir: &Path) -> Result<Tree, BuildError> {
    let files = dir.join(FILES);
    let made = fs::create_dir_all(&files).and_then(|()| Tree::open(&files));
    made.map_err(BuildError::file("create", files.display()))
}

fn decode(mut list: Bytes) -> Result<Vec<ContextFile>, prost::DecodeError> {
    let mut files = Vec::new();
    while list.has_remaining() {
        files.push(ContextFile::decode_length_delimited(&mut list)?);
    }
    Ok(files)
}

fn kind(file: &ContextFile) -> SFlag {
    SFlag::from_bits_truncate(file.mode) & SFlag::S_IFMT
}

fn time(file: &ContextFile) -> TimeSpec {
    TimeSpec::new(file.modified, 0)
}

fn cannot_store(file: &ContextFile, error: io::Error) -> BuildError {
    BuildError::file("store", String::from_utf8_lossy(&file.path))(error)
}

fn create(dir: &OwnedFd, name: &OsStr) -> io::Result<File> {
    let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    Ok(openat(dir, name, flags, Mode::S_IRUSR | Mode::S_IWUSR)?.into())
}

fn set_attributes(made: &File, file: &ContextFile) -> io::Result<()> {
    fchmod(made, Mode::from_bits_truncate(file.mode & 0o7777))?;
    Ok(futimens(made, &time(file), &time(file))?)
}

/// Caches the last parent directory, because most files are in the same directory as the previous one.
struct ParentCache<'t> {
    tree: &'t Tree,
    last: Option<(PathBuf, OwnedFd)>,
}

impl<'t> ParentCache<'t> {
    fn new(tree: &'t Tree) -> Self {
        Self { tree, last: None }
    }

    /// Returns the entry's parent directory and file name.
    fn find(&mut self, file: &ContextFile) -> io::Result<(&OwnedFd, OsString)> {
        let path = Path::new(OsStr::from_bytes(&file.path));
        let is_plain = path.components().all(|part| matches!(part, Component::Normal(_)));
        let (true, Some(name), Some(parent)) = (is_plain, path.file_name(), path.parent()) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        if self.last.as_ref().is_none_or(|(last, _)| last != parent) {
            self.last = Some((parent.to_owned(), self.tree.directory(parent, ROOT)?));
        }
        let (_, dir) = self.last.as_ref().expect("just set");
        Ok((dir, name.to_owned()))
    }
}

/// Content digest, mode and mtime of a file.
type FileKey = (Bytes, u32, i64);

fn file_key(file: &ContextFile) -> FileKey {
    (file.digest.clone(), file.mode, file.modified)
}

/// Files of earlier contexts.
struct Known {
    contexts: Vec<Tree>,
    /// Files with the same content, mode and mtime, from the latest context that has any.
    same: HashMap<FileKey, (usize, Vec<Bytes>)>,
    /// Files with the same content only.
    alike: HashMap<Bytes, (usize, Bytes)>,
    /// Inodes already linked into this context. Linking one twice would create a hard link in the image too.
    taken: HashSet<u64>,
}

impl Known {
    fn among(contexts: &Path, files: &[ContextFile]) -> io::Result<Self> {
        let mut earlier: Vec<(SystemTime, PathBuf, Vec<u8>)> = Vec::new();
        for entry in fs::read_dir(contexts)? {
            let path = entry?.path();
            // Another build may be removing this context, or may not have finished it.
            let modified = path.metadata().and_then(|metadata| metadata.modified());
            if let (Ok(modified), Ok(list)) = (modified, fs::read(path.join(LIST))) {
                earlier.push((modified, path.join(FILES), list));
            }
        }
        earlier.sort_unstable_by(|a, b| b.cmp(a));
        let wanted: HashSet<&Bytes> =
            files.iter().filter(|file| kind(file) == SFlag::S_IFREG).map(|file| &file.digest).collect();
        let (same, alike, taken) = (HashMap::new(), HashMap::new(), HashSet::new());
        let mut known = Self { contexts: Vec::new(), same, alike, taken };
        for (_, files, list) in earlier {
            let Ok(tree) = Tree::open(&files) else { continue };
            let number = known.contexts.len();
            known.contexts.push(tree);
            for file in decode(list.into()).map_err(io::Error::other)? {
                if wanted.contains(&file.digest) {
                    let (latest, paths) = known.same.entry(file_key(&file)).or_insert((number, Vec::new()));
                    if *latest == number {
                        paths.push(file.path.clone());
                    }
                    known.alike.entry(file.digest).or_insert((number, file.path));
                }
            }
        }
        Ok(known)
    }

    /// Links or copies the file from an earlier context. Returns false if none has it.
    fn give(&mut self, file: &ContextFile, dir: &OwnedFd, name: &OsStr) -> io::Result<bool> {
        let same = self.same.get_mut(&file_key(file)).and_then(|(context, paths)| Some((*context, paths.pop()?)));
        let Some((context, path)) = same.clone().or_else(|| self.alike.get(&file.digest).cloned()) else {
            return Ok(false);
        };
        let Ok(found) = self.contexts[context].find(Path::new(OsStr::from_bytes(&path)), false) else {
            return Ok(false);
        };
        let stat = fstat(&found)?;
        if u64::try_from(stat.st_size) != Ok(file.size) {
            return Ok(false);
        }
        if same.is_some() && self.taken.insert(stat.st_ino) {
            match linkat(AT_FDCWD, &fd_path(&found), dir, name, AtFlags::AT_SYMLINK_FOLLOW) {
                // The file was removed concurrently, or has reached the file system's hard link limit.
                Err(Errno::ENOENT | Errno::EMLINK) => {}
                linked => return Ok(linked.map(|()| true)?),
            }
        }
        let Ok(from) = File::open(fd_path(&found)) else { return Ok(false) };
        let to = create(dir, name)?;
        io::copy(&mut &from, &mut &to)?;
        set_attributes(&to, file)?;
        Ok(true)
    }
}

/// Removes the directory, tolerating concurrent removal.
pub(super) fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
