//! Packs a file or directory into an image layer.
//!
//! Guarantees: the same names, contents, owners and modes give the same bytes, whatever the source's path and the
//! files' times. A source that is too large is refused before any content is read. Only a symlink at the source itself
//! is followed. Devices, sockets and named pipes are skipped.

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs::{self, Metadata},
    io,
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use roster_model::spec::sent_files::{ENTRY, is_never_sent};
use sha2::{Digest, Sha256};
use tar::{Builder, EntryType, Header};

use crate::{
    error::{Error, unreadable},
    fetch::{INCOMING_PREFIX, REPLACED_DIRECTORY},
    listing::{Entry, Listing, join},
};

/// The limit for one source, because rctl holds it in memory and each container gets a copy.
const MAX_MIB: u64 = 100;
/// The size of a tar header. It counts towards the limit, which thus also bounds the number of files.
const HEADER_SIZE: u64 = 512;
/// The resolution of the coarsest file systems.
const MAX_TIMESTAMP_STEP: Duration = Duration::from_secs(2);

/// The files of a source, sorted by name, each directory before its contents. Their contents are not read yet.
#[derive(Debug)]
pub struct Files {
    source: PathBuf,
    /// By path below the source.
    files: Vec<(PathBuf, Metadata)>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Layer {
    pub tar: Vec<u8>,
    pub listing: Listing,
    /// The total size of the files.
    pub size: u64,
}

/// A user ID and a group ID.
pub type Owner = (u32, u32);

pub fn owner(path: &Path) -> Result<Owner, Error> {
    fs::metadata(path).map(|metadata| (metadata.uid(), metadata.gid())).map_err(unreadable(path))
}

/// Whether a file of this name has credentials, or belongs to rctl.
pub fn is_left_out(name: &OsStr) -> bool {
    is_never_sent(name) || name == REPLACED_DIRECTORY || name.as_bytes().starts_with(INCOMING_PREFIX.as_bytes())
}

impl Files {
    /// `ignored` is relative to the source. A source that does not exist has no files.
    pub fn find(source: &Path, ignored: &BTreeSet<PathBuf>) -> Result<Self, Error> {
        Self::walk(source, ignored, &BTreeSet::new())
    }

    /// Leaves out what other mounts cover, but only if the source cannot be sent otherwise, so that the images that
    /// earlier releases have deployed stay the same. Covered directories remain as mount points.
    pub fn find_visible(
        source: &Path,
        ignored: &BTreeSet<PathBuf>,
        covered: &BTreeSet<PathBuf>,
    ) -> Result<Self, Error> {
        Self::find(source, ignored).or_else(|_| Self::walk(source, ignored, covered))
    }

    fn walk(source: &Path, ignored: &BTreeSet<PathBuf>, covered: &BTreeSet<PathBuf>) -> Result<Self, Error> {
        let mut pending = match fs::metadata(source) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            metadata => vec![(PathBuf::new(), metadata.map_err(unreadable(source))?)],
        };
        let (mut files, mut total) = (Vec::new(), 0_u64);
        while let Some((path, metadata)) = pending.pop() {
            if covered.contains(&path) {
                files.extend(metadata.is_dir().then_some((path, metadata)));
                continue;
            }
            total = total.saturating_add(HEADER_SIZE + size(&metadata));
            if total > MAX_MIB << 20 {
                return Err(Error::TooLarge { path: source.to_owned(), max_mib: MAX_MIB });
            }
            if metadata.is_dir() && !ignored.contains(&path) {
                pending.extend(children(source, &path, ignored)?.into_iter().rev());
            }
            files.push((path, metadata));
        }
        Ok(Self { source: source.to_owned(), files })
    }

    /// A digest of the names, modes, sizes and times, which changes with every edit.
    pub fn stamp(&self) -> String {
        let mut hash = Sha256::new();
        for (path, metadata) in &self.files {
            hash.update(path.as_os_str().as_bytes());
            add_to_stamp(&mut hash, metadata);
        }
        hex::encode(hash.finalize())
    }

    /// Whether a file has changed so recently that another edit could leave [`Self::stamp`] as it is.
    pub fn has_recent_change(&self) -> bool {
        self.files.iter().any(|(_, metadata)| is_recently_changed(metadata))
    }

    pub fn list(&self) -> Result<Listing, Error> {
        let mut entries = Vec::new();
        for (name, metadata) in &self.files {
            let path = join(&self.source, name);
            let (entry, _) = read(&path, metadata, metadata.mode() & 0o7777).map_err(unreadable(&path))?;
            entries.push((name.clone(), entry));
        }
        Ok(entries.into_iter().collect())
    }

