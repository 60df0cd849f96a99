//! Content digest of the files that a step uses: names, modes, owners, symlinks, xattrs and data, but not timestamps.

use std::{
    ffi::OsStr,
    fs::File,
    io::{self, Read},
    os::{fd::OwnedFd, unix::ffi::OsStrExt},
    path::{Path, PathBuf},
};

use nix::{
    fcntl::{OFlag, openat, readlinkat},
    sys::stat::{FileStat, Mode, SFlag},
};
use roster_agent_image::{
    Digest,
    safe_path::{file_type, stat_at},
};
use roster_dockerfile::Ignore;
use sha2::{Digest as _, Sha256};
use xattr::FileExt;

use super::tree::{Tree, fd_path, is_dir, names, open_dir};

const BUFFER: usize = 128 << 10;
/// Maximum nesting depth of directories.
pub(super) const MAX_DEPTH: usize = 256;

/// Hashes everything under `paths` that is not excluded. Parent directories affect the digest only if `with_parents` is
/// set.
pub(super) fn digest(tree: &Tree, paths: &[PathBuf], exclude: &Ignore, with_parents: bool) -> io::Result<Digest> {
    let mut hasher = Sha256::new();
    for path in paths {
        let name = if with_parents { path.as_os_str() } else { path.file_name().unwrap_or_default() };
        word(&mut hasher, name.as_bytes());
        let found = tree.find(path, true)?;
        match is_dir(&found)? {
            true => directory(&mut hasher, &File::open(fd_path(&found))?.into(), Path::new(""), exclude, 0)?,
            false => {
                let stat = nix::sys::stat::fstat(&found)?;
                hash_metadata(&mut hasher, &stat);
                if file_type(&stat) == SFlag::S_IFREG {
                    file(&mut hasher, &File::open(fd_path(&found))?)?;
                }
            }
        }
    }
    Ok(Digest::finished(hasher))
}

fn directory(hasher: &mut Sha256, dir: &OwnedFd, at: &Path, exclude: &Ignore, depth: usize) -> io::Result<()> {
    if depth > MAX_DEPTH {
        return Err(io::Error::other(format!("{} is nested too deep", at.display())));
    }
    for name in names(dir)? {
        let path = at.join(&name);
        let Some(stat) = stat_at(dir, &name)? else { continue };
        let is_directory = file_type(&stat) == SFlag::S_IFDIR;
        let out = exclude.excludes_path(&path.to_string_lossy());
        if out && !(is_directory && exclude.takes_back()) {
            continue;
        }
        word(hasher, name.as_bytes());
        hash_metadata(hasher, &stat);
        match file_type(&stat) {
            SFlag::S_IFDIR => directory(hasher, &open_dir(dir, &name)?.into(), &path, exclude, depth + 1)?,
            SFlag::S_IFLNK => word(hasher, readlinkat(dir, name.as_os_str())?.as_bytes()),
            SFlag::S_IFREG => file(hasher, &open_file(dir, &name)?)?,
            _ => {}
        }
    }
    // Marks the end of the directory's entries.
    word(hasher, b"/");
    Ok(())
}

pub(super) fn open_file(dir: &OwnedFd, name: &OsStr) -> io::Result<File> {
    Ok(openat(dir, name, OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, Mode::empty())?.into())
}

fn hash_metadata(hasher: &mut Sha256, stat: &FileStat) {
    for number in [stat.st_mode, stat.st_uid, stat.st_gid] {
        hasher.update(number.to_le_bytes());
    }
}

fn file(hasher: &mut Sha256, file: &File) -> io::Result<()> {
    for (name, value) in attributes(file) {
        word(hasher, name.as_bytes());
        word(hasher, &value);
    }
    let size = file.metadata()?.len();
    hasher.update(size.to_le_bytes());
    let (mut buffer, mut file) = (vec![0; BUFFER.min(usize::try_from(size).unwrap_or(BUFFER).max(1))], file.take(size));
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(()),
            read => hasher.update(&buffer[..read]),
        }
    }
}

/// Returns the extended attributes that images preserve.
pub(super) fn attributes(file: &File) -> Vec<(std::ffi::OsString, Vec<u8>)> {
    let kept = |name: &OsStr| name == "security.capability" || name.as_bytes().starts_with(b"user.");
    let names = file.list_xattr().into_iter().flatten().filter(|name| kept(name));
    names.filter_map(|name| file.get_xattr(&name).ok().flatten().map(|value| (name, value))).collect()
}

fn word(hasher: &mut Sha256, word: &[u8]) {
    hasher.update((word.len() as u64).to_le_bytes());
    hasher.update(word);
}
