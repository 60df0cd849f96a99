//! An in-process connection, and a comparison of trees that shares no code with the copier.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs::{self, File},
    io::{self, ErrorKind},
    os::unix::fs::{FileExt, FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
    process::Command,
    sync::{Arc, mpsc},
    thread::{self, JoinHandle},
    time::Duration,
};

use bytes::Bytes;
use nix::{
    mount::{MsFlags, mount, umount},
    sched::{CloneFlags, unshare},
    time::{ClockId, clock_gettime},
    unistd::{Whence, lseek},
};
use tempfile::TempDir;

use crate::{Incoming, MAX_MESSAGE, Outgoing, Pass, PassReport, Progress, Sender, SyncError, receive};

pub(super) const FINAL: Pass = Pass::Final { verify: false };
pub(super) const BLOCK: usize = crate::segments::BLOCK as usize;

impl Outgoing for mpsc::SyncSender<Bytes> {
    fn send(&mut self, message: Bytes) -> io::Result<()> {
        assert!((1..=MAX_MESSAGE).contains(&message.len()));
        mpsc::SyncSender::send(self, message).map_err(|_| ErrorKind::BrokenPipe.into())
    }
}

impl Incoming for mpsc::Receiver<Bytes> {
    fn receive(&mut self) -> io::Result<Bytes> {
        self.recv().map_err(|_| ErrorKind::UnexpectedEof.into())
    }
}

/// Two empty trees, and a directory next to them.
pub(super) struct Trees {
    pub source: PathBuf,
    pub target: PathBuf,
    pub outside: PathBuf,
    _directory: TempDir,
}

impl Trees {
    pub(super) fn new() -> Self {
        Self::within(&std::env::temp_dir())
    }

    pub(super) fn within(parent: &Path) -> Self {
        let directory = tempfile::TempDir::with_prefix_in(roster_util::testing::unique_id(), parent).unwrap();
        let [source, target, outside] = ["source", "target", "outside"].map(|name| directory.path().join(name));
        [&source, &target, &outside].map(fs::create_dir).into_iter().for_each(Result::unwrap);
        Self { source, target, outside, _directory: directory }
    }

    pub(super) fn connect(&self) -> Transfer {
        Transfer::new(&[self], Options::default())
    }

    #[track_caller]
    pub(super) fn assert_equal(&self) {
        let (source, target) = (describe(&self.source), describe(&self.target));
        assert_eq!(source.keys().collect::<Vec<_>>(), target.keys().collect::<Vec<_>>());
        for (path, description) in source {
            assert_eq!(description, target[&path], "{path:?}");
        }
    }
}

type Hook = Box<dyn FnMut(&Progress) -> io::Result<()> + Send>;

pub(super) struct Options {
    pub reserve: u64,
    pub complete: Box<dyn FnOnce() -> io::Result<()> + Send>,
    /// Runs in the sender's thread before each of its messages. An error breaks the connection.
    pub before_send: Hook,
}

impl Default for Options {
    fn default() -> Self {
        Self { reserve: 0, complete: Box::new(|| Ok(())), before_send: Box::new(|_| Ok(())) }
    }
}

struct Intercepted<F>(mpsc::SyncSender<Bytes>, F);

impl<F: FnMut() -> io::Result<()> + Send> Outgoing for Intercepted<F> {
    fn send(&mut self, message: Bytes) -> io::Result<()> {
        self.1()?;
        Outgoing::send(&mut self.0, message)
    }
}

pub(super) struct Transfer {
    pub sender: Sender,
    pub progress: Arc<Progress>,
    receiver: JoinHandle<Result<(), SyncError>>,
}

impl Transfer {
    /// Files count as old at once. The buffers are as small as allowed, to expose deadlocks.
    pub(super) fn new(trees: &[&Trees], options: Options) -> Self {
        let Options { reserve, complete, mut before_send } = options;
        let (sources, targets) = trees.iter().map(|trees| (trees.source.clone(), trees.target.clone())).unzip();
        let (requests, replies) = (mpsc::sync_channel(1), mpsc::sync_channel(1));
        let receiver =
            thread::spawn(move || receive(targets, Box::new(replies.0), Box::new(requests.1), reserve, complete));
        let progress = Arc::new(Progress::default());
        let observed = progress.clone();
        let outgoing = Intercepted(requests.0, move || before_send(&observed));
        let mut sender = Sender::new(sources, Box::new(outgoing), Box::new(replies.1), progress.clone());
        sender.min_age = Duration::ZERO;
        Self { sender, progress, receiver }
    }

