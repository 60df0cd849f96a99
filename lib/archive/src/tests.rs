use std::{
    fs::{self, File},
    io::Write,
    os::unix::fs::{MetadataExt, PermissionsExt, symlink},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use nix::sys::stat::Mode;
use tar::{Builder, EntryType, Header};
use tempfile::TempDir;

use super::*;

fn root_of(dir: &Path) -> Root {
    Root::whole(File::open(dir).expect("a directory"))
}

fn strict(dir: &Path) -> Root {
    Root::strict(File::open(dir).expect("a directory"))
}

fn packed(dir: &Path, path: &str) -> Vec<u8> {
    let mut archive = Vec::new();
    pack(&root_of(dir), Path::new(path), false, &mut archive).unwrap_or_else(|error| panic!("{path}: {error}"));
    archive
}

fn copy(path: &str, contents: bool) -> Target {
    Target::Copy { path: path.into(), contents }
}

/// Lists every path below `dir` with its type and content.
fn listing(dir: &Path) -> Vec<String> {
    let mut found = Vec::new();
    let mut left = vec![dir.to_owned()];
    while let Some(path) = left.pop() {
        for entry in fs::read_dir(&path).expect("a directory").flatten() {
            let (path, meta) = (entry.path(), entry.path().symlink_metadata().expect("it is there"));
            let name = path.strip_prefix(dir).expect("below").display().to_string();
            let what = match () {
                () if meta.is_dir() => "/".to_owned(),
                () if meta.is_symlink() => format!(" -> {}", fs::read_link(&path).expect("a link").display()),
                () if meta.is_file() => {
                    format!(" {:o} {}", meta.mode() & 0o7777, fs::read_to_string(&path).expect("text"))
                }
                () => " other".to_owned(),
            };
            found.push(format!("{name}{what}"));
            if meta.is_dir() {
                left.push(path);
            }
        }
    }
    found.sort();
    found
}

/// On other systems, copying a named pipe is an error.
const HAS_PIPES: bool = cfg!(all(target_os = "linux", not(feature = "portable")));

fn source() -> TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    let tree = dir.path().join("tree");
    fs::create_dir_all(tree.join("sub")).expect("made");
    fs::write(tree.join("file"), "words").expect("made");
    fs::set_permissions(tree.join("file"), fs::Permissions::from_mode(0o4751)).expect("ours");
    fs::write(tree.join("sub").join("n".repeat(200)), "long").expect("made");
    symlink("/etc/passwd", tree.join("link")).expect("made");
    if HAS_PIPES {
        nix::unistd::mkfifo(&tree.join("pipe"), Mode::S_IRWXU).expect("made");
    }
    let old = std::time::UNIX_EPOCH + std::time::Duration::from_secs(1_000_000_000);
    for path in ["file", "sub"] {
        File::open(tree.join(path)).expect("it is there").set_modified(old).expect("ours");
    }
    dir
}

fn expected(at: &str) -> Vec<String> {
    let mut lines = vec![
        format!("{at}file 4751 words"),
        format!("{at}link -> /etc/passwd"),
        format!("{at}sub/"),
        format!("{at}sub/{} 644 long", "n".repeat(200)),
    ];
    if HAS_PIPES {
        lines.push(format!("{at}pipe other"));
    }
    let parents: Vec<&str> = at.trim_end_matches('/').split('/').filter(|part| !part.is_empty()).collect();
    lines.extend((1..=parents.len()).map(|count| format!("{}/", parents[..count].join("/"))));
    lines.sort();
    lines
}

#[test]
fn a_tree_comes_out_as_it_went_in() {
    let from = source();
    let archive = packed(from.path(), "tree");
    for (target, at) in [
        (copy("", false), "tree/"),
        (copy("new", false), "new/"),
        (copy("/new/", false), "new/"),
        (copy("there", false), "there/tree/"),
        (copy("there", true), "there/"),
        (Target::Within("there".into()), "there/tree/"),
    ] {
        let to = tempfile::tempdir().expect("a directory");
        let expected = expected(at);
        if expected.contains(&"there/".to_owned()) {
            fs::create_dir(to.path().join("there")).expect("made");
        }
        for _ in ["at first", "and again, over what is there"] {
            unpack(&root_of(to.path()), &target, &archive[..]).unwrap_or_else(|error| panic!("{target:?}: {error}"));
            // On a second run the destination would be an existing directory, which changes the result.
            if target == copy("new", false) || target == copy("/new/", false) {
                break;
            }
        }
        assert_eq!(listing(to.path()), expected, "{target:?}");
        let meta = |path: &str| to.path().join(at).join(path).symlink_metadata().expect("it is there");
        let of = |path: &str| from.path().join("tree").join(path).symlink_metadata().expect("it is there");
        for path in ["file", "sub", "link", "pipe"].into_iter().filter(|path| HAS_PIPES || *path != "pipe") {
            let (here, there) = (meta(path), of(path));
            assert_eq!((here.uid(), here.gid(), here.mtime()), (there.uid(), there.gid(), there.mtime()), "{path}");
            assert_eq!(here.mode(), there.mode(), "{path}");
        }
    }
}

