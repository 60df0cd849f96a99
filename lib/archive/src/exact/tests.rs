use std::{
    ffi::OsStr,
    fs::{self, File, Permissions},
    os::unix::{
        ffi::OsStrExt,
        fs::{FileExt, MetadataExt, PermissionsExt, lchown, symlink},
    },
    path::Path,
    process::Command,
};

use nix::{
    fcntl::AT_FDCWD,
    sys::{
        stat::{Mode, SFlag, UtimensatFlags, makedev, mknod, utimensat},
        time::TimeSpec,
    },
    unistd::{Whence, lseek64},
};
use tar::EntryType;
use tempfile::{TempDir, tempdir};

use super::{Staged, pack};
use crate::{
    Root, Target, TreeError,
    read::{Entry, Sparse},
    write,
};

const TIB: u64 = 1 << 40;

fn root(dir: &Path) -> Root {
    Root::strict(File::open(dir).unwrap())
}

fn packed(dir: &Path) -> Vec<u8> {
    let mut archive = Vec::new();
    pack(&root(dir), &mut archive).unwrap();
    archive
}

fn stage(archive: &[u8]) -> Result<(TempDir, Staged), TreeError> {
    let dir = tempdir().unwrap();
    let staged = Staged::new(File::open(dir.path()).unwrap(), tempfile::tempfile().unwrap());
    staged.unpack(archive).map(|()| (dir, staged))
}

fn import(archive: &[u8], to: &Path) -> Result<(), TreeError> {
    let (_dir, staged) = stage(archive)?;
    staged.check(&root(to))?;
    staged.merge(&root(to))
}

/// An ACL that also lets user 7 read, in the kernel's format.
fn acl() -> Vec<u8> {
    let entries = [(1u16, 7u16, u32::MAX), (2, 4, 7), (4, 5, u32::MAX), (16, 5, u32::MAX), (32, 0, u32::MAX)];
    let entries =
        entries.map(|(tag, may, id)| [&tag.to_le_bytes()[..], &may.to_le_bytes(), &id.to_le_bytes()].concat());
    [2u32.to_le_bytes().to_vec(), entries.concat()].concat()
}

/// Root in a container may lack `CAP_SYS_ADMIN`, which trusted attributes need.
fn is_privileged() -> bool {
    xattr::set(tempdir().unwrap().path(), "trusted.probe", b"").is_ok()
}

/// A tree with every type of file and metadata that the current user can create.
fn sample() -> TempDir {
    let dir = tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    let set = |name: &str, key: &str, value: &[u8]| xattr::set(at(name), key, value).unwrap();
    let long = dir.path().join("sub").join(OsStr::from_bytes(&b"\xff\n =\xc3\xa9".repeat(30)));
    fs::create_dir(at("sub")).unwrap();
    for name in ["file", "sub/plain", "old"] {
        fs::write(at(name), name).unwrap();
    }
    fs::write(at("empty"), "").unwrap();
    fs::write(at("large"), (0..300_001).map(|n| (n % 251) as u8).collect::<Vec<_>>()).unwrap();
    // More extents than the header of the old GNU format and one extension block hold.
    let sparse = File::create(&long).unwrap();
    (1..=60).for_each(|n| sparse.write_all_at(b"data", n << 30).unwrap());
    sparse.set_len(TIB).unwrap();
    File::create(at("hole")).unwrap().set_len(1 << 20).unwrap();
    File::create(at("tail")).unwrap().write_all_at(b"end", 1 << 20).unwrap();
    symlink(&long, at("symlink")).unwrap();
    mknod(&at("pipe"), SFlag::S_IFIFO, Mode::S_IRWXU, 0).unwrap();
    for (old, new) in [(at("file"), "sub/second"), (at("file"), "third"), (long, "z"), (at("symlink"), "y")] {
        fs::hard_link(old, at(new)).unwrap();
    }
    if is_privileged() {
        mknod(&at("char"), SFlag::S_IFCHR, Mode::S_IRUSR, makedev(1, 3)).unwrap();
        mknod(&at("block"), SFlag::S_IFBLK, Mode::S_IRUSR, makedev(4000, 1_000_000)).unwrap();
        for name in ["", "file", "sub", "symlink", "pipe"] {
            lchown(at(name), Some(4_000_000_000), Some(8)).unwrap();
        }
        set("file", "security.capability", &[[1, 0, 0, 2, 0, 4, 0, 0].as_slice(), &[0; 12]].concat());
        set("symlink", "trusted.note", b"on the link");
    }
    set("", "user.top", b"1");
    set("file", "user.a=b%3D", b"\0\n\xff");
    set("file", "user.empty", b"");
    set("large", "system.posix_acl_access", &acl());
    set("sub", "system.posix_acl_default", &acl());
    for (name, mode) in [("", 0o1750), ("file", 0o6751), ("sub", 0o2770)] {
        fs::set_permissions(at(name), Permissions::from_mode(mode)).unwrap();
    }
    for (name, seconds) in [("", 1), ("sub", 1_000_000_000), ("symlink", 3), ("old", -5), ("empty", 1 << 33)] {
        let time = TimeSpec::new(seconds, 123_456_789);
        utimensat(AT_FDCWD, &at(name), &time, &time, UtimensatFlags::NoFollowSymlink).unwrap();
    }
    dir
}

