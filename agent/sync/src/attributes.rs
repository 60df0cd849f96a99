//! Reads and sets owners, modes, times and extended attributes.

use std::{
    ffi::OsStr,
    fs::{self, Permissions},
    io::ErrorKind,
    os::unix::{
        ffi::{OsStrExt, OsStringExt},
        fs::{PermissionsExt, chown},
    },
};

use nix::{
    fcntl::AT_FDCWD,
    sys::{
        stat::{FileStat, SFlag, UtimensatFlags, utimensat},
        time::TimeSpec,
    },
};

use crate::{
    channel::MAX_RECORD,
    error::{Context, Result, SyncError},
    message::{Attributes, Time, Xattr},
    node::{Node, file_type},
};

/// Prefixes of the extended attributes that are neither copied nor removed: the label that the host's policy assigns,
/// XFS's second view of the ACLs, and btrfs's storage settings.
const LOCAL_XATTRS: [&[u8]; 3] = [b"security.selinux", b"trusted.SGI_ACL_", b"btrfs."];
/// Free bytes that are enough for any extended attribute, which has at most 64 KiB, and its metadata.
const XATTR_SPACE: u64 = 1 << 20;

pub(crate) fn read(node: &Node, stat: &FileStat) -> Result<Attributes> {
    let (accessed, modified) = times(stat);
    Ok(Attributes { mode: stat.st_mode, uid: stat.st_uid, gid: stat.st_gid, accessed, modified, xattrs: xattrs(node)? })
}

/// Sets what differs, and returns the resulting status. The order matters: a new owner clears capabilities and the
/// setuid bit, and an ACL changes the mode.
pub(crate) fn apply(node: &Node, wanted: &Attributes) -> Result<FileStat> {
    let (handle, stat) = (node.proc_path(), node.stat()?);
    let has_new_owner = (stat.st_uid, stat.st_gid) != (wanted.uid, wanted.gid);
    if has_new_owner {
        chown(&handle, Some(wanted.uid), Some(wanted.gid)).context("set the owner of", &node.path)?;
    }
    let has_new_xattrs = apply_xattrs(node, &wanted.xattrs)?;
    let is_symlink = file_type(stat.st_mode) == SFlag::S_IFLNK;
    if !is_symlink && (has_new_owner || has_new_xattrs || stat.st_mode != wanted.mode) {
        fs::set_permissions(&handle, Permissions::from_mode(wanted.mode)).context("set the mode of", &node.path)?;
    }
    if times(&stat) != (wanted.accessed, wanted.modified) {
        let [accessed, modified] =
            [wanted.accessed, wanted.modified].map(|time| TimeSpec::new(time.seconds, time.nanoseconds));
        utimensat(AT_FDCWD, &handle, &accessed, &modified, UtimensatFlags::FollowSymlink)
            .context("set the times of", &node.path)?;
    }
    // File systems round times and ignore some modes without an error.
    let stat = node.stat()?;
    verify(node, "owner", (wanted.uid, wanted.gid), (stat.st_uid, stat.st_gid), |(uid, gid)| format!("{uid}:{gid}"))?;
    verify(node, "mode", wanted.mode, stat.st_mode, |mode| format!("{:04o}", mode & 0o7777))?;
    verify(node, "modification time", wanted.modified, times(&stat).1, format_time)?;
    Ok(stat)
}

fn verify<T: PartialEq>(
    node: &Node,
    attribute: &'static str,
    wanted: T,
    stored: T,
    show: fn(T) -> String,
) -> Result<()> {
    if wanted == stored {
        return Ok(());
    }
    Err(SyncError::NotPreserved { path: node.path.clone(), attribute, wanted: show(wanted), stored: show(stored) })
}

/// RFC 3339, or seconds since 1970 for a time that has no four-digit year.
fn format_time(time: Time) -> String {
    let date = jiff::Timestamp::new(time.seconds, time.nanoseconds as i32);
    date.map_or_else(|_| format!("@{}", time.seconds), |date| date.to_string())
}

fn times(stat: &FileStat) -> (Time, Time) {
    let accessed = Time { seconds: stat.st_atime, nanoseconds: stat.st_atime_nsec };
    (accessed, Time { seconds: stat.st_mtime, nanoseconds: stat.st_mtime_nsec })
}

fn xattrs(node: &Node) -> Result<Vec<Xattr>> {
    let handle = node.proc_path();
    let names = match xattr::list_deref(&handle) {
        Err(error) if error.kind() == ErrorKind::Unsupported => return Ok(Vec::new()),
        names => names.context("list the extended attributes of", &node.path)?,
    };
    let (mut xattrs, mut size) = (Vec::new(), 0);
    for name in names.filter(|name| !is_local(name.as_bytes())) {
        // It may have been removed since it was listed.
        if let Some(value) = xattr::get_deref(&handle, &name).context("read an extended attribute of", &node.path)? {
            size += value.len();
            if size > MAX_RECORD {
                return Err(SyncError::TooLarge { path: node.path.clone() });
            }
            xattrs.push(Xattr { name: name.into_vec(), value });
        }
    }
    Ok(xattrs)
}

/// Returns whether anything changed. Even a new file can have attributes to remove: the ACL that it inherited.
fn apply_xattrs(node: &Node, wanted: &[Xattr]) -> Result<bool> {
    let (existing, mut has_changed) = (xattrs(node)?, false);
    for old in existing.iter().filter(|old| !wanted.iter().any(|new| new.name == old.name)) {
        xattr::remove_deref(node.proc_path(), OsStr::from_bytes(&old.name))
            .context("remove an extended attribute of", &node.path)?;
        has_changed = true;
    }
    for new in wanted.iter().filter(|new| !is_local(&new.name) && !existing.contains(new)) {
        match xattr::set_deref(node.proc_path(), OsStr::from_bytes(&new.name), &new.value) {
            // ENOSPC means either a full disk, or that the file system's limit for one file is exceeded.
            Err(error) if error.kind() == ErrorKind::StorageFull && node.free_space()? >= XATTR_SPACE => {
                let name = String::from_utf8_lossy(&new.name).into_owned();
                return Err(SyncError::XattrTooLarge { path: node.path.clone(), name, size: new.value.len() });
            }
            result => result.context("set an extended attribute of", &node.path)?,
        }
        has_changed = true;
    }
    Ok(has_changed)
}

fn is_local(name: &[u8]) -> bool {
    LOCAL_XATTRS.iter().any(|prefix| name.starts_with(prefix))
}
