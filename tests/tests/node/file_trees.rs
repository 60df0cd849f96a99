//! The bytes of sent files.

use std::{
    fs::{self, File, Permissions},
    os::unix::fs::{FileExt, PermissionsExt, lchown, symlink},
    path::Path,
    time::{Duration, SystemTime},
};

use nix::{sys::stat::Mode, unistd::mkfifo};
use roster_tests::{cluster::Cluster, drive::Rctl};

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

/// A spec names sent files by their image's ID. If the same files gave other bytes, applying an unchanged project with a
/// newer rctl would replace its containers.
#[test]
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
