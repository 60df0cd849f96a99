//! Opens paths as if a directory were `/`, following symbolic links within it.

use std::{
    ffi::{OsStr, OsString},
    os::{fd::OwnedFd, unix::ffi::OsStrExt},
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    fcntl::{OFlag, OpenHow, ResolveFlag, openat2, readlinkat},
};

/// The maximum number of symlinks that the kernel follows in one path.
const MAX_LINKS: usize = 40;

/// Opens `path` within `root`.
///
/// openat2(2) fails with EAGAIN at a `..` if anything on the host was renamed or mounted during the call. On a detached
/// mount, following a link is enough to cause that, so retrying does not help: the path is resolved here instead.
pub fn open(root: &OwnedFd, path: &Path, flags: OFlag) -> nix::Result<OwnedFd> {
    match open_once(root, path, flags) {
        Err(Errno::EAGAIN) => open_once(root, &resolve(root, path, !flags.contains(OFlag::O_NOFOLLOW))?, flags),
        opened => opened,
    }
}

/// Resolves `path` to an absolute path without `..` and symlinks. Missing components are kept, and so is a final
/// symlink unless `follow` is set.
pub fn resolve(root: &OwnedFd, path: &Path, follow: bool) -> nix::Result<PathBuf> {
    let (mut resolved, mut links) = (PathBuf::from("/"), 0);
    let mut pending: Vec<OsString> = path.iter().rev().map(OsStr::to_owned).collect();
    while let Some(name) = pending.pop() {
        match name.as_bytes() {
            b"." => {}
            b".." => _ = resolved.pop(),
            _ if pending.is_empty() && !follow => resolved.push(name),
            _ => {
                // The `/` of an absolute target replaces the whole path.
                resolved.push(name);
                let found = open_once(root, &resolved, OFlag::O_PATH | OFlag::O_NOFOLLOW);
                match found.and_then(|found| readlinkat(&found, "")) {
                    Ok(_) if links == MAX_LINKS => return Err(Errno::ELOOP),
                    Ok(target) => {
                        links += 1;
                        resolved.pop();
                        pending.extend(Path::new(&target).iter().rev().map(OsStr::to_owned));
                    }
                    // Missing, or not a link.
                    Err(Errno::ENOENT | Errno::EINVAL) => {}
                    Err(errno) => return Err(errno),
                }
            }
        }
    }
    Ok(resolved)
}

fn open_once(root: &OwnedFd, path: &Path, flags: OFlag) -> nix::Result<OwnedFd> {
    let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
    let resolve = ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS;
    openat2(root, path, OpenHow::new().flags(flags | OFlag::O_CLOEXEC).resolve(resolve))
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;

    #[test]
    fn links_are_resolved_within_the_root() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("var")).unwrap();
        for (link, target) in [("var/run", "../run"), ("up", "../../.."), ("var/abs", "/var/run"), ("loop", "loop")] {
            symlink(target, dir.path().join(link)).unwrap();
        }
        let root = fs::File::open(dir.path()).unwrap().into();
        let resolved = |path: &str, follow| resolve(&root, Path::new(path), follow);
        assert_eq!(resolved("var/run/app", true), Ok("/run/app".into()));
        assert_eq!(resolved("/up/./var/abs", true), Ok("/run".into()));
        assert_eq!(resolved("/up/var/abs", false), Ok("/var/abs".into()));
        assert_eq!(resolved("loop/a", true), Err(Errno::ELOOP));
    }
}
