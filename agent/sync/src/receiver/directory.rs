//! Makes one directory match its listing.

use std::{collections::BTreeSet, ffi::OsStr, os::unix::ffi::OsStrExt, path::Path, sync::Arc};

use nix::{
    errno::Errno,
    fcntl::{AT_FDCWD, AtFlags, OFlag, openat},
    sys::stat::{Mode, SFlag, mkdirat, mknodat},
    unistd::{linkat, symlinkat},
};
use prost::Message;

use super::{disk::Disk, file::OpenFile};
use crate::{
    attributes,
    error::{Context, Result, SyncError},
    hash::{Hasher, Key, Listing},
    message::{self, Attributes, HardLink, Request, Special, parse_name, parse_path},
    node::{Node, file_type},
};

pub(super) struct Directory {
    root: Arc<Node>,
    node: Node,
    hasher: Hasher,
    key: Key,
    attributes: Attributes,
    listed: BTreeSet<Key>,
    file: Option<OpenFile>,
}

impl Directory {
    pub(super) fn open(roots: &[Arc<Node>], hasher: Hasher, request: message::Directory) -> Result<Self> {
        let root = usize::try_from(request.root).ok().and_then(|number| roots.get(number));
        let root = root.ok_or(SyncError::Protocol("a root does not exist"))?.clone();
        let path = parse_path(&request.path)?;
        let node = root.directory(path)?.ok_or_else(|| missing(&root, path))?;
        let key = hasher.directory(request.root, path);
        Ok(Self { root, node, hasher, key, attributes: request.attributes, listed: BTreeSet::new(), file: None })
    }

    pub(super) fn apply(&mut self, request: Request, disk: &mut Disk, listing: &mut Listing) -> Result<()> {
        if let Some(file) = self.file.take_if(|_| !matches!(request, Request::Data(_) | Request::Hole(_))) {
            file.finish(listing)?;
        }
        match (request, &self.file) {
            (Request::Data(data), Some(file)) => {
                disk.allocate(&self.root, data.bytes.len() as u64, &file.node.path)?;
                file.write(&data)
            }
            (Request::Hole(hole), Some(file)) => file.punch(&hole),
            (Request::File(file), _) => self.open_file(file, disk),
            (Request::Subdirectory(name), _) => self.subdirectory(&name, disk),
            (Request::Unchanged(name), _) => self.unchanged(&name, listing),
            (Request::HardLink(link), _) => self.hard_link(&link, disk, listing),
            (Request::Special(special), _) => self.special(&special, disk, listing),
            _ => Err(SyncError::Protocol("a request is out of order")),
        }
    }

    /// Removes the entries that were not listed. Later changes inside subdirectories do not affect the attributes.
    pub(super) fn finish(self, listing: &mut Listing) -> Result<()> {
        if let Some(file) = self.file {
            file.finish(listing)?;
        }
        self.node.for_each_entry(|name| {
            if self.listed.contains(&self.hasher.entry(&self.key, name)) { Ok(()) } else { self.node.remove(name) }
        })?;
        listing.add(&self.key, &attributes::apply(&self.node, &self.attributes)?);
        Ok(())
    }

    fn open_file(&mut self, file: message::File, disk: &mut Disk) -> Result<()> {
        let (name, key) = self.list(&file.name)?;
        let node = if file.in_place {
            let node = self.find(name)?;
            if file_type(node.stat()?.st_mode) != SFlag::S_IFREG {
                return Err(SyncError::Protocol("only a regular file can be updated in place"));
            }
            node.reopen(OFlag::O_WRONLY)?
        } else {
            // O_EXCL does not follow a symlink.
            let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
            let open = || openat(&self.node.file, name, flags, Mode::S_IRUSR | Mode::S_IWUSR);
            let created = self.create(name, file.attributes.encoded_len(), disk, open)?;
            Node { file: created.into(), path: self.node.path.join(name) }
        };
        self.file = Some(OpenFile { node, key, size: file.size, attributes: file.attributes });
        Ok(())
    }

    fn subdirectory(&mut self, name: &[u8], disk: &mut Disk) -> Result<()> {
        let (name, _) = self.list(name)?;
        if self.node.stat_entry(name)?.is_some_and(|stat| file_type(stat.st_mode) == SFlag::S_IFDIR) {
            return Ok(());
        }
        self.create(name, 0, disk, || mkdirat(&self.node.file, name, Mode::S_IRWXU))
    }

    fn unchanged(&mut self, name: &[u8], listing: &mut Listing) -> Result<()> {
        let (name, key) = self.list(name)?;
        listing.add(&key, &self.node.stat_entry(name)?.ok_or_else(|| missing(&self.node, name))?);
        Ok(())
    }

    fn hard_link(&mut self, link: &HardLink, disk: &mut Disk, listing: &mut Listing) -> Result<()> {
        let ((name, key), path) = (self.list(&link.name)?, parse_path(&link.target)?);
        let target = self.root.find(path)?.ok_or_else(|| missing(&self.root, path))?;
        let (wanted, existing) = (target.stat()?, self.node.stat_entry(name)?);
        if existing.is_none_or(|stat| (stat.st_dev, stat.st_ino) != (wanted.st_dev, wanted.st_ino)) {
            let link = || linkat(AT_FDCWD, &target.proc_path(), &self.node.file, name, AtFlags::AT_SYMLINK_FOLLOW);
            self.create(name, 0, disk, link)?;
        }
        listing.add_hard_link(&key, &link.target);
        Ok(())
    }

    fn special(&mut self, special: &Special, disk: &mut Disk, listing: &mut Listing) -> Result<()> {
        let ((name, key), size) = (self.list(&special.name)?, special.encoded_len());
        match file_type(special.attributes.mode) {
            SFlag::S_IFLNK => {
                let target = OsStr::from_bytes(&special.symlink_target);
                self.create(name, size, disk, || symlinkat(target, &self.node.file, name))?;
            }
            kind @ (SFlag::S_IFIFO | SFlag::S_IFCHR | SFlag::S_IFBLK) => {
                self.create(name, size, disk, || mknodat(&self.node.file, name, kind, Mode::empty(), special.device))?;
            }
            _ => return Err(SyncError::Protocol("a file has an unknown type")),
        }
        listing.add(&key, &attributes::apply(&self.find(name)?, &special.attributes)?);
        Ok(())
    }

    /// Validates the name, and records that the entry stays.
    fn list<'a>(&mut self, name: &'a [u8]) -> Result<(&'a Path, Key)> {
        let name = parse_name(name)?;
        let key = self.hasher.entry(&self.key, name);
        self.listed.insert(key);
        Ok((name, key))
    }

    /// Creates an entry with `size` bytes of metadata, replacing whatever has its name.
    fn create<T>(&self, name: &Path, size: usize, disk: &mut Disk, create: impl Fn() -> nix::Result<T>) -> Result<T> {
        let path = self.node.path.join(name);
        disk.allocate(&self.root, size as u64, &path)?;
        match create() {
            Err(Errno::EEXIST) => self.node.remove(name).and_then(|()| create().context("create", &path)),
            created => created.context("create", &path),
        }
    }

    fn find(&self, name: &Path) -> Result<Node> {
        self.node.find(name)?.ok_or_else(|| missing(&self.node, name))
    }
}

fn missing(directory: &Node, path: &Path) -> SyncError {
    SyncError::Io { action: "find", path: directory.path.join(path), error: Errno::ENOENT.into() }
}
