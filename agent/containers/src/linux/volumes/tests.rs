use std::os::unix::fs::PermissionsExt;

use roster_model::id::Version;
use tempfile::TempDir;

use super::*;

const ADD: ImportMode = ImportMode::Add { mounted_by: None };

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
    let archive = archive_with("table", &"1".repeat(4096));
    let wanted = Wanted { name: name.clone(), file_system: None, identity: Some(identity(7, true)) };

    volumes.import(&wanted, ADD, None, io::Cursor::new(archive[..2048].to_vec())).await.unwrap_err();
    assert!(missing(&volumes, &name, identity(7, true)).contains("does not exist"));
    volumes.import(&wanted, ADD, None, io::Cursor::new(archive)).await.unwrap();
    volumes.claim(&name, wanted.identity).unwrap();
    assert_eq!(fs::read(volumes.home(&name).join("data/table")).unwrap().len(), 4096);
}

/// An archive with one file, which belongs to the current user.
fn archive_with(file: &str, text: &str) -> Vec<u8> {
    let (dir, mut bytes) = (tempfile::tempdir().unwrap(), Vec::new());
    fs::write(dir.path().join(file), text).unwrap();
    archive::write(dir.path(), &mut bytes).unwrap();
    bytes
}

fn names_in(dir: &Path) -> Vec<String> {
    let names = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<String> = names.collect();
    names.sort();
    names
}

#[tokio::test]
async fn an_import_into_existing_data_is_complete_or_absent() {
    for is_on_another_disk in [false, true] {
        let (_root, volumes, name) = open();
        let (home, disk) = (volumes.home(&name), tempfile::tempdir_in("/dev/shm").unwrap());
        let data = home.join("data");
        fs::create_dir_all(&home).unwrap();
        if is_on_another_disk {
            std::os::unix::fs::symlink(disk.path(), &data).unwrap();
        }
        fs::create_dir_all(data.join("directory")).unwrap();
        fs::write(data.join("file"), "old").unwrap();
        let wanted = Wanted { name, file_system: None, identity: None };
        let whole = archive_with("file", "new");
        let truncated = whole[..whole.len() - 1024].to_vec();
        for (bytes, text) in [(truncated, "old"), (archive_with("directory", ""), "old"), (whole, "new")] {
            let imported = volumes.import(&wanted, ADD, None, io::Cursor::new(bytes)).await;
            assert_eq!(imported.is_ok(), text == "new", "{imported:?}");
            assert_eq!(fs::read_to_string(data.join("file")).unwrap(), text);
            assert_eq!(names_in(&data), ["directory", "file"]);
            assert_eq!(names_in(&home), ["data"]);
        }
    }
}

#[tokio::test]
async fn the_files_of_a_starting_or_remote_container_are_overwritten_only_by_force() {
    let (_root, volumes, name) = open();
    let wanted = Wanted { name: name.clone(), file_system: None, identity: None };
    let import = |mode, file, text| volumes.import(&wanted, mode, None, io::Cursor::new(archive_with(file, text)));
    let content = || fs::read_to_string(volumes.home(&name).join("data/file")).unwrap();
    import(ADD, "file", "old").await.unwrap();

    let remote = ImportMode::Add { mounted_by: Some("shop/db".to_owned()) };
    assert!(matches!(import(remote, "file", "new").await, Err(VolumeError::OverwritesMounted { .. })));
    let _starting = volumes.imports.mounting.of(&name);
    assert!(matches!(import(ADD, "file", "new").await, Err(VolumeError::OverwritesMounted { .. })));
    assert!(matches!(import(ImportMode::Replace, "file", "new").await, Err(VolumeError::ReplacesMounted { .. })));
    let data = volumes.home(&name).join("data");
    fs::set_permissions(&data, fs::Permissions::from_mode(0o710)).unwrap();
    import(ADD, "other", "").await.unwrap();
    assert_eq!(names_in(&data), ["file", "other"]);
    assert_eq!(fs::metadata(&data).unwrap().permissions().mode() & 0o777, 0o710);
    assert_eq!(content(), "old");
    import(ImportMode::Force, "file", "new").await.unwrap();
    assert_eq!(content(), "new");
}

#[tokio::test]
async fn an_import_puts_the_files_where_the_volume_is_mounted() {
    use super::ImportLayout::{Plain, Project};
    let (root, volumes, _) = open();
    let source = root.path().join("source");
    // A directory of this name does not make the archive a project's export.
    fs::create_dir_all(source.join("files")).unwrap();
    fs::write(source.join("files/row"), "1").unwrap();
    fs::set_permissions(&source, fs::Permissions::from_mode(0o710)).unwrap();
    let mut exported = source;
    let steps = [(Plain, ""), (Project, "files"), (Project, "files"), (Plain, "")];
    for (number, (layout, subpath)) in steps.into_iter().enumerate() {
        let mut bytes = Vec::new();
        archive::write(&exported, &mut bytes).unwrap();
        let wanted = Wanted { name: format!("volume{number}").parse().unwrap(), file_system: None, identity: None };
        exported = volumes.home(&wanted.name).join("data");
        let mounted = exported.join(subpath);
        for mode in [ADD, ADD, ImportMode::Replace] {
            if mounted.exists() {
                fs::remove_file(mounted.join("files/row")).unwrap();
                fs::set_permissions(&mounted, fs::Permissions::from_mode(0o755)).unwrap();
            }
            volumes.import(&wanted, mode, Some(layout), io::Cursor::new(bytes.clone())).await.unwrap();
            assert_eq!(names_in(&mounted), ["files"]);
            assert_eq!(names_in(&mounted.join("files")), ["row"]);
            assert_eq!(fs::metadata(&mounted).unwrap().permissions().mode() & 0o777, 0o710);
        }
    }
}

