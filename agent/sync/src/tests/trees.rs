//! What a copy preserves, and how much it sends.

use std::{
    fs::{self, File},
    io::{ErrorKind, Read, Write},
    os::unix::fs::{MetadataExt, symlink},
    path::Path,
    sync::atomic::Ordering,
    thread,
};

use nix::{
    fcntl::{FallocateFlags, OFlag, fallocate, openat},
    sys::stat::{Mode, mkdirat},
};

use super::support::{BLOCK, FINAL, Options, Transfer, Trees, describe, noise, write_at};
use crate::{Pass, PassReport, disk_usage};

#[test]
fn only_changed_blocks_are_sent_again() {
    let (one, other) = (Trees::new(), Trees::new());
    fs::write(one.source.join("file"), noise(1, 10 * BLOCK)).unwrap();
    fs::write(other.source.join("file"), "other").unwrap();
    let mut transfer = Transfer::new(&[&one, &other], Options::default());
    assert_eq!(transfer.live(), PassReport { files: 2, sent: 10 * BLOCK as u64 + 5 });
    assert_eq!(transfer.live(), PassReport { files: 2, sent: 0 });
    write_at(&one.source.join("file"), 3 * BLOCK as u64 + 7, b"changed");
    let progress = transfer.progress.clone();
    assert_eq!(transfer.finish(FINAL).sent, BLOCK as u64);
    assert_eq!(progress.sent.load(Ordering::Relaxed), 11 * BLOCK as u64 + 5);
    one.assert_equal();
    other.assert_equal();
}

#[test]
fn a_new_hole_frees_space_on_the_target() {
    let trees = Trees::new();
    fs::write(trees.source.join("file"), noise(1, 16 * BLOCK)).unwrap();
    let mut transfer = trees.connect();
    transfer.live();
    let file = File::options().write(true).open(trees.source.join("file")).unwrap();
    let flags = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
    fallocate(&file, flags, 4096, 16 * BLOCK as i64 - 8192).unwrap();
    transfer.finish(FINAL);
    trees.assert_equal();
    assert!(fs::metadata(trees.target.join("file")).unwrap().blocks() * 512 < BLOCK as u64);
}

#[test]
fn an_interrupted_copy_is_resumed() {
    let trees = Trees::new();
    fs::write(trees.source.join("file"), noise(1, 100 * BLOCK)).unwrap();
    let before_send = Box::new(|progress: &crate::Progress| match progress.sent.load(Ordering::Relaxed) {
        sent if sent > 50 * BLOCK as u64 => Err(ErrorKind::ConnectionReset.into()),
        _ => Ok(()),
    });
    let (sender, receiver) = Transfer::new(&[&trees], Options { before_send, ..Options::default() }).fail(Pass::Live);
    assert!(sender.is_transient() && receiver.is_transient(), "{sender}; {receiver}");
    let copied = fs::metadata(trees.target.join("file")).unwrap().len();
    assert!(copied >= 40 * BLOCK as u64);
    assert_eq!(trees.connect().finish(FINAL).sent, 100 * BLOCK as u64 - copied);
    trees.assert_equal();
}

#[test]
fn data_lost_in_a_power_cut_is_sent_again_although_size_and_time_match() {
    let trees = Trees::new();
    fs::write(trees.source.join("file"), noise(1, 4 * BLOCK)).unwrap();
    fs::write(trees.source.join("small"), "intact").unwrap();
    trees.connect().finish(FINAL);
    let copy = File::open(trees.target.join("file")).unwrap();
    let modified = copy.metadata().unwrap().modified().unwrap();
    write_at(&trees.target.join("file"), BLOCK as u64, &[0; 4096]);
    copy.set_modified(modified).unwrap();
    assert_eq!(trees.connect().finish(FINAL).sent, BLOCK as u64);
    trees.assert_equal();
}

