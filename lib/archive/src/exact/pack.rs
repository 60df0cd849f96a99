//! Archives a directory with all of its metadata.

use std::{
    io::Write,
    os::unix::ffi::{OsStrExt, OsStringExt},
    path::Path,
};

use nix::{fcntl::OFlag, sys::stat::SFlag};
use tar::EntryType;

use crate::{
    Node, Root, TreeError, Xattrs,
    error::Context,
    fd::file_type,
    hard_links::HardLinks,
    read::{Entry, MAX_EXTENTS},
    write,
};

/// The beginning of the name of a staging directory inside its destination. At the top level, these are not archived.
pub const STAGING_PREFIX: &str = ".roster-import-";

/// Archives the root directory as `.`, and everything below it except sockets.
pub fn pack(root: &Root, mut to: impl Write) -> Result<(), TreeError> {
    let top = Path::new(".");
    add(&root.find(top, true).context("open", top)?, &mut HardLinks::default(), &mut to)?;
    write::trailer(&mut to).map_err(TreeError::BrokenOff)
}

fn add(node: &Node, hard_links: &mut HardLinks, to: &mut impl Write) -> Result<(), TreeError> {
    if node.depth == 1 && node.name().as_bytes().starts_with(STAGING_PREFIX.as_bytes()) {
        return Ok(());
    }
    // Do not wait for a container that holds a lease on the file.
    let file = (file_type(&node.stat) == SFlag::S_IFREG).then(|| node.open(OFlag::O_NONBLOCK)).transpose()?;
    // Most files have no extended attributes, which is much faster to find out from an open file.
    let has_xattrs = file.as_ref().map_or(Ok(true), |file| Xattrs::Volume.is_any_set(file));
    let xattrs =
        if has_xattrs.context("read the extended attributes of", &node.path)? { Xattrs::Volume } else { Xattrs::None };
    let Some(mut entry) = node.entry(xattrs)? else { return Ok(()) };
    if let Some(first) = hard_links.earlier(node)? {
        entry = Entry { kind: EntryType::Link, link: first.into_os_string().into_vec(), xattrs: Vec::new(), ..entry };
    }
    if let Some(file) = file.filter(|_| entry.kind == EntryType::Regular) {
        return write::file(to, entry, &file, node.size(), Some(MAX_EXTENTS));
    }
    write::header(to, &entry).map_err(TreeError::BrokenOff)?;
    if node.is_dir() { node.children()?.try_for_each(|child| add(&child?, hard_links, to)) } else { Ok(()) }
}
