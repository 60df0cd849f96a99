//! Volumes: in directories of the node and on other file systems.

use std::{
    fs::{self, File},
    io::Cursor,
    os::unix::fs::{FileExt, MetadataExt, PermissionsExt, chown, symlink},
    path::Path,
    sync::Arc,
};

use oci_spec::image::ConfigBuilder;
use roster_agent_containers::{
    Exit,
    linux::{ImportMode, LinuxConfig, LinuxRuntime, VolumeError, WantedVolume, bundle::Network, containers::RootImage},
};
use roster_agent_image::ImageStore;
use roster_agent_network::NetworkConfig;
use roster_model::{
    assignment::Assignment,
    spec::{FileSystem, Mount, TaskSpec},
};

use crate::harness::{Host, assignment, sh, task};

const ADD: ImportMode = ImportMode::Add { mounted_by: None };

fn volume(name: Option<&str>, target: &str) -> Mount {
    let name = name.map(|name| name.parse().expect("a name"));
    Mount::volume(name, target.into())
}

fn with(mounts: Vec<Mount>, script: &str) -> TaskSpec {
    TaskSpec { mounts, ..sh(script) }
}

/// Lists the volume mount points on the host.
fn mounted(host: &Host) -> Vec<String> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").expect("mountinfo");
    let places = mounts.lines().filter_map(|line| line.split(' ').nth(4));
    let own = host.dir.path().to_str().expect("UTF-8");
    places.filter(|place| place.starts_with(own) && place.contains("volumes")).map(str::to_owned).collect()
}

fn wanted(name: &str, file_system: Option<FileSystem>) -> WantedVolume {
    WantedVolume { name: name.parse().expect("a name"), file_system, identity: None }
}

impl Host {
    /// Runs a container whose volumes are first mounted from the given file systems.
    async fn run_on(&self, name: &str, spec: TaskSpec, volumes: &[(&str, FileSystem)]) -> Result<String, String> {
        let volumes = volumes.iter().map(|(name, mounted)| (name.parse().expect("a name"), mounted.clone())).collect();
        let assignment = Assignment { volumes, ..assignment(name, spec) };
        let image = RootImage { config: &self.image, layers: &self.layers, sent_layers: &[] };
        self.containers.start(&assignment, image, Network::None).await.map_err(|error| error.to_string())?;
        self.ended(name).await;
        Ok(self.log(name).await)
    }

    /// The runtime of an agent on this host, which exports and imports volumes. Its network is never created.
    async fn runtime(&self) -> LinuxRuntime {
        let config = self.config.clone();
        let network = roster_agent_network::Network::open(NetworkConfig {
            saved_key: None,
            bridge: "roster-unused".to_owned(),
            subnet: "198.18.255.0/24".parse().expect("a subnet"),
            run_dir: config.run_dir.clone(),
            table: "roster_unused".to_owned(),
            dns: Vec::new(),
            advertise: None,
            fast_path: false,
            name_server: Vec::new(),
            proxy: Vec::new(),
        });
        let network = network.await.expect("a network");
        let images = ImageStore::open(&self.dir.path().join("images")).expect("an image store");
        let config = LinuxConfig {
            data_dir: config.data_dir,
            run_dir: config.run_dir,
            cgroup_parent: config.cgroup_parent,
            node: config.node,
            shim: config.shim,
            runtimes: config.runtimes,
            cdi: config.cdi,
            disk: config.disk,
            keep_failed: config.keep_failed,
        };
        LinuxRuntime::open(config, Arc::new(images), Arc::new(network)).expect("a runtime")
    }