#[tokio::test]
async fn each_replacement_keeps_the_old_content_under_a_name_that_is_not_pruned() {
    let (_root, volumes, _) = open();
    let name: VolumeName = "_shop_db.1_0123".parse().unwrap();
    let wanted = Wanted { name: name.clone(), file_system: None, identity: None };
    let replace = |bytes| volumes.import(&wanted, ImportMode::Replace, None, io::Cursor::new(bytes));
    assert_eq!(replace(archive_with("first", "")).await.unwrap(), None);
    replace(Vec::new()).await.expect_err("a failed export prints nothing");
    for (old, new) in [("first", "second"), ("second", "third")] {
        let kept: VolumeName = replace(archive_with(new, "")).await.unwrap().unwrap().parse().unwrap();
        assert!(!kept.is_of_replica());
        assert_eq!(names_in(&volumes.home(&kept).join("data")), [old]);
        assert_eq!(names_in(&volumes.home(&name).join("data")), [new]);
    }
    assert_eq!(listed(&volumes).len(), 3);
}

#[tokio::test]
async fn after_a_crash_an_import_is_completed_only_if_it_was_committed() {
    for (record, files) in [("directories", vec![]), ("committed", vec!["file"])] {
        let (_root, volumes, name) = open();
        let home = volumes.home(&name);
        volumes.claim(&name, None).unwrap();
        fs::create_dir_all(home.join("import/files")).unwrap();
        let staged = roster_archive::exact::Staged::new(
            File::open(home.join("import/files")).unwrap(),
            File::create_new(home.join("import").join(record)).unwrap(),
        );
        staged.unpack(&archive_with("file", "new")[..]).unwrap();

        volumes.export(&Wanted { name, file_system: None, identity: None }, io::sink()).await.unwrap();
        assert_eq!(names_in(&home.join("data")), files);
        assert_eq!(names_in(&home), ["data"]);
    }
}

#[test]
fn settling_completes_a_copy_of_the_image_s_files() {
    let (_root, volumes, name) = open();
    let home = volumes.home(&name);
    volumes.settle(&name).unwrap();
    volumes.claim(&name, None).unwrap();
    fs::create_dir_all(home.join("whole/inner")).unwrap();
    volumes.settle(&name).unwrap();
    assert_eq!(names_in(&home.join("data")), ["inner"]);
}

/// Reports that it is being read, and is empty once its second channel is closed.
struct Stalled(Option<tokio::sync::oneshot::Sender<()>>, std::sync::mpsc::Receiver<()>);

impl Read for Stalled {
    fn read(&mut self, _buffer: &mut [u8]) -> io::Result<usize> {
        if let Some(reading) = self.0.take() {
            reading.send(()).unwrap();
        }
        _ = self.1.recv();
        Ok(0)
    }
}

#[tokio::test]
async fn a_new_volume_cannot_be_mounted_until_the_thread_of_its_import_has_ended() {
    let (_root, volumes, name) = open();
    let wanted = Wanted { name: name.clone(), file_system: None, identity: None };
    let (reading, is_reading) = tokio::sync::oneshot::channel();
    let (release, released) = std::sync::mpsc::channel();
    // This cancels the import as soon as it reads.
    tokio::select! {
        ended = volumes.import(&wanted, ADD, None, Stalled(Some(reading), released)) => panic!("{ended:?}"),
        _ = is_reading => {}
    }
    assert!(volumes.is_importing(&name));
    assert!(matches!(volumes.mount(&wanted).await, Err(VolumeError::Missing { .. })));
    volumes.settle(&name).unwrap();
    assert_eq!(names_in(&volumes.home(&name)), ["import"]);

    drop(release);
    volumes.import(&wanted, ADD, None, io::Cursor::new(archive_with("file", ""))).await.unwrap();
    assert_eq!(names_in(&volumes.home(&name).join("data")), ["file"]);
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
    volumes.record_writable_mount(&old);
    assert_eq!(volumes.inspect(&new), Some(Source { is_created: true, ..Source::default() }));
    assert_eq!(volumes.inspect(&old), Some(Source { is_empty: true, was_mounted_writable: true, ..Source::default() }));
}

#[test]
fn a_rename_can_be_repeated_and_never_replaces_other_data() {
    let (_root, volumes, name) = open();
    let (moves, copy) = (VolumeMoves::new(Arc::clone(&volumes)), name.of_copy(Version(9)).unwrap());
    volumes.claim(&name, Some(identity(3, false))).unwrap();
    fs::write(volumes.home(&name).join("data/file"), "other").unwrap();
    volumes.claim(&copy, Some(identity(9, false))).unwrap();

    assert!(!moves.rename(&copy, &name, Version(8), Version(12)).unwrap(), "that is not the copy's epoch");
    for _ in 0..2 {
        assert!(moves.rename(&copy, &name, Version(9), Version(12)).unwrap());
        let [(first, Some(12)), (other, Some(3))] = &listed(&volumes)[..] else { panic!("{:?}", listed(&volumes)) };
        assert_eq!(first, "db");
        assert_eq!(fs::read_to_string(volumes.home(&other.parse().unwrap()).join("data/file")).unwrap(), "other");
    }
}