    /// `checkout_owner` is for read-only mounts: see [`permissions`]. A missing source becomes an empty directory, and so
    /// does each missing one of the `mount_points`.
    pub fn pack(&self, checkout_owner: Option<Owner>, mount_points: &BTreeSet<PathBuf>) -> Result<Layer, Error> {
        let size = self.files.iter().map(|(_, metadata)| size(metadata)).sum::<u64>();
        // Each file has a header, and less than a header's size of padding.
        let capacity = size + 2 * HEADER_SIZE * self.files.len() as u64;
        let mut tar = Builder::new(Vec::with_capacity(capacity as usize));
        let mut entries = Vec::new();
        for (name, metadata) in &self.files {
            let path = join(&self.source, name);
            let entry = append(&mut tar, &path, name, metadata, checkout_owner).map_err(unreadable(&path))?;
            entries.push((name.clone(), entry));
        }
        let mut listing = Listing::from_iter(entries);
        let directories = mount_points.iter().flat_map(|path| path.ancestors()).chain([Path::new("")]);
        for name in BTreeSet::from_iter(directories) {
            if !listing.contains_key(name) {
                let mut header = header(EntryType::Directory, (0, 0), 0o755, 0);
                tar.append_data(&mut header, join(ENTRY.as_ref(), name), io::empty())?;
                listing.insert(name.to_owned(), Entry::directory(0o755));
            }
        }
        Ok(Layer { tar: tar.into_inner()?, listing, size })
    }
}

/// Like [`Files::stamp`] for one file. `None` if it has changed so recently that another edit could keep the stamp.
pub fn file_stamp(metadata: &Metadata) -> Option<String> {
    if is_recently_changed(metadata) {
        return None;
    }
    let mut hash = Sha256::new();
    hash.update(metadata.dev().to_be_bytes());
    hash.update(metadata.ino().to_be_bytes());
    add_to_stamp(&mut hash, metadata);
    Some(hex::encode(hash.finalize()))
}

fn add_to_stamp(hash: &mut Sha256, metadata: &Metadata) {
    // A directory's times also change with the ignored files in it.
    let times = if metadata.is_dir() { [0, 0] } else { [metadata.ctime(), metadata.ctime_nsec()] };
    times.iter().for_each(|time| hash.update(time.to_be_bytes()));
    hash.update(size(metadata).to_be_bytes());
    hash.update(metadata.mode().to_be_bytes());
}

fn is_recently_changed(metadata: &Metadata) -> bool {
    let changed = Duration::from_secs(metadata.ctime().unsigned_abs());
    !metadata.is_dir() && UNIX_EPOCH.elapsed().unwrap_or_default() < changed + MAX_TIMESTAMP_STEP
}

fn size(metadata: &Metadata) -> u64 {
    if metadata.is_file() { metadata.len() } else { 0 }
}

fn children(source: &Path, parent: &Path, ignored: &BTreeSet<PathBuf>) -> Result<Vec<(PathBuf, Metadata)>, Error> {
    let (directory, mut children) = (join(source, parent), Vec::new());
    for entry in fs::read_dir(&directory).map_err(unreadable(&directory))? {
        let entry = entry.map_err(unreadable(&directory))?;
        let name = entry.file_name();
        let path = parent.join(&name);
        if is_left_out(&name) || ignored.contains(&path) {
            continue;
        }
        if name.as_bytes().starts_with(b".wh.") {
            return Err(Error::ReservedName(entry.path()));
        }
        let metadata = entry.metadata().map_err(|source| Error::Read { path: entry.path(), source })?;
        if metadata.is_file() || metadata.is_dir() || metadata.is_symlink() {
            children.push((path, metadata));
        }
    }
    children.sort_unstable_by(|(one, _), (other, _)| one.as_os_str().cmp(other.as_os_str()));
    Ok(children)
}

/// The owner and mode in the layer. In a read-only mount, a file that everyone may read and execute alike gives its
/// owner no extra access. Such a file of the checkout's owner becomes root's, and loses the group's write permission,
/// which depends on the umask, so that all users' checkouts give the same layer.
fn permissions(metadata: &Metadata, checkout_owner: Option<Owner>) -> (Owner, u32) {
    const ROOT: Owner = (0, 0);
    let (owner, mode) = ((metadata.uid(), metadata.gid()), metadata.mode() & 0o7777);
    if checkout_owner != Some(owner) || !matches!(mode & !0o222, 0o444 | 0o555) {
        (owner, mode)
    } else if metadata.is_symlink() {
        // macOS applies the umask to symlinks too.
        (ROOT, 0o777)
    } else {
        (ROOT, mode & !0o020)
    }
}

/// The entry as a node will find it in the image, and a regular file's content.
fn read(path: &Path, metadata: &Metadata, mode: u32) -> io::Result<(Entry, Vec<u8>)> {
    if metadata.is_dir() {
        return Ok((Entry::directory(mode), Vec::new()));
    }
    if metadata.is_file() {
        let content = fs::read(path)?;
        return Ok((Entry::file(content.as_slice(), mode)?, content));
    }
    // A target that fits into a tar header is normalized there.
    let (target, mut header) = (fs::read_link(path)?, Header::new_gnu());
    let normalized = header.set_link_name(&target).ok().and_then(|()| header.link_name_bytes());
    Ok((Entry::symlink(normalized.as_deref().unwrap_or(target.as_os_str().as_bytes())), Vec::new()))
}

