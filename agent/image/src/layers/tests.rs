//! Tests on layers in overlayfs format. Creating whiteouts and opaque directories needs root, like the agent itself.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs,
    io::Read,
    os::unix::{
        ffi::OsStrExt,
        fs::{PermissionsExt, lchown, symlink},
    },
    process::Command,
};

use nix::{
    fcntl::AT_FDCWD,
    sys::{
        stat::{Mode, SFlag, UtimensatFlags, makedev, mknod, utimensat},
        time::TimeSpec,
    },
    unistd::mkfifo,
};
use tempfile::TempDir;
use xattr::FileExt;

use super::*;

/// Three layer directories: `2` and `1` belong to the image, `0` to the container.
struct Stack(TempDir);

impl Stack {
    fn new() -> Self {
        let stack = Self(tempfile::tempdir().expect("a directory"));
        for layer in ["0", "1", "2"] {
            fs::create_dir(stack.path(layer)).expect("made");
        }
        stack
    }

    fn path(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }

    fn file(&self, path: &str, text: &str) {
        self.dir(Path::new(path).parent().expect("a parent").to_str().expect("text"));
        fs::write(self.path(path), text).expect("written");
    }

    fn dir(&self, path: &str) {
        fs::create_dir_all(self.path(path)).expect("made");
    }

    fn whiteout(&self, path: &str) {
        mknod(&self.path(path), SFlag::S_IFCHR, Mode::empty(), makedev(0, 0)).expect("root may");
    }

    fn opaque(&self, path: &str) {
        self.dir(path);
        File::open(self.path(path)).expect("open").set_xattr(crate::overlay::OPAQUE, b"y").expect("root may");
    }

    fn layers(&self) -> Layers {
        Layers::open(&["0", "1", "2"].map(|layer| self.path(layer))).expect("opened")
    }

    fn changes(&self) -> Vec<String> {
        let mut found = Vec::new();
        let mut tell = |change, path: &Path| {
            let letter = match change {
                Change::Added => 'A',
                Change::Changed => 'C',
                Change::Deleted => 'D',
            };
            found.push(format!("{letter} {}", path.as_os_str().as_bytes().escape_ascii()));
            Ok(())
        };
        self.layers().changes(&mut tell).expect("compared");
        found
    }

    fn export(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.layers().export(&mut out).expect("exported");
        out
    }
}

#[test]
#[ignore = "needs root"]
fn changes_are_added_changed_or_deleted() {
    let stack = Stack::new();
    stack.file("2/etc/old", "old");
    stack.file("2/etc/kept", "kept");
    stack.file("2/usr/bin/tool", "1");
    stack.file("1/usr/bin/tool", "2");
    stack.file("1/var/cache/a", "");
    stack.file("1/var/cache/sub/b", "");
    stack.dir("1/gone");
    stack.dir("1/etc");
    stack.whiteout("1/etc/never");
    symlink("/etc", stack.path("1/link")).expect("made");

    stack.file("0/etc/old", "new");
    stack.file("0/etc/made", "");
    stack.whiteout("0/usr");
    stack.whiteout("0/gone");
    // These whiteouts hide nothing: the name never existed, or is already hidden.
    stack.whiteout("0/etc/never");
    stack.whiteout("0/nothing");
    // The directory was removed and created again, with an entry of the same name.
    stack.opaque("0/var/cache");
    stack.file("0/var/cache/sub/new", "");
    // A symlink was replaced by a directory.
    stack.file("0/link/file", "");
    assert_eq!(
        stack.changes(),
        [
            "C etc",
            "A etc/made",
            "C etc/old",
            "D gone",
            "C link",
            "A link/file",
            "D usr",
            "C var",
            "C var/cache",
            "D var/cache/a",
            "C var/cache/sub",
            "D var/cache/sub/b",
            "A var/cache/sub/new",
        ]
    );
}

