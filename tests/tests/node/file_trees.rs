//! Sends one tree through everything that copies, archives or extracts files, and checks what each path loses.

use std::{
    fs::{self, File, Permissions},
    os::unix::fs::{FileExt, FileTypeExt, MetadataExt, PermissionsExt, lchown, symlink},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, SystemTime},
};

use nix::{sys::stat::Mode, unistd::mkfifo};
use roster_tests::{
    cluster::{Cluster, bin},
    drive::{Rctl, pid},
};
use serde_json::json;

use self::Loss::{Attributes, Capabilities, HardLinks, Holes, Owners, Pipes, Times};

/// No path may lose contents, modes or symlinks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Loss {
    HardLinks,
    Holes,
    Attributes,
    Capabilities,
    Pipes,
    Owners,
    Times,
}

const EXPECTED: &[(&str, &[Loss])] = &[
    ("export, GNU tar", &[]),
    ("export, image import", &[]),
    ("commit, layer unpacking", &[Holes]),
    ("cp from a container", &[HardLinks, Holes, Attributes, Capabilities]),
    ("cp into a container", &[HardLinks, Holes, Attributes, Capabilities]),
    ("cp of an archive", &[Attributes, Capabilities]),
    ("populating a volume", &[]),
    ("volume export, volume import", &[]),
    ("tmpfs copy-up", &[]),
    ("COPY", &[HardLinks, Holes, Attributes, Capabilities, Pipes, Owners]),
    ("COPY --from", &[]),
    ("ADD of an archive", &[Attributes, Capabilities]),
    ("sent files", &[HardLinks, Holes, Attributes, Capabilities, Pipes, Times]),
];

const SLEEPER: &str = "command: sleep inf, init: true, network_mode: none, stop_grace_period: 1s";
const MODIFIED: u64 = 1_000_000_000;
const HOLE: u64 = 2 << 20;
/// The kernel's `vfs_cap_data` for `cap_net_bind_service=ep`.
const CAPABILITY: [u8; 20] = [1, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

fn create_tree(tree: &Path) {
    let at = |name: &str| tree.join(name);
    fs::create_dir_all(at("sub")).unwrap();
    fs::write(at("file"), "text").unwrap();
    fs::hard_link(at("file"), at("sub/same")).unwrap();
    symlink("../file", at("sub/symlink")).unwrap();
    mkfifo(&at("pipe"), Mode::empty()).unwrap();
    let sparse = File::create(at("sparse")).unwrap();
    sparse.write_all_at(b"data", HOLE).unwrap();
    sparse.set_len(2 * HOLE).unwrap();
    for (name, mode) in [("", 0o755), ("sub", 0o2750), ("file", 0o4751), ("sparse", 0o600), ("pipe", 0o666)] {
        lchown(at(name), Some(7), Some(8)).unwrap();
        fs::set_permissions(at(name), Permissions::from_mode(mode)).unwrap();
    }
    xattr::set(at("file"), "user.note", b"kept").unwrap();
    xattr::set(at("file"), "security.capability", &CAPABILITY).unwrap();
    for name in ["file", "sub"] {
        File::open(at(name)).unwrap().set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(MODIFIED)).unwrap();
    }
}

/// Compares a copy with the result of [`create_tree`].
fn losses(what: &str, tree: &Path) -> Vec<Loss> {
    let stat =
        |name: &str| tree.join(name).symlink_metadata().unwrap_or_else(|error| panic!("{what}: {name}: {error}"));
    let attribute = |name: &str| xattr::get(tree.join("file"), name).unwrap();
    assert_eq!(["sub", "file", "sparse"].map(|name| stat(name).mode() & 0o7777), [0o2750, 0o4751, 0o600], "{what}");
    assert_eq!(fs::read_link(tree.join("sub/symlink")).unwrap(), Path::new("../file"), "{what}");
    assert_eq!(["file", "sub/same"].map(|name| fs::read(tree.join(name)).unwrap()), [b"text"; 2], "{what}");
    let mut sparse = vec![0; 2 * HOLE as usize];
    sparse[HOLE as usize..][..4].copy_from_slice(b"data");
    assert!(fs::read(tree.join("sparse")).unwrap() == sparse, "{what}: the sparse file's content");
    let pipe = tree.join("pipe").symlink_metadata().ok();
    assert!(pipe.iter().all(|pipe| pipe.file_type().is_fifo() && pipe.mode() & 0o7777 == 0o666), "{what}: {pipe:?}");
    let kept = [
        (HardLinks, stat("file").ino() == stat("sub/same").ino()),
        (Holes, stat("sparse").blocks() * 512 < HOLE),
        (Attributes, attribute("user.note").is_some_and(|value| value == b"kept")),
        (Capabilities, attribute("security.capability").is_some_and(|value| value == CAPABILITY)),
        (Pipes, pipe.is_some()),
        (Owners, ["file", "sub"].map(stat).iter().all(|stat| (stat.uid(), stat.gid()) == (7, 8))),
        (Times, ["file", "sub"].map(stat).iter().all(|stat| stat.mtime() == MODIFIED.cast_signed())),
    ];
    kept.into_iter().filter(|(_, is_kept)| !is_kept).map(|(loss, _)| loss).collect()
}

