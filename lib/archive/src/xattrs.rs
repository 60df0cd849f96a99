//! Which extended attributes are preserved.

use std::{
    ffi::{OsStr, OsString},
    fs::File,
    io,
    os::unix::ffi::OsStringExt,
};

use tar::EntryType;
use xattr::FileExt;

use crate::{read::Entry, root::platform::Handle};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Xattrs {
    None,
    /// Capabilities and `user.*`, of regular files and directories. An image must not have others: `trusted.*` would
    /// control overlayfs, and `security.*` the host's security module.
    Image,
    /// As [`Self::Image`], except those that the destination's file system does not support or permit.
    ImageIfSupported,
    /// All that mean the same on another host and file system, including ACLs.
    Volume,
}

impl Xattrs {
    fn applies_to(self, kind: EntryType) -> bool {
        let is_file_or_directory = matches!(kind, EntryType::Regular | EntryType::Continuous | EntryType::Directory);
        self == Self::Volume || self != Self::None && is_file_or_directory
    }

    fn includes(self, name: &OsStr) -> bool {
        if self != Self::Volume {
            return name == "security.capability" || has_prefix(name, &["user."]);
        }
        has_prefix(name, &["user.", "trusted.", "security.", "system.posix_acl_"])
            && !has_prefix(name, &["security.selinux", "security.SMACK64", "security.ima", "security.evm"])
    }

    /// The file's attributes, for [`Entry::xattrs`].
    pub(crate) fn read(self, file: &Handle, kind: EntryType) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let found = if self.applies_to(kind) { file.xattrs(|name| self.includes(name))? } else { Vec::new() };
        Ok(found.into_iter().map(|(name, value)| (name.into_vec(), value)).collect())
    }

    /// Whether the open file has any of these attributes.
    pub fn is_any_set(self, file: &File) -> io::Result<bool> {
        match file.list_xattr() {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(false),
            names => Ok(names?.any(|name| self.includes(&name))),
        }
    }

    /// The entry's attributes that are to be set. In a layer, `user.overlay.*` could control overlayfs.
    pub(crate) fn to_set(self, entry: &Entry) -> impl Iterator<Item = (OsString, &[u8])> {
        let is_volume = self == Self::Volume;
        let all = if self.applies_to(entry.kind) { &entry.xattrs[..] } else { &[] };
        let all = all.iter().map(|(name, value)| (OsString::from_vec(name.clone()), &value[..]));
        all.filter(move |(name, _)| self.includes(name) && (is_volume || !has_prefix(name, &["user.overlay."])))
    }

    /// Whether this error from setting an attribute leaves the attribute out, instead of failing the operation.
    pub(crate) fn tolerates(self, error: &io::Error) -> bool {
        self == Self::ImageIfSupported
            && matches!(error.kind(), io::ErrorKind::Unsupported | io::ErrorKind::PermissionDenied)
    }
}

fn has_prefix(name: &OsStr, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes()))
}
