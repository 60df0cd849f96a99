//! Asks Git which files it ignores, tracks and has committed. All paths are relative to the source.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    ffi::OsStr,
    io,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use roster_ctl_common::{
    error::Error,
    git::{GitError, WorkTree, is_top_level},
    text::clean,
};
use roster_model::spec::sent_files::is_placeholder;
use roster_project_files::{
    history::Repository,
    listing::{Entry, Listing, join},
};

/// The mode of a submodule in the output of `ls-files --stage`.
const SUBMODULE: &[u8] = b"160000 ";

pub(crate) fn failure(source: &Path) -> impl Fn(GitError) -> Error {
    move |error| {
        let source = source.display();
        Error::Refused(clean(&format!(
            "cannot tell which files in {source} Git ignores, so nothing was changed: {error}"
        )))
    }
}

/// The ignored files and directories in `source` and its submodules, or `source` itself. Empty outside a work tree.
pub(crate) fn ignored(source: &Path) -> Result<BTreeSet<PathBuf>, GitError> {
    // A file that is mounted by its own name is needed, even if Git ignores it.
    if !source.is_dir() {
        return Ok(BTreeSet::new());
    }
    let Some(work_tree) = WorkTree::find(source) else { return Ok(BTreeSet::new()) };
    let list = |options: &[&str]| {
        work_tree.query(source, &[&["ls-files", "-z", "--others", "--exclude-standard"], options].concat())
    };
    let mut paths = match list(&["--ignored", "--directory"]) {
        Ok(listed) => BTreeSet::from_iter(split(&listed).map(path)),
        // The listing fails below an ignored directory, and in one that only a database's user may enter.
        Err(error) => {
            let itself = check_ignore(source, [(Path::new(""), true)]).unwrap_or_default();
            return if itself.is_empty() { Err(error) } else { Ok(itself) };
        }
    };
    // Git lists a submodule or a nested clone as one entry.
    for line in split(&list(&["--stage"])?).filter(|line| line.starts_with(SUBMODULE) || line.ends_with(b"/")) {
        let start = line.iter().position(|byte| *byte == b'\t').filter(|_| !line.ends_with(b"/"));
        let entry = path(&line[start.map_or(0, |tab| tab + 1)..]);
        let directory = join(source, &entry);
        if directory != source && is_top_level(&directory) && !directory.is_symlink() {
            paths.extend(ignored(&directory)?.iter().map(|inner| join(&entry, inner)));
        }
    }
    Ok(paths)
}

/// Those of a stored directory's entries that Git would ignore in the checkout.
pub(crate) fn would_ignore(source: &Path, entries: &Listing) -> Result<BTreeSet<PathBuf>, GitError> {
    check_ignore(source, entries.iter().map(|(path, entry)| (path.as_path(), entry.is_directory())))
}

