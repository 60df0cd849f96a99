//! Asks Git which files it ignores.

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use crate::git::{GitError, WorkTree, is_top_level};

/// The ignored files and directories in `source` and its submodules, or `source` itself. Empty outside a work tree.
pub(super) fn ignored(source: &Path) -> Result<BTreeSet<PathBuf>, GitError> {
    // A file that is mounted by its own name is needed, even if Git ignores it.
    if !source.is_dir() {
        return Ok(BTreeSet::new());
    }
    let Some(work_tree) = WorkTree::find(source) else { return Ok(BTreeSet::new()) };
    let mut paths = match list(&work_tree, source, &["--ignored", "--directory"]) {
        Ok(paths) => paths,
        // The listing fails below an ignored directory.
        Err(_) if work_tree.query(source, &["check-ignore", "--quiet", "."]).is_ok() => {
            return Ok([source.to_owned()].into());
        }
        Err(error) => return Err(error),
    };
    // Git lists a submodule or a nested clone as one entry.
    for entry in list(&work_tree, source, &["--cached"])? {
        if entry != source && is_top_level(&entry) && !entry.is_symlink() {
            paths.extend(ignored(&entry)?);
        }
    }
    Ok(paths)
}

fn list(work_tree: &WorkTree, directory: &Path, options: &[&str]) -> Result<BTreeSet<PathBuf>, GitError> {
    let listed =
        work_tree.query(directory, &[&["ls-files", "-z", "--others", "--exclude-standard"], options].concat())?;
    let names = listed.split(|byte| *byte == 0).filter(|name| !name.is_empty());
    Ok(names.map(|name| directory.join(OsStr::from_bytes(name)).components().collect()).collect())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tempfile::TempDir;

    use super::*;
    use crate::git;

    fn directory_with(names: &[&str]) -> TempDir {
        let top = tempfile::tempdir().unwrap();
        for name in names {
            fs::create_dir_all(top.path().join(name).parent().unwrap()).unwrap();
            fs::write(top.path().join(name), "").unwrap();
        }
        top
    }

    #[track_caller]
    fn assert_ignored(top: &TempDir, source: &str, expected: &[&str]) {
        let expected: BTreeSet<PathBuf> = expected.iter().map(|name| top.path().join(name)).collect();
        assert_eq!(ignored(&top.path().join(source)).unwrap(), expected);
    }

    #[test]
    fn ignored_files_are_found_from_any_directory_of_a_work_tree() {
        let top = directory_with(&["app/main", "app/debug.log", "app/cache/entry", "data/db/table"]);
        fs::write(top.path().join(".gitignore"), "*.log\ncache/\n/data\n").unwrap();
        assert_ignored(&top, "app", &[]);
        fs::create_dir(top.path().join(".git")).unwrap();
        assert_ignored(&top, "app", &[]);
        git::run(top.path(), &["init"]).unwrap();
        assert_ignored(&top, "app", &["app/cache", "app/debug.log"]);
        assert_ignored(&top, "app/debug.log", &[]);
        assert_ignored(&top, "data", &["data"]);
        assert_ignored(&top, "data/db", &["data/db"]);
    }

    #[test]
    fn submodules_and_nested_clones_are_entered() {
        let top = directory_with(&["app/lib/a.key", "app/lib/vendor/clone/b.key"]);
        for repository in ["", "app/lib", "app/lib/vendor/clone"] {
            git::run(&top.path().join(repository), &["init"]).unwrap();
            fs::write(top.path().join(repository).join(".gitignore"), "*.key\n").unwrap();
        }
        for submodule in ["app/lib", "app/uninitialized"] {
            fs::create_dir_all(top.path().join(submodule)).unwrap();
            let entry = format!("160000,{},{submodule}", "1".repeat(40));
            git::run(top.path(), &["update-index", "--add", "--cacheinfo", &entry]).unwrap();
        }
        std::os::unix::fs::symlink("..", top.path().join("app/link")).unwrap();
        assert_ignored(&top, "app", &["app/lib/a.key", "app/lib/vendor/clone/b.key"]);
        assert_ignored(&top, "app/uninitialized", &[]);
    }

    #[test]
    fn a_damaged_repository_is_an_error() {
        for file in [".git/index", ".git/HEAD", ".git/config", "app/lib/.git/index"] {
            let top = directory_with(&["app/lib/main"]);
            git::run(top.path(), &["init"]).unwrap();
            git::run(top.path(), &["init", "app/lib"]).unwrap();
            fs::write(top.path().join(file), "[damaged").unwrap();
            assert!(matches!(ignored(&top.path().join("app")), Err(GitError::Failed { .. })), "{file}");
        }
    }
}
