//! Packs a file or directory into an image layer.
//!
//! Guarantees: the same names, contents, owners and modes give the same bytes, whatever the source's path and the
//! files' times. A source that is too large is refused before any content is read. Only a symlink at the source itself
//! is followed. Devices, sockets and named pipes are skipped.

use std::{
    collections::BTreeSet,
    fs::{self, Metadata},
    io::{self, Read},
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Path, PathBuf},
};

use roster_compose::is_never_sent;
use roster_model::spec::sent_files::{DIRECTORY_FINGERPRINT, ENTRY, symlink_fingerprint};
use tar::{Builder, EntryType, Header};

use crate::{commands::image_archive::hex, error::Error};

/// The limit for one source, because rctl holds it in memory and each container gets a copy.
const MAX_MIB: u64 = 100;
/// The size of a tar header. It counts towards the limit, which thus also bounds the number of files.
const HEADER_SIZE: u64 = 512;

struct File {
    path: PathBuf,
    /// The path in the layer.
    name: PathBuf,
    metadata: Metadata,
}

/// A user ID and a group ID.
pub(super) type Owner = (u32, u32);

pub(super) fn owner(path: &Path) -> Result<Owner, Error> {
    fs::metadata(path).map(|metadata| (metadata.uid(), metadata.gid())).map_err(unreadable(path))
}

/// Returns the layer, and the total size of its files. `checkout_owner` is for read-only mounts: see [`permissions`].
pub(super) fn pack(source: &Path, checkout_owner: Option<Owner>) -> Result<(Vec<u8>, u64), Error> {
    pack_files(source, &list(source, &BTreeSet::new())?, checkout_owner)
}

/// Like [`pack`], without the `ignored` paths. A source that does not exist becomes an empty directory.
pub(super) fn pack_except(source: &Path, ignored: &BTreeSet<PathBuf>) -> Result<(Vec<u8>, u64), Error> {
    if source.try_exists().map_err(unreadable(source))? {
        return pack_files(source, &list(source, ignored)?, None);
    }
    let (mut layer, mut header) = (Builder::new(Vec::new()), Header::new_gnu());
    header.set_entry_type(EntryType::Directory);
    header.set_mode(0o755);
    header.set_size(0);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    layer.append_data(&mut header, ENTRY, io::empty()).map_err(unreadable(source))?;
    Ok((layer.into_inner().map_err(unreadable(source))?, 0))
}

/// Whether the source is within the limits, and its directories are readable.
pub(in crate::commands) fn is_sendable(source: &Path) -> bool {
    list(source, &BTreeSet::new()).is_ok()
}

/// The fingerprint of each file in a layer, by its path below the source.
pub(super) fn fingerprints(layer: &[u8]) -> io::Result<Vec<(PathBuf, String)>> {
    let mut fingerprints = Vec::new();
    for entry in tar::Archive::new(layer).entries()? {
        let (mut entry, mut content) = (entry?, Vec::new());
        entry.read_to_end(&mut content)?;
        let fingerprint = match entry.header().entry_type() {
            EntryType::Directory => DIRECTORY_FINGERPRINT.to_owned(),
            EntryType::Symlink => symlink_fingerprint(&entry.link_name()?.unwrap_or_default()),
            _ => hex(&content),
        };
        fingerprints.push((entry.path()?.iter().skip(1).collect(), fingerprint));
    }
    Ok(fingerprints)
}

fn pack_files(source: &Path, files: &[File], checkout_owner: Option<Owner>) -> Result<(Vec<u8>, u64), Error> {
    let mut layer = Builder::new(Vec::new());
    for file in files {
        append(&mut layer, file, checkout_owner).map_err(unreadable(&file.path))?;
    }
    Ok((layer.into_inner().map_err(unreadable(source))?, files.iter().map(File::size).sum()))
}

impl File {
    fn size(&self) -> u64 {
        if self.metadata.is_file() { self.metadata.len() } else { 0 }
    }
}