#[test]
#[cfg(feature = "portable")]
fn a_named_pipe_is_refused_with_the_reason() {
    let from = tempfile::tempdir().expect("a directory");
    nix::unistd::mkfifo(&from.path().join("pipe"), Mode::S_IRWXU).expect("made");
    let to = tempfile::tempdir().expect("a directory");
    let refused = unpack(&root_of(to.path()), &copy("", false), &packed(from.path(), "pipe")[..]).expect_err("a pipe");
    let why = std::error::Error::source(&refused).map(ToString::to_string).unwrap_or_default();
    assert!(why.contains("on Linux only"), "{refused}: {why}");
}

#[test]
fn one_file_goes_where_cp_would_put_it() {
    let from = source();
    let archive = packed(from.path(), "/tree/file");
    let to = tempfile::tempdir().expect("a directory");
    fs::create_dir_all(to.path().join("a/taken")).expect("made");
    fs::write(to.path().join("old"), "old").expect("made");
    let put = |path: &str| unpack(&root_of(to.path()), &copy(path, false), &archive[..]);
    put("a").expect("into a directory");
    put("a/other").expect("under a new name");
    put("old").expect("over what is there");
    assert!(matches!(put("b/"), Err(TreeError::NoDirectory(_))));
    assert!(matches!(put("no/where"), Err(TreeError::NoDirectory(_))));
    assert!(matches!(put("old/"), Err(TreeError::NoDirectory(_))));
    assert_eq!(listing(to.path()), ["a/", "a/file 4751 words", "a/other 4751 words", "a/taken/", "old 4751 words"]);

    let tree = packed(from.path(), "tree");
    let error = unpack(&root_of(to.path()), &copy("old", false), &tree[..]);
    assert!(matches!(error, Err(TreeError::OntoFile(_))), "{error:?}");
    fs::create_dir(to.path().join("a/file2")).expect("made");
    let error = unpack(&root_of(to.path()), &Target::Within("a".into()), &archive_of(&[("file2", "x")])[..]);
    assert!(matches!(error, Err(TreeError::OntoDirectory(_))), "{error:?}");
    let error = unpack(&root_of(to.path()), &Target::Within("none".into()), &archive[..]);
    assert!(matches!(error, Err(TreeError::NoDirectory(_))), "{error:?}");
}

#[test]
fn kernel_generated_files_are_copied_as_read() {
    let to = tempfile::tempdir().expect("a directory");
    for path in ["/proc/filesystems", "/sys/class/net/lo/mtu"] {
        assert_ne!(fs::metadata(path).expect("there").len(), fs::read(path).expect("readable").len() as u64, "{path}");
        let archive = packed(Path::new("/"), path);
        unpack(&root_of(to.path()), &copy("copy", false), &*archive).expect("unpacked");
        assert_eq!(fs::read(to.path().join("copy")).expect("there"), fs::read(path).expect("readable"), "{path}");
    }
}

#[test]
fn what_is_not_there_or_no_file_cannot_be_packed() {
    let from = source();
    let pack = |path: &str, follow| pack(&root_of(from.path()), Path::new(path), follow, std::io::sink());
    assert!(matches!(pack("none", false), Err(TreeError::NotFound(_))));
    let deep: PathBuf = std::iter::repeat_n("d", MAX_DEPTH + 2).collect();
    fs::create_dir_all(from.path().join("deep").join(deep)).expect("made");
    let mut archive = Vec::new();
    let result = super::pack(&root_of(from.path()), Path::new("deep"), false, &mut archive);
    assert!(matches!(result, Err(TreeError::TooDeep(_))), "{result:?}");
    let to = tempfile::tempdir().expect("a directory");
    assert!(unpack(&root_of(to.path()), &copy("", false), &archive[..]).is_err(), "half of it does not look whole");
    assert!(matches!(pack("tree/file/", false), Err(TreeError::NotADirectory(_))));
    assert!(pack("../../../tree/file", false).is_ok(), "as above the root of a file system");
    // The symlink points to /etc/passwd inside the root, which does not exist.
    assert!(matches!(pack("tree/link", true), Err(TreeError::NotFound(_))));
    assert!(pack("tree/link", false).is_ok());
    let _socket = std::os::unix::net::UnixListener::bind(from.path().join("tree/socket")).expect("a socket");
    assert_eq!(pack("tree", false).expect("the rest").words().expect("words"), "left out: 0 devices, 1 sockets");
    assert!(matches!(pack("tree/socket", false), Err(TreeError::Unfit(_))));
}

