//! COPY and ADD: copies files from one tree into another.

use std::{
    collections::HashMap,
    ffi::{OsStr, OsString},
    fs::File,
    io,
    os::fd::{AsFd, OwnedFd},
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    fcntl::{AtFlags, OFlag, openat, readlinkat},
    sys::{
        stat::{FileStat, Mode, SFlag, UtimensatFlags, fchmod, fstat, futimens, mkdirat, utimensat},
        time::TimeSpec,
    },
    unistd::{Gid, Uid, UnlinkatFlags, fchown, fchownat, linkat, symlinkat, unlinkat},
};
use roster_agent_image::safe_path::{file_type, stat_at};
use roster_dockerfile::Ignore;
use xattr::FileExt;

use super::{
    chmod::Chmod,
    content::{MAX_DEPTH, attributes, open_file},
    tree::{Owner, Tree, fd_path, is_dir, names, open_dir},
};

/// The destination of a copy, with owner and mode overrides and exclude patterns.
#[derive(Debug)]
pub(super) struct Copying<'a> {
    pub(super) to: &'a Tree,
    pub(super) owner: Option<Owner>,
    pub(super) mode: Option<Chmod>,
    pub(super) exclude: &'a Ignore,
}

/// The copy of one source directory's contents.
#[derive(Debug)]
struct Job<'a> {
    copying: &'a Copying<'a>,
    /// The destination directory.
    top: OwnedFd,
    /// Hard-linked files by device and inode: the first path copied, relative to `top`.
    linked: HashMap<(u64, u64), PathBuf>,
}

impl Copying<'_> {
    /// `target` is treated as a directory if it ends in a slash or is an existing directory.
    pub(super) fn copy(&self, from: &Tree, source: &Path, target: &str) -> io::Result<()> {
        let found = from.find(source, true)?;
        let made_by = self.owner.unwrap_or(Owner { uid: 0, gid: 0 });
        if is_dir(&found)? {
            // Only the contents are copied, not the directory's own metadata: a new target gets the defaults.
            let top = self.to.directory(Path::new(target), made_by)?;
            let top: OwnedFd = File::open(fd_path(&top))?.into();
            let dir: OwnedFd = File::open(fd_path(&found))?.into();
            let mut job = Job { copying: self, top: top.try_clone()?, linked: HashMap::new() };
            return job.directory(&dir, &top, Path::new(""), 0);
        }
        let name = source.file_name().unwrap_or_default();
        let (dir, name) = self.place(target, name, made_by)?;
        let stat = fstat(&found)?;
        if file_type(&stat) != SFlag::S_IFREG {
            return Err(io::Error::other(format!("{} is neither a file nor a directory", source.display())));
        }
        self.file(&File::open(fd_path(&found))?, &stat, &dir, &name)
    }

    /// Writes a file with the given content.
    pub(super) fn write(
        &self,
        mut content: impl io::Read,
        name: &str,
        target: &str,
        looks: (u32, i64),
    ) -> io::Result<()> {
        let made_by = self.owner.unwrap_or(Owner { uid: 0, gid: 0 });
        let (dir, name) = self.place(target, OsStr::new(name), made_by)?;
        let mut file = create(&dir, &name)?;
        io::copy(&mut content, &mut file)?;
        fchown(&file, Some(Uid::from_raw(made_by.uid)), Some(Gid::from_raw(made_by.gid)))?;
        fchmod(&file, self.mode(looks.0, false))?;
        let time = TimeSpec::new(looks.1, 0);
        Ok(futimens(&file, &time, &time)?)
    }

    /// Returns the parent directory and the name of a file that is copied to `target`.
    fn place(&self, target: &str, name: &OsStr, made_by: Owner) -> io::Result<(OwnedFd, OsString)> {
        let path = Path::new(target);
        let is_directory =
            target.ends_with('/') || self.to.find(path, true).is_ok_and(|found| is_dir(&found).unwrap_or(false));
        let (dir, name) = match (is_directory, path.parent(), path.file_name()) {
            (false, Some(parent), Some(name)) => (parent, name),
            _ => (path, name),
        };
        Ok((self.to.directory(dir, made_by)?, name.to_owned()))
    }

    fn file(&self, from: &File, stat: &FileStat, dir: &OwnedFd, name: &OsStr) -> io::Result<()> {
        let mut file = create(dir, name)?;
        // `io::copy` copies within the kernel where the file systems support it.
        io::copy(&mut &*from, &mut file)?;
        self.set_attributes(&file, stat)?;
        // Set xattrs last, because chown clears file capabilities.
        attributes(from).into_iter().try_for_each(|(name, value)| file.set_xattr(name, &value))
    }

    fn mode(&self, mode: u32, is_directory: bool) -> Mode {
        Mode::from_bits_truncate(self.mode.as_ref().map_or(mode, |chmod| chmod.of(mode, is_directory)))
    }

    fn owner(&self, stat: &FileStat) -> (Option<Uid>, Option<Gid>) {
        let owner = self.owner.unwrap_or(Owner { uid: stat.st_uid, gid: stat.st_gid });
        (Some(Uid::from_raw(owner.uid)), Some(Gid::from_raw(owner.gid)))
    }

    fn set_attributes(&self, file: &impl AsFd, stat: &FileStat) -> io::Result<()> {
        let (uid, gid) = self.owner(stat);
        fchown(file, uid, gid)?;
        fchmod(file, self.mode(stat.st_mode & 0o7777, file_type(stat) == SFlag::S_IFDIR))?;
        let time = time(stat);
        Ok(futimens(file, &time, &time)?)
    }
}