#[track_caller]
fn run(command: &mut Command) {
    assert!(command.stdin(Stdio::null()).status().unwrap().success(), "{command:?}");
}

/// The root directory of the service's container.
fn root(cluster: &Cluster, service: &str) -> PathBuf {
    format!("/proc/{}/root", pid(&cluster.json(&["ps", service, "-o", "json"])[0])).into()
}

/// A container of `roster-runtime` with a copy of `/tree` on a tmpfs. The agent never asks for one.
struct CopiedUp<'a>(&'a Path);

impl<'a> CopiedUp<'a> {
    /// The bundle has its files in `rootfs`.
    fn create(bundle: &'a Path) -> Self {
        let config = json!({
            "ociVersion": "1.0.2",
            "root": {"path": "rootfs"},
            "process": {"args": ["/bin/sh"], "cwd": "/", "user": {"uid": 0, "gid": 0}},
            "mounts": [
                {"destination": "/proc", "type": "proc", "source": "proc"},
                {"destination": "/tree", "type": "tmpfs", "source": "tmpfs", "options": ["tmpcopyup"]},
            ],
            "linux": {
                "namespaces": [{"type": "mount"}, {"type": "pid"}, {"type": "network"}],
                // The default is below a shared cgroup, which would stay on the host.
                "cgroupsPath": format!("/roster-copy-up-{}", roster_util::testing::unique_id()),
            },
        });
        fs::write(bundle.join("config.json"), config.to_string()).unwrap();
        let container = Self(bundle);
        run(&mut container.runtime(&["create", "--pid-file", "pid"]));
        container
    }

    fn runtime(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(bin("roster-runtime"));
        command.current_dir(self.0).arg("--root").arg(self.0.join("state")).args(arguments);
        command.arg(format!("copy-up-{}", std::process::id()));
        command
    }

    fn tree(&self) -> PathBuf {
        format!("/proc/{}/root/tree", fs::read_to_string(self.0.join("pid")).unwrap().trim()).into()
    }
}

impl Drop for CopiedUp<'_> {
    fn drop(&mut self) {
        let deleted = self.runtime(&["delete", "--force"]).status();
        assert!(deleted.is_ok_and(|status| status.success()) || std::thread::panicking());
    }
}

