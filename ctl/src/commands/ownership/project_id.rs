//! Identifies a project, to tell it from others of the same name.

use std::{path::Path, process::Command};

/// The Git remote and the path in the repository, which all clones share. Without a remote, the directory.
pub(super) fn read(directory: &Path) -> String {
    if let Some(remote) = git(directory, &["config", "--get", "remote.origin.url"])
        && let Some(path) = git(directory, &["rev-parse", "--show-prefix"])
    {
        return format!("{}/{path}", repository(&remote)).trim_end_matches('/').to_owned();
    }
    directory.canonicalize().as_deref().unwrap_or(directory).display().to_string()
}

/// `None` if Git is missing or fails, as it does outside a repository.
fn git(directory: &Path, arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).current_dir(directory).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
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

    #[test]
    fn clones_of_a_repository_are_one_project() {
        for url in ["https://ci:token@example.org/team/shop", "git@example.org:team/shop.git"] {
            let clone = tempfile::tempdir().unwrap();
            let directory = clone.path().canonicalize().unwrap().join("docker");
            std::fs::create_dir(&directory).unwrap();
            git(clone.path(), &["init"]).unwrap();
            assert_eq!(Path::new(&read(&directory)), directory);
            git(clone.path(), &["remote", "add", "origin", url]).unwrap();
            assert_eq!(read(&directory), "example.org/team/shop/docker");
        }
    }
}
