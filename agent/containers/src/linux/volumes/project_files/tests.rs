use std::os::unix::fs::{PermissionsExt, symlink};

use tempfile::TempDir;

use super::*;

struct Volume(TempDir);

/// Creates the files in `text`, which has words such as `dir/name=content`.
fn create(directory: &Path, text: &str) {
    fs::create_dir_all(directory).unwrap();
    for (name, content) in text.split_whitespace().map(|word| word.split_once('=').unwrap()) {
        fs::create_dir_all(directory.join(name).parent().unwrap()).unwrap();
        fs::write(directory.join(name), content).unwrap();
    }
}

impl Volume {
    fn with(project: &str) -> Self {
        let volume = Self(tempfile::tempdir().unwrap());
        assert_eq!(volume.merge(project), "");
        volume
    }

    fn files(&self) -> PathBuf {
        self.0.path().join("files")
    }

    /// Returns the conflicts, and asserts that a check predicts them.
    fn merge(&self, project: &str) -> String {
        self.merge_as("web", "files", project)
    }

    fn merge_as(&self, service: &str, subpath: &str, project: &str) -> String {
        let source = tempfile::tempdir().unwrap();
        create(source.path(), project);
        let listed = list(source.path(), subpath.as_ref()).unwrap().into_iter();
        let listed = listed.map(|(path, (_, original))| (path, original.fingerprint)).collect();
        let open = || ProjectCopy::open(self.0.path()).unwrap();
        let predicted = open().conflicts(listed).unwrap();
        let files = VolumeFiles { image: project.to_owned(), service: service.parse().unwrap() };
        let conflicts = open().merge(&files, source.path(), subpath.as_ref()).unwrap();
        assert_eq!(conflicts, predicted);
        Vec::from_iter(conflicts.iter().map(|path| path.strip_prefix("files").unwrap().to_str().unwrap())).join(" ")
    }

    fn content(&self) -> String {
        let listed = list(&self.files(), "".as_ref()).unwrap().into_iter();
        let files = listed.filter(|(_, (path, _))| fs::symlink_metadata(path).unwrap().is_file());
        let words = files.map(|(name, (path, _))| format!("{}={}", name.display(), fs::read_to_string(path).unwrap()));
        Vec::from_iter(words).join(" ")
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
    assert_eq!(volume.merge("a=data b=2"), "");
    assert_eq!(volume.merge("a=3 b=2"), "");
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
    let (volume, outside) = (Volume::with("dir/a=1 dir/b=1 file=1"), tempfile::tempdir().unwrap());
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
    volume.merge_as("worker", "files", "a=2");
    volume.merge("a=1");
    assert_eq!(volume.content(), "a=2");
    volume.merge_as("worker", "files", "a=1");
    assert_eq!(volume.content(), "a=1");
}

#[test]
fn a_nested_mount_may_come_first() {
    let volume = Volume(tempfile::tempdir().unwrap());
    assert_eq!(volume.merge_as("db", "files/db/init", "schema=1"), "");
    assert_eq!(volume.merge("code=1 db/init/schema=1"), "");
    assert_eq!(volume.merge_as("db", "files/db/init", "schema=2"), "");
    assert_eq!(volume.content(), "code=1 db/init/schema=2");
}

#[test]
fn neither_a_parent_nor_an_empty_source_deletes_the_files_that_it_lacks() {
    let volume = Volume::with("code=1");
    volume.merge_as("proxy", "files/dist", "ignored=1");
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
fn a_single_file_is_updated_with_its_mode() {
    let (volume, project) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (source, copy) = (project.path().join("run"), volume.path().join("files"));
    for mode in [0o644, 0o755] {
        fs::write(&source, "text").unwrap();
        fs::set_permissions(&source, fs::Permissions::from_mode(mode)).unwrap();
        let files = VolumeFiles { image: mode.to_string(), service: "web".parse().unwrap() };
        assert!(ProjectCopy::open(volume.path()).unwrap().merge(&files, &source, "files".as_ref()).unwrap().is_empty());
        assert_eq!(fs::metadata(&copy).unwrap().mode() & 0o777, mode);
    }
}
