//! Copies files from one tree into another. Either may be untrusted, and may change concurrently.

use std::{
    ffi::OsStr,
    fs::File,
    io::{self, Read, Seek, SeekFrom},
    os::fd::{AsFd, BorrowedFd},
};

use nix::{
    errno::Errno,
    fcntl::OFlag,
    sys::stat::{Mode, mkdirat},
};
use tar::EntryType;

use crate::{
    Node, Root, TreeError, Xattrs, create,
    error::Context,
    fd::open_dir_at,
    hard_links::HardLinks,
    read::{Entry, MAX_EXTENTS},
    write::extents,
};

/// The policy of a copy. Owners, modes, modification times, hard links, holes and named pipes are preserved unless
/// `adjust` says otherwise. Devices and sockets are skipped.
#[expect(missing_debug_implementations, reason = "it holds a closure")]
pub struct Copier<'a> {
    pub xattrs: Xattrs,
    /// Whether existing files are replaced and existing directories are merged into. Otherwise either is an error.
    pub replaces: bool,
    /// Changes a file's metadata, or returns false to leave the file out.
    pub adjust: &'a dyn Fn(&Node, &mut Entry) -> bool,
}

impl Copier<'_> {
    /// Copies an image's files into an empty directory, on a file system that may lack some features.
    pub const PRESERVING: Self = Self { xattrs: Xattrs::ImageIfSupported, replaces: false, adjust: &|_, _| true };

    /// Copies a file or directory into the directory `parent`, as `name`.
    pub fn copy(&self, from: impl AsFd, parent: impl AsFd, name: &OsStr) -> io::Result<()> {
        let mut from = Node::from_fd(from)?;
        from.path = name.into();
        Ok(Job::new(self, parent.as_fd())?.copy(&from, parent.as_fd())?)
    }

    /// Copies the entries of one directory into another, whose own metadata is left to the caller.
    pub fn copy_contents(&self, from: impl AsFd, to: impl AsFd) -> io::Result<()> {
        Ok(Job::new(self, to.as_fd())?.copy_children(&Node::from_fd(from)?, to.as_fd())?)
    }
}

struct Job<'a> {
    policy: &'a Copier<'a>,
    /// The directory that the nodes' paths are relative to in the destination.
    top: Root,
    hard_links: HardLinks,
}

impl<'a> Job<'a> {
    fn new(policy: &'a Copier<'a>, top: BorrowedFd<'_>) -> io::Result<Self> {
        Ok(Self { policy, top: Root::strict(top.try_clone_to_owned()?), hard_links: HardLinks::default() })
    }

    fn copy_children(&mut self, from: &Node, to: BorrowedFd<'_>) -> Result<(), TreeError> {
        from.children()?.try_for_each(|child| self.copy(&child?, to))
    }

    fn copy(&mut self, from: &Node, parent: BorrowedFd<'_>) -> Result<(), TreeError> {
        let (&Copier { xattrs, replaces, adjust }, path) = (self.policy, &from.path);
        let Some(mut entry) = from.entry(xattrs)? else { return Ok(()) };
        if matches!(entry.kind, EntryType::Char | EntryType::Block) || !adjust(from, &mut entry) {
            return Ok(());
        }
        if from.is_dir() {
            match mkdirat(parent, from.name(), Mode::S_IRWXU) {
                Err(Errno::EEXIST) if replaces => {}
                made => made.context("create", path)?,
            }
            let directory = match open_dir_at(parent, from.name()) {
                Err(Errno::ENOTDIR | Errno::ELOOP) => return Err(TreeError::InTheWay(path.clone())),
                opened => opened.context("open", path)?,
            };
            self.copy_children(from, directory.as_fd())?;
            return create::set_metadata(&directory, path, &entry, xattrs);
        }
        if replaces {
            create::clear(parent, path)?;
        }
        if let Some(target) = self.hard_links.earlier(from)? {
            match create::hard_link(parent, path, &self.top, &target) {
                // The file system has no hard links, or no more of them, so this name gets a copy.
                Err(Errno::EPERM | Errno::EOPNOTSUPP | Errno::ENOSYS | Errno::EMLINK) => {}
                linked => return linked.context("link", path),
            }
        }
        create::file(parent, path, &entry, xattrs, |to| {
            copy_data(from, &from.open(OFlag::empty())?, to).context("copy", path)
        })
    }
}

fn copy_data(node: &Node, mut from: &File, mut to: &File) -> io::Result<()> {
    if !node.may_have_holes() {
        // `io::copy` copies within the kernel where the file systems support it.
        return io::copy(&mut from, &mut to).map(drop);
    }
    for (offset, length) in extents(from, node.size(), MAX_EXTENTS)? {
        from.seek(SeekFrom::Start(offset))?;
        to.seek(SeekFrom::Start(offset))?;
        io::copy(&mut from.take(length), &mut to)?;
    }
    to.set_len(node.size())
}
