//! Asks Git which files it ignores.

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// The ignored files and directories in `directory`, or the directory itself. `None` outside a work tree, or without Git.
pub(super) fn ignored(directory: &Path) -> Option<BTreeSet<PathBuf>> {
    let git = |arguments: &[&str]| {
        let mut git = Command::new("git");
        git.args(["-c", "core.fsmonitor=false"]).args(arguments).current_dir(directory);
        git.stdin(Stdio::null()).stderr(Stdio::null()).output().ok()
    };
    let listed = git(&["ls-files", "-z", "--others", "--ignored", "--exclude-standard", "--directory"])?;
    if !listed.status.success() {
        // The listing fails below an ignored directory.
        return git(&["check-ignore", "--quiet", "."])?.status.success().then(|| [directory.to_owned()].into());
    }
    let names = listed.stdout.split(|byte| *byte == 0).filter(|name| !name.is_empty());
    Some(names.map(|name| directory.join(OsStr::from_bytes(name)).components().collect()).collect())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn ignored_files_are_found_from_any_directory_of_a_work_tree() {
        let top = tempfile::tempdir().unwrap();
        for name in ["app/main", "app/debug.log", "app/cache/entry", "data/db/table"] {
            fs::create_dir_all(top.path().join(name).parent().unwrap()).unwrap();
            fs::write(top.path().join(name), "").unwrap();
        }
        fs::write(top.path().join(".gitignore"), "*.log\ncache/\n/data\n").unwrap();
        assert_eq!(ignored(top.path()), None);
        assert!(Command::new("git").args(["init", "--quiet"]).arg(top.path()).status().unwrap().success());
        let paths = |names: &[&str]| Some(names.iter().map(|name| top.path().join(name)).collect());
        assert_eq!(ignored(&top.path().join("app")), paths(&["app/cache", "app/debug.log"]));
        assert_eq!(ignored(&top.path().join("data")), paths(&["data"]));
        assert_eq!(ignored(&top.path().join("data/db")), paths(&["data/db"]));
    }
}