/// One line for each file, with its content, the position of its holes, and with `all` its nanoseconds and attributes.
fn listing(top: &Path, all: bool) -> Vec<String> {
    let (mut lines, mut left) = (Vec::new(), vec![top.to_owned()]);
    while let Some(path) = left.pop() {
        let stat = path.symlink_metadata().unwrap();
        let basic = (stat.mode(), stat.uid(), stat.gid(), stat.nlink(), stat.rdev(), stat.mtime());
        let mut line = format!("{:?} {basic:?} {:?}", path.strip_prefix(top).unwrap(), fs::read_link(&path).ok());
        if all {
            let names = xattr::list(&path).unwrap().filter(|name| name != "security.selinux");
            let mut attributes: Vec<_> = names.map(|name| (xattr::get(&path, &name).unwrap(), name)).collect();
            attributes.sort();
            line += &format!(" {} {attributes:?}", stat.mtime_nsec());
        }
        if stat.is_dir() {
            left.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        } else if stat.is_file() {
            let (file, mut end) = (File::open(&path).unwrap(), 0);
            while let Ok(start) = lseek64(&file, end, Whence::SeekData) {
                end = lseek64(&file, start, Whence::SeekHole).unwrap();
                let mut data = vec![0; (end - start) as usize];
                file.read_exact_at(&mut data, start as u64).unwrap();
                let sum = data.iter().fold(0u64, |sum, byte| sum.wrapping_mul(31).wrapping_add((*byte).into()));
                line += &format!(" {start}..{end}:{sum:x}");
            }
            line += &format!(" of {}", stat.len());
        }
        lines.push(line);
    }
    lines.sort();
    lines
}

