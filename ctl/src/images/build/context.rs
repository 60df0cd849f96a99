//! The build context: a listing of the directory, and the contents of the files that a node lacks.
//!
//! Guarantees: the same files give the same listing, regardless of their owner; files excluded by `.dockerignore` are
//! not read; memory grows with the number of files, not with their size. Symlinks are sent as symlinks and never
//! followed.

use std::{
    ffi::OsStr,
    fs::{self, File, Metadata},
    io::{self, Read, Write},
    os::unix::{
        ffi::{OsStrExt, OsStringExt},
        fs::MetadataExt,
    },
    path::{Path, PathBuf},
};

use digest_io::IoWrapper;
use prost::Message;
use roster_ctl_common::error::Error;
use roster_ctl_project_files::cache::FileDigests;
use roster_dockerfile::Ignore;
use roster_project_files::layer::file_stamp;
use roster_proto::wire;
use sha2::{Digest, Sha256};

use super::input;

/// Maximum directory nesting.
const MAX_DEPTH: usize = 200;
const MAX_IGNORE_BYTES: usize = 1 << 20;
/// The digest of a smaller file is not worth caching.
const MIN_CACHED_BYTES: u64 = 64 << 10;

type Take<'a> = &'a mut dyn FnMut(&Path, &Path, &Metadata) -> io::Result<()>;

#[derive(Clone, Debug)]
pub(crate) struct Context {
    directory: PathBuf,
    ignore: Ignore,
}

impl Context {
    /// `<Dockerfile>.dockerignore` next to the Dockerfile takes precedence over the context's `.dockerignore`.
    pub(crate) fn open(directory: &Path, dockerfile: Option<&Path>) -> Result<Self, Error> {
        let cannot = |error| Error::io(format!("cannot build from {}", directory.display()), error);
        if !fs::metadata(directory).map_err(cannot)?.is_dir() {
            return Err(Error::Usage(format!(
                "{} is not a directory: specify the build context directory",
                directory.display()
            )));
        }
        let beside = dockerfile.map(|file| {
            let mut name = file.as_os_str().to_owned();
            name.push(".dockerignore");
            PathBuf::from(name)
        });
        for file in beside.into_iter().chain([directory.join(".dockerignore")]) {
            let content = match input::read_file(&file, MAX_IGNORE_BYTES) {
                Ok(content) => content,
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(Error::io(format!("cannot read {}", file.display()), error)),
            };
            let ignore =
                Ignore::parse(content).map_err(|problem| Error::Refused(format!("{}: {problem}", file.display())))?;
            return Ok(Self { directory: directory.to_owned(), ignore });
        }
        Ok(Self { directory: directory.to_owned(), ignore: Ignore::default() })
    }

    /// A context that excludes no files.
    pub(crate) fn whole(directory: &Path) -> Self {
        Self { directory: directory.to_owned(), ignore: Ignore::default() }
    }

    /// Hashes every file, except large ones that have not changed since the last build. Blocks.
    pub(crate) fn list(&self) -> Result<Listing, Error> {
        let absolute = std::path::absolute(&self.directory).unwrap_or_else(|_| self.directory.clone());
        let cached = FileDigests::read(&absolute);
        let mut digests = FileDigests::default();
        let mut files = Vec::new();
        self.each(&mut |path, file, metadata| {
            let link =
                if metadata.is_symlink() { fs::read_link(file)?.into_os_string().into_vec() } else { Vec::new() };
            let (size, digest) =
                if metadata.is_file() { find_digest(file, metadata, &cached, &mut digests)? } else { (0, Vec::new()) };
            files.push(wire::ContextFile {
                path: path.as_os_str().as_bytes().to_vec().into(),
                mode: metadata.mode(),
                modified: metadata.mtime().max(0),
                link: link.into(),
                size,
                digest: digest.into(),
            });
            Ok(())
        })?;
        if digests != cached {
            digests.save(&absolute);
        }
        Ok(Listing { directory: self.directory.clone(), files })
    }

    /// Writes the whole context as a tar archive. Blocks.
    pub(crate) fn write(&self, out: impl Write) -> Result<(), Error> {
        let mut archive = tar::Builder::new(out);
        archive.follow_symlinks(false);
        archive.sparse(false);
        self.each(&mut |path, file, metadata| entry(&mut archive, path, file, metadata))?;
        archive
            .finish()
            .and_then(|()| archive.get_mut().flush())
            .map_err(|error| Error::io("cannot send the context", error))
    }

    /// Calls `take` with the relative and the full path of every entry except devices, sockets and named pipes.
    fn each(&self, take: Take<'_>) -> Result<(), Error> {
        self.directory(Path::new(""), 0, &mut Vec::new(), take)
    }

