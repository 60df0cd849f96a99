use std::os::unix::fs::{PermissionsExt, symlink};

use super::*;
use crate::stored::is_as_sent;

impl Volume {
    fn with(project: &str) -> Self {
        let volume = Self(directory());
        assert_eq!(volume.merge(project), "");
        volume
    }

    fn merge(&self, project: &str) -> String {
        self.merge_as("web", "", project)
    }

    /// Returns the conflicts, and asserts that both a plan and `Volumes.CheckFiles` predict them.
    fn merge_as(&self, service: &str, mount: &str, project: &str) -> String {
        let laptop = Laptop::with("");
        create(&laptop.path().join(mount), project);
        let (layer, preview) = laptop.plan(self, mount);
        let stored = StoredDirectory::open(self.0.path(), &join("files".as_ref(), mount.as_ref())).unwrap();
        let checked = stored.conflicts(&layer.listing).unwrap();
        let conflicts = words(&self.start(service, mount, project, &layer));
        assert_eq!([words(preview.conflicts()), words(&checked)], [conflicts.as_str(); 2]);
        conflicts
    }
}

#[test]
fn changes_of_the_project_and_of_containers_are_both_kept() {
    let volume = Volume::with("code=1 edited=1 gone/file=1 kept/old=1 deleted=1");
    create(&volume.files(), "edited=data kept/upload=data");
    fs::remove_file(volume.files().join("deleted")).unwrap();
    assert_eq!(volume.merge("code=2 edited=1 deleted=1 new/file=2"), "");
    assert_eq!(volume.content(), "code=2 edited=data kept/upload=data new/file=2");
    assert!(!volume.files().join("gone").exists());
}

#[test]
fn a_file_that_both_changed_is_a_conflict_until_they_agree_or_it_is_deleted() {
    let volume = Volume::with("a=1 b=1 c=1");
    create(&volume.files(), "a=data b=data c=data d=data");
    assert_eq!(volume.merge("a=2 b=2 d=2"), "a b d");
    assert_eq!(volume.content(), "a=data b=data c=data d=data");
    fs::remove_file(volume.files().join("b")).unwrap();
    let mut laptop = Laptop::with("a=data b=2");
    assert_eq!(laptop.apply(&volume), "");
    create(laptop.path(), "a=3");
    assert_eq!(laptop.apply(&volume), "");
    assert_eq!(volume.content(), "a=3 b=2 c=data d=data");
}

#[test]
fn files_and_directories_replace_each_other_unless_they_hold_data() {
    let volume = Volume::with("a=1 b/x=1 c=1 d/x=1");
    create(&volume.files(), "c=data d/y=data");
    assert_eq!(volume.merge("a/x=2 b=2 c/x=2 d=2"), "c c/x d");
    assert_eq!(volume.content(), "a/x=2 b=2 c=data d/y=data");
}

#[test]
fn a_symlink_of_a_container_is_not_followed() {
    let (volume, outside) = (Volume::with("dir/a=1 dir/b=1 file=1"), directory());
    create(outside.path(), "a=1 b=1");
    fs::remove_dir_all(volume.files().join("dir")).unwrap();
    fs::remove_file(volume.files().join("file")).unwrap();
    symlink(outside.path(), volume.files().join("dir")).unwrap();
    symlink(outside.path().join("a"), volume.files().join("file")).unwrap();
    assert_eq!(volume.merge("dir/a=2 file=2"), "dir/a file");
    assert_eq!(["a", "b"].map(|name| fs::read_to_string(outside.path().join(name)).unwrap()), ["1", "1"]);
}

#[test]
fn a_restart_does_not_undo_the_files_of_another_service_but_a_rollback_does() {
    let volume = Volume::with("a=1");
    volume.merge_as("worker", "", "a=2");
    volume.merge("a=1");
    assert_eq!(volume.content(), "a=2");
    volume.merge_as("worker", "", "a=1");
    assert_eq!(volume.content(), "a=1");
}