impl Job<'_> {
    fn directory(&mut self, from: &OwnedFd, to: &OwnedFd, at: &Path, depth: usize) -> io::Result<()> {
        if depth > MAX_DEPTH {
            return Err(io::Error::other(format!("{} is nested too deep", at.display())));
        }
        for name in names(from)? {
            let path = at.join(&name);
            let Some(stat) = stat_at(from, &name)? else { continue };
            let is_directory = file_type(&stat) == SFlag::S_IFDIR;
            let out = self.copying.exclude.excludes_path(&path.to_string_lossy());
            if out && !(is_directory && self.copying.exclude.takes_back()) {
                continue;
            }
            self.entry(from, to, &path, &stat, depth).map_err(|error| match error.raw_os_error() {
                Some(_) => io::Error::new(error.kind(), format!("{}: {error}", path.display())),
                None => error,
            })?;
        }
        Ok(())
    }

    fn entry(&mut self, from: &OwnedFd, to: &OwnedFd, path: &Path, stat: &FileStat, depth: usize) -> io::Result<()> {
        let name = path.file_name().unwrap_or_default();
        match file_type(stat) {
            SFlag::S_IFDIR => {
                match mkdirat(to, name, Mode::S_IRWXU) {
                    Ok(()) => {}
                    Err(Errno::EEXIST)
                        if stat_at(to, name)?.is_some_and(|there| file_type(&there) == SFlag::S_IFDIR) => {}
                    Err(Errno::EEXIST) => {
                        return Err(io::Error::other(format!("{} exists and is not a directory", path.display())));
                    }
                    Err(errno) => return Err(errno.into()),
                }
                let made: OwnedFd = open_dir(to, name)?.into();
                self.directory(&open_dir(from, name)?.into(), &made, path, depth + 1)?;
                self.copying.set_attributes(&made, stat)
            }
            SFlag::S_IFREG => {
                if stat.st_nlink > 1 {
                    let first = self.linked.get(&(stat.st_dev, stat.st_ino));
                    if let Some(first) = first {
                        clear(to, name)?;
                        return Ok(linkat(&self.top, first, to, name, AtFlags::empty())?);
                    }
                    self.linked.insert((stat.st_dev, stat.st_ino), path.to_owned());
                }
                self.copying.file(&open_file(from, name)?, stat, to, name)
            }
            SFlag::S_IFLNK => {
                clear(to, name)?;
                symlinkat(readlinkat(from, name)?.as_os_str(), to, name)?;
                self.set_special_attributes(to, name, stat)
            }
            // Devices, sockets and FIFOs are skipped, as in Docker.
            _ => Ok(()),
        }
    }

    fn set_special_attributes(&self, dir: &OwnedFd, name: &OsStr, stat: &FileStat) -> io::Result<()> {
        let (uid, gid) = self.copying.owner(stat);
        fchownat(dir, name, uid, gid, AtFlags::AT_SYMLINK_NOFOLLOW)?;
        let time = time(stat);
        Ok(utimensat(dir, name, &time, &time, UtimensatFlags::NoFollowSymlink)?)
    }
}

fn time(stat: &FileStat) -> TimeSpec {
    TimeSpec::new(stat.st_mtime, stat.st_mtime_nsec)
}

/// Creates a file, replacing any existing file of that name.
fn create(dir: &OwnedFd, name: &OsStr) -> io::Result<File> {
    let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let open = || openat(dir, name, flags, Mode::S_IRUSR | Mode::S_IWUSR);
    let made = match open() {
        Err(Errno::EEXIST) => {
            clear(dir, name)?;
            open()
        }
        made => made,
    };
    Ok(made?.into())
}

fn clear(dir: &OwnedFd, name: &OsStr) -> io::Result<()> {
    match unlinkat(dir, name, UnlinkatFlags::NoRemoveDir) {
        Ok(()) | Err(Errno::ENOENT) => Ok(()),
        Err(Errno::EISDIR) => Err(io::Error::other("cannot replace a directory with a file")),
        Err(errno) => Err(errno.into()),
    }
}

/// Lowers every mtime in the tree to at most `latest`.
pub(super) fn clamp_times(dir: &OwnedFd, latest: i64, depth: usize) -> io::Result<()> {
    if depth > MAX_DEPTH {
        return Err(io::Error::other("directories are nested too deep"));
    }
    let limit = TimeSpec::new(latest, 0);
    for name in names(dir)? {
        let Some(stat) = stat_at(dir, &name)? else { continue };
        if file_type(&stat) == SFlag::S_IFDIR {
            clamp_times(&open_dir(dir, &name)?.into(), latest, depth + 1)?;
        }
        if stat.st_mtime > latest {
            utimensat(dir, name.as_os_str(), &limit, &limit, UtimensatFlags::NoFollowSymlink)?;
        }
    }
    Ok(())
}
