//! For the Dockerfiles in `tests/dockerfiles`, `rctl build` gives the same result as Debian's docker.io: files, modes,
//! owners and settings.
//!
//! Debian 12's BuildKit differs from current ones in two cases, which `images::files` tests instead: it does not apply
//! `--chmod` to the directories that a step creates, and `COPY --from` omits named pipes.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    io::Read,
    os::unix::fs::{PermissionsExt, symlink},
    path::Path,
    process::Command,
};

use roster_tests::{
    cluster::{Cluster, repository},
    dockerd::{self, Dockerd},
    drive::Rctl,
};
use roster_util::testing::skip;

/// Debian's client, which can build with BuildKit without a plugin. `tests/tools.sh` unpacks it there.
const CLIENT: &str = "target/tools/debian/usr/bin/docker";

/// Number of bytes of a file to show in a difference.
const SHOWN: usize = 40;
/// Paths that belong to every container, not to the image.
const MADE: [&str; 8] =
    ["dev", "proc", "sys", ".dockerenv", "etc/hosts", "etc/hostname", "etc/resolv.conf", "etc/mtab"];

type Tree = BTreeMap<String, (u32, u64, u64, String, String)>;

#[test]
#[ignore = "needs root"]
fn images_are_as_docker_builds_them() {
    let client = repository().join(CLIENT);
    if !dockerd::is_installed() || !client.exists() {
        return skip("needs Debian's docker.io");
    }
    let (cluster, docker) = (Cluster::start(), Dockerd::start().expect("dockerd"));
    let directory = tempfile::tempdir().expect("a directory");
    let file = |name: &str| directory.path().join(name);
    let hello = file("../hello-for-docker.tar");
    let made = Command::new(repository().join("deploy/hello/build")).arg(&hello).status().expect("a shell");
    assert!(made.success(), "deploy/hello/build failed: {made}");
    docker.call(&["load", "--input", &hello.to_string_lossy()]).expect("loaded");
    fs::remove_file(&hello).expect("removed");

    let context = file("context");
    fill(&context);
    let mut dockerfiles: Vec<_> = fs::read_dir(repository().join("tests/dockerfiles"))
        .expect("there")
        .map(|entry| entry.expect("an entry").path())
        .collect();
    dockerfiles.sort();
    let mut differences = Vec::new();
    for dockerfile in dockerfiles {
        let name = dockerfile.file_name().expect("a name").to_string_lossy().into_owned();
        let (dockerfile, context) = (dockerfile.to_string_lossy().into_owned(), context.to_string_lossy().into_owned());
        let build = ["build", "-q", "--network=none", "-t", "theirs", "-f", &dockerfile, &context];
        let built =
            docker.command(&client.to_string_lossy()).env("DOCKER_BUILDKIT", "1").args(build).output().expect("docker");
        assert!(built.status.success(), "{name}: {}", String::from_utf8_lossy(&built.stderr));
        cluster.ok(&["build", "-q", "-t", "ours", "-f", &dockerfile, &context]);
        let archive = file("ours.tar").to_string_lossy().into_owned();
        cluster.ok(&["image", "save", "-o", &archive, "ours"]);
        docker.call(&["load", "--input", &archive]).expect("docker takes what rctl saves");
        let (theirs, ours) = (tree(&docker, "theirs", directory.path()), tree(&docker, "ours", directory.path()));
        let paths: BTreeSet<&String> = theirs.keys().chain(ours.keys()).collect();
        let entries = paths.into_iter().map(|path| (path, ours.get(path), theirs.get(path)));
        let unlike = entries.filter(|(_, ours, theirs)| ours != theirs);
        differences.extend(unlike.map(|(path, ours, theirs)| format!("{name}: {path}: {ours:?}, not {theirs:?}")));
        let (ours, theirs) = (settings(&docker, "ours"), settings(&docker, "theirs"));
        if ours != theirs {
            differences.push(format!("{name}: {ours:#}, not {theirs:#}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    drop(docker);
    cluster.down();
}

/// Creates the files that the Dockerfiles copy.
fn fill(context: &Path) {
    let files = [
        ("a.txt", 0o4755),
        ("dir/b", 0o600),
        ("dir/sub/c", 0o644),
        ("nested/sub/c", 0o640),
        ("nested/sub/d", 0o755),
        ("nested/.hidden", 0o644),
        ("skipped.log", 0o644),
        ("nested/sub/skipped.log", 0o644),
        ("nested/kept.log", 0o644),
        ("links/file", 0o644),
    ];
    for (name, mode) in files {
        let path = context.join(name);
        fs::create_dir_all(path.parent().expect("in the directory")).expect("made");
        fs::write(&path, name).expect("written");
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("set");
    }
    fs::create_dir(context.join("empty")).expect("made");
    for (dir, mode) in [("dir", 0o750), ("nested/sub", 0o2775), ("empty", 0o700)] {
        fs::set_permissions(context.join(dir), fs::Permissions::from_mode(mode)).expect("set");
    }
    fs::write(context.join(".dockerignore"), "**/*.log\n!nested/kept.log\n").expect("written");
    for (target, link) in
        [("a.txt", "link"), ("file", "links/near"), ("/etc/passwd", "links/far"), ("none", "links/dead")]
    {
        symlink(target, context.join(link)).expect("linked");
    }
    let tar = |arguments: &[&str]| {
        let packed = Command::new("tar").current_dir(context).args(arguments).status().expect("tar");
        assert!(packed.success(), "{arguments:?}: {packed}");
    };
    tar(&["czf", "packed.tar.gz", "dir"]);
    tar(&["cJf", "packed.tar.xz", "dir"]);
    tar(&["cjf", "packed.tar.bz2", "links"]);
    tar(&["cf", "owned.tar", "--owner=ann:12", "--group=staff:34", "--mode=u+s", "dir", "nested"]);
}

/// Mode, owner, link target and content of an image's files, by path.
fn tree(docker: &Dockerd, image: &str, directory: &Path) -> Tree {
    let container = docker.call(&["create", "--network=none", image, "x"]).expect("created");
    let archive = directory.join("tree.tar");
    docker.call(&["export", "-o", &archive.to_string_lossy(), container.trim()]).expect("exported");
    docker.call(&["rm", container.trim()]).expect("removed");
    let mut archive = tar::Archive::new(fs::File::open(archive).expect("there"));
    let mut tree = Tree::new();
    for entry in archive.entries().expect("an archive") {
        let mut entry = entry.expect("an entry");
        let path = entry.path().expect("a path").to_string_lossy().trim_end_matches('/').to_owned();
        // Also skip them where one image's files are copied into another.
        let inner = path.strip_prefix("all/").unwrap_or(&path);
        if MADE.iter().any(|made| inner == *made || inner.starts_with(&format!("{made}/"))) {
            continue;
        }
        let link =
            entry.link_name().expect("a link").map(|link| link.to_string_lossy().into_owned()).unwrap_or_default();
        let mut content = Vec::new();
        entry.read_to_end(&mut content).expect("content");
        let header = entry.header();
        let (uid, gid) = (header.uid().expect("a number"), header.gid().expect("a number"));
        let mut hasher = DefaultHasher::new();
        content.hash(&mut hasher);
        let shown = String::from_utf8_lossy(&content[..content.len().min(SHOWN)]).into_owned();
        let content = format!("{shown:?}… {} bytes, {:x}", content.len(), hasher.finish());
        tree.insert(path, (header.mode().expect("a mode"), uid, gid, link, content));
    }
    tree
}

/// The image's configuration, without fields that depend only on the build time or the builder.
fn settings(docker: &Dockerd, image: &str) -> serde_json::Value {
    let text = docker.call(&["image", "inspect", "--format={{json .Config}}", image]).expect("inspected");
    let mut settings: serde_json::Value = serde_json::from_str(&text).expect("JSON");
    let fields = settings.as_object_mut().expect("an object");
    for of_builder in ["ArgsEscaped", "Hostname", "Image"] {
        fields.remove(of_builder);
    }
    fields.retain(|_, value| !value.is_null() && *value != "" && *value != false && *value != serde_json::json!({}));
    settings
}
