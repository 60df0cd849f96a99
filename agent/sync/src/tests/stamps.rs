//! Changes that a stamp alone would miss. Each test fails without one of the rules in [`crate::stamp`].

use std::{
    ffi::c_void,
    fs::{self, File},
    os::fd::AsRawFd,
    path::Path,
    ptr,
    time::{Duration, Instant},
};

use nix::{
    libc,
    sys::inotify::{AddWatchFlags, InitFlags, Inotify},
};
use roster_util::testing::skip;

use super::support::{FINAL, Trees, write_at};
use crate::{Pass, SyncError, fingerprint::fingerprint_with_min_age, node::Node, stamp::Settler};

/// At least one page on all CPUs.
const PAGE: usize = 64 << 10;

/// Trees whose source has a file of two pages. `None` if the test must be skipped.
fn trusted_trees() -> Option<Trees> {
    // /tmp is often a tmpfs.
    let trees = with_file(Trees::within(Path::new("/var/tmp")));
    if Settler::new(&Node::root(&trees.source).unwrap(), Duration::ZERO).unwrap().is_none() {
        skip("needs /var/tmp on ext4, XFS or btrfs");
        return None;
    }
    Some(trees)
}

fn with_file(trees: Trees) -> Trees {
    fs::write(trees.source.join("file"), vec![b'a'; 2 * PAGE]).unwrap();
    trees
}

/// Two pages of a file, or of anonymous memory.
struct Mapping(*mut c_void);

impl Mapping {
    fn new(file: Option<&File>) -> Self {
        let anonymous = (libc::MAP_PRIVATE | libc::MAP_ANONYMOUS, -1);
        let (flags, descriptor) = file.map_or(anonymous, |file| (libc::MAP_SHARED, file.as_raw_fd()));
        let access = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: the kernel chooses an unused address.
        let address = unsafe { libc::mmap(ptr::null_mut(), 2 * PAGE, access, flags, descriptor, 0) };
        assert_ne!(address, libc::MAP_FAILED);
        Self(address)
    }

    fn store(&self, byte: u8) {
        // SAFETY: the first byte is mapped and writable, and nothing refers to it.
        unsafe { self.0.cast::<u8>().write_volatile(byte) };
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: this is the range that was mapped, and it is no longer used.
        unsafe { libc::munmap(self.0, 2 * PAGE) };
    }
}

fn store_twice_through_mmap(source: &Trees) {
    // The receiver syncs its whole file system, which must not clean the source's pages in the sender's place.
    let mut trees = Trees::within(Path::new("/dev/shm"));
    trees.source = source.source.clone();
    let mapping = Mapping::new(Some(&File::options().read(true).write(true).open(trees.source.join("file")).unwrap()));
    mapping.store(1);
    let mut transfer = trees.connect();
    transfer.live();
    mapping.store(2);
    transfer.finish(FINAL);
    trees.assert_equal();
}

#[test]
fn a_second_store_into_a_mapped_page_is_copied() {
    let Some(trees) = trusted_trees() else { return };
    store_twice_through_mmap(&trees);
}

#[test]
fn a_second_store_into_a_mapped_page_of_tmpfs_is_copied() {
    store_twice_through_mmap(&with_file(Trees::within(Path::new("/dev/shm"))));
}

#[test]
fn a_remembered_fingerprint_opens_no_file_and_hides_no_store() {
    let Some(trees) = trusted_trees() else { return };
    let file = trees.source.join("file");
    let mapping = Mapping::new(Some(&File::options().read(true).write(true).open(&file).unwrap()));
    let deadline = Instant::now() + Duration::from_secs(10);
    // There is no fingerprint in the clock tick of a change.
    let fingerprint = || loop {
        if let Some(fingerprint) = fingerprint_with_min_age(&trees.source, Duration::ZERO).unwrap() {
            return fingerprint;
        }
        assert!(Instant::now() < deadline, "the file was never settled");
    };
    let mut earlier = fingerprint();
    for byte in [1, 2] {
        let inotify = Inotify::init(InitFlags::IN_NONBLOCK).unwrap();
        inotify.add_watch(&file, AddWatchFlags::IN_OPEN).unwrap();
        assert_eq!(fingerprint(), earlier);
        assert!(inotify.read_events().is_err());
        mapping.store(byte);
        assert_ne!(fingerprint(), earlier);
        earlier = fingerprint();
    }
}

#[test]
fn a_write_is_copied_although_the_mtime_was_set_back() {
    let Some(trees) = trusted_trees() else { return };
    let file = File::open(trees.source.join("file")).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    let mut transfer = trees.connect();
    transfer.live();
    write_at(&trees.source.join("file"), 0, b"b");
    file.set_modified(modified).unwrap();
    transfer.finish(FINAL);
    trees.assert_equal();
}

#[test]
fn a_settled_file_is_read_again_only_to_verify() {
    for verify in [false, true] {
        let Some(trees) = trusted_trees() else { return };
        let mut transfer = trees.connect();
        transfer.live();
        let inotify = Inotify::init(InitFlags::IN_NONBLOCK).unwrap();
        inotify.add_watch(&trees.source.join("file"), AddWatchFlags::IN_ACCESS).unwrap();
        assert_eq!(transfer.finish(Pass::Final { verify }).sent, 0);
        assert_eq!(inotify.read_events().is_ok(), verify);
    }
}