fn unreadable(path: &Path) -> impl Fn(io::Error) -> Error {
    move |error| Error::io(format!("cannot read {} to send it", path.display()), error)
}

/// Lists the files sorted by name, each directory before its contents.
fn list(source: &Path, ignored: &BTreeSet<PathBuf>) -> Result<Vec<File>, Error> {
    let metadata = fs::metadata(source).map_err(unreadable(source))?;
    let mut pending = vec![File { path: source.to_owned(), name: ENTRY.into(), metadata }];
    let (mut files, mut total) = (Vec::new(), 0_u64);
    while let Some(file) = pending.pop() {
        total = total.saturating_add(HEADER_SIZE + file.size());
        if total > MAX_MIB << 20 {
            return Err(Error::Refused(format!(
                "{} is larger than {MAX_MIB} MiB, the limit for sent files: copy it into the image with `build`, use a \
                 named volume, or write `x-send: false` on the mount",
                source.display()
            )));
        }
        if file.metadata.is_dir() && !ignored.contains(&file.path) {
            pending.extend(children(&file)?.into_iter().filter(|child| !ignored.contains(&child.path)));
        }
        files.push(file);
    }
    files.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    Ok(files)
}

fn children(directory: &File) -> Result<Vec<File>, Error> {
    let mut children = Vec::new();
    for entry in fs::read_dir(&directory.path).map_err(unreadable(&directory.path))? {
        let entry = entry.map_err(unreadable(&directory.path))?;
        let (path, name) = (entry.path(), entry.file_name());
        if name.as_bytes().starts_with(b".wh.") {
            return Err(Error::Refused(format!(
                "{} cannot be sent, because images reserve names that begin with `.wh.`: rename it",
                path.display()
            )));
        }
        let metadata = entry.metadata().map_err(unreadable(&path))?;
        if !is_never_sent(&name) && (metadata.is_file() || metadata.is_dir() || metadata.is_symlink()) {
            children.push(File { path, name: directory.name.join(name), metadata });
        }
    }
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

fn append(
    layer: &mut Builder<Vec<u8>>,
    File { path, name, metadata }: &File,
    checkout_owner: Option<Owner>,
) -> io::Result<()> {
    let content = if metadata.is_file() { fs::read(path)? } else { Vec::new() };
    let mut header = Header::new_gnu();
    header.set_size(content.len() as u64);
    let ((uid, gid), mode) = permissions(metadata, checkout_owner);
    header.set_mode(mode);
    header.set_uid(uid.into());
    header.set_gid(gid.into());
    header.set_mtime(0);
    if metadata.is_symlink() {
        header.set_entry_type(EntryType::Symlink);
        return layer.append_link(&mut header, name, fs::read_link(path)?);
    }
    header.set_entry_type(if metadata.is_dir() { EntryType::Directory } else { EntryType::Regular });
    layer.append_data(&mut header, name, content.as_slice())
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

    fn names(source: &Path) -> Vec<String> {
        let (layer, _) = pack(source, None).unwrap();
        let mut archive = tar::Archive::new(layer.as_slice());
        archive.entries().unwrap().map(|entry| entry.unwrap().path().unwrap().display().to_string()).collect()
    }

    #[test]
    fn contents_and_modes_change_the_layer_but_paths_and_times_do_not() {
        let (one, other) = (directory(&["a", "b/c", "d"]), directory(&["d", "b/c", "a"]));
        let is_same = || pack(one.path(), None).unwrap() == pack(other.path(), None).unwrap();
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
        let source = directory(&[".env", ".git/config", "app/.env", "app/main"]);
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
        assert!(pack(source.path(), None).unwrap_err().to_string().contains("is larger than 100 MiB"));
        assert!(pack(directory(&[".wh.a"]).path(), None).unwrap_err().to_string().contains("rename it"));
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
