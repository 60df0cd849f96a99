//! Reads and sets extended attributes, for which nix has no functions.

use std::{ffi::CStr, fs::File, io, ptr};

use nix::{NixPath, errno::Errno, libc};

use super::handle::proc_path;

/// XATTR_SIZE_MAX and XATTR_LIST_MAX.
const MAX_BYTES: usize = 64 * 1024;

/// Whether an attribute means the same on another host and file system.
fn is_portable(name: &[u8]) -> bool {
    let has = |prefixes: &[&str]| prefixes.iter().any(|prefix| name.starts_with(prefix.as_bytes()));
    has(&["user.", "trusted.", "security.", "system.posix_acl_"])
        && !has(&["security.selinux", "security.SMACK64", "security.ima", "security.evm"])
}

/// The names and values of the file's portable attributes.
pub(super) fn read(file: &File) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let read = |path: &CStr| {
        // SAFETY: `path` is a C string, and `filled` passes a buffer with its size.
        let names = match filled(|buffer, size| unsafe { libc::listxattr(path.as_ptr(), buffer.cast(), size) }) {
            Err(Errno::EOPNOTSUPP) => Vec::new(),
            names => names?,
        };
        let mut found = Vec::new();
        for name in names.split(|byte| *byte == 0).filter(|name| is_portable(name)) {
            let value = name.with_nix_path(|name| {
                // SAFETY: `path` and `name` are C strings, and `filled` passes a buffer with its size.
                filled(|buffer, size| unsafe { libc::getxattr(path.as_ptr(), name.as_ptr(), buffer.cast(), size) })
            })?;
            match value {
                // Removed since it was listed.
                Err(Errno::ENODATA) => {}
                value => found.push((name.to_vec(), value?)),
            }
        }
        Ok(found)
    };
    proc_path(file).with_nix_path(read)?
}

/// The result of a system call that fills a buffer. Asks for the size first, because most results are empty.
fn filled(call: impl Fn(*mut u8, usize) -> isize) -> nix::Result<Vec<u8>> {
    if Errno::result(call(ptr::null_mut(), 0))? == 0 {
        return Ok(Vec::new());
    }
    let mut buffer = vec![0; MAX_BYTES];
    let length = Errno::result(call(buffer.as_mut_ptr(), buffer.len()))?;
    Ok(buffer[..length.cast_unsigned()].to_vec())
}

/// Sets the attribute if it is portable.
pub(super) fn set(file: &File, name: &[u8], value: &[u8]) -> io::Result<()> {
    if !is_portable(name) {
        return Ok(());
    }
    let set = |path: &CStr| {
        name.with_nix_path(|name| {
            // SAFETY: `path` and `name` are C strings, and `value` is passed with its size.
            Errno::result(unsafe {
                libc::setxattr(path.as_ptr(), name.as_ptr(), value.as_ptr().cast(), value.len(), 0)
            })
        })
    };
    proc_path(file).with_nix_path(set)???;
    Ok(())
}

/// Removes the ACLs that a new directory has inherited, and would pass on.
pub(super) fn remove_acls(directory: &File) -> io::Result<()> {
    for (name, _) in read(directory)?.iter().filter(|(name, _)| name.starts_with(b"system.posix_acl_")) {
        // Linux treats an empty ACL as its removal.
        set(directory, name, &[])?;
    }
    Ok(())
}

/// Escapes a name for the key of a pax record, as GNU tar does.
pub(super) fn escape(name: &[u8]) -> Vec<u8> {
    let escaped = name.chunks(1).flat_map(|byte| match byte {
        b"%" => b"%25",
        b"=" => b"%3D",
        other => other,
    });
    escaped.copied().collect()
}

pub(super) fn unescape(mut key: &[u8]) -> Vec<u8> {
    let mut name = Vec::new();
    loop {
        let (byte, rest) = match key {
            [b'%', b'2', b'5', rest @ ..] => (b'%', rest),
            [b'%', b'3', b'D', rest @ ..] => (b'=', rest),
            [byte, rest @ ..] => (*byte, rest),
            [] => return name,
        };
        name.push(byte);
        key = rest;
    }
}