/// Each entry is a path that need not exist, and whether it is a directory.
fn check_ignore<'a>(
    source: &Path,
    entries: impl IntoIterator<Item = (&'a Path, bool)>,
) -> Result<BTreeSet<PathBuf>, GitError> {
    let source = source.canonicalize().unwrap_or_else(|_| source.to_owned());
    // Git refuses paths in a submodule and behind a symlink, so each work tree is asked about its own.
    let mut questions: BTreeMap<PathBuf, BTreeMap<Vec<u8>, &Path>> = BTreeMap::new();
    for (entry, is_directory) in entries {
        let full = join(&source, entry);
        let full = full.ancestors().take(entry.iter().count()).filter(|path| path.is_symlink()).last().unwrap_or(&full);
        let Some(work_tree) = full.parent().filter(|_| !is_top_level(full)).and_then(WorkTree::find) else { continue };
        let Ok(inner) = full.strip_prefix(&work_tree.top) else { continue };
        let suffix = if is_directory && full.symlink_metadata().is_err() { "/" } else { "" };
        let question = [b"./", inner.as_os_str().as_bytes(), suffix.as_bytes()].concat();
        questions.entry(work_tree.top).or_default().insert(question, entry);
    }
    let mut ignored = BTreeSet::new();
    for (top, entries) in questions {
        let Some(work_tree) = WorkTree::find(&top) else { continue };
        let select = |names: &[u8], options: &[&str]| match work_tree.query_with_input(
            &top,
            &[&["check-ignore", "-z", "--stdin"], options].concat(),
            Some(names),
        ) {
            Err(GitError::Failed { status, .. }) if status.code() == Some(1) => Ok(Vec::new()),
            selected => selected,
        };
        // A tracked file is not ignored. Git reads its whole index for each path to check that, so it is asked only
        // about those that match a rule.
        let names = Vec::from_iter(entries.keys().flat_map(|name| name.iter().copied().chain([0])));
        let matching = select(&names, &["--no-index"])?;
        if !matching.is_empty() {
            ignored.extend(split(&select(&matching, &[])?).filter_map(|name| Some(entries.get(name)?.to_path_buf())));
        }
    }
    Ok(ignored)
}

/// Empty outside a work tree.
pub(crate) fn tracked(source: &Path) -> Result<BTreeSet<PathBuf>, GitError> {
    let Some(work_tree) = WorkTree::find(source).filter(|_| source.is_dir()) else { return Ok(BTreeSet::new()) };
    Ok(split(&work_tree.query(source, &["ls-files", "-z"])?).map(path).collect())
}

/// The outermost directories of the listing in which Git tracks nothing but placeholders.
pub(crate) fn untracked_directories(source: &Path, listing: &Listing) -> Result<BTreeSet<PathBuf>, GitError> {
    let Some(work_tree) = WorkTree::find(source).filter(|_| source.is_dir()) else { return Ok(BTreeSet::new()) };
    let files = tracked(source)?;
    // Before the first `git add`, code and data look alike.
    if files.is_empty() && tracked(&work_tree.top)?.is_empty() {
        return Ok(BTreeSet::new());
    }
    let files = files.iter().filter(|file| !file.file_name().is_some_and(is_placeholder));
    let tracked: HashSet<&Path> = files.flat_map(|file| file.ancestors().skip(1)).collect();
    let directories = listing.iter().filter(|(_, entry)| entry.is_directory()).map(|(path, _)| path.as_path());
    let outermost = directories.filter(|path| {
        !tracked.contains(path)
            && path.parent().is_none_or(|parent| tracked.contains(parent))
            && !is_top_level(&source.join(path))
    });
    Ok(outermost.map(Path::to_owned).collect())
}

/// The commits of the work trees that have this source's files.
#[derive(Debug)]
pub(crate) struct Commits<'a>(pub(crate) &'a Path);

impl Commits<'_> {
    /// False if Git fails, because the result only allows a deletion.
    pub(crate) fn contain(&self, path: &Path, entry: &Entry) -> bool {
        self.committed_versions(path).is_ok_and(|versions| versions.contains(&entry.fingerprint))
    }
}

impl Repository for Commits<'_> {
    fn committed_versions(&self, path: &Path) -> io::Result<BTreeSet<String>> {
        let (file, mut versions) = (join(self.0, path), BTreeSet::new());
        let Some(directory) = file.ancestors().skip(1).find(|directory| directory.is_dir()) else {
            return Ok(versions);
        };
        let Some(work_tree) = WorkTree::find(directory) else { return Ok(versions) };
        let name = file.strip_prefix(directory).map_err(io::Error::other)?.to_string_lossy();
        let pattern = format!(":(literal){name}");
        // Each version is read, hence the limit. HEAD is missing before the first commit.
        let list = ["rev-list", "--max-count=20", "--ignore-missing", "--branches", "HEAD", "--", &pattern];
        for commit in String::from_utf8_lossy(&work_tree.query(directory, &list).map_err(io::Error::other)?).lines() {
            let object = format!("{commit}:./{name}\n");
            let output = work_tree
                .query_with_input(directory, &["cat-file", "--batch=%(objecttype)"], Some(object.as_bytes()))
                .map_err(io::Error::other)?;
            // The commit may have deleted the file.
            if let Some(content) = output.strip_prefix(b"blob\n").and_then(|rest| rest.strip_suffix(b"\n")) {
                versions.insert(Entry::file(content, 0)?.fingerprint);
            }
        }
        Ok(versions)
    }
}