#[test]
fn a_nested_mount_may_come_first() {
    let volume = Volume(directory());
    assert_eq!(volume.merge_as("db", "db/init", "schema=1"), "");
    assert_eq!(volume.merge("code=1 db/init/schema=1"), "");
    assert_eq!(volume.merge_as("db", "db/init", "schema=2"), "");
    assert_eq!(volume.content(), "code=1 db/init/schema=2");
}

#[test]
fn neither_a_parent_nor_an_empty_source_deletes_the_files_that_it_lacks() {
    let volume = Volume::with("code=1");
    volume.merge_as("proxy", "dist", "ignored=1");
    volume.merge("code=2");
    assert_eq!(volume.content(), "code=2 dist/ignored=1");
    volume.merge(".gitkeep=");
    assert_eq!(volume.content(), ".gitkeep= code=2 dist/ignored=1");
}

#[test]
fn an_interrupted_merge_is_completed() {
    let volume = Volume::with("a=1 b=1");
    create(volume.0.path(), "files/a=2 incoming=half");
    assert_eq!(volume.merge("a=2 b=2"), "");
    assert_eq!(volume.content(), "a=2 b=2");
}

#[test]
fn a_rollback_undoes_an_interrupted_merge_and_keeps_what_a_container_wrote() {
    let original = "a=1 deleted=1 mode=1 z=1";
    let volume = Volume::with(original);
    let (mode, image) = (volume.files().join("mode"), directory());
    let (source, permissions) = (image.path().join(ENTRY), fs::metadata(&mode).unwrap().permissions());
    create(&source, "a=2 added/file=2 mode=1 z=2");
    fs::set_permissions(source.join("mode"), fs::Permissions::from_mode(0o700)).unwrap();
    // The merge fails at this entry, before it reaches `z`.
    nix::unistd::mkfifo(&source.join("pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    let files = VolumeFiles { image: "edit".to_owned(), service: "web".parse().unwrap() };
    StoredDirectory::open(volume.0.path(), "files".as_ref()).unwrap().merge(&files, &source).unwrap_err();
    assert_eq!(volume.content(), "a=2 added/file=2 mode=1 z=1");
    assert!(!complete(volume.remote("").has_merged_only(original)));

    create(&volume.files(), "z=data");
    let offered = Laptop::with(original).plan_fetch(&volume.remote(""), "", OnConflict::Stop).actions;
    assert_eq!(words(offered.keys()), "z");
    assert_eq!(volume.roll_back(original), "");
    assert_eq!(volume.content(), "a=1 deleted=1 mode=1 z=data");
    assert_eq!(fs::metadata(&mode).unwrap().permissions(), permissions);
    assert!(complete(volume.remote("").has_merged_only(original)));
}

#[test]
fn a_single_file_is_updated_with_its_mode() {
    let (volume, project) = (directory(), directory());
    let (source, copy) = (project.path().join("run"), volume.path().join("files"));
    for mode in [0o644, 0o755] {
        fs::write(&source, "text").unwrap();
        fs::set_permissions(&source, fs::Permissions::from_mode(mode)).unwrap();
        let files = VolumeFiles { image: mode.to_string(), service: "web".parse().unwrap() };
        assert!(
            StoredDirectory::open(volume.path(), "files".as_ref()).unwrap().merge(&files, &source).unwrap().is_empty()
        );
        assert_eq!(fs::metadata(&copy).unwrap().permissions().mode() & 0o777, mode);
    }
}

#[test]
fn modes_arrive_also_with_the_manifest_of_an_earlier_release() {
    let (mut laptop, volume) = deployed("uploads/a=1");
    let file = volume.0.path().join("sent.json");
    let mut manifest: serde_json::Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    for record in manifest["files"].as_object_mut().unwrap().values_mut() {
        record.as_object_mut().unwrap().retain(|key, _| key == "fingerprint" || key == "is_executable");
    }
    fs::write(file, manifest.to_string()).unwrap();
    assert!(laptop.plan(&volume, "").1.actions.is_empty() && is_as_sent(volume.0.path()).unwrap());
    fs::set_permissions(laptop.path().join("uploads"), fs::Permissions::from_mode(0o777)).unwrap();
    assert_eq!(laptop.apply(&volume), "");
    assert_eq!(fs::metadata(volume.files().join("uploads")).unwrap().permissions().mode() & 0o777, 0o777);
}

#[test]
fn files_that_a_container_made_or_git_now_ignores_are_not_deleted() {
    let (mut laptop, volume) = deployed("code=1 photo=1");
    create(&volume.files(), "copied=c fetched=f");
    create(laptop.path(), "copied=c");
    laptop.ignored.insert("photo".into());
    assert_eq!([laptop.fetch(&volume, OnConflict::Stop), laptop.apply(&volume)], [""; 2]);
    let mut teammate = Laptop::with("code=2");
    assert_eq!(words(teammate.plan(&volume, "").1.leftovers.keys()), "copied fetched");
    assert_eq!(teammate.apply(&volume), "");
    assert_eq!(volume.content(), "code=2 copied=c fetched=f photo=1");
}

#[test]
fn the_files_of_two_databases_are_not_mixed() {
    let volume = Volume::with("a.db=1 b.db=1 c.db=1 c.db-wal=1");
    create(&volume.files(), "a.db=rows b.db-wal=rows c.db=rows");
    assert_eq!(volume.merge("a.db=1 a.db-wal=local b.db=local c.db=1 utils=1"), "a.db-wal b.db");
    assert_eq!(volume.content(), "a.db=rows b.db=1 b.db-wal=rows c.db=rows c.db-wal=1 utils=1");

    let (mut laptop, volume) = deployed("data/global/control=1");
    laptop.untracked = Some(["data".into()].into());
    create(&volume.files(), "data/log=new");
    create(laptop.path(), "data/input=1");
    assert_eq!(laptop.apply(&volume), "");
    create(&volume.files(), "data/global/control=2");
    create(laptop.path(), "data/notebook=1");
    assert_eq!(laptop.apply(&volume), "");
    create(laptop.path(), "data/table=local data/input=2 code=1");
    assert_eq!(laptop.apply(&volume), "data/input data/table");
}

#[test]
fn a_rollback_leaves_a_written_database_directory_whole() {
    for is_fetched in [false, true] {
        for earlier in ["code=1 db/index=1 db/old=1", "code=1"] {
            let (_, volume) = deployed(earlier);
            let mut laptop = Laptop::with("code=2 db/index=1 db/table=2");
            laptop.untracked = Some(["db".into()].into());
            assert_eq!(laptop.apply(&volume), "");
            create(&volume.files(), "db/index=live");
            if is_fetched {
                assert_eq!([laptop.fetch(&volume, OnConflict::Stop), laptop.apply(&volume)], [""; 2]);
            }
            volume.roll_back(earlier);
            assert_eq!(volume.content(), "code=1 db/index=live db/table=2", "{is_fetched} {earlier}");
        }
    }
}

#[test]
fn a_clone_without_a_written_database_directory_leaves_it_whole() {
    let (_, volume) = deployed("code=1 db/base/table=1 db/global/control=1 old/code=1");
    create(&volume.files(), "db/global/control=live old/cache=new");
    let mut clone = Laptop::with("code=2");
    clone.untracked = Some(BTreeSet::new());
    assert_eq!(clone.apply(&volume), "");
    assert_eq!(volume.content(), "code=2 db/base/table=1 db/global/control=live old/cache=new");
}

#[test]
fn only_a_change_of_files_makes_a_directory_data() {
    let is_data = |change: fn(&Path) -> std::io::Result<()>| {
        let volume = Volume::with("dir/a=1");
        fs::create_dir_all(volume.files().join("dir/cache/inner")).unwrap();
        change(&volume.files().join("dir")).unwrap();
        !is_as_sent(volume.0.path()).unwrap()
    };
    assert!(!is_data(|top| fs::set_permissions(top.join("a"), fs::Permissions::from_mode(0o600))));
    assert!(is_data(|top| fs::write(top.join("a"), "2")));
    assert!(is_data(|top| fs::write(top.join("cache/inner/new"), "")));
    assert!(is_data(|top| fs::remove_file(top.join("a"))));
}

#[test]
fn a_missing_source_leaves_a_mounted_file_alone() {
    for text in ["db=empty", "db=rows"] {
        let (mut laptop, volume) = deployed("code=1 db=empty");
        create(&volume.files(), text);
        assert_eq!([laptop.fetch(&volume, OnConflict::Stop), laptop.apply(&volume)], [""; 2]);
        fs::remove_file(laptop.path().join("db")).unwrap();
        let (layer, preview) = laptop.plan(&volume, "db");
        laptop.prepare(&volume, "db", &preview);
        assert!(preview.actions.is_empty() && volume.start("web", "db", "missing", &layer).is_empty());
        assert_eq!(volume.content(), format!("code=1 {text}"));
    }
}

#[test]
fn an_emptied_source_deletes_its_files_unless_they_may_be_a_database() {
    for (written, expected) in [("upload=data", "upload=data"), ("index=data", "index=data table=1")] {
        let (mut laptop, volume) = deployed("index=1 table=1");
        create(&volume.files(), written);
        fs::remove_dir_all(laptop.path()).unwrap();
        laptop.is_emptied = true;
        assert_eq!(laptop.apply(&volume), "");
        assert_eq!(volume.content(), expected);
    }
}

#[test]
fn an_edit_that_a_late_write_has_stopped_is_reported_until_it_arrives() {
    let (mut laptop, volume) = deployed("code=1 config=1");
    create(laptop.path(), "code=2 config=2");
    let ((layer, preview), remote) = (laptop.plan(&volume, ""), volume.remote(""));
    assert_eq!(words(&complete(preview.undelivered(&remote))), "", "no container has started yet");
    create(&volume.files(), "config=saved");
    volume.start("web", "", "second", &layer);
    create(&volume.files(), "code=formatted");
    assert_eq!(words(&complete(preview.undelivered(&remote))), "config");
    assert!(!complete(remote.has_merged_only("second")) && laptop.plan(&volume, "").1.differs_from(&layer.listing));
    laptop.keep_local(&volume, "config");
    let (layer, preview) = laptop.plan(&volume, "");
    laptop.prepare(&volume, "", &preview);
    volume.start("web", "", "third", &layer);
    assert!(complete(preview.undelivered(&remote)).is_empty() && complete(remote.has_merged_only("third")));
}

#[test]
fn a_leftover_with_rows_in_its_log_equals_no_commit() {
    let (_, volume) = deployed("code=1 db=empty notebook=1");
    create(&volume.files(), "db-wal=rows notebook=work");
    let leftovers = Laptop::with("code=2").plan(&volume, "").1.leftovers;
    assert!(leftovers[Path::new("db")].is_none() && leftovers[Path::new("notebook")].is_some());
}

#[test]
fn a_merge_of_many_files_replaces_what_an_interrupted_merge_has_staged() {
    let files = |version| Vec::from_iter((10..40).map(|number| format!("{number}={version}{number}"))).join(" ");
    // Release 0.7.0 staged one file, under the name of the directory.
    for leftover in ["incoming=partial", "incoming/1=partial"] {
        let (mut laptop, volume) = deployed(&files("old"));
        create(volume.0.path(), leftover);
        create(laptop.path(), &files("new"));
        assert_eq!(laptop.apply(&volume), "");
        assert_eq!(volume.content(), files("new"));
        assert!(!volume.0.path().join("incoming").exists());
        assert!(complete(volume.remote("").is_as_sent()));
    }
}