#[test]
fn entries_may_vanish_or_change_their_type_during_a_live_pass() {
    let trees = Trees::new();
    fs::write(trees.outside.join("secret"), "secret").unwrap();
    for number in 0..20 {
        fs::write(trees.source.join(format!("file{number}")), noise(number, 8 * BLOCK)).unwrap();
        fs::create_dir_all(trees.source.join(format!("directory{number}/inner"))).unwrap();
    }
    let (source, outside, mut messages) = (trees.source.clone(), trees.outside.clone(), 0);
    let before_send = Box::new(move |_: &crate::Progress| {
        messages += 1;
        for number in (0..20).filter(|_| messages == 20) {
            let (file, directory) = (source.join(format!("file{number}")), source.join(format!("directory{number}")));
            File::create(&file)?;
            fs::remove_file(&file)?;
            fs::remove_dir_all(&directory)?;
            match number % 3 {
                0 => fs::create_dir(file).and_then(|()| fs::write(directory, "file"))?,
                1 => symlink(outside.join("secret"), file).and_then(|()| symlink(&outside, directory))?,
                _ => {}
            }
        }
        Ok(())
    });
    let mut transfer = Transfer::new(&[&trees], Options { before_send, ..Options::default() });
    transfer.live();
    assert!(describe(&trees.target).keys().all(|path| !path.ends_with("secret")));
    transfer.finish(FINAL);
    trees.assert_equal();
}

#[test]
fn disk_usage_includes_paths_longer_than_path_max_and_counts_hard_links_once() {
    const SIZE: usize = 1 << 20;
    let (trees, name) = (Trees::new(), "d".repeat(250));
    let deepest = (0..20).fold(File::open(&trees.source).unwrap(), |parent, _| {
        mkdirat(&parent, name.as_str(), Mode::S_IRWXU).unwrap();
        openat(&parent, name.as_str(), OFlag::O_DIRECTORY, Mode::empty()).unwrap().into()
    });
    let file = openat(deepest, "file", OFlag::O_CREAT | OFlag::O_WRONLY, Mode::S_IRWXU).unwrap();
    File::from(file).write_all(&noise(1, SIZE)).unwrap();
    fs::write(trees.source.join("file"), noise(2, SIZE)).unwrap();
    fs::hard_link(trees.source.join("file"), trees.source.join("link")).unwrap();
    assert_eq!(disk_usage(&trees.source).unwrap() / SIZE as u64, 2);
}

#[test]
fn a_tree_deeper_than_path_max_is_copied_and_removed_with_a_small_stack() {
    const DEPTH: usize = 2500;
    let descend = |root: &Path, create: bool| {
        (0..DEPTH).fold(File::open(root).unwrap(), |parent, _| {
            if create {
                mkdirat(&parent, "d", Mode::S_IRWXU).unwrap();
            }
            openat(&parent, "d", OFlag::O_DIRECTORY, Mode::empty()).unwrap().into()
        })
    };
    let open = |directory: File, flags| File::from(openat(directory, "file", flags, Mode::S_IRWXU).unwrap());
    let (trees, empty) = (Trees::new(), Trees::new());
    open(descend(&trees.source, true), OFlag::O_CREAT | OFlag::O_WRONLY).write_all(b"deep").unwrap();
    let transfer = trees.connect();
    thread::Builder::new().stack_size(128 << 10).spawn(|| transfer.finish(FINAL)).unwrap().join().unwrap();
    let mut content = String::new();
    open(descend(&trees.target, false), OFlag::O_RDONLY).read_to_string(&mut content).unwrap();
    assert_eq!(content, "deep");

    // The standard library would need an open file for each level to remove them.
    fs::rename(&trees.source, empty.target.join("source")).unwrap();
    fs::rename(&trees.target, empty.target.join("target")).unwrap();
    empty.connect().finish(FINAL);
    empty.assert_equal();
}

mod as_root {
    use std::{
        ffi::OsStr,
        fs::{FileTimes, Permissions},
        os::unix::{
            ffi::OsStrExt,
            fs::{FileTypeExt, PermissionsExt, lchown},
            net::UnixListener,
        },
        time::{Duration, UNIX_EPOCH},
    };

    use nix::sys::stat::{SFlag, makedev, mknod};

    use super::*;