fn split(output: &[u8]) -> impl Iterator<Item = &[u8]> {
    output.split(|byte| *byte == 0).filter(|name| !name.is_empty())
}

fn path(name: &[u8]) -> PathBuf {
    Path::new(OsStr::from_bytes(name)).iter().filter(|component| *component != ".").collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tempfile::TempDir;

    use super::*;
    use roster_ctl_common::git;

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
        let expected: BTreeSet<PathBuf> =
            expected.iter().map(|name| Path::new(name).strip_prefix(source).unwrap().to_owned()).collect();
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
    fn files_that_exist_only_on_a_node_are_judged_by_their_own_repository() {
        let top = directory_with(&["app/lib/main", "app/tracked.log"]);
        for (repository, rules) in [("", "*.log\ncache/\n/data\n"), ("app/lib", "*.key\n")] {
            git::run(&top.path().join(repository), &["init"]).unwrap();
            fs::write(top.path().join(repository).join(".gitignore"), rules).unwrap();
        }
        git::run(top.path(), &["add", "--force", "app/tracked.log"]).unwrap();
        std::os::unix::fs::symlink("lib", top.path().join("app/link")).unwrap();
        let names = ["cache", "a/b.log", "lib/a.key", "lib/a.log", "tracked.log", "link/a", ":new"];
        let ignored = check_ignore(&top.path().join("app"), names.map(|name| (Path::new(name), name == "cache")));
        assert_eq!(ignored.unwrap(), names[..3].iter().map(PathBuf::from).collect());
        assert_eq!(check_ignore(&top.path().join("data"), [(Path::new("table"), false)]).unwrap().len(), 1);
    }

    #[test]
    fn a_directory_with_only_a_tracked_placeholder_is_untracked() {
        let top = directory_with(&["app/main", "app/utils", "app/db/.gitkeep", "app/db/base/table"]);
        let source = top.path().join("app");
        let listing = roster_project_files::tree::Tree::at(&source).unwrap().list().unwrap();
        git::run(top.path(), &["init"]).unwrap();
        assert!(untracked_directories(&source, &listing).unwrap().is_empty());
        git::run(top.path(), &["add", "app/main", "app/db/.gitkeep"]).unwrap();
        assert_eq!(untracked_directories(&source, &listing).unwrap(), [PathBuf::from("db")].into());
    }

    #[test]
    fn committed_versions_are_found_on_all_local_branches() {
        let top = directory_with(&["app/[id]"]);
        let source = top.path().join("app");
        let versions = || Commits(&source).committed_versions(Path::new("[id]")).unwrap();
        let run = |line: &str| {
            let line = format!("-c user.name=Test -c user.email=test@example.com -c commit.gpgSign=false {line}");
            git::run(top.path(), &Vec::from_iter(line.split(' '))).unwrap();
        };
        assert!(versions().is_empty());
        run("init");
        assert!(versions().is_empty());
        for line in ["add .", "commit -m add", "rm -r --cached app", "commit -m delete", "switch --orphan other"] {
            run(line);
        }
        fs::write(source.join("[id]"), "uncommitted").unwrap();
        assert_eq!(versions(), [Entry::file(io::empty(), 0).unwrap().fingerprint].into());
        fs::remove_dir_all(&source).unwrap();
        assert_eq!(versions().len(), 1);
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