    /// `waiting`: the excluded ancestors of `at`, which are emitted only if an exception (`!`) matches something in
    /// them.
    fn directory(
        &self,
        at: &Path,
        depth: usize,
        waiting: &mut Vec<(PathBuf, Metadata)>,
        take: Take<'_>,
    ) -> Result<(), Error> {
        let dir = self.directory.join(at);
        let cannot = |path: &Path, error| Error::io(format!("cannot read {} for the build", path.display()), error);
        if depth > MAX_DEPTH {
            return Err(Error::Refused(format!("{} is nested too deeply", dir.display())));
        }
        let entries = fs::read_dir(&dir)
            .and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>());
        let mut names = entries.map_err(|error| cannot(&dir, error))?;
        names.sort_unstable();
        for name in names {
            let (path, file) = (at.join(&name), dir.join(&name));
            let is_out = self.ignore.excludes_path(&path.to_string_lossy());
            if is_out && !self.ignore.has_exception_below(&path.to_string_lossy()) {
                continue;
            }
            let metadata = fs::symlink_metadata(&file).map_err(|error| cannot(&file, error))?;
            if !is_out && (metadata.is_dir() || metadata.is_file() || metadata.is_symlink()) {
                for (above, metadata) in waiting.drain(..) {
                    let dir = self.directory.join(&above);
                    take(&above, &dir, &metadata).map_err(|error| cannot(&dir, error))?;
                }
                take(&path, &file, &metadata).map_err(|error| cannot(&file, error))?;
            }
            if metadata.is_dir() {
                waiting.extend(is_out.then(|| (path.clone(), metadata)));
                self.directory(&path, depth + 1, waiting, take)?;
                waiting.pop_if(|(last, _)| *last == path);
            }
        }
        Ok(())
    }
}

/// The entries of a build context, with the digest of each file.
#[derive(Debug)]
pub(crate) struct Listing {
    directory: PathBuf,
    files: Vec<wire::ContextFile>,
}

impl Listing {
    /// The listing's digest, as `sha256:<hex>`.
    pub(crate) fn digest(&self) -> String {
        let mut hasher = Sha256::new();
        for file in &self.files {
            hasher.update(file.encode_length_delimited_to_vec());
        }
        let digits: String = hex::encode(hasher.finalize());
        format!("sha256:{digits}")
    }

    /// Writes the contents of the files at these indexes, or the listing itself if `numbers` is empty. Blocks.
    pub(crate) fn write(&self, numbers: &[u32], mut out: impl Write) -> Result<(), Error> {
        let sent = |result: io::Result<()>| result.map_err(|error| Error::io("cannot send the context", error));
        if numbers.is_empty() {
            for file in &self.files {
                sent(out.write_all(&file.encode_length_delimited_to_vec()))?;
            }
        }
        for number in numbers {
            let number = usize::try_from(*number).unwrap_or(usize::MAX);
            let unknown = || Error::Refused("the node requested a file that is not in the build context".to_owned());
            let wire::ContextFile { path, size, .. } = self.files.get(number).ok_or_else(unknown)?;
            let path = self.directory.join(OsStr::from_bytes(path));
            let cannot = |error| Error::io(format!("cannot read {} for the build", path.display()), error);
            let file = File::open(&path).map_err(cannot)?;
            if sent(io::copy(&mut file.take(*size), &mut out).map(|copied| copied == *size).and_then(whole)).is_err() {
                let changed = format!("{} changed while it was sent: build again", path.display());
                return Err(Error::Refused(changed));
            }
        }
        sent(out.flush())
    }
}