#[test]
#[ignore = "needs root"]
fn an_export_has_what_the_container_sees() {
    let stack = Stack::new();
    stack.file("2/etc/a", "lowest");
    stack.file("2/etc/b", "lowest");
    stack.file("2/hidden/x", "");
    stack.file("1/etc/a", "middle");
    stack.opaque("1/hidden");
    stack.file("1/gone/deep/x", "");
    stack.file("0/etc/a", "top");
    stack.whiteout("0/gone");
    symlink("a", stack.path("0/etc/link")).expect("made");
    fs::hard_link(stack.path("0/etc/a"), stack.path("0/etc/twin")).expect("linked");
    mkfifo(&stack.path("0/pipe"), Mode::S_IRWXU).expect("made");
    let name = OsStr::from_bytes(b"new\nline\x1b[2J\xff");
    fs::write(stack.path("0").join(name), "odd").expect("written");
    let long = format!("0/{}/{}", "d".repeat(200), "f".repeat(200));
    stack.file(&long, "long");
    File::open(stack.path("0/etc/a")).expect("open").set_xattr("user.mark", b"yes").expect("set");

    let bytes = stack.export();
    let mut archive = tar::Archive::new(bytes.as_slice());
    let mut found = BTreeMap::new();
    for entry in archive.entries().expect("a tar") {
        let mut entry = entry.expect("an entry");
        let mut text = String::new();
        entry.read_to_string(&mut text).expect("read");
        let link = entry.link_name_bytes().map(|link| String::from_utf8_lossy(&link).into_owned()).unwrap_or_default();
        let path = entry.path_bytes().escape_ascii().to_string();
        found.insert(path, (entry.header().entry_type(), text + &link));
    }
    let expected = |kind, text: &str| (kind, text.to_owned());
    assert_eq!(found["etc/a"], expected(tar::EntryType::Regular, "top"));
    assert_eq!(found["etc/b"], expected(tar::EntryType::Regular, "lowest"));
    assert_eq!(found["etc/link"], expected(tar::EntryType::Symlink, "a"));
    assert_eq!(found["etc/twin"], expected(tar::EntryType::Link, "etc/a"));
    assert_eq!(found["pipe"].0, tar::EntryType::Fifo);
    assert_eq!(found["new\\nline\\x1b[2J\\xff"].1, "odd");
    assert_eq!(found[&long[2..]].1, "long");
    assert!(found.contains_key("hidden/") && !found.contains_key("hidden/x"), "{found:?}");
    assert!(!found.keys().any(|path| path.starts_with("gone")), "{found:?}");
    assert!(bytes.windows(28).any(|window| window == b"SCHILY.xattr.user.mark=yes\n\0"), "its attribute");
}

#[test]
fn a_huge_sparse_file_gives_a_small_archive() {
    let stack = Stack::new();
    let file = File::create(stack.path("0/huge")).expect("made");
    file.set_len(1 << 40).expect("no blocks");
    std::os::unix::fs::FileExt::write_all_at(&file, b"here", 5 << 30).expect("written");
    let bytes = stack.export();
    assert!(bytes.len() < 1 << 20, "{} bytes", bytes.len());
    let (archive, to) = (stack.path("out.tar"), stack.path("to"));
    fs::write(&archive, bytes).expect("written");
    fs::create_dir(&to).expect("made");
    let status = Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(&to).status().expect("tar runs");
    assert!(status.success());
    let back = File::open(to.join("huge")).expect("it is there");
    assert_eq!(back.metadata().expect("stat").len(), 1 << 40);
    let mut four = [0; 4];
    std::os::unix::fs::FileExt::read_exact_at(&back, &mut four, 5 << 30).expect("read");
    assert_eq!(&four, b"here");
}

#[test]
fn a_tree_that_is_too_deep_is_refused_and_not_followed() {
    let stack = Stack::new();
    let mut dir = File::open(stack.path("0")).expect("open");
    let name = "d".repeat(200);
    for _ in 0..100 {
        nix::sys::stat::mkdirat(&dir, name.as_str(), Mode::S_IRWXU).expect("made");
        dir = fd::open_dir_at(&dir, OsStr::new(&name)).expect("open");
    }
    let refused = stack.layers().export(io::sink()).expect_err("too deep");
    assert!(refused.to_string().contains("nested too deep"), "{refused}");
    let refused = stack.layers().changes(&mut |_, _| Ok(())).expect_err("too deep");
    assert!(refused.to_string().contains("nested too deep"), "{refused}");
}