/// Builds an archive without validating the entries' names.
fn raw(entries: &[(EntryType, &str, &str)]) -> Vec<u8> {
    let mut archive = Builder::new(Vec::new());
    for (kind, name, rest) in entries {
        let mut header = Header::new_gnu();
        header.set_entry_type(*kind);
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        let content = if *kind == EntryType::Regular { rest.as_bytes() } else { b"" };
        if *kind == EntryType::Symlink || *kind == EntryType::Link {
            header.as_old_mut().linkname[..rest.len()].copy_from_slice(rest.as_bytes());
        }
        header.set_size(content.len() as u64);
        header.set_cksum();
        archive.append(&header, content).expect("in memory");
    }
    archive.into_inner().expect("in memory")
}

fn archive_of(files: &[(&str, &str)]) -> Vec<u8> {
    raw(&files.iter().map(|(name, text)| (EntryType::Regular, *name, *text)).collect::<Vec<_>>())
}

#[test]
fn no_archive_leads_out_of_its_root() {
    use EntryType::{Char, Directory, Link, Regular, Symlink};
    let outside = tempfile::tempdir().expect("a directory");
    fs::write(outside.path().join("secret"), "secret").expect("made");
    let away = outside.path().display().to_string();
    let secret = format!("{away}/secret");
    let attempts: Vec<Vec<(EntryType, &str, &str)>> = vec![
        vec![(Regular, "../x", "x")],
        vec![(Directory, "d", ""), (Regular, "d/../../x", "x")],
        vec![(Symlink, "d", &away), (Regular, "d/x", "x")],
        vec![(Directory, "d", ""), (Symlink, "d/l", &away), (Regular, "d/l/x", "x")],
        vec![(Directory, "d", ""), (Symlink, "d/l", &away), (Directory, "d/l", ""), (Regular, "d/l/x", "x")],
        vec![(Directory, "d", ""), (Symlink, "d/l", ".."), (Regular, "d/l/../../../x", "x")],
        vec![(Directory, "d", ""), (Link, "d/x", &secret)],
        vec![(Directory, "d", ""), (Symlink, "d/l", &away), (Link, "d/x", "d/l/secret")],
        vec![(Char, "d", "")],
    ];
    for entries in &attempts {
        let to = tempfile::tempdir().expect("a directory");
        let inner = to.path().join("inner");
        for target in [copy("", false), copy("new", false), Target::Within("".into())] {
            fs::create_dir_all(&inner).expect("made");
            let result = unpack(&strict(&inner), &target, &raw(entries)[..]);
            assert!(result.is_err(), "{entries:?} into {target:?}");
            // Followed symlinks stay inside the root, so whatever is created there is harmless.
            let _ = unpack(&root_of(&inner), &target, &raw(entries)[..]);
            assert_eq!(listing(outside.path()), ["secret 644 secret"], "{entries:?}");
            let above: Vec<PathBuf> =
                fs::read_dir(to.path()).expect("ours").flatten().map(|entry| entry.path()).collect();
            assert!(above.len() == 1 && above[0] == inner, "{entries:?}");
            fs::remove_dir_all(&inner).expect("ours");
        }
    }
    // An entry outside the copied one, or an empty archive.
    let to = tempfile::tempdir().expect("a directory");
    for archive in [archive_of(&[("a", "1"), ("b", "2")]), raw(&[]), archive_of(&[("a/b", "1")])] {
        let error = unpack(&strict(to.path()), &copy("new", false), &archive[..]);
        assert!(matches!(error, Err(TreeError::Archive(_))), "{error:?}");
    }
    let mut cut = archive_of(&[("a", "123")]);
    cut.truncate(600);
    let error = unpack(&strict(to.path()), &copy("new", false), &cut[..]);
    assert!(matches!(error, Err(TreeError::BrokenOff(_) | TreeError::Archive(_))), "{error:?}");
}

#[test]
#[ignore = "needs root"]
fn entry_names_are_relative_to_the_destination() {
    use EntryType::{Directory, Link, Regular, Symlink};
    let entries = [
        (Directory, "/", ""),
        (Directory, "/etc", ""),
        (Regular, "/etc/one", "1"),
        (Link, "./etc/same", "/etc/one"),
        (Regular, "etc/../srv/two", "2"),
        (Symlink, "lib", "srv"),
        (Regular, "lib/three", "3"),
    ];
    let to = tempfile::tempdir().expect("a directory");
    fs::create_dir(to.path().join("into")).expect("made");
    unpack(&root_of(to.path()), &Target::Within("into".into()), &raw(&entries)[..]).expect("all of it");
    let read = |name: &str| fs::read_to_string(to.path().join("into").join(name)).expect(name);
    assert_eq!([read("etc/one"), read("etc/same"), read("srv/two"), read("srv/three")], ["1", "1", "2", "3"]);
    assert_eq!(fs::read_dir(to.path()).expect("ours").count(), 1, "nothing is beside it");
    let mode = fs::metadata(to.path().join("into/srv")).expect("made").permissions().mode();
    assert_eq!(mode & 0o7777, 0o755, "it was left out");

    let to = tempfile::tempdir().expect("a directory");
    unpack(&strict(to.path()), &copy("new", false), &raw(&entries[1..4])[..]).expect("all of it");
    assert_eq!(fs::read_to_string(to.path().join("new/same")).expect("made"), "1");
}