fn whole(is_whole: bool) -> io::Result<()> {
    if is_whole { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

/// The file's size and digest. Adds the digest to `next`, if a later build may rely on it.
fn find_digest(
    path: &Path,
    metadata: &Metadata,
    cached: &FileDigests,
    next: &mut FileDigests,
) -> io::Result<(u64, Vec<u8>)> {
    if metadata.len() < MIN_CACHED_BYTES {
        return digest(path);
    }
    let Some(stamp) = file_stamp(metadata) else { return digest(path) };
    let (size, digest) = match cached.0.get(&stamp) {
        Some(digest) => (metadata.len(), digest.clone()),
        None => digest(path)?,
    };
    next.0.insert(stamp, digest.clone());
    Ok((size, digest))
}

fn digest(path: &Path) -> io::Result<(u64, Vec<u8>)> {
    let mut hasher = IoWrapper(Sha256::new());
    let size = io::copy(&mut File::open(path)?, &mut hasher)?;
    Ok((size, hasher.0.finalize().to_vec()))
}

fn entry(archive: &mut tar::Builder<impl Write>, path: &Path, file: &Path, metadata: &Metadata) -> io::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_mode(metadata.mode() & 0o7777);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(u64::try_from(metadata.mtime()).unwrap_or(0));
    header.set_size(0);
    if metadata.is_dir() {
        header.set_entry_type(tar::EntryType::Directory);
        return archive.append_data(&mut header, path.join(""), io::empty());
    }
    if metadata.is_symlink() {
        header.set_entry_type(tar::EntryType::Symlink);
        return archive.append_link(&mut header, path, fs::read_link(file)?);
    }
    let open = File::open(file)?;
    let size = open.metadata()?.len();
    header.set_size(size);
    // If the file shrinks while it is read, the archive is malformed and cannot be mistaken for a complete one.
    archive.append_data(&mut header, path, open.take(size))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The entry names, after checking that the listing and the archive agree.
    fn names(context: &Context) -> Vec<String> {
        let mut bytes = Vec::new();
        context.write(&mut bytes).unwrap();
        let mut archive = tar::Archive::new(&bytes[..]);
        let names: Vec<String> =
            archive.entries().unwrap().map(|entry| entry.unwrap().path().unwrap().display().to_string()).collect();
        let listed = context.list().unwrap().files;
        let listed: Vec<_> = listed.iter().map(|file| String::from_utf8_lossy(&file.path).into_owned()).collect();
        assert_eq!(listed, names.iter().map(|name| name.trim_end_matches('/')).collect::<Vec<_>>());
        names
    }

    #[test]
    fn what_is_ignored_is_not_sent() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let path = directory.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        for name in ["a.txt", "node_modules/x/y.js", "docs/a.md", "docs/README.md", "deploy/Dockerfile"] {
            write(name, name);
        }
        std::os::unix::fs::symlink("/etc/passwd", directory.path().join("link")).unwrap();
        write(".dockerignore", "node_modules\ndocs/*\n!docs/README.md\n");
        let whole = Context::open(directory.path(), None).unwrap();
        let expected = [".dockerignore", "a.txt", "deploy/", "deploy/Dockerfile", "docs/", "docs/README.md", "link"];
        assert_eq!(names(&whole), expected);
        let digest = || whole.list().unwrap().digest();
        let before = digest();
        assert_eq!(before, digest(), "the same files");
        write("node_modules/x/y.js", "changed");
        assert_eq!(before, digest(), "it is left out");
        let listing = whole.list().unwrap();
        write("a.txt", "changed");
        assert_ne!(before, digest());
        let mut sent = Vec::new();
        listing.write(&[5, 1], &mut sent).unwrap();
        assert_eq!(String::from_utf8(sent).unwrap(), "docs/README.mdchang");
        write("a.txt", "a");
        let error = listing.write(&[1], io::sink()).unwrap_err().to_string();
        assert!(error.ends_with("a.txt changed while it was sent: build again"), "{error}");

        write("deploy/Dockerfile.dockerignore", "*\n!a.txt");
        let dockerfile = directory.path().join("deploy/Dockerfile");
        assert_eq!(names(&Context::open(directory.path(), Some(&dockerfile)).unwrap()), ["a.txt"]);
    }

    #[test]
    fn exceptions_bring_back_their_directories_and_open_no_others() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        // Reading this directory fails, even for root.
        fs::create_dir_all(path(&"deep/".repeat(MAX_DEPTH + 2))).unwrap();
        for name in ["keys/empty", "keys/own"] {
            fs::create_dir_all(path(name)).unwrap();
        }
        fs::write(path("keys/own/a.pub"), "").unwrap();
        fs::set_permissions(path("keys"), std::os::unix::fs::PermissionsExt::from_mode(0o700)).unwrap();
        fs::write(path(".dockerignore"), "*\n!keys/*/*.pub").unwrap();
        let context = Context::open(directory.path(), None).unwrap();
        assert_eq!(names(&context), ["keys/", "keys/own/", "keys/own/a.pub"]);
        assert_eq!(context.list().unwrap().files[0].mode & 0o777, 0o700);
    }

    #[test]
    fn a_cached_digest_is_used_only_while_no_edit_can_hide_behind_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let size = MIN_CACHED_BYTES as usize;
        let find = |cached: &FileDigests| {
            let mut next = FileDigests::default();
            let (_, digest) = find_digest(file.path(), &fs::metadata(&file).unwrap(), cached, &mut next).unwrap();
            (digest, next)
        };
        fs::write(&file, vec![1; size]).unwrap();
        let mut cached = (0..500)
            .find_map(|_| {
                std::thread::sleep(std::time::Duration::from_millis(20));
                Some(find(&FileDigests::default()).1).filter(|next| !next.0.is_empty())
            })
            .expect("an old file's digest is cached");
        cached.0.values_mut().for_each(|digest| *digest = b"cached".to_vec());
        assert_eq!(find(&cached).0, b"cached");

        let modified = fs::metadata(&file).unwrap().modified().unwrap();
        fs::write(&file, vec![2; size]).unwrap();
        file.as_file().set_modified(modified).unwrap();
        assert_eq!(find(&cached).0, Sha256::digest(vec![2; size]).to_vec());
    }

    #[test]
    fn a_context_that_is_not_a_directory_is_reported() {
        let error = Context::open(Path::new("/dev/null"), None).unwrap_err().to_string();
        assert_eq!(error, "/dev/null is not a directory: specify the build context directory");
    }
}