    /// A live pass in which all earlier changes are older than the file system's current time.
    pub(super) fn live(&mut self) -> PassReport {
        let now = clock_gettime(ClockId::CLOCK_REALTIME).unwrap();
        while clock_gettime(ClockId::CLOCK_REALTIME_COARSE).unwrap() <= now {
            thread::yield_now();
        }
        self.sender.pass(Pass::Live).unwrap()
    }

    pub(super) fn finish(mut self, pass: Pass) -> PassReport {
        let report = self.sender.pass(pass).unwrap();
        self.receiver.join().unwrap().unwrap();
        report
    }

    /// The errors of the sender and the receiver.
    pub(super) fn fail(mut self, pass: Pass) -> (SyncError, SyncError) {
        (self.sender.pass(pass).unwrap_err(), self.receiver.join().unwrap().unwrap_err())
    }
}

/// Everything that a copy preserves, for each path.
pub(super) fn describe(root: &Path) -> BTreeMap<PathBuf, String> {
    let (mut entries, mut pending) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(path) = pending.pop() {
        let metadata = fs::symlink_metadata(&path).unwrap();
        if metadata.is_dir() {
            pending.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        }
        if !metadata.file_type().is_socket() {
            entries.insert(path, metadata);
        }
    }
    let mut first_links = BTreeMap::new();
    let mut descriptions = BTreeMap::new();
    for (path, metadata) in entries {
        let relative = path.strip_prefix(root).unwrap().to_owned();
        let first_link = first_links.entry(metadata.ino()).or_insert(relative.clone());
        let xattrs: BTreeMap<OsString, _> =
            xattr::list(&path).unwrap().map(|name| (name.clone(), xattr::get(&path, name).unwrap())).collect();
        let content = metadata.is_file().then(|| (metadata.len(), content(&path)));
        let fields = (metadata.mode(), metadata.uid(), metadata.gid(), metadata.modified().unwrap(), metadata.rdev());
        let symlink = fs::read_link(&path).ok();
        descriptions.insert(relative, format!("{fields:?} {first_link:?} {xattrs:?} {content:?} {symlink:?}"));
    }
    descriptions
}

/// A hash of the pages that are not all zeros, so that large holes are not read.
fn content(path: &Path) -> blake3::Hash {
    let (file, mut hasher, mut offset) = (File::open(path).unwrap(), blake3::Hasher::new(), 0);
    while let Ok(data) = lseek(&file, offset, Whence::SeekData) {
        let (mut page, start) = ([0; 4096], data / 4096 * 4096);
        file.read_at(&mut page, start.cast_unsigned()).unwrap();
        if page != [0; 4096] {
            hasher.update(&start.to_le_bytes()).update(&page);
        }
        offset = start + 4096;
    }
    hasher.finalize()
}

pub(super) fn noise(seed: u8, length: usize) -> Vec<u8> {
    let mut data = vec![0; length];
    blake3::Hasher::new().update(&[seed]).finalize_xof().fill(&mut data);
    data
}

pub(super) fn write_at(path: &Path, offset: u64, data: &[u8]) {
    let file = File::options().write(true).create(true).truncate(false).open(path).unwrap();
    file.write_all_at(data, offset).unwrap();
}

/// A mount that only this thread and those that it starts can see.
pub(super) struct Mount(pub PathBuf);

impl Mount {
    pub(super) fn private_namespace() {
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>).unwrap();
    }

    pub(super) fn tmpfs(path: &Path, options: &str) -> Self {
        Self::private_namespace();
        mount(Some("tmpfs"), path, Some("tmpfs"), MsFlags::empty(), Some(options)).unwrap();
        Self(path.to_owned())
    }

    /// An ext4 file system of 16 MiB in the file `image`. Its inodes of 128 bytes hold no time after 2038.
    pub(super) fn small_ext4(image: &Path, path: &Path) -> Self {
        Self::private_namespace();
        for command in [
            Command::new("mkfs.ext4").args(["-q", "-I", "128"]).arg(image).arg("16M"),
            Command::new("mount").args(["-o", "loop"]).args([image, path]),
        ] {
            let output = command.output().unwrap();
            assert!(output.status.success(), "{command:?}: {output:?}");
        }
        Self(path.to_owned())
    }

    pub(super) fn bind(source: &Path, path: &Path) -> Self {
        Self::private_namespace();
        mount(Some(source), path, None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();
        Self(path.to_owned())
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // If it is still busy after a failed test, it ends with the namespace.
        let _ = umount(&self.0);
    }
}
