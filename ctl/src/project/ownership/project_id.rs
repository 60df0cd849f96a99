//! Identifies a project, to tell it from others of the same name.

use std::path::Path;

use roster_ctl_common::git::{GitError, WorkTree};

/// The Git remote and the path in the repository, which all clones share. Without a remote, the directory.
pub(super) fn read(directory: &Path) -> Result<String, GitError> {
    let Some(work_tree) = WorkTree::find(directory) else { return Ok(from_directory(directory)) };
    let remote = work_tree.query(directory, &["config", "--default=", "--get", "remote.origin.url"])?;
    // Unlike `config`, this fails if Git refuses the repository.
    let path = work_tree.query(directory, &["rev-parse", "--show-prefix"])?;
    let (remote, path) = (String::from_utf8_lossy(&remote), String::from_utf8_lossy(&path));
    if remote.trim().is_empty() {
        return Ok(from_directory(directory));
    }
    Ok(format!("{}/{}", repository(remote.trim()), path.trim()).trim_end_matches('/').to_owned())
}

pub(super) fn from_directory(directory: &Path) -> String {
    directory.canonicalize().as_deref().unwrap_or(directory).display().to_string()
}

/// The URL's host and path. Credentials must not reach the cluster, and the protocol makes no difference.
fn repository(url: &str) -> String {
    let url = url.split_once("://").map_or(url, |(_, rest)| rest);
    let url = url.rsplit_once('@').map_or(url, |(_, rest)| rest);
    url.trim_end_matches('/').trim_end_matches(".git").replace(':', "/")
}

#[cfg(test)]
mod tests {
    use super::*;
    use roster_ctl_common::git;

    #[test]
    fn clones_of_a_repository_are_one_project() {
        for url in ["https://ci:token@example.org/team/shop", "git@example.org:team/shop.git"] {
            let clone = tempfile::tempdir().unwrap();
            let directory = clone.path().canonicalize().unwrap().join("docker");
            std::fs::create_dir(&directory).unwrap();
            git::run(clone.path(), &["init"]).unwrap();
            assert_eq!(Path::new(&read(&directory).unwrap()), directory);
            git::run(clone.path(), &["remote", "add", "origin", url]).unwrap();
            assert_eq!(read(&directory).unwrap(), "example.org/team/shop/docker");
        }
    }
}