#[test]
fn a_change_to_the_copy_of_a_settled_file_fails_the_digest() {
    let Some(trees) = trusted_trees() else { return };
    let mut transfer = trees.connect();
    transfer.live();
    write_at(&trees.target.join("file"), 0, b"b");
    let errors = transfer.fail(FINAL);
    assert!(matches!(errors, (SyncError::Peer(_), SyncError::DigestMismatch)), "{errors:?}");
}

mod as_root {
    use std::{
        io::Read,
        os::{fd::FromRawFd, unix::fs::MetadataExt},
        process::Command,
        sync::mpsc,
        thread,
    };

    use nix::unistd::gettid;

    use super::*;
    use crate::{stamp::MIN_AGE, tests::support::Mount};

    /// Makes any access to the second page block until the returned userfaultfd(2) is closed.
    fn block_second_page(mapping: &Mapping) -> Option<File> {
        nix::ioctl_readwrite!(uffdio_api, 0xaa, 0x3f, [u64; 3]);
        nix::ioctl_readwrite!(uffdio_register, 0xaa, 0x00, [u64; 4]);
        // SAFETY: the call takes no pointers.
        let descriptor = unsafe { libc::syscall(libc::SYS_userfaultfd, libc::O_CLOEXEC) } as i32;
        // SAFETY: the descriptor is new, so nothing else owns it.
        let faults = (descriptor >= 0).then(|| unsafe { File::from_raw_fd(descriptor) })?;
        // SAFETY: the arrays have the layout of the kernel's structures, and the range is part of the mapping.
        unsafe {
            uffdio_api(descriptor, &mut [0xaa, 0, 0]).unwrap();
            uffdio_register(descriptor, &mut [mapping.0 as u64 + PAGE as u64, PAGE as u64, 1, 0]).unwrap();
        }
        Some(faults)
    }

    #[test]
    #[ignore = "needs root"]
    fn a_write_that_is_under_way_during_a_pass_is_copied() {
        let Some(trees) = trusted_trees() else { return };
        let buffer = Mapping::new(None);
        let Some(mut faults) = block_second_page(&buffer) else { return skip("needs userfaultfd") };
        let file = File::options().write(true).open(trees.source.join("file")).unwrap();
        // The receiver's sync must not wait for the writer in the sender's place.
        let _mount = Mount::tmpfs(&trees.target, "size=1m");
        let (address, mut transfer) = (buffer.0 as usize, trees.connect());
        thread::scope(|scope| {
            // SAFETY: the buffer has this length, and outlives the scope.
            scope.spawn(|| unsafe { libc::write(file.as_raw_fd(), address as *const c_void, 2 * PAGE) });
            // The write has now updated the stamp, and is blocked halfway.
            faults.read_exact(&mut [0; 32]).unwrap();
            let (send_id, id) = mpsc::channel();
            let transfer = &mut transfer;
            let pass = scope.spawn(move || {
                send_id.send(gettid()).unwrap();
                transfer.live();
            });
            let blocked_in = format!("/proc/self/task/{}/syscall", id.recv().unwrap());
            // On XFS, it is the read that waits.
            let waits = [libc::SYS_lseek, libc::SYS_pread64].map(|number| format!("{number} "));
            let is_waiting =
                || fs::read_to_string(&blocked_in).is_ok_and(|call| waits.iter().any(|wait| call.starts_with(wait)));
            while !pass.is_finished() && !is_waiting() {
                thread::yield_now();
            }
            drop(faults);
        });
        transfer.finish(FINAL);
        trees.assert_equal();
    }

    #[test]
    #[ignore = "needs root"]
    fn a_second_write_with_the_same_timestamp_is_copied() {
        if roster_util::testing::skip_without(&["mkfs.ext4"]) {
            return;
        }
        let trees = Trees::new();
        let image = trees.outside.join("image");
        File::create(&image).unwrap().set_len(8 << 20).unwrap();
        let run = |command: &mut Command| {
            let output = command.output().unwrap();
            assert!(output.status.success(), "{output:?}");
        };
        // Inodes of this size store whole seconds.
        run(Command::new("mkfs.ext4").args(["-q", "-I", "128"]).arg(&image));
        Mount::private_namespace();
        run(Command::new("mount").args(["-o", "loop"]).args([&image, &trees.source]));
        let _mounts = (Mount(trees.source.clone()), Mount::tmpfs(&trees.target, "size=1m"));
        let file = trees.source.join("file");
        let write = |content: &[u8]| {
            write_at(&file, 0, content);
            fs::metadata(&file).unwrap().ctime()
        };
        // An attempt proves nothing if a new second begins between the writes.
        for _ in 0..20 {
            let mut transfer = trees.connect();
            transfer.sender.min_age = MIN_AGE;
            let first = write(b"a");
            transfer.live();
            let second = write(b"b");
            transfer.finish(FINAL);
            trees.assert_equal();
            if first == second {
                return;
            }
        }
        skip("needs a pass that takes less than a second");
    }
}
