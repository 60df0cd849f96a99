use roster_model::id::Version;
use tempfile::TempDir;

use super::*;

fn open() -> (TempDir, Arc<Volumes>, VolumeName) {
    let root = tempfile::tempdir().unwrap();
    let volumes = Volumes::open(&root.path().join("data"), &root.path().join("run"), "vm1".parse().unwrap()).unwrap();
    (root, Arc::new(volumes), "db".parse().unwrap())
}

fn identity(epoch: u64, filled: bool) -> VolumeIdentity {
    VolumeIdentity { epoch: Version(epoch), filled, abandoned_before: None }
}

fn missing(volumes: &Volumes, name: &VolumeName, identity: VolumeIdentity) -> String {
    match volumes.claim(name, Some(identity)) {
        Err(VolumeError::Missing { found, .. }) => found,
        other => panic!("{other:?}"),
    }
}

fn listed(volumes: &Volumes) -> Vec<(String, Option<u64>)> {
    let all = volumes.list(&[], false).unwrap();
    all.into_iter().map(|volume| (volume.name.to_string(), volume.epoch.map(|epoch| epoch.0))).collect()
}

#[test]
fn a_volume_that_had_data_is_never_created_empty() {
    let (_root, volumes, name) = open();
    assert!(missing(&volumes, &name, identity(7, true)).ends_with("db/data does not exist on node vm1"));
    assert_eq!(listed(&volumes), []);

    volumes.claim(&name, Some(identity(7, false))).unwrap();
    volumes.claim(&name, Some(identity(7, true))).unwrap();
    assert!(missing(&volumes, &name, identity(9, true)).contains("is another volume of that name"));
    assert_eq!(listed(&volumes), [("db".to_owned(), Some(7))]);
}

#[test]
fn the_mount_point_of_an_absent_disk_is_not_the_volume() {
    let (root, volumes, name) = open();
    let data = volumes.home(&name).join("data");
    let disk = tempfile::tempdir_in("/dev/shm").unwrap();
    fs::create_dir_all(volumes.home(&name)).unwrap();
    std::os::unix::fs::symlink(disk.path(), &data).unwrap();
    volumes.claim(&name, Some(identity(7, true))).unwrap();

    fs::remove_file(&data).unwrap();
    std::os::unix::fs::symlink(root.path(), &data).unwrap();
    assert!(missing(&volumes, &name, identity(7, true)).starts_with("nothing is mounted on"));
}

#[test]
fn a_volume_of_an_earlier_release_gets_its_mark() {
    let (_root, volumes, name) = open();
    volumes.identify(&name, identity(7, true)).unwrap();
    assert_eq!(listed(&volumes), []);
    volumes.claim(&name, None).unwrap();
    volumes.identify(&name, identity(7, true)).unwrap();
    volumes.identify(&name, identity(8, true)).unwrap();
    assert_eq!(listed(&volumes), [("db".to_owned(), Some(7))]);
}

#[test]
fn abandoned_data_is_renamed_once_and_its_successor_never() {
    let (_root, volumes, name) = open();
    volumes.claim(&name, Some(identity(7, false))).unwrap();
    fs::write(volumes.home(&name).join("data/old"), "").unwrap();
    let next = VolumeIdentity { abandoned_before: Some(Version(9)), ..identity(9, false) };
    volumes.claim(&name, Some(next)).unwrap();
    volumes.identify(&name, next).unwrap();
    assert_eq!(listed(&volumes), [("db".to_owned(), Some(9)), ("db-abandoned-9".to_owned(), Some(7))]);
    assert!(!volumes.home(&name).join("data/old").exists());
    assert!(volumes.dir.join("db-abandoned-9/data/old").exists());
}

#[tokio::test]
async fn an_import_that_breaks_off_leaves_the_data_missing() {
    let (_root, volumes, name) = open();
    let mut archive = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_size(4096);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    archive.append_data(&mut header, "table", &[1; 4096][..]).unwrap();
    let archive = archive.into_inner().unwrap();
    let wanted = Wanted { name: name.clone(), file_system: None, identity: Some(identity(7, true)) };

    volumes.import(&wanted, io::Cursor::new(archive[..2048].to_vec())).await.unwrap_err();
    assert!(missing(&volumes, &name, identity(7, true)).contains("does not exist"));
    volumes.import(&wanted, io::Cursor::new(archive)).await.unwrap();
    volumes.claim(&name, wanted.identity).unwrap();
    assert_eq!(fs::read(volumes.home(&name).join("data/table")).unwrap().len(), 4096);
}

#[test]
fn the_agent_knows_which_sources_it_has_created() {
    let (root, volumes, _) = open();
    let (new, old) = (root.path().join("a/new"), root.path().join("old"));
    fs::create_dir(&old).unwrap();
    assert_eq!(volumes.inspect(&new), None);
    for source in [&new, &old] {
        volumes.provide(source, Path::new("/data"), true).unwrap();
    }
    fs::write(new.join("file"), "").unwrap();
    assert_eq!(volumes.inspect(&new), Some(Source { is_empty: false, is_created: true }));
    assert_eq!(volumes.inspect(&old), Some(Source { is_empty: true, is_created: false }));
}