fn header(kind: EntryType, (uid, gid): Owner, mode: u32, size: usize) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(size as u64);
    header.set_mode(mode);
    header.set_uid(uid.into());
    header.set_gid(gid.into());
    header.set_mtime(0);
    header
}

fn append(
    tar: &mut Builder<Vec<u8>>,
    path: &Path,
    name: &Path,
    metadata: &Metadata,
    checkout_owner: Option<Owner>,
) -> io::Result<Entry> {
    let ((owner, mode), name) = (permissions(metadata, checkout_owner), join(ENTRY.as_ref(), name));
    let (entry, content) = read(path, metadata, mode)?;
    if metadata.is_symlink() {
        tar.append_link(&mut header(EntryType::Symlink, owner, mode, 0), name, fs::read_link(path)?)?;
    } else {
        let kind = if metadata.is_dir() { EntryType::Directory } else { EntryType::Regular };
        tar.append_data(&mut header(kind, owner, mode, content.len()), name, content.as_slice())?;
    }
    Ok(entry)
}

#[cfg(test)]
mod tests {
    use std::{
        os::unix::{
            fs::{PermissionsExt, symlink},
            net::UnixListener,
        },
        time::SystemTime,
    };

    use tempfile::TempDir;

    use super::*;

    fn directory(files: &[&str]) -> TempDir {
        let directory = tempfile::tempdir().unwrap();
        for name in files {
            let path = directory.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, name).unwrap();
        }
        directory
    }

    fn pack(source: &Path) -> Result<Layer, Error> {
        Files::find(source, &BTreeSet::new())?.pack(None, &BTreeSet::new())
    }

    fn names(source: &Path) -> Vec<String> {
        let layer = pack(source).unwrap().tar;
        let mut archive = tar::Archive::new(layer.as_slice());
        archive.entries().unwrap().map(|entry| entry.unwrap().path().unwrap().display().to_string()).collect()
    }

    #[test]
    fn contents_and_modes_change_the_layer_but_paths_and_times_do_not() {
        let (one, other) = (directory(&["a", "b/c", "d"]), directory(&["d", "b/c", "a"]));
        let is_same = || pack(one.path()).unwrap() == pack(other.path()).unwrap();
        let file = other.path().join("a");
        fs::File::open(&file).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        assert!(is_same());
        fs::write(&file, "b").unwrap();
        assert!(!is_same());
        fs::write(&file, "a").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).unwrap();
        assert!(!is_same());
    }

    #[test]
    fn credentials_and_sockets_are_skipped_and_only_the_source_is_followed() {
        let source =
            directory(&[".env", ".git/config", ".rctl-replaced/a", "app/.env", "app/.rctl-fetch-1", "app/main"]);
        let _socket = UnixListener::bind(source.path().join("socket")).unwrap();
        symlink("app", source.path().join("link")).unwrap();
        assert_eq!(names(source.path()), ["content", "content/app", "content/app/main", "content/link"]);
        assert_eq!(names(&source.path().join("link")), ["content", "content/main"]);
        assert_eq!(names(&source.path().join("app/main")), ["content"]);
    }

    #[test]
    fn large_sources_and_whiteout_names_are_refused() {
        let source = directory(&["a"]);
        fs::File::create(source.path().join("sparse")).unwrap().set_len(MAX_MIB << 20).unwrap();
        assert!(pack(source.path()).unwrap_err().to_string().contains("is larger than 100 MiB"));
        let covered = ["a".into(), "sparse".into()].into();
        assert_eq!(Files::find_visible(source.path(), &BTreeSet::new(), &covered).unwrap().files.len(), 1);
        assert!(pack(directory(&[".wh.a"]).path()).unwrap_err().to_string().contains("rename it"));
    }

    #[test]
    fn the_checkout_owner_is_kept_only_where_it_decides_access() {
        let source = directory(&["a"]);
        let (file, user) = (source.path().join("a"), owner(source.path()).unwrap());
        let packed = |mode, checkout_owner| {
            fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
            permissions(&fs::metadata(&file).unwrap(), checkout_owner)
        };
        assert_eq!(packed(0o664, Some(user)), ((0, 0), 0o644));
        assert_eq!(packed(0o775, Some(user)), ((0, 0), 0o755));
        for (mode, checkout_owner) in [
            (0o660, Some(user)),
            (0o774, Some(user)),
            (0o4775, Some(user)),
            (0o664, Some((user.0 + 1, 0))),
            (0o664, None),
        ] {
            assert_eq!(packed(mode, checkout_owner), (user, mode));
        }
    }
}