fn gnu_tar(dir: &Path, arguments: &str, input: &[u8]) -> Vec<u8> {
    let file = tempfile::tempfile().unwrap();
    file.write_all_at(input, 0).unwrap();
    let mut tar = Command::new("tar");
    let output =
        tar.args(["--numeric-owner", "-f", "-"]).args(arguments.split(' ')).current_dir(dir).stdin(file).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{arguments}: {}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

fn entry(kind: EntryType, path: &str, link: &str) -> Entry {
    Entry { link: link.into(), mode: 0o700, ..Entry::new(kind, path) }
}

fn archive_of(entries: &[Entry]) -> Vec<u8> {
    let mut archive = Vec::new();
    for entry in entries {
        write::header(&mut archive, entry).unwrap();
        archive.resize(archive.len() + entry.size as usize, b'x');
        write::padding(&mut archive, entry.size).unwrap();
    }
    write::trailer(&mut archive).unwrap();
    archive
}

#[test]
fn everything_survives_in_a_small_archive() {
    let (from, to) = (sample(), tempdir().unwrap());
    let archive = packed(from.path());
    assert!(archive.len() < 8 << 20, "{}", archive.len());
    for round in ["into an empty directory", "over the same files"] {
        import(&archive, to.path()).unwrap();
        assert_eq!(listing(to.path(), true), listing(from.path(), true), "{round}");
    }
}

#[test]
fn gnu_tar_extracts_everything() {
    let (from, to) = (sample(), tempdir().unwrap());
    gnu_tar(to.path(), "-xp --xattrs --xattrs-include=*", &packed(from.path()));
    assert_eq!(listing(to.path(), true), listing(from.path(), true));
}

#[test]
fn archives_of_gnu_tar_are_restored() {
    let from = sample();
    for (format, all) in [
        ("--format=gnu", false),
        ("--format=posix --xattrs", true),
        ("--format=posix --xattrs --acls", true),
        ("--format=posix --xattrs --sparse-version=0.0", true),
        ("--format=posix --xattrs --sparse-version=0.1", true),
    ] {
        let to = tempdir().unwrap();
        import(&gnu_tar(from.path(), &format!("-c --sparse {format} ."), b""), to.path()).unwrap();
        assert_eq!(listing(to.path(), all), listing(from.path(), all), "{format}");
    }
}

#[test]
fn archives_of_earlier_releases_are_restored() {
    let (from, to) = (tempdir().unwrap(), tempdir().unwrap());
    fs::create_dir(from.path().join("sub")).unwrap();
    fs::write(from.path().join("sub").join("n".repeat(200)), "long").unwrap();
    fs::set_permissions(from.path(), Permissions::from_mode(0o1750)).unwrap();
    let mut archive = tar::Builder::new(Vec::new());
    archive.append_dir_all(".", from.path()).unwrap();
    import(&archive.into_inner().unwrap(), to.path()).unwrap();
    assert_eq!(listing(to.path(), false), listing(from.path(), false));
}

#[test]
fn sockets_and_staging_directories_are_not_archived() {
    let (from, to) = (tempdir().unwrap(), tempdir().unwrap());
    let _socket = std::os::unix::net::UnixListener::bind(from.path().join("socket")).unwrap();
    fs::create_dir(from.path().join(".roster-import-vm1")).unwrap();
    import(&packed(from.path()), to.path()).unwrap();
    assert_eq!(fs::read_dir(to.path()).unwrap().count(), 0);
}

#[test]
fn a_default_acl_above_the_staging_directory_is_not_inherited() {
    let (from, above) = (sample(), tempdir().unwrap());
    xattr::set(above.path(), "system.posix_acl_default", &acl()).unwrap();
    let files = tempfile::tempdir_in(above.path()).unwrap();
    let staged = Staged::new(File::open(files.path()).unwrap(), tempfile::tempfile().unwrap());
    staged.unpack(&packed(from.path())[..]).unwrap();
    assert_eq!(listing(files.path(), true), listing(from.path(), true));
}

#[test]
fn an_interrupted_merge_is_completed() {
    let (from, to) = (sample(), tempdir().unwrap());
    let (files, staged) = stage(&packed(from.path())).unwrap();
    fs::create_dir(to.path().join("sub")).unwrap();
    for moved in ["file", "sub/plain"] {
        fs::rename(files.path().join(moved), to.path().join(moved)).unwrap();
    }
    for _ in 0..2 {
        staged.merge(&root(to.path())).unwrap();
        assert_eq!(listing(to.path(), true), listing(from.path(), true));
    }
}

#[test]
fn what_the_archive_does_not_name_is_kept() {
    let to = sample();
    let mode = |name: &str| to.path().join(name).metadata().unwrap().mode() & 0o7777;
    import(&archive_of(&[entry(EntryType::Regular, "sub/plain", "")]), to.path()).unwrap();
    assert_eq!([mode(""), mode("sub"), mode("sub/second"), mode("sub/plain")], [0o1750, 0o2770, 0o6751, 0o700]);
}

#[test]
fn a_conflict_is_found_before_anything_changes() {
    let to = sample();
    let before = listing(to.path(), true);
    let attempt = |path| import(&archive_of(&["a", path].map(|it| entry(EntryType::Regular, it, ""))), to.path());
    assert!(matches!(attempt("sub"), Err(TreeError::OntoDirectory(_))));
    assert!(matches!(attempt("file/x"), Err(TreeError::InTheWay(_))));
    assert!(matches!(attempt("symlink/x"), Err(TreeError::InTheWay(_))));
    assert_eq!(listing(to.path(), true), before);
}

#[test]
fn a_conflict_that_arises_after_the_check_does_not_block_the_merge() {
    let (to, outside) = (tempdir().unwrap(), tempdir().unwrap());
    let entries =
        [entry(EntryType::Directory, "a", ""), entry(EntryType::Fifo, "a/x", ""), entry(EntryType::Fifo, "b", "")];
    let (_files, staged) = stage(&archive_of(&entries)).unwrap();
    symlink(outside.path(), to.path().join("a")).unwrap();
    let before = listing(outside.path(), true);
    staged.merge(&root(to.path())).unwrap();
    assert!(to.path().join("a").is_symlink() && to.path().join("b").exists());
    assert_eq!(listing(outside.path(), true), before);
}

#[test]
fn no_entry_leaves_the_staging_directory() {
    use EntryType::{Directory, Link, Regular, Symlink};
    let outside = tempdir().unwrap();
    fs::write(outside.path().join("file"), "").unwrap();
    let before = listing(outside.path(), true);
    let link = || entry(Symlink, "l", outside.path().to_str().unwrap());
    for last in
        [entry(Regular, "../x", ""), entry(Regular, "l/x", ""), entry(Directory, "l", ""), entry(Link, "x", "l/file")]
    {
        assert!(stage(&archive_of(&[link(), last])).is_err());
    }
    stage(&archive_of(&[link(), entry(Link, "same", "l"), entry(Regular, "l", "")])).unwrap();
    assert_eq!(listing(outside.path(), true), before);
}

#[test]
fn truncated_archives_and_wrong_sparse_maps_are_refused() {
    let sparse = |size, extents: &[(u64, u64)]| {
        let sparse = Some(Sparse { size, extents: extents.to_vec() });
        archive_of(&[Entry { size: 4, sparse, ..entry(EntryType::Regular, "f", "") }])
    };
    let valid = sparse(9, &[(1, 2), (7, 2)]);
    assert_eq!(fs::read(stage(&valid).unwrap().0.path().join("f")).unwrap(), b"\0xx\0\0\0\0xx");
    for length in (0..valid.len()).step_by(128) {
        assert!(stage(&valid[..length]).is_err(), "{length}");
    }
    for wrong in [
        sparse(9, &[(1, 2), (2, 2)]),
        sparse(9, &[(6, 4)]),
        sparse(9, &[(0, 3)]),
        sparse(9, &[(u64::MAX, 4)]),
        sparse(u64::MAX, &[(0, 4)]),
    ] {
        assert!(matches!(stage(&wrong), Err(TreeError::Archive(_))));
    }
    let to = tempdir().unwrap();
    crate::unpack(&root(to.path()), &Target::Within(".".into()), &valid[..]).unwrap();
    assert_eq!(fs::read(to.path().join("f")).unwrap(), b"\0xx\0\0\0\0xx", "copies accept sparse files too");
}

#[test]
#[ignore = "needs root"]
fn devices_owners_and_trusted_attributes_are_kept_too() {
    assert!(is_privileged());
    everything_survives_in_a_small_archive();
    gnu_tar_extracts_everything();
    archives_of_gnu_tar_are_restored();
    a_default_acl_above_the_staging_directory_is_not_inherited();
    an_interrupted_merge_is_completed();
    what_the_archive_does_not_name_is_kept();
    a_conflict_is_found_before_anything_changes();
}
