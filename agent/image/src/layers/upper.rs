//! Writes a container's upper layer as an image layer's tar stream: its changes, with whiteouts for deletions.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    io::{self, Write},
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use nix::sys::stat::FileStat;
use roster_archive::{fd::is_dir, read::Entry, write};
use tar::EntryType;

use super::{Layers, Level, export::Export, is_opaque, names};
use crate::overlay::{OPAQUE_MARK, WHITEOUT_PREFIX, is_whiteout};

impl Layers {
    /// Writes only the topmost layer, and returns the total size of its files. Holes are written as zeros, because
    /// the same files must always give the same archive, on any file system.
    pub fn upper(&self, out: impl Write) -> io::Result<u64> {
        let mut export = Export::new(self, out);
        export.dense = true;
        let (root, _) = self.own(PathBuf::new())?;
        let mut levels = vec![root];
        while let Some(level) = levels.last_mut() {
            let Some((name, stat)) = level.names.next() else {
                levels.pop();
                continue;
            };
            let path = level.path.join(&name);
            if name.as_bytes().starts_with(WHITEOUT_PREFIX) {
                let text = format!(
                    "{} cannot be in an image: names that start with .wh. mark deleted files there",
                    path.display()
                );
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
            if is_whiteout(&stat) {
                let mark = [WHITEOUT_PREFIX, name.as_bytes()].concat();
                write::header(&mut export.out, &marker(&level.path, &mark))?;
                continue;
            }
            export.add(0, &path)?;
            if is_dir(&stat) {
                let (level, opaque) = self.own(path)?;
                if opaque {
                    write::header(&mut export.out, &marker(&level.path, OPAQUE_MARK))?;
                }
                levels.push(level);
            }
        }
        write::trailer(&mut export.out)?;
        Ok(export.bytes)
    }

    /// Returns the topmost layer's entries in a directory, and whether that directory is opaque.
    fn own(&self, path: PathBuf) -> io::Result<(Level<FileStat>, bool)> {
        let dirs = self.directories(&path, &[0])?;
        let opaque = dirs.first().map_or(Ok(false), |(_, dir)| is_opaque(dir))?;
        let found: BTreeMap<OsString, FileStat> =
            names(&dirs)?.into_iter().map(|(name, (_, stat))| (name, stat)).collect();
        Ok((Level { path, among: vec![0], names: found.into_iter() }, opaque))
    }
}

fn marker(dir: &Path, name: &[u8]) -> Entry {
    let dir = dir.as_os_str().as_bytes();
    let path = if dir.is_empty() { name.to_vec() } else { [dir, b"/", name].concat() };
    Entry::new(EntryType::Regular, path)
}