/// The tree's owner keeps swapping a directory with a symlink to the outside, as fast as possible.
#[test]
#[ignore = "needs root"]
fn swapping_directories_for_symlinks_cannot_escape_the_root() {
    let outside = tempfile::tempdir().expect("a directory");
    fs::write(outside.path().join("file"), "secret").expect("made");
    let tree = tempfile::tempdir().expect("a directory");
    fs::create_dir_all(tree.path().join("d/real")).expect("made");
    fs::write(tree.path().join("d/real/file"), "plain").expect("made");
    let stop = Arc::new(AtomicBool::new(false));
    let swapper = {
        let (stop, dir, away) = (stop.clone(), tree.path().join("d"), outside.path().to_owned());
        std::thread::spawn(move || {
            symlink(&away, dir.join("link")).expect("made");
            let mut swaps = 0u64;
            while !stop.load(Ordering::Relaxed) {
                let flag = nix::fcntl::RenameFlags::RENAME_EXCHANGE;
                let at = nix::fcntl::AT_FDCWD;
                nix::fcntl::renameat2(at, &dir.join("real"), at, &dir.join("link"), flag).expect("both are there");
                swaps += 1;
            }
            swaps
        })
    };
    let archive = raw(&[
        (EntryType::Directory, "d", ""),
        (EntryType::Directory, "d/real", ""),
        (EntryType::Regular, "d/real/new", "x"),
    ]);
    for _ in 0..2_000 {
        for root in [root_of(tree.path()), strict(tree.path())] {
            let _ = unpack(&root, &Target::Within("".into()), &archive[..]);
            let mut packed = Vec::new();
            // It may find the symlink instead of the directory, or briefly neither.
            let _ = pack(&root, Path::new("d"), false, &mut packed);
            let _ = pack(&root, Path::new("d/real/file"), true, &mut packed);
            assert!(!packed.windows(6).any(|words| words == b"secret"), "it got out");
        }
    }
    stop.store(true, Ordering::Relaxed);
    assert!(swapper.join().expect("a thread") > 100);
    assert_eq!(listing(outside.path()), ["file 644 secret"]);
}

#[test]
fn a_file_that_changes_its_size_meanwhile_spoils_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("log");
    fs::write(&path, vec![b'a'; 1 << 20]).expect("made");
    struct Growing<'a>(&'a Path, Vec<u8>, bool);
    impl Write for Growing<'_> {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            // Truncate the file as soon as the header is written.
            if !std::mem::replace(&mut self.2, true) {
                File::options().write(true).open(self.0)?.set_len(1000)?;
            }
            self.1.extend_from_slice(bytes);
            Ok(bytes.len())
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    let mut growing = Growing(&path, Vec::new(), false);
    pack(&root_of(dir.path()), Path::new("log"), false, &mut growing).expect("packed");
    let to = tempfile::tempdir().expect("a directory");
    unpack(&root_of(to.path()), &copy("", false), &growing.1[..]).expect("whole");
    assert_eq!(fs::metadata(to.path().join("log")).expect("made").len(), 1 << 20);
}

#[test]
#[cfg(all(target_os = "linux", not(feature = "portable")))]
fn a_copy_replaces_only_if_asked_and_never_writes_through_a_symlink() {
    let (from, to, outside) = (source(), tempfile::tempdir().expect("made"), tempfile::tempdir().expect("made"));
    let copy = |replaces| {
        let (from, to) = (File::open(from.path().join("tree"))?, File::open(to.path())?);
        Copier { replaces, ..Copier::PRESERVING }.copy_contents(from, to)
    };
    symlink(outside.path().join("file"), to.path().join("file")).expect("made");
    symlink(outside.path(), to.path().join("sub")).expect("made");
    assert_eq!(copy(false).expect_err("it exists").kind(), std::io::ErrorKind::AlreadyExists);
    assert_eq!(copy(true).expect_err("a symlink").to_string(), "sub is in the way: it exists and is not a directory");
    fs::remove_file(to.path().join("sub")).expect("ours");
    copy(true).expect("copied");
    assert_eq!(listing(to.path()), expected(""));
    assert!(listing(outside.path()).is_empty());
}