#[test]
#[ignore = "needs root"]
fn each_path_loses_only_what_the_table_says() {
    let (cluster, directory) = (Cluster::start(), tempfile::tempdir().unwrap());
    let at = |name: &str| directory.path().join(name).to_string_lossy().into_owned();
    let source = format!("name: t\nservices:\n  source: {{image: roster-hello, {SLEEPER}}}\n");
    cluster.apply(&source);
    create_tree(&root(&cluster, "source").join("tree"));
    create_tree(at("context/tree").as_ref());
    run(Command::new("tar").args(["-cS", "--xattrs", "-f", &at("context/tree.tar"), "-C", &at("context/tree"), "."]));

    cluster.ok(&["export", "source", "-o", &at("export.tar")]);
    cluster.ok(&["image", "import", &at("export.tar"), "imported"]);
    cluster.ok(&["commit", "source", "committed"]);
    fs::create_dir_all(at("bundle/rootfs")).unwrap();
    let extract = ["-xp", "--xattrs", "--xattrs-include=*", "-f", &at("export.tar"), "-C", &at("bundle/rootfs")];
    run(Command::new("tar").args(extract));
    let bundle = directory.path().join("bundle");
    let copied_up = CopiedUp::create(&bundle);

    cluster.ok(&["cp", "source:/tree", &at("copied")]);
    cluster.ok(&["cp", &at("context/tree"), "source:/copied"]);
    cluster.ok(&["exec", "source", "mkdir", "/extracted"]);
    let archive = File::open(at("context/tree.tar")).unwrap();
    assert!(cluster.rctl_command(&["cp", "-", "source:/extracted"]).stdin(archive).status().unwrap().success());

    let steps = "FROM roster-hello\nCOPY tree /copied\nCOPY --from=imported /tree /from\nADD tree.tar /added\n";
    fs::write(at("context/Dockerfile"), steps).unwrap();
    cluster.ok(&["build", &at("context"), "-t", "built"]);

    let apply = |more: &str| {
        let file = format!(
            "{source}  imported: {{image: imported, {SLEEPER}}}
  committed: {{image: committed, {SLEEPER}}}
  populated: {{image: imported, {SLEEPER}, volumes: ['populated:/tree']}}
  built: {{image: built, {SLEEPER}, volumes: ['./context/tree:/sent'{more}]}}
volumes: {{populated: , restored: }}
x-send: true\n"
        );
        fs::write(at("compose.yaml"), file).unwrap();
        cluster.ok(&["apply", "--yes", "--timeout=60s", "--settle=1s", &at("compose.yaml")]);
    };
    apply("");
    cluster.ok(&["volume", "export", "t_populated", "-o", &at("volume.tar")]);
    cluster.ok(&["volume", "import", "t_restored", &at("volume.tar")]);
    apply(", 'restored:/restored'");

    let inside = |service: &str, path: &str| root(&cluster, service).join(path);
    let found = [
        ("export, GNU tar", bundle.join("rootfs/tree")),
        ("export, image import", inside("imported", "tree")),
        ("commit, layer unpacking", inside("committed", "tree")),
        ("cp from a container", at("copied").into()),
        ("cp into a container", inside("source", "copied")),
        ("cp of an archive", inside("source", "extracted")),
        ("populating a volume", inside("populated", "tree")),
        ("volume export, volume import", inside("built", "restored")),
        ("tmpfs copy-up", copied_up.tree()),
        ("COPY", inside("built", "copied")),
        ("COPY --from", inside("built", "from")),
        ("ADD of an archive", inside("built", "added")),
        ("sent files", inside("built", "sent")),
    ]
    .map(|(what, tree)| (what, losses(what, &tree)));
    // A tmpfs has `user.*` attributes only since Linux 6.6.
    let tmpfs_has_attributes = xattr::set(copied_up.tree(), "user.probe", b"").is_ok();
    let expected = EXPECTED.iter().map(|(what, losses)| match *what {
        "tmpfs copy-up" if !tmpfs_has_attributes => (*what, vec![Attributes]),
        _ => (*what, losses.to_vec()),
    });
    assert_eq!(found.to_vec(), expected.collect::<Vec<_>>());
    cluster.ok(&["rm", "--volumes", "--force", "t"]);
    cluster.ok(&["volume", "rm", "t_restored"]);
    cluster.down();
}

/// Removal moves deep directories up, which overlayfs refuses for those of lower layers.
#[test]
#[ignore = "needs root"]
fn an_added_file_replaces_a_deep_directory_of_an_earlier_layer() {
    let (cluster, directory) = (Cluster::start(), tempfile::tempdir().unwrap());
    fs::write(directory.path().join("d"), "text").unwrap();
    run(Command::new("tar").current_dir(&directory).args(["-cf", "d.tar", "d"]));
    let steps = format!("FROM roster-hello\nRUN mkdir -p {}\nADD d.tar /\nRUN test -f /d\n", "/d".repeat(40));
    fs::write(directory.path().join("Dockerfile"), steps).unwrap();
    cluster.ok(&["build", &directory.path().to_string_lossy()]);
    cluster.down();
}

/// A spec names sent files by their image's ID. If the same files gave other bytes, applying an unchanged project with a
/// newer rctl would replace its containers.
#[test]
#[ignore = "needs root"]
fn the_image_of_sent_files_never_changes() {
    let (cluster, directory) = (Cluster::start(), tempfile::tempdir().unwrap());
    let (tree, long) = (directory.path().join("tree"), "n".repeat(120));
    create_tree(&tree);
    symlink(&long, tree.join(&long)).unwrap();
    for name in ["sub/symlink", &long] {
        lchown(tree.join(name), Some(9), Some(10)).unwrap();
    }
    let file = directory.path().join("compose.yaml");
    let service = format!("{{image: roster-hello, {SLEEPER}, volumes: ['./tree:/sent']}}");
    fs::write(&file, format!("name: t\nx-send: true\nservices:\n  web: {service}\n")).unwrap();
    cluster.ok(&["apply", "--timeout=60s", "--settle=1s", &file.to_string_lossy()]);
    let images = cluster.ok(&["image", "ls", "-o", "json"]);
    assert!(images.contains("sha256:72d432740c886f5c98b7bd4ecd435c0377c0c502d354b588918cea26f1798a40"), "{images}");
    cluster.down();
}