#[test]
#[ignore = "needs root"]
fn the_upper_layer_archive_records_deletions_as_whiteouts() {
    let stack = Stack::new();
    stack.file("1/etc/gone", "");
    stack.file("1/www/old", "");
    stack.file("0/etc/added", "text");
    stack.whiteout("0/etc/gone");
    stack.opaque("0/www");
    stack.file("0/www/new", "");
    let mut out = Vec::new();
    stack.layers().upper(&mut out).expect("written");
    let mut archive = tar::Archive::new(&out[..]);
    let names: Vec<String> = archive
        .entries()
        .expect("an archive")
        .map(|entry| entry.expect("an entry").path().expect("a path").to_string_lossy().into_owned())
        .collect();
    assert_eq!(names, ["etc/", "etc/added", "etc/.wh.gone", "www/", "www/.wh..wh..opq", "www/new"]);

    stack.file("0/etc/.wh.added", "");
    let error = stack.layers().upper(&mut Vec::new()).expect_err("it would mean something else");
    assert!(error.to_string().contains("/.wh.added cannot be in an image"), "{error}");
}

/// Built layers are stored as directories only, and are archived again to be saved, pushed or sent to another node. If
/// these bytes change, the layers of existing images no longer match their digests.
#[test]
#[ignore = "needs root"]
fn the_bytes_of_a_built_layer_never_change() {
    let stack = Stack::new();
    let long = format!("0/{}/{}", "d".repeat(120), "f".repeat(120));
    for path in ["0/bin/tool", "0/old", "0/late", &long] {
        stack.file(path, path);
    }
    stack.file("0/empty", "");
    stack.whiteout("0/bin/gone");
    stack.opaque("0/www");
    fs::write(stack.path("0").join(OsStr::from_bytes(b"odd\n\xff")), [7; 512]).expect("written");
    File::create(stack.path("0/holes")).and_then(|file| file.set_len(2 << 20)).expect("a sparse file");
    symlink(&long, stack.path("0/link")).expect("made");
    mkfifo(&stack.path("0/pipe"), Mode::S_IRWXU).expect("made");
    mknod(&stack.path("0/null"), SFlag::S_IFCHR, Mode::empty(), makedev(1, 3)).expect("root may");
    mknod(&stack.path("0/socket"), SFlag::S_IFSOCK, Mode::empty(), 0).expect("made");
    for (first, second) in [("0/bin/tool", "0/same"), (&long, "0/z"), ("0/link", "0/link2"), ("0/pipe", "0/pipe2")] {
        fs::hard_link(stack.path(first), stack.path(second)).expect("linked");
    }
    let mut pending = vec![stack.path("0")];
    while let Some(path) = pending.pop() {
        let metadata = path.symlink_metadata().expect("stat");
        lchown(&path, Some(4_000_000_000), Some(8)).expect("root may");
        if !metadata.is_symlink() {
            fs::set_permissions(&path, fs::Permissions::from_mode(0o4751)).expect("changed");
        }
        if metadata.is_dir() {
            pending.extend(fs::read_dir(&path).expect("listed").map(|entry| entry.expect("an entry").path()));
        }
        let seconds = match path.file_name().and_then(OsStr::to_str) {
            Some("old") => -5,
            Some("late") => 1 << 33,
            _ => 1_000_000_000,
        };
        let time = TimeSpec::new(seconds, 123_456_789);
        utimensat(AT_FDCWD, &path, &time, &time, UtimensatFlags::NoFollowSymlink).expect("changed");
    }
    // One archived attribute for each file, because the order of several depends on the file system.
    let capability = [[1, 0, 0, 2, 0, 4, 0, 0].as_slice(), &[0; 12]].concat();
    for (path, name, value) in [
        ("0/bin/tool", "security.capability", &capability[..]),
        ("0/bin/tool", "trusted.note", b"not archived"),
        ("0/pipe", "security.capability", &capability),
        ("0/bin", "user.note", b"two\nlines"),
        ("0/empty", "user.overlay.note", b""),
        (&long, "user.100%", b"not escaped"),
    ] {
        xattr::set(stack.path(path), name, value).expect("set");
    }
    let mut layer = Vec::new();
    let size = stack.layers().upper(&mut layer).expect("written");
    assert_eq!(
        (crate::Digest::of(&layer).hex().as_str(), size),
        ("7605293bb9fe7140efa10765b3a2617dd0c4e72b4cc54538e4fe75f869ee2060", 2_097_928)
    );
}
