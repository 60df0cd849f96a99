//! Content digest of the files that a step uses: names, modes, owners, symlinks, xattrs and data, but not timestamps.

use std::{
    collections::HashMap,
    io::{self, BufReader, Read},
    os::unix::ffi::OsStrExt,
    path::PathBuf,
};

use bytes::Bytes;
use digest_io::IoWrapper;
use nix::fcntl::OFlag;
use roster_agent_image::Digest;
use roster_archive::{Node, Xattrs};
use roster_dockerfile::Ignore;
use sha2::{Digest as _, Sha256};

use super::{
    delivery::read_digests,
    tree::{Files, Tree},
};

const BUFFER: u64 = 128 << 10;
/// From this size on, a file's own digest stands for its data, so that a context's file need not be read.
const LARGE_FILE_BYTES: u64 = 1 << 20;

/// Hashes everything under `paths` that is not excluded. `tree` is the opened `files`. Parent directories affect the
/// digest only if `with_parents` is set.
pub(super) fn digest(
    files: &Files,
    tree: &Tree,
    paths: &[PathBuf],
    exclude: &Ignore,
    with_parents: bool,
) -> io::Result<Digest> {
    let mut hasher = IoWrapper(Sha256::new());
    let mut large_files = LargeFiles { files, listed: None };
    for path in paths {
        let name = if with_parents { path.as_os_str() } else { path.file_name().unwrap_or_default() };
        word(&mut hasher, name.as_bytes());
        if with_parents {
            for parent in path.ancestors().filter(|parent| parent.parent().is_some()) {
                hash_owner_and_mode(&mut hasher, &Node::from_fd(tree.find(parent, true)?)?);
            }
        }
        hash(&mut hasher, &Node::from_fd(tree.find(path, true)?)?, exclude, &mut large_files)?;
    }
    Ok(Digest::finished(hasher.0))
}

struct LargeFiles<'f> {
    files: &'f Files,
    /// The digests in a context's file list, by inode. The list is read for the first large file.
    listed: Option<HashMap<u64, Bytes>>,
}

impl LargeFiles<'_> {
    fn find_digest(&mut self, node: &Node) -> io::Result<Bytes> {
        if self.files.is_context && self.listed.is_none() {
            self.listed = Some(read_digests(&self.files.layers[0], LARGE_FILE_BYTES)?);
        }
        if let Some(digest) = self.listed.as_ref().and_then(|listed| listed.get(&node.stat.st_ino)) {
            return Ok(digest.clone());
        }
        let mut hasher = IoWrapper(Sha256::new());
        hash_data(&mut hasher, node)?;
        Ok(Bytes::copy_from_slice(&hasher.0.finalize()))
    }
}

/// Whether a step leaves out this file below its source. An excluded directory may have files that are included again.
pub(super) fn is_excluded(node: &Node, exclude: &Ignore) -> bool {
    exclude.excludes_path(&node.path.to_string_lossy()) && !(node.is_dir() && exclude.takes_back())
}

fn hash(
    hasher: &mut IoWrapper<Sha256>,
    node: &Node,
    exclude: &Ignore,
    large_files: &mut LargeFiles<'_>,
) -> io::Result<()> {
    // The metadata of a source directory itself is not copied.
    if node.depth > 0 || !node.is_dir() {
        hash_owner_and_mode(hasher, node);
    }
    if node.is_dir() {
        for child in node.children()? {
            let child = child?;
            if !is_excluded(&child, exclude) {
                word(hasher, child.name().as_bytes());
                hash(hasher, &child, exclude, large_files)?;
            }
        }
        // Marks the end of the directory's entries.
        word(hasher, b"/");
        return Ok(());
    }
    match node.entry(Xattrs::Image)? {
        Some(entry) if entry.kind.is_symlink() => word(hasher, &entry.link),
        Some(entry) if entry.kind.is_file() => {
            entry.xattrs.iter().flat_map(|(name, value)| [name, value]).for_each(|text| word(hasher, text));
            hasher.0.update(node.size().to_le_bytes());
            if node.size() >= LARGE_FILE_BYTES {
                hasher.0.update(large_files.find_digest(node)?);
            } else {
                hash_data(hasher, node)?;
            }
        }
        _ => {}
    }
    Ok(())
}

fn hash_owner_and_mode(hasher: &mut IoWrapper<Sha256>, node: &Node) {
    for number in [node.stat.st_mode, node.stat.st_uid, node.stat.st_gid] {
        hasher.0.update(number.to_le_bytes());
    }
}

fn hash_data(hasher: &mut IoWrapper<Sha256>, node: &Node) -> io::Result<()> {
    let data = node.open(OFlag::empty())?.take(node.size());
    io::copy(&mut BufReader::with_capacity(node.size().min(BUFFER) as usize, data), hasher).map(drop)
}

fn word(hasher: &mut IoWrapper<Sha256>, word: &[u8]) {
    hasher.0.update((word.len() as u64).to_le_bytes());
    hasher.0.update(word);
}