    /// Exports the local volume `source`, after `populate` has created its files.
    async fn exported(&self, runtime: &LinuxRuntime, populate: impl FnOnce(&Path)) -> Vec<u8> {
        let (data, archive) = (self.config.data_dir.join("volumes/source/data"), self.dir.path().join("data.tar"));
        fs::create_dir_all(&data).expect("made");
        populate(&data);
        runtime.export_volume(&wanted("source", None), File::create(&archive).expect("made")).await.expect("exported");
        fs::read(archive).expect("read")
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_volume_begins_with_the_image_s_files_and_outlives_containers() {
    let host = Host::new();
    let of_image = host.layer().join("srv/data");
    fs::create_dir_all(of_image.join("inner")).expect("made");
    fs::write(of_image.join("inner/first"), "from the image\n").expect("written");
    symlink("inner/first", of_image.join("link")).expect("linked");
    chown(of_image.join("inner/first"), Some(7), Some(8)).expect("owned");
    chown(&of_image, Some(1000), Some(1000)).expect("owned");
    fs::set_permissions(&of_image, fs::Permissions::from_mode(0o1750)).expect("mode");

    let look = "stat -c '%a %u:%g' /srv/data /srv/data/inner/first; cat /srv/data/link; echo more > /srv/data/own; \
                touch /srv/data/by-$HOSTNAME";
    let (how, log) = host.script("t1", with(vec![volume(Some("shop_data"), "/srv/data")], look)).await;
    assert_eq!((how, log.as_str()), (Exit::Code(0), "1750 1000:1000\n644 7:8\nfrom the image\n"));
    host.containers.remove(&task("t1")).await.expect("removed");

    // Changes persist and the image's files are not copied again, also when the volume is mounted at another path.
    let change = "rm -r /x/inner /x/link; cat /x/own; ls /x; touch /x/inner 2>/dev/null || echo read-only";
    let mount = |read_only| match volume(Some("shop_data"), "/x") {
        Mount::Volume { name, target, no_copy, subpath, labels, .. } => {
            Mount::Volume { name, target, read_only, no_copy, subpath, labels }
        }
        other => other,
    };
    let (_, log) = host.script("t2", with(vec![mount(false)], change)).await;
    assert_eq!(log, "more\nby-web-2\nown\n");
    let (_, log) = host.script("t3", with(vec![mount(true)], "cat /x/own; rm /x/own 2>/dev/null || echo kept")).await;
    assert_eq!(log, "more\nkept\n");
    assert_eq!(mounted(&host), Vec::<String>::new());

    // An anonymous volume is identified by its mount path: every task of the slot gets the same one.
    for (name, want) in [("t4", "first\n"), ("t5", "first\nagain\n")] {
        let script = "test -e /own/log && echo again >> /own/log || echo first > /own/log; cat /own/log";
        let (_, log) = host.script(name, with(vec![volume(None, "/own")], script)).await;
        assert_eq!(log, want, "{name}");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn what_an_image_declares_is_a_volume_of_the_replica() {
    let mut host = Host::new();
    let volumes = ["/data", "/other/", "/../x", "/"].map(str::to_owned).to_vec();
    host.image.set_config(ConfigBuilder::default().volumes(volumes).build().ok());
    let script = "for dir in data other; do echo $HOSTNAME >> /$dir/log; cat /$dir/log; done";
    // A tmpfs is mounted over the image's second volume path.
    let tmpfs =
        Mount::Tmpfs { target: "/other".into(), size: None, mode: None, read_only: false, options: Default::default() };
    for (name, want) in [("t1", "web-1\nweb-1\n"), ("t2", "web-1\nweb-1\nweb-1\n")] {
        let spec = TaskSpec { hostname: Some("web-1".into()), ..with(vec![tmpfs.clone()], script) };
        assert_eq!(host.script(name, spec).await.1, want, "{name}");
        host.containers.remove(&task(name)).await.expect("removed");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_copy_that_a_crash_cut_off_is_completed() {
    let host = Host::new();
    fs::create_dir_all(host.layer().join("srv")).expect("made");
    fs::write(host.layer().join("srv/whole"), "whole\n").expect("written");
    let home = host.config.data_dir.join("volumes/shop_data");
    // Crashes while the image's files were being copied, and while they were being moved into the volume.
    for left in ["begun", "whole"] {
        fs::create_dir_all(home.join("data")).expect("made");
        fs::create_dir_all(home.join(left)).expect("made");
        let text = if left == "begun" { "wh" } else { "whole\n" };
        fs::write(home.join(left).join("whole"), text).expect("written");
        let name = format!("after-{left}");
        let (_, log) =
            host.script(&name, with(vec![volume(Some("shop_data"), "/srv")], "cat /srv/whole; ls /srv")).await;
        assert_eq!(log, "whole\nwhole\n", "{left}");
        assert!(!home.join(left).exists(), "{left}");
        fs::remove_dir_all(&home).expect("removed");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_volume_with_a_disk_of_its_own_begins_with_the_image_s_files() {
    let host = Host::new();
    fs::create_dir_all(host.layer().join("srv")).expect("made");
    fs::write(host.layer().join("srv/file"), "image\n").expect("written");
    let disk = tempfile::tempdir_in("/dev/shm").expect("a directory on another file system");
    let home = host.config.data_dir.join("volumes/shop_data");
    // The failed attempt of an earlier release.
    fs::create_dir_all(home.join("whole/file")).expect("made");
    symlink(disk.path(), home.join("data")).expect("linked");
    for (name, want) in [("t1", "image\n"), ("t2", "own\n")] {
        let spec = with(vec![volume(Some("shop_data"), "/srv")], "cat /srv/file; echo own > /srv/file");
        assert_eq!(host.script(name, spec).await.1, want, "{name}");
    }
    assert_eq!(fs::read_to_string(disk.path().join("file")).expect("read"), "own\n");
}

/// On another file system the copy cannot be renamed into place atomically.
#[tokio::test]
#[ignore = "needs root"]
async fn a_volume_elsewhere_begins_with_all_of_the_image_s_files_or_none() {
    let host = Host::new();
    fs::create_dir_all(host.layer().join("srv/inner")).expect("made");
    fs::write(host.layer().join("srv/inner/small"), "small\n").expect("written");
    fs::write(host.layer().join("srv/large"), vec![b'x'; 256 << 10]).expect("written");
    let memory = |size: &str| FileSystem {
        kind: "tmpfs".to_owned(),
        options: format!("size={size}"),
        device: "tmpfs".to_owned(),
    };
    let spec = || with(vec![volume(Some("m"), "/srv")], "cat /srv/inner/small; wc -c < /srv/large");
    for attempt in ["t1", "t2"] {
        let error = host.run_on(attempt, spec(), &[("m", memory("64k"))]).await.expect_err("too small");
        assert!(
            error.contains("copy the image's files in /srv to volume m: cannot copy large: No space left on device"),
            "{error}"
        );
    }
    let log = host.run_on("t3", with(vec![volume(Some("n"), "/srv")], "ls /srv"), &[("n", memory("1m"))]).await;
    assert_eq!(log.as_deref(), Ok("inner\nlarge\n"));
}

#[tokio::test]
#[ignore = "needs root"]
async fn other_file_systems_are_mounted_for_containers_alone() {
    let host = Host::new();
    let directory = host.dir.path().join("folder");
    fs::create_dir_all(directory.join("a/b")).expect("made");
    fs::write(directory.join("a/b/here"), "").expect("written");
    symlink("/etc", directory.join("out")).expect("linked");
    let device = |kind: &str, options: &str, device: &Path| FileSystem {
        kind: kind.to_owned(),
        options: options.to_owned(),
        device: device.display().to_string(),
    };
    let bind = device("none", "bind", &directory);
    let log =
        host.run_on("t1", with(vec![volume(Some("f"), "/f")], "ls /f; echo x > /f/new"), &[("f", bind.clone())]).await;
    assert_eq!(log.as_deref(), Ok("a\nout\n"));
    assert!(directory.join("new").exists());

    let within = |directory: &str| {
        let name = Some("f".parse().expect("a name"));
        Mount::Volume {
            name,
            target: "/f".into(),
            read_only: false,
            no_copy: false,
            subpath: Some(directory.into()),
            labels: Default::default(),
        }
    };
    let log = host.run_on("t2", with(vec![within("a/b")], "ls /f"), &[("f", bind.clone())]).await;
    assert_eq!(log.as_deref(), Ok("here\n"));
    // A symlink created by a container cannot resolve outside the volume.
    let error =
        host.run_on("t3", with(vec![within("out")], "ls /f"), &[("f", bind)]).await.expect_err("no such folder");
    assert_eq!(error, "mounting out of volume f is impossible here: there is no such directory in it on node vm1");
    assert_eq!(mounted(&host), Vec::<String>::new());

    // A tmpfs volume is shared as long as the node is up, and its size is enforced.
    let memory = device("tmpfs", "size=64k", Path::new("tmpfs"));
    for (name, script, want) in [
        ("t4", "echo kept > /m/a; dd if=/dev/zero of=/m/b bs=1k count=128 2>/dev/null || echo full", "full\n"),
        ("t5", "cat /m/a", "kept\n"),
    ] {
        let log = host.run_on(name, with(vec![volume(Some("m"), "/m")], script), &[("m", memory.clone())]).await;
        assert_eq!(log.as_deref(), Ok(want));
    }
    assert_eq!(mounted(&host).len(), 1);

    let missing = [("f", device("none", "bind", Path::new("/nowhere")))];
    let error = host.run_on("t6", with(vec![volume(Some("f"), "/f")], "true"), &missing).await.expect_err("no folder");
    assert_eq!(
        error,
        "mounting volume f is impossible here: its directory /nowhere does not exist on node vm1: create it there"
    );
    let unknown = [("f", device("no-such-fs", "", Path::new("/dev/null")))];
    let error =
        host.run_on("t7", with(vec![volume(Some("f"), "/f")], "true"), &unknown).await.expect_err("no such type");
    assert!(
        error.contains("mount volume f (no-such-fs /dev/null) on node vm1") && error.contains("not a block device"),
        "{error}"
    );
    assert_eq!(fs::read_dir(host.config.run_dir.join("volumes")).expect("listed").count(), 0);
    assert_eq!(fs::metadata(&directory).expect("there").uid(), 0);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_running_container_sees_imported_files_with_their_metadata() {
    let host = Host::new();
    let runtime = host.runtime().await;
    let populate = |data: &Path| {
        fs::create_dir(data.join("inner")).expect("made");
        let file = File::create(data.join("inner/sparse")).expect("made");
        file.write_all_at(b"end", (1 << 40) - 3).expect("written");
        file.set_modified(std::time::UNIX_EPOCH + std::time::Duration::new(1000, 5)).expect("dated");
        fs::hard_link(data.join("inner/sparse"), data.join("second")).expect("linked");
        fs::write(data.join("inner/text"), "imported\n").expect("written");
        chown(data, Some(7), Some(8)).expect("owned");
        fs::set_permissions(data, fs::Permissions::from_mode(0o1777)).expect("mode");
    };
    let archive = host.exported(&runtime, populate).await;
    assert!(archive.len() < 1 << 20, "{}", archive.len());

    // The container's working directory must not be replaced either.
    let script = "mkdir /v/inner; cd /v/inner; echo kept > own; mknod imported p; echo ready; cat imported; \
                  cat own text; stat -c '%a %u:%g' /v; stat -c '%h %s' sparse";
    host.start("t1", with(vec![volume(Some("target"), "/v")], script)).await.expect("started");
    host.output("t1", "ready").await;
    runtime
        .import_volume(&wanted("target", None), ImportMode::Force, None, Cursor::new(archive))
        .await
        .expect("imported");
    let data = host.config.data_dir.join("volumes/target/data");
    fs::write(data.join("inner/imported"), "").expect("the container waits on this pipe");
    host.ended("t1").await;
    assert_eq!(host.log("t1").await, "ready\nkept\nimported\n1777 7:8\n2 1099511627776\n");
    let stat = fs::metadata(data.join("second")).expect("there");
    assert_eq!((stat.mtime(), stat.mtime_nsec()), (1000, 5));
    assert!(stat.blocks() < 1024, "{}", stat.blocks());
}

#[tokio::test]
#[ignore = "needs root"]
async fn an_import_finds_running_containers_that_the_controller_did_not_name() {
    let host = Host::new();
    let runtime = host.runtime().await;
    let archive = host.exported(&runtime, |data| fs::write(data.join("a"), "imported").expect("written")).await;
    let memory = FileSystem { kind: "tmpfs".to_owned(), options: String::new(), device: "tmpfs".to_owned() };
    for (name, file_system) in [("disk", None), ("memory", Some(memory))] {
        let target = wanted(name, file_system);
        let import = |mode| runtime.import_volume(&target, mode, None, Cursor::new(archive.clone()));
        import(ADD).await.expect("the volume is new");
        import(ADD).await.expect("no container has it mounted");
        let script = "printf own > /v/a; echo ready; sleep inf";
        host.start(name, with(vec![volume(Some(name), "/v")], script)).await.expect("started");
        host.output(name, "ready").await;
        assert!(matches!(import(ADD).await, Err(VolumeError::OverwritesMounted { .. })));
        import(ImportMode::Replace).await.expect_err("it is mounted");
        let file = host.config.data_dir.join("volumes").join(name).join("data/a");
        assert_eq!(fs::read_to_string(file).expect("there"), "own");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn an_import_that_fills_the_file_system_changes_nothing() {
    let host = Host::new();
    let runtime = host.runtime().await;
    let memory = FileSystem { kind: "tmpfs".to_owned(), options: "size=64k".to_owned(), device: "tmpfs".to_owned() };
    let (target, data) = (wanted("m", Some(memory)), host.config.data_dir.join("volumes/m/data"));
    let small = host.exported(&runtime, |data| fs::write(data.join("a"), "old").expect("written")).await;
    runtime.import_volume(&target, ADD, None, Cursor::new(small)).await.expect("imported");

    let populate = |data: &Path| {
        fs::write(data.join("a"), "new").expect("written");
        fs::write(data.join("b"), vec![b'x'; 256 << 10]).expect("written");
    };
    let large = host.exported(&runtime, populate).await;
    let error = runtime.import_volume(&target, ADD, None, Cursor::new(large)).await.expect_err("too large");
    assert!(error.to_string().contains("cannot write b"), "{error}");
    assert_eq!(fs::read_to_string(data.join("a")).expect("there"), "old");
    assert_eq!(fs::read_dir(&data).expect("listed").count(), 1);
}

#[tokio::test]
#[ignore = "needs root"]
async fn an_import_that_a_crash_interrupted_is_completed_before_a_container_starts() {
    let mut host = Host::new();
    let home = host.config.data_dir.join("volumes/shop_data");
    for (record, want) in [("directories", "old\n"), ("committed", "new\n")] {
        for (directory, text) in [("data", "old\n"), ("import/files", "new\n")] {
            fs::create_dir_all(home.join(directory)).expect("made");
            fs::write(home.join(directory).join("file"), text).expect("written");
        }
        // An archive without entries: no directory's metadata is to be set.
        fs::write(home.join("import").join(record), [0u8; 1024]).expect("written");
        if record == "committed" {
            host.restart();
        }
        let (_, log) = host.script(record, with(vec![volume(Some("shop_data"), "/v")], "cat /v/file")).await;
        assert_eq!(log, want);
        assert!(!home.join("import").exists(), "{record}");
    }
}