    /// `cap_net_raw=ep`.
    const CAPABILITY: [u8; 20] = [1, 0, 0, 2, 0, 0x20, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

    /// `user::rwx,user:1234:r--,group::r-x,mask::r-x,other::---`, in the kernel's format.
    fn acl() -> Vec<u8> {
        let entries = [(1, 7, u32::MAX), (2, 4, 1234), (4, 5, u32::MAX), (0x10, 5, u32::MAX), (0x20, 0, u32::MAX)];
        let entries = entries.map(|(tag, rights, id)| [[tag, 0, rights, 0], id.to_le_bytes()].concat());
        [vec![2, 0, 0, 0], entries.concat()].concat()
    }

    fn populate(root: &Path, outside: &Path) {
        let own = |name: &str, mode| {
            lchown(root.join(name), Some(1000), Some(2000)).unwrap();
            fs::set_permissions(root.join(name), Permissions::from_mode(mode)).unwrap();
        };
        for name in ["shared", "closed", "becomes-file/inner", "symlink-on-target"] {
            fs::create_dir_all(root.join(name)).unwrap();
        }
        let files =
            ["program", "shared/no-acl", "closed/file", "becomes-directory", "symlink-on-target/file", "a", "b"];
        for name in files.map(str::as_bytes).into_iter().chain([&b"\xff\n\\ \x01"[..], &[b'n'; 255]]) {
            fs::write(root.join(OsStr::from_bytes(name)), name).unwrap();
        }
        File::create(root.join("empty")).unwrap();
        write_at(&root.join("sparse"), 0, b"start");
        write_at(&root.join("sparse"), 1 << 40, b"end");
        File::create(root.join("only-hole")).unwrap().set_len(1 << 40).unwrap();
        symlink(outside, root.join("absolute")).unwrap();
        symlink("../outside/file", root.join("relative")).unwrap();
        lchown(root.join("relative"), Some(7), Some(8)).unwrap();
        xattr::set(root.join("relative"), "trusted.note", b"on the symlink").unwrap();
        for (name, kind) in [("pipe", SFlag::S_IFIFO), ("character", SFlag::S_IFCHR), ("block", SFlag::S_IFBLK)] {
            // The major number is reserved for local use.
            mknod(&root.join(name), kind, Mode::empty(), makedev(60, 3)).unwrap();
            own(name, 0o640);
        }
        for name in ["program", "relative", "pipe"] {
            fs::hard_link(root.join(name), root.join("shared").join(name)).unwrap();
        }
        UnixListener::bind(root.join("socket")).unwrap();
        own("program", 0o6755);
        own("shared", 0o3770);
        own("closed", 0);
        own("", 0o751);
        xattr::set(root.join("program"), "security.capability", &CAPABILITY).unwrap();
        xattr::set(root.join("empty"), "system.posix_acl_access", &acl()).unwrap();
        xattr::set(root.join("shared"), "system.posix_acl_default", &acl()).unwrap();
        xattr::set(root, "user.binary", b"\0\xff").unwrap();
        xattr::set(root.join("a"), "user.empty", b"").unwrap();
        let times = FileTimes::new().set_modified(UNIX_EPOCH - Duration::new(5, 123_456_789)).set_accessed(UNIX_EPOCH);
        File::open(root.join("empty")).unwrap().set_times(times).unwrap();
    }

    #[test]
    #[ignore = "needs root"]
    fn a_whole_tree_is_preserved_and_nothing_outside_is_touched() {
        let trees = Trees::new();
        let Trees { source, target, outside, .. } = &trees;
        fs::write(outside.join("file"), "outside").unwrap();
        populate(source, outside);
        symlink(outside, target.join("symlink-on-target")).unwrap();
        symlink(outside.join("file"), target.join("a")).unwrap();
        fs::hard_link(outside.join("file"), target.join("b")).unwrap();
        fs::create_dir_all(target.join("extra/inner")).unwrap();
        symlink(outside, target.join("extra/inner/symlink")).unwrap();
        // New files inherit this ACL, and must lose it.
        xattr::set(target, "system.posix_acl_default", &acl()).unwrap();
        let untouched = describe(outside);

        let mut transfer = trees.connect();
        transfer.live();
        assert_eq!(fs::metadata(target.join("empty")).unwrap().accessed().unwrap(), UNIX_EPOCH);
        trees.assert_equal();

        fs::remove_file(source.join("becomes-directory")).unwrap();
        fs::create_dir_all(source.join("becomes-directory/inner")).unwrap();
        fs::remove_dir_all(source.join("becomes-file")).unwrap();
        fs::write(source.join("becomes-file"), "file").unwrap();
        fs::remove_file(source.join("absolute")).unwrap();
        fs::create_dir(source.join("absolute")).unwrap();
        fs::write(source.join("absolute/file"), "inside").unwrap();
        xattr::remove(source.join("a"), "user.empty").unwrap();
        write_at(&source.join("program"), 0, b"new");
        xattr::set(source.join("program"), "security.capability", &CAPABILITY).unwrap();
        transfer.finish(FINAL);

        trees.assert_equal();
        assert_eq!(describe(outside), untouched);
        assert!(fs::metadata(source.join("socket")).unwrap().file_type().is_socket());
        assert!(!target.join("socket").exists());
        assert!(fs::metadata(target.join("sparse")).unwrap().blocks() * 512 < BLOCK as u64);
        assert_eq!(fs::metadata(target.join("only-hole")).unwrap().blocks(), 0);
    }
}
